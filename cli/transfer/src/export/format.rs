//! The records of an export as text.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{BufRead, BufReader, Read},
    path::Path,
};

use csv_core::QuoteStyle;
use duet_client::Element;
use duet_command::failure::Failure;
use duet_report::text::{escape, shorten};
use flate2::read::GzDecoder;
use serde::de::IgnoredAny;

use crate::{
    args::ExportFormat,
    import::{RECORD_MAX, names_columns},
    records::{Name, Record},
};

/// Formats that a name can promise and an export cannot write.
const UNKNOWN: [&str; 14] =
    ["env", "properties", "xlsx", "xls", "ods", "yaml", "yml", "toml", "xml", "parquet", "zip", "bz2", "xz", "zst"];

impl ExportFormat {
    /// The format that a name promises. Without a known ending it is JSON lines.
    pub(super) fn of(path: &Path) -> Result<ExportFormat, Failure> {
        let stem = if is_gzip(path) { path.with_extension("") } else { path.to_owned() };
        let name = stem.file_name().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
        match name.rsplit_once('.').map_or("", |(_, ending)| ending) {
            "tsv" | "tab" | "txt" => Ok(ExportFormat::Tsv),
            "csv" => Ok(ExportFormat::Csv),
            ending if UNKNOWN.contains(&ending) => Err(Failure::usage(format!(
                "duet does not write .{ending} files; name a .jsonl, .tsv or .csv file, or add --format"
            ))),
            _ => Ok(ExportFormat::Jsonl),
        }
    }
}

/// The heading of a CSV file in which an apostrophe precedes each cell that would be a formula, or that begins with an apostrophe.
pub(crate) const GUARDED_HEADING: &str = "'key,'value";
/// The heading of a TSV file with expiry times. Other TSV files have none.
pub(crate) const TSV_HEADING: &str = "key\tvalue\texpires_ms\n";

/// The fields that a record in JSON can have.
const JSON_FIELDS: [&str; 9] =
    ["key", "value", "type", "counter", "member", "field", "field_value", "expires_ms", "may_expire_early"];

/// A format, with the additions that the records of a table need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Layout {
    pub(super) format: ExportFormat,
    /// Whether a third column has the expiry times.
    pub(super) has_expiries: bool,
    /// Whether the file has the [`GUARDED_HEADING`].
    is_guarded: bool,
}

impl Layout {
    pub(super) fn plain(format: ExportFormat) -> Layout {
        Layout { format, has_expiries: false, is_guarded: false }
    }

    /// Returns the layout that can also hold this record.
    pub(super) fn admitting(self, record: &Record) -> Result<Layout, Failure> {
        let key = match &record.name {
            _ if self.format == ExportFormat::Jsonl => return Ok(self),
            Name::Element(element) => return Err(needs_json(element)),
            Name::Key(key) => key,
        };
        let is_csv = self.format == ExportFormat::Csv;
        for (what, text) in [("its key", key), ("its value", &record.value)] {
            if is_csv && (str::from_utf8(text).is_err() || text.contains(&0)) {
                return Err(Failure::failed(format!(
                    "key {}: {what} is not text, which a CSV file cannot hold; export to a .jsonl or .tsv file",
                    shorten(key, 40)
                )));
            }
        }
        let has_formula = is_csv && (is_formula(key) || is_formula(&record.value));
        let has_expiries = self.has_expiries || record.expires_ms.is_some();
        Ok(Layout { has_expiries, is_guarded: self.is_guarded || has_formula, ..self })
    }

    /// Returns the text before the first record.
    pub(super) fn heading(self) -> String {
        let names = if self.is_guarded { GUARDED_HEADING } else { "key,value" };
        match (self.format, self.has_expiries) {
            (ExportFormat::Csv, false) => format!("{names}\n"),
            (ExportFormat::Csv, true) => format!("{names},expires_ms\n"),
            (ExportFormat::Tsv, true) => TSV_HEADING.into(),
            _ => String::new(),
        }
    }

    /// Returns one record with its newline. The layout must admit it.
    pub(super) fn line(self, record: Record) -> Vec<u8> {
        let expiry = self.has_expiries.then(|| record.expires_ms.map(|ms| ms.to_string()).unwrap_or_default());
        let cells = [record.name.key(), &record.value];
        // An import would take these rows for an empty one, and for a heading.
        let is_blank = cells[0].trim_ascii().is_empty();
        let is_misread = is_blank || names_columns(cells[0], cells[1]) || names_columns(cells[1], cells[0]);
        match self.format {
            ExportFormat::Jsonl => record.json_line().into_bytes(),
            ExportFormat::Tsv => {
                let cells =
                    [self.tsv_cell(cells[0], is_misread), self.tsv_cell(cells[1], false)].into_iter().chain(expiry);
                (Vec::from_iter(cells).join("\t") + "\n").into_bytes()
            }
            ExportFormat::Csv => {
                let cells = cells.into_iter().map(|cell| self.csv_cell(cell)).chain(expiry.map(String::into_bytes));
                csv_row(&Vec::from_iter(cells), if is_blank { QuoteStyle::Always } else { QuoteStyle::Necessary })
            }
        }
    }

    /// Escapes a cell, and also its first character if a spreadsheet would act on that, or if the row `is_misread` otherwise.
    fn tsv_cell(self, cell: &[u8], is_misread: bool) -> String {
        match cell.split_first() {
            Some((first, rest)) if is_misread || is_formula(cell) || (self.has_expiries && *first == b'"') => {
                format!("\\x{first:02x}{}", escape(rest))
            }
            _ => escape(cell),
        }
    }

    fn csv_cell(self, cell: &[u8]) -> Vec<u8> {
        let needs_guard = self.is_guarded && (is_formula(cell) || cell.starts_with(b"'"));
        if needs_guard { [b"'", cell].concat() } else { cell.into() }
    }
}

fn needs_json(Element { key, kind, .. }: &Element) -> Failure {
    let key = shorten(key, 40);
    Failure::failed(format!("key {key} has a {kind}, which TSV and CSV files cannot hold; export to a .jsonl file"))
}

fn csv_row(cells: &[Vec<u8>], quotes: QuoteStyle) -> Vec<u8> {
    let mut writer =
        csv_core::WriterBuilder::new().quote_style(quotes).terminator(csv_core::Terminator::Any(b'\n')).build();
    // Each cell is quoted at most, and each quote in it doubled.
    let mut row = vec![0; cells.iter().map(|cell| 2 * cell.len() + 4).sum()];
    let mut len = 0;
    for (column, cell) in cells.iter().enumerate() {
        if column > 0 {
            len += writer.delimiter(&mut row[len..]).1;
        }
        len += writer.field(cell, &mut row[len..]).2;
    }
    len += writer.terminator(&mut row[len..]).1;
    row.truncate(len);
    row
}

/// Returns whether a spreadsheet takes a cell for a formula.
fn is_formula(cell: &[u8]) -> bool {
    let is_number = || str::from_utf8(cell).is_ok_and(|text| text.parse::<f64>().is_ok_and(f64::is_finite));
    matches!(cell.trim_ascii_start().first(), Some(b'=' | b'+' | b'-' | b'@')) && !is_number()
}

pub(super) fn is_gzip(path: &Path) -> bool {
    path.extension().is_some_and(|ending| ending.eq_ignore_ascii_case("gz"))
}

/// Returns whether a file has content that no export has written. Its first line decides.
pub(super) fn is_foreign(path: &Path) -> bool {
    let Some(file) = path.is_file().then(|| File::open(path).ok()).flatten() else { return false };
    let is_compressed = is_gzip(path) && file.metadata().is_ok_and(|file| file.len() > 0);
    let text: Box<dyn Read> = if is_compressed { Box::new(GzDecoder::new(file)) } else { Box::new(file) };
    let mut line = String::new();
    if BufReader::new(text.take(RECORD_MAX)).read_line(&mut line).is_err() {
        return true;
    }

    let is_json = line.starts_with("{\"key\":")
        && serde_json::from_str::<BTreeMap<String, IgnoredAny>>(&line)
            .is_ok_and(|record| record.keys().all(|name| JSON_FIELDS.contains(&name.as_str())));
    let names = line.strip_suffix(",expires_ms\n").or(line.strip_suffix('\n'));
    let is_csv = matches!(names, Some("key,value" | GUARDED_HEADING));
    let is_tsv = line == TSV_HEADING || line.chars().filter(|c| c.is_control()).eq(['\t', '\n']);
    !(line.is_empty() || is_json || is_csv || is_tsv)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_formula_is_told_from_a_number() {
        assert_eq!(
            ["=1+1", " @SUM(A1)", "-1+A1", "-5", "+1.5", "a=b"].map(|cell| is_formula(cell.as_bytes())),
            [true, true, true, false, false, false]
        );
    }

    #[test]
    fn a_name_promises_its_format() {
        for (name, format) in [
            ("a.tsv", ExportFormat::Tsv),
            ("B.TXT", ExportFormat::Tsv),
            ("-", ExportFormat::Jsonl),
            ("a.json", ExportFormat::Jsonl),
            ("a.csv", ExportFormat::Csv),
            ("a.csv.gz", ExportFormat::Csv),
            ("a.gz", ExportFormat::Jsonl),
        ] {
            assert_eq!(ExportFormat::of(Path::new(name)).unwrap(), format, "{name}");
        }
        for name in ["a.xlsx", ".env", "a.properties"] {
            assert!(ExportFormat::of(Path::new(name)).unwrap_err().message.contains(".csv"));
        }
    }

    #[test]
    fn a_file_with_a_further_column_or_field_is_no_export() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (text, is_export) in [
            ("key,value,expires_ms\n", true),
            ("key,value,note\n", false),
            ("{\"key\":\"a\",\"value\":\"1\"}\n", true),
            ("{\"key\":\"a\",\"value\":\"1\",\"note\":\"mine\"}\n", false),
        ] {
            std::fs::write(&file, text).unwrap();
            assert_eq!(is_foreign(file.path()), !is_export, "{text}");
        }
    }

    #[test]
    fn a_record_never_looks_like_a_heading_or_an_empty_row() {
        let line = |format, key: &'static str, value: &'static str| {
            String::from_utf8(Layout::plain(format).line(Record::plain(key.into(), value.into()))).unwrap()
        };
        assert_eq!(line(ExportFormat::Tsv, "key", "value"), "\\x6bey\tvalue\n");
        assert_eq!(line(ExportFormat::Tsv, " ", ""), "\\x20\t\n");
        assert_eq!(line(ExportFormat::Csv, " ", " "), "\" \",\" \"\n");
    }

    #[test]
    fn csv_quotes_cells_that_need_it_and_refuses_binary_ones() {
        let csv = Layout::plain(ExportFormat::Csv);
        let row = |key: &'static str, value: &'static str| {
            String::from_utf8(csv.line(Record::plain(key.into(), value.into()))).unwrap()
        };
        assert_eq!(row("a", "1"), "a,1\n");
        assert_eq!(row("a,b", "say \"hi\"\n"), "\"a,b\",\"say \"\"hi\"\"\n\"\n");
        assert_eq!(row("\"\"\"", ""), "\"\"\"\"\"\"\"\",\n");
        let refused = csv.admitting(&Record::plain("photo".into(), b"\xff"[..].into())).unwrap_err();
        assert!(refused.message.contains("key photo: its value is not text"), "{refused}");
    }
}
