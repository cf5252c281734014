//! `duet audit`: shows, follows and verifies the audit log of the cluster, or files of recorded requests.

use std::{
    fs::File,
    io::{BufRead, BufReader, Read},
    os::unix::fs::MetadataExt,
    path::Path,
    time::Duration,
};

use duet_client::Client;
use duet_command::{
    failure::{Exit, Failure, about},
    output::{Printer, count, moment, say},
};
use duet_proto::{
    Class,
    audit::{AuditEvent, Chain},
};
use duet_report::audit::is_step_of_node;
use serde_json::json;
use tokio::time::sleep;

use crate::args::Audit;

/// The entries that are shown by default.
const LAST: u64 = 100;
/// The pause between two looks for new entries.
const LOOK: Duration = Duration::from_millis(300);
/// No line of a log is longer, in bytes.
const LINE_BYTES: u64 = 32 << 20;

/// Takes the lines of a log in order.
struct Reader<'a> {
    args: &'a Audit,
    printer: Printer,
    first: Option<u64>,
    end: Chain,
    /// The first entry that does not follow the one before.
    broken: Option<String>,
    /// Whether the reader of the output has left.
    closed: bool,
}

impl Reader<'_> {
    fn new(args: &Audit, printer: Printer) -> Reader<'_> {
        Reader { args, printer, first: None, end: Chain::default(), broken: None, closed: false }
    }

    /// Takes a line. `place` names it in messages.
    fn take(&mut self, line: &[u8], place: impl Fn() -> String) -> Result<(), Failure> {
        let Some((before, event)) = Chain::before(line).zip(serde_json::from_slice::<AuditEvent>(line).ok()) else {
            let why = format!("{} is not an entry of an audit log", place());
            self.broken.get_or_insert(why.clone());
            return if self.args.verify { Ok(()) } else { Err(Failure::failed(why)) };
        };
        let number = before.number + 1;
        if self.args.from.is_some_and(|from| number < from) {
            return Ok(());
        }
        if (self.first.is_some() || number == 1) && before != self.end {
            let why = match before.number == self.end.number {
                true => format!(
                    "entry {number} does not have the hash of entry {}: one of them was changed",
                    before.number
                ),
                false => format!("entry {number} follows entry {}", self.end.number),
            };
            if !self.args.verify {
                say(format!("warning: {why}"));
            }
            self.broken.get_or_insert(why);
        }
        self.first = self.first.or(Some(number));
        self.end = Chain::after(number, line);
        let Audit { namespace, user, verify, all, .. } = self.args;
        if !verify
            && (*all || user.is_some() || self.printer.json() || !is_step_of_node(&event))
            && (namespace.is_none() || *namespace == event.namespace)
            && (user.is_none() || *user == event.user)
        {
            let text = if self.printer.json() { [line, b"\n"].concat() } else { render(number, &event).into_bytes() };
            self.closed |= !self.printer.more(&text)?;
        }
        Ok(())
    }

    fn finish(self) -> Result<Exit, Failure> {
        if !self.args.verify {
            return Ok(Exit::Done);
        }
        let first = self.first;
        let last = self.end.number;
        let hash = self.end.hex();
        let document = json!({ "verified": self.broken.is_none(), "why": self.broken, "first": first, "last": last, "hash": hash });
        self.printer.answer(&document, || match (&self.broken, first) {
            (Some(why), _) => format!("✗ {why}"),
            (None, None) => "the log has no entries".into(),
            (None, Some(first)) => {
                format!("entries {} to {} form a chain; the last one has the hash {hash}", count(first), count(last))
            }
        })?;
        Ok(if self.broken.is_none() { Exit::Done } else { Exit::Unhealthy })
    }
}

/// Returns whether the keys of an entry are those of a request for data. Other entries name rows of the catalog.
fn has_keys_of_data(event: &AuditEvent) -> bool {
    ["get", "scan", "put", "delete", "txn", "write", "read", "watch"].contains(&&*event.action)
}

/// Returns an entry as one line for people.
fn render(number: u64, event: &AuditEvent) -> String {
    let AuditEvent { time_ms, user, address, namespace, action, key, range_end, more_keys, outcome, detail, .. } =
        event;
    let mut what = action.clone();
    // The detail of a change or a refusal says more than the key.
    match (detail, key.as_ref().filter(|_| has_keys_of_data(event))) {
        (Some(detail), _) => what += &format!(": {detail}"),
        (None, Some(key)) => {
            what += &format!(" {key}{}", range_end.as_ref().map_or(String::new(), |end| format!("..{end}")));
            what += &if more_keys.is_empty() { String::new() } else { format!(" and {} more", more_keys.len()) };
        }
        (None, None) => {}
    }
    what += &event.count.map_or(String::new(), |times| format!(" ({} times)", count(times)));
    let [user, address, namespace] =
        [user.as_deref(), address.as_deref(), namespace.as_ref().map(|name| name.as_str())]
            .map(|cell| cell.unwrap_or("–"));
    let line = format!(
        "{number:>6}  {}  {user:<12}  {address:<21}  {namespace:<12}  {outcome:<17}  {what}",
        moment(*time_ms)
    );
    // Keys and names come from clients, and must not move the terminal's cursor.
    line.chars()
        .map(|c| if c.is_control() { duet_report::text::escape(c.to_string().as_bytes()) } else { c.to_string() })
        .chain(["\n".into()])
        .collect()
}

/// Runs the command for the log in the catalog.
pub(super) async fn of_cluster(client: &Client, args: &Audit, printer: Printer) -> Result<Exit, Failure> {
    let admin = client.admin();
    let mut reader = Reader::new(args, printer);
    let end = admin.audit_end().await?;
    let is_whole = args.verify || args.namespace.is_some() || args.user.is_some();
    let mut next = args.from.unwrap_or(if is_whole { 0 } else { end.number.saturating_sub(LAST - 1) }).max(1);
    while !reader.closed && (args.follow || next <= end.number) {
        let lines = match admin.audit(next).await {
            Err(error) if args.follow && error.class() == Class::Retry => Vec::new(),
            lines => lines?,
        };
        if lines.is_empty() && !args.follow {
            break;
        }
        if lines.is_empty() {
            sleep(LOOK).await;
        }
        for line in lines {
            if args.follow || next <= end.number {
                reader.take(&line, || format!("entry {next}"))?;
                next = next.max(reader.end.number) + 1;
            }
        }
    }
    if reader.end != end && args.from.is_none_or(|from| from <= end.number) {
        reader.broken.get_or_insert(format!(
            "the log does not end with the hash that the catalog has for entry {}",
            end.number
        ));
    }
    reader.finish()
}

/// Runs the command for files.
pub(super) async fn of_files(args: &Audit, printer: Printer) -> Result<Exit, Failure> {
    let mut reader = Reader::new(args, printer);
    for (at, path) in args.files.iter().enumerate() {
        read_file(&mut reader, path, args.follow && at + 1 == args.files.len()).await?;
    }
    reader.finish()
}

async fn read_file(reader: &mut Reader<'_>, path: &Path, follow: bool) -> Result<(), Failure> {
    let open = || File::open(path).map(BufReader::new).map_err(about(path));
    let mut file = open()?;
    let mut line = Vec::new();
    let mut number = 0u64;
    let mut is_replaced = false;
    while !reader.closed {
        let room = LINE_BYTES.saturating_sub(line.len() as u64);
        let read = (&mut file).take(room).read_until(b'\n', &mut line).map_err(about(path))?;
        if line.ends_with(b"\n") || room == 0 || read == 0 && !follow && !line.is_empty() {
            number += 1;
            // An editor may have added a mark at the beginning, or other line ends.
            let text = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&line).trim_ascii();
            if !text.is_empty() {
                reader.take(text, || format!("{}, line {number},", path.display()))?;
            }
            line.clear();
        } else if read == 0 && !follow {
            break;
        } else if read == 0 && is_replaced {
            file = open()?;
            number = 0;
            is_replaced = false;
        } else if read == 0 {
            sleep(LOOK).await;
            // The node begins another file when this one is full. The rest of this one comes first.
            let inode = file.get_ref().metadata().map_err(about(path))?.ino();
            is_replaced = path.metadata().is_ok_and(|now| now.ino() != inode);
        }
        if room == 0 {
            break;
        }
    }
    Ok(())
}
