//! The keys and values in an answer, for the node's budget of memory.

use bytes::Bytes;

use crate::{ActionResult, Entry, Item, Listed, Outcome, WatchEvent};

/// The memory of a row beside its key and its value, roughly.
const ROW_BYTES: usize = 64;

impl Outcome {
    /// Calls `visit` for each row, with its size and its largest buffer.
    pub fn visit_rows(&mut self, visit: &mut dyn FnMut(usize, &mut Bytes)) {
        let mut rows = Rows(visit);
        match self {
            Outcome::Value(found) => rows.row([found.as_mut().map(|(_, value)| value)]),
            Outcome::Page { entries, .. } => entries.iter_mut().for_each(|entry| rows.entry(entry)),
            Outcome::Transaction(result) => {
                result.reads.iter_mut().flatten().for_each(|(_, value)| rows.row([Some(value)]));
            }
            Outcome::Batch(batch) => {
                for result in &mut batch.results {
                    if let ActionResult::Read { entries, .. } = result {
                        entries.iter_mut().for_each(|entry| rows.entry(entry));
                    }
                }
            }
            Outcome::Watched(page) => page.events.iter_mut().for_each(|event| rows.event(event)),
            Outcome::Leases { leases, .. } => {
                leases.iter_mut().flat_map(|lease| &mut lease.keys).for_each(|key| rows.row([Some(key)]));
            }
            Outcome::Items(page) => page.items.iter_mut().for_each(|item| rows.item(item)),
            Outcome::Conflicts { conflicts, .. } => {
                for conflict in conflicts {
                    rows.row([
                        Some(&mut conflict.key),
                        conflict.loser.value.as_mut(),
                        conflict.winner.value.as_mut(),
                    ]);
                }
            }
            Outcome::Listed(page) => page.lines.iter_mut().for_each(|line| rows.line(line)),
            Outcome::Written(_) | Outcome::Lease { .. } | Outcome::Deferred(_) | Outcome::Fresh(_) => {}
        }
    }

    /// Returns the memory that the rows take, roughly.
    pub fn row_bytes(&mut self) -> usize {
        let mut bytes = 0;
        self.visit_rows(&mut |size, _| bytes += size);
        bytes
    }
}

struct Rows<'a>(&'a mut dyn FnMut(usize, &mut Bytes));

impl Rows<'_> {
    fn row<const N: usize>(&mut self, buffers: [Option<&mut Bytes>; N]) {
        let size: usize = buffers.iter().flatten().map(|buffer| buffer.len()).sum();
        if let Some(largest) = buffers.into_iter().flatten().max_by_key(|buffer| buffer.len()) {
            self.0(ROW_BYTES + size, largest);
        }
    }

    fn entry(&mut self, entry: &mut Entry) {
        self.row([Some(&mut entry.key), Some(&mut entry.value)]);
    }

    fn item(&mut self, item: &mut Item) {
        self.row([Some(&mut item.element.key), Some(&mut item.element.name), Some(&mut item.value)]);
    }

    fn line(&mut self, line: &mut Listed) {
        match line {
            Listed::Entry(entry) => self.entry(entry),
            Listed::Typed(item) => self.item(item),
            Listed::Folder(prefix) => self.row([Some(prefix)]),
        }
    }

    fn event(&mut self, event: &mut WatchEvent) {
        match event {
            WatchEvent::Present(entry) => self.entry(entry),
            WatchEvent::PresentItem(item) => self.item(item),
            WatchEvent::Changed(change) => {
                self.row([Some(&mut change.key), change.value.as_mut(), change.previous.as_mut()]);
            }
            WatchEvent::ElementChanged(change) => {
                self.row([Some(&mut change.element.key), Some(&mut change.element.name), change.value.as_mut()]);
            }
            WatchEvent::Cleared(cleared) => self.row([Some(&mut cleared.key)]),
        }
    }
}
