//! The roles of a replica, and the way of each input to them.
//!
//! Each role owns its state, and gets the shared state with the [`Step`]. If an input concerns several
//! roles, this file calls them in order.

use duet_proto::{NodeId, origin, planted_bug};
use duet_store::{Standing, StoreError};

use super::{
    Input, Order, Refused, State, Step, Ticket,
    compare::Comparisons,
    converge::Convergence,
    departed::Departed,
    expire::end_values,
    fence::{refused, stash},
    forget::{IndexRows, Tombstones, drop_tombstones},
    heal::Heal,
    peers::{Finding, Reports, reported},
    provisional::ProvisionalValues,
    serve::{Walks, serve_compare, serve_copy, serve_fetch},
    session::Sessions,
    sweep::Sweeper,
    write::{OwnWrites, Writer},
};
use crate::{
    Envelope, Frontier, Members,
    message::{Message, Refusal},
};

#[derive(Debug)]
pub(super) struct Roles {
    pub(super) writes: OwnWrites,
    pub(super) sessions: Sessions,
    pub(super) walks: Walks,
    pub(super) reports: Reports,
    pub(super) comparisons: Comparisons,
    pub(super) convergence: Convergence,
    pub(super) sweeper: Sweeper,
    pub(super) provisional: ProvisionalValues,
    heal: Heal,
    departed: Departed,
    tombstones: Tombstones,
    index: IndexRows,
    /// The members without this one, while it must still settle values.
    removal: Option<Members>,
}

impl Roles {
    pub(super) fn new(state: &State) -> Roles {
        Roles {
            writes: OwnWrites::after(state.meta.frontier.get(state.config.node)),
            sessions: Sessions::new(state.config.node),
            walks: Walks::default(),
            reports: Reports::default(),
            comparisons: Comparisons::default(),
            convergence: Convergence::default(),
            sweeper: Sweeper::default(),
            provisional: ProvisionalValues::default(),
            heal: Heal::default(),
            departed: Departed::default(),
            tombstones: Tombstones::default(),
            index: IndexRows::default(),
            removal: None,
        }
    }

    /// Handles one input of a step.
    pub(super) fn take(&mut self, step: &mut Step<'_>, input: Input) -> Result<(), StoreError> {
        if let Some(members) = self.removal.take() {
            self.members(step, members);
        }
        match input {
            Input::Write { ticket, op, token, options, deadline_ms } => {
                self.writer(step).write(ticket, op, token, &options, deadline_ms)?
            }
            Input::Late(ticket, late, deadline_ms) => self.writer(step).write_late(ticket, *late, deadline_ms)?,
            Input::Peer(from, envelope) => self.peer(step, from, envelope)?,
            Input::Members(members) => self.members(step, members),
            Input::Order(ticket, order) => self.order(step, ticket, order)?,
            Input::Scrub => self.heal.recount.begin(step),
            Input::Tick => self.tick(step)?,
        }
        self.writer(step).write_reversals()
    }

    fn writer<'w, 's>(&'w mut self, step: &'w mut Step<'s>) -> Writer<'w, 's> {
        Writer::new(step, &mut self.writes, &mut self.heal)
    }

    /// Does the work that is due after all inputs of a step.
    pub(super) fn finish(&mut self, step: &mut Step<'_>) -> Result<(), StoreError> {
        self.provisional.advance(&mut Writer::new(step, &mut self.writes, &mut self.heal))?;
        self.writes.push(step);
        if end_values(step)? || step.restored {
            self.tombstones.search_again();
        }
        self.sessions.drive(step, &self.convergence);
        self.heal.request(step);
        self.reports.send_if_due(step)?;
        self.writes.answer(step);
        if step.state.meta != step.state.synced {
            self.index.trim(step);
        }
        self.index.added += step.registers.indexed.len();
        self.writes.leased.follow(&step.registers.updates);
        Ok(())
    }

    fn tick(&mut self, step: &mut Step<'_>) -> Result<(), StoreError> {
        self.walks.drop_idle(step);
        if !step.is_fenced() {
            self.departed.adopt(step, &mut self.sessions)?;
            self.index.clear(step)?;
            self.tombstones.forget(step)?;
            self.sweeper.advance(&mut Writer::new(step, &mut self.writes, &mut self.heal))?;
            step.registers.table.measure(step.cx.view)?;
        }
        self.heal.recount.advance(step)
    }

    fn peer(&mut self, step: &mut Step<'_>, node: NodeId, envelope: Envelope) -> Result<(), StoreError> {
        let from = envelope.origin.unwrap_or(node);
        let stranger =
            origin::node(from) != node || from == step.state.config.node || !step.state.meta.members.hears(from);
        if stranger || (envelope.namespace, envelope.epoch) != step.state.id() {
            step.state.counters.strangers += 1;
            return Ok(());
        }
        step.cx.clock.note_message(node, envelope.time_ms);
        let version = envelope.version;
        if let Some(peer) = step.state.peers.get_mut(&from) {
            peer.heard_ms = step.cx.now_ms;
        }
        match envelope.message {
            Message::Push(_) | Message::Copied(_) | Message::Fetched { .. } | Message::Differs(_)
                if step.ignores_unrequested_data() => {}
            Message::Push(push) => {
                step.state.peers.entry(from).or_default().note_frontier(version, &push.frontier);
                self.sessions.pushed(step, from, push)?;
            }
            Message::Ack(hlc) => {
                let me = step.state.config.node;
                let held = Frontier::from_iter([(me, hlc)]);
                step.state.peers.entry(from).or_default().note_frontier(version, &held);
            }
            Message::Report(report) => match reported(step, from, version, envelope.time_ms, report)? {
                Some(Finding::News) => self.sessions.want([from]),
                Some(Finding::Mismatch) => self.comparisons.begin(step, from),
                None => {}
            },
            Message::Pull { nonce, .. } if self.provisional.must_wait(step, envelope.time_ms) => {
                step.send([from], Message::Refused { nonce, why: Refusal::Behind });
            }
            Message::Pull { nonce, frontier } => self.walks.serve(step, from, nonce, frontier)?,
            Message::More { nonce, walk, sequence } => {
                self.writes.waiting.second_copy.note_progress();
                self.walks.serve_more(step, from, nonce, walk, sequence)?;
            }
            Message::Chunk(chunk) => {
                if let Some(session) = self.sessions.chunk(step, from, version, chunk)? {
                    self.departed.note(session);
                    self.convergence.note(from);
                }
            }
            Message::Copy { nonce, target, after } => serve_copy(step, from, nonce, target, after)?,
            Message::Copied(copied) => self.sessions.copied(step, from, copied)?,
            Message::Refused { nonce, why } => self.sessions.refused(step, from, nonce, why),
            Message::SlowDown { halvings } => {
                planted_bug!(step.state.config, WritersOutrunCopies, return Ok(()));
                step.effects.write_limit = self.writes.slowdown.request(step.cx.now_ms, halvings);
            }
            Message::Fetch { keys } => serve_fetch(step, from, &keys)?,
            Message::Fetched { frontier, items } => self.heal.fetched(step, &frontier, items)?,
            Message::Compare(compare) => serve_compare(step, from, compare)?,
            Message::Differs(differs) => self.comparisons.differs(step, from, differs, &mut self.heal.recount)?,
        }
        Ok(())
    }

    /// Adopts a later version of the members, and records the replica's durable frontier at this
    /// time (rule 8).
    fn members(&mut self, step: &mut Step<'_>, members: Members) {
        if members.version <= step.state.meta.members.version {
            return;
        }
        let is_removed = !members.nodes.contains(&step.state.config.node);
        // The other members would give the values their whole TTL again, which is better than a wait for right clocks.
        let mut waits = is_removed
            && self.provisional.are_pending(step)
            && !matches!(step.cx.clock.standing(), Standing::Disputed(_));
        planted_bug!(step.state.config, LeavesBeforeSettling, waits = false);
        if waits {
            self.removal = Some(members);
            return;
        }
        step.state.meta.moved = step.state.meta.frontier.clone();
        step.state.meta.members = members;
        let heard = &step.state.meta.members;
        step.state.peers.retain(|node, _| heard.hears(*node));
        self.sessions.hear_only(heard);
        self.walks.hear_only(heard);
    }

    fn order(&mut self, step: &mut Step<'_>, ticket: Ticket, order: Order) -> Result<(), StoreError> {
        let result = match order {
            Order::Fence { attempt } => self.fence(step, attempt).map(|()| None),
            Order::Lift { attempt } => {
                self.lift(step, attempt);
                Ok(None)
            }
            Order::Converge { attempt, base } => self.convergence.begin(step, attempt, base).map(|()| None),
            Order::Stash { .. } | Order::DropTombstones { .. } if !step.is_fenced() => {
                refused("the replica still accepts writes")
            }
            // The view does not show the records that this step has already merged.
            Order::Stash { from, .. } if step.registers.table.has_changes() || !step.registers.batch.is_empty() => {
                Ok(Some(from.unwrap_or_default()))
            }
            Order::Stash { beyond, from } => Ok(stash(step, &beyond, from.unwrap_or_default())?),
            Order::DropTombstones { from } => drop_tombstones(step, from.unwrap_or_default())?,
        };
        step.effects.orders.push((ticket, result));
        Ok(())
    }

    fn fence(&mut self, step: &mut Step<'_>, attempt: u64) -> Result<(), Refused> {
        match step.state.meta.fence {
            Some(later) if later > attempt => {
                return refused(format!(
                    "it already stopped writes for attempt {later}, which is later than {attempt}"
                ));
            }
            Some(same) if same == attempt => return Ok(()),
            None if self.provisional.are_pending(step) => {
                return refused("it must first correct the TTLs that were given without the time of the cluster");
            }
            _ => step.state.meta.fence = Some(attempt),
        }
        planted_bug!(step.state.config, SessionOutlivesFence, return Ok(()));
        self.end_sessions(step);
        Ok(())
    }

    /// Ends all sessions. Their data was requested before the fence and must not be merged after
    /// it.
    fn end_sessions(&mut self, step: &mut Step<'_>) {
        step.state.counters.interrupted += u64::from(self.sessions.end_all());
        self.convergence.stop();
        self.departed.stop();
        self.comparisons.stop();
    }

    fn lift(&mut self, step: &mut Step<'_>, attempt: u64) {
        let mut lifts = step.state.meta.fence.is_some_and(|fence| fence <= attempt);
        planted_bug!(step.state.config, LiftByOlder, lifts = step.is_fenced());
        if !lifts {
            return;
        }
        step.state.meta.fence = None;
        step.state.meta.stashed = false;
        self.end_sessions(step);
        // The replica has ignored pushes during the fence, and they are not repeated. Clients of
        // other members may wait for copies.
        let others = step.others();
        self.sessions.want_within_reach(others);
        self.reports.send_soon();
    }
}
