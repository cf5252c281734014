//! `duet scan`: lists keys and values.

use duet_client::Client;
use duet_proto::limits;

use crate::{
    args::Scan,
    entries::{Listing, crossing},
    failure::Failure,
    output::{Printer, say},
    reading::{aged, tell_age},
    text::escape,
};

/// Runs the command.
pub(super) async fn run(client: &Client, verb: &Scan, printer: Printer) -> Result<(), Failure> {
    let namespace = verb.reading.open(client, &verb.namespace)?;
    let page = u32::try_from(verb.limit.saturating_add(1)).unwrap_or(u32::MAX).min(limits::SCAN_ENTRIES);
    let mut entries = Listing::new(&namespace, verb.range.resolve()?, page, verb.keys_only);
    let (mut rows, mut shown, mut more) = (Vec::new(), 0, false);
    let mut lines = String::new();
    while let Some(row) = entries.next().await? {
        if let Some(crossed) = entries.plain.crossed() {
            say(crossing(&verb.namespace, &crossed));
        }
        if shown == verb.limit {
            more = true;
            break;
        }
        shown += 1;
        if printer.json() {
            rows.push(row);
            continue;
        }
        lines += &escape(&row.key.0);
        if !verb.keys_only {
            lines.push('\t');
            lines += &row.cells().next().or_else(|| row.kind.map(|kind| format!("({kind})"))).unwrap_or_default();
        }
        lines.push('\n');
        if lines.len() > 1 << 16 {
            if !printer.more(lines.as_bytes())? {
                return Ok(());
            }
            lines.clear();
        }
    }
    tell_age(&namespace, printer);
    if printer.json() {
        return printer.answer(&aged(&namespace, serde_json::json!({ "entries": rows, "more": more })), String::new);
    }
    printer.bytes(lines.as_bytes())?;
    if more {
        say(format!("there are more keys; only the first {} are shown (--limit)", verb.limit));
    }
    Ok(())
}
