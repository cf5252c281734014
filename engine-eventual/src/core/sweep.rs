//! Sweeping the rows of typed values that no reader needs (rule 12).
//!
//! The member with the lowest id does it for all, with ordinary writes. It takes some listed rows at a time:
//!
//! ```text
//!   take ──► agree ──► sweep the rows that they hide ──► agree ──► remove them
//! ```
//!
//! All state is in memory. After a restart, or on another member, the list leads to the same rows again.

use bytes::Bytes;
use duet_proto::{Hlc, StampWindow, planted_bug};
use duet_store::{StoreError, Table};

use super::{
    State, Step,
    forget::horizon,
    session::Sessions,
    write::{Writer, admit},
};
use crate::Frontier;

/// The rows that share two agreements, for each row that one step may forget.
const TAKEN: usize = 16;

/// The sweep of one replica.
#[derive(Debug, Default)]
pub(super) struct Sweeper {
    /// The times and keys of the taken rows.
    rows: Vec<(Hlc, Bytes)>,
    /// Whether their sweep is done, so that only their removal is left.
    swept: bool,
    /// `None` once the members have agreed.
    agreement: Option<Agreement>,
    /// The number of finished rows, and the position within the next one.
    done: usize,
    from: Bytes,
}

/// The wait until every member has the data of this replica, and this replica all that they wrote before they had it.
#[derive(Debug, Default)]
struct Agreement {
    /// The version of the members.
    version: u64,
    /// The frontier of this replica.
    mine: Option<Frontier>,
    /// The frontiers of all members when they had reached it.
    theirs: Option<Frontier>,
}

impl Agreement {
    /// Returns whether the wait is over. `time` must have passed on every member by then.
    fn is_reached(&mut self, step: &mut Step<'_>, time: Hlc) -> Result<bool, StoreError> {
        planted_bug!(step.state.config, SweepAlone, return Ok(true));
        if self.version != step.state.meta.members.version {
            *self = Agreement { version: step.state.meta.members.version, ..Agreement::default() };
        }
        // The frontier must describe all records. It has those of the step before, which began the wait.
        if self.mine.is_none() && step.is_clean()? {
            let synced = &step.state.synced;
            self.mine = Some(synced.frontier.clone()).filter(|mine| time <= mine.last().max(synced.begin.hlc));
        }
        if self.theirs.is_none() && self.mine.as_ref().zip(horizon(step)).is_some_and(|(mine, all)| all.covers(mine))
        {
            let mut theirs = Frontier::default();
            step.state.peers.values().for_each(|peer| theirs.join(&peer.frontier));
            self.theirs = Some(theirs);
        }
        Ok(self.theirs.as_ref().is_some_and(|theirs| step.state.synced.frontier.covers(theirs)))
    }
}

impl Sweeper {
    /// Returns whether the next tick may bring progress.
    pub(super) fn is_open(&self, state: &State, table: &Table, sessions: &Sessions) -> bool {
        let reachable = || state.meta.members.everyone().all(|node| !sessions.is_silent(node));
        (table.may_have_litter() || !self.rows.is_empty()) && is_in_charge(state) && reachable()
    }

    pub(super) fn is_sweeping(&self, state: &State) -> bool {
        !self.rows.is_empty() && self.agreement.is_none() && is_in_charge(state)
    }

    /// Does the work of one tick.
    pub(super) fn advance(&mut self, writer: &mut Writer<'_, '_>) -> Result<(), StoreError> {
        let step = &mut *writer.step;
        if !is_in_charge(step.state) || admit(step).is_err() {
            // The members may change meanwhile.
            self.agreement = Some(Agreement::default());
            return Ok(());
        }
        if self.rows.is_empty() {
            let rows = step.registers.table.litter(step.cx.view, TAKEN * step.state.config.forget_rows)?;
            rows.last().inspect(|(time, key)| step.registers.table.pass_litter(*time, key));
            *self = Sweeper { rows, agreement: Some(Agreement::default()), ..Sweeper::default() };
            return Ok(());
        }
        let latest = self.rows.last().map_or(Hlc::ZERO, |(time, _)| *time);
        if let Some(agreement) = &mut self.agreement
            && !agreement.is_reached(step, latest)?
        {
            return Ok(());
        }
        self.agreement = None;
        let mut budget = step.state.config.forget_rows.div_ceil(4);
        while let Some((time, row)) = self.rows.get(self.done).filter(|_| budget > 0) {
            let rest = writer.edit(StampWindow::ANY, |editor| match self.swept {
                false => editor.sweep(row, *time, self.from.clone(), &mut budget),
                true => editor.finish(row, *time, &mut budget).map(|()| None),
            })?;
            match rest {
                Ok((_, Some(rest))) => self.from = rest,
                Ok((_, None)) => (self.done, self.from) = (self.done + 1, Bytes::new()),
                // A damaged row is being repaired, or the clock is wrong.
                Err(_) => {
                    self.agreement = Some(Agreement::default());
                    return Ok(());
                }
            }
        }
        if self.done == self.rows.len() {
            let rows = if self.swept { Vec::new() } else { std::mem::take(&mut self.rows) };
            *self = Sweeper { rows, swept: true, agreement: Some(Agreement::default()), ..Sweeper::default() };
        }
        Ok(())
    }
}

/// Returns whether this replica sweeps now. While late writes are owed, any row may still be needed.
fn is_in_charge(state: &State) -> bool {
    let members = &state.meta.members;
    members.nodes.first() == Some(&state.config.node) && !members.keep_tombstones && state.meta.fence.is_none()
}
