//! Standard output carries the answer alone: a table or one JSON document. All other messages go to
//! standard error.

use std::io::{self, IsTerminal, Write};

pub use duet_proto::readable::{count, counted, left, moment, size, span};
pub use duet_report::table;
use duet_report::text::{escape, harmless};
use serde::Serialize;

use crate::{args::Output, failure::Failure};

thread_local! {
    /// Whether this thread runs a simulation, whose commands print nothing.
    pub static SILENT: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// Writes answers in the chosen format.
#[derive(Clone, Copy, Debug)]
pub struct Printer {
    /// The format.
    pub format: Output,
}

impl Printer {
    /// Whether the format is JSON.
    #[must_use]
    pub fn json(self) -> bool {
        self.format == Output::Json
    }

    /// Writes an answer: `document` as JSON, or the text of `table`.
    ///
    /// # Errors
    /// If standard output cannot be written.
    pub fn answer(self, document: &impl Serialize, table: impl FnOnce() -> String) -> Result<(), Failure> {
        let mut text = match self.format {
            Output::Json => serde_json::to_string(document).map_err(|e| Failure::failed(e.to_string()))?,
            Output::Table => table(),
        };
        if !text.is_empty() && !text.ends_with('\n') {
            text.push('\n');
        }
        self.bytes(text.as_bytes())
    }

    /// Writes bytes. Only a terminal gets them changed: without control sequences.
    ///
    /// # Errors
    /// If standard output cannot be written.
    pub fn bytes(self, bytes: &[u8]) -> Result<(), Failure> {
        self.more(bytes).map(drop)
    }

    /// Writes a single value and a newline. A pipe gets the value unchanged.
    ///
    /// # Errors
    /// If standard output cannot be written.
    pub fn value(self, value: &[u8]) -> Result<(), Failure> {
        if on_terminal() && !str::from_utf8(value).is_ok_and(|text| harmless(text) == text) {
            say("the value is not plain text, so it is shown with escapes; a pipe gets it unchanged");
            return self.bytes((escape(value) + "\n").as_bytes());
        }
        self.bytes(&[value, b"\n"].concat())
    }

    /// Writes a part of a long answer. Returns `false` if the reader has closed the pipe, as `head`
    /// does.
    ///
    /// # Errors
    /// If standard output cannot be written for another reason.
    pub fn more(self, bytes: &[u8]) -> Result<bool, Failure> {
        if on_terminal() { self.raw(harmless(&String::from_utf8_lossy(bytes)).as_bytes()) } else { self.raw(bytes) }
    }

    /// Like [`Printer::more`], but a terminal gets the bytes unchanged, too.
    ///
    /// # Errors
    /// If standard output cannot be written.
    pub fn raw(self, bytes: &[u8]) -> Result<bool, Failure> {
        if SILENT.get() {
            return Ok(true);
        }
        let mut out = io::stdout().lock();
        match out.write_all(bytes).and_then(|()| out.flush()) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
            Err(error) => Err(Failure::failed(format!("cannot write to standard output: {error}"))),
        }
    }
}

/// Returns whether the answer goes to a terminal. Unit tests get the same answers wherever they run.
pub fn on_terminal() -> bool {
    !cfg!(test) && io::stdout().is_terminal()
}

/// Returns a word of a heading or a verdict. Scripts may search for the word of earlier releases, so pipes get that one.
pub fn label(word: &str) -> &str {
    match word {
        _ if on_terminal() => word,
        "PERMISSIONS" => "RIGHTS",
        "REPLICAS" => "MEMBERS",
        "replicas" => "members",
        _ => word,
    }
}

/// Writes a line to standard error.
pub fn say(text: impl AsRef<str>) {
    if SILENT.get() {
        return;
    }
    // There is no other place to report that standard error is closed.
    let _ = writeln!(io::stderr().lock(), "{}", harmless(text.as_ref()));
}
