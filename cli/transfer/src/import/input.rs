//! The text of an imported file: decompressed, in UTF-8, and with the current position.

use std::{
    fs::File,
    io::{self, BufRead, Cursor, Read, Seek},
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use duet_command::{
    failure::{Failure, about},
    output::size,
};
use duet_proto::limits;
use encoding_rs_io::DecodeReaderBytesBuilder;
use flate2::read::MultiGzDecoder;
use serde::{Deserialize, Serialize};

use super::{etcd::Snapshot, fault::Fault};

/// The largest part of standard input that is kept in memory to check it as a whole.
pub(super) const MEMORY_MAX: usize = 64 << 20;

/// The most text that one record takes: the largest key and value, each byte in its longest
/// spelling (`\u0000` in JSON).
pub(crate) const RECORD_MAX: u64 = 6 * (limits::VALUE_MAX + limits::KEY_MAX) as u64 + 256;

/// Bytes read at a time.
const CHUNK: usize = 1 << 17;

/// The longest line that is searched for its end before it is read.
const LONGEST_LINE: usize = 1 << 20;

/// Bytes that show the form of a file: more than the longest key.
const HEAD: usize = 1 << 16;

/// Where records come from.
#[derive(Clone, Debug)]
pub(super) enum Source {
    /// A regular file, which can be read more than once.
    File(PathBuf),
    /// Standard input, or another pipe.
    Pipe(PathBuf),
    /// The text of a pipe that has ended.
    Memory(Bytes, Coding),
    /// A snapshot of etcd.
    Snapshot(Arc<Snapshot>),
}

impl Source {
    /// Finds out what stands at `path`; `-` is standard input.
    pub(super) fn of(path: &Path) -> Result<Source, Failure> {
        if path == Path::new("-") {
            return Ok(Source::Pipe(path.to_owned()));
        }
        let kind = std::fs::metadata(path).map_err(about(path))?;
        if kind.is_dir() {
            return Err(Failure::failed(format!("{} is a directory; name a file", path.display())));
        }
        Ok(if kind.is_file() { Source::File(path.to_owned()) } else { Source::Pipe(path.to_owned()) })
    }

    /// Opens the text at its beginning.
    pub(super) fn open(&self) -> Result<Input, Fault> {
        let raw: Text = match self {
            Source::Pipe(path) if path == Path::new("-") => Box::new(io::stdin()),
            Source::File(path) | Source::Pipe(path) => Box::new(File::open(path)?),
            Source::Snapshot(_) => return Err(Fault::new("a snapshot of etcd is no text")),
            Source::Memory(text, coding) => return Ok(Input::new(Box::new(Cursor::new(text.clone())), *coding)),
        };
        let (text, coding) = decode(raw, Coding::default())?;
        Ok(Input::new(text, coding))
    }

    /// The length of a regular file.
    pub(super) fn len(&self) -> Option<u64> {
        let Source::File(path) = self else { return None };
        std::fs::metadata(path).ok().map(|data| data.len())
    }
}

/// How the text of a file is wrapped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Coding {
    /// Compressed by gzip.
    pub(super) gzip: bool,
    /// Converted from UTF-16.
    pub(super) utf16: bool,
}

type Text = Box<dyn Read + Send>;

/// Forms that begin with fixed bytes, and are no text.
const BINARY: [(&[u8], &str, Option<&str>); 9] = [
    (b"PK\x03\x04", "a spreadsheet or a ZIP archive; save the sheet as CSV, or unpack the archive", None),
    (b"\xd0\xcf\x11\xe0", "an old Excel file; save it as CSV", None),
    (b"BZh91AY&SY", "compressed by bzip2", Some("bzcat")),
    (b"\xfd7zXZ\0", "compressed by xz", Some("xzcat")),
    (b"\x28\xb5\x2f\xfd", "compressed by zstd", Some("zstdcat")),
    (b"SQLite format 3\0", "an SQLite database; export the table with sqlite3 -csv", None),
    (b"REDIS00", "a snapshot of Redis; export the keys as JSON, for example with redis-dump", None),
    (b"\xff\xfe\0\0", "UTF-32", Some("iconv -f UTF-32 -t UTF-8")),
    (b"\0\0\xfe\xff", "UTF-32", Some("iconv -f UTF-32 -t UTF-8")),
];
const GZIP: &[u8] = b"\x1f\x8b";

/// Unwraps compressed text and UTF-16, as the first bytes tell.
fn decode(mut raw: Text, mut coding: Coding) -> Result<(Text, Coding), Fault> {
    let marks = || BINARY.iter().map(|(mark, ..)| *mark).chain([GZIP, b"\xfe\xff"]);
    let mut head = Vec::new();
    // A pipe may hold back the next byte until the first record is answered, so ask only for as
    // many as decide.
    while marks().any(|mark| mark.len() > head.len() && mark.starts_with(&head)) {
        let mut byte = [0];
        match raw.read(&mut byte) {
            Ok(0) => break,
            Ok(_) => head.push(byte[0]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error.into()),
        }
    }
    if let Some((_, what, tool)) = BINARY.iter().find(|(mark, ..)| head.starts_with(mark)) {
        let fault = Fault::new(format!("the file is {what}"));
        return Err(if let Some(tool) = tool { fault.decode(tool) } else { fault });
    }
    let is_gzip = head.starts_with(GZIP) && !coding.gzip;
    coding.utf16 = encoding_rs::Encoding::for_bom(&head).is_some_and(|(encoding, _)| encoding != encoding_rs::UTF_8);
    let whole = Cursor::new(head).chain(raw);
    if is_gzip {
        return decode(Box::new(MultiGzDecoder::new(whole)), Coding { gzip: true, ..coding });
    }
    Ok((Box::new(DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(whole)), coding))
}

/// A position in the text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TextPosition {
    /// The number of bytes before it.
    pub(crate) offset: u64,
    /// Their CRC-32C.
    pub(crate) sum: u32,
}

impl TextPosition {
    fn pass(&mut self, bytes: &[u8]) {
        self.offset += bytes.len() as u64;
        self.sum = crc32c::crc32c_append(self.sum, bytes);
    }
}

/// Text with the current position in it.
///
/// Until [`Input::release`], all text stays in memory, so that a reader can start again without
/// reading a pipe twice.
pub(super) struct Input {
    from: Text,
    pub(super) coding: Coding,
    buffer: Vec<u8>,
    /// How much of `buffer` is consumed.
    at: usize,
    /// How much of `buffer` is counted in `place` and `line`.
    counted: usize,
    place: TextPosition,
    line: u64,
    /// Where the current record began.
    record: u64,
    kept: bool,
    ended: bool,
    /// The text must have this checksum there.
    checkpoint: Option<TextPosition>,
}

impl Input {
    fn new(from: Text, coding: Coding) -> Input {
        Input {
            from,
            coding,
            buffer: Vec::new(),
            at: 0,
            counted: 0,
            place: TextPosition::default(),
            line: 1,
            record: 0,
            kept: true,
            ended: false,
            checkpoint: None,
        }
    }

    /// Starts again at the beginning. Works until [`Input::release`].
    pub(super) fn rewind(&mut self) {
        self.at = 0;
        self.counted = 0;
        self.place = TextPosition::default();
        self.line = 1;
        self.record = 0;
    }

    /// Keeps no more text in memory than a reader needs.
    pub(super) fn release(&mut self) {
        self.kept = false;
    }

    /// Fails unless the text up to `done` is the same as before an interruption.
    pub(super) fn expect(&mut self, done: TextPosition) {
        self.checkpoint = Some(done).filter(|done| done.offset > 0);
    }

    /// All of the text, if it is short enough for memory.
    pub(super) fn into_memory(mut self) -> Result<Source, Fault> {
        loop {
            let before = self.buffer.len();
            if before > MEMORY_MAX {
                return Err(Fault::new(format!(
                    "this form must be checked as a whole before anything is stored, and a pipe of more than {} \
                     cannot be; save it as a file and import that",
                    size(MEMORY_MAX as u64)
                )));
            }
            self.at = before;
            if self.fill_buf()?.is_empty() {
                return Ok(Source::Memory(self.buffer.into(), self.coding));
            }
        }
    }

    /// Returns all of the text and its end, for a library that reads it as a whole.
    pub(super) fn into_text(mut self) -> Result<(String, TextPosition), Fault> {
        let mut bytes = Vec::new();
        self.read_to_end(&mut bytes)?;
        let line_at = |offset: usize| bytes[..offset].split(|byte| *byte == b'\n').count() as u64;
        if let Some(offset) = bytes.iter().position(|byte| *byte == 0) {
            return Err(Fault::at(line_at(offset), "the line has a zero byte, so the file is no text"));
        }
        let text = str::from_utf8(&bytes).map_err(|error| Fault::code_page(line_at(error.valid_up_to())))?;
        Ok((text.to_owned(), self.place()?))
    }

    /// Copies all bytes into a file without a name, for a form that is not read in order.
    pub(super) fn into_temporary_file(mut self) -> Result<File, Fault> {
        let copied = tempfile::tempfile().and_then(|mut file| {
            io::copy(&mut self.buffer.as_slice().chain(&mut self.from), &mut file)?;
            file.rewind().map(|()| file)
        });
        let folder = std::env::temp_dir();
        copied.map_err(|error| Fault::new(format!("cannot copy it to {} (TMPDIR): {error}", folder.display())))
    }

    /// The beginning of a file, up to 64 KiB. Would wait for more of a pipe.
    pub(super) fn head(&mut self) -> io::Result<&[u8]> {
        while self.buffer.len() - self.at < HEAD && !self.ended {
            self.extend()?;
        }
        Ok(&self.buffer[self.at..])
    }

    /// Like [`Input::head`], but waits only for the first line of a pipe.
    pub(super) fn first_line(&mut self) -> io::Result<&[u8]> {
        while self.buffer.len() - self.at < HEAD && !self.ended && !self.buffer[self.at..].contains(&b'\n') {
            self.extend()?;
        }
        Ok(&self.buffer[self.at..])
    }

    /// The first byte that is not white space.
    pub(super) fn first(&mut self) -> io::Result<Option<u8>> {
        loop {
            let first = self.buffer[self.at..].trim_ascii_start().first().copied();
            if first.is_some() || self.ended {
                return Ok(first);
            }
            self.extend()?;
        }
    }

    /// Returns the rest of the line with its newline, and consumes nothing. It is empty if the line is long or has no end.
    pub(super) fn next_line(&mut self) -> io::Result<&[u8]> {
        loop {
            let rest = &self.buffer[self.at..];
            if let Some(end) = memchr::memchr(b'\n', rest) {
                return Ok(&self.buffer[self.at..][..=end]);
            }
            if self.ended || rest.len() > LONGEST_LINE {
                return Ok(&[]);
            }
            self.forget_consumed()?;
            self.extend()?;
        }
    }

    /// Returns the byte that was consumed last.
    pub(super) fn last_byte(&self) -> Option<u8> {
        self.buffer[..self.at].last().copied()
    }

    fn forget_consumed(&mut self) -> io::Result<()> {
        self.count()?;
        if !self.kept {
            self.buffer.drain(..self.at);
            self.at = 0;
            self.counted = 0;
        }
        Ok(())
    }

    /// Reads some bytes behind those in memory.
    fn extend(&mut self) -> io::Result<()> {
        let len = self.buffer.len();
        self.buffer.resize(len + CHUNK, 0);
        let read = loop {
            match self.from.read(&mut self.buffer[len..]) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                read => break read,
            }
        };
        self.buffer.truncate(len + *read.as_ref().unwrap_or(&0));
        self.ended = read? == 0;

        // The decoder puts U+FFFD in the place of damage, and no import may store that as data.
        if self.coding.utf16 && self.buffer[len..].windows(3).any(|bytes| bytes == "\u{fffd}".as_bytes()) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the file is damaged: it is not valid UTF-16"));
        }
        Ok(())
    }

    /// The line of the next byte, from 1.
    pub(super) fn line(&mut self) -> io::Result<u64> {
        self.count()?;
        Ok(self.line)
    }

    /// The position of the next byte.
    pub(super) fn place(&mut self) -> io::Result<TextPosition> {
        self.count()?;
        Ok(self.place)
    }

    /// Says that a record begins here. Its length is bounded by [`RECORD_MAX`].
    pub(super) fn begin_record(&mut self) {
        self.record = self.place.offset + (self.at - self.counted) as u64;
    }

    /// Counts the consumed bytes.
    fn count(&mut self) -> io::Result<()> {
        let mut bytes = &self.buffer[self.counted..self.at];
        self.counted = self.at;
        self.line += bytes.iter().filter(|byte| **byte == b'\n').count() as u64;
        if let Some(done) = self.checkpoint
            && done.offset <= self.place.offset + bytes.len() as u64
        {
            let (before, after) = bytes.split_at((done.offset - self.place.offset) as usize);
            self.place.pass(before);
            bytes = after;
            if self.place != done {
                return Err(changed());
            }
            self.checkpoint = None;
        }
        self.place.pass(bytes);
        Ok(())
    }
}

pub(super) fn changed() -> io::Error {
    io::Error::other(
        "the --state file belongs to an import with another input; delete the file to start from the beginning",
    )
}

impl BufRead for Input {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.at == self.buffer.len() && !self.ended {
            self.forget_consumed()?;
            if self.place.offset - self.record > RECORD_MAX {
                let why = format!("a record is longer than {}, the size of the largest one", size(RECORD_MAX));
                return Err(io::Error::new(io::ErrorKind::InvalidData, why));
            }
            self.extend()?;
        }
        if self.at == self.buffer.len() && self.checkpoint.is_some() {
            self.count()?;
            if self.checkpoint.is_some() {
                return Err(changed());
            }
        }
        Ok(&self.buffer[self.at..])
    }

    fn consume(&mut self, bytes: usize) {
        self.at += bytes;
    }
}

impl Read for Input {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        // The JSON parser reads single bytes.
        if let ([to], Some(byte)) = (&mut *to, self.buffer.get(self.at)) {
            *to = *byte;
            self.at += 1;
            return Ok(1);
        }
        let mut from = self.fill_buf()?;
        let read = from.read(to)?;
        self.consume(read);
        Ok(read)
    }
}
