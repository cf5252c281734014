//! The replicas that this node keeps as of one moment, while a client saves them. A capture needs only the store, so it outlives
//! a switch, a move and a deletion.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use duet_engine_eventual::{Frontier, image as eventual};
use duet_engine_strong::machine::image::Image;
use duet_proto::{
    Boot, Consistency, Epoch, EpochId, Error, Mode, NamespaceName, NodeId, Token, frame, planted_bug,
    snapshot::Capture,
};
use duet_snapshot::block;
use duet_store::StoreError;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{
    Rescue,
    export::{Cursor, Export},
};
use crate::{
    catalog::{NamespaceRecord, View},
    cluster::{Cluster, engines},
    replicas::fallbacks,
    serve::held_states::{IDLE_LIMIT, flush},
};

/// The time for which an eventual replica waits for the writes of the other members.
const CATCH_UP: Duration = Duration::from_secs(2);
/// Beyond this number, the capture that was read longest ago ends.
const CAPTURES: usize = 64;

/// The open captures by number, each with the time of its last use.
#[derive(Default)]
pub(super) struct Captures {
    next: AtomicU64,
    open: Mutex<BTreeMap<u64, (Arc<Export>, Instant)>>,
}

impl Captures {
    pub(super) fn drop_idle(&self) {
        self.open.lock().retain(|_, (_, used)| used.elapsed() < IDLE_LIMIT);
    }

    fn add(&self, export: Export) -> u64 {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let mut open = self.open.lock();
        if open.len() >= CAPTURES
            && let Some((&oldest, _)) = open.iter().min_by_key(|(_, (_, used))| *used)
        {
            open.remove(&oldest);
        }
        open.insert(number, (export.into(), Instant::now()));
        number
    }

    fn get(&self, number: u64) -> Option<Arc<Export>> {
        self.open.lock().get_mut(&number).map(|(export, used)| {
            *used = Instant::now();
            export.clone()
        })
    }
}

/// Returns the frontier of this node's eventual replica.
pub(super) fn frontier(cluster: &Cluster, name: &NamespaceName) -> Result<Token, Error> {
    let view = cluster.view();
    let record = &view.namespace(name).ok_or_else(|| Error::NamespaceNotFound { name: name.clone() })?.record;
    let id = EpochId { namespace: record.id, epoch: record.epoch };
    let image = eventual::Image::read(&**cluster.strong.store(), id).map_err(|error| error.at(cluster.config.me))?;
    let frontier = image.ok_or_else(|| Error::NotHere { members: view.members(record) })?.frontier;
    Ok(Token { epoch: record.epoch, seen: frontier.iter().collect() })
}

/// Captures the local replica, once it has the writes that were acknowledged before.
pub(super) async fn open(
    rescue: &Rescue,
    name: &NamespaceName,
    (history, local): (bool, bool),
    frontiers: &[(NodeId, Token)],
    deadline: Instant,
) -> Result<Capture, Error> {
    let cluster = &*rescue.cluster;
    if local && let Some(capture) = open_fallback(rescue, name).map_err(|error| error.at(cluster.config.me))? {
        return Ok(capture);
    }
    let consistency = if local { Consistency::Local } else { Consistency::Linearizable };
    let epoch = flush(&rescue.serving, name, Epoch::default(), consistency, deadline).await?.epoch;
    let view = cluster.view();
    let me = cluster.config.me;
    let changing =
        || Error::Changing { namespace: name.clone(), why: "its replica on this node is being replaced".into() };
    let record = &*view.namespace(name).ok_or_else(changing)?.record;
    let frontiers = Vec::from_iter(
        frontiers
            .iter()
            .filter(|(_, token)| token.epoch == epoch)
            .map(|(node, token)| (*node, Frontier::from_iter(token.seen.iter().copied()))),
    );
    if record.mode == Mode::Eventual {
        let seen = Frontier::from_iter(frontiers.iter().flat_map(|(_, frontier)| frontier.iter())).iter().collect();
        // If the time does not suffice, the snapshot says whose writes it may lack.
        let _ = engines::await_seen(
            cluster,
            record,
            name,
            Some(Token { epoch, seen }),
            consistency,
            deadline.min(Instant::now() + CATCH_UP),
        )
        .await;
    }
    let store = cluster.strong.store().snapshot();
    let id = EpochId { namespace: record.id, epoch };
    let export = match record.mode {
        Mode::Strong => Image::applied(&*store, id, history).map(|image| Some(Export::strong(&store, id, image?))),
        Mode::Eventual => Export::eventual(&store, id),
    };
    // The next epoch changes the records in place, but only after the view has it.
    let is_current = cluster.view().by_id(record.id).is_some_and(|(_, now)| now.epoch == epoch);
    let export = export.map_err(|error| error.at(me))?.filter(|_| is_current).ok_or_else(changing)?;
    let is_covered = |node: &NodeId| {
        *node == me
            || export
                .frontier
                .as_ref()
                .map_or(!local, |own| frontiers.iter().any(|(of, theirs)| of == node && own.covers(theirs)))
    };
    let covers = record.members.iter().copied().filter(is_covered).collect();
    Ok(capture(rescue, &view, (name, record), export, covers))
}

/// Captures the fallback copy, if this node has no newer data.
fn open_fallback(rescue: &Rescue, name: &NamespaceName) -> Result<Option<Capture>, StoreError> {
    let cluster = &*rescue.cluster;
    let view = cluster.view();
    let Some(record) = view.namespace(name).map(|entry| &*entry.record) else { return Ok(None) };
    if fallbacks::is_complete(cluster, record)? {
        return Ok(None);
    }
    let export = Export::of_fallback(&cluster.strong.store().snapshot(), name, record)?;
    Ok(export.map(|export| capture(rescue, &view, (name, record), export, Vec::new())))
}

/// Keeps an export for its reader. It has all writes of the members in `covers`.
fn capture(
    rescue: &Rescue,
    view: &View,
    (name, record): (&NamespaceName, &NamespaceRecord),
    export: Export,
    covers: Vec<NodeId>,
) -> Capture {
    let cluster = &*rescue.cluster;
    Capture {
        saved: export.describe(view, (name, record), cluster.config.me, covers, cluster.clock.now_ms()),
        digest: export.digest.filter(|_| !cluster.has_planted(crate::Planted::SnapshotsOfManyMoments)),
        recoveries: record.extension.recoveries.clone(),
        cursor: frame::encode(&(cluster.config.start.boot, rescue.captures.add(export), Cursor::START)),
    }
}

/// Returns a block, and the cursor of the next one.
pub(super) async fn read(rescue: &Rescue, cursor: &[u8]) -> Result<(Bytes, Option<Bytes>), Error> {
    let cluster = &*rescue.cluster;
    let (boot, number, from): (Boot, u64, Cursor) = frame::decode(cursor)?;
    let ended =
        || Error::Compacted { why: "the node no longer keeps the moment of this snapshot".into(), first: None };
    let mut export = rescue.captures.get(number).filter(|_| boot == cluster.config.start.boot).ok_or_else(ended)?;
    planted_bug!(
        cluster,
        SnapshotsOfManyMoments,
        Arc::make_mut(&mut export).store = cluster.strong.store().snapshot()
    );
    let ttls_begin_ms = cluster.has_planted(crate::Planted::SavesWallDeadlines).then(|| cluster.clock.latest_ms());
    let (mut block, next) = engines::off_thread(cluster, move |_| export.block(&from, ttls_begin_ms)).await?;
    planted_bug!(cluster, AnswersNotSaved, block = without_answers(&block));
    if next.is_none() {
        rescue.captures.open.lock().remove(&number);
    }
    Ok((block, next.map(|next| frame::encode(&(boot, number, next)))))
}

/// Serves only a planted bug.
fn without_answers(block: &Bytes) -> Bytes {
    let mut builder = block::Builder::default();
    for row in
        block::decode(block).iter().flatten().filter(|row| !matches!(row, duet_proto::snapshot::Row::Answer(_)))
    {
        builder.push(row).ok();
    }
    builder.finish().unwrap_or_default()
}
