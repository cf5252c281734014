//! `duet get`: reads a value of any type.

use std::io::{self, IsTerminal};

use duet_client::{Client, KeyRange, Kind, Value};

use super::typed::list;
use crate::{
    args::Get,
    entries::{Row, next_item},
    failure::Failure,
    output::{Printer, say},
    reading::{aged, missing, tell_age},
    text::{Text, escape},
};

/// Runs the command.
pub(super) async fn run(client: &Client, verb: &Get, printer: Printer) -> Result<(), Failure> {
    let namespace = verb.reading.open(client, &verb.namespace)?;
    let key = verb.escapes.bytes(&verb.key)?;
    let found = namespace.get(key.clone()).await?;
    tell_age(&namespace, printer);
    let row = match found {
        Some(Value { value, stamp }) => Row::new(key, Some(value), Some(stamp)),
        None => {
            let mut items = namespace.items(KeyRange::key(key.clone()));
            match next_item(&mut items).await? {
                Some(item) if item.element.kind == Kind::Counter => Row::item(item),
                Some(item) => {
                    return list(&namespace, item.element.kind, key, Some(item), items, u64::MAX, printer).await;
                }
                None => {
                    let (key, name) = (escape(&key), &verb.namespace);
                    return Err(missing(&namespace, format!("the key {key} does not exist in namespace {name}")));
                }
            }
        }
    };
    if printer.json() {
        return printer.answer(&aged(&namespace, &row), String::new);
    }
    let (stamp, Text(value)) = (row.version.unwrap_or_default(), row.value.or(row.counter).unwrap_or_default());
    let mut bytes = if verb.version { format!("{stamp}\t").into_bytes() } else { Vec::new() };
    if !verb.raw && io::stdout().is_terminal() && moves_cursor(&value) {
        say("the value has control characters, so it is shown with escapes; --raw prints it unchanged");
        bytes.extend(escape(&value).bytes());
    } else {
        bytes.extend_from_slice(&value);
    }
    if !verb.raw {
        bytes.push(b'\n');
    }
    printer.bytes(&bytes)
}

/// Returns whether a terminal would take a part of a value for a command.
fn moves_cursor(value: &[u8]) -> bool {
    String::from_utf8_lossy(value).replace("\r\n", "\n").contains(|c: char| c.is_control() && c != '\n' && c != '\t')
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_lines_and_tabs_reach_a_terminal() {
        let values = ["two\r\nlines\tand ü\n", "\x1b[2J", "hidden\rshown", "\u{9b}2J"];
        assert_eq!(values.map(|value| super::moves_cursor(value.as_bytes())), [false, true, true, true]);
    }
}
