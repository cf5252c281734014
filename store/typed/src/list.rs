//! Lists of keys. Plain and typed values lie in two parts of the store, and a list merges them.

use bytes::Bytes;
use duet_proto::{
    Entry, Error, KeyPage, KeyRange, KeyScan, Listed, Op, Outcome, Record, limits,
    portion::{PAGE_BYTES, PAGE_PASSED},
    row,
};

use crate::{Fault, RowIter, Rows, page, read::first_items, size};

/// A folder or a typed value needs seeks, which cost as much as passing this many deleted keys.
const SEEK_COST: usize = 4;

/// Answers a request for a page of keys or of elements.
///
/// # Errors
/// [`Fault`], also for any other operation.
pub fn list(rows: &dyn Rows, op: &Op) -> Result<Outcome, Fault> {
    match op {
        Op::Items(scan)
            if let Some((key, kind)) = scan.range.only_key().zip(scan.kind).filter(|_| scan.count_only) =>
        {
            size::count(rows, key, kind, scan).map(|page| Outcome::Listed(page.into()))
        }
        Op::Items(scan) => page(rows, scan).map(Outcome::Items),
        Op::List(scan) => key_page(rows, scan).map(|page| Outcome::Listed(page.into())),
        _ => Err(Error::InvalidRequest { why: "the operation is no list".into() }.into()),
    }
}

/// Answers a count with the sum of all its pages. The time grows with the range.
///
/// # Errors
/// [`Fault`], also for any other operation.
pub fn count(rows: &dyn Rows, mut op: Op) -> Result<Outcome, Fault> {
    let mut total = KeyPage::default();
    while let Outcome::Listed(page) = list(rows, &op)? {
        total.count += page.count;
        match (&mut op, page.rest) {
            (Op::List(scan), Some(rest)) => scan.range = rest,
            (Op::Items(scan), Some(rest)) => scan.from = rest.start,
            _ => break,
        }
    }
    Ok(Outcome::Listed(total.into()))
}

fn key_page(rows: &dyn Rows, scan: &KeyScan) -> Result<KeyPage, Fault> {
    let room = PAGE_BYTES.get().min(scan.limit.bytes as usize);
    if scan.count_only && !scan.reverse && scan.folders_after.is_none() && !has_typed(rows, scan)? {
        return count_plain(rows, scan);
    }

    let mut walk = Walk::new(rows, scan)?;
    let mut page = KeyPage::default();
    let mut size = 0;

    while let Some(key) = walk.next_key() {
        let mut lines = walk.take(&key)?;
        let mut rest = scan.after(&key);
        // A deleted key makes no folder.
        if let Some(folder) = scan.folder_of(&key).filter(|_| !lines.is_empty()) {
            rest = scan.after_line(&key);
            walk.seek(rest.as_ref())?;
            lines = vec![Listed::Folder(folder)];
        }

        page.count += lines.len() as u64;
        if !scan.count_only {
            size += lines.iter().map(size_of_line).sum::<usize>();
            page.lines.append(&mut lines);
        }
        if page.count >= scan.limit.entries.into() || size >= room || walk.is_exhausted() {
            page.rest = rest.filter(|_| walk.next_key().is_some());
            break;
        }
    }
    Ok(page)
}

fn has_typed(rows: &dyn Rows, scan: &KeyScan) -> Result<bool, Fault> {
    Ok(scan.with_types && rows.range(&row::rows_of(&scan.range))?.next().is_some())
}

/// Counts the next plain values of a range. The limit of the page is that of the work, so known counts can exceed it.
fn count_plain(rows: &dyn Rows, scan: &KeyScan) -> Result<KeyPage, Fault> {
    let most = scan.limit.entries.max(1).into();
    let count_first = |part: &KeyRange, most| rows.count_first(part, most);
    let count = duet_store::count_plain_with(&scan.range, most, |part| rows.counts(part), count_first)?;
    let rest = count.next.and_then(|next| scan.range.starting_at(next));
    Ok(KeyPage { count: count.found, rest, ..KeyPage::default() })
}

fn size_of_line(line: &Listed) -> usize {
    let content = match line {
        Listed::Entry(entry) => entry.value.len(),
        Listed::Typed(item) => item.element.name.len() + item.value.len(),
        _ => 0,
    };
    line.key().len() + content
}

/// The keys that have records, in the direction of a list.
struct Walk<'a> {
    rows: &'a dyn Rows,
    scan: &'a KeyScan,
    plain: RowIter<'a>,
    next_plain: Option<(Bytes, Record)>,
    next_typed: Option<Bytes>,
    /// The work so far, in deleted keys that could have been passed instead.
    cost: usize,
    /// The size of the values that were read, whether they are returned or not.
    loaded: usize,
}

impl<'a> Walk<'a> {
    fn new(rows: &'a dyn Rows, scan: &'a KeyScan) -> Result<Walk<'a>, Fault> {
        let plain = Box::new(std::iter::empty());
        let mut walk = Walk { rows, scan, plain, next_plain: None, next_typed: None, cost: 0, loaded: 0 };
        walk.seek(Some(&scan.range))?;
        Ok(walk)
    }

    /// Continues with a range, or ends without one.
    fn seek(&mut self, range: Option<&KeyRange>) -> Result<(), Fault> {
        let parts = range.into_iter().flat_map(row::plain_parts);
        let mut parts = parts.map(|part| self.read(&part)).collect::<Result<Vec<_>, _>>()?;
        if self.scan.reverse {
            parts.reverse();
        }
        self.plain = Box::new(parts.into_iter().flatten());
        self.next_plain = self.plain.next().transpose()?;
        self.seek_typed(range)
    }

    fn seek_typed(&mut self, range: Option<&KeyRange>) -> Result<(), Fault> {
        let first = match range.filter(|_| self.scan.with_types) {
            Some(range) => self.read(&row::rows_of(range))?.next().transpose()?,
            None => None,
        };
        self.next_typed = first.map(|(key, _)| row::owner(&key).into_owned().into());
        self.cost += SEEK_COST;
        Ok(())
    }

    fn read(&self, range: &KeyRange) -> Result<RowIter<'a>, Fault> {
        if self.scan.reverse { self.rows.range_reverse(range) } else { self.rows.range(range) }
    }

    fn next_key(&self) -> Option<Bytes> {
        let keys = self.next_plain.iter().map(|(key, _)| key).chain(&self.next_typed);
        if self.scan.reverse { keys.max() } else { keys.min() }.cloned()
    }

    /// Passes the next key, and returns its values. It has several if two sides of a partition have chosen different types.
    fn take(&mut self, key: &Bytes) -> Result<Vec<Listed>, Fault> {
        let mut lines = Vec::new();
        if let Some((key, record)) = self.next_plain.take_if(|(next, _)| next == key) {
            self.next_plain = self.plain.next().transpose()?;
            if let Some(value) = record.live() {
                self.loaded += value.len();
                let value = if self.scan.limit.keys_only { Bytes::new() } else { value.clone() };
                lines.push(Listed::Entry(Entry { key, stamp: record.stamp, value }));
            } else {
                self.cost += 1;
            }
        }
        if self.next_typed.as_ref() == Some(key) {
            lines.extend(first_items(self.rows, key)?.into_iter().map(Listed::Typed));
            self.seek_typed(self.scan.after(key).as_ref())?;
        }
        if self.scan.reverse {
            lines.reverse();
        }
        Ok(lines)
    }

    /// Returns whether other requests should get their turn.
    fn is_exhausted(&self) -> bool {
        self.cost >= PAGE_PASSED.get() || self.loaded >= limits::RANGE_BYTES
    }
}

#[cfg(test)]
mod tests {
    use duet_proto::{NamespaceId, ScanLimit, Stamp};
    use duet_store::{Batch, Family, Store, layout, memory::MemoryStore};

    use super::*;
    use crate::Stored;

    #[test]
    fn a_count_has_all_its_pages() {
        let namespace = NamespaceId(7);
        let mut batch = Batch::new();
        for key in (0..1000).map(|number| format!("key {number}").into_bytes()) {
            let record = Record::value(Stamp::default(), "v".into());
            batch.put(Family::Data, layout::data_key(namespace, &key), record.encode(&key));
        }
        let store = MemoryStore::new();
        store.write(batch).unwrap();

        // In this direction, each page has only one key.
        let scan = KeyScan {
            range: KeyRange::all(),
            reverse: true,
            folders_after: None,
            with_types: true,
            count_only: true,
            limit: ScanLimit { entries: 1, bytes: 1000, keys_only: true },
            revision: None,
        };
        let whole = KeyPage { count: 1000, ..KeyPage::default() };
        let counted = count(&Stored::new(&*store, namespace), Op::List(scan.into())).unwrap();
        assert_eq!(counted, Outcome::Listed(whole.into()));
    }
}
