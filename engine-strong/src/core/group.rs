//! One replica of a group, from a request to its answer.
//!
//! ```text
//!   write ─► writes ─► propose ─► Raft ─► ready ─┬─► batch ───► disk ─► persisted ─► Raft
//!                                                ├─► messages ─► peers
//!   read ──► reads ──► ReadIndex ─► Raft         └─► applier ──► answers
//! ```

mod applying;
mod copying;
mod leading;
mod pacing;
mod receiving;
mod recovering;
mod refusing;
mod snapshots;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use duet_proto::{
    Answer, Boot, EpochId, Error, Flow, FlowMeter, Meta, NamespaceId, NamespaceName, NodeId, Op, planted_bug,
};
use duet_store::{Batch, Feed, Store, StoreError, intake::Intake};
use raft::{
    RawNode, StateRole,
    eraftpb::{ConfState, EntryType, Message, MessageType},
};
use tokio::{sync::Semaphore, time::Instant};

use super::{
    applier::Applier,
    commit_notices::CommitNotices,
    copies::GroupCopies,
    election::ElectionTimer,
    ends::Ends,
    leadership::{Leadership, MESSAGE_BYTES, MESSAGES, exceeds_lane},
    members,
    offload::{Job, OffloadedApply},
    peers::Peers,
    requests::{Outcome, Read, Reads, WaitingWrite, Writes},
    snapshot_install::Download,
    unsynced::Unsynced,
    wire::{Bulk, Item, Outbox, split},
};
use crate::{
    Config, Metrics,
    log::Log,
    machine::{self, Command, Machine, MachineError, RequestIds},
};

/// The reason why a replica stops. Other groups of the node continue.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Fault(pub(crate) String);

impl From<StoreError> for Fault {
    fn from(error: StoreError) -> Fault {
        Fault(error.to_string())
    }
}

impl From<MachineError> for Fault {
    fn from(error: MachineError) -> Fault {
        Fault(error.to_string())
    }
}

impl From<raft::Error> for Fault {
    fn from(error: raft::Error) -> Fault {
        Fault(error.to_string())
    }
}

/// The surroundings of a group during one step of the host, and the outputs of that step.
pub(crate) struct StepContext<'a> {
    pub(crate) config: &'a Config,
    pub(crate) store: &'a Arc<dyn Store>,
    pub(crate) peers: &'a Peers,
    pub(crate) requests: &'a RequestIds,
    /// The free bytes for the waiting appends of all groups.
    pub(crate) intake_room: &'a Arc<Semaphore>,
    pub(crate) now: Instant,
    /// The ticket of the write of this step.
    pub(crate) ticket: u64,
    /// The content of that write.
    pub(crate) batch: &'a mut Batch,
    /// Messages that wait for a write, by its ticket.
    pub(crate) held: &'a mut BTreeMap<u64, Outbox>,
    /// Groups that must learn when the write is durable.
    pub(crate) unsynced: &'a mut BTreeSet<EpochId>,
    /// Messages that may be sent at once.
    pub(crate) out: &'a mut Outbox,
    /// Followers that need a snapshot.
    pub(crate) need_snapshot: &'a mut Vec<(EpochId, NodeId)>,
    /// Messages about snapshots.
    pub(crate) bulk: &'a mut Vec<(NodeId, Bulk)>,
    /// Committed entries for another task to apply.
    pub(crate) jobs: &'a mut Vec<Job>,
    pub(crate) notices: &'a mut CommitNotices,
    /// Groups whose data in the store has changed.
    pub(crate) changed: &'a mut Vec<EpochId>,
    pub(crate) metrics: &'a mut Metrics,
    /// The number of the last read round of the node.
    pub(crate) rounds: &'a mut u64,
}

pub(crate) struct Group {
    pub(super) id: EpochId,
    pub(super) name: NamespaceName,
    node: NodeId,
    boot: Boot,
    /// Raft and its log.
    pub(super) raw: RawNode<Log>,
    pub(super) applier: Applier,
    /// Present while this replica leads.
    leadership: Option<Leadership>,
    /// A snapshot that is arriving while the old data is served.
    pub(super) download: Option<Download>,
    /// The copies that other members receive.
    pub(super) copies: GroupCopies,
    intake: Intake<receiving::WaitingAppend>,
    /// The commit index in the latest append. Raft's own is at most the end of this replica's log.
    leader_commit: u64,
    /// When an append last found no room to wait.
    last_dropped_append: Option<Instant>,
    /// When a client last wrote through this member.
    pub(super) last_client_write: Option<Instant>,
    writes: Writes,
    reads: Reads,
    /// The size of the answers to reads since the last step.
    served_bytes: usize,
    unsynced: Unsynced,
    /// The changes for watchers.
    feed: Arc<Feed>,
    ends: Ends,
    election: ElectionTimer,
    /// The traffic since the replica was opened.
    traffic: FlowMeter,
    opened: Instant,
    /// The last known term and leader, and since when.
    led_by: (u64, u64),
    led_since: Instant,
    /// When the leader and a majority were last heard.
    quorum_seen: Instant,
    /// When the group last had something to do.
    active: Instant,
    pub(super) asleep: bool,
    /// A leader tells followers at once of committed entries up to this index.
    announce_until: u64,
    /// The last tick at which a request was refused for lack of a quorum.
    refused: Option<Instant>,
    /// The node is stopping, and this replica has handed its leadership over.
    resigned: bool,
    /// The leader or the members have changed since the host last published them.
    pub(super) info_changed: bool,
    /// The next call of [`Group::process`] checks everything, even if no input requires it.
    pub(super) check_all: bool,
}

impl Group {
    pub(crate) fn new(
        config: &Config,
        id: EpochId,
        name: NamespaceName,
        log: Log,
        machine: Option<Machine>,
        now: Instant,
    ) -> Result<Group, Fault> {
        let raft_config = raft::Config {
            id: u64::from(config.node.0),
            election_tick: config.election.start as usize,
            min_election_tick: config.election.start as usize,
            max_election_tick: config.election.end as usize,
            heartbeat_tick: config.heartbeat as usize,
            applied: log.applied.index,
            max_size_per_msg: MESSAGE_BYTES,
            max_inflight_msgs: MESSAGES,
            check_quorum: true,
            pre_vote: true,
            batch_append: true,
            // The next entries announce the commit index, or `Group::announce` does.
            skip_bcast_commit: true,
            max_uncommitted_size: config.pending_bytes as u64,
            max_committed_size_per_ready: 8 << 20,
            ..raft::Config::default()
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raw = RawNode::new(&raft_config, log, &logger)?;
        let mut group = Group {
            id,
            name,
            node: config.node,
            boot: config.boot,
            raw,
            applier: Applier::new(machine),
            leadership: None,
            download: None,
            copies: GroupCopies::default(),
            intake: Intake::new(now),
            leader_commit: 0,
            last_dropped_append: None,
            last_client_write: None,
            writes: Writes::default(),
            reads: Reads::default(),
            served_bytes: 0,
            unsynced: Unsynced::default(),
            feed: config.feeds.of(id.namespace),
            ends: Ends::default(),
            election: ElectionTimer::new(config, id),
            traffic: FlowMeter::default(),
            opened: now,
            led_by: (0, 0),
            led_since: now,
            quorum_seen: now,
            active: now,
            asleep: false,
            announce_until: 0,
            refused: None,
            resigned: false,
            info_changed: true,
            check_all: true,
        };
        group.applier.publish(&group.feed);
        group.election.update(&mut group.raw, config);
        if id.namespace == NamespaceId::SYSTEM {
            group.announce_until(u64::MAX);
        }
        // The only voter of a group needs no election timeout.
        let conf = group.conf();
        if conf.voters == [u64::from(config.node.0)] && conf.voters_outgoing.is_empty() {
            group.raw.campaign()?;
            group.election.update(&mut group.raw, config);
            group.update_leadership();
        }
        Ok(group)
    }

    pub(crate) fn conf(&self) -> &ConfState {
        &self.raw.store().conf
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        Some(NodeId(self.raw.raft.leader_id as u32)).filter(|node| node.0 != 0)
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// Returns the index up to which entries are applied.
    pub(crate) fn applied(&self) -> u64 {
        self.applier.machine().map_or_else(|| self.written(), Machine::applied)
    }

    /// Returns the index up to which the changes of applied entries are in the store.
    fn written(&self) -> u64 {
        self.raw.store().applied.index
    }

    /// Returns whether requests wait for an answer.
    pub(super) fn is_busy(&self) -> bool {
        !self.writes.is_empty() || !self.reads.is_empty()
    }

    /// Returns the size of the writes that wait for an answer.
    pub(super) fn waiting_bytes(&self) -> usize {
        self.writes.bytes()
    }

    /// Names the group in errors of the state machine.
    fn machine_group(&self) -> machine::MachineContext {
        machine::MachineContext {
            namespace: self.id.namespace,
            epoch: self.id.epoch,
            name: self.name.clone(),
            node: self.node,
        }
    }

    // --- requests

    /// Takes a write. It is proposed together with all others that have arrived.
    pub(crate) fn write(&mut self, counter: u64, write: WaitingWrite) {
        self.writes.hold(counter, write);
    }

    /// Takes a linearizable read.
    pub(crate) fn read(&mut self, cx: &mut StepContext<'_>, read: Read) -> Result<(), Fault> {
        planted_bug!(cx.config, ReadWithoutReadIndex, return self.serve(cx, read).map(drop));
        self.reads.push(read);
        Ok(())
    }

    /// Takes a read that needs no quorum.
    pub(crate) fn read_locally(&mut self, cx: &mut StepContext<'_>, read: Read) -> Result<(), Fault> {
        if self.served_bytes < applying::STEP_READ_BYTES {
            self.served_bytes += self.serve(cx, read)?;
        } else {
            self.reads.postpone([Read { confirmed: Some(cx.now), ..read }]);
        }
        Ok(())
    }

    /// Answers a read from the applied state. Returns the size of the answer.
    pub(crate) fn serve(&mut self, cx: &mut StepContext<'_>, read: Read) -> Result<usize, Fault> {
        self.take_back(cx)?;
        if matches!(read.op, Op::Scan { .. } | Op::List(_)) {
            self.write_applied(cx)?;
        }
        let mut result = match self.applier.machine() {
            Some(machine) => machine.read_at(&**cx.store, &read.op, read.time_ms),
            None => Err(Error::Unavailable { node: self.node, why: "its replica is still catching up".into() }),
        };
        cx.metrics.reads += 1;
        let bytes = result.as_mut().map_or(0, duet_proto::Outcome::row_bytes);
        let waits = read.waits(&self.unsynced, cx.now);
        read.reply.send_after(waits, result.map(|outcome| Answer { outcome, meta: self.meta() }));
        Ok(bytes)
    }

    /// Returns the answer to a write, if this replica has applied a copy of it.
    pub(crate) fn answer_of(
        &mut self,
        cx: &mut StepContext<'_>,
        attempt: &duet_proto::WriteId,
    ) -> Result<Option<Result<Answer, Error>>, Fault> {
        self.take_back(cx)?;
        let result = self.applier.machine().and_then(|machine| machine.answer_of(&**cx.store, attempt));
        Ok(result.map(|result| result.map(|outcome| Answer { outcome, meta: self.meta() })))
    }

    fn meta(&self) -> Meta {
        let leader = self.leader().filter(|leader| *leader != self.node);
        Meta { epoch: self.id.epoch, position: self.applied(), leader, ..Meta::default() }
    }

    /// Returns an error if a majority could accept a client's write only by using the reserve of a
    /// full disk. Deletes and the cluster's own writes are exempt: they are small and free space.
    pub(crate) fn disk_full(&self, cx: &StepContext<'_>, op: &Op) -> Option<Error> {
        let (node, full) = cx.peers.full_disk(self.conf(), cx.now)?;
        (self.id.namespace != NamespaceId::SYSTEM && full.refuses(op)).then(|| full.at(node))
    }

    // --- time

    /// Advances Raft's clock by one tick.
    pub(crate) fn tick(&mut self, cx: &mut StepContext<'_>) -> Result<(), Fault> {
        self.write_applied(cx)?;
        self.applier.measure(&self.feed, cx)?;
        self.deliver_due(cx)?;
        let candidate = |role| matches!(role, StateRole::PreCandidate | StateRole::Candidate);
        let before = self.raw.raft.state;
        let margin = cx.peers.group_margin(self.conf());
        self.check_all = true;
        if !self.asleep && !self.applier.is_installing() {
            let margin = margin + self.disk_margin(cx.config);
            self.election.tick(&mut self.raw, cx.config, margin);
            self.seek_leader(cx);
        }
        if !candidate(before) && candidate(self.raw.raft.state) {
            cx.metrics.elections += 1;
        }
        self.see_quorum(cx.peers, cx.now);
        let refusals = cx.metrics.no_quorum;
        self.expire(cx);
        if cx.metrics.no_quorum > refusals {
            self.refused = Some(cx.now);
        }
        self.reads.retry_lost(cx.now, cx.config.tick * 4 + margin);
        if !self.is_leader() && self.leader().is_some() {
            // Only proposals that were forwarded can be lost without a change of the term.
            self.writes.repeat_overdue(cx.now, margin);
        }
        if let Some(installation) = self.applier.installation() {
            installation.tick(cx);
        } else {
            self.tick_download(cx)?;
        }
        self.fall_asleep(cx);
        Ok(())
    }

    /// Answers requests that have waited too long.
    fn expire(&mut self, cx: &mut StepContext<'_>) {
        if !self.is_busy() {
            return;
        }
        // An election needs the margin twice: for its timeout, and for its messages.
        let margin = cx.peers.group_margin(self.conf());
        let now = cx.now;
        let limit = cx.config.no_quorum_after + 2 * margin;
        let majority = cx.peers.majority(self.conf(), now);
        // If a majority is alive, it will soon elect a leader. Each request may wait for that.
        let reachable = majority.is_some_and(|heard| now - heard <= cx.config.doubt_after + margin);
        let seen = self.quorum_seen;
        let led_since = self.led_since;
        let no_quorum = |arrived: Instant| now - (if reachable { seen.max(arrived) } else { seen }) > limit;
        let view = self.quorum_view(cx.peers, cx.config, now);
        let is_over = |write: &WaitingWrite| {
            now >= write.deadline || no_quorum(write.arrived) || (write.is_lost(led_since) && now - led_since > limit)
        };
        for (write, outcome) in self.writes.take_if(is_over) {
            let error = match outcome {
                Outcome::Unknown => {
                    cx.metrics.unknown += 1;
                    Error::OutcomeUnknown {
                        why: format!("the write was sent to the log, but its result is not known ({view})"),
                    }
                }
                Outcome::NotDone if no_quorum(write.arrived) => {
                    cx.metrics.no_quorum += 1;
                    Error::NoQuorum { namespace: self.name.clone(), seen: view.clone() }
                }
                Outcome::NotDone => timed_out(now, write.arrived, "the leader to accept the write"),
            };
            let waits = write.waits(&self.unsynced, now);
            write.reply.send_after(waits, Err(error));
        }
        for read in self.reads.take_if(|read| now >= read.deadline || no_quorum(read.arrived)) {
            let error = if no_quorum(read.arrived) {
                cx.metrics.no_quorum += 1;
                Error::NoQuorum { namespace: self.name.clone(), seen: view.clone() }
            } else {
                timed_out(now, read.arrived, "a quorum to confirm the read")
            };
            let waits = read.waits(&self.unsynced, now);
            read.reply.send_after(waits, Err(error));
        }
        for read in self.reads.take_postponed_if(|read| now >= read.deadline) {
            let waits = read.waits(&self.unsynced, now);
            read.reply.send_after(waits, Err(timed_out(now, read.arrived, "earlier reads of large values")));
        }
    }

    /// Ends the replica and answers all requests that wait.
    pub(crate) fn stop(mut self, why: &str) {
        for (write, outcome) in self.writes.take_if(|_| true) {
            let error = match outcome {
                Outcome::Unknown => Error::OutcomeUnknown { why: why.to_owned() },
                Outcome::NotDone => Error::Unavailable { node: self.node, why: why.to_owned() },
            };
            write.reply.send(Err(error));
        }
        for read in self.reads.take_if(|_| true).into_iter().chain(self.reads.take_postponed_if(|_| true)) {
            read.reply.send(Err(Error::Unavailable { node: self.node, why: why.to_owned() }));
        }
    }

    // --- one step

    /// Does everything that is possible now.
    pub(crate) fn process(&mut self, cx: &mut StepContext<'_>) -> Result<(), Fault> {
        self.served_bytes = 0;
        // A client with few connections would otherwise wait for a tick with each of its requests.
        self.refused.take_if(|refused| cx.now - *refused > cx.config.no_quorum_after);
        if self.refused.is_some() && self.leader().is_none() {
            self.expire(cx);
        }
        if self.applier.offload().is_some_and(OffloadedApply::is_done) {
            self.take_back(cx)?;
        }
        let mut check = self.is_apply_due();
        if check {
            self.apply(cx)?;
        }
        self.deliver_due(cx)?;
        self.install_snapshot(cx)?;
        if self.applier.is_moving_rows() {
            return Ok(());
        }
        check |= std::mem::take(&mut self.check_all) || self.writes.has_held() || self.reads.wants_round();
        check |= self.reads.has_postponed();
        if !check && !self.raw.has_ready() {
            // The input was an answer that no quorum needed, or a sync for which no request waits.
            return Ok(());
        }
        self.election.update(&mut self.raw, cx.config);
        self.notice_leader(cx);
        let mut more = self.propose(cx);
        self.begin_read_round(cx);
        while self.raw.has_ready() {
            self.ready(cx)?;
            self.election.update(&mut self.raw, cx.config);
            more = more && self.propose(cx);
        }
        self.notice_leader(cx);
        self.schedule_notice(cx);
        self.use_applied(cx)
    }

    /// Returns whether the group has more to do in the next step, even without input.
    pub(crate) fn has_more(&self) -> bool {
        self.applier.is_move_due() || self.is_apply_due() || self.has_postponed_reads()
    }

    pub(crate) fn has_postponed_reads(&self) -> bool {
        self.reads.has_postponed() && self.applier.machine().is_some()
    }

    /// Starts or ends the leadership if Raft's role has changed. The host calls this after each
    /// input.
    pub(super) fn update_leadership(&mut self) {
        let term = self.raw.raft.term;
        if !self.is_leader() {
            self.leadership = None;
        } else if self.leadership.as_ref().is_none_or(|leadership| leadership.term != term) {
            self.leadership = Some(Leadership::new(term));
        }
    }

    /// If the group has a new leader, requests that depended on the previous one start again.
    fn notice_leader(&mut self, cx: &StepContext<'_>) {
        let now = (self.raw.raft.term, self.raw.raft.leader_id);
        if now != self.led_by {
            self.log_election(cx);
            self.led_by = now;
            self.led_since = cx.now;
            self.info_changed = true;
            self.active = cx.now;
            if now.1 != 0 {
                self.writes.repeat_all();
                self.reads.retry_begun_by(cx.now);
            }
        }
    }

    /// Proposes the writes that wait, up to the size of one message. Returns whether there are
    /// more. Raft must first hand out this proposal, so that it knows how much is on its way.
    fn propose(&mut self, cx: &mut StepContext<'_>) -> bool {
        if !self.writes.has_held() {
            return false;
        }
        if self.is_doubtful(cx) {
            self.see_quorum(cx.peers, cx.now);
            if self.is_doubtful(cx) {
                return false;
            }
        }
        if !self.is_leader() && self.writes.expects_answer(cx.now) {
            return false;
        }
        let (counters, entries) = self.writes.next_proposal(cx.config.level());
        let message = Message { from: u64::from(self.node.0), entries, ..raft_message(MessageType::MsgPropose) };
        if self.raw.step(message).is_err() {
            // No log contains the proposal: the leadership is being transferred, or too much is
            // uncommitted.
            return false;
        }
        self.active = cx.now;
        cx.metrics.proposed += counters.len() as u64;
        cx.metrics.reproposed += self.writes.proposed(&counters, cx.now);
        if !self.is_leader() {
            self.writes.forwarded(&counters, cx.now);
        }
        self.writes.has_held()
    }

    /// Starts a ReadIndex round for all reads that wait.
    fn begin_read_round(&mut self, cx: &mut StepContext<'_>) {
        // A leader drops rounds until it has committed an entry in its term. A replica that does
        // not know that entry yet would have to wait for it in any case.
        if !self.reads.wants_round() || self.leader().is_none() || !self.raw.raft.commit_to_current_term() {
            return;
        }
        *cx.rounds += 1;
        let mut number = *cx.rounds;
        self.reads.begin(number, cx.now);
        planted_bug!(cx.config, ReuseReadContext, number = 0);
        let context = [&self.context_prefix()[..], &number.to_be_bytes()].concat();
        self.active = cx.now;
        cx.metrics.read_rounds += 1;
        self.raw.read_index(context);
    }

    /// Returns the beginning of all read contexts of this boot. The numbers of rounds start again
    /// with each boot, but a context must never be used twice.
    fn context_prefix(&self) -> [u8; 12] {
        let mut prefix = [0; 12];
        prefix[..4].copy_from_slice(&self.node.0.to_be_bytes());
        prefix[4..].copy_from_slice(&self.boot.0.to_be_bytes());
        prefix
    }

    /// A quorum has confirmed the commit index of a read round.
    fn confirm_read_round(&mut self, context: &[u8], index: u64, cx: &StepContext<'_>) {
        let number = context.strip_prefix(&self.context_prefix()).and_then(|number| number.try_into().ok());
        let mut number = number.map(u64::from_be_bytes);
        planted_bug!(cx.config, ReuseReadContext, number = self.reads.first_round().or(number));
        if let Some(number) = number {
            self.reads.confirm(number, index, cx.now);
        }
    }

    /// Handles one `Ready` of Raft. Everything that must be durable goes into the batch of the
    /// step, and the messages that depend on it wait for that write.
    ///
    /// A leader may send entries before its own disk has them (section 10.2.1 of Ongaro's thesis).
    /// The first messages of a term are an exception if the term is not durable, because a sole
    /// voter elects itself without any other node.
    fn ready(&mut self, cx: &mut StepContext<'_>) -> Result<(), Fault> {
        let mut ready = self.raw.ready();
        let number = ready.number();
        let must_sync = ready.must_sync();
        let mut batch = Batch::new();
        if !ready.snapshot().is_empty() {
            self.complete_installation(ready.snapshot(), cx.ticket, &mut batch)?;
        }
        let known = (self.raw.store().hard.term, self.raw.store().hard.vote);
        // A change of the commit index alone need not be stored: the applied position implies it.
        if let Some(hard) = ready.hs().filter(|hard| (hard.term, hard.vote) != known) {
            self.unsynced.add_vote(cx.ticket);
            let mut hard = hard.clone();
            planted_bug!(cx.config, ForgetVote, hard.vote = 0);
            self.raw.mut_store().set_hard(hard, &mut batch);
        }
        let entries = ready.take_entries();
        if entries.iter().any(|entry| entry.entry_type() != EntryType::EntryNormal) {
            // A replica whose log has a change of members must still know after a restart that the
            // previous change was committed. raft-rs lets no replica campaign before it has applied
            // that one. Otherwise it could win with the members of two changes ago.
            let hard = self.raw.raft.hard_state();
            self.raw.mut_store().set_hard(hard, &mut batch);
        }
        cx.metrics.appended += entries.len() as u64;
        self.raw.mut_store().append(entries, &mut batch)?;
        let at_once = ready.take_messages();
        let after_sync = ready.take_persisted_messages();
        let committed = ready.take_committed_entries();
        for state in ready.take_read_states() {
            self.confirm_read_round(&state.request_ctx, state.index, cx);
        }
        self.raw.advance_append_async(ready);
        if let Some(leadership) = &mut self.leadership {
            leadership.adjust_windows(&mut self.raw);
        }
        cx.batch.append(batch);

        if must_sync {
            cx.unsynced.insert(self.id);
            self.unsynced.add(cx.ticket, number, cx.now);
        } else if !self.unsynced.follow(number) {
            self.raw.on_persist_ready(number);
        }
        planted_bug!(cx.config, AnswerBeforeSync, {
            self.unsynced = Unsynced::default();
            self.raw.on_persist_ready(number);
        });
        self.send(at_once, false, cx);
        self.send(after_sync, true, cx);
        self.applier.add(committed);
        // A leader applies at once, because clients wait. A follower answers the leader first and
        // applies in the next step.
        if self.is_leader() { self.apply(cx) } else { Ok(()) }
    }

    /// Sends messages, or holds them until the write that they depend on is durable. `after_sync`:
    /// Raft requires that for messages that promise something.
    fn send(&mut self, messages: Vec<Message>, after_sync: bool, cx: &mut StepContext<'_>) {
        use MessageType as T;
        for mut message in messages {
            let to = NodeId(message.to as u32);
            if matches!(message.msg_type(), T::MsgRequestPreVote | T::MsgRequestVote) && self.is_suspended() {
                continue;
            }
            let kind = message.msg_type();
            match (kind, &mut self.leadership) {
                (T::MsgSnapshot, _) => {
                    self.provide_snapshot(to, cx);
                    continue;
                }
                (T::MsgHeartbeat, Some(leadership)) => {
                    let Some(heartbeat) = leadership.filter_heartbeat(message, &self.raw, cx) else { continue };
                    message = heartbeat;
                }
                (T::MsgAppend, Some(leadership)) => {
                    let announces = leadership.note_append(&message);
                    if announces && !leadership.holds_heartbeats() {
                        cx.notices.cancel(self.id);
                    }
                }
                _ => {}
            }
            let promises = matches!(kind, T::MsgAppendResponse | T::MsgRequestVote | T::MsgRequestVoteResponse);
            let out = match self.unsynced.blocks(after_sync && promises) {
                Some(ticket) => cx.held.entry(ticket).or_default(),
                None => &mut *cx.out,
            };
            if kind == T::MsgAppend && exceeds_lane(&message, out.bytes(to)) {
                // The messages of other groups fill the lane, which would drop the rest. Raft sends the entries again.
                self.raw.report_unreachable(message.to);
                continue;
            }
            // An empty append stays behind the entries that it follows.
            let flow = if matches!(kind, T::MsgAppend | T::MsgPropose) {
                let bytes = message.entries.iter().map(|entry| entry.data.len()).sum();
                self.traffic.count(self.id.namespace, bytes, (cx.now - self.opened).as_millis() as u64)
            } else {
                Flow::Control
            };
            while let Some(rest) = split(&mut message) {
                out.push_in(flow, to, self.id, &Item::Raft(Box::new(std::mem::replace(&mut message, rest))));
            }
            out.push_in(flow, to, self.id, &Item::Raft(Box::new(message)));
        }
    }

    /// The write `ticket` is durable.
    pub(crate) fn persisted(&mut self, ticket: u64, cx: &mut StepContext<'_>) -> Result<(), Fault> {
        if let Some(number) = self.unsynced.durable(ticket, cx.now) {
            self.raw.on_persist_ready(number);
            let persisted = self.raw.raft.raft_log.persisted;
            self.raw.mut_store().persisted(persisted);
            self.finish_installation(ticket, cx)?;
        }
        Ok(())
    }

    // --- the end of values

    /// Returns whether the group sleeps and has no work.
    pub(crate) fn is_idle(&self) -> bool {
        self.asleep
            && !self.is_busy()
            && self.intake.is_empty()
            && !self.applier.machine().is_some_and(Machine::is_measuring)
    }

    /// Returns whether time alone can give the group work.
    pub(crate) fn needs_ticks(&self) -> bool {
        !self.is_idle() || self.is_leader() && self.applier.machine().is_some_and(Ends::follow_time)
    }

    /// See [`Machine::lacks_lease`].
    pub(crate) fn lacks_lease(&mut self, op: &Op, cx: &mut StepContext<'_>) -> Result<bool, Fault> {
        if self.applier.offload().is_some_and(|offload| offload.may_lack_lease(op)) {
            self.take_back(cx)?;
        }
        Ok(self.applier.machine().is_some_and(|machine| machine.lacks_lease(op)))
    }

    pub(crate) fn has_leases(&self) -> bool {
        self.applier.machine().is_some_and(Machine::has_leases)
            || self.applier.offload().is_some_and(|offload| offload.has_leases)
    }

    /// Returns whether [`Group::due_ends`] may find something.
    pub(crate) fn may_end(&self, time_ms: Option<u64>, now: Instant) -> bool {
        let machine = self.applier.machine().filter(|_| self.is_leader());
        machine.is_some_and(|machine| self.ends.may_find(machine, time_ms, now))
    }

    /// Returns what the leader must propose now, because values or leases end.
    pub(crate) fn due_ends(&mut self, mut time_ms: Option<u64>, cx: &StepContext<'_>) -> Vec<Command> {
        planted_bug!(cx.config, DeadlinesEndEarly, time_ms = time_ms.map(|now_ms| now_ms + 60_000));
        let Some(machine) = self.applier.machine().filter(|_| self.raw.raft.state == StateRole::Leader) else {
            return Vec::new();
        };
        planted_bug!(cx.config, LeasesEndEarly, self.ends.trusts_nobody());
        self.ends.note_contact(self.is_doubtful(cx));
        let mut due = self.ends.due(machine, self.raw.raft.term, time_ms, cx);
        due.extend(self.ends.compaction(machine, time_ms, cx));
        due
    }
}

fn notify_members(id: EpochId, raw: &RawNode<Log>, item: &Item, cx: &mut StepContext<'_>) {
    let members: BTreeSet<NodeId> =
        members::all(&raw.store().conf).filter(|node| u64::from(node.0) != raw.raft.id).collect();
    for node in members {
        cx.out.push(node, id, item);
    }
}

fn timed_out(now: Instant, arrived: Instant, awaited: &str) -> Error {
    Error::TimedOut { after_ms: (now - arrived).as_millis() as u64, why: format!("waited for {awaited}") }
}

pub(super) fn raft_message(kind: MessageType) -> Message {
    let mut message = Message::default();
    message.set_msg_type(kind);
    message
}
