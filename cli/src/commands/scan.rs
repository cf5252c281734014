//! `duet scan`: lists keys and values.

use duet_client::Client;
use duet_proto::limits;

use crate::{
    args::Scan,
    connection::open,
    entries::{Listing, crossing},
    failure::Failure,
    output::{Printer, say},
    text::escape,
};

/// Runs the command.
pub(super) async fn run(client: &Client, verb: &Scan, printer: Printer) -> Result<(), Failure> {
    let mut namespace = open(client, &verb.namespace, verb.local)?;
    if let Some(revision) = verb.at {
        namespace = namespace.at(revision);
    }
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
    if printer.json() {
        return printer.answer(&serde_json::json!({ "entries": rows, "more": more }), String::new);
    }
    printer.bytes(lines.as_bytes())?;
    if more {
        say(format!("there are more keys; only the first {} are shown (--limit)", verb.limit));
    }
    Ok(())
}
