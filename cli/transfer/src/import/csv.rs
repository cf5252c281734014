//! Comma-separated values, as spreadsheets and databases write them: a row for each record, with
//! its key and its value.

use std::io::{BufRead, Read};

use duet_report::text::shorten;

use super::{
    Found, Record, Sink,
    fault::{Fault, Halt},
    input::{Input, RECORD_MAX},
    rows::{Cells, Layout, Row, rows},
};

/// Separators that are tried, if none is named.
const SEPARATORS: [u8; 4] = [b',', b';', b'\t', b'|'];

/// How a file is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Csv {
    /// The place of keys and values.
    pub(crate) layout: Layout,
    /// The first row names the columns.
    pub(crate) heading: bool,
    /// A space after the separator does not belong to the value.
    pub(crate) spaced: bool,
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
    let spaced = survey.spaced > 0 && (survey.spaced == survey.filled || survey.is_heading_spaced());
    Ok(Csv { layout: survey.layout, heading, spaced })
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
    rows(input, csv.layout, &mut |Row { line, key, mut value }, input| {
        if std::mem::take(&mut first) {
            return Ok(());
        }
        if csv.spaced {
            value = value.slice_ref(value.trim_ascii_start());
        }
        let end = input.place()?;
        sink(Found { record: Record::plain(key, value), line, end })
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
    /// The first row has no value, and an empty line follows it.
    titled: bool,
    /// Rows after the first whose value is a number.
    numbers: u64,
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
            titled: false,
            numbers: 0,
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
        let names = names_columns(&row);
        self.rows += 1;
        self.filled += u64::from(!row.value.is_empty());
        self.spaced += u64::from(row.value.starts_with(b" "));
        if let Some(first) = &self.first {
            let next = first.line + 1 + first.key.iter().filter(|byte| **byte == b'\n').count() as u64;
            self.titled |= self.rows == 2 && first.value.trim_ascii().is_empty() && row.line > next;
        }
        if self.first.is_none() {
            self.named = names;
            self.first = Some(row);
        } else {
            self.numbers += u64::from(is_number(&row.value));
            if names && !self.named && self.rows < 10 {
                self.late = Some(row.line);
            }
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
        if self.titled {
            return Err(Fault::title(first.line));
        }
        let numbers = self.numbers >= 3 && self.numbers == self.rows - 1 && !is_number(&first.value);
        if numbers || (is_column_name(&first.key) && is_column_name(&first.value)) {
            let key = shorten(&first.key, 40);
            let value = shorten(&first.value, 40);
            return Err(Fault::at(
                first.line,
                format!(
                    "{key} and {value} may be a record or the names of the columns; add --no-heading to store them, or \
                     --heading to leave them out"
                ),
            ));
        }
        Ok(false)
    }
}

/// The columns that the options or the first row name, or else the only two.
fn layout(mut input: Input, separator: u8, hints: Hints) -> Result<Layout, Fault> {
    let plain = Layout::plain(separator);
    let mut cells = Cells::new(&mut input, separator)?;
    while cells.read(&mut input)? {
        let width = cells.used().max(2);
        let names = cells.named("key").zip(cells.named("value")).filter(|_| hints.heading != Some(false));
        match hints.columns.or(names) {
            _ if cells.used() == 0 => {}
            Some(columns) => {
                return Ok(Layout { separator, columns, width: width.max(columns.0 + 1).max(columns.1 + 1) });
            }
            None => return Ok(plain),
        }
    }
    Ok(plain)
}

/// Whether a row consists of the words "key" and "value".
fn names_columns(row: &Row) -> bool {
    let is = |cell: &[u8], name: &str| cell.trim_ascii().eq_ignore_ascii_case(name.as_bytes());
    is(&row.key, "key") && is(&row.value, "value")
}

/// Words that often name a column.
fn is_column_name(cell: &[u8]) -> bool {
    const NAMES: [&str; 24] = [
        "key",
        "value",
        "id",
        "name",
        "code",
        "label",
        "title",
        "text",
        "description",
        "type",
        "count",
        "number",
        "quantity",
        "price",
        "amount",
        "total",
        "date",
        "time",
        "status",
        "email",
        "address",
        "setting",
        "field",
        "data",
    ];
    let cell = cell.trim_ascii();
    NAMES.iter().any(|name| cell.eq_ignore_ascii_case(name.as_bytes()))
}

fn is_number(cell: &[u8]) -> bool {
    let cell = cell.trim_ascii();
    cell.first().is_some_and(|byte| byte.is_ascii_digit() || matches!(byte, b'-' | b'+' | b'.'))
        && cell.iter().any(u8::is_ascii_digit)
        && cell.iter().all(|byte| byte.is_ascii_digit() || b"+-.,eE% ".contains(byte))
}
