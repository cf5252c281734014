//! Checks the disks of an eventual namespace's members at short intervals during a run.
//!
//! Only synced data counts, because a crash leaves nothing else. An acknowledgement before its
//! sync, or a frontier that was raised too early, is found at the next check, with or without a
//! crash.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use duet_engine_eventual::{Config, Replica};
use duet_proto::{Boot, Digest, Epoch, Hlc, NamespaceId, NodeId, Record, Stamp};
use duet_store::{Family, View, layout, memory::MemoryStore};
use parking_lot::{Mutex, MutexGuard};
use tokio::{task::JoinHandle, time::sleep};

use super::sessions::{TestedNamespace, parse_key, parse_value};
use crate::checker::{
    Key, Value,
    eventual::{Holding, Memory},
};

/// The time between two checks.
const PERIOD: Duration = Duration::from_millis(97);

/// The records on a disk, by key; a value of `None` is a tombstone.
pub(super) type Records = BTreeMap<Key, (Stamp, Option<Value>)>;

/// The disks of a run, also those of nodes that are down.
#[derive(Clone, Default)]
pub struct Disks(Arc<Mutex<BTreeMap<NodeId, Arc<MemoryStore>>>>);

impl Disks {
    /// Sets the disk of a node.
    pub(super) fn put(&self, node: NodeId, disk: Arc<MemoryStore>) {
        self.lock().insert(node, disk);
    }

    /// Returns the records of a namespace on each disk, in any mode, synced or not.
    ///
    /// # Errors
    /// If a record cannot be read.
    pub(super) fn records(&self, id: NamespaceId) -> Result<BTreeMap<NodeId, Records>, String> {
        let disks = self.lock().clone();
        let mut all = BTreeMap::new();
        for (node, disk) in disks {
            let mut records = BTreeMap::new();
            for (key, record) in rows(&*disk, id).map_err(|what| format!("{id} on node {node}: {what}"))? {
                // The other keys belong to other kinds of clients.
                if !key.starts_with(b"key-") {
                    continue;
                }
                let value = record.live().map(|value| parse_value(value)).transpose()?;
                records.insert(parse_key(&key)?, (record.stamp, value));
            }
            all.insert(node, records);
        }
        Ok(all)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Arc<MemoryStore>>> {
        self.0.lock()
    }

    /// Returns the durable state of every member that has the namespace already.
    ///
    /// # Errors
    /// If the state of one member contradicts itself.
    pub(super) fn holdings(&self, space: &TestedNamespace) -> Result<BTreeMap<NodeId, Holding>, String> {
        let disks = self.lock().clone();
        let mut holdings = BTreeMap::new();
        for (node, disk) in disks {
            let held = holding(&*disk.durable(), node, space.id, space.epoch);
            if let Some(held) = held.map_err(|what| format!("{} on node {node}: {what}", space.name))? {
                holdings.insert(node, held);
            }
        }
        Ok(holdings)
    }
}

/// Reads the state of a namespace from a disk, and checks its digest, counts and index.
fn holding(view: &dyn View, node: NodeId, id: NamespaceId, epoch: Epoch) -> Result<Option<Holding>, String> {
    let config = Config::new(node, Boot::default());
    let Some(replica) = Replica::open(config, id, epoch, view).map_err(|e| e.to_string())? else { return Ok(None) };
    let status = replica.status();
    let (mut digest, mut keys, mut tombstones) = (Digest::EMPTY, 0, 0);
    let (mut records, mut listed) = (BTreeMap::new(), BTreeSet::new());
    for (key, record) in rows(view, id)? {
        digest.replace(&key, None, Some(&record));
        let value = record.body.value().map(|value| parse_value(value)).transpose()?;
        *if value.is_some() { &mut keys } else { &mut tombstones } += 1;
        records.insert(parse_key(&key)?, (record.stamp, value));
        // The records of earlier epochs are in no index.
        if record.stamp.epoch == epoch {
            listed.insert((record.stamp, key));
        }
    }
    let told = (status.summary.digest, status.summary.keys, status.summary.tombstones);
    if told != (digest, keys, tombstones) {
        return Err(format!(
            "its digest and counts are {told:?}, but those of its records are {:?}",
            (digest, keys, tombstones)
        ));
    }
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

fn rows(view: &dyn View, id: NamespaceId) -> Result<Vec<(Bytes, Record)>, String> {
    let (from, to) = layout::prefix_range(layout::namespace_prefix(id));
    let rows = view.scan(Family::Data, &from, Some(&to)).map_err(|e| e.to_string())?;
    rows.map(|row| {
        let (place, value) = row.map_err(|e| e.to_string())?;
        let (_, key) = layout::split_data_key(&place).map_err(|e| e.to_string())?;
        let record = Record::decode(&key, value).map_err(|e| e.to_string())?;
        Ok((key, record))
    })
    .collect()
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

/// A task that checks the disks until it is stopped.
pub(super) struct Auditor {
    task: JoinHandle<Result<(), String>>,
    stop: Arc<Mutex<bool>>,
}

impl Auditor {
    /// Starts the task.
    pub(super) fn start(disks: Disks, spaces: Vec<Arc<TestedNamespace>>) -> Auditor {
        let stop = Arc::new(Mutex::new(false));
        let stopped = stop.clone();
        let task = tokio::spawn(async move {
            let mut memories = BTreeMap::new();
            loop {
                spaces.iter().try_for_each(|space| look(&disks, space, &mut memories))?;
                if *stopped.lock() {
                    return Ok(());
                }
                sleep(PERIOD).await;
            }
        });
        Auditor { task, stop }
    }

    /// Checks the disks once more, and stops.
    ///
    /// # Errors
    /// The first violation that it has found.
    pub(super) async fn finish(self) -> Result<(), String> {
        *self.stop.lock() = true;
        self.task.await.map_err(|error| format!("the auditor ended badly: {error}"))?
    }
}

/// Checks all disks once.
fn look(
    disks: &Disks,
    space: &TestedNamespace,
    memories: &mut BTreeMap<(NamespaceId, NodeId), Memory>,
) -> Result<(), String> {
    let holdings = disks.holdings(space)?;
    let mut journal = space.journal();
    for (node, holding) in &holdings {
        let at = |what: String| format!("{} on node {node}: {what}", space.name);
        for (key, (stamp, value)) in &holding.records {
            journal.note(*stamp, *key, *value).map_err(at)?;
        }
        memories.entry((space.id, *node)).or_default().look(holding).map_err(at)?;
    }
    for (node, holding) in &holdings {
        let found = journal.claims_hold(holding).and_then(|()| journal.origin_keeps(*node, holding));
        found.map_err(|what| format!("{} on node {node}: {what}", space.name))?;
    }
    journal.copies_hold(space.copies, &holdings).map_err(|what| format!("{}: {what}", space.name))
}
