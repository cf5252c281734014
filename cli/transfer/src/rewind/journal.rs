//! The file that keeps the changes of a rewind until all are made.
//!
//! ```text
//!   MAGIC, a frame with the header, zeros up to 512 bytes │ a frame for each change
//!   frame: length u32 │ CRC-32C u32 │ postcard
//! ```
//!
//! The file gets its name when it is complete. Afterwards only the header changes, which fits one sector.

use std::{
    fs::File,
    io::{self, BufReader, BufWriter, Read, Seek, SeekFrom, Write},
    os::unix::fs::FileExt,
    path::Path,
};

use duet_proto::limits;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tempfile::NamedTempFile;

use super::{change::Change, summary::Counts};

const MAGIC: &[u8; 14] = b"duet rewind 1\n";
const HEADER_BYTES: u64 = 512;
/// A change takes up to four operations of a transaction.
const BATCH_CHANGES: usize = limits::TXN_OPS / 4;
const BATCH_BYTES: u64 = 256 << 10;

/// What a rewind is about, and how far it has come.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Header {
    /// A hash of the cluster, the namespace, the prefix and the moment as the user has written it.
    pub(super) command: [u8; 32],
    pub(super) begun_ms: u64,
    /// The revision before the rewind.
    pub(super) from: u64,
    /// The revision whose data comes back.
    pub(super) to: u64,
    pub(super) counts: Counts,
    /// The size of all frames with changes.
    length: u64,
    /// The bytes that were read. The changes are read twice: for the removals, and then for the writes. So a key
    /// loses its present type before it gets another one, and a full quota gets room first.
    position: u64,
}

impl Header {
    pub(super) fn new(command: [u8; 32], begun_ms: u64, from: u64, to: u64) -> Header {
        Header { command, begun_ms, from, to, ..Header::default() }
    }
}

/// A journal that is not complete yet. It has no name, so a killed process leaves no data behind.
pub(super) struct Draft(BufWriter<File>);

impl Draft {
    pub(super) fn beside(path: &Path) -> io::Result<Draft> {
        duet_command::files::private_folder(folder_of(path))?;
        Ok(Draft(BufWriter::new(tempfile::tempfile_in(folder_of(path))?)))
    }

    pub(super) fn push(&mut self, change: &Change) -> io::Result<()> {
        self.0.write_all(&frame(change)?)
    }

    /// Writes the journal, which only its owner can read.
    pub(super) fn finish(self, mut header: Header, path: &Path) -> io::Result<Journal> {
        let mut changes = self.0.into_inner()?;
        changes.rewind()?;
        let (mut file, name) = NamedTempFile::new_in(folder_of(path))?.into_parts();
        file.lock()?;
        file.seek(SeekFrom::Start(HEADER_BYTES))?;
        header.length = io::copy(&mut changes, &mut file)?;

        let journal = Journal { header, file };
        journal.save_progress()?;
        journal.file.sync_all()?;
        name.persist_noclobber(path)?;
        Ok(journal)
    }
}

/// A complete journal, which no other process uses.
pub(super) struct Journal {
    pub(super) header: Header,
    file: File,
}

impl Journal {
    /// Opens the journal of an earlier run, if there is one.
    pub(super) fn open(path: &Path) -> io::Result<Option<Journal>> {
        let mut file = match File::options().read(true).write(true).open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        file.try_lock().map_err(|_| io::Error::other("another rewind is using this file"))?;
        let mut magic = [0; MAGIC.len()];
        if !file.metadata()?.is_file() || file.read_exact(&mut magic).is_err() || magic != *MAGIC {
            return Err(io::Error::other("this is not the state of a rewind; name a file that does not exist yet"));
        }
        let (header, _) = read_frame(&mut file)?;
        Ok(Some(Journal { header, file }))
    }

    /// Returns the changes for the next transaction, or none at the end.
    pub(super) fn next_batch(&mut self) -> io::Result<Vec<Change>> {
        let Header { length, position, .. } = &mut self.header;
        let mut reader = BufReader::new(&self.file);
        let mut batch = Vec::new();
        let mut bytes = 0;
        let start = *position;
        while *position / 2 < *length && batch.len() < BATCH_CHANGES && bytes < BATCH_BYTES {
            if *position == start || position == length {
                reader.seek(SeekFrom::Start(HEADER_BYTES.saturating_add(*position % *length)))?;
            }
            let (change, size) = read_frame::<Change>(&mut reader)?;
            let wants_removals = position < length;
            *position = position.saturating_add(size);
            if change.to.is_none() == wants_removals {
                bytes += size;
                batch.push(change);
            }
        }
        Ok(batch)
    }

    /// Notes that all returned changes are made. It needs no sync, because a repeated change fails its condition.
    pub(super) fn save_progress(&self) -> io::Result<()> {
        self.file.write_all_at(&[&MAGIC[..], &frame(&self.header)?].concat(), 0)
    }

    /// Writes the journal that undoes this one.
    pub(super) fn reverse(&mut self, header: Header, path: &Path) -> io::Result<()> {
        let mut draft = Draft::beside(path)?;
        self.header.position = 0;
        loop {
            let batch = self.next_batch()?;
            if batch.is_empty() {
                return draft.finish(header, path).map(drop);
            }
            for change in batch {
                draft.push(&change.reversed())?;
            }
        }
    }
}

fn folder_of(path: &Path) -> &Path {
    path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn frame(content: &impl Serialize) -> io::Result<Vec<u8>> {
    let bytes = postcard::to_stdvec(content).map_err(io::Error::other)?;
    let length = bytes.len() as u32;
    Ok([&length.to_le_bytes()[..], &crc32c::crc32c(&bytes).to_le_bytes(), &bytes].concat())
}

/// Returns the content of a frame, and its size in the file.
fn read_frame<T: DeserializeOwned>(reader: &mut impl Read) -> io::Result<(T, u64)> {
    let damaged =
        || io::Error::other("the state of the rewind is damaged; delete it to start from the history again");
    let mut head = [[0; 4]; 2];
    reader.read_exact(head.as_flattened_mut()).map_err(|_| damaged())?;
    let [length, checksum] = head.map(u32::from_le_bytes);

    let mut bytes = Vec::new();
    reader.take(length.into()).read_to_end(&mut bytes)?;
    if bytes.len() != length as usize || crc32c::crc32c(&bytes) != checksum {
        return Err(damaged());
    }
    Ok((postcard::from_bytes(&bytes).map_err(|_| damaged())?, 8 + u64::from(length)))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::{records::Name, rewind::change::Version};

    /// Returns a write for an even number, and a removal for an odd one.
    fn change(number: usize) -> Change {
        let write = Change { name: Name::Key(number.to_string().into()), from: None, to: Some(Version::default()) };
        if number.is_multiple_of(2) { write } else { write.reversed() }
    }

    fn create(path: &Path, changes: usize) -> Journal {
        let mut draft = Draft::beside(path).unwrap();
        (0..changes).for_each(|number| draft.push(&change(number)).unwrap());
        draft.finish(Header::default(), path).unwrap()
    }

    #[test]
    fn removals_come_first_and_each_run_continues_the_last() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("state");
        let first = create(&path, 600);
        assert!(Journal::open(&path).is_err());
        drop(first);

        let mut found = Vec::new();
        for _ in 0..4 {
            let mut journal = Journal::open(&path).unwrap().unwrap();
            found.extend(journal.next_batch().unwrap());
            journal.save_progress().unwrap();
        }
        let order = (1..600).step_by(2).chain((0..600).step_by(2));
        assert_eq!(found, Vec::from_iter(order.map(change)));
    }

    #[test]
    fn damage_never_gives_other_changes() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("state");
        let right = create(&path, 3).next_batch().unwrap();
        let whole = fs::read(&path).unwrap();
        let read = |bytes: &[u8]| {
            fs::write(&path, bytes).unwrap();
            Journal::open(&path)?.unwrap().next_batch()
        };
        for at in 0..whole.len() {
            assert!(read(&whole[..at]).is_err(), "cut at {at}");
            let mut flipped = whole.clone();
            flipped[at] ^= 1;
            assert!(read(&flipped).ok().is_none_or(|found| found == right), "flipped at {at}");
        }
    }
}
