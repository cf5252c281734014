//! Settings in a `.env` file, as `dotenvy` reads them.
//!
//! Shells, Docker and the libraries for such files disagree about variables, and about some characters outside of quotes.
//! A setting with one of these is refused.

use std::{cell::Cell, io};

use super::{
    Found, Record, Sink,
    fault::{Fault, Halt},
    input::Input,
};

/// `dotenvy` would replace `$NAME` with a variable of this process. A zero byte after each `$` hides the name. Wherever
/// `dotenvy` substitutes, the `$` disappears and the zero byte remains.
const MARKED_DOLLAR: &str = "$\0";

const ADVICE: &str = "if the value is meant as it stands, write '…' around it";

/// Hands all records to `sink`.
pub(super) fn read(input: Input, sink: Sink<'_>) -> Result<(), Halt> {
    let (text, end) = input.into_text()?;
    let text = text.replace("\r\n", "\n").replace('\r', "\n").replace('$', MARKED_DOLLAR) + "\n";
    let position = Cell::new(0);
    let mut start = 0;
    let mut next_line = 1;

    for setting in dotenvy::from_read_iter(LineByLine { text: text.as_bytes(), position: &position }) {
        let consumed = &text[start..position.get()];
        let is_comment = |line: &&str| line.trim().is_empty() || line.trim_start().starts_with('#');
        let comments = consumed.lines().take_while(is_comment).count();
        let lines = Vec::from_iter(consumed.lines().skip(comments));
        let line = next_line + comments as u64;
        start = position.get();
        next_line = line + lines.len() as u64;

        // The library's message would show the value, which may be a password.
        let (name, value) = setting.map_err(|_| Fault::at(line, format!("expected NAME=VALUE; {ADVICE}")))?;
        let value = value.replace(MARKED_DOLLAR, "$");
        if let Some(what) = ambiguity(&lines, &value) {
            return Err(Fault::at(line, format!("{name}: programs read {what} in different ways; {ADVICE}")).into());
        }
        sink(Found::new(Record::plain(name.into(), value.into()), line, end))?;
    }
    Ok(())
}

/// Names the part of a setting that has no single meaning.
fn ambiguity(lines: &[&str], value: &str) -> Option<&'static str> {
    let (_, spelled) = lines.first()?.split_once('=')?;
    let word = spelled.split_whitespace().next().unwrap_or_default();
    if value.contains('\0') {
        Some("a $")
    } else if spelled.starts_with('#') {
        Some("a # after =")
    } else if !word.starts_with(['"', '\'', '#']) && word.contains(['\\', '"', '\'', '`']) {
        Some("backslashes and quotes within a value")
    } else if lines.len() > value.split('\n').count() {
        // The library has taken the following settings for a part of the comment.
        Some("a quote in the comment of this line")
    } else {
        None
    }
}

/// A reader that returns one line at a time, so that its position is the end of the latest setting.
struct LineByLine<'a> {
    text: &'a [u8],
    position: &'a Cell<usize>,
}

impl io::Read for LineByLine<'_> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let rest = &self.text[self.position.get()..];
        let rest = &rest[..rest.len().min(to.len())];
        let read = rest.split_inclusive(|byte| *byte == b'\n').next().unwrap_or_default().read(to)?;
        self.position.set(self.position.get() + read);
        Ok(read)
    }
}
