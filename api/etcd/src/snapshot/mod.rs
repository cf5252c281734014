//! The file that `etcdctl snapshot save` fetches.
//!
//! It is a database of etcd with the current entries of a namespace. `etcdutl snapshot restore` turns
//! it into the data directory of a real etcd, so a namespace can move there. `specs/etcd-snapshot.md`
//! describes the file.
//!
//! Entries arrive in the order of their keys, but etcd sorts them by revision. [`SnapshotWriter`]
//! therefore stores them in a temporary file first, and has only their revisions and positions in
//! memory, 24 bytes for each. Both of its files have no name, so they vanish with the process.

mod auth;
mod bolt;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, BufWriter, Write},
    os::unix::fs::FileExt,
    path::Path,
};

use duet_proto::RightsTable;
use prost::Message;

use self::bolt::BoltWriter;
use crate::wire::mvccpb::KeyValue;

/// The buckets that stay empty: `etcdutl snapshot restore` and the server fill them.
const EMPTY_BUCKETS: [&str; 4] = ["alarm", "cluster", "members", "members_removed"];

/// Writes the entries of a namespace as a database of etcd.
///
/// All functions block on the disk.
pub(crate) struct SnapshotWriter {
    /// The entries in the order of their arrival.
    entries: BufWriter<File>,
    entries_length: u64,
    positions: Vec<Position>,
    leases: BTreeMap<u64, Lease>,
    database: File,
}

/// The place of an entry in the temporary file. The order is the one of etcd.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    revision: i64,
    offset: u64,
    length: u32,
}

/// A lease, as etcd stores it.
#[derive(Clone, PartialEq, Message)]
struct Lease {
    #[prost(int64, tag = "1")]
    id: i64,
    /// The seconds that the lease was granted for.
    #[prost(int64, tag = "2")]
    ttl: i64,
}

impl SnapshotWriter {
    /// Begins a snapshot. Its temporary files are in `folder`, which needs room for all entries twice.
    pub(crate) fn create(folder: &Path) -> io::Result<Self> {
        Ok(Self {
            entries: BufWriter::with_capacity(1 << 20, tempfile::tempfile_in(folder)?),
            entries_length: 0,
            positions: Vec::new(),
            leases: BTreeMap::new(),
            database: tempfile::tempfile_in(folder)?,
        })
    }

    /// Adds an entry. Each key may occur once, in any order.
    pub(crate) fn add(&mut self, entry: &KeyValue) -> io::Result<()> {
        if entry.mod_revision < 1 {
            return Err(invalid(format!(
                "an entry has the revision {}, but etcd's begin with 1",
                entry.mod_revision
            )));
        }
        let bytes = entry.encode_to_vec();
        self.entries.write_all(&bytes)?;
        self.positions.push(Position {
            revision: entry.mod_revision,
            offset: self.entries_length,
            length: bytes.len().try_into().map_err(|_| invalid("an entry has more than 4 GiB".into()))?,
        });
        self.entries_length += bytes.len() as u64;
        Ok(())
    }

    /// Adds a lease with the seconds that it was granted for. After the restore, etcd grants them anew.
    ///
    /// An entry with a lease that is not added never expires.
    pub(crate) fn lease(&mut self, id: i64, ttl_s: i64) -> io::Result<()> {
        if id == 0 {
            return Err(invalid("a lease has the id 0, which means none in etcd".into()));
        }
        self.leases.insert(id as u64, Lease { id, ttl: ttl_s });
        Ok(())
    }

    /// Returns the finished database, positioned at its start. `revision` is the one of the namespace. If an
    /// entry is newer, because the entries were read during writes, its revision counts.
    ///
    /// The answer to `etcdctl snapshot save` has its SHA-256 (32 bytes) after it.
    pub(crate) fn finish(mut self, revision: i64, rights: &RightsTable) -> io::Result<File> {
        self.positions.sort_unstable();
        // An etcd without a write has revision 1.
        let last = self.positions.last().map_or(1, |position| position.revision);
        let revision = revision.max(last);
        let entries = self.entries.into_inner()?;
        let mut database = BoltWriter::new(self.database)?;

        let mut keys = database.bucket("key");
        let mut main = 0;
        let mut sub = 0;
        let mut entry = Vec::new();
        for position in self.positions {
            sub = if position.revision == main { sub + 1 } else { 0 };
            main = position.revision;
            entry.resize(position.length as usize, 0);
            entries.read_exact_at(&mut entry, position.offset)?;
            keys.put(&revision_key(main, sub), &entry)?;
        }
        if last < revision {
            // The last change has left no entry, for example because it was a deletion. The deletion of
            // the empty key takes its place. No client can read or watch this key.
            let mut tombstone = revision_key(revision, 0);
            tombstone.push(b't');
            keys.put(&tombstone, &KeyValue::default().encode_to_vec())?;
        }
        keys.finish()?;

        let mut leases = database.bucket("lease");
        for (id, lease) in self.leases {
            leases.put(&id.to_be_bytes(), &lease.encode_to_vec())?;
        }
        leases.finish()?;

        // Earlier values of the keys are missing, as after a compaction. With these rows, etcd refuses to
        // read or watch them. Without, it would answer as if there had been no others.
        let mut meta = database.bucket("meta");
        meta.put(b"finishedCompactRev", &revision_key(revision, 0))?;
        meta.put(b"scheduledCompactRev", &revision_key(revision, 0))?;
        meta.finish()?;

        auth::write(&mut database, rights)?;
        for name in EMPTY_BUCKETS {
            database.bucket(name).finish()?;
        }
        database.finish()
    }
}

/// Returns the key of a change: the revision, and the change's number in it.
fn revision_key(main: i64, sub: i64) -> Vec<u8> {
    [&main.to_be_bytes()[..], b"_", &sub.to_be_bytes()].concat()
}

fn invalid(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, message)
}
