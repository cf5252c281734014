//! Lines with a key, a tab and a value.
//!
//! `duet export` and databases escape tabs, newlines and backslashes in them. Spreadsheets write
//! cells as in CSV: a backslash is one, and quotes surround a cell that needs them. A file that is
//! only named `.tsv` or `.txt` may be of either kind, so [`check_is_table`] looks at all of it.

use std::io::BufRead;

use bytes::Bytes;
use duet_command::output::size;
use duet_report::text::{shorten, unescape};

use super::{
    Found, Record, Sink,
    fault::{Fault, Halt},
    input::{Input, RECORD_MAX},
};

/// How a file is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tsv {
    /// The byte after the key.
    pub(crate) delimiter: u8,
    /// Whether the first line names the columns, if an option says so.
    pub(crate) heading: Option<bool>,
}

/// Hands all records to `sink`. Further delimiters in a line are part of the value.
pub(super) fn read(input: Input, tsv: Tsv, sink: Sink<'_>) -> Result<(), Halt> {
    let mut is_first = true;
    lines(input, &mut |line, text, input| {
        if std::mem::take(&mut is_first) && is_heading(line, text, tsv)? {
            return Ok(());
        }
        let (key, value) = split(text, tsv.delimiter).ok_or_else(|| keyless(line, text))?;
        let field = |text: &[u8]| unescape(text).map(Bytes::from).map_err(|why| Fault::at(line, why.to_string()));
        let key = field(key)?;
        let value = field(value).map_err(|fault| fault.of_key(&key))?;
        sink(Found::new(Record::plain(key, value), line, input.place()?))
    })
}

/// Returns whether the first line is left out.
fn is_heading(line: u64, text: &[u8], tsv: Tsv) -> Result<bool, Fault> {
    let cells = Vec::from_iter(text.split(|byte| *byte == tsv.delimiter).map(<[u8]>::trim_ascii));
    let has = |name: &str| cells.iter().any(|cell| cell.eq_ignore_ascii_case(name.as_bytes()));
    let is_heading = tsv.heading.unwrap_or(has("key") && has("value"));
    if is_heading && cells.len() > 2 {
        let why = format!("the heading has {} columns; choose key and value, as in --columns 1,2", cells.len());
        return Err(Fault::at(line, why));
    }
    if is_heading && tsv.heading.is_none() {
        return Err(Fault::heading(line, cells[0], cells[1]));
    }
    Ok(is_heading)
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
fn lines(mut input: Input, each: EachLine<'_>) -> Result<(), Halt> {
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

/// Checks that a file can be read like CSV: either it has the quotes of a spreadsheet, or both kinds would give the same
/// records.
pub(super) fn check_is_table(input: Input, delimiter: u8) -> Result<(), Fault> {
    let mut signs = Signs::default();
    if let Err(Halt::Fault(fault)) = lines(input, &mut |line, text, _| signs.see(line, text, delimiter)) {
        return Err(fault);
    }
    match signs {
        Signs { spreadsheet: true, .. } => Ok(()),
        Signs { backslash: Some(line), .. } => Err(Fault::at(
            line,
            "a backslash in this line may be text, as in C:\\temp, or begin an escape such as \\t for a tab; add \
             --format csv to read text, or --format tsv to read escapes, as duet export writes them",
        )),
        Signs { quote: Some(line), .. } => Err(Fault::at(
            line,
            "the quotes in this line may surround a cell or belong to it; add --format csv to remove them, or \
             --format tsv to keep them, as for a file of duet export",
        )),
        _ => Ok(()),
    }
}

/// Signs of the program that wrote a file.
#[derive(Default)]
struct Signs {
    /// A cell is in quotes, and its contents show that they do not belong to it.
    spreadsheet: bool,
    /// The first line with a cell that begins with a quote.
    quote: Option<u64>,
    /// The first line with a backslash.
    backslash: Option<u64>,
}

impl Signs {
    fn see(&mut self, line: u64, text: &[u8], delimiter: u8) -> Result<(), Halt> {
        if str::from_utf8(text).is_err() {
            return Err(Fault::code_page(line).into());
        }
        if is_blank(text, delimiter) {
            return Ok(());
        }
        if text.contains(&b'\\') {
            self.backslash.get_or_insert(line);
        }

        let cells = Vec::from_iter(text.split(|byte| *byte == delimiter));
        if cells.iter().any(|cell| cell.starts_with(b"\"")) {
            self.quote.get_or_insert(line);
        }
        // The end of a cell with a newline in it has no key.
        if cells.len() == 1 {
            self.spreadsheet = self.quote.is_some();
            return if self.spreadsheet { Ok(()) } else { Err(keyless(line, text).into()) };
        }

        let is_quoted = |cell: &[u8]| cell.len() > 1 && cell.starts_with(b"\"") && cell.ends_with(b"\"");
        let has_doubled_quote =
            |cell: &[u8]| is_quoted(cell) && cell[1..cell.len() - 1].windows(2).any(|two| two == b"\"\"");
        let has_tab_in_quotes =
            cells.len() > 2 && cells.iter().any(|cell| cell.starts_with(b"\"") && !is_quoted(cell));
        self.spreadsheet |= has_tab_in_quotes || cells.into_iter().any(has_doubled_quote);
        Ok(())
    }
}
