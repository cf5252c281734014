//! Reads and writes.

use std::collections::VecDeque;

use bytes::Bytes;
use duet_proto::{
    Action, ActionResult, BatchResult, Consistency, Error, KeyRange, Lifetime, Mode, Op, Outcome, ScanLimit, limits,
    next_key,
};
use parking_lot::Mutex;
use tonic::{Code, Status};

use crate::{
    error,
    namespace::{Done, EtcdNamespace, ReadPoint, key_range, read_consistency, unexpected},
    selection::{Selection, arrange},
    txn,
    wire::{
        etcdserverpb::{
            CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
            RangeRequest, RangeResponse, TxnRequest, TxnResponse,
            range_request::{SortOrder, SortTarget},
        },
        mvccpb::KeyValue,
    },
};

/// How often a range is read if the mode of the namespace is switched meanwhile.
const ATTEMPTS: usize = 5;
/// A range with up to this many entries is read in one step.
const FEW_ENTRIES: u32 = 32;
/// Counts of ranges that are remembered.
const COUNTS: usize = 64;

/// Numbers of entries that the next page of a list needs again.
///
/// Each answer has the number of all entries in its range. A list of many pages would count them again for each
/// page, so the rest is remembered under the key at which the next page begins.
#[derive(Debug, Default)]
pub(crate) struct Counts(Mutex<VecDeque<Rest>>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Rest {
    range: KeyRange,
    revision: u64,
    count: u64,
}

impl Counts {
    fn with<T>(&self, f: impl FnOnce(&mut VecDeque<Rest>) -> T) -> T {
        f(&mut self.0.lock())
    }

    fn get(&self, range: &KeyRange, revision: u64) -> Option<u64> {
        self.with(|counts| {
            counts.iter().find(|rest| rest.revision == revision && rest.range == *range).map(|rest| rest.count)
        })
    }

    fn note(&self, range: KeyRange, revision: u64, count: u64) {
        self.with(|counts| {
            counts.truncate(COUNTS - 1);
            counts.push_front(Rest { range, revision, count });
        });
    }
}

/// The first entries of a range as of a revision.
pub(crate) struct PastPage {
    pub(crate) entries: Vec<KeyValue>,
    /// Whether the range has more entries.
    pub(crate) more: bool,
    /// The number of all entries in the range, if it was asked for.
    pub(crate) total: Option<u64>,
}

impl EtcdNamespace {
    pub(crate) async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Status> {
        check_range(&request)?;
        let range = key_range(&request.key, &request.range_end);
        let consistency = read_consistency(request.serializable);
        if range.only_key().is_some() && request.revision <= 0 {
            let read = Action::Read { range, limit: 1, keys_only: false };
            let mut done = self.batch(consistency, vec![read]).await?;
            let read = done.results.pop().ok_or_else(|| Status::internal("a read has no result"))?;
            let entries = self.present_values(read, done.at)?;
            let total = entries.len() as u64;
            return Ok(self.answer(&request, entries, total, done.at));
        }
        // Boxed, so that the future of the usual request stays small.
        Box::pin(self.range_of_many(request, range)).await
    }

    async fn range_of_many(&self, request: RangeRequest, range: KeyRange) -> Result<RangeResponse, Status> {
        let mut known = None;
        if request.revision <= 0 && self.keeps_history() && !self.is_eventual() {
            // The step that finds the present revision can also read a short range, such as the queue of a lock.
            let read =
                Action::Read { range: range.clone(), limit: FEW_ENTRIES, keys_only: needs_only_keys(&request) };
            let Done { mut results, at } = self.batch(read_consistency(request.serializable), vec![read]).await?;
            known = Some(at).filter(|at| at.mode == Mode::Strong && at.compacted > 0);
            if let Some(read @ ActionResult::Read { more: false, .. }) = results.pop().filter(|_| known.is_some()) {
                let entries = self.key_values(read, Mode::Strong)?;
                let total = entries.len() as u64;
                return Ok(self.answer(&request, entries, total, at));
            }
        }

        let mut attempts = ATTEMPTS;
        loop {
            let now = match known.take() {
                Some(now) => now,
                None => self.with_history(request.serializable).await?,
            };
            attempts -= 1;
            match self.entries(&request, range.clone(), now).await {
                Err(status) if attempts > 0 && self.was_switched(&status) => {}
                found => return found.map(|(entries, total)| self.answer(&request, entries, total, now)),
            }
        }
    }

    /// Returns whether a read as of a revision may have failed because the mode was switched meanwhile.
    pub(crate) fn was_switched(&self, failed: &Status) -> bool {
        failed.code() == Code::Unimplemented && self.keeps_history()
    }

    /// Returns the entries of a range that a request needs, and the number of all in the range.
    pub(crate) async fn entries(
        &self,
        request: &RangeRequest,
        range: KeyRange,
        now: ReadPoint,
    ) -> Result<(Vec<KeyValue>, u64), Status> {
        match now.mode {
            Mode::Strong => self.past(request, range, self.read_revision(request, now).await?).await,
            Mode::Eventual => self.eventual_range(request, range, now).await,
        }
    }

    /// Returns the revision as of which a strong namespace is read.
    pub(crate) async fn read_revision(&self, request: &RangeRequest, now: ReadPoint) -> Result<u64, Status> {
        let revision = if request.revision > 0 { request.revision.cast_unsigned() } else { now.revision };
        // This member may not have stored the compaction yet.
        if (now.compacted..=now.revision).contains(&revision) {
            return Ok(revision);
        }
        // No call has named the keys so far. As in etcd, a missing right comes before a wrong revision.
        let read = Action::Read { range: key_range(&request.key, &request.range_end), limit: 1, keys_only: true };
        self.batch(Consistency::Local, vec![read]).await?;
        Err(if revision > now.revision { error::future_revision() } else { error::compacted() })
    }

    /// Returns a page of all entries from a key on, and the key at which the next page begins. Of an eventual
    /// namespace, that is the present state.
    pub(crate) async fn page(
        &self,
        key: Bytes,
        mode: Mode,
        revision: i64,
    ) -> Result<(Vec<KeyValue>, Option<Bytes>), Status> {
        let page = RangeRequest {
            key,
            range_end: Bytes::from_static(&[0]),
            revision: if mode == Mode::Strong { revision } else { 0 },
            limit: i64::from(limits::SCAN_ENTRIES),
            serializable: true,
            ..RangeRequest::default()
        };
        let page = self.range(page).await?;
        let next = page.kvs.last().filter(|_| page.more).map(|last| after(&last.key));
        Ok((page.kvs, next))
    }

    /// Returns the entries of a range as of a revision, as many as the request needs, and the number of all.
    async fn past(
        &self,
        request: &RangeRequest,
        mut range: KeyRange,
        revision: u64,
    ) -> Result<(Vec<KeyValue>, u64), Status> {
        let needed = read_limit(request);
        let keys_only = needs_only_keys(request);
        let mut total = self.counts().get(&range, revision);
        let mut selection = Selection::new(request);
        let mut found = 0;
        loop {
            let most = (needed - found).min(limits::SCAN_ENTRIES as usize) as u32;
            let limit = ScanLimit { entries: most, bytes: limits::SCAN_BYTES, keys_only };
            // Without a limit, the entries themselves are counted.
            let count = needed != usize::MAX && total.is_none();
            let PastPage { entries: page, more, total: counted } =
                self.past_page(range.clone(), revision, limit, count).await?;
            total = total.or(counted);
            if let Some(last) = page.last().filter(|_| more) {
                range.start = after(&last.key);
            }
            found += page.len();
            selection.add(page)?;
            if more && found < needed {
                // A local page needs no waiting, so other tasks would not run in between.
                tokio::task::yield_now().await;
                continue;
            }
            let found = found as u64;
            let total = total.unwrap_or(found);
            if more && found > 0 {
                self.counts().note(range, revision, total.saturating_sub(found));
            }
            return Ok((selection.entries, total));
        }
    }

    /// Returns the first entries of a range as of a revision. `count` asks for the number of all.
    pub(crate) async fn past_page(
        &self,
        range: KeyRange,
        revision: u64,
        limit: ScanLimit,
        count: bool,
    ) -> Result<PastPage, Status> {
        let read = self.read_past(range, revision, limit, count).await?;
        let Some(read @ ActionResult::Read { more, total, .. }) = read else {
            return Err(Status::internal("a read has no entries"));
        };
        Ok(PastPage { entries: self.key_values(read, Mode::Strong)?, more, total })
    }

    /// Returns the same entries as [`EtcdNamespace::past_page`], untranslated.
    pub(crate) async fn read_past(
        &self,
        range: KeyRange,
        revision: u64,
        limit: ScanLimit,
        count: bool,
    ) -> Result<Option<ActionResult>, Status> {
        match self.run(Consistency::Linearizable, Op::Past { range, limit, revision, count }).await?.outcome {
            Outcome::Batch(BatchResult { mut results, .. }) => Ok(results.pop()),
            other => Err(unexpected(&other)),
        }
    }

    /// Sorts, filters and cuts the entries of a range as the request asks for.
    pub(crate) fn answer(
        &self,
        request: &RangeRequest,
        mut entries: Vec<KeyValue>,
        total: u64,
        at: ReadPoint,
    ) -> RangeResponse {
        arrange(request, &mut entries);
        let mut more = false;
        if request.count_only {
            entries.clear();
        } else if request.limit > 0 {
            let limit = usize::try_from(request.limit).unwrap_or(usize::MAX);
            let cut = read_limit(request) != usize::MAX && total > entries.len() as u64;
            more = cut || entries.len() > limit;
            entries.truncate(limit);
        }
        if request.keys_only {
            entries.iter_mut().for_each(|entry| entry.value = Bytes::new());
        }
        RangeResponse { header: self.header(at), kvs: entries, more, count: total.cast_signed() }
    }

    pub(crate) async fn put(&self, request: PutRequest) -> Result<PutResponse, Status> {
        txn::check_put(&request)?;
        let mut actions = Vec::with_capacity(2);
        if request.prev_kv {
            actions.push(Action::get(request.key.clone()));
        }
        let previous = request.prev_kv;
        let lease = request.lease;
        let write = txn::put(request);
        actions.push(write);
        let mut done = match lease {
            0 => self.batch(Consistency::Linearizable, actions).await?,
            lease => Box::pin(self.with_lease(lease, actions)).await?,
        };
        let mut prev_kv = None;
        if previous && !done.results.is_empty() {
            prev_kv = self.values_beside_writes(done.results.remove(0), done.at.before())?.pop();
        }
        Ok(PutResponse { header: self.header(done.at), prev_kv })
    }

    pub(crate) async fn delete_range(&self, request: DeleteRangeRequest) -> Result<DeleteRangeResponse, Status> {
        if request.key.is_empty() {
            return Err(error::empty_key());
        }
        let mut rest = key_range(&request.key, &request.range_end);
        self.exempt_from_rate_limit();
        let mut has_gathered = rest.only_key().is_none() && self.is_eventual();
        let mut member = if has_gathered { Box::pin(self.gather()).await } else { None };
        let mut deleted = 0;
        let mut prev_kvs = Vec::new();
        let mut has_written = false;
        loop {
            // A client must not take the error of a later part for a refusal of the whole request.
            let failed = |status: Status| match has_written {
                false => status,
                true => Status::unknown(format!("{deleted} keys were deleted, and then: {}", status.message())),
            };
            let mut part = rest.clone();
            let mut actions = Vec::with_capacity(2);
            let mut limit = u32::MAX;
            if request.prev_kv {
                part = self.fitting(&rest).await.map_err(failed)?;
                actions.push(Action::Read { range: part.clone(), limit: 0, keys_only: false });
                limit = 0;
            }
            actions.push(Action::Delete { range: part.clone(), limit });
            let done = self.try_batch_on(member, Consistency::Linearizable, actions).await;
            let mut done = done.map_err(|error| failed(error::status(&error)))?;
            let Some(ActionResult::Deleted { keys, more }) = done.results.pop() else {
                return Err(Status::internal("a deletion has no result"));
            };
            deleted += i64::from(keys);
            // An eventual namespace also writes a tombstone for a key that it does not have.
            has_written = deleted > 0 || self.is_eventual();
            if let Some(read) = done.results.pop() {
                prev_kvs.extend(self.values_beside_writes(read, done.at.before())?);
            }
            if deleted == 0 && !has_gathered && self.is_eventual() {
                // The put may still be on its way, and would win if the clock of this member is behind.
                (has_gathered, member) = (true, Box::pin(self.gather()).await);
                if member.is_some() {
                    continue;
                }
            }
            if !more && part == rest {
                return Ok(DeleteRangeResponse { header: self.header(done.at), deleted, prev_kvs });
            }
            if let Some(end) = part.end.filter(|_| !more) {
                rest.start = end;
            }
        }
    }

    /// Returns the first part of a range whose values fit one answer. Usually that is all of it.
    async fn fitting(&self, range: &KeyRange) -> Result<KeyRange, Status> {
        if range.only_key().is_some() {
            return Ok(range.clone());
        }
        let read = Action::Read { range: range.clone(), limit: limits::SCAN_ENTRIES, keys_only: false };
        let page = self.batch(Consistency::Local, vec![read]).await?;
        let end = match page.results.first() {
            Some(ActionResult::Read { entries, more: true, .. }) => entries.last().map(|last| after(&last.key)),
            _ => None,
        };
        Ok(KeyRange { start: range.start.clone(), end: end.or_else(|| range.end.clone()) })
    }

    pub(crate) async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Status> {
        txn::run(self, request).await
    }

    pub(crate) async fn compact(&self, request: CompactionRequest) -> Result<CompactionResponse, Status> {
        let now = self.now(Consistency::Linearizable).await?;
        if now.mode == Mode::Eventual {
            // There is nothing to delete, and clients that compact regularly need not notice.
            return Ok(CompactionResponse { header: self.header(now) });
        }
        let revision = u64::try_from(request.revision).unwrap_or_default();
        if revision > now.revision {
            return Err(error::future_revision());
        }
        match self.ask(Consistency::Linearizable, Op::Compact { revision }).await {
            // A new namespace begins at revision 1. In etcd, that does not count as a compaction.
            Ok(_) | Err(Error::Compacted { first: Some(1), .. }) => {
                Ok(CompactionResponse { header: self.header(now) })
            }
            Err(failed) => Err(error::status(&failed)),
        }
    }
}

/// Returns the first key after another one.
pub(crate) fn after(key: &Bytes) -> Bytes {
    let rest = KeyRange::all().after(key);
    rest.map_or_else(|| next_key(key), |rest| rest.start)
}

/// Returns whether only entries of some revisions are wanted.
pub(crate) fn has_bounds(request: &RangeRequest) -> bool {
    let bounds = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    bounds.iter().any(|bound| *bound != 0)
}

fn needs_only_keys(request: &RangeRequest) -> bool {
    request.count_only || request.keys_only && request.sort_target() != SortTarget::Value
}

/// Returns the number of entries that must be read: the limit, unless all are needed to sort or filter them.
pub(crate) fn read_limit(request: &RangeRequest) -> usize {
    let sorted = request.sort_target() != SortTarget::Key || request.sort_order() == SortOrder::Descend;
    if request.count_only {
        0
    } else if request.limit <= 0 || sorted || has_bounds(request) {
        usize::MAX
    } else {
        usize::try_from(request.limit).unwrap_or(usize::MAX)
    }
}

pub(crate) fn check_range(request: &RangeRequest) -> Result<(), Status> {
    if request.key.is_empty() {
        return Err(error::empty_key());
    }
    let valid = SortOrder::try_from(request.sort_order).is_ok() && SortTarget::try_from(request.sort_target).is_ok();
    if valid { Ok(()) } else { Err(error::invalid_sort()) }
}

/// Returns the lifetime of a value with this lease.
pub(crate) fn lifetime(lease: i64) -> Lifetime {
    if lease == 0 { Lifetime::Unlimited } else { Lifetime::Lease(duet_proto::LeaseId(lease.cast_unsigned())) }
}
