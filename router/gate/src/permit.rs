//! A request that has passed the gate, until its end.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use duet_proto::{Action, Error, Op, QuotaLimit, Recorded, WatchStart, WhenFull, Who, audit::AuditEvent};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep_until, timeout_at},
};

use crate::{
    Charge,
    context::NamespaceAccess,
    event::{action, with_keys},
    fair_queue::QueueSlot,
    gate::Tenant,
    needs::always_works,
    rate::Pace,
};

/// So many written bytes weigh as much as a small request.
const WEIGHT_BYTES: usize = 8 << 10;
/// The weight of a read of many keys.
const SCAN_WEIGHT: u32 = 8;
/// A request through another protocol than Duet's takes about so many times the processor time.
const GUEST_FACTOR: u32 = 2;

/// A request that may run. It keeps its turn, or its place among the watches, until it is dropped.
#[derive(Debug, Default)]
pub struct Permit {
    /// `None` for a request of a node.
    access: Option<Arc<NamespaceAccess>>,
    slot: Option<QueueSlot>,
    is_watch: bool,
    action: &'static str,
    /// The entry of a recorded request.
    event: Option<Box<AuditEvent>>,
}

impl Permit {
    /// Checks the quotas of an operation that has the rights. If it must wait, also returns its place in the line.
    pub(crate) fn begin(
        access: Arc<NamespaceAccess>,
        op: &Op,
        charge: Charge,
    ) -> Result<(Permit, Option<oneshot::Receiver<QueueSlot>>), Error> {
        let (mut permit, mut place) = (Permit::default(), None);
        let (Some(tenant), gate) = (&access.tenant, &access.client.gate) else { return Ok((permit, None)) };
        permit.event = event(&access, op)?;
        within_quotas(&access, tenant, op, charge)
            .map_err(|quota| access.refuse(action(op), access.exceeded(quota)))?;
        (permit.is_watch, permit.action) = (op.watch().is_some(), action(op));
        // A renewal that waits could cost the lease.
        if access.is_queued && !permit.is_watch && !matches!(op, Op::Lease { .. }) {
            let factor = if matches!(access.client.requester.who, Who::Guest(_)) { GUEST_FACTOR } else { 1 };
            (permit.slot, place) = match tenant.fair_queue.take(factor * weight(op), &gate.demands) {
                Ok(slot) => (Some(slot), None),
                Err(place) => (None, Some(place)),
            };
        }
        permit.access = Some(access);
        if permit.is_watch {
            permit.record("ok");
        }
        Ok((permit, place))
    }

    /// Waits for the turn.
    pub(crate) async fn wait(&mut self, place: oneshot::Receiver<QueueSlot>, deadline: Instant) -> Result<(), Error> {
        let began = Instant::now();
        self.access.iter().for_each(|access| _ = access.client.gate.delayed.fetch_add(1, Relaxed));
        self.slot = timeout_at(deadline, place).await.ok().and_then(Result::ok);
        if let Some(slot) = &mut self.slot {
            if let Some(begins) = slot.begins.filter(|begins| *begins > Instant::now()) {
                sleep_until(begins).await;
                slot.begins = Some(Instant::now());
            }
            return Ok(());
        }
        let why = "the namespace has more requests than its share of the node".into();
        let error = Error::TimedOut { after_ms: began.elapsed().as_millis() as u64, why };
        self.record(error.code());
        Err(error)
    }

    /// Ends the request. `error` is its error, if it has failed.
    pub fn end(mut self, error: Option<&Error>) {
        if let (Some(access), Some(error @ Error::QuotaExceeded { .. })) = (&self.access, error) {
            access.refuse(self.action, error.clone());
        }
        self.record(error.map_or("ok", Error::code));
    }

    fn record(&mut self, outcome: &str) {
        if let Some((mut event, access)) = self.event.take().zip(self.access.as_ref()) {
            event.outcome = outcome.into();
            access.client.gate.recorder.add(&access.name, &event, access.terms.recording.when_full);
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.record("outcome_unknown");
        if let Some(tenant) = self.access.as_ref().filter(|_| self.is_watch).and_then(|access| access.tenant.as_ref())
        {
            tenant.watches.fetch_sub(1, Relaxed);
        }
    }
}

/// Returns the entry of an operation that must be recorded.
fn event(access: &NamespaceAccess, op: &Op) -> Result<Option<Box<AuditEvent>>, Error> {
    let (recording, gate) = (access.terms.recording, &access.client.gate);
    let is_recorded = match recording.requests {
        Recorded::Off => false,
        Recorded::Writes => op.is_write(),
        Recorded::All => !matches!(op, Op::Batch { actions } if actions.is_empty()),
    };
    if !is_recorded {
        return Ok(None);
    }
    if recording.when_full == WhenFull::Refuse
        && let Some(fault) = gate.recorder.fault(&access.name)
    {
        let why = format!("it must record the requests of {} for the audit, and cannot: {fault}", access.name);
        return Err(access.refuse(action(op), Error::Unavailable { node: gate.node, why }));
    }
    Ok(Some(Box::new(with_keys(gate.event(&access.client.requester, Some(&access.name), action(op)), op))))
}

/// Counts an operation, or returns the quota that it would exceed.
fn within_quotas(access: &NamespaceAccess, tenant: &Tenant, op: &Op, charge: Charge) -> Result<(), QuotaLimit> {
    let (quota, watch) = (access.terms.quota, op.watch());
    let continues = watch.is_some_and(|watch| matches!(watch.start, WatchStart::After(_)));
    // A team that is at its quota must not keep the cluster's administrator from a backup.
    let is_exempt = access.client.requester.rules_cluster()
        && matches!(op, Op::Batch { .. } | Op::Scan { .. } | Op::Past { .. } | Op::Items(_))
        && !op.is_write();
    if let Some(limit) = quota.requests.filter(|_| charge == Charge::Request && !continues && !is_exempt)
        && !tenant.requests.lock().take(Pace::per_second(limit), Instant::now())
        && !always_works(op)
    {
        return Err(QuotaLimit::Requests(limit));
    }
    if watch.is_some() {
        // A watch is not counted between two of its requests. It must not end because a new one has taken its place.
        let limit = quota.watches.unwrap_or(u64::MAX);
        let room = if continues { limit.saturating_mul(2) } else { limit };
        let counted = tenant.watches.fetch_update(Relaxed, Relaxed, |open| (open < room).then_some(open + 1));
        counted.map_err(|_| QuotaLimit::Watches(limit))?;
    }
    Ok(())
}

/// Returns the number of small requests that an operation is worth.
fn weight(op: &Op) -> u32 {
    let scans = |action: &Action| matches!(action, Action::Read { range, .. } | Action::Delete { range, .. } if range.only_key().is_none());
    let base = match op {
        Op::Scan { .. } | Op::Past { .. } | Op::Items(_) => SCAN_WEIGHT,
        Op::Batch { actions } if actions.iter().any(scans) => SCAN_WEIGHT,
        Op::Batch { actions } => 1 + actions.len() as u32 / 8,
        Op::Transaction { then, otherwise, .. } => 1 + (then.len() + otherwise.len()) as u32 / 8,
        _ => 1,
    };
    base + (op.written_bytes() / WEIGHT_BYTES) as u32
}
