//! Faults of files, and the commands that convert them.

use std::{io, path::Path};

use duet_command::{failure::Failure, files::quoted};
use duet_proto::NamespaceName;
use duet_proto::readable::shell_word;
use duet_report::text::shorten;

use super::form;

/// The reason why a file cannot be imported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    /// The line, from 1, if the fault has one.
    pub(crate) line: Option<u64>,
    /// The reason.
    pub(crate) why: String,
    /// A command that reads the file, named as its last argument, and writes what `duet import`
    /// reads.
    tool: Option<String>,
    /// The command writes JSON records.
    json: bool,
}

impl Fault {
    pub(super) fn new(why: impl Into<String>) -> Fault {
        Fault { line: None, why: why.into(), tool: None, json: false }
    }

    /// Text in an unknown code page.
    pub(super) fn code_page(line: u64) -> Fault {
        let why = "the text is not valid UTF-8. If a program on Windows wrote it, it is in the code page of its language: \
                   WINDOWS-1252 for the west of Europe and America";
        Fault::at(line, why).decode("iconv -f WINDOWS-1252 -t UTF-8")
    }

    pub(super) fn at(line: u64, why: impl Into<String>) -> Fault {
        Fault { line: Some(line), ..Fault::new(why) }
    }

    /// A first row that may be a heading.
    pub(super) fn heading(line: u64, key: &[u8], value: &[u8]) -> Fault {
        let why = format!(
            "{:?} and {:?} may be a record or the names of the columns; add --no-heading to store them, or --heading \
             to leave them out",
            shorten(key, 40),
            shorten(value, 40)
        );
        Fault::at(line, why)
    }

    /// Names the key of the faulty record.
    pub(super) fn of_key(self, key: &[u8]) -> Fault {
        Fault { why: format!("key {}: {}", shorten(key, 40), self.why), ..self }
    }

    /// Names the command that decodes the file. Its records keep their format.
    #[must_use]
    pub(super) fn decode(self, tool: &str) -> Fault {
        Fault { tool: Some(tool.to_owned()), ..self }
    }

    /// Names the jq program that converts the file to JSON records.
    #[must_use]
    pub(super) fn filter(self, program: &str) -> Fault {
        self.produce(&format!("jq -c {}", shell_word(program)))
    }

    /// Names the command that converts the file to JSON records.
    #[must_use]
    pub(super) fn produce(self, tool: &str) -> Fault {
        Fault { json: true, ..self.decode(tool) }
    }

    /// The failure of an import, with the whole command to use instead.
    pub(super) fn failure(self, file: &Path, namespace: &NamespaceName, gzip: bool) -> Failure {
        let place = self.line.map_or_else(String::new, |line| format!("line {line}: "));
        let mut message = format!("{}: {place}{}", named(file), self.why);
        if let Some(tool) = self.tool {
            let read = match (file == Path::new("-"), gzip) {
                (true, _) => format!("… | {tool}"),
                (false, true) => format!("gzip -dc {} | {tool}", quoted(file)),
                (false, false) => format!("{tool} {}", quoted(file)),
            };
            let format = if self.json { None } else { form::option(file) };
            let format = format.map_or_else(String::new, |format| format!(" --format {format}"));
            message += &format!("\nTo convert it:\n  {read} | duet import {namespace} -{format}");
        }
        Failure::failed(message)
    }
}

/// The name of a file in a message.
pub(super) fn named(file: &Path) -> String {
    if file == Path::new("-") { "standard input".to_owned() } else { file.display().to_string() }
}

impl From<io::Error> for Fault {
    fn from(error: io::Error) -> Fault {
        Fault::new(error.to_string())
    }
}

/// Why a reader stops before the end.
#[derive(Debug)]
pub(super) enum Halt {
    /// The file cannot be imported.
    Fault(Fault),
    /// No more records are wanted.
    Enough,
}

impl<E: Into<Fault>> From<E> for Halt {
    fn from(fault: E) -> Halt {
        Halt::Fault(fault.into())
    }
}
