//! The rows of a CSV file, and the cells of key and value in them.

use std::io::BufRead;

use bytes::Bytes;
use csv_core::{ReadRecordResult, Reader, ReaderBuilder};
use duet_report::text::shorten;

use super::{
    expiry::ExpiryField,
    fault::{Fault, Halt},
    input::Input,
};

/// The largest number of columns.
pub(super) const COLUMNS_MAX: usize = 64;

/// The place of keys and values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Layout {
    /// The byte between the columns.
    pub(crate) separator: u8,
    /// The columns of key and value, from 0.
    pub(crate) columns: (usize, usize),
    /// The column with the expiry, if the heading names one.
    pub(crate) expiry: Option<(usize, ExpiryField)>,
    /// The number of columns. A row with more of them may have an unquoted separator in a cell.
    pub(crate) width: usize,
}

impl Layout {
    /// Two columns.
    pub(super) fn plain(separator: u8) -> Layout {
        Layout { separator, columns: (0, 1), expiry: None, width: 2 }
    }

    /// Returns the columns that are not imported, from 0.
    pub(super) fn unused(self) -> Vec<usize> {
        let used = [Some(self.columns.0), Some(self.columns.1), self.expiry.map(|(column, _)| column)];
        (0..self.width).filter(|column| !used.contains(&Some(*column))).collect()
    }
}

/// The key and the value in a row.
#[derive(Clone, Debug)]
pub(super) struct Row {
    /// The line where it begins.
    pub(super) line: u64,
    pub(super) key: Bytes,
    pub(super) value: Bytes,
    /// The cell with the expiry. It is empty if there is none.
    pub(super) expiry: Bytes,
}

/// Hands every row that is not empty to `each`.
pub(super) fn rows(
    mut input: Input,
    layout: Layout,
    each: &mut dyn FnMut(Row, &mut Input) -> Result<(), Halt>,
) -> Result<(), Halt> {
    let mut cells = Cells::new(&mut input, layout.separator)?;
    while cells.read(&mut input)? {
        if let Some(row) = cells.row(layout)? {
            each(row, &mut input)?;
        }
    }
    Ok(())
}

/// The cells of the current row.
pub(super) struct Cells {
    parser: Reader,
    separator: u8,
    /// The line where the row begins.
    line: u64,
    /// Its bytes in the file.
    raw: Vec<u8>,
    /// The contents of all cells, one after another, and their length. The buffer keeps its size,
    /// so that a long row does not make the next ones slow.
    text: Vec<u8>,
    len: usize,
    /// Where each cell ends.
    ends: Vec<usize>,
}

impl Cells {
    /// Begins to read. Passes over the line in which Excel names the separator.
    pub(super) fn new(input: &mut Input, separator: u8) -> Result<Cells, Fault> {
        if input.head()?.starts_with(&[b's', b'e', b'p', b'=', separator]) {
            input.read_until(b'\n', &mut Vec::new())?;
        }
        let parser = ReaderBuilder::new().delimiter(separator).build();
        Ok(Cells { parser, separator, line: 0, raw: Vec::new(), text: vec![0; 256], len: 0, ends: Vec::new() })
    }

    /// Reads the next row; `false` at the end of the file.
    pub(super) fn read(&mut self, input: &mut Input) -> Result<bool, Fault> {
        self.line = input.line()?;
        input.begin_record();
        self.raw.clear();
        self.ends.resize(COLUMNS_MAX, 0);
        self.len = 0;
        let mut columns = 0;
        loop {
            let bytes = input.fill_buf()?;
            let (result, read, written, ended) =
                self.parser.read_record(bytes, &mut self.text[self.len..], &mut self.ends[columns..]);
            self.raw.extend_from_slice(&bytes[..read]);
            input.consume(read);
            self.len += written;
            columns += ended;
            match result {
                ReadRecordResult::InputEmpty => {}
                ReadRecordResult::OutputFull => self.text.resize(self.text.len() * 2, 0),
                ReadRecordResult::OutputEndsFull => {
                    return Err(Fault::at(self.line, format!("the row has more than {COLUMNS_MAX} columns")));
                }
                ReadRecordResult::Record => {
                    self.ends.truncate(columns);
                    let blank = self.raw.iter().take_while(|byte| matches!(byte, b'\r' | b'\n')).count();
                    self.line += self.raw.drain(..blank).filter(|byte| *byte == b'\n').count() as u64;
                    return Ok(true);
                }
                ReadRecordResult::End => return Ok(false),
            }
        }
    }

    /// Returns the contents of a cell.
    pub(super) fn cell(&self, column: usize) -> &[u8] {
        let start = if column == 0 { 0 } else { self.ends[column - 1] };
        &self.text[start..self.ends[column]]
    }

    /// Returns the line where the row begins.
    pub(super) fn line(&self) -> u64 {
        self.line
    }

    /// The number of columns.
    pub(super) fn count(&self) -> usize {
        self.ends.len()
    }

    /// The number of columns up to the last one with a text. Spreadsheets fill short rows up with
    /// empty cells.
    pub(super) fn used(&self) -> usize {
        let used = |column: &usize| !self.cell(*column).trim_ascii().is_empty();
        (0..self.ends.len()).rev().find(used).map_or(0, |last| last + 1)
    }

    /// The column with this name.
    pub(super) fn named(&self, name: &str) -> Option<usize> {
        (0..self.ends.len()).find(|column| self.cell(*column).trim_ascii().eq_ignore_ascii_case(name.as_bytes()))
    }

    /// The key and the value, unless the row is empty.
    fn row(&self, layout: Layout) -> Result<Option<Row>, Fault> {
        let fault = |why: String| Err(Fault::at(self.line, why));
        self.check()?;
        let used = self.used();
        let present = self.ends.len();
        // Quotes show that a key of spaces is meant.
        if used == 0 && (!self.raw.starts_with(b"\"") || self.cell(0).is_empty()) {
            return Ok(None);
        }
        let (key, value) = layout.columns;
        let first = shorten(self.cell(0), 40);
        if present <= key.max(value) {
            let columns = if present == 1 { "one column".to_owned() } else { format!("{present} columns") };
            return fault(format!("the row has only {columns} ({first}); expected a key and a value"));
        }
        if used > layout.width {
            let help = match layout.width {
                2 => "choose two of them for key and value, as in --columns 1,2",
                _ => "more than the first row; a cell with a separator in it needs quotes",
            };
            return fault(format!("the row of {first} has {used} columns; {help}"));
        }
        if self.cell(key).is_empty() {
            return fault("the key is empty".into());
        }
        let cell = |column: usize| Bytes::copy_from_slice(self.cell(column));
        let expiry = layout.expiry.filter(|(column, _)| *column < present).map(|(column, _)| cell(column));
        Ok(Some(Row { line: self.line, key: cell(key), value: cell(value), expiry: expiry.unwrap_or_default() }))
    }

    /// Checks that the parser and the writer of the file agree on the cells.
    fn check(&self) -> Result<(), Fault> {
        let text = &self.text[..self.len];
        let fault = |why: &str| Fault::at(self.line, why);
        if !self.is_quoted_well() {
            return Err(fault(
                "a quoted cell does not end at its closing quote, or has none; write a quote within a cell as two",
            ));
        }
        let spaced =
            |column| self.cell(column).starts_with(b" ") && self.cell(column).trim_ascii_start().starts_with(b"\"");
        if self.separator != b'\t' && (0..self.ends.len()).any(spaced) {
            return Err(fault("there is a space before a quote, so the quote would belong to the cell").decode(
                &format!(
                    "python3 -c 'import csv, sys; csv.writer(sys.stdout, quoting=1).writerows(csv.reader(open(sys.argv[1] if \
                 sys.argv[1:] else 0, newline=\"\"), delimiter=\"{}\", skipinitialspace=True))'",
                    self.separator.escape_ascii()
                ),
            ));
        }
        if text.contains(&0) {
            return Err(fault("the row has a zero byte, so the file is no text"));
        }
        if std::str::from_utf8(text).is_err() {
            return Err(Fault::code_page(self.line));
        }
        Ok(())
    }

    /// Whether the cells, quoted as they are in the file, make up the row. The parser takes text
    /// after a closing quote, and a quote that is never closed, as part of the cell.
    fn is_quoted_well(&self) -> bool {
        let mut rest = &self.raw[..];
        for column in 0..self.ends.len() {
            let cell = self.cell(column);
            let quoted = rest.first() == Some(&b'"');
            let quotes = if quoted { 2 + cell.iter().filter(|byte| **byte == b'"').count() } else { 0 };
            let Some((spelled, after)) = rest.split_at_checked(cell.len() + quotes) else { return false };
            if quoted && (spelled.len() < 2 || spelled.last() != Some(&b'"')) {
                return false;
            }
            rest = match after.split_first() {
                None => after,
                Some((byte, after)) if *byte == self.separator || matches!(byte, b'\r' | b'\n') => after,
                Some(_) => return false,
            };
        }
        true
    }
}
