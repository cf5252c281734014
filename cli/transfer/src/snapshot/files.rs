//! The files and pipes of snapshots. A file gets its name only when it is whole and durable.

use std::{
    fs::{self, File},
    io::{self, BufReader, IsTerminal},
    num::NonZero,
    os::{
        fd::AsFd,
        unix::fs::{DirBuilderExt, OpenOptionsExt},
    },
    path::{Path, PathBuf},
};

use duet_cli_common::{
    failure::{Failure, about},
    output::{moment, say},
};
use duet_proto::snapshot::{Header, SavedNamespace, Supplement};
use duet_snapshot::{Error, Frame, Reader};

use crate::args::SaveSnapshot;

/// The extension that is added to the name of an incomplete snapshot.
const INCOMPLETE: &str = "incomplete";

/// A snapshot that is being read.
pub struct Input {
    path: PathBuf,
    reader: Reader<BufReader<File>>,
}

impl Input {
    /// Opens a snapshot, and reads its header.
    pub fn open(path: &Path) -> Result<(Input, Header), Failure> {
        if path.is_dir() {
            return Err(Failure::usage(format!(
                "{} is a directory; name a snapshot in it, or use duet restore for a backup",
                path.display()
            )));
        }
        let file = if path == "-" { pipe(io::stdin())? } else { File::open(path).map_err(about(path))? };
        let (reader, header) = Reader::new(BufReader::new(file)).map_err(failed(path))?;
        Ok((Input { path: path.into(), reader }, header))
    }

    /// Reads the next frame.
    pub fn read(&mut self) -> Result<Frame, Failure> {
        self.reader.read().map_err(failed(&self.path))
    }

    /// The same within a namespace that is restored at `time_ms`.
    pub(super) fn read_for_restore(&mut self, time_ms: u64) -> Result<Frame, Failure> {
        self.reader.read_for_restore(time_ms).map_err(failed(&self.path))
    }

    /// Reads up to the beginning of the next namespace. Returns `None` if the file has ended, and is whole.
    pub fn next_namespace(&mut self) -> Result<Option<SavedNamespace>, Failure> {
        loop {
            match self.read()? {
                Frame::Begin(saved) => return Ok(Some(*saved)),
                Frame::Finish => return Ok(None),
                _ => {}
            }
        }
    }

    pub(super) fn supplement(&self) -> &Supplement {
        self.reader.supplement()
    }

    pub(super) fn size(&self) -> u64 {
        self.reader.offset()
    }
}

/// A snapshot that is being written.
pub(super) struct Output {
    pub(super) file: File,
    pub(super) path: PathBuf,
    /// The name until it is complete. After a kill, the next save uses this file again.
    partial: Option<PathBuf>,
}

impl Output {
    pub(super) fn create(args: &SaveSnapshot, header: &Header) -> Result<Output, Failure> {
        let path = args.file.clone();
        let (path, partial) = match args.keep {
            None if path == *"-" => return Ok(Output { file: pipe(io::stdout())?, path, partial: None }),
            None if path.is_dir() => {
                return Err(Failure::usage(format!("{} is a directory; name a file, or add --keep", path.display())));
            }
            None if path.exists() && !path.is_file() => {
                return Ok(Output {
                    file: File::options().write(true).open(&path).map_err(about(&path))?,
                    path,
                    partial: None,
                });
            }
            None if is_foreign(&path) => {
                return Err(Failure::failed(format!(
                    "{} exists and is no snapshot; remove it, or choose another name",
                    path.display()
                )));
            }
            None => {
                let path = if path.is_symlink() { path.canonicalize().map_err(about(&path))? } else { path };
                (path.clone(), path.with_added_extension("partial"))
            }
            Some(_) if path == *"-" || path.is_file() => return Err(Failure::usage("--keep needs a directory")),
            Some(_) => {
                fs::DirBuilder::new().recursive(true).mode(0o700).create(&path).map_err(about(&path))?;
                let digits = String::from_iter(moment(header.time_ms).chars().filter(char::is_ascii_digit).take(14));
                let (day, time) = digits.split_at(digits.len().min(8));
                (
                    path.join(format!("{}-{day}T{time}Z.duet", header.cluster)),
                    path.join(format!("{}.partial", header.cluster)),
                )
            }
        };
        let file = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&partial)
            .map_err(about(&partial))?;
        if let Err(fs::TryLockError::WouldBlock) = file.try_lock() {
            return Err(Failure::failed(format!("another save is writing {}", partial.display())));
        }
        file.set_len(0).map_err(about(&partial))?;
        Ok(Output { file, path, partial: Some(partial) })
    }

    /// Changes the name of the file, so that it neither replaces a complete snapshot nor counts as one.
    pub(super) fn mark_incomplete(&mut self) {
        if self.partial.is_some() {
            self.path.add_extension(INCOMPLETE);
        }
    }

    /// Makes the file durable under its name.
    pub(super) fn complete(&mut self) -> Result<(), Failure> {
        let Some(partial) = &self.partial else { return Ok(()) };
        self.file.sync_all().and_then(|()| fs::rename(partial, &self.path)).map_err(about(&self.path))?;
        self.partial = None;
        File::open(self.path.with_file_name(".")).and_then(|folder| folder.sync_all()).map_err(about(&self.path))
    }

    /// Deletes the files beyond `--keep` whose names differ from this one's only in their time. Incomplete snapshots have a
    /// count of their own, so they push no complete one out.
    pub(super) fn prune(&self, args: &SaveSnapshot) -> Result<(), Failure> {
        let Some(keep) = args.keep.map(NonZero::get) else { return Ok(()) };
        let pattern = |path: &Path| {
            let (cluster, time) = path.file_name()?.to_str()?.rsplit_once('-')?;
            let time = time.strip_suffix(&format!(".{INCOMPLETE}")).unwrap_or(time);
            Some((cluster.to_owned(), time.replace(|c: char| c.is_ascii_digit(), "0")))
        };
        let all = fs::read_dir(&args.file).map_err(about(&args.file))?.flatten().map(|entry| entry.path());
        let mut all = Vec::from_iter(all.filter(|path| pattern(path) == pattern(&self.path)));
        // The new file is the latest one, whatever the clocks have said.
        all.sort_by_key(|path| (*path == self.path, path.clone()));

        let mut complete = 0;
        let mut incomplete = 0;
        for path in all.iter().rev() {
            let is_complete = path.extension().is_none_or(|extension| extension != INCOMPLETE);
            if complete == keep || !is_complete && incomplete == keep {
                fs::remove_file(path).map_err(about(path))?;
                say(format!("deleted {}", path.display()));
            } else if is_complete {
                complete += 1;
            } else {
                incomplete += 1;
            }
        }
        Ok(())
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        self.partial.iter().for_each(|partial| drop(fs::remove_file(partial)));
    }
}

/// Names the file that an error is about.
pub(super) fn failed(path: &Path) -> impl Fn(Error) -> Failure {
    move |error| {
        let code = if matches!(error, Error::Io(_)) { "failed" } else { "invalid_snapshot" };
        Failure {
            code,
            ..Failure::failed(error.to_string()).context(if path == "-" {
                "the pipe".into()
            } else {
                path.display().to_string()
            })
        }
    }
}

fn pipe(stream: impl AsFd + IsTerminal) -> Result<File, Failure> {
    if stream.is_terminal() {
        return Err(Failure::usage("a snapshot is binary, so - needs a pipe instead of a terminal"));
    }
    Ok(stream.as_fd().try_clone_to_owned()?.into())
}

fn is_foreign(path: &Path) -> bool {
    File::open(path).is_ok_and(|file| {
        file.metadata().is_ok_and(|it| it.len() > 0) && matches!(Reader::new(file), Err(Error::Foreign(_)))
    })
}
