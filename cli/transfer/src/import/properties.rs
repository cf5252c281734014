//! Settings in a `.properties` file of Java.

use java_properties::{LineContent, PropertiesIter};

use super::{
    Found, Record, Sink,
    fault::{Fault, Halt},
    input::Input,
};

/// Hands all records to `sink`.
pub(super) fn read(input: Input, sink: Sink<'_>) -> Result<(), Halt> {
    let (text, end) = input.into_text()?;
    for line in PropertiesIter::new_with_encoding(join_surrogates(&text).as_bytes(), encoding_rs::UTF_8) {
        let line = line.map_err(|error| {
            let why = "a \\u escape needs four hexadecimal digits, and a surrogate needs its partner";
            Fault::at(error.line_number().unwrap_or(1) as u64, why)
        })?;
        let number = line.line_number() as u64;
        if let LineContent::KVPair(name, value) = line.consume_content() {
            sink(Found::new(Record::plain(name.into(), value.into()), number, end))?;
        }
    }
    Ok(())
}

/// Replaces each pair of escaped surrogates by its character. Java writes an emoji in that way, and the library refuses it.
fn join_surrogates(text: &str) -> String {
    let unit = |text: &str, at: usize| u16::from_str_radix(text.get(at..at + 6)?.strip_prefix("\\u")?, 16).ok();
    let mut joined = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, escape)) = rest.find('\\').map(|at| rest.split_at(at)) {
        joined += before;
        let pair =
            unit(escape, 0).zip(unit(escape, 6)).and_then(|(high, low)| char::decode_utf16([high, low]).next()?.ok());
        rest = match pair.filter(|character| character.len_utf16() == 2) {
            Some(character) => {
                joined.push(character);
                &escape[12..]
            }
            // An escaped backslash begins no further escape.
            None => {
                let (kept, rest) = escape.split_at(if escape.starts_with("\\\\") { 2 } else { 1 });
                joined += kept;
                rest
            }
        };
    }
    joined + rest
}
