//! Settings as `NAME=VALUE`, as far as shells, Docker and the libraries for `.env` files read them
//! alike.

use bytes::Bytes;

use super::{
    Found, Record, Sink,
    fault::{Fault, Halt},
    input::Input,
    tsv::lines,
};

/// Hands all records to `sink`.
pub(super) fn read(input: Input, sink: Sink<'_>) -> Result<(), Halt> {
    lines(input, &mut |line, text, input| {
        let text = std::str::from_utf8(text).map_err(|_| Fault::code_page(line))?;
        if let Some((name, value)) = parse(text).map_err(|why| Fault::at(line, why))? {
            let key = Bytes::copy_from_slice(name.as_bytes());
            let value = Bytes::copy_from_slice(value.as_bytes());
            sink(Found { record: Record::plain(key, value), line, end: input.place()? })?;
        }
        Ok(())
    })
}

/// The name and the value in a line; `None` for a comment.
fn parse(line: &str) -> Result<Option<(&str, &str)>, String> {
    let line = line.trim();
    if line.is_empty() || line.starts_with('#') {
        return Ok(None);
    }
    let setting = line.strip_prefix("export ").map_or(line, str::trim_start);
    let (name, value) = setting.split_once('=').ok_or("expected NAME=VALUE")?;
    let starts = name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_');
    if !starts || !name.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c)) {
        return Err(format!("{name:?} is not the name of a setting; expected NAME=VALUE"));
    }
    let unclear = |what: &str| {
        Err(format!(
            "{name}: programs read {what} in different ways; if it is meant as it stands, write '…' around it"
        ))
    };
    match value.chars().next() {
        Some(quote @ ('"' | '\'')) => {
            let inner = value[1..].strip_suffix(quote).filter(|inner| !inner.contains(quote));
            let Some(inner) = inner else {
                return Err(format!("{name}: the value must end in this line with the quote that it begins with"));
            };
            if quote == '"' && inner.contains(['\\', '$', '`']) {
                return unclear("a backslash, $ or ` between double quotes");
            }
            Ok(Some((name, inner)))
        }
        _ if value.contains(['$', '`', '"', '\'']) => unclear("$, ` and quotes within a value"),
        _ if value.contains(" #") || value.contains("\t#") => unclear("a # after a space"),
        _ if value.starts_with(char::is_whitespace) => unclear("a space after ="),
        _ => Ok(Some((name, value))),
    }
}
