//! The pure core of the engine: a replica of one namespace in one epoch. It turns inputs into one
//! batch, and into effects once that batch is durable.
//!
//! A [`Replica`] has a shared state (`state.rs`) and several roles. `roles.rs` gives each input to a role,
//! together with the current `step.rs`. The records of peers pass `merge.rs`, and all changes go through
//! `registers.rs`.
//!
//! | file | role |
//! | --- | --- |
//! | `write.rs` | `OwnWrites`: stamps, pushes and answers the writes of clients |
//! | `copies.rs`, `second_copy.rs` | `WaitingWrites`: holds those answers until enough members have the writes |
//! | `session.rs` | `Sessions`: receives pushes, and fetches missing records |
//! | `refresh.rs` | `Refresh`: keeps a first copy current |
//! | `serve.rs` | `Walks`: sends missing records |
//! | `peers.rs` | `Reports`: tells the peers the durable state |
//! | `heal.rs`, `recount.rs` | `Heal`: replaces damaged records, and corrects the summary |
//! | `compare.rs` | `Comparisons`: finds the records in which equal replicas differ |
//! | `departed.rs` | `Departed`: adopts the records of former members |
//! | `forget.rs` | `Tombstones`, `IndexRows`: removes the rows that no member needs |
//! | `provisional.rs`, `settlement.rs` | `ProvisionalValues`: corrects the TTLs that `unconfirmed.rs` has given |
//! | `sweep.rs` | `Sweeper`: removes the rows of typed values that no reader needs |
//! | `converge.rs` | `Convergence`: makes the members equal at the end of the epoch |

mod batch;
mod chunk_size;
mod clock;
mod compare;
mod conditions;
mod converge;
mod copies;
mod copy_pace;
mod copy_sender;
mod departed;
mod expire;
mod fence;
mod forget;
mod heal;
mod late;
mod leases;
mod merge;
mod peers;
mod provisional;
mod pull;
mod read;
mod recount;
mod refresh;
mod registers;
mod retime;
mod roles;
mod second_copy;
mod serve;
mod session;
mod settlement;
mod slowdown;
mod state;
mod status;
mod step;
mod sweep;
mod typed;
mod unconfirmed;
mod write;

use std::{collections::BTreeMap, sync::Arc};

pub(crate) use batch::unsupported;
use bytes::Bytes;
pub use clock::Clock;
use duet_proto::{
    Answer, Conflict, Epoch, Error, EventualCounters, Hlc, NamespaceId, NodeId, Op, RequestOptions, Stamp, Summary,
    Token,
};
use duet_store::{Batch, End, RowRange, Snapshot, StoreError, Table, Update, View, conflicts};
pub use fence::{Base, Order, Refused};
pub use late::LateWrites;
use provisional::ProvisionalValues;
pub(crate) use read::Reader;
use registers::{LatestStamps, Registers};
use roles::Roles;
use state::State;
use step::Step;

use crate::{
    Config, Envelope, Frontier, Members,
    rows::{CopyState, Meta, next_beyond},
};

/// Identifies a client's request until it is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// An input of a step.
#[derive(Clone, Debug)]
pub enum Input {
    /// A client's write. It gets exactly one answer, in this step or a later one.
    Write {
        /// Identifies the client's request.
        ticket: Ticket,
        /// The operation.
        op: Op,
        /// The writes that the client has seen.
        token: Option<Token>,
        /// The options of the client.
        options: RequestOptions,
        /// When the write stops waiting for copies, on the clock of [`Cx::now_ms`].
        deadline_ms: u64,
    },
    /// Late writes, and when they stop waiting for copies. They get an answer like a write.
    Late(Ticket, Box<LateWrites>, u64),
    /// A message of a peer, with the sender according to its certificate.
    Peer(NodeId, Envelope),
    /// A new version of the members from the catalog.
    Members(Members),
    /// An order for the end of the epoch. The answer is in [`Effects::orders`] of this step.
    Order(Ticket, Order),
    /// Reads all records, over several steps. This finds damaged records and computes the digest
    /// and the counts again.
    Scrub,
    /// Time has passed.
    Tick,
}

impl Input {
    /// Returns the keys of a client's write, or of pushed writes.
    fn written_keys(&self) -> impl Iterator<Item = &Bytes> {
        let (op, pushed) = match self {
            Input::Write { op, .. } => (Some(op), &[][..]),
            Input::Peer(_, Envelope { message: crate::message::Message::Push(push), .. }) => (None, &push.writes[..]),
            _ => (None, &[][..]),
        };
        op.into_iter().flat_map(Op::keys).chain(pushed.iter().map(|write| &write.key))
    }
}

/// The context of a step.
pub struct Cx<'a> {
    /// The store. It shows only durable data of this replica, because no earlier step is still
    /// being written.
    pub view: &'a dyn View,
    /// Returns a snapshot with the same content as `view`. A session keeps it until its walk ends.
    pub snapshot: &'a dyn Fn() -> Arc<dyn Snapshot>,
    /// Names the keys that a later step will read. This is only a hint, so the function may ignore them.
    pub prefetch: &'a dyn Fn(&mut dyn Iterator<Item = Bytes>),
    /// Names a range of which a later step will read so many bytes. This is only a hint, too.
    pub read_ahead: &'a dyn Fn(RowRange, usize),
    /// The clock for stamps.
    pub clock: &'a dyn Clock,
    /// A time in milliseconds that never decreases. Timeouts are measured with it.
    pub now_ms: u64,
}

/// The way in which a replica is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// Together with the epoch. The replica has all data of the epoch's base from the beginning.
    Founder,
    /// Later, in a namespace that has data. The replica first receives a copy, which replaces all
    /// records on the node instead of being merged with them. A node that was already a member in
    /// the same epoch must not join again: the others would assume that they already know its
    /// stamps.
    Joining,
}

/// A step whose batch is not durable. Its effects cannot be reached.
#[must_use = "a step that is not persisted tells nobody anything"]
#[derive(Debug)]
pub struct Unpersisted {
    batch: Batch,
    effects: Effects,
    meta: Meta,
    converged: Option<u64>,
}

/// A step whose batch is being written.
#[must_use = "a step that is not persisted tells nobody anything"]
#[derive(Debug)]
pub struct Persisting {
    effects: Effects,
    meta: Meta,
    converged: Option<u64>,
}

/// The effects of a step, to be performed once it is durable.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Effects {
    /// Messages, each with its receivers.
    pub messages: Vec<(Vec<NodeId>, Envelope)>,
    /// Answers to clients.
    pub answers: Vec<(Ticket, Result<Answer, Error>)>,
    /// Writes that were refused because the epoch is about to end. They had no effect.
    pub fenced: Vec<Ticket>,
    /// The results of orders: refused, or done. If an order needs further steps, the result has the
    /// place to continue from.
    pub orders: Vec<(Ticket, Result<Option<Stamp>, Refused>)>,
    /// The changes of values, for watchers.
    pub changed: Vec<Update>,
    /// The values that the step has found ended.
    pub ends: Vec<End>,
    /// The stamps and keys of the records that the step has stored.
    pub indexed: Vec<(Stamp, Bytes)>,
    /// The conflicts that the step has stored.
    pub conflicts: Vec<Conflict>,
    /// The bytes per second that clients may write through this member for a short time.
    pub write_limit: Option<u64>,
}

/// The state of a replica for status and metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The durable frontier.
    pub frontier: Frontier,
    /// The summary of the data.
    pub summary: Summary,
    /// Whether it has received its first copy.
    pub whole: bool,
    /// The version of the members that the replica uses.
    pub version: u64,
    /// The durable frontier when the replica adopted that version, for the coordinator of the
    /// change (rule 8).
    pub moved: Frontier,
    /// The latest report of each member: its version and frontier.
    pub peers: BTreeMap<NodeId, (u64, Frontier)>,
    /// The time up to which every member has this replica's writes.
    pub held_everywhere: Hlc,
    /// Whether the summary may be wrong and is being computed again.
    pub miscounted: bool,
    /// The attempt to end the epoch for which the replica is fenced.
    pub fence: Option<u64>,
    /// The attempt in which the replica has received all data of the other members of the base.
    pub converged: Option<u64>,
    /// Counters since the start.
    pub counters: EventualCounters,
}

/// A replica.
///
/// Invariants:
/// - At most one step is being written.
/// - The frontier rises only by own writes, by pushes without a gap, and at the end of sessions and
///   copies.
/// - A fenced replica merges data only from sessions that were begun to converge in the attempt of
///   that fence.
#[derive(Debug)]
pub struct Replica {
    state: State,
    roles: Roles,
    /// A new replica opens its table in its first step, when its first batch is written.
    table: Option<Table>,
    written: LatestStamps,
    in_flight: bool,
    /// The time of the first step since the node's start. A new replica has 0, because it has
    /// missed nothing.
    begun_ms: Option<u64>,
    /// The attempt in which all sessions with the members of the base have finished, durably.
    converged: Option<u64>,
}

impl Replica {
    /// Creates a replica. Returns it with its first batch. A founder takes over the records on the
    /// disk, which must match `base`.
    ///
    /// # Errors
    /// Only if the state cannot be encoded, which does not happen in practice.
    pub fn create(
        config: Config,
        namespace: NamespaceId,
        epoch: Epoch,
        start: Start,
        members: Members,
        base: Option<Base>,
    ) -> Result<(Replica, Batch), StoreError> {
        let mut meta = Meta::new(CopyState::Whole, members);
        let mut batch = Batch::new();
        let Base { last, summary } = base.unwrap_or_default();
        meta.begin = last;
        match start {
            Start::Founder => meta.summary = summary,
            Start::Joining => {
                meta.copy_state = CopyState::Joining { target: None, after: None };
                Table::clear(namespace, &mut batch);
            }
        }
        meta.write(&mut batch, namespace, epoch)?;
        let new = Replica { begun_ms: Some(0), ..Replica::from_meta(config, namespace, epoch, meta) };
        Ok((new, batch))
    }

    /// Opens the replica on a disk, or returns `None` if it does not exist.
    ///
    /// # Errors
    /// If its state cannot be read.
    pub fn open(
        config: Config,
        namespace: NamespaceId,
        epoch: Epoch,
        view: &dyn View,
    ) -> Result<Option<Replica>, StoreError> {
        let Some(meta) = Meta::read(view, namespace, epoch)? else { return Ok(None) };
        let table = Table::open(view, namespace, &meta.summary)?;
        let mut all = meta.frontier.clone();
        for origin in meta.members.everyone() {
            if next_beyond(view, (namespace, epoch), &meta.frontier, (origin, Hlc::ZERO))?.is_none() {
                break;
            }
            all.raise(origin, serve::last_of(view, (namespace, epoch), origin)?);
        }
        let written =
            LatestStamps { typed: if table.may_have_types() { all.clone() } else { Frontier::default() }, all };
        let mut replica = Replica::from_meta(config, namespace, epoch, meta);
        replica.roles.provisional = ProvisionalValues::open(&table, view)?;
        Ok(Some(Replica { table: Some(table), written, ..replica }))
    }

    fn from_meta(config: Config, namespace: NamespaceId, epoch: Epoch, meta: Meta) -> Replica {
        // The core knows all members by their origins, also itself.
        let config = Config { node: meta.members.origin_of(config.node).unwrap_or(config.node), ..config };
        let state = State::new(config, namespace, epoch, meta);
        Replica {
            roles: Roles::new(&state),
            state,
            table: None,
            written: LatestStamps::default(),
            in_flight: false,
            begun_ms: None,
            converged: None,
        }
    }

    /// Handles all inputs and returns the batch to write. The next step may begin when this one is
    /// persisted.
    ///
    /// # Errors
    /// If the store cannot be read. The replica must then not be used again. Also if an earlier
    /// step is not persisted yet.
    pub fn step(&mut self, inputs: Vec<Input>, cx: &Cx<'_>) -> Result<Unpersisted, StoreError> {
        if self.in_flight {
            return Err(StoreError::Io { what: "a step began before the one before it was persisted".into() });
        }
        self.begun_ms.get_or_insert(cx.now_ms);
        let state = &mut self.state;
        let table = match &mut self.table {
            Some(table) => table,
            none => none.insert(Table::open(cx.view, state.namespace, &state.meta.summary)?),
        };
        duet_proto::planted_bug!(state.config, StaleKeyLists, table.plant_stale_key_lists());
        cx.view.warm(state.namespace, &mut inputs.iter().flat_map(Input::written_keys));
        let ended_late = expire::are_left(table, &state.meta);
        let mut registers = Registers::new(cx.view, state.id(), table, &mut self.written);
        registers.reserve(inputs.iter().flat_map(Input::written_keys).count());
        let mut step = Step {
            state,
            cx,
            registers,
            effects: Effects::default(),
            restored: false,
            reversals: Vec::new(),
            ended_late,
        };
        for input in inputs {
            self.roles.take(&mut step, input)?;
        }
        self.roles.finish(&mut step)?;
        step.registers.write_index();

        let Step { registers: Registers { mut batch, indexed, indexed_to, updates, ends, .. }, effects, .. } = step;
        table.write(&state.meta.summary, &mut batch);
        conflicts::put_found(&mut batch, state.namespace, &effects.conflicts);
        self.written.all.join(&indexed_to);
        if state.meta != state.synced {
            state.durable_meta().write(&mut batch, state.namespace, state.epoch)?;
        }
        state.beyond |= !state.meta.frontier.covers(&indexed_to);
        self.in_flight = true;
        // A replica that has converged reports its digest, so the digest must be certain.
        let certain = !state.meta.miscounted && !expire::are_left(table, &state.meta);
        let converged = self.roles.convergence.finished().filter(|_| certain);
        Ok(Unpersisted {
            batch,
            effects: Effects { changed: updates, indexed, ends, ..effects },
            meta: state.meta.clone(),
            converged,
        })
    }

    /// Notes a record that a reader or a scrub could not read. The next step requests it from the
    /// peers, unless the replica is fenced.
    pub fn report_damage(&mut self, key: Bytes) {
        self.state.report_damage(key);
    }

    /// Returns answers for all writes that wait for copies, if the next epoch begins with them.
    /// That is the case if this replica is a member of the base, because the writes were stamped
    /// before the fence. Otherwise they are late writes, which suffices for those that need one copy.
    pub(crate) fn acknowledge_all(&mut self) -> Vec<(Ticket, Answer)> {
        let members = &self.state.meta.members;
        match self.converged {
            Some(_) => self.roles.writes.waiting.acknowledge_all(members.nodes.len() as u32 / 2 + 1),
            None if members.copies <= 1 && !self.in_flight => self.roles.writes.waiting.acknowledge_all(1),
            None => Vec::new(),
        }
    }

    /// Returns the durable state and the latest reports of peers.
    #[must_use]
    pub fn status(&self) -> Status {
        Status {
            frontier: self.state.synced.frontier.clone(),
            summary: self.state.synced.summary,
            whole: self.state.synced.copy_state == CopyState::Whole,
            version: self.state.synced.members.version,
            moved: self.state.synced.moved.clone(),
            peers: self
                .state
                .peers
                .iter()
                .map(|(node, peer)| (*node, (peer.version, peer.frontier.clone())))
                .collect(),
            held_everywhere: self.held_everywhere(),
            miscounted: self.state.synced.miscounted,
            fence: self.state.synced.fence,
            converged: self.converged,
            counters: self.state.counters,
        }
    }

    /// Returns the floor: the stamps of the tombstones that the replica has forgotten.
    #[must_use]
    pub fn floor(&self) -> &Frontier {
        &self.state.synced.floor
    }

    /// Returns the frontier by which the index was trimmed. Every member has the data up to it, and
    /// index rows up to it have no meaning.
    #[must_use]
    pub fn trimmed(&self) -> &Frontier {
        &self.state.synced.trimmed
    }
}

impl Unpersisted {
    /// Returns the batch to write, and the rest of the step.
    pub fn take_batch(self) -> (Batch, Persisting) {
        (self.batch, Persisting { effects: self.effects, meta: self.meta, converged: self.converged })
    }

    /// Returns the effects that a planted bug performs too early. They are performed again when the
    /// step is durable.
    #[must_use]
    pub fn early_effects(&self, config: &Config) -> Option<Effects> {
        let pushes = config.has_planted(crate::Planted::PushBeforeSync);
        if !pushes && !config.has_planted(crate::Planted::AcknowledgeBeforeSync) {
            return None;
        }
        let mut early = self.effects.clone();
        early.messages.retain(|(_, envelope)| matches!(envelope.message, crate::Message::Push(_)) == pushes);
        if pushes {
            (early.answers, early.fenced, early.orders) = Default::default();
        }
        Some(early)
    }
}

impl Persisting {
    /// Returns whether this step finishes the last session with the members of the base.
    #[must_use]
    pub fn converges(&self, replica: &Replica) -> bool {
        self.converged != replica.converged
    }

    /// Returns the changes for watchers.
    #[must_use]
    pub fn changed(&self) -> &[Update] {
        &self.effects.changed
    }

    /// Returns the stamps and keys of the records that the step has stored, also of those that it has replaced again.
    #[must_use]
    pub fn indexed(&self) -> &[(Stamp, Bytes)] {
        &self.effects.indexed
    }

    pub(crate) fn take_changed(&mut self) -> Vec<Update> {
        std::mem::take(&mut self.effects.changed)
    }

    /// Marks the step as durable and returns its effects.
    #[must_use]
    pub fn persisted(self, replica: &mut Replica) -> Effects {
        replica.state.synced = self.meta;
        replica.converged = self.converged;
        replica.in_flight = false;
        self.effects
    }
}
