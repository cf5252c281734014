//! The leases and the answers that a namespace has from its snapshot.
//!
//! A saved lease cannot be renewed or used, because its holder may have taken or released locks since the save. Its values stay
//! for one TTL, in which the holder notices the loss. A switch does not change that.
//!
//! The saved answers are in the exactly-once table. But the session of an idempotency key depends on the secret of the cluster, which
//! no snapshot has. In another cluster, only the number of a write leads to its answer.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use duet_engine_strong::machine::{image, written_leases};
use duet_proto::{
    Answer, Consistency, DataRequest, EpochId, Error, Expiry, LeaseChange, LeaseId, Meta, Mode, NamespaceId, Op,
    SessionId, idempotency, planted_bug, snapshot::AnswerPosition,
};
use duet_store::{ReadError, StoreError, read_record};
use parking_lot::Mutex;
use tokio::{sync::OwnedMutexGuard, time::Instant};

use super::{RouterState, dispatch, storage};
use crate::catalog::{NamespaceRecord, View};

/// The index of each restored namespace. It is read when a request first needs it.
#[derive(Default)]
pub(super) struct Remnants(Mutex<BTreeMap<NamespaceId, Arc<tokio::sync::Mutex<Index>>>>);

/// The places of the remnants. They only get fewer, so an old index misses none.
#[derive(Default)]
struct Index {
    is_read: bool,
    leased: BTreeMap<LeaseId, Vec<Bytes>>,
    sessions: BTreeSet<SessionId>,
    /// The answers, by the numbers of their writes.
    answers: BTreeMap<u64, AnswerPosition>,
}

impl Remnants {
    pub(super) fn drop_outdated(&self, view: &View) {
        self.0.lock().retain(|id, _| view.by_id(*id).is_some());
    }
}

/// Returns whether a request must pass [`answer`].
pub(super) fn applies(record: &NamespaceRecord, request: &DataRequest) -> bool {
    record.extension.restored.is_some()
        && (used_leases(&request.op).next().is_some() || request.options.idempotency_key.is_some())
}

/// Repeats a saved answer, and refuses a saved lease. Returns `None` if the request shall run.
pub(super) async fn answer(
    router: &RouterState,
    record: &NamespaceRecord,
    request: &DataRequest,
    deadline: Instant,
) -> Result<Option<Answer>, Error> {
    let Some(restored) = &record.extension.restored else { return Ok(None) };
    let first = EpochId { namespace: record.id, epoch: restored.epoch };
    let index = lock_index(router, record, first, request, deadline).await?;
    if let Some(answer) = saved_answer(router, record, &index, request)? {
        return Ok(Some(answer));
    }

    planted_bug!(router, RestoredLeasesRenewed, return Ok(None));
    let node = router.config.me;
    for lease in BTreeSet::from_iter(used_leases(&request.op)) {
        let store = router.strong.store().snapshot();
        let mut is_saved = index.has_saved_value(&*store, first, lease).map_err(|error| error.at(node))?;
        if record.mode == Mode::Strong && record.epoch == first.epoch {
            // Only here can a saved lease exist without a value.
            let found = image::is_restored_lease(&*store, first, lease).map_err(|error| error.at(node))?;
            is_saved |=
                found.ok_or_else(|| Error::Unavailable { node, why: "its replica is still catching up".into() })?;
        }
        if is_saved {
            return Err(Error::LeaseNotFound { lease });
        }
    }
    Ok(None)
}

fn used_leases(op: &Op) -> impl Iterator<Item = LeaseId> {
    let renewed = if let Op::Lease { id, change: LeaseChange::Renew } = op { Some(*id) } else { None };
    renewed.into_iter().chain(written_leases(op))
}

async fn lock_index(
    router: &RouterState,
    record: &NamespaceRecord,
    first: EpochId,
    request: &DataRequest,
    deadline: Instant,
) -> Result<OwnedMutexGuard<Index>, Error> {
    let shared = router.requests.remnants.0.lock().entry(record.id).or_default().clone();
    if !shared.lock().await.is_read {
        // Only a complete replica answers this.
        dispatch::await_seen(router, record, &request.namespace, None, Consistency::Linearizable, deadline).await?;
    }
    let mut index = shared.lock_owned().await;
    if index.is_read {
        return Ok(index);
    }
    // The result stays, also if this request ends before.
    storage::off_thread(router, move |strong| {
        *index = Index::read(&*strong.store().snapshot(), first)?;
        Ok(index)
    })
    .await
}

fn saved_answer(
    router: &RouterState,
    record: &NamespaceRecord,
    index: &Index,
    request: &DataRequest,
) -> Result<Option<Answer>, Error> {
    let (Some(attempt), Some(key)) = (request.attempt, &request.options.idempotency_key) else { return Ok(None) };
    let Some(position) = index.answers.get(&attempt.sequence) else { return Ok(None) };
    // The gate has checked the permissions for this operation, so no other one's answer may be returned.
    if idempotency::sequence(key, &request.op) != attempt.sequence {
        return Ok(None);
    }
    let answers = image::answers_from(&**router.strong.store(), record.id, *position);
    let next =
        answers.and_then(|mut answers| answers.next().transpose()).map_err(|error| error.at(router.config.me))?;
    let Some(saved) = next.filter(|saved| saved.position == *position) else { return Ok(None) };
    if saved.session != attempt.session && index.sessions.contains(&attempt.session) {
        // The secret is the same, so this is another user.
        return Ok(None);
    }
    let meta = Meta { epoch: record.epoch, mode: Mode::Strong, ..Meta::default() };
    Ok(Some(Answer { outcome: saved.result?, meta }))
}

impl Index {
    /// Finds the remnants in a namespace whose first epoch is `first`.
    fn read(store: &dyn duet_store::View, first: EpochId) -> Result<Index, StoreError> {
        let mut index = Index { is_read: true, ..Index::default() };
        for key in image::expiring_keys(store, first.namespace)? {
            let key = key?;
            if let Some(lease) = saved_lease(store, first, &key)? {
                index.leased.entry(lease).or_default().push(key);
            }
        }
        for answer in image::answers_from(store, first.namespace, AnswerPosition::default())? {
            let answer = answer?;
            if answer.position.epoch >= first.epoch {
                break;
            }
            index.sessions.insert(answer.session);
            index.answers.insert(answer.sequence, answer.position);
        }
        Ok(index)
    }

    fn has_saved_value(
        &self,
        store: &dyn duet_store::View,
        first: EpochId,
        lease: LeaseId,
    ) -> Result<bool, StoreError> {
        for key in self.leased.get(&lease).into_iter().flatten() {
            if saved_lease(store, first, key)? == Some(lease) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Returns the lease of a key whose value is still the saved one.
fn saved_lease(store: &dyn duet_store::View, first: EpochId, key: &Bytes) -> Result<Option<LeaseId>, StoreError> {
    let record = match read_record(store, first.namespace, key) {
        Ok(Some(record)) if record.stamp.epoch < first.epoch => record,
        Ok(_) | Err(ReadError::Record(_)) => return Ok(None),
        Err(ReadError::Store(error)) => return Err(error),
    };
    Ok(record.body.attributes().expiry.as_ref().and_then(Expiry::lease))
}
