//! `duet recover --compare`: the writes that only a lost disk has. Both sides are read in the order of their keys.

use std::{collections::BTreeMap, path::Path};

use bytes::Bytes;
use duet_cli_common::{
    failure::Failure,
    output::{Printer, counted, moment, say},
};
use duet_client::Client;
use duet_proto::{
    NamespaceName, Record,
    row::{self, Count, Slot},
    snapshot::{Coverage, SavedNamespace},
};
use duet_report::text::{Text, escape};
use duet_snapshot::Frame;
use duet_transfer::snapshot::{Input, Source, Sources, records};
use serde::Serialize;

/// Runs the command.
pub(super) async fn run(client: &Client, file: &Path, printer: Printer) -> Result<(), Failure> {
    let (mut input, header) = Input::open(file)?;
    let cluster = client.topology().await?.cluster.clone();
    if header.cluster != cluster {
        return Err(Failure::failed(format!("the file is of cluster {}, but this is {cluster}", header.cluster)));
    }
    let all =
        BTreeMap::from_iter(client.admin().namespaces().await?.into_iter().map(|info| (info.name.clone(), info)));
    let mut sources = Sources::new(client, false, false);
    let mut compared = 0;
    let mut found = 0;
    while let Some(saved) = input.next_namespace()? {
        let source = match all.get(&saved.name) {
            Some(info) => Some(sources.open(info).await?),
            None => None,
        };
        let Some((recovered, source)) = source.and_then(|source| {
            Some((
                source.capture.recoveries.iter().find(|one| one.generation.is_lost(saved.source))?.coverage.clone(),
                source,
            ))
        }) else {
            say(format!(
                "{0} is not compared, because the cluster has no namespace of this name that has lost this node; \
                 to see it: duet snapshot restore FILE {0} --as NAME",
                saved.name
            ));
            continue;
        };
        let mut comparison = Comparison { saved, recovered, source, printer, found: &mut found };
        while let Frame::Block(block) = input.read()? {
            for (key, record) in records(&block)? {
                comparison.advance_to(Some((&key, &record))).await?;
            }
        }
        comparison.advance_to(None).await?;
        compared += 1;
    }
    if compared == 0 {
        return Err(Failure::not_found(
            "no namespace was compared; the file must be the dump of a node that a recovery has given up",
        ));
    }
    say(format!(
        "the survivors did not have {}, in {}",
        counted(found, "write"),
        counted(compared, "compared namespace")
    ));
    Ok(())
}

fn content(record: &Record) -> Option<(&Bytes, Option<u64>)> {
    Some((record.live()?, record.deadline()))
}

/// The comparison of one namespace.
struct Comparison<'a> {
    saved: SavedNamespace,
    /// The writes that the survivors had.
    recovered: Coverage,
    source: Source,
    printer: Printer,
    found: &'a mut u64,
}

impl Comparison<'_> {
    /// Compares up to the next record of the disk, or to the end.
    async fn advance_to(&mut self, next: Option<(&Bytes, &Record)>) -> Result<(), Failure> {
        loop {
            let present = self.source.upcoming().await?;
            let Some((key, record)) = present.pop_front_if(|(key, _)| next.is_none_or(|(next, _)| *key < *next))
            else {
                break;
            };
            // The disk has had this value, and has no trace of it any more.
            if record.live().is_some()
                && self.recovered.includes(record.stamp)
                && self.saved.coverage.includes(record.stamp)
            {
                self.print(&key, None, Some(&record))?;
            }
        }
        let Some((key, record)) = next else { return Ok(()) };
        let present =
            self.source.upcoming().await?.pop_front_if(|(present, _)| present == key).map(|(_, present)| present);
        if !self.recovered.includes(record.stamp) && present.as_ref().and_then(content) != content(record) {
            self.print(key, Some(record), present.as_ref())?;
        }
        Ok(())
    }

    fn print(&mut self, key: &Bytes, lost: Option<&Record>, present: Option<&Record>) -> Result<(), Failure> {
        // Receipts and markers are no data of users.
        if row::owner(key).is_empty() {
            return Ok(());
        }
        *self.found += 1;
        let value = lost.and_then(Record::live).cloned();
        let (kind, element, value) = match row::Row::parse(key) {
            None => ("value".into(), None, value),
            Some(row::Row::Life(_)) => ("ttl".into(), None, value.map(|_| Bytes::new())),
            Some(row::Row::Part(element, part)) => {
                let sum = |record: Option<&Record>| record.and_then(Count::of).map(|count| count.sum);
                let value = match part.slot {
                    Slot::Value => value,
                    Slot::Sum => {
                        sum(lost).map(|lost| format!("{:+}", lost.saturating_sub(sum(present).unwrap_or(0))).into())
                    }
                    Slot::Removed | Slot::Reversal => None,
                };
                (element.kind.to_string(), Some(element.name).filter(|name| !name.is_empty()), value)
            }
        };
        let write = LostWrite {
            namespace: &self.saved.name,
            key: Text(row::owner(key).into_owned().into()),
            kind,
            element: element.map(Text),
            value: value.map(Text),
            deadline_ms: lost.and_then(Record::deadline),
            version: lost.map(|lost| lost.stamp.to_string()),
            written_since: present.is_some_and(|present| !self.recovered.includes(present.stamp)),
        };
        self.printer.answer(&write, || write.render())
    }
}

#[derive(Serialize)]
struct LostWrite<'a> {
    namespace: &'a NamespaceName,
    key: Text,
    #[serde(rename = "type")]
    kind: String,
    element: Option<Text>,
    /// `None` for a delete. Additions to an eventual counter have a sign.
    value: Option<Text>,
    deadline_ms: Option<u64>,
    version: Option<String>,
    /// Whether the cluster has written the key after the recovery.
    written_since: bool,
}

impl LostWrite<'_> {
    fn render(&self) -> String {
        let change = if self.value.is_some() { "put" } else { "del" };
        let change = if self.kind == "value" { change.into() } else { format!("{change} {}", self.kind) };
        let cells = [Some(&self.key), self.element.as_ref(), self.value.as_ref()]
            .into_iter()
            .flatten()
            .map(|text| escape(&text.0));
        format!(
            "{}\t{change}\t{}{}",
            self.namespace,
            Vec::from_iter(cells.chain(self.deadline_ms.map(|ms| format!("(until {})", moment(ms))))).join("\t"),
            if self.written_since { "\t(written again since)" } else { "" }
        )
    }
}
