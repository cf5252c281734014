//! Files that commands write, and their names in a shell.
//!
//! Only this module chooses modes. A file with data is private, whatever the umask says, and replaces an earlier file only when
//! it is whole.

use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io,
    os::{
        fd::AsFd,
        unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt},
    },
    path::{Path, PathBuf},
};

use duet_proto::readable::shell_word;
use duet_transport::enrolment::{Access, replace_file};
use nix::libc::O_NOFOLLOW;

use crate::failure::{Failure, about};

/// The mode of a file that only its owner can read.
pub const PRIVATE: u32 = 0o600;
/// The mode of a file without secrets, such as a certificate.
pub const PUBLIC: u32 = 0o644;
const PRIVATE_FOLDER: u32 = 0o700;

/// The extension that is added to the name of a file that may lack data.
pub const INCOMPLETE: &str = "incomplete";
/// The extension that is added to the name of a file while it is written.
pub const PARTIAL: &str = "partial";

/// Returns options that open a file for reading and writing, and create it as a private one.
pub fn private_file() -> OpenOptions {
    let mut options = File::options();
    options.read(true).write(true).create(true).truncate(false).mode(PRIVATE);
    options
}

/// Reads a whole input of at most `limit` bytes. A device or a wrong file must not fill the memory.
pub fn read_at_most(input: impl io::Read, limit: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    io::Read::read_to_end(&mut input.take(limit as u64 + 1), &mut bytes)?;
    if bytes.len() > limit {
        let why = format!("it is larger than the limit of {}", duet_proto::readable::size(limit as u64));
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, why));
    }
    Ok(bytes)
}

/// Creates a private folder, with its missing parents. A folder that exists keeps its mode.
pub fn private_folder(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(PRIVATE_FOLDER).create(path)
}

/// Writes a private file beside its place, syncs it, and puts it there in one step.
pub fn replace(path: &Path, bytes: &[u8]) -> Result<(), Failure> {
    replace_file(path, bytes, Access::PRIVATE).map_err(about(path))
}

fn folder_of(path: &Path) -> PathBuf {
    path.with_file_name(".")
}

/// A large private file that is being written, or a pipe. The file gets its name only when it is whole and durable.
pub struct NewFile {
    /// The content so far.
    pub file: File,
    /// The final name, or `-` for standard output.
    pub path: PathBuf,
    /// The name until then. A pipe has none. After a kill, the next run finds the file there.
    partial: Option<PathBuf>,
    /// Whether the partial file stays after a failure, so that a later run can continue it.
    pub is_resumable: bool,
}

impl NewFile {
    /// Opens `PATH.partial`, with the content that an interrupted run has left. Pipes and devices are written directly.
    pub fn open(path: &Path) -> Result<NewFile, Failure> {
        let direct = |file| NewFile { file, path: path.into(), partial: None, is_resumable: false };
        if path == "-" {
            return Ok(direct(io::stdout().as_fd().try_clone_to_owned()?.into()));
        }
        if path.exists() && !path.is_file() {
            return File::options().write(true).open(path).map(direct).map_err(about(path));
        }
        let path = if path.is_symlink() { path.canonicalize().map_err(about(path))? } else { path.into() };
        NewFile::through(&path.with_added_extension(PARTIAL), &path)
    }

    /// The same with another name for the partial file.
    pub fn through(partial: &Path, path: &Path) -> Result<NewFile, Failure> {
        let file = private_file().custom_flags(O_NOFOLLOW).open(partial).map_err(about(partial))?;
        let is_locked = matches!(file.try_lock(), Err(fs::TryLockError::WouldBlock));
        let opened = file.metadata().map_err(about(partial))?;
        // Another process may have given the file its final name just before it released the lock.
        if is_locked || !fs::metadata(partial).is_ok_and(|named| named.ino() == opened.ino()) {
            return Err(Failure::failed(format!("another process is writing {}", partial.display())));
        }
        // In a shared folder, another user may have prepared the file in order to read it.
        if !has_owner_of_new_files(partial, opened.uid()) {
            return Err(Failure::failed(format!("{} belongs to another user; remove it", partial.display())));
        }
        Ok(NewFile { file, path: path.into(), partial: Some(partial.into()), is_resumable: false })
    }

    /// Returns whether written bytes cannot be taken back.
    pub fn is_pipe(&self) -> bool {
        self.partial.is_none()
    }

    /// Discards the content of a file.
    pub fn clear(&mut self) -> Result<(), Failure> {
        let Some(partial) = &self.partial else { return Ok(()) };
        self.file.set_len(0).and_then(|()| io::Seek::rewind(&mut self.file)).map_err(about(partial))
    }

    /// Moves the partial file out of the way of a later run, which must not continue it.
    pub fn forbid_resume(&mut self) -> Result<(), Failure> {
        self.is_resumable = false;
        let Some(partial) = &mut self.partial else { return Ok(()) };
        let aside = self.path.with_added_extension(INCOMPLETE).with_added_extension(PARTIAL);
        fs::rename(&partial, &aside).map_err(about(&aside))?;
        *partial = aside;
        Ok(())
    }

    /// Changes the final name, so that the file neither replaces a complete one nor counts as one.
    pub fn mark_incomplete(&mut self) {
        if !self.is_pipe() {
            self.path.add_extension(INCOMPLETE);
        }
    }

    /// Makes the file durable under its final name.
    pub fn finish(&mut self) -> Result<(), Failure> {
        let Some(partial) = &self.partial else { return Ok(()) };
        self.file.sync_all().and_then(|()| fs::rename(partial, &self.path)).map_err(about(&self.path))?;
        self.partial = None;
        File::open(folder_of(&self.path)).and_then(|folder| folder.sync_all()).map_err(about(&self.path))
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        let is_worth_keeping = self.is_resumable && self.file.metadata().is_ok_and(|file| file.len() > 0);
        if let Some(partial) = self.partial.as_ref().filter(|_| !is_worth_keeping) {
            drop(fs::remove_file(partial));
        }
    }
}

/// Returns whether a new file beside `path` would have this owner. Some network file systems map all users to one.
fn has_owner_of_new_files(path: &Path, owner: u32) -> bool {
    tempfile::tempfile_in(folder_of(path)).and_then(|file| file.metadata()).is_ok_and(|file| file.uid() == owner)
}

/// A path as a shell reads it.
pub fn quoted(path: &Path) -> String {
    shell_word(&path.to_string_lossy())
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn a_new_file_replaces_the_old_one_only_when_it_is_finished() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("nightly");
        fs::write(&path, "old").unwrap();

        let mut failed = NewFile::open(&path).unwrap();
        failed.file.write_all(b"half").unwrap();
        assert!(NewFile::open(&path).is_err(), "two processes write one file");
        drop(failed);
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert_eq!(fs::read_dir(&folder).unwrap().count(), 1);

        let mut new = NewFile::open(&path).unwrap();
        new.file.write_all(b"new").unwrap();
        new.finish().unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, PRIVATE);
    }
}
