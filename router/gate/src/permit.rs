//! A request that has passed the gate, until its end.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use duet_proto::{Action, Class, Error, Op, QuotaLimit, Recorded, WatchStart, WhenFull, Who, audit::AuditEvent};
use tokio::time::{Instant, timeout};

use crate::{
    Charge, Planted,
    answers::LARGE_BYTES,
    context::NamespaceAccess,
    event::{action, with_keys},
    fair_queue::{FREE, Seat},
    gate::Tenant,
    needs::always_works,
    rate::Pace,
    write_window::InFlight,
};

/// So many written bytes weigh as much as a small request.
const WEIGHT_BYTES: usize = 8 << 10;
/// While memory is short, a namespace may have so many small requests in flight, and so many watches.
const LITTLE: u64 = 8;
/// The weight of a read of many keys.
const SCAN_WEIGHT: u32 = 8;
/// A request through another protocol than Duet's takes about so many times the processor time.
const GUEST_FACTOR: u32 = 4;

/// A request that may run. It counts as in flight, or among the watches, until it is dropped.
#[derive(Debug, Default)]
pub struct Permit {
    /// `None` for a request of a node.
    access: Option<Arc<NamespaceAccess>>,
    /// The weight that the request adds to its namespace's requests in flight.
    weight: u32,
    write: Option<InFlight>,
    seat: Option<Seat>,
    is_delivered: bool,
    is_watch: bool,
    action: &'static str,
    /// The entry of a recorded request.
    event: Option<Box<AuditEvent>>,
}

impl Permit {
    /// Checks the quotas of an operation that has the rights.
    pub(crate) fn begin(access: Arc<NamespaceAccess>, op: &Op, charge: Charge) -> Result<Permit, Error> {
        let mut permit = Permit::default();
        let Some(tenant) = &access.tenant else { return Ok(permit) };
        within_memory(&access, tenant, op)?;
        permit.event = event(&access, op)?;
        within_quotas(&access, tenant, op, charge)
            .map_err(|quota| access.refuse(action(op), access.exceeded(quota)))?;
        if charge == Charge::Request {
            tenant.recent.note(op, matches!(access.client.requester.who, Who::Guest(_)));
        }
        permit.is_watch = op.watch().is_some();
        permit.action = action(op);
        permit.access = Some(access);
        if permit.is_watch {
            permit.record("ok");
        }
        Ok(permit)
    }

    /// Waits for room in the namespace's window of writes, and for its turn.
    pub(crate) async fn wait(&mut self, op: &Op, deadline: Instant) -> Result<(), Error> {
        // A renewal that waits could cost the lease.
        let access = self.access.as_ref().filter(|_| !self.is_watch && !matches!(op, Op::Lease { .. }));
        let Some((access, tenant)) = access.and_then(|access| Some((access, access.tenant.as_ref()?))) else {
            return Ok(());
        };
        let gate = &access.client.gate;
        let bytes = op.written_bytes();
        if bytes > 0 && !gate.has_planted(Planted::NoWriteWindow) {
            if tenant.writes.is_too_late(deadline) {
                return Err(too_many_writes(access));
            }
            self.write = Some(match tenant.writes.try_begin(bytes) {
                Some(write) => write,
                None => {
                    let margin = *gate.catalog_margin.lock();
                    Box::pin(tenant.writes.begin(bytes, deadline, margin))
                        .await
                        .ok_or_else(|| too_many_writes(access))?
                }
            });
        }
        let factor = if matches!(access.client.requester.who, Who::Guest(_)) { GUEST_FACTOR } else { 1 };
        self.weight = weight(op);
        gate.config.activity.note(tenant.id);
        let in_flight = tenant.in_flight.fetch_add(self.weight.into(), Relaxed);
        if u64::from(factor) * in_flight >= FREE && gate.config.fair {
            self.seat = match gate.fair_queue.take(tenant.id, factor * self.weight) {
                Ok(seat) => Some(seat),
                Err(turn) => {
                    Box::pin(timeout((deadline - Instant::now()) / 2, turn)).await.map_err(|_| no_turn(access))?.ok()
                }
            };
        }
        Ok(())
    }

    /// Ends the request. `error` is its error, if it has failed.
    pub fn end(mut self, error: Option<&Error>) {
        if let (Some(access), Some(error @ Error::QuotaExceeded { .. })) = (&self.access, error) {
            access.refuse(self.action, error.clone());
        }
        self.is_delivered = error.is_none_or(|error| error.class() == Class::Caller);
        self.record(error.map_or("ok", Error::code));
    }

    /// Ends a write that was deferred.
    pub fn end_deferred(mut self) {
        self.record("deferred");
        self.end(None);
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
        let Some(tenant) = self.access.as_ref().and_then(|access| access.tenant.as_ref()) else { return };
        tenant.in_flight.fetch_sub(self.weight.into(), Relaxed);
        if let Some(write) = self.write.take() {
            tenant.writes.end(write, self.is_delivered);
        }
        if self.is_watch {
            tenant.watches.fetch_sub(1, Relaxed);
        }
    }
}

fn no_turn(access: &NamespaceAccess) -> Error {
    let why = format!(
        "the node is full, and {} has more than its share of requests; send fewer at the same time",
        access.name
    );
    Error::Overloaded { why }
}

fn too_many_writes(access: &NamespaceAccess) -> Error {
    let why =
        format!("{} gets more writes than its links and disks deliver; send fewer at the same time", access.name);
    Error::Overloaded { why }
}

/// Refuses an operation if memory is short. A namespace with little in flight is not the cause, and is still served.
fn within_memory(access: &NamespaceAccess, tenant: &Tenant, op: &Op) -> Result<(), Error> {
    // The answer of a write cannot be refused afterwards, and that of a scan would be read in vain.
    let needs_room = if op.is_write() { op.as_batch().iter().any(Action::is_read) } else { reads_many(op) };
    if needs_room {
        access.client.gate.check_room_for_answers(&access.name, &tenant.answers, LARGE_BYTES)?;
    }
    let in_use = match op.watch() {
        Some(watch) if matches!(watch.start, WatchStart::After(_)) => 0,
        Some(_) => tenant.watches.load(Relaxed),
        None if matches!(op, Op::Lease { .. }) => 0,
        None => tenant.in_flight.load(Relaxed),
    };
    let memory = access.client.gate.config.memory.as_ref().filter(|_| in_use >= LITTLE);
    memory.and_then(|memory| memory.shortage()).map_or(Ok(()), |why| Err(Error::Overloaded { why }))
}

/// Returns the entry of an operation that must be recorded.
fn event(access: &NamespaceAccess, op: &Op) -> Result<Option<Box<AuditEvent>>, Error> {
    let recording = access.terms.recording;
    let gate = &access.client.gate;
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
    let quota = access.terms.quota;
    let watch = op.watch();
    let continues = watch.is_some_and(|watch| matches!(watch.start, WatchStart::After(_)));
    let is_exempt = access.client.requester.rules_cluster() && serves_backups(op);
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
        let counted = tenant.watches.try_update(Relaxed, Relaxed, |open| (open < room).then_some(open + 1));
        counted.map_err(|_| QuotaLimit::Watches(limit))?;
    }
    Ok(())
}

/// Returns whether backups need an operation: the pages of a list, or the empty batch that asks for the revision. A team that is
/// at its quota must not keep the cluster's administrator from these.
fn serves_backups(op: &Op) -> bool {
    !op.is_write() && (reads_many(op) || matches!(op, Op::Batch { actions } if actions.is_empty()))
}

/// Returns whether an operation passes a range of keys.
fn reads_many(op: &Op) -> bool {
    let scans = |action: &Action| match action {
        Action::Read { range, .. } | Action::Delete { range, .. } => range.only_key().is_none(),
        _ => false,
    };
    match op {
        Op::Scan { .. } | Op::Past { .. } | Op::Items(_) | Op::List(_) | Op::Conflicts(_) | Op::RevisionAt { .. } => {
            true
        }
        Op::Batch { actions } => actions.iter().any(scans),
        _ => false,
    }
}

/// Returns the number of small requests that an operation is worth.
fn weight(op: &Op) -> u32 {
    let base = match op {
        _ if reads_many(op) => SCAN_WEIGHT,
        _ => 1 + op.as_batch().len() as u32 / 8,
    };
    base + (op.written_bytes() / WEIGHT_BYTES) as u32
}
