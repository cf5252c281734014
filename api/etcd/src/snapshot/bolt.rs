//! Writes databases in the format of bbolt, which etcd stores its data in.
//!
//! A database is a file of pages. A bucket is a B+ tree: leaves have entries, branches have the first
//! key of each child. Entries arrive in order, so the file is written from front to back: a page
//! follows as soon as it is full, and only the last page of each level is in memory. The two meta
//! pages at the front are written last, because they point to the root.
//!
//! `specs/etcd-snapshot.md` has the format byte by byte.

#[cfg(test)]
pub(super) mod tests;

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, BufWriter, Seek, SeekFrom, Write},
    mem,
};

use duet_proto::fnv64a;

/// The size of a page. An entry that does not fit into one continues in the pages after it.
pub(super) const PAGE_SIZE: usize = 4096;
/// The longest key. A branch page has room for several of them.
pub(super) const MAX_KEY_LENGTH: usize = 512;
/// The size of a page's header, and also of an element's.
const HEADER_SIZE: usize = 16;
const META_PAGES: u64 = 2;
const MAGIC: u32 = 0xed0c_daed;
const VERSION: u32 = 2;
/// Marks an element of a leaf whose value is the root of a bucket.
const BUCKET: u32 = 1;

/// A database that is being written.
pub(super) struct BoltWriter {
    pages: PageWriter,
    /// The root page of each finished bucket.
    buckets: BTreeMap<Vec<u8>, u64>,
}

impl BoltWriter {
    /// Begins a database in an empty file.
    pub(super) fn new(file: File) -> io::Result<Self> {
        let mut file = BufWriter::with_capacity(1 << 20, file);
        file.write_all(&[0; META_PAGES as usize * PAGE_SIZE])?;
        Ok(Self { pages: PageWriter { file, next: META_PAGES }, buckets: BTreeMap::new() })
    }

    /// Begins a bucket. It exists once [`BucketWriter::finish`] has returned.
    pub(super) fn bucket(&mut self, name: &str) -> BucketWriter<'_> {
        BucketWriter { name: name.into(), tree: TreeWriter::new(), database: self }
    }

    /// Returns the finished database, positioned at its start.
    pub(super) fn finish(mut self) -> io::Result<File> {
        let mut root = TreeWriter::new();
        for (name, page) in self.buckets {
            root.put(&mut self.pages, BUCKET, &name, &bucket_header(page))?;
        }
        let root = root.finish(&mut self.pages)?;
        let free_list = self.pages.write(&Page::new(PageKind::FreeList))?;
        let end = self.pages.next;

        let mut file = self.pages.file.into_inner()?;
        file.seek(SeekFrom::Start(0))?;
        for transaction in 0..META_PAGES {
            file.write_all(&meta_page(transaction, root, free_list, end))?;
        }
        file.seek(SeekFrom::Start(0))?;
        Ok(file)
    }
}

/// A bucket that is being written.
pub(super) struct BucketWriter<'a> {
    database: &'a mut BoltWriter,
    name: Vec<u8>,
    tree: TreeWriter,
}

impl BucketWriter<'_> {
    /// Appends an entry. Its key must be greater than the one before.
    pub(super) fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.tree.put(&mut self.database.pages, 0, key, value)
    }

    /// Adds the bucket to the database.
    pub(super) fn finish(self) -> io::Result<()> {
        let root = self.tree.finish(&mut self.database.pages)?;
        self.database.buckets.insert(self.name, root);
        Ok(())
    }
}

/// A B+ tree that is being written.
struct TreeWriter {
    leaf: Page,
    /// The last branch page of each level, from the parents of the leaves up to the root.
    branches: Vec<Page>,
    last_key: Vec<u8>,
}

impl TreeWriter {
    fn new() -> Self {
        Self { leaf: Page::new(PageKind::Leaf), branches: Vec::new(), last_key: Vec::new() }
    }

    fn put(&mut self, pages: &mut PageWriter, flags: u32, key: &[u8], value: &[u8]) -> io::Result<()> {
        if key.len() > MAX_KEY_LENGTH || value.len() > i32::MAX as usize {
            return Err(invalid("an entry is too long for a database of etcd"));
        }
        if key <= self.last_key.as_slice() {
            return Err(invalid("the keys of a bucket must be unique, in order and not empty"));
        }
        if !self.leaf.has_room(key.len() + value.len()) {
            let leaf = self.leaf.take();
            self.write_node(pages, 0, &leaf)?;
        }
        self.leaf.push(flags.into(), key, value);
        key.clone_into(&mut self.last_key);
        Ok(())
    }

    /// Writes a page and adds it to its parent in `branches[level]`.
    fn write_node(&mut self, pages: &mut PageWriter, level: usize, node: &Page) -> io::Result<()> {
        let page = pages.write(node)?;
        if level == self.branches.len() {
            self.branches.push(Page::new(PageKind::Branch));
        }
        let key = node.first_key();
        if !self.branches[level].has_room(key.len()) {
            // bbolt panics if a branch below the root has a single child. The last child therefore
            // moves to the new page, which gets a second one below.
            let mut full = self.branches[level].take();
            let (child, child_key) = full.pop();
            self.branches[level].push(child, &child_key, &[]);
            self.write_node(pages, level + 1, &full)?;
        }
        self.branches[level].push(page, key, &[]);
        Ok(())
    }

    /// Writes the last page of each level, and returns the root.
    fn finish(mut self, pages: &mut PageWriter) -> io::Result<u64> {
        let mut node = self.leaf.take();
        let mut level = 0;
        while level < self.branches.len() {
            self.write_node(pages, level, &node)?;
            node = self.branches[level].take();
            level += 1;
        }
        pages.write(&node)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PageKind {
    Branch = 0x01,
    Leaf = 0x02,
    Meta = 0x04,
    FreeList = 0x10,
}

/// The elements of a page. Their keys and values follow each other in `data`.
struct Page {
    kind: PageKind,
    elements: Vec<Element>,
    data: Vec<u8>,
}

struct Element {
    /// In a leaf the flags of the entry, in a branch the child's page.
    link: u64,
    key_length: usize,
    value_length: usize,
}

impl Page {
    fn new(kind: PageKind) -> Self {
        Self { kind, elements: Vec::new(), data: Vec::new() }
    }

    /// Returns the page, and leaves an empty one of the same kind.
    fn take(&mut self) -> Self {
        let empty = Self::new(self.kind);
        mem::replace(self, empty)
    }

    fn size(&self) -> usize {
        HEADER_SIZE + self.elements.len() * HEADER_SIZE + self.data.len()
    }

    /// Returns whether another element fits. An element that is longer than a page stands first, and
    /// the next ones may use the rest of its last page.
    fn has_room(&self, length: usize) -> bool {
        let size = self.size();
        self.elements.is_empty() || size + HEADER_SIZE + length <= size.next_multiple_of(PAGE_SIZE)
    }

    fn push(&mut self, link: u64, key: &[u8], value: &[u8]) {
        self.elements.push(Element { link, key_length: key.len(), value_length: value.len() });
        self.data.extend_from_slice(key);
        self.data.extend_from_slice(value);
    }

    /// Removes the last element of a branch, and returns its child and its key.
    fn pop(&mut self) -> (u64, Vec<u8>) {
        let element = self.elements.pop().expect("a full page has elements");
        (element.link, self.data.split_off(self.data.len() - element.key_length))
    }

    fn first_key(&self) -> &[u8] {
        &self.data[..self.elements[0].key_length]
    }
}

/// Appends pages to the file.
struct PageWriter {
    file: BufWriter<File>,
    /// The number of the next page.
    next: u64,
}

impl PageWriter {
    /// Writes a page with the pages that continue it, and returns its number.
    fn write(&mut self, page: &Page) -> io::Result<u64> {
        let number = self.next;
        let count = page.size().div_ceil(PAGE_SIZE);
        self.next += count as u64;
        self.file.write_all(&page_header(number, page.kind, page.elements.len(), count - 1))?;

        // The position of an entry counts from the header of its element.
        let mut position = page.elements.len() * HEADER_SIZE;
        for element in &page.elements {
            let key = element.key_length as u32;
            let value = element.value_length as u32;
            let mut header = Vec::with_capacity(HEADER_SIZE);
            if page.kind == PageKind::Branch {
                header.extend((position as u32).to_le_bytes());
                header.extend(key.to_le_bytes());
                header.extend(element.link.to_le_bytes());
            } else {
                header.extend([element.link as u32, position as u32, key, value].map(u32::to_le_bytes).concat());
            }
            self.file.write_all(&header)?;
            position += element.key_length + element.value_length;
            position -= HEADER_SIZE;
        }
        self.file.write_all(&page.data)?;
        self.file.write_all(&[0; PAGE_SIZE][..count * PAGE_SIZE - page.size()])?;
        Ok(number)
    }
}

fn page_header(number: u64, kind: PageKind, elements: usize, overflow: usize) -> Vec<u8> {
    let mut header = number.to_le_bytes().to_vec();
    header.extend((kind as u16).to_le_bytes());
    header.extend((elements as u16).to_le_bytes());
    header.extend((overflow as u32).to_le_bytes());
    header
}

/// The root page of a bucket, and its counter, which etcd does not use.
fn bucket_header(root: u64) -> Vec<u8> {
    [root, 0].map(u64::to_le_bytes).concat()
}

fn meta_page(transaction: u64, root: u64, free_list: u64, end: u64) -> Vec<u8> {
    let mut meta = [MAGIC, VERSION, PAGE_SIZE as u32, 0].map(u32::to_le_bytes).concat();
    meta.extend(bucket_header(root));
    meta.extend([free_list, end, transaction].map(u64::to_le_bytes).concat());
    meta.extend(fnv64a(&meta).to_le_bytes());

    let mut page = page_header(transaction, PageKind::Meta, 0, 0);
    page.extend(meta);
    page.resize(PAGE_SIZE, 0);
    page
}

fn invalid(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, message)
}
