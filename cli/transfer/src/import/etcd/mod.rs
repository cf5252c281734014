//! The file of `etcdctl snapshot save`: the present keys with their leases, the revision, and the users and roles.
//!
//! etcd stores each change under its revision, so the present value of a key is that of its last change. Only the keys and
//! the positions of these changes are kept in memory.

mod bolt;

use std::{
    collections::{BTreeMap, HashMap},
    fs::File,
    io::Read,
    time::{SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use duet_proto::{Grant, KeyRange, LeaseId, NamespaceName, PasswordHash, Right, RightsTable, User, limits};
use prost::Message;
use sha2::{Digest, Sha256};

use self::bolt::{Database, Entry, damaged};
use super::{
    Found, Sink, TextPosition,
    fault::{Fault, Halt},
    input::changed,
    json::Findings,
};
use crate::records::Record;

/// `etcdctl` appends a SHA-256 to the database, whose size is a multiple of this.
const BLOCK: u64 = 512;
const HASH: u64 = 32;
/// The size of a change's key: its revision, `_`, and its number in the revision. That of a deletion ends with `t`.
const CHANGE_KEY: usize = 17;

/// Returns whether the first bytes of a file are those of a snapshot.
pub(super) fn is_snapshot(head: &[u8]) -> bool {
    bolt::is_database(head)
}

/// An open snapshot.
#[derive(Debug)]
pub(super) struct Snapshot {
    database: Database,
    /// The last changes of the present keys. Those with a lease come last, so that no lease ends during the import.
    changes: Vec<Change>,
    /// The times of the leases, in milliseconds.
    pub(super) leases: BTreeMap<LeaseId, u64>,
    revision: u64,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Change {
    has_lease: bool,
    offset: u64,
    length: usize,
}

impl Snapshot {
    /// Checks a file, and finds its present keys.
    pub(super) fn open(file: File) -> Result<Snapshot, Fault> {
        check_hash(&file)?;
        let database = Database::open(file)?;
        let mut leases = BTreeMap::new();
        database.bucket("lease", &mut |entry| {
            let Lease { id, ttl_s } = decode(entry.value)?;
            let ttl_ms = u64::try_from(ttl_s).unwrap_or_default().saturating_mul(1000);
            leases.insert(LeaseId(id.cast_unsigned()), ttl_ms.clamp(limits::LEASE_MIN_MS, limits::LEASE_MS));
            Ok(())
        })?;
        let mut present = HashMap::new();
        let mut revision = 0;
        let has_keys = database.bucket("key", &mut |Entry { key, value, offset }| {
            revision = revision.max(revision_of(&key)?);
            let length = value.len();
            let change = decode::<KeyValue>(value)?;
            // A restore with `--bump-revision` leaves a change without a key, which only carries the revision.
            if key.len() > CHANGE_KEY || change.key.is_empty() {
                present.remove(&change.key);
            } else {
                present.insert(change.key, Change { has_lease: change.lease != 0, offset, length });
            }
            Ok(())
        })?;
        if !has_keys {
            return Err(Fault::new("the file is a database of bbolt, but not one of etcd: it has no bucket \"key\""));
        }
        // A compaction may have removed the last change, if that was a deletion.
        database.bucket("meta", &mut |Entry { key, value, .. }| {
            revision = revision.max(if key.ends_with(b"CompactRev") { revision_of(&value)? } else { 0 });
            Ok(())
        })?;
        let mut changes = Vec::from_iter(present.into_values());
        changes.sort_unstable();
        Ok(Snapshot { database, changes, leases, revision })
    }

    /// Hands all records to `sink`. `done` is the place at which an earlier import has stopped.
    pub(super) fn read(&self, done: Option<TextPosition>, sink: Sink<'_>) -> Result<Findings, Halt> {
        let mut end = TextPosition { offset: 0, sum: self.database.checksum as u32 };
        if done.is_some_and(|done| done.offset > 0 && done.sum != end.sum) {
            return Err(changed().into());
        }
        let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        let mut findings = Findings { revision: self.revision, ..Findings::default() };
        for (line, Change { offset, length, .. }) in (1..).zip(&self.changes) {
            let KeyValue { key, value, lease } = decode(self.database.read(*offset, *length)?)?;
            end.offset += *length as u64;
            let id = LeaseId(lease.cast_unsigned());
            let known = self.leases.get(&id).map(|ttl_ms| (id, *ttl_ms));
            if lease != 0 && known.is_none() {
                findings.leased += 1;
                continue;
            }
            let expires_ms = known.map(|(_, ttl_ms)| now_ms.saturating_add(ttl_ms));
            sink(Found::new(Record { expires_ms, lease: known, ..Record::plain(key.into(), value) }, line, end))?;
        }
        Ok(findings)
    }

    /// Returns the users and roles as a rights table of a namespace, unless there are none.
    pub(super) fn rights(&self, name: &NamespaceName) -> Result<Option<RightsTable>, Fault> {
        let mut table = RightsTable::default();
        self.database.bucket("auth", &mut |Entry { key, value, .. }| {
            table.closed |= key == "authEnabled" && value[..] == [1];
            Ok(())
        })?;
        self.database.bucket("authUsers", &mut |entry| {
            let EtcdUser { name, password, roles } = decode(entry.value)?;
            let password = (!password.is_empty()).then_some(PasswordHash(password));
            table.users.insert(name, User { password, roles: roles.into_iter().collect() });
            Ok(())
        })?;
        self.database.bucket("authRoles", &mut |entry| {
            let EtcdRole { name: role, permissions } = decode(entry.value)?;
            table.roles.insert(role, permissions.into_iter().filter_map(|it| it.grant(name)).collect());
            Ok(())
        })?;
        Ok((table != RightsTable::default()).then_some(table))
    }
}

/// Checks the hash at the end of a file. The database in the data directory of an etcd has none.
fn check_hash(mut file: &File) -> Result<(), Fault> {
    let length = file.metadata()?.len();
    if length % BLOCK != HASH {
        return if length.is_multiple_of(BLOCK) { Ok(()) } else { Err(damaged("it ends in the middle of a page")) };
    }
    let mut hash = Sha256::new();
    let mut buffer = vec![0; 1 << 20];
    let mut left = length - HASH;
    while left > 0 {
        let part = &mut buffer[..left.min(1 << 20) as usize];
        file.read_exact(part)?;
        hash.update(&*part);
        left -= part.len() as u64;
    }
    let mut expected = [0; HASH as usize];
    file.read_exact(&mut expected)?;
    if hash.finalize()[..] == expected { Ok(()) } else { Err(damaged("it does not have the SHA-256 at its end")) }
}

fn revision_of(key: &[u8]) -> Result<u64, Fault> {
    key.first_chunk().map(|main| u64::from_be_bytes(*main)).ok_or_else(|| damaged("a revision is too short"))
}

fn decode<T: Message + Default>(bytes: Bytes) -> Result<T, Fault> {
    T::decode(bytes).map_err(|error| damaged(&error.to_string()))
}

/// The fields of `mvccpb.KeyValue` that an import keeps.
#[derive(Message)]
struct KeyValue {
    /// A copy, so that the list of all keys does not keep their pages in memory.
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "bytes", tag = "5")]
    value: Bytes,
    #[prost(int64, tag = "6")]
    lease: i64,
}

#[derive(Message)]
struct Lease {
    #[prost(int64, tag = "1")]
    id: i64,
    #[prost(int64, tag = "2")]
    ttl_s: i64,
}

#[derive(Message)]
struct EtcdUser {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    password: String,
    #[prost(string, repeated, tag = "3")]
    roles: Vec<String>,
}

#[derive(Message)]
struct EtcdRole {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, repeated, tag = "2")]
    permissions: Vec<Permission>,
}

#[derive(Message)]
struct Permission {
    /// 0 for reading, 1 for writing, 2 for both.
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(bytes = "bytes", tag = "2")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    range_end: Bytes,
}

impl Permission {
    /// Returns the grant, unless the permission covers no key.
    fn grant(self, name: &NamespaceName) -> Option<Grant> {
        let rights = match self.kind {
            0 => [Right::Read].into(),
            1 => [Right::Write].into(),
            2 => [Right::Read, Right::Write].into(),
            _ => return None,
        };
        let range = match &self.range_end[..] {
            [] if self.key.is_empty() => return None,
            [] => KeyRange::key(self.key),
            [0] => KeyRange { start: self.key, end: None },
            end if *end <= self.key[..] => return None,
            _ => KeyRange { start: self.key, end: Some(self.range_end) },
        };
        Some(Grant { namespaces: name.into(), range, rights })
    }
}
