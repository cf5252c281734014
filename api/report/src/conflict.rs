//! A conflict in words.

use duet_client::Namespace;
use duet_proto::{Conflict, ConflictCause, ConflictWrite, readable::moment};

use crate::text::{escape, shorten};

/// The most characters of a value in the text. JSON has the whole value.
const WIDTH: usize = 60;

/// Returns three lines about a conflict.
pub fn describe(namespace: &Namespace, Conflict { id, key, cause, loser, winner, .. }: &Conflict) -> String {
    let written = |write: &ConflictWrite| moment(namespace.written_ms(write.stamp));
    let line = |fate: &str, write: &ConflictWrite| {
        format!("  {fate:4}  {}  node {}  {}\n", written(write), write.node(), content(write))
    };
    let (first, second) = match cause {
        ConflictCause::TwoTypes => (line("kept", loser), line("kept", winner)),
        ConflictCause::Restore => (line("lost", loser), format!("  won   {}  the restore\n", written(winner))),
        _ => (line("lost", loser), line("won", winner)),
    };
    format!("{id}  {}  ({cause})\n{first}{second}", escape(key))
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
