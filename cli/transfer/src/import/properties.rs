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
    for line in PropertiesIter::new_with_encoding(text.as_bytes(), encoding_rs::UTF_8) {
        let line = line.map_err(|error| {
            let why = "a \\u escape needs four hexadecimal digits; write characters above U+FFFF in UTF-8";
            Fault::at(error.line_number().unwrap_or(1) as u64, why)
        })?;
        let number = line.line_number() as u64;
        if let LineContent::KVPair(name, value) = line.consume_content() {
            sink(Found::new(Record::plain(name.into(), value.into()), number, end))?;
        }
    }
    Ok(())
}
