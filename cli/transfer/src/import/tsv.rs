//! Lines with a key, a tab and a value.
//!
//! `duet export` and databases escape tabs, newlines and backslashes in them. Spreadsheets write
//! cells as in CSV: a backslash is one, and quotes surround a cell that needs them. A file that is
//! only named `.tsv` or `.txt` may be of either kind, so [`recognize`] looks at all of it.

use std::io::BufRead;

use bytes::Bytes;
use duet_cli_common::output::size;
use duet_report::text::{shorten, unescape};

use super::{
    Found, Record, Sink,
    csv::Csv,
    fault::{Fault, Halt},
    form::Form,
    input::{Input, RECORD_MAX},
    rows::Layout,
};

/// How a file is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tsv {
    /// The byte after the key.
    pub(crate) delimiter: u8,
    /// The first line names the columns.
    pub(crate) heading: bool,
    /// More delimiters in a line are part of the value. Otherwise they begin columns, which must be
    /// empty.
    pub(crate) raw: bool,
}

/// Hands all records to `sink`.
pub(super) fn read(input: Input, tsv: Tsv, sink: Sink<'_>) -> Result<(), Halt> {
    let mut first = tsv.heading;
    lines(input, &mut |line, text, input| {
        if std::mem::take(&mut first) {
            return Ok(());
        }
        let fault = |why: String| Fault::at(line, why);
        if !tsv.raw && is_blank(text, tsv.delimiter) {
            return Ok(());
        }
        let (key, mut value) = split(text, tsv.delimiter).ok_or_else(|| keyless(line, text))?;
        let field = |text: &[u8]| unescape(text).map(Bytes::from).map_err(|why| fault(why.to_string()));
        let key = field(key)?;
        if !tsv.raw {
            let columns = value.split(|byte| *byte == tsv.delimiter);
            if columns.clone().skip(1).any(|column| !column.is_empty()) {
                let key = shorten(&key, 40);
                let columns = 1 + columns.count();
                let why =
                    format!("the line of key {key} has {columns} columns; choose two of them, as in --columns 1,2");
                return Err(fault(why).into());
            }
            value = columns.into_iter().next().unwrap_or_default();
        }
        let value = field(value).map_err(|fault| fault.of_key(&key))?;
        sink(Found { record: Record::plain(key, value), line, end: input.place()? })
    })
}

/// Whether a line has white space and delimiters alone.
fn is_blank(line: &[u8], delimiter: u8) -> bool {
    line.iter().all(|byte| *byte == delimiter || byte.is_ascii_whitespace())
}

fn keyless(line: u64, text: &[u8]) -> Fault {
    Fault::at(line, format!("the line has no delimiter between key and value: {}", shorten(text, 40)))
}

fn split(line: &[u8], delimiter: u8) -> Option<(&[u8], &[u8])> {
    let at = line.iter().position(|byte| *byte == delimiter)?;
    Some((&line[..at], &line[at + 1..]))
}

/// Takes the number of a line, its text, and the input behind it.
type EachLine<'a> = &'a mut dyn FnMut(u64, &[u8], &mut Input) -> Result<(), Halt>;

/// Hands every line that is not empty to `each`, without its end.
pub(super) fn lines(mut input: Input, each: EachLine<'_>) -> Result<(), Halt> {
    let mut text = Vec::new();
    loop {
        let line = input.line()?;
        input.begin_record();
        text.clear();
        if input.take_line(&mut text)? == 0 {
            return Ok(());
        }
        let mut line_text = text.strip_suffix(b"\n").unwrap_or(&text);
        line_text = line_text.strip_suffix(b"\r").unwrap_or(line_text);
        check(line, line_text)?;
        if !line_text.is_empty() {
            each(line, line_text, &mut input)?;
        }
    }
}

impl Input {
    /// Reads up to the next newline, or fails if that is too far.
    fn take_line(&mut self, text: &mut Vec<u8>) -> Result<usize, Fault> {
        let line = self.line()?;
        let read = std::io::Read::take(&mut *self, RECORD_MAX).read_until(b'\n', text)?;
        if read as u64 == RECORD_MAX && !text.ends_with(b"\n") {
            let why = format!("the line is longer than {}, the size of the largest record", size(RECORD_MAX));
            return Err(Fault::at(line, why));
        }
        Ok(read)
    }
}

/// Finds bytes that every format escapes: they show that the file is encoded, or ends its lines, in
/// another way.
fn check(line: u64, text: &[u8]) -> Result<(), Fault> {
    match text.iter().find(|byte| matches!(byte, 0 | b'\r')) {
        None => Ok(()),
        Some(0) => {
            Err(Fault::at(line, "the line contains a zero byte, so the file is no UTF-8 text; it may be UTF-16")
                .decode("iconv -f UTF-16 -t UTF-8"))
        }
        Some(_) => Err(Fault::at(
            line,
            "the line contains a carriage return without a newline after it; in a key or value, write it as \\r",
        )),
    }
}

/// Finds out which kind of file this is.
pub(super) fn recognize(
    mut open: impl FnMut() -> Result<Input, Fault>,
    delimiter: u8,
    heading: Option<bool>,
) -> Result<Form, Fault> {
    let input = open()?;
    let mut signs = Signs { windows: input.coding.windows, ..Signs::default() };
    match lines(input, &mut |line, text, _| signs.see(line, text, delimiter)) {
        Err(Halt::Fault(fault)) => return Err(fault),
        Ok(()) | Err(Halt::Enough) => {}
    }
    // The lines end in the way of Windows if the first one does.
    let mut line = Vec::new();
    open()?.read_until(b'\n', &mut line)?;
    signs.windows |= line.ends_with(b"\r\n");
    signs.form(delimiter, heading)
}

/// Signs of the program that wrote a file.
#[derive(Default)]
struct Signs {
    /// A program on Windows wrote or saved the file.
    windows: bool,
    /// A cell is in quotes, and its contents show that they do not belong to it.
    spreadsheet: bool,
    /// A cell is in quotes, which may belong to it.
    quoted: bool,
    /// The first line with a backslash that begins no escape, or that looks like part of a Windows
    /// path.
    backslash: Option<u64>,
    /// The first line that is not valid UTF-8.
    bytes: Option<u64>,
    /// The first line names the columns.
    named: bool,
    /// The first line names them in the wrong order.
    swapped: bool,
    /// The keys do not rise, as those of an export do.
    unsorted: bool,
    last: Option<Vec<u8>>,
    /// The line of the first key, if it has no value and no other row has followed.
    alone: Option<u64>,
    /// The line of a key without a value above an empty line.
    title: Option<u64>,
}

impl Signs {
    fn see(&mut self, line: u64, text: &[u8], delimiter: u8) -> Result<(), Halt> {
        if is_blank(text, delimiter) {
            return Ok(());
        }
        // The end of a cell with a newline in it has no key.
        let Some((key, value)) = split(text, delimiter) else {
            self.spreadsheet = self.quoted || text.starts_with(b"\"");
            return if self.spreadsheet { Ok(()) } else { Err(keyless(line, text).into()) };
        };
        if std::str::from_utf8(text).is_err() {
            self.bytes.get_or_insert(line);
        }
        if let Some(last) = &self.last {
            self.unsorted |= key <= &last[..];
            self.title = self.title.or(self.alone.take().filter(|first| line > first + 1));
        } else {
            self.alone = is_blank(value, delimiter).then_some(line);
            let are = |names: [&str; 2]| {
                [key, value]
                    .iter()
                    .zip(names)
                    .all(|(cell, name)| cell.trim_ascii().eq_ignore_ascii_case(name.as_bytes()))
            };
            self.named = are(["key", "value"]);
            self.swapped = are(["value", "key"]);
        }
        self.last = Some(key.to_vec());
        let quoted = |cell: &[u8]| cell.len() > 1 && cell.starts_with(b"\"") && cell.ends_with(b"\"");
        let opened = |cell: &[u8]| cell.starts_with(b"\"") && !quoted(cell);
        let doubled = |cell: &[u8]| quoted(cell) && cell[1..cell.len() - 1].windows(2).any(|two| two == b"\"\"");
        self.quoted |= quoted(key) || quoted(value) || opened(value);
        // A tab in quotes.
        let torn = (opened(key) || opened(value)) && value.contains(&delimiter);
        self.spreadsheet |= doubled(key) || doubled(value) || (quoted(key) && quoted(value)) || torn;
        if [key, value].into_iter().any(|cell| unescape(cell).is_err() || is_path(cell)) {
            self.backslash.get_or_insert(line);
        }
        Ok(())
    }

    fn form(&self, delimiter: u8, heading: Option<bool>) -> Result<Form, Fault> {
        if let Some(line) = self.bytes {
            return Err(Fault::code_page(line));
        }
        if self.swapped {
            return Err(Fault::at(1, "the columns are in the order value, key; add --columns 2,1"));
        }
        if let (None, Some(line)) = (heading, self.title) {
            return Err(Fault::title(line));
        }
        // An export may begin with a key called "key".
        let heading = heading.unwrap_or(self.named && (self.windows || self.unsorted));
        if self.spreadsheet || (self.windows && (self.quoted || self.backslash.is_some())) {
            return Ok(Form::Csv(Csv { layout: Layout::plain(delimiter), heading, spaced: false }));
        }
        if let Some(line) = self.backslash {
            return Err(Fault::at(
                line,
                "a backslash in this line may be text, as in C:\\temp, or begin an escape such as \\t for a tab; add \
                 --format csv to read text, or --format tsv to read escapes",
            ));
        }
        Ok(Form::Tsv(Tsv { delimiter, heading, raw: false }))
    }
}

/// Whether a cell begins like `C:\new`, which is also an escaped newline.
fn is_path(cell: &[u8]) -> bool {
    matches!(cell, [drive, b':', b'\\', b't' | b'n' | b'r' | b'x', next, ..]
        if drive.is_ascii_alphabetic() && (next.is_ascii_alphanumeric() || b"_.-\\".contains(next)))
}
