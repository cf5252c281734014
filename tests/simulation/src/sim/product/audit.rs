//! Checks the disks of a namespace that stays eventual and keeps its members, at short intervals during a run.
//!
//! Only synced data counts, because a crash leaves nothing else. An acknowledgement before its
//! sync, or a frontier that was raised too early, is found at the next check, with or without a
//! crash.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use duet_engine_eventual::{Config, Replica};
use duet_kit::checker::eventual::{Holding, Memory};
use duet_proto::{Boot, Digest, Epoch, Hlc, NamespaceId, NodeId, Stamp};
use duet_store::{Family, View, layout};
use tokio::{task::JoinHandle, time::sleep};

use super::plain::SwitchedSpace;
use crate::sim::{
    disks::{Disks, rows, shared},
    until,
};

/// The time between two checks.
const PERIOD: Duration = Duration::from_millis(97);

/// Returns the durable state of every member that has the namespace already.
fn holdings(disks: &Disks, space: &SwitchedSpace) -> Result<BTreeMap<NodeId, Holding>, String> {
    let mut holdings = BTreeMap::new();
    for (node, disk) in disks.all() {
        let held = holding(&*disk.durable(), node, space.id, space.now().0);
        holdings
            .extend(held.map_err(|what| format!("{} on node {node}: {what}", space.name))?.map(|held| (node, held)));
    }
    Ok(holdings)
}

/// Reads the state of a namespace from a disk, and checks its digest, counts and index.
fn holding(view: &dyn View, node: NodeId, id: NamespaceId, epoch: Epoch) -> Result<Option<Holding>, String> {
    let config = Config::new(node, Boot::default());
    let Some(replica) = Replica::open(config, id, epoch, view).map_err(|e| e.to_string())? else { return Ok(None) };
    let status = replica.status();
    let (mut digest, mut keys, mut tombstones) = (Digest::EMPTY, 0, 0);
    let rows = rows(view, id)?;
    for (key, record) in &rows {
        digest.replace(key, None, Some(record));
        *if record.body.value().is_some() { &mut keys } else { &mut tombstones } += 1;
    }
    let (told, found) =
        ((status.summary.digest, status.summary.keys, status.summary.tombstones), (digest, keys, tombstones));
    if told != found {
        return Err(format!("its digest and counts are {told:?}, but those of its records are {found:?}"));
    }
    let records = shared(&rows)?;
    let mut listed = BTreeSet::from_iter(rows.into_iter().map(|(key, record)| (record.stamp, key)));
    let mut index = index(view, id, epoch)?;
    // Records that every member has need no row in the index. Rows of superseded records may
    // remain.
    let lists = |(stamp, _): &(Stamp, Bytes)| !replica.trimmed().includes(*stamp);
    listed.retain(lists);
    index.retain(lists);
    if listed != index {
        return Err("its index does not match its records".into());
    }
    Ok(Some(Holding { frontier: status.frontier.iter().collect::<BTreeMap<NodeId, Hlc>>(), records }))
}

fn index(view: &dyn View, id: NamespaceId, epoch: Epoch) -> Result<BTreeSet<(Stamp, Bytes)>, String> {
    let (from, to) = layout::prefix_range(layout::group_prefix(id, epoch));
    let rows = view.scan(Family::Origin, &from, Some(&to)).map_err(|e| e.to_string())?;
    rows.map(|row| {
        let (row, key) = row.map_err(|e| e.to_string())?;
        let (_, epoch, node, hlc) = layout::split_origin_key(&row).map_err(|e| e.to_string())?;
        Ok((Stamp { epoch, hlc, node }, key))
    })
    .collect()
}

/// A task that checks the disks of a namespace until it is stopped.
pub(super) struct Auditor {
    disks: Disks,
    space: Arc<SwitchedSpace>,
    task: JoinHandle<Result<(), String>>,
    stop: Arc<AtomicBool>,
}

impl Auditor {
    pub(super) fn start(disks: Disks, space: Arc<SwitchedSpace>) -> Auditor {
        let stop = Arc::new(AtomicBool::new(false));
        let (checked, of, stopped) = (disks.clone(), space.clone(), stop.clone());
        let task = tokio::spawn(async move {
            let mut memories = BTreeMap::new();
            loop {
                look(&checked, &of, &mut memories)?;
                if stopped.load(Ordering::Relaxed) {
                    return Ok(());
                }
                sleep(PERIOD).await;
            }
        });
        Auditor { disks, space, task, stop }
    }

    /// Checks the disks once more, and waits until all members claim the same writes.
    pub(super) async fn finish(self) -> Result<(), String> {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await.map_err(|error| format!("the auditor ended badly: {error}"))??;
        until(async || {
            let all = Vec::from_iter(holdings(&self.disks, &self.space)?.into_values());
            let is_claimed = all.iter().all(|held| held.records.values().all(|(stamp, _)| held.claims(*stamp)));
            let are_equal = all.windows(2).all(|pair| pair[0].frontier == pair[1].frontier);
            (is_claimed && are_equal)
                .then_some(())
                .ok_or_else(|| format!("{} does not converge: {all:?}", self.space.name))
        })
        .await
    }
}

/// Checks all disks once.
fn look(disks: &Disks, space: &SwitchedSpace, memories: &mut BTreeMap<NodeId, Memory>) -> Result<(), String> {
    let (holdings, mut chronicle) = (holdings(disks, space)?, space.chronicle());
    for (node, holding) in &holdings {
        let at = |what: String| format!("{} on node {node}: {what}", space.name);
        for (key, (stamp, value)) in &holding.records {
            chronicle.found(*key, *stamp, *value).map_err(at)?;
        }
        memories.entry(*node).or_default().look(holding).map_err(at)?;
    }
    let journal = chronicle.journal();
    for (node, holding) in &holdings {
        let found = journal.claims_hold(holding).and_then(|()| journal.origin_keeps(*node, holding));
        found.map_err(|what| format!("{} on node {node}: {what}", space.name))?;
    }
    journal.copies_hold(space.copies, &holdings).map_err(|what| format!("{}: {what}", space.name))
}
