//! A conflict in words.

use duet_proto::{Conflict, ConflictCause, ConflictWrite, readable::moment};

use crate::text::{escape, shorten};

/// The most characters of a value in the text. JSON has the whole value.
const WIDTH: usize = 60;

/// Returns three lines about a conflict.
pub fn describe(Conflict { id, key, cause, loser, winner, .. }: &Conflict) -> String {
    let line = |fate: &str, write: &ConflictWrite| {
        format!("  {fate:4}  {}  node {}  {}\n", moment(write.stamp.hlc.millis()), write.node(), content(write))
    };
    let (lost, won) = if *cause == ConflictCause::TwoTypes { ("kept", "kept") } else { ("lost", "won") };
    format!("{id}  {}  ({cause})\n{}{}", escape(key), line(lost, loser), line(won, winner))
}

/// Returns the value of a write in a few words.
pub fn content(write: &ConflictWrite) -> String {
    let Some(value) = &write.value else { return "deleted".into() };
    let quote = |text: &[u8]| format!("\"{}\"", shorten(text, WIDTH));
    match &write.element {
        None => quote(value),
        Some((kind, name)) => format!(
            "a {kind} with {}",
            Vec::from_iter([name, value].into_iter().filter(|part| !part.is_empty()).map(|part| quote(part)))
                .join(" = ")
        ),
    }
}
