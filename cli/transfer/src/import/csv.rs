//! Comma-separated values, as spreadsheets and databases write them: a row for each record, with
//! its key and its value.

use std::io::{BufRead, Read};

use bytes::Bytes;
use duet_report::text::{shorten, some_of, unescape};

use super::{
    Found, Record, Sink,
    expiry::{Expiry, ExpiryField},
    fault::{Fault, Halt},
    input::{Input, RECORD_MAX},
    rows::{Cells, Layout, Row, rows},
};
use crate::export::format::GUARDED_HEADING;

/// Separators that are tried, if none is named.
const SEPARATORS: [u8; 4] = *b",;\t|";

/// How a file is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Csv {
    /// The place of keys and values.
    pub(crate) layout: Layout,
    /// The first row names the columns.
    pub(crate) heading: bool,
    /// A space after the separator does not belong to the value.
    pub(crate) spaced: bool,
    /// Backslashes begin escapes, as in TSV.
    pub(crate) escaped: bool,
    /// An apostrophe at the beginning of a cell only keeps a spreadsheet from running the cell.
    pub(crate) guarded: bool,
}

/// Options that describe a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Hints {
    /// The byte between the columns.
    pub(crate) separator: Option<u8>,
    /// Whether the first row names the columns.
    pub(crate) heading: Option<bool>,
    /// The columns of key and value, from 0.
    pub(crate) columns: Option<(usize, usize)>,
    /// It is CSV, whatever it looks like.
    pub(crate) certain: bool,
}

/// Opens the file again.
type Open<'a> = &'a dyn Fn() -> Result<Input, Fault>;

/// Finds the separator, the columns and the heading, from all rows.
pub(super) fn recognize(open: Open<'_>, hints: Hints) -> Result<Csv, Fault> {
    let guarded = open()?.head()?.starts_with(GUARDED_HEADING.as_bytes());
    let hints = if guarded {
        Hints { separator: Some(b','), heading: Some(true), columns: Some((0, 1)), ..hints }
    } else {
        hints
    };
    if !hints.certain && hints.columns.is_none() && is_redis(open()?)? {
        let why = "the file is one row, as redis-cli --csv writes a hash; export it again with redis-cli --json, whose \
                   output can be imported";
        return Err(Fault::new(why));
    }
    let named = match hints.separator {
        None => open()?.head()?.strip_prefix(b"sep=").and_then(|rest| rest.first().copied()),
        known => known,
    };
    let survey = match named {
        Some(separator) => Survey::of(open, separator, hints)?,
        None => find_separator(open, hints)?,
    };
    let heading = hints.heading.map_or_else(|| survey.heading(), Ok)?;
    let layout = Layout { expiry: survey.layout.expiry.filter(|_| heading), ..survey.layout };
    let is_always_spaced =
        !guarded && survey.spaced > 0 && (survey.spaced == survey.filled || survey.is_heading_spaced());
    Ok(Csv { layout, heading, spaced: is_always_spaced && layout.separator != b'\t', escaped: false, guarded })
}

/// Whether the only row has escapes that are unknown in CSV, or many columns.
fn is_redis(mut input: Input) -> Result<bool, Fault> {
    let mut line = Vec::new();
    Read::take(&mut input, RECORD_MAX).read_until(b'\n', &mut line)?;
    let columns = line.windows(3).filter(|three| three == b"\",\"").count() + 1;
    let escaped = line.windows(2).any(|two| two[0] == b'\\' && b"\"nrtabx\\".contains(&two[1]));
    Ok(line.starts_with(b"\"") && input.fill_buf()?.is_empty() && columns % 2 == 0 && (columns > 2 || escaped))
}

/// Finds the only separator with which every row has a key and a value.
fn find_separator(open: Open<'_>, hints: Hints) -> Result<Survey, Fault> {
    let mut fits = Vec::new();
    // The right separator fails last, and divides the first row.
    let mut fault: Option<((Option<u64>, usize), Fault)> = None;
    for separator in SEPARATORS {
        match Survey::of(open, separator, hints) {
            Ok(survey) if survey.rows == 0 => return Ok(survey),
            Ok(survey) => fits.push(survey),
            Err(found) => {
                let rank = (found.line, columns(open()?, separator)?);
                if fault.as_ref().is_none_or(|(known, _)| *known < rank) {
                    fault = Some((rank, found));
                }
            }
        }
    }
    if let (0, Some((_, fault))) = (fits.len(), fault) {
        return Err(fault);
    }
    let options: Vec<String> =
        fits.iter().map(|survey| format!("--delimiter {}", option(survey.layout.separator))).collect();
    let several =
        || Fault::new(format!("several characters may separate key and value; choose with {}", options.join(" or ")));
    fits.pop().filter(|_| options.len() == 1).ok_or_else(several)
}

/// The number of columns in the first row.
fn columns(mut input: Input, separator: u8) -> Result<usize, Fault> {
    let mut cells = Cells::new(&mut input, separator)?;
    Ok(if cells.read(&mut input)? { cells.count() } else { 0 })
}

fn option(separator: u8) -> String {
    format!("'{}'", separator.escape_ascii())
}

/// Hands all records to `sink`.
pub(super) fn read(input: Input, csv: Csv, sink: Sink<'_>) -> Result<(), Halt> {
    let mut first = csv.heading;
    rows(input, csv.layout, &mut |Row { line, mut key, mut value, expiry }, input| {
        if std::mem::take(&mut first) {
            return Ok(());
        }
        if csv.spaced {
            value = value.slice_ref(value.trim_ascii_start());
        }
        if csv.guarded {
            let plain = |cell: &Bytes| cell.slice(usize::from(cell.starts_with(b"'"))..);
            (key, value) = (plain(&key), plain(&value));
        }
        if csv.escaped {
            let plain = |cell: &[u8]| unescape(cell).map(Bytes::from).map_err(|why| Fault::at(line, why.to_string()));
            key = plain(&key)?;
            value = plain(&value)?;
        }

        let expiry = csv.layout.expiry.map_or(Ok(Expiry::default()), |(_, field)| field.parse(&expiry));
        let expiry = expiry.map_err(|why| Fault::at(line, why).of_key(&key))?;
        sink(Found::new(Record::plain(key, value), line, input.place()?).expiring(expiry))
    })
}

/// Facts about all rows.
struct Survey {
    layout: Layout,
    first: Option<Row>,
    rows: u64,
    /// The first row names key and value, so that it is no record.
    named: bool,
    /// The line of a later row that names them.
    late: Option<u64>,
    /// A later key follows the same pattern as the first one, so the first row is a record.
    has_sibling: bool,
    /// Rows with a value, and those where it begins with a space.
    filled: u64,
    spaced: u64,
}

impl Survey {
    fn of(open: Open<'_>, separator: u8, hints: Hints) -> Result<Survey, Fault> {
        let layout = layout(open()?, separator, hints)?;
        let mut survey = Survey {
            layout,
            first: None,
            rows: 0,
            named: false,
            late: None,
            has_sibling: false,
            filled: 0,
            spaced: 0,
        };
        match rows(open()?, layout, &mut |row, _| {
            survey.add(row);
            Ok(())
        }) {
            Ok(()) | Err(Halt::Enough) => Ok(survey),
            Err(Halt::Fault(fault)) => Err(fault),
        }
    }

    fn add(&mut self, row: Row) {
        let names = names_columns(&row.key, &row.value);
        self.rows += 1;
        self.filled += u64::from(!row.value.is_empty());
        self.spaced += u64::from(row.value.starts_with(b" "));
        if let Some(first) = &self.first {
            self.has_sibling = self.has_sibling || are_siblings(&first.key, &row.key);
        }
        if self.first.is_none() {
            self.named = names;
            self.first = Some(row);
        } else if names && !self.named && self.rows < 10 {
            self.late = Some(row.line);
        }
    }

    /// Whether the names of the columns have a space between them, as in `key, value`.
    fn is_heading_spaced(&self) -> bool {
        self.named && self.first.as_ref().is_some_and(|first| first.value.starts_with(b" "))
    }

    /// Whether the first row is a heading.
    fn heading(&self) -> Result<bool, Fault> {
        let Some(first) = &self.first else { return Ok(false) };
        if self.named {
            return Ok(true);
        }
        if let Some(line) = self.late {
            let why = "this row is the heading, and the rows above it are no records; delete them";
            return Err(Fault::at(line, why));
        }
        if self.has_sibling && !numbers_columns(first) {
            Ok(false)
        } else {
            Err(Fault::heading(first.line, &first.key, &first.value))
        }
    }
}

/// The columns that the options or the first row name, or else the only two.
fn layout(mut input: Input, separator: u8, hints: Hints) -> Result<Layout, Fault> {
    let mut cells = Cells::new(&mut input, separator)?;
    while cells.read(&mut input)? {
        if cells.used() == 0 {
            continue;
        }
        let names = cells.named("key").zip(cells.named("value")).filter(|_| hints.heading != Some(false));
        let Some((key, value)) = hints.columns.or(names) else { break };
        let mut others = (0..cells.used()).filter(|column| ![key, value].contains(column));
        let expiry = others.find_map(|column| Some((column, ExpiryField::named(cells.cell(column))?)));
        let width = cells.used().max(key + 1).max(value + 1);
        let layout = Layout { separator, columns: (key, value), expiry, width };

        if hints.columns.is_none() && !layout.unused().is_empty() {
            let name = |column| format!("{:?}", shorten(cells.cell(column), 40));
            let why = format!(
                "Duet has no place for the columns {}; to leave them out, add --columns {},{}. An expiry belongs in \
                 a column expires_ms, ttl or ttl_ms",
                some_of(&Vec::from_iter(layout.unused().into_iter().map(name))),
                key + 1,
                value + 1
            );
            return Err(Fault::at(cells.line(), why));
        }
        return Ok(layout);
    }
    Ok(Layout::plain(separator))
}

/// Whether a row consists of the words "key" and "value".
pub(crate) fn names_columns(key: &[u8], value: &[u8]) -> bool {
    let is = |cell: &[u8], name: &str| cell.trim_ascii().eq_ignore_ascii_case(name.as_bytes());
    is(key, "key") && is(value, "value")
}

/// Returns whether a row may count its columns, as `0,1` and `Column1,Column2` do.
fn numbers_columns(row: &Row) -> bool {
    let split =
        |cell: &[u8]| Some((cell.last().copied().filter(u8::is_ascii_digit)?, cell[..cell.len() - 1].to_vec()));
    split(&row.key).zip(split(&row.value)).is_some_and(|(one, next)| one.0 <= b'1' && (one.0 + 1, one.1) == next)
}

/// Returns whether two keys are in one folder, or differ only in their numbers, as `order-9` and `order-10` do. The name of
/// a column is no sibling of its keys.
fn are_siblings(one: &[u8], other: &[u8]) -> bool {
    fn folder(key: &[u8]) -> Option<&[u8]> {
        key.iter().position(|byte| b"/:".contains(byte)).map(|end| &key[..=end])
    }
    fn pattern(key: &[u8]) -> Vec<u8> {
        let mut pattern = Vec::from_iter(key.iter().map(|byte| if byte.is_ascii_digit() { b'0' } else { *byte }));
        pattern.dedup_by(|next, last| next == last && *last == b'0');
        pattern
    }
    one != other && (folder(one).is_some() && folder(one) == folder(other) || pattern(one) == pattern(other))
}
