//! Writes snapshots, and lets real tools of etcd restore them.

mod tools;

use bytes::Bytes;

use super::{bolt::tests::read, *};

/// An entry that was written twice, first in the revision before.
pub(super) fn entry(key: &str, revision: i64, value: impl Into<Bytes>, lease: i64) -> KeyValue {
    KeyValue {
        key: key.to_owned().into(),
        create_revision: revision - 1,
        mod_revision: revision,
        version: 2,
        value: value.into(),
        lease,
    }
}

pub(super) fn snapshot(entries: &[KeyValue], leases: &[(i64, i64)], revision: i64) -> io::Result<File> {
    let mut writer = SnapshotWriter::create(&std::env::temp_dir())?;
    for entry in entries {
        writer.add(entry)?;
    }
    for (id, ttl_s) in leases {
        writer.lease(*id, *ttl_s)?;
    }
    writer.finish(revision, &RightsTable::default())
}

/// Returns the rows of the bucket `key`: main revision, sub revision, rest of the row's key, entry.
fn keys(database: File) -> Vec<(i64, i64, String, KeyValue)> {
    let rows = read(database).remove("key").unwrap().into_iter();
    rows.map(|(key, value)| {
        assert_eq!(key[8], b'_');
        let number = |at: usize| i64::from_be_bytes(key[at..at + 8].try_into().unwrap());
        let rest = String::from_utf8(key[17..].to_vec()).unwrap();
        (number(0), number(9), rest, KeyValue::decode(value.as_slice()).unwrap())
    })
    .collect()
}

#[test]
fn entries_are_sorted_by_revision() {
    let [a, b, c, d] = [("a", 7), ("b", 3), ("c", 7), ("d", 5)].map(|(key, revision)| entry(key, revision, key, 0));
    let database = snapshot(&[a.clone(), b.clone(), c.clone(), d.clone()], &[], 7).unwrap();
    let row = |main, sub, entry| (main, sub, String::new(), entry);
    assert_eq!(keys(database), [row(3, 0, b), row(5, 0, d), row(7, 0, a), row(7, 1, c)]);
}

#[test]
fn a_tombstone_stands_for_a_last_deletion() {
    let a = entry("a", 7, "1", 0);
    let database = snapshot(std::slice::from_ref(&a), &[], 9).unwrap();
    assert_eq!(keys(database), [(7, 0, String::new(), a), (9, 0, "t".into(), KeyValue::default())]);
}

#[test]
fn entries_may_be_newer_than_the_namespace() {
    let buckets = read(snapshot(&[entry("a", 7, "", 0)], &[], 6).unwrap());
    assert_eq!(buckets["key"].len(), 1);
    assert_eq!(buckets["meta"][0].1, revision_key(7, 0));
}

#[test]
fn a_namespace_may_be_empty() {
    for revision in [0, 1] {
        assert_eq!(keys(snapshot(&[], &[], revision).unwrap()), []);
    }
    assert_eq!(keys(snapshot(&[], &[], 2).unwrap()), [(2, 0, "t".into(), KeyValue::default())]);
}

#[test]
fn other_buckets_have_leases_and_the_compaction() {
    let buckets = read(snapshot(&[], &[(-1, 60), (0x0102, 5)], 0x0304).unwrap());
    // Field 1 is the id, field 2 the seconds, both as variable-length integers.
    let small = ([0, 0, 0, 0, 0, 0, 1, 2].into(), [0x08, 0x82, 0x02, 0x10, 5].into());
    let negative = ([255; 8].into(), [&[0x08][..], &[0xff; 9], &[0x01, 0x10, 60]].concat());
    assert_eq!(buckets["lease"], [small, negative]);

    let revision = b"\0\0\0\0\0\0\x03\x04_\0\0\0\0\0\0\0\0".to_vec();
    let row = |name: &str| (name.as_bytes().to_vec(), revision.clone());
    assert_eq!(buckets["meta"], [row("finishedCompactRev"), row("scheduledCompactRev")]);
    assert!(EMPTY_BUCKETS.iter().chain(&["auth", "authRoles", "authUsers"]).all(|name| buckets[*name].is_empty()));
    assert_eq!(buckets.len(), EMPTY_BUCKETS.len() + 6);
}

#[test]
fn impossible_revisions_and_leases_are_refused() {
    let refused = |result: io::Result<File>| assert_eq!(result.unwrap_err().kind(), io::ErrorKind::InvalidInput);
    refused(snapshot(&[entry("a", 0, "", 0)], &[], 5));
    refused(snapshot(&[], &[(0, 60)], 5));
}
