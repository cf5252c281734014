//! Reads databases back and compares them with the entries that were written.

use std::io::Read;

use proptest::{collection::btree_map, prelude::*};

use super::*;

/// The entries of each bucket.
pub(in crate::snapshot) type Buckets = BTreeMap<String, Vec<(Vec<u8>, Vec<u8>)>>;

/// Reads a database. Panics if it breaks a rule of the format, or has a page without a use.
pub(in crate::snapshot) fn read(mut file: File) -> Buckets {
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes).unwrap();
    let reader = Reader { bytes: &bytes };

    let metas = [0, 1].map(|page| {
        assert_eq!(reader.header(page), (PageKind::Meta as u16, 0, 1));
        let meta = &bytes[page as usize * PAGE_SIZE + HEADER_SIZE..][..64];
        assert_eq!([0, 4, 8, 12].map(|at| u32_at(meta, at)), [MAGIC, VERSION, PAGE_SIZE as u32, 0]);
        assert_eq!(u64_at(meta, 56), fnv64a(&meta[..56]), "the checksum of a meta page");
        assert_eq!(u64_at(meta, 48), page, "the transaction");
        [16, 32, 40].map(|at| u64_at(meta, at))
    });
    assert_eq!(metas[0], metas[1]);
    let [root, free_list, end] = metas[0];
    assert_eq!(bytes.len() as u64, end * PAGE_SIZE as u64);
    assert_eq!(reader.header(free_list), (PageKind::FreeList as u16, 0, 1));

    let mut used = vec![0, 1, free_list];
    let mut buckets = Buckets::new();
    for (flags, name, header) in reader.tree(root, &mut used) {
        assert_eq!((flags, header.len()), (BUCKET, 16));
        let entries = reader.tree(u64_at(&header, 0), &mut used).into_iter().map(|(flags, key, value)| {
            assert_eq!(flags, 0);
            (key, value)
        });
        buckets.insert(String::from_utf8(name).unwrap(), entries.collect());
    }
    used.sort_unstable();
    assert_eq!(used, (0..end).collect::<Vec<_>>(), "each page has one use");
    buckets
}

struct Reader<'a> {
    bytes: &'a [u8],
}

impl Reader<'_> {
    /// Returns the kind of a page, the number of its elements, and its length in pages.
    fn header(&self, page: u64) -> (u16, usize, u64) {
        let header = &self.bytes[page as usize * PAGE_SIZE..];
        assert_eq!(u64_at(header, 0), page);
        let [kind, elements] = [8, 10].map(|at| u16::from_le_bytes(header[at..at + 2].try_into().unwrap()));
        (kind, elements.into(), u64::from(u32_at(header, 12)) + 1)
    }

    /// Returns flags, key and value of all entries below a page.
    fn tree(&self, page: u64, used: &mut Vec<u64>) -> Vec<(u32, Vec<u8>, Vec<u8>)> {
        let (kind, elements, length) = self.header(page);
        used.extend(page..page + length);
        let bytes = &self.bytes[page as usize * PAGE_SIZE..][..length as usize * PAGE_SIZE];
        let headers = (1..=elements).map(|element| &bytes[element * HEADER_SIZE..]);

        let mut entries = Vec::new();
        if kind == PageKind::Leaf as u16 {
            for header in headers {
                let [flags, position, key, value] = [0, 4, 8, 12].map(|at| u32_at(header, at));
                let (key, rest) = header[position as usize..].split_at(key as usize);
                entries.push((flags, key.to_vec(), rest[..value as usize].to_vec()));
            }
        } else {
            assert_eq!((kind, length), (PageKind::Branch as u16, 1));
            assert!(elements > 1, "a branch page has {elements} children");
            for header in headers {
                let [position, key] = [0, 4].map(|at| u32_at(header, at) as usize);
                let child = self.tree(u64_at(header, 8), used);
                assert_eq!(child[0].1, header[position..position + key], "the first key of a child");
                entries.extend(child);
            }
        }
        assert!(entries.is_sorted_by(|one, next| one.1 < next.1), "the keys are in order");
        entries
    }
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().unwrap())
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().unwrap())
}

fn write(buckets: &Buckets) -> File {
    let mut database = BoltWriter::new(tempfile::tempfile().unwrap()).unwrap();
    for (name, entries) in buckets {
        let mut bucket = database.bucket(name);
        for (key, value) in entries {
            bucket.put(key, value).unwrap();
        }
        bucket.finish().unwrap();
    }
    database.finish().unwrap()
}

fn check(name: &str, entries: Vec<(Vec<u8>, Vec<u8>)>) {
    let buckets = Buckets::from([(name.to_owned(), entries)]);
    assert_eq!(read(write(&buckets)), buckets);
}

proptest! {
    /// Long keys make deep trees, because few of them fit into a branch page.
    #[test]
    fn entries_survive(
        buckets in btree_map(
            "[a-z]{1,20}",
            btree_map(
                prop::collection::vec(any::<u8>(), 1..MAX_KEY_LENGTH),
                prop_oneof![20 => 0_usize..100, 2 => 3000_usize..9000, 1 => 40_000_usize..50_000],
                0..200,
            ),
            0..4,
        )
    ) {
        let buckets = buckets.into_iter().map(|(name, entries)| {
            let value = |(key, length): (Vec<u8>, usize)| { let value = vec![key[0]; length]; (key, value) };
            (name, entries.into_iter().map(value).collect())
        }).collect::<Buckets>();
        prop_assert_eq!(read(write(&buckets)), buckets);
    }
}

#[test]
fn a_database_may_have_no_buckets() {
    assert_eq!(read(write(&Buckets::new())), Buckets::new());
}

#[test]
fn a_bucket_may_have_no_entry_or_one() {
    check("none", vec![]);
    check("one", vec![(b"key".into(), b"value".into())]);
    check("no value", vec![(b"key".into(), vec![])]);
}

/// Values around the size of a page, alone and with an entry before and after them.
#[test]
fn values_may_fill_pages_exactly() {
    for length in PAGE_SIZE - 60..PAGE_SIZE + 60 {
        let long = (b"k".to_vec(), vec![1; length]);
        check("alone", vec![long.clone()]);
        check("between", vec![(b"a".into(), b"b".into()), long, (b"x".into(), b"y".into())]);
    }
}

#[test]
fn hundreds_of_thousands_of_entries_form_a_tree() {
    check("many", (0..300_000_u64).map(|key| (key.to_be_bytes().into(), key.to_le_bytes().into())).collect());
}

#[test]
fn keys_must_be_in_order() {
    let mut database = BoltWriter::new(tempfile::tempfile().unwrap()).unwrap();
    let mut bucket = database.bucket("b");
    bucket.put(b"b", b"").unwrap();
    for key in [&b""[..], b"a", b"b", &[b'c'; MAX_KEY_LENGTH + 1]] {
        assert_eq!(bucket.put(key, b"").unwrap_err().kind(), io::ErrorKind::InvalidInput);
    }
    bucket.put(b"c", b"").unwrap();
}

/// The published results for these texts.
#[test]
fn the_checksum_is_fnv_1a() {
    assert_eq!(fnv64a(b""), 0xcbf2_9ce4_8422_2325);
    assert_eq!(fnv64a(b"a"), 0xaf63_dc4c_8601_ec8c);
    assert_eq!(fnv64a(b"foobar"), 0x8594_4171_f739_67e8);
}
