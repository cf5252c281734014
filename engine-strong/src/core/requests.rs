//! Requests that wait for an answer. A write waits until its entry is applied, a read until a
//! quorum has confirmed the commit index.

use std::{collections::BTreeMap, time::Duration};

use duet_proto::{Action, Error, Level, Op, SessionId, Stage, StageTimes};
use duet_store::stages::Reply;
use raft::eraftpb::Entry;
use tokio::time::Instant;

use super::unsynced::Unsynced;
use crate::machine::{self, Command, version_at};

/// Bytes of entries in one proposal. A follower forwards it to the leader, so it must fit a frame.
const PROPOSAL_BYTES: usize = 1 << 20;
/// Writes wait for the answer to earlier ones that were forwarded, but not longer than this.
const ANSWER_WAIT: Duration = Duration::from_millis(30);
/// A write without an answer for this long is proposed again.
const REPEAT_AFTER: Duration = Duration::from_secs(1);
/// A link to a distant leader is expected to deliver this much within one margin.
const MARGIN_BYTES: usize = 256 << 10;
/// Writes share an entry up to this size. A single write may be larger.
const ENTRY_BYTES: usize = 64 << 10;

/// A write that waits for its result. Its command is encoded once, and joins the log in this form.
#[derive(Debug)]
pub(crate) struct WaitingWrite {
    /// The encoded command. Dropped once it cannot be proposed again.
    data: Vec<u8>,
    /// Whether the write can be proposed again without being applied twice.
    repeatable: bool,
    /// Whether the write needs its own entry, because its answer may be large or it is the engine's
    /// own.
    alone: bool,
    /// How often the write was proposed. After the first time it may be in a log.
    proposals: u32,
    first_proposed: Option<Instant>,
    pub(crate) arrived: Instant,
    pub(crate) deadline: Instant,
    pub(crate) reply: Reply,
}

impl WaitingWrite {
    /// Creates a client's write.
    pub(crate) fn of_client(
        write: machine::Write,
        key_owner: Option<SessionId>,
        arrived: Instant,
        deadline: Instant,
        reply: Reply,
    ) -> WaitingWrite {
        let repeatable = write.attempt.is_some();
        let alone = match &write.op {
            Op::Transaction { .. } => true,
            Op::Batch { actions } => actions.iter().any(|action| match action {
                Action::Typed(action) => !action.is_write(),
                action => matches!(action, Action::Read { .. }),
            }),
            _ => false,
        };
        let command = match key_owner {
            Some(owner) => Command::KeyedWrite { write, owner },
            None => Command::Write(write),
        };
        let data = command.encode();
        WaitingWrite { data, repeatable, alone, proposals: 0, first_proposed: None, arrived, deadline, reply }
    }

    /// Creates a write of the engine itself. Applying it twice does no harm.
    pub(crate) fn of_engine(command: &Command, arrived: Instant, deadline: Instant, reply: Reply) -> WaitingWrite {
        let data = command.encode();
        WaitingWrite {
            data,
            repeatable: true,
            alone: true,
            proposals: 0,
            first_proposed: None,
            arrived,
            deadline,
            reply,
        }
    }

    /// Returns whether the write was proposed to an earlier leader and cannot be repeated.
    pub(crate) fn is_lost(&self, led_since: Instant) -> bool {
        self.proposals > 0 && !self.repeatable && self.arrived < led_since
    }

    /// Returns the time since the proposal. The disk and the replicas work side by side, so the replicas get only the time
    /// by which they were slower.
    pub(super) fn waits(&self, unsynced: &Unsynced, now: Instant) -> StageTimes {
        let Some(proposed) = self.first_proposed else { return StageTimes::default() };
        let disk = unsynced.longest_wait(proposed, now);
        StageTimes::default().with(Stage::Disk, disk).with(Stage::Replicas, (now - proposed).saturating_sub(disk))
    }

    /// Turns the result of the state machine into the answer for the client. If the write was
    /// proposed more than once, an expired session does not prove that it had no effect: an earlier
    /// proposal may have been applied and its result forgotten.
    pub(crate) fn answer<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        match result {
            Err(Error::SessionExpired { .. }) if self.proposals > 1 => {
                let why =
                    "the write was sent to the log more than once, and the first result is no longer known".into();
                Err(Error::OutcomeUnknown { why })
            }
            result => result,
        }
    }
}

/// The writes of one group that wait on this node, by their request counter.
///
/// Invariant: `all` contains every write, and `held` those that must still be proposed, in order of
/// arrival.
#[derive(Debug, Default)]
pub(crate) struct Writes {
    all: BTreeMap<u64, WaitingWrite>,
    held: BTreeMap<u64, ()>,
    bytes: usize,
    /// The last write that was forwarded to the leader, and when.
    forwarded: Option<(u64, Instant)>,
}

/// The state of a write that ends without a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The write is in no log and never will be.
    NotDone,
    /// The write may be in a log.
    Unknown,
}

impl Writes {
    pub(crate) fn hold(&mut self, counter: u64, write: WaitingWrite) {
        self.bytes += write.data.len();
        self.all.insert(counter, write);
        self.held.insert(counter, ());
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(crate) fn has_held(&self) -> bool {
        !self.held.is_empty()
    }

    /// Returns the next entries to propose, up to [`PROPOSAL_BYTES`]. Their writes stay held until
    /// [`Writes::proposed`] is called.
    pub(crate) fn next_proposal(&self, level: Level) -> (Vec<u64>, Vec<Entry>) {
        let mut counters = Vec::new();
        let mut size = 0;
        // The size and the writes of each entry.
        let mut entries = Vec::<(usize, Vec<&WaitingWrite>)>::new();
        // Whether the last entry can take no further write.
        let mut full = true;
        for (counter, write) in self.held.keys().filter_map(|c| Some((*c, self.all.get(c)?))) {
            size += write.data.len();
            if size > PROPOSAL_BYTES && !entries.is_empty() {
                break;
            }
            counters.push(counter);
            match entries.last_mut() {
                Some((bytes, writes)) if !full && !write.alone && *bytes + write.data.len() <= ENTRY_BYTES => {
                    *bytes += write.data.len();
                    writes.push(write);
                }
                _ => {
                    entries.push((1 + write.data.len(), vec![write]));
                    full = write.alone;
                }
            }
        }
        let entry = |(bytes, writes): (usize, Vec<&WaitingWrite>)| {
            let mut data = Vec::with_capacity(bytes);
            data.push(version_at(level));
            writes.iter().for_each(|write| data.extend_from_slice(&write.data));
            Entry { data, ..Entry::default() }
        };
        (counters, entries.into_iter().map(entry).collect())
    }

    /// Raft has taken these writes. Returns how many of them were repeated.
    pub(crate) fn proposed(&mut self, counters: &[u64], now: Instant) -> u64 {
        let mut repeated = 0;
        for counter in counters {
            self.held.remove(counter);
            if let Some(write) = self.all.get_mut(counter) {
                repeated += u64::from(write.proposals > 0);
                write.proposals += 1;
                write.first_proposed.get_or_insert(now);
                write.arrived = now;
                if !write.repeatable {
                    self.bytes -= std::mem::take(&mut write.data).len();
                }
            }
        }
        repeated
    }

    /// Notes that the leader gets the writes that Raft has just taken.
    pub(crate) fn forwarded(&mut self, counters: &[u64], now: Instant) {
        self.forwarded = counters.last().map(|last| (*last, now));
    }

    /// Returns whether an answer to forwarded writes is expected soon. Writes that wait for it reach the leader in one
    /// message and share an entry. A single client never waits.
    pub(crate) fn expects_answer(&self, now: Instant) -> bool {
        self.forwarded.is_some_and(|(last, at)| now - at < ANSWER_WAIT && self.all.contains_key(&last))
    }

    /// All proposals may be lost. Holds the writes that can be repeated.
    pub(crate) fn repeat_all(&mut self) {
        self.repeat(|_| true);
    }

    /// Holds the writes without an answer for [`REPEAT_AFTER`]. The time doubles with each
    /// proposal, because copies make a slow connection slower. With distant voters, the time grows with the bytes under way.
    pub(crate) fn repeat_overdue(&mut self, now: Instant, margin: Duration) {
        let first = REPEAT_AFTER + margin * (1 + self.bytes / MARGIN_BYTES).min(16) as u32;
        self.repeat(|write| now - write.arrived >= first * (1 << (write.proposals - 1).min(5)));
    }

    fn repeat(&mut self, which: impl Fn(&WaitingWrite) -> bool) {
        let repeated = self.all.iter().filter(|(_, write)| write.repeatable && write.proposals > 0 && which(write));
        self.held.extend(repeated.map(|(counter, _)| (*counter, ())));
    }

    pub(crate) fn take(&mut self, counter: u64) -> Option<WaitingWrite> {
        let write = self.all.remove(&counter)?;
        self.held.remove(&counter);
        self.bytes -= write.data.len();
        Some(write)
    }

    /// Removes and returns the writes for which `over` is true.
    pub(crate) fn take_if(&mut self, mut over: impl FnMut(&WaitingWrite) -> bool) -> Vec<(WaitingWrite, Outcome)> {
        let counters: Vec<u64> = self.all.iter().filter(|(_, w)| over(w)).map(|(c, _)| *c).collect();
        counters
            .into_iter()
            .filter_map(|c| self.take(c))
            .map(|w| {
                let outcome = if w.proposals > 0 { Outcome::Unknown } else { Outcome::NotDone };
                (w, outcome)
            })
            .collect()
    }
}

/// A read.
#[derive(Debug)]
pub(crate) struct Read {
    pub(crate) op: Op,
    /// The time by which values count as ended, or 0.
    pub(crate) time_ms: u64,
    pub(crate) arrived: Instant,
    /// When a quorum has confirmed the commit index.
    pub(crate) confirmed: Option<Instant>,
    pub(crate) deadline: Instant,
    pub(crate) reply: Reply,
}

impl Read {
    /// Returns the time since the arrival: first for a quorum, then for the entries before the read.
    pub(super) fn waits(&self, unsynced: &Unsynced, now: Instant) -> StageTimes {
        let confirmed = self.confirmed.unwrap_or(now);
        let waits = StageTimes::default().with(Stage::Replicas, confirmed - self.arrived);
        if confirmed == now {
            return waits;
        }
        let disk = unsynced.longest_wait(confirmed, now);
        waits.with(Stage::Disk, disk).with(Stage::Log, (now - confirmed).saturating_sub(disk))
    }
}

#[derive(Debug)]
struct Round {
    begun: Instant,
    reads: Vec<Read>,
}

/// The reads of one group that wait on this node.
///
/// All reads that wait share one ReadIndex round. No two rounds have the same number, because Raft
/// may answer a number that it has seen before with an old index.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    waiting: Vec<Read>,
    rounds: BTreeMap<u64, Round>,
    /// Confirmed reads, by the index that must be applied first.
    confirmed: BTreeMap<u64, Vec<Read>>,
    /// Reads that wait only for their turn, and need no quorum any more.
    postponed: Vec<Read>,
    /// Recently lost rounds, less the answered ones.
    losses: u32,
    /// The number of reads in the last round. The next one begins with room for as many.
    last_round: usize,
}

impl Reads {
    /// Rounds at the same time.
    const MAX_ROUNDS: usize = 8;
    /// The highest value of `losses`.
    const MAX_LOSSES: u32 = 5;

    pub(crate) fn push(&mut self, read: Read) {
        if self.waiting.is_empty() {
            self.waiting.reserve(self.last_round);
        }
        self.waiting.push(read);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.rounds.is_empty() && self.confirmed.is_empty() && self.postponed.is_empty()
    }

    /// Returns whether a round should begin.
    pub(crate) fn wants_round(&self) -> bool {
        !self.waiting.is_empty() && self.rounds.len() < Self::MAX_ROUNDS
    }

    /// Begins round `number` with all reads that wait.
    pub(crate) fn begin(&mut self, number: u64, now: Instant) {
        let reads = std::mem::take(&mut self.waiting);
        self.last_round = reads.len();
        self.rounds.insert(number, Round { begun: now, reads });
    }

    /// Returns the number of the oldest round without an answer.
    pub(crate) fn first_round(&self) -> Option<u64> {
        self.rounds.keys().next().copied()
    }

    /// A quorum has answered a round. Earlier rounds get their own answers.
    pub(crate) fn confirm(&mut self, number: u64, index: u64, now: Instant) {
        if let Some(mut round) = self.rounds.remove(&number) {
            round.reads.iter_mut().for_each(|read| read.confirmed = Some(now));
            self.losses = self.losses.saturating_sub(1);
            append(self.confirmed.entry(index).or_default(), round.reads);
        }
    }

    /// Gives up rounds without an answer after `timeout`. Their reads wait for the next round. Each
    /// lost round doubles the timeout and each answer halves it, so that reads succeed on a slow
    /// network.
    pub(crate) fn retry_lost(&mut self, now: Instant, timeout: Duration) {
        let Some(before) = now.checked_sub(timeout * (1 << self.losses)) else { return };
        if self.rounds.values().any(|round| round.begun <= before) {
            self.losses = (self.losses + 1).min(Self::MAX_LOSSES);
            self.retry_begun_by(before);
        }
    }

    /// Gives up the rounds that began until `before`. Their reads wait for the next round.
    pub(crate) fn retry_begun_by(&mut self, before: Instant) {
        let lost: Vec<u64> = self.rounds.iter().filter(|(_, r)| r.begun <= before).map(|(n, _)| *n).collect();
        for number in lost {
            if let Some(round) = self.rounds.remove(&number) {
                self.waiting.extend(round.reads);
            }
        }
    }

    /// Removes and returns the reads that can be served when `applied` is applied.
    pub(crate) fn ready(&mut self, applied: u64) -> Vec<Read> {
        let mut ready = std::mem::take(&mut self.postponed);
        while let Some(first) = self.confirmed.first_entry().filter(|first| *first.key() <= applied) {
            append(&mut ready, first.remove());
        }
        ready
    }

    /// Keeps reads that could be served now for the next step.
    pub(crate) fn postpone(&mut self, reads: impl IntoIterator<Item = Read>) {
        self.postponed.extend(reads);
    }

    pub(crate) fn has_postponed(&self) -> bool {
        !self.postponed.is_empty()
    }

    /// Removes and returns the postponed reads for which `over` is true.
    pub(crate) fn take_postponed_if(&mut self, mut over: impl FnMut(&Read) -> bool) -> Vec<Read> {
        self.postponed.extract_if(.., |read| over(read)).collect()
    }

    /// Removes and returns the reads for which `over` is true, except for postponed ones.
    pub(crate) fn take_if(&mut self, mut over: impl FnMut(&Read) -> bool) -> Vec<Read> {
        let lists = std::iter::once(&mut self.waiting)
            .chain(self.rounds.values_mut().map(|r| &mut r.reads))
            .chain(self.confirmed.values_mut());
        let mut taken = Vec::new();
        for list in lists {
            taken.extend(list.extract_if(.., |read| over(read)));
        }
        self.rounds.retain(|_, round| !round.reads.is_empty());
        self.confirmed.retain(|_, reads| !reads.is_empty());
        taken
    }
}

/// Appends reads to a list. Usually that is empty, and none of them needs to be copied.
fn append(list: &mut Vec<Read>, reads: Vec<Read>) {
    if list.is_empty() {
        *list = reads;
    } else {
        list.extend(reads);
    }
}

#[cfg(test)]
mod tests {
    use duet_proto::{Boot, Epoch, Hlc, Mutation, NodeId};

    use super::*;
    use crate::machine::RequestId;

    /// Returns the entries of a proposal of these writes, each as a list of request counters.
    fn shared(ops: impl IntoIterator<Item = Op>) -> Vec<Vec<u64>> {
        let mut writes = Writes::default();
        let now = Instant::now();
        for (op, counter) in ops.into_iter().zip(1..) {
            let request = RequestId { node: NodeId(1), boot: Boot(1), counter };
            let write = machine::Write { request, proposed: Hlc(1), attempt: None, op };
            writes.hold(counter, WaitingWrite::of_client(write, None, now, now, Reply::unheard()));
        }
        let seal = |request| Command::Seal { request, next: Epoch(2) };
        let request = RequestId { node: NodeId(1), boot: Boot(1), counter: 99 };
        writes.hold(99, WaitingWrite::of_engine(&seal(request), now, now, Reply::unheard()));
        let said = |entry: Entry| {
            let commands = Command::decode(&entry.data, Level::NEWEST).unwrap().into_iter();
            commands.map(|c| if let Command::Write(write) = c { write.request.counter } else { 99 }).collect()
        };
        writes.next_proposal(Level::NEWEST).1.into_iter().map(said).collect()
    }

    #[test]
    fn writes_share_entries_unless_the_answer_may_be_large() {
        let put = |size: usize| Op::Write { mutation: Mutation::put("k", vec![0; size]) };
        let transaction =
            Op::Transaction { compares: vec![], then: vec![], otherwise: vec![], reads: vec!["k".into()] };
        let ops = [put(1), put(1), transaction.clone(), put(1), transaction.clone(), transaction, put(1), put(1)];
        assert_eq!(shared(ops), [&[1, 2][..], &[3], &[4], &[5], &[6], &[7, 8], &[99]]);
        let large = ENTRY_BYTES / 2;
        assert_eq!(shared([put(large), put(large), put(1), put(3 * large)]), [&[1][..], &[2, 3], &[4], &[99]]);
        let most = shared((0..40).map(|_| put(large))).concat();
        assert_eq!(
            most,
            (1..PROPOSAL_BYTES as u64 / large as u64).collect::<Vec<_>>(),
            "the rest is for another proposal"
        );
    }

    #[test]
    fn later_writes_wait_for_an_answer_that_is_expected_soon() {
        let mut writes = Writes::default();
        let now = Instant::now();
        let write = |counter| {
            let request = RequestId { node: NodeId(1), boot: Boot(1), counter };
            WaitingWrite::of_engine(&Command::DropTombstones { request }, now, now, Reply::unheard())
        };
        assert!(!writes.expects_answer(now), "the first write is forwarded at once");
        for last in [2, 4] {
            (last - 1..=last).for_each(|counter| writes.hold(counter, write(counter)));
            writes.forwarded(&[last - 1, last], now);
            assert!(writes.expects_answer(now));
            assert!(!writes.expects_answer(now + ANSWER_WAIT), "the leader may have lost it");
            writes.take(last);
            assert!(!writes.expects_answer(now));
        }
    }

    #[test]
    fn overdue_writes_are_repeated_with_growing_pauses() {
        let mut writes = Writes::default();
        let mut now = Instant::now();
        let settle = Command::DropTombstones { request: RequestId { node: NodeId(1), boot: Boot(1), counter: 1 } };
        writes.hold(1, WaitingWrite::of_engine(&settle, now, now, Reply::unheard()));
        let expired = || Err::<(), _>(Error::SessionExpired { floor: 2, seen: 0 });
        let mut after = Vec::new();
        for second in 0..40 {
            writes.repeat_overdue(now, Duration::ZERO);
            if writes.has_held() {
                after.push(second);
                writes.proposed(&[1], now);
                let once = matches!(writes.all[&1].answer(expired()), Err(Error::SessionExpired { .. }));
                assert_eq!(once, second == 0, "the first of several may have run");
            }
            now += Duration::from_secs(1);
        }
        assert_eq!(after, [0, 1, 3, 7, 15, 31]);
    }

    #[test]
    fn reads_are_ready_when_the_index_of_their_round_is_applied() {
        let mut reads = Reads::default();
        let now = Instant::now();
        let get = |number: u64| Op::Get { key: number.to_string().into() };
        for (number, index) in [(1, 7), (2, 7), (3, 8), (4, 9)] {
            reads.push(Read {
                time_ms: 0,
                op: get(number),
                arrived: now,
                confirmed: None,
                deadline: now,
                reply: Reply::unheard(),
            });
            reads.begin(number, now);
            reads.confirm(number, index, now);
        }
        let mut ready = |applied| reads.ready(applied).into_iter().map(|read| read.op).collect::<Vec<_>>();
        assert_eq!(ready(6), []);
        assert_eq!(ready(8), [1, 2, 3].map(get));
        assert_eq!(ready(u64::MAX), [get(4)]);
        assert!(reads.is_empty());
    }

    /// Each answer takes three times as long as the first timeout.
    #[test]
    fn a_read_gets_through_a_slow_network() {
        let patience = Duration::from_millis(200);
        let latency = Duration::from_millis(600);
        let mut reads = Reads::default();
        let mut now = Instant::now();
        let mut number = 0;
        for turn in 0..3 {
            let reply = Reply::unheard();
            let deadline = now + latency * 10;
            reads.push(Read {
                op: Op::Get { key: "k".into() },
                time_ms: 0,
                arrived: now,
                confirmed: None,
                deadline,
                reply,
            });
            let mut under_way = Vec::new();
            while reads.ready(u64::MAX - 1).is_empty() {
                assert!(now < deadline, "turn {turn} never ends");
                if reads.wants_round() {
                    number += 1;
                    reads.begin(number, now);
                    under_way.push((number, now + latency));
                }
                now += Duration::from_millis(50);
                for (number, _) in under_way.extract_if(.., |(_, due)| *due <= now) {
                    reads.confirm(number, 1, now);
                }
                reads.retry_lost(now, patience);
            }
        }
    }
}
