//! `duet watch`: prints the changes of a namespace as they happen.

use std::{fs, io, path::Path};

use duet_client::{Cleared, Client, ElementChange, Event, KeyChange, KeyRange, WatchCursor};
use duet_command::{
    connection::open,
    entries::Row,
    failure::{Failure, about},
    files::{quoted, replace},
    output::{Printer, say},
    signals::Stop,
};
use duet_report::text::{Text, escape};
use serde::Serialize;

use crate::args::Watch;

/// One event as a line of JSON.
#[derive(Serialize)]
struct EventJson {
    event: &'static str,
    #[serde(flatten)]
    row: Option<Row>,
    #[serde(skip_serializing_if = "Option::is_none")]
    previous: Option<Text>,
    #[serde(skip_serializing_if = "Option::is_none")]
    revision: Option<u64>,
    /// The position after the event, if nothing else has arrived with it.
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<WatchCursor>,
}

impl EventJson {
    fn new(event: Event) -> EventJson {
        let plain = |event| EventJson { event, row: None, previous: None, revision: None, cursor: None };
        let counted = |revision: u64| Some(revision).filter(|revision| *revision > 0);
        match event {
            Event::Present(entry) => {
                let row = Row::new(entry.key, Some(entry.value), Some(entry.stamp));
                EventJson { row: Some(row), ..plain("present") }
            }
            Event::Changed(KeyChange { key, stamp, value, expired, previous, revision, .. }) => {
                let event = match value {
                    Some(_) => "put",
                    None if expired => "expired",
                    None => "deleted",
                };
                let row = Row::new(key, value, Some(stamp));
                EventJson {
                    row: Some(row),
                    previous: previous.map(Text),
                    revision: counted(revision),
                    ..plain(event)
                }
            }
            Event::PresentItem(item) => EventJson { row: Some(Row::item(item)), ..plain("element") },
            Event::ElementChanged(ElementChange { element, value, stamp, revision, .. }) => {
                let event = plain(if value.is_some() { "element" } else { "removed" });
                EventJson {
                    row: Some(Row::element(element, value, Some(stamp))),
                    revision: counted(revision),
                    ..event
                }
            }
            Event::Cleared(Cleared { key, revision, .. }) => {
                EventJson { row: Some(Row::new(key, None, None)), revision: counted(revision), ..plain("cleared") }
            }
            Event::Complete => plain("complete"),
            Event::Restarted => plain("restarted"),
            _ => plain("progress"),
        }
    }

    /// Returns the event as text: its name, the key, the type and the name of an element, and the value, separated by tabs.
    fn text(&self) -> String {
        let mut cells = vec![self.event.to_owned()];
        if let Some(row) = &self.row {
            cells.push(escape(&row.key.0));
            cells.extend(row.kind.map(|kind| kind.to_string()).into_iter().chain(row.cells()));
        }
        cells.join("\t")
    }
}

/// Runs the command.
pub(super) async fn run(client: &Client, args: &Watch, printer: Printer) -> Result<(), Failure> {
    let mut stop = Stop::new()?;
    let prefix = args.prefix.as_ref().map(|prefix| args.escapes.bytes(prefix)).transpose()?;
    let range = prefix.map_or_else(KeyRange::all, KeyRange::prefix);
    let namespace = open(client, &args.namespace, args.local)?;
    let namespace = if args.deferred { namespace.with_deferred() } else { namespace };
    let mut watch = namespace.watch(range).restarting();
    let saved = match &args.from {
        Some(cursor) => Some(cursor.clone()),
        None => args.state.as_deref().map(saved).transpose()?.flatten(),
    };
    if let Some(cursor) = saved {
        watch = watch.after(cursor);
    } else if args.snapshot {
        watch = watch.with_present();
    }
    if args.previous {
        watch = watch.with_previous();
    }
    if args.progress {
        watch = watch.with_progress();
    }
    let mut changes = watch.with_types().start().await?;
    // A run that is stopped before the first event has a position, too.
    let mut kept = changes.cursor();
    if let (Some(file), Some(cursor)) = (&args.state, &kept) {
        save(file, cursor)?;
    }
    let mut printed = 0;
    while args.events.is_none_or(|events| printed < events) {
        let event = tokio::select! {
            biased;
            () = stop.asked() => break,
            event = changes.next() => event,
        };
        let Some(event) = event.transpose()? else { break };
        let cursor = changes.cursor();
        let line = EventJson {
            cursor: cursor.clone().filter(|cursor| kept.as_ref() != Some(cursor)),
            ..EventJson::new(event)
        };
        let mut text = if printer.json() {
            serde_json::to_string(&line).map_err(|error| Failure::failed(error.to_string()))?
        } else {
            line.text()
        };
        text.push('\n');
        if !printer.more(text.as_bytes())? {
            return Ok(());
        }
        printed += 1;
        if let (Some(file), Some(cursor)) = (&args.state, &line.cursor) {
            save(file, cursor)?;
        }
        kept = cursor;
    }
    Ok(())
}

fn save(file: &Path, cursor: &WatchCursor) -> Result<(), Failure> {
    replace(file, format!("{cursor}\n").as_bytes())
}

/// Returns the position in a file, or `None` if the file does not exist.
fn saved(file: &Path) -> Result<Option<WatchCursor>, Failure> {
    let text = match fs::File::open(file).and_then(|file| duet_command::files::read_at_most(file, 1 << 20)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text.map_err(about(file))?,
    };
    let cursor = String::from_utf8_lossy(&text).parse().map_err(|_| {
        Failure::failed(format!("{} has no position of a watch; name another file with --state", quoted(file)))
    })?;
    say(format!("continuing after the events that {} has seen", quoted(file)));
    Ok(Some(cursor))
}
