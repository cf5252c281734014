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
    Boot, Consistency, DataRequest, Epoch, EpochId, Error, KeyRange, Meta, Mode, NamespaceName, NodeId, Op,
    ScanLimit, Token, frame, planted_bug, snapshot::Capture,
};
use duet_snapshot::block;
use duet_store::StoreError;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::export::{Cursor, Export};
use crate::{
    catalog::{NamespaceRecord, View},
    replicas::fallbacks,
    serve::{dispatch, storage},
    state::RouterState,
};

/// A capture that is not read for this long ends, because it keeps replaced records on the disk.
pub(crate) const IDLE_LIMIT: Duration = Duration::from_secs(300);
/// The time for which an eventual replica waits for the writes of the other members.
const CATCH_UP: Duration = Duration::from_secs(2);
/// Beyond this number, the capture that was read longest ago ends.
const CAPTURES: usize = 64;

/// The open captures by number, each with the time of its last use.
#[derive(Default)]
pub(crate) struct Captures {
    next: AtomicU64,
    open: Mutex<BTreeMap<u64, (Arc<Export>, Instant)>>,
}

impl Captures {
    pub(crate) fn drop_idle(&self) {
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
pub(crate) fn frontier(router: &RouterState, name: &NamespaceName) -> Result<Token, Error> {
    let view = router.view();
    let record = &view.namespace(name).ok_or_else(|| Error::NamespaceNotFound { name: name.clone() })?.record;
    let id = EpochId { namespace: record.id, epoch: record.epoch };
    let image = eventual::Image::read(&**router.strong.store(), id).map_err(|error| error.at(router.config.me))?;
    let frontier = image.ok_or_else(|| Error::NotHere { members: view.members(record) })?.frontier;
    Ok(Token { epoch: record.epoch, seen: frontier.iter().collect() })
}

/// Captures the local replica, once it has the writes that were acknowledged before.
pub(crate) async fn open(
    router: &RouterState,
    name: &NamespaceName,
    (history, local): (bool, bool),
    frontiers: &[(NodeId, Token)],
    deadline: Instant,
) -> Result<Capture, Error> {
    if local && let Some(capture) = open_fallback(router, name).map_err(|error| error.at(router.config.me))? {
        return Ok(capture);
    }
    let consistency = if local { Consistency::Local } else { Consistency::Linearizable };
    let epoch = flush(router, name, Epoch::default(), consistency, deadline).await?.epoch;
    let view = router.view();
    let me = router.config.me;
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
        let _ = dispatch::await_seen(
            router,
            record,
            name,
            Some(Token { epoch, seen }),
            consistency,
            deadline.min(Instant::now() + CATCH_UP),
        )
        .await;
    }
    let store = router.strong.store().snapshot();
    let id = EpochId { namespace: record.id, epoch };
    let export = match record.mode {
        Mode::Strong => Image::applied(&*store, id, history).map(|image| Some(Export::strong(&store, id, image?))),
        Mode::Eventual => Export::eventual(&store, id),
    };
    // The next epoch changes the records in place, but only after the view has it.
    let is_current = router.view().by_id(record.id).is_some_and(|(_, now)| now.epoch == epoch);
    let export = export.map_err(|error| error.at(me))?.filter(|_| is_current).ok_or_else(changing)?;
    let is_covered = |node: &NodeId| {
        *node == me
            || export
                .frontier
                .as_ref()
                .map_or(!local, |own| frontiers.iter().any(|(of, theirs)| of == node && own.covers(theirs)))
    };
    let covers = record.members.iter().copied().filter(is_covered).collect();
    Ok(capture(router, &view, (name, record), export, covers))
}

/// Runs a small scan, because a strong replica writes all applied entries to the store before it answers one.
pub(crate) async fn flush(
    router: &RouterState,
    name: &NamespaceName,
    epoch: Epoch,
    consistency: Consistency,
    deadline: Instant,
) -> Result<Meta, Error> {
    let scan = Op::Scan {
        range: KeyRange::key(Bytes::from_static(&[0])),
        limit: ScanLimit { entries: 1, bytes: 1, keys_only: true },
        cursor: None,
    };
    let request = DataRequest { epoch, consistency, ..DataRequest::new(name.clone(), scan) };
    Ok(dispatch::run(router, &request, deadline).await?.meta)
}

/// Captures the fallback copy, if this node has no newer data.
fn open_fallback(router: &RouterState, name: &NamespaceName) -> Result<Option<Capture>, StoreError> {
    let view = router.view();
    let Some(record) = view.namespace(name).map(|entry| &*entry.record) else { return Ok(None) };
    if fallbacks::is_complete(router, record)? {
        return Ok(None);
    }
    let export = Export::of_fallback(&router.strong.store().snapshot(), name, record)?;
    Ok(export.map(|export| capture(router, &view, (name, record), export, Vec::new())))
}

/// Keeps an export for its reader. It has all writes of the members in `covers`.
fn capture(
    router: &RouterState,
    view: &View,
    (name, record): (&NamespaceName, &NamespaceRecord),
    export: Export,
    covers: Vec<NodeId>,
) -> Capture {
    Capture {
        saved: export.describe(view, (name, record), router.config.me, covers, router.clock.now_ms()),
        digest: export.digest.filter(|_| !router.has_planted(crate::Planted::SnapshotsOfManyMoments)),
        recoveries: record.extension.recoveries.clone(),
        cursor: frame::encode(&(router.config.start.boot, router.replicas.captures.add(export), Cursor::START)),
    }
}

/// Returns a block, and the cursor of the next one.
pub(crate) async fn read(router: &RouterState, cursor: &[u8]) -> Result<(Bytes, Option<Bytes>), Error> {
    let (boot, number, from): (Boot, u64, Cursor) = frame::decode(cursor)?;
    let ended =
        || Error::Compacted { why: "the node no longer keeps the moment of this snapshot".into(), first: None };
    let mut export =
        router.replicas.captures.get(number).filter(|_| boot == router.config.start.boot).ok_or_else(ended)?;
    planted_bug!(router, SnapshotsOfManyMoments, Arc::make_mut(&mut export).store = router.strong.store().snapshot());
    let ttls_begin_ms = router.has_planted(crate::Planted::SavesWallDeadlines).then(|| router.clock.latest_ms());
    let (mut block, next) = storage::off_thread(router, move |_| export.block(&from, ttls_begin_ms)).await?;
    planted_bug!(router, AnswersNotSaved, block = without_answers(&block));
    if next.is_none() {
        router.replicas.captures.open.lock().remove(&number);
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
