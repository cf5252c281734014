//! `duet scan`: lists keys and values.

use std::collections::VecDeque;

use duet_cli_common::{
    entries::{Listing, Row, crossing},
    failure::Failure,
    output::{Printer, say},
    reading::{aged, tell_age},
};
use duet_client::Client;
use duet_proto::limits;
use duet_report::text::escape;

use crate::args::Scan;

/// Runs the command.
pub(super) async fn run(client: &Client, args: &Scan, printer: Printer) -> Result<(), Failure> {
    let namespace = args.reading.open(client, &args.namespace).await?;
    let wanted = if args.count || args.reverse { u64::MAX } else { args.limit.saturating_add(1) };
    let page = u32::try_from(wanted).unwrap_or(u32::MAX).min(limits::SCAN_ENTRIES);
    let mut entries = Listing::new(&namespace, args.range.resolve()?, page, args.keys_only || args.count);
    if args.count {
        let mut count = 0_u64;
        while next(&mut entries, args).await?.is_some() {
            count += 1;
        }
        tell_age(&namespace, printer);
        return printer.answer(&aged(&namespace, serde_json::json!({ "count": count })), || count.to_string());
    }
    // Members only scan forwards. One row beyond the limit tells that there are more.
    let mut last = VecDeque::new();
    while args.reverse
        && let Some(row) = next(&mut entries, args).await?
    {
        last.truncate(usize::try_from(args.limit).unwrap_or(usize::MAX));
        last.push_front(row);
    }
    let mut rows = Vec::new();
    let mut shown = 0;
    let mut more = false;
    let mut lines = String::new();
    while let Some(row) = if args.reverse { last.pop_front() } else { next(&mut entries, args).await? } {
        if shown == args.limit {
            more = true;
            break;
        }
        shown += 1;
        if printer.json() {
            rows.push(row);
            continue;
        }
        lines += &escape(&row.key.0);
        if !args.keys_only {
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
        say(format!("there are more keys; only the first {} are shown (--limit)", args.limit));
    }
    Ok(())
}

/// Returns the next row, and tells the user if the mode has changed before it.
async fn next(entries: &mut Listing, args: &Scan) -> Result<Option<Row>, Failure> {
    let row = entries.next().await?;
    if let Some(crossed) = entries.plain.crossed() {
        say(crossing(&args.namespace, &crossed));
    }
    Ok(row)
}
