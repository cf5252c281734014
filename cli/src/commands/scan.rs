//! `duet scan`: lists keys and values.

use duet_client::{Client, List};
use duet_command::{
    entries::{Listing, Row, crossing},
    failure::Failure,
    output::{Printer, say},
    reading::{aged, tell_age},
};
use duet_proto::limits;
use duet_report::text::escape;

use crate::args::Scan;

/// Runs the command.
pub(super) async fn run(client: &Client, args: &Scan, printer: Printer) -> Result<(), Failure> {
    let namespace = args.with_deferred.open(&args.reading, client, &args.namespace).await?;
    let range = args.range.resolve()?;
    let list = namespace.list(range.clone()).with_types();
    if args.count {
        let count = list.total().await?;
        tell_age(&namespace, printer);
        return printer.answer(&aged(&namespace, serde_json::json!({ "count": count })), || count.to_string());
    }

    // One row beyond the limit tells that there are more.
    let wanted = args.limit.saturating_add(1);
    let mut source = if args.reverse {
        let list = if args.keys_only { list.keys_only() } else { list };
        Source::Backwards(list.reverse().limit(wanted).into())
    } else {
        let page = u32::try_from(wanted).unwrap_or(u32::MAX).min(limits::SCAN_ENTRIES);
        Source::Forwards(Listing::new(&namespace, range, page, args.keys_only).into())
    };

    let mut rows = Vec::new();
    let mut shown = 0;
    let mut more = false;
    let mut lines = String::new();
    while let Some(row) = source.next(args).await? {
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

enum Source {
    Forwards(Box<Listing>),
    Backwards(Box<List>),
}

impl Source {
    /// Returns the next row, and tells the user if the mode has changed before it.
    async fn next(&mut self, args: &Scan) -> Result<Option<Row>, Failure> {
        let (row, crossed) = match self {
            Source::Forwards(listing) => (listing.next().await?, listing.plain.crossed()),
            Source::Backwards(list) => {
                let line = list.next().await.transpose()?;
                (line.map(|line| Row::listed(line, !args.keys_only)), list.crossed())
            }
        };
        if let Some(crossed) = crossed {
            say(crossing(&args.namespace, &crossed));
        }
        Ok(row)
    }
}
