//! `duet recover --compare`: the writes that only a lost disk has. Both sides are read in the order of their keys.

use std::{collections::BTreeMap, path::Path};

use bytes::Bytes;
use duet_client::Client;
use duet_command::{
    failure::Failure,
    output::{Printer, counted, say},
};
use duet_proto::row::is_bookkeeping;
use duet_snapshot::Frame;
use duet_transfer::snapshot::{Input, Source, Sources, records};

use super::lost_writes::{LostWrite, LostWrites};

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
        found +=
            compare(&mut input, source, LostWrites::new(&saved.name, &saved.coverage, &recovered), printer).await?;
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

/// Lists the lost writes of one namespace. Returns their number.
async fn compare(
    input: &mut Input,
    mut source: Source,
    mut lost: LostWrites<'_>,
    printer: Printer,
) -> Result<u64, Failure> {
    let mut found = 0;
    let mut print = |writes: Vec<LostWrite<'_>>| {
        found += writes.len() as u64;
        writes.iter().try_for_each(|write| printer.answer(write, || write.render()))
    };
    let mut add = |key: &Bytes, on_disk: Option<&_>, present: Option<&_>| {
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
    Ok(found)
}
