//! Reads databases in the format of bbolt, which etcd stores its data in. `specs/etcd-snapshot.md` has the format.
//!
//! The file may be damaged, so every position is checked, and no page is visited twice.

use std::{collections::BTreeSet, fs::File, os::unix::fs::FileExt};

use bytes::Bytes;
use duet_proto::fnv64a;

use crate::import::fault::Fault;

/// The size of a page's header, and also of an element's.
const HEADER: usize = 16;
const MAGIC: u64 = 0xed0c_daed;
/// The size of a meta page's fields, without their checksum.
const META: usize = 56;
const BRANCH: u64 = 0x01;
const LEAF: u64 = 0x02;

/// Returns whether the first bytes of a file are those of a database.
pub(super) fn is_database(head: &[u8]) -> bool {
    number(head, HEADER, 4) == Ok(MAGIC) && number(head, 0, 8) == Ok(0)
}

/// An open database.
#[derive(Debug)]
pub(super) struct Database {
    file: File,
    length: u64,
    page_size: u64,
    /// The page of the tree that lists the buckets.
    root: u64,
    /// The checksum of the meta page. It differs between two states of a database.
    pub(super) checksum: u64,
}

/// An entry of a bucket.
pub(super) struct Entry {
    pub(super) key: Bytes,
    pub(super) value: Bytes,
    /// The position of the value in the file.
    pub(super) offset: u64,
}

/// The bytes of a page, and their position in the file.
type Page = (Bytes, u64);

impl Database {
    /// Opens the state of the later one of the two meta pages that is whole.
    pub(super) fn open(file: File) -> Result<Database, Fault> {
        let mut database = Database { length: file.metadata()?.len(), file, page_size: 0, root: 0, checksum: 0 };
        database.page_size = number(&database.read(0, HEADER + META)?, HEADER + 8, 4)?;
        if !(512..=1 << 20).contains(&database.page_size) {
            return Err(damaged("its pages have an impossible size"));
        }
        let mut states = Vec::new();
        for page in 0..2 {
            let meta = database.read(page * database.page_size + HEADER as u64, META + 8)?;
            let checksum = number(&meta, META, 8)?;
            if checksum == fnv64a(&meta[..META]) {
                states.push((number(&meta, 48, 8)?, number(&meta, 16, 8)?, checksum));
            }
        }
        (_, database.root, database.checksum) =
            states.into_iter().max().ok_or_else(|| damaged("both meta pages are wrong"))?;
        Ok(database)
    }

    /// Returns bytes of the file.
    pub(super) fn read(&self, offset: u64, length: usize) -> Result<Bytes, Fault> {
        if offset.saturating_add(length as u64) > self.length {
            return Err(damaged("it ends too early"));
        }
        let mut bytes = vec![0; length];
        self.file.read_exact_at(&mut bytes, offset)?;
        Ok(bytes.into())
    }

    /// Visits the entries of a bucket in the order of their keys. Returns whether the bucket exists.
    pub(super) fn bucket(
        &self,
        name: &str,
        visit: &mut dyn FnMut(Entry) -> Result<(), Fault>,
    ) -> Result<bool, Fault> {
        let mut found = None;
        self.walk(self.page(self.root)?, &mut |entry| {
            found = found.take().or((entry.key == name).then_some(entry));
            Ok(())
        })?;
        let Some(Entry { value, offset, .. }) = found else { return Ok(false) };
        // A small bucket has its only page right after its header.
        let root = match number(&value, 0, 8)? {
            0 => (part(&value, HEADER, value.len().saturating_sub(HEADER))?, offset + HEADER as u64),
            page => self.page(page)?,
        };
        self.walk(root, visit).map(|()| true)
    }

    /// Returns a page with the pages that continue it.
    fn page(&self, id: u64) -> Result<Page, Fault> {
        let offset = id.saturating_mul(self.page_size);
        let header = self.read(offset, HEADER)?;
        if number(&header, 0, 8)? != id {
            return Err(damaged("a page has the number of another one"));
        }
        Ok((self.read(offset, ((number(&header, 12, 4)? + 1) * self.page_size) as usize)?, offset))
    }

    fn walk(
        &self,
        (mut page, mut offset): Page,
        visit: &mut dyn FnMut(Entry) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let mut waiting = Vec::new();
        let mut seen = BTreeSet::new();
        loop {
            let elements = (0..number(&page, 10, 2)? as usize).map(|at| HEADER * (at + 1));
            match number(&page, 8, 2)? {
                BRANCH => {
                    for at in elements.rev() {
                        let child = number(&page, at + 8, 8)?;
                        if !seen.insert(child) {
                            return Err(damaged("a page has two parents"));
                        }
                        waiting.push(child);
                    }
                }
                LEAF => {
                    for at in elements {
                        let field = |index: usize| number(&page, at + 4 * index, 4).map(|field| field as usize);
                        // The position of an entry counts from the header of its element.
                        let key = part(&page, at + field(1)?, field(2)?)?;
                        let start = at + field(1)? + key.len();
                        visit(Entry { key, value: part(&page, start, field(3)?)?, offset: offset + start as u64 })?;
                    }
                }
                _ => return Err(damaged("a page of a tree is neither a branch nor a leaf")),
            }
            let Some(next) = waiting.pop() else { return Ok(()) };
            (page, offset) = self.page(next)?;
        }
    }
}

fn part(bytes: &Bytes, at: usize, length: usize) -> Result<Bytes, Fault> {
    bytes
        .get(at..at.saturating_add(length))
        .map(|part| bytes.slice_ref(part))
        .ok_or_else(|| damaged("an entry leaves its page"))
}

/// Returns a little-endian number of up to eight bytes.
fn number(bytes: &[u8], at: usize, length: usize) -> Result<u64, Fault> {
    let digits = bytes.get(at..at + length).ok_or_else(|| damaged("a page is too short"))?;
    Ok(digits.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte)))
}

pub(super) fn damaged(why: &str) -> Fault {
    Fault::new(format!("the snapshot of etcd is damaged: {why}"))
}
