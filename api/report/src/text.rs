//! Keys and values as text, without losing binary data. There are two forms:
//!
//! - *Escaped* text, for TSV files, tables and `--escaped` arguments: `\\`, `\t`, `\n`, `\r`, and
//!   `\xNN` for other control characters, byte order marks and bytes that are not UTF-8.
//! - [`Text`], for JSON: a string if the bytes are UTF-8, otherwise an object `{"base64": "…"}`.

use std::{borrow::Cow, fmt};

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
pub use duet_proto::readable::escape;
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{self, Error as _, MapAccess, SeqAccess, Visitor},
};

/// A backslash that does not begin an escape.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a valid escape; use \\\\, \\t, \\n, \\r or \\xNN")]
pub struct InvalidEscape(String);

/// Returns text that a terminal only shows. Lines and tabs stay. Other control characters get the escapes of JSON, so a JSON
/// document keeps its meaning.
#[must_use]
pub fn harmless(text: &str) -> Cow<'_, str> {
    let acts =
        |(at, c): (usize, char)| c.is_control() && !matches!(c, '\n' | '\t') && !text[at..].starts_with("\r\n");
    if !text.char_indices().any(acts) {
        return text.into();
    }
    text.char_indices()
        .map(|(at, c)| if acts((at, c)) { format!("\\u{:04x}", u32::from(c)) } else { c.into() })
        .collect()
}

/// Converts escaped text to bytes. Bytes outside escapes stay as they are.
///
/// # Errors
/// If a backslash does not begin an escape.
pub fn unescape(text: &[u8]) -> Result<Vec<u8>, InvalidEscape> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.iter().position(|b| *b == b'\\') {
        bytes.extend_from_slice(&rest[..at]);
        let escape = &rest[at..];
        let invalid = || InvalidEscape(String::from_utf8_lossy(&escape[..escape.len().min(4)]).into_owned());
        let (byte, len) = match escape.get(1) {
            Some(b'\\') => (b'\\', 2),
            Some(b't') => (b'\t', 2),
            Some(b'n') => (b'\n', 2),
            Some(b'r') => (b'\r', 2),
            Some(b'x') => {
                let digits = escape.get(2..4).and_then(|d| std::str::from_utf8(d).ok()).ok_or_else(invalid)?;
                if !digits.bytes().all(|b| b.is_ascii_hexdigit()) {
                    return Err(invalid());
                }
                (u8::from_str_radix(digits, 16).map_err(|_| invalid())?, 4)
            }
            _ => return Err(invalid()),
        };
        bytes.push(byte);
        rest = &escape[len..];
    }
    bytes.extend_from_slice(rest);
    Ok(bytes)
}

/// Escapes bytes into at most `width` characters. The end of a longer text is replaced by `…`.
#[must_use]
pub fn shorten(bytes: &[u8], width: usize) -> String {
    // A character has at most four bytes, so these fill the width.
    let text = escape(&bytes[..bytes.len().min(width * 4)]);
    if text.chars().count() <= width && bytes.len() <= width * 4 {
        return text;
    }
    text.chars().take(width.saturating_sub(1)).chain(['…']).collect()
}

/// Writes a flattened field under two names: `members`, which scripts of earlier releases read, and `replicas`.
///
/// # Errors
/// If the serializer fails.
pub fn members_and_replicas<S: serde::Serializer>(value: &impl Serialize, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map([("members", value), ("replicas", value)])
}

/// Lists the first five names, and counts the others.
pub fn some_of(names: &[impl ToString]) -> String {
    let first = Vec::from_iter(names.iter().take(5).map(ToString::to_string)).join(", ");
    if names.len() > 5 { format!("{first} and {} more", names.len() - 5) } else { first }
}

/// A key in a message. It is shortened only if the message is written.
pub struct Named(pub Bytes);

impl fmt::Display for Named {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&shorten(&self.0, 40))
    }
}

/// Bytes in JSON: a string if they are UTF-8, otherwise `{"base64": "…"}`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Text(pub Bytes);

impl Serialize for Text {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match std::str::from_utf8(&self.0) {
            Ok(text) => text.serialize(serializer),
            Err(_) => Base64 { base64: STANDARD.encode(&self.0) }.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Text, D::Error> {
        match Cell::deserialize(deserializer)? {
            Cell::Text(bytes) => Ok(Text(bytes)),
            other => {
                Err(D::Error::custom(format!("expected a string or {{\"base64\": \"…\"}}, not {}", other.kind())))
            }
        }
    }
}

#[derive(Serialize)]
struct Base64 {
    base64: String,
}

/// A JSON value where [`Text`] may stand.
#[derive(Clone, Debug, PartialEq)]
pub enum Cell {
    /// A string, or `{"base64": "…"}`.
    Text(Bytes),
    /// A number.
    Number(f64),
    /// A truth value.
    Bool(bool),
    /// `null`
    Null,
    /// A list of texts.
    List(Vec<Bytes>),
    /// An object with texts as its values.
    Object(Vec<(Bytes, Bytes)>),
    /// Another list or object, which is not kept.
    Other(&'static str),
}

impl Cell {
    /// The kind of value, for messages.
    pub fn kind(&self) -> &'static str {
        match self {
            Cell::Text(_) => "a string",
            Cell::Number(_) => "a number",
            Cell::Bool(_) => "a truth value",
            Cell::Null => "null",
            Cell::List(_) => "a list",
            Cell::Object(_) => "an object",
            Cell::Other(kind) => kind,
        }
    }

    /// The bytes, if it is text.
    pub fn text(&self) -> Option<&Bytes> {
        if let Cell::Text(bytes) = self { Some(bytes) } else { None }
    }
}

impl<'de> Deserialize<'de> for Cell {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Cell, D::Error> {
        deserializer.deserialize_any(CellVisitor)
    }
}

struct CellVisitor;

impl<'de> Visitor<'de> for CellVisitor {
    type Value = Cell;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Cell, E> {
        Ok(Cell::Text(Bytes::copy_from_slice(text.as_bytes())))
    }

    fn visit_string<E: de::Error>(self, text: String) -> Result<Cell, E> {
        Ok(Cell::Text(text.into()))
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<Cell, E> {
        Ok(Cell::Number(number as f64))
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<Cell, E> {
        Ok(Cell::Number(number as f64))
    }

    fn visit_f64<E: de::Error>(self, number: f64) -> Result<Cell, E> {
        Ok(Cell::Number(number))
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<Cell, E> {
        Ok(Cell::Bool(value))
    }

    fn visit_unit<E: de::Error>(self) -> Result<Cell, E> {
        Ok(Cell::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Cell, A::Error> {
        let mut texts = Some(Vec::new());
        while let Some(cell) = list.next_element::<Cell>()? {
            texts = texts.zip(cell.text()).map(|(mut texts, text)| {
                texts.push(text.clone());
                texts
            });
        }
        Ok(texts.map_or(Cell::Other("a list"), Cell::List))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Cell, A::Error> {
        let mut fields = Some(Vec::new());
        while let Some((name, cell)) = map.next_entry::<String, Cell>()? {
            fields = fields.zip(cell.text()).map(|(mut fields, text)| {
                fields.push((Bytes::from(name), text.clone()));
                fields
            });
        }
        Ok(match fields.as_deref() {
            Some([(name, text)]) if name == "base64" => STANDARD
                .decode(text)
                .map_or(Cell::Other("an object with invalid base64"), |bytes| Cell::Text(bytes.into())),
            _ => fields.map_or(Cell::Other("an object"), Cell::Object),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_lines_and_tabs_reach_a_terminal() {
        assert_eq!(harmless("two\r\nlines\tand ü\n"), "two\r\nlines\tand ü\n");
        assert_eq!(harmless("\x1b[2J hidden\rshown \u{9b}2J"), r"\u001b[2J hidden\u000dshown \u009b2J");
    }

    proptest! {
        #[test]
        fn escaped_text_reads_back(bytes in prop::collection::vec(any::<u8>(), 0..64)) {
            let text = escape(&bytes);
            prop_assert!(!text.contains(['\t', '\n', '\r']));
            prop_assert_eq!(unescape(text.as_bytes()).unwrap(), bytes);
        }

        #[test]
        fn json_reads_back(bytes in prop::collection::vec(any::<u8>(), 0..64)) {
            let text = Text(bytes.into());
            let json = serde_json::to_string(&text).unwrap();
            prop_assert_eq!(serde_json::from_str::<Text>(&json).unwrap(), text);
        }

        #[test]
        fn no_text_panics(bytes in prop::collection::vec(prop_oneof![Just(b'\\'), Just(b'x'), any::<u8>()], 0..12)) {
            let _ = unescape(&bytes);
            prop_assert!(shorten(&bytes, 5).chars().count() <= 5);
        }
    }

    #[test]
    fn what_is_not_an_escape_is_refused() {
        for bad in ["\\", "\\q", "\\x", "\\x1", "\\xgg", "\\x+1"] {
            assert!(unescape(bad.as_bytes()).is_err(), "{bad}");
        }
    }

    #[test]
    fn only_text_is_text() {
        for other in [
            "[\"paid\"]",
            "{\"base64\":[\"AQL/\"]}",
            "{\"base64\":\"AA==\",\"x\":1}",
            "{\"base64\":\"?\"}",
            "1",
            "null",
        ] {
            assert!(serde_json::from_str::<Text>(other).is_err(), "{other}");
        }
    }

    #[test]
    fn binary_is_readable() {
        assert_eq!(escape(b"a\tb\\\x00\xffz\xc3\xa9"), "a\\tb\\\\\\x00\\xffz\u{e9}");
        assert_eq!(serde_json::to_string(&Text(Bytes::from_static(b"\xff"))).unwrap(), r#"{"base64":"/w=="}"#);
    }
}
