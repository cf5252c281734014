//! The files and pipes of snapshots.

use std::{
    fs::{self, File},
    io::{self, BufReader, IsTerminal},
    num::NonZero,
    os::fd::AsFd,
    path::{Path, PathBuf},
};

use duet_command::{
    failure::{Failure, about},
    files::{INCOMPLETE, NewFile, PARTIAL, private_folder},
    output::{moment, say},
};
use duet_proto::{
    founding::Founding,
    snapshot::{Header, SavedNamespace, Supplement},
};
use duet_snapshot::{Error, Frame, Reader, block::Deadlines};

use crate::args::SaveSnapshot;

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

    /// The same within a namespace that is restored.
    pub(super) fn read_for_restore(&mut self, deadlines: Deadlines) -> Result<Frame, Failure> {
        self.reader.read_for_restore(deadlines).map_err(failed(&self.path))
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

    /// Returns the number of values whose TTL is over at the restore, in the namespace that was read last.
    pub(super) fn expired(&self) -> u64 {
        self.reader.expired()
    }

    pub(super) fn supplement(&self) -> &Supplement {
        self.reader.supplement()
    }

    pub(super) fn size(&self) -> u64 {
        self.reader.offset()
    }
}

/// Opens the file or the pipe for a new snapshot.
pub(super) fn create(args: &SaveSnapshot, header: &Header, founding: Option<&Founding>) -> Result<NewFile, Failure> {
    let path = &args.file;
    let mut file = match args.keep {
        None if path == "-" => pipe(io::stdout()).and_then(|_| NewFile::open(path))?,
        None if path.is_dir() => {
            return Err(Failure::usage(format!("{} is a directory; name a file, or add --keep", path.display())));
        }
        None if path.is_file() && is_foreign(path) => {
            return Err(Failure::failed(format!(
                "{} exists and is no snapshot; remove it, or choose another name",
                path.display()
            )));
        }
        None => NewFile::open(path)?,
        Some(_) if path == "-" || path.is_file() => return Err(Failure::usage("--keep needs a directory")),
        Some(_) => {
            private_folder(path).map_err(about(path))?;
            let digits = String::from_iter(moment(header.time_ms).chars().filter(char::is_ascii_digit).take(14));
            let (day, time) = digits.split_at(digits.len().min(8));
            // Many clusters have the default name. The random id of a founder's disk tells them apart.
            let disk = founding.and_then(|founding| founding.0.values().flatten().next());
            let id = disk.map(|disk| format!(".{:016x}", disk.0)).unwrap_or_default();
            let cluster = &header.cluster;
            let partial = path.join(format!("{cluster}{id}.{PARTIAL}"));
            NewFile::through(&partial, &path.join(format!("{cluster}-{day}T{time}Z{id}.duet")))?
        }
    };
    file.clear()?;
    Ok(file)
}

/// Deletes the files beyond `--keep` whose names differ from the `new` one only in their time. Incomplete snapshots have a count of
/// their own, so they push no complete one out.
pub(super) fn prune(args: &SaveSnapshot, new: &Path) -> Result<(), Failure> {
    let Some(keep) = args.keep.map(NonZero::get) else { return Ok(()) };
    let pattern = |path: &Path| {
        let (cluster, rest) = path.file_name()?.to_str()?.rsplit_once('-')?;
        let (time, id) = rest.strip_suffix(&format!(".{INCOMPLETE}")).unwrap_or(rest).split_once('.')?;
        Some((cluster.to_owned(), time.replace(|c: char| c.is_ascii_digit(), "0"), id.to_owned()))
    };
    let all = fs::read_dir(&args.file).map_err(about(&args.file))?.flatten().map(|entry| entry.path());
    let mut all = Vec::from_iter(all.filter(|path| pattern(path) == pattern(new)));
    // The new file is the latest one, whatever the clocks have said. Files with a later time come from a clock that was
    // ahead. They go first, because they would otherwise push out all others until that date.
    let is_ahead = |path: &Path| path.with_extension("") > new.with_extension("") && path != new;
    all.sort_by_key(|path| (path == new, !is_ahead(path), path.clone()));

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
