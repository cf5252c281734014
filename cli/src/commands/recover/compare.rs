//! `duet recover --compare`: the writes that only a lost disk has. Both sides are read in the order of their keys.

use std::{collections::BTreeMap, path::Path};

use bytes::Bytes;
use duet_client::Client;
use duet_command::{
    failure::Failure,
    output::{Printer, counted, say},
};
use duet_proto::{
    NodeId, Record,
    deferred::{Mark, OutboxPage},
    row::is_bookkeeping,
    snapshot::{Capture, Coverage, SavedNamespace},
};
use duet_snapshot::Frame;
use duet_transfer::snapshot::{Input, Source, Sources, records};

use super::lost_writes::{LostWrite, LostWrites};
use crate::commands::deferred;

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
    let mut missing = 0;
    let mut found = 0;
    let mut outboxes = BTreeMap::<_, Vec<_>>::new();
    let mut marks = BTreeMap::new();
    loop {
        let saved = match input.read()? {
            Frame::Begin(saved) => saved,
            Frame::Deferred(name, page) => {
                outboxes.entry(name).or_default().extend(OutboxPage::from(*page).writes);
                continue;
            }
            Frame::Finish => break,
            _ => continue,
        };
        let Some(info) = all.get(&saved.name) else {
            say(format!(
                "{0} is not compared, because the cluster has no namespace of this name; to see it: duet snapshot restore FILE {0}",
                saved.name
            ));
            missing += 1;
            continue;
        };

        let source = sources.open(info).await?;
        let shared = shared_writes(&saved, &source.capture);
        let lost = LostWrites::new(&saved.name, &saved.coverage, &shared);
        let (count, mark) = compare(&mut input, source, lost, saved.source, printer).await?;
        marks.insert(saved.name.clone(), mark);
        found += count;
        compared += 1;
    }
    for (name, writes) in &outboxes {
        found += writes.len() as u64;
        let is_decided = |number| marks.get(name).is_some_and(|mark| number <= *mark);
        writes
            .iter()
            .try_for_each(|write| deferred::print_lost(name, write, is_decided(write.ticket.number), printer))?;
    }
    say(match compared {
        0 => "no namespace was compared".into(),
        _ => format!(
            "the survivors did not have {}, in {}",
            counted(found, "write"),
            counted(compared, "compared namespace")
        ),
    });
    if missing > 0 {
        let why = format!(
            "the list is incomplete, because the cluster lacks {} of the file",
            counted(missing, "namespace")
        );
        return Err(Failure::incomplete(why));
    }
    Ok(())
}

/// Returns the writes that the cluster has had for certain, so that a difference there is a later change.
fn shared_writes(on_disk: &SavedNamespace, present: &Capture) -> Coverage {
    match present.recoveries.iter().find(|one| one.generation.is_lost(on_disk.source)) {
        Some(recovery) => recovery.coverage.clone(),
        // The only member may have a clone, whose versions look like those of the original. So do those of an outvoted disk.
        None if on_disk.settings.replication.members == 1 || on_disk.covers.is_empty() => Coverage::default(),
        None => present.saved.coverage.clone(),
    }
}

/// Lists the lost writes of one namespace. Returns their number, and the last ticket of `node` that the cluster has decided.
async fn compare(
    input: &mut Input,
    mut source: Source,
    mut lost: LostWrites<'_>,
    node: NodeId,
    printer: Printer,
) -> Result<(u64, u64), Failure> {
    let mut found = 0;
    let mut mark = 0;
    let mut print = |writes: Vec<LostWrite<'_>>| {
        found += writes.len() as u64;
        writes.iter().try_for_each(|write| printer.answer(write, || write.render()))
    };
    let mut add = |key: &Bytes, on_disk: Option<&_>, present: Option<&Record>| {
        if Mark::is_of(key, node) {
            mark = Mark::of(present.and_then(Record::live)).map_or(mark, |found| found.number.max(mark));
        }
        if is_bookkeeping(key) { Vec::new() } else { lost.add(key, on_disk, present) }
    };
    while let Frame::Block(block) = input.read()? {
        for (key, on_disk) in records(&block)? {
            while let Some((earlier, present)) = source.upcoming().await?.pop_front_if(|(other, _)| *other < key) {
                print(add(&earlier, None, Some(&present)))?;
            }
            let present = source.upcoming().await?.pop_front_if(|(other, _)| *other == key);
            print(add(&key, Some(&on_disk), present.as_ref().map(|(_, record)| record)))?;
        }
    }
    while let Some((key, present)) = source.upcoming().await?.pop_front() {
        print(add(&key, None, Some(&present)))?;
    }
    print(lost.end_element())?;
    Ok((found, mark))
}
