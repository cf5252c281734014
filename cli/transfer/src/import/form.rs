//! The form of a file: said by an option, by its name, or by its beginning.

use std::{cell::RefCell, path::Path};

use super::{
    Sink, csv,
    csv::{Csv, Hints},
    env,
    fault::{Fault, Halt},
    input::{Input, Source},
    json,
    json::{Dialect, Findings},
    properties, tsv,
    tsv::Tsv,
};
use crate::args::ImportFormat;

/// How the records of a file are found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// JSON, of the dialect that the first record shows unless it is known.
    Json(Option<Dialect>),
    /// Lines with escapes.
    Tsv(Tsv),
    /// Rows with quotes.
    Csv(Csv),
    /// Settings of a shell.
    Env,
    /// Settings of Java.
    Properties,
    /// A snapshot of etcd. It is not read from front to back, so it needs a [`Source::Snapshot`].
    Snapshot,
}

impl Form {
    /// Hands all records to `sink`.
    pub(super) fn read(self, input: Input, sink: Sink<'_>) -> Result<Findings, Halt> {
        match self {
            Form::Json(dialect) => return json::read(input, dialect, sink),
            Form::Tsv(form) => tsv::read(input, form, sink)?,
            Form::Csv(form) => csv::read(input, form, sink)?,
            Form::Env => env::read(input, sink)?,
            Form::Properties => properties::read(input, sink)?,
            Form::Snapshot => return Err(Fault::new("a snapshot of etcd is no text").into()),
        }
        Ok(Findings::default())
    }

    /// The option that names this form.
    pub(super) fn format(self) -> ImportFormat {
        match self {
            Form::Json(_) | Form::Snapshot => ImportFormat::Jsonl,
            Form::Tsv(_) => ImportFormat::Tsv,
            Form::Csv(_) => ImportFormat::Csv,
            Form::Env => ImportFormat::Env,
            Form::Properties => ImportFormat::Properties,
        }
    }

    /// The byte between key and value.
    pub(super) fn delimiter(self) -> u8 {
        match self {
            Form::Tsv(form) => form.delimiter,
            Form::Csv(form) => form.layout.separator,
            Form::Json(_) | Form::Env | Form::Properties | Form::Snapshot => b'\t',
        }
    }

    /// Whether the first row is no record.
    pub(super) fn has_heading(self) -> bool {
        matches!(self, Form::Tsv(Tsv { heading: Some(true), .. }) | Form::Csv(Csv { heading: true, .. }))
    }
}

/// The form that the name of a file promises.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Name {
    Json,
    Tabs,
    Csv,
    Env,
    Properties,
    Yaml,
    Unknown,
}

impl Name {
    fn of(path: &Path) -> Name {
        let name = path.file_name().map(|name| name.to_string_lossy().to_ascii_lowercase()).unwrap_or_default();
        let mut parts: Vec<&str> = name.split('.').collect();
        while parts.len() > 1 && matches!(parts.last(), Some(&("gz" | "bz2" | "xz" | "zst" | "incomplete"))) {
            parts.pop();
        }
        match parts[..] {
            ["", "env", ..] => Name::Env,
            [_, .., "json" | "jsonl" | "ndjson"] => Name::Json,
            [_, .., "tsv" | "tab" | "txt"] => Name::Tabs,
            [_, .., "csv"] => Name::Csv,
            [_, .., "env"] => Name::Env,
            [_, .., "properties"] => Name::Properties,
            [_, .., "yaml" | "yml"] => Name::Yaml,
            _ => Name::Unknown,
        }
    }
}

/// The option that reads the text of a file from a pipe, which has no name.
pub(super) fn option(path: &Path) -> Option<&'static str> {
    match Name::of(path) {
        Name::Tabs | Name::Csv => Some("csv"),
        Name::Env => Some("env"),
        Name::Properties => Some("properties"),
        Name::Json | Name::Yaml | Name::Unknown => None,
    }
}

/// Options that describe a file.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Told {
    pub(super) format: Option<ImportFormat>,
    pub(super) hints: Hints,
}

/// The form of a pipe or a file whose records can be written as they are read: JSON records, and
/// TSV if it is named.
pub(super) fn streamed(mut input: Input, told: Told) -> Result<(Option<Form>, Input), Fault> {
    let Hints { separator, heading, columns, .. } = told.hints;
    let form = match told.format {
        Some(ImportFormat::Tsv) if input.has_expiry_column()? => None,
        Some(ImportFormat::Tsv) if columns.is_none() => Some(explicit_tsv(separator, heading)),
        None | Some(ImportFormat::Jsonl) if separator.is_none() && input.begins_json()? => {
            let shared = RefCell::new(input);
            let plain = json::begins_with_record(&shared);
            input = shared.into_inner();
            input.rewind();
            plain.then_some(Form::Json(Some(Dialect::Records)))
        }
        _ => None,
    };
    Ok((form, input))
}

fn explicit_tsv(separator: Option<u8>, heading: Option<bool>) -> Form {
    Form::Tsv(Tsv { delimiter: separator.unwrap_or(b'\t'), heading })
}

/// Finds the form of a file.
pub(super) fn recognize(path: &Path, source: &Source, told: Told) -> Result<Form, Fault> {
    let open = || {
        let mut input = source.open()?;
        input.release();
        Ok(input)
    };
    let Hints { separator, heading, columns, .. } = told.hints;
    let csv = |certain| csv::recognize(&open, Hints { certain, ..told.hints }).map(Form::Csv);
    let tab = separator.unwrap_or(b'\t');
    let table = || csv::recognize(&open, Hints { separator: Some(tab), certain: true, ..told.hints });
    match told.format {
        Some(ImportFormat::Jsonl) => return Ok(Form::Json(None)),
        Some(ImportFormat::Tsv) if open()?.has_expiry_column()? => {
            return Ok(Form::Csv(Csv { escaped: true, spaced: false, ..table()? }));
        }
        Some(ImportFormat::Tsv) if columns.is_none() => return Ok(explicit_tsv(separator, heading)),
        Some(ImportFormat::Tsv) => return Ok(Form::Csv(Csv { escaped: true, ..table()? })),
        Some(ImportFormat::Csv) => return csv(true),
        Some(ImportFormat::Env) => return Ok(Form::Env),
        Some(ImportFormat::Properties) => return Ok(Form::Properties),
        None => {}
    }
    let name = Name::of(path);
    let mut input = open()?;
    let json = input.begins_json()?;
    let head = input.head()?;
    let line = head.split(|byte| *byte == b'\n').find(|line| !line.trim_ascii().is_empty()).unwrap_or_default();
    match name {
        _ if head.len() > 1 && head[..2].contains(&0) => {
            Err(Fault::new("the file is UTF-16 without a byte order mark").decode("iconv -f UTF-16LE -t UTF-8"))
        }
        Name::Tabs if columns.is_some() || line.contains(&tab) || (line.is_empty() && !json) => {
            tsv::check_is_table(open()?, tab)?;
            table().map(Form::Csv)
        }
        Name::Env | Name::Properties if separator.is_some() || columns.is_some() => Err(Fault::new(
            "a file of settings has no columns; leave out --delimiter and --columns, or add --format csv",
        )),
        Name::Properties => Ok(Form::Properties),
        Name::Csv => csv(false),
        _ if separator.is_some() || columns.is_some() => csv(true),
        _ if json || name == Name::Json || line.is_empty() => Ok(Form::Json(None)),
        Name::Env => Ok(Form::Env),
        Name::Yaml => {
            let why = "the file is YAML, which has no single way to become keys and values. The command below makes a key of \
                       each path; it is for the yq that Debian has";
            Err(Fault::new(why).produce(&format!("yq -c '{}'", json::SETTINGS)))
        }
        _ => Err(unknown(line)),
    }
}

/// Text of which no tool can be sure.
fn unknown(line: &[u8]) -> Fault {
    let line = String::from_utf8_lossy(line);
    if line.starts_with('╭') {
        return Fault::new(
            "the file is a table of nats, which pads and cuts values. Copy the bucket key by key:\n  nats kv ls BUCKET | \
             while read -r key; do nats kv get BUCKET \"$key\" --raw | duet put NAMESPACE \"$key\" -; done",
        );
    }
    Fault::new(
        "the file has none of the known forms: it is not JSON, and its first line has no tab. For CSV, add --format csv; \
         for settings, add --format env or --format properties; \
         for lines with another character between key and value, such as :, add --delimiter ':'. Export from etcdctl with \
         -w json, and from redis-cli with --json",
    )
}

impl Input {
    /// Returns whether the text has the heading of an export in TSV with expiry times.
    fn has_expiry_column(&mut self) -> Result<bool, Fault> {
        Ok(self.first_line()?.starts_with(crate::export::format::TSV_HEADING.as_bytes()))
    }

    /// Whether the text begins like JSON records.
    fn begins_json(&mut self) -> Result<bool, Fault> {
        Ok(matches!(self.first()?, Some(b'{' | b'[')))
    }
}
