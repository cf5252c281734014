//! The sessions by which the members of a base become equal behind their fences (rule 9). They are not
//! durable; the router orders them again after a restart.

use std::collections::BTreeSet;

use duet_proto::{NodeId, planted_bug};

use super::{Refused, Step, fence::refused};
use crate::rows::CopyState;

/// The sessions with the members of the base, once they were ordered.
#[derive(Debug, Default)]
pub(super) struct Convergence {
    converge: Option<Converge>,
}

#[derive(Debug)]
struct Converge {
    attempt: u64,
    base: BTreeSet<NodeId>,
    /// The members whose session has not finished yet.
    lacking: BTreeSet<NodeId>,
}

impl Convergence {
    /// Makes a session with each other member of the base due. A repetition changes nothing.
    pub(super) fn begin(&mut self, step: &mut Step<'_>, attempt: u64, base: BTreeSet<NodeId>) -> Result<(), Refused> {
        let me = step.state.config.node;
        if step.state.meta.fence != Some(attempt) {
            return refused(format!(
                "it stopped writes for attempt {:?}, not for attempt {attempt}",
                step.state.meta.fence
            ));
        }
        if step.state.meta.copy_state != CopyState::Whole || !base.contains(&me) {
            return refused("it cannot take part, because it has not received its first copy or was not listed");
        }
        match &self.converge {
            Some(converge) if converge.base == base => return Ok(()),
            Some(_) => return refused(format!("it already converges with other members in attempt {attempt}")),
            None => {}
        }
        let mut lacking: BTreeSet<_> = base.iter().copied().filter(|node| *node != me).collect();
        planted_bug!(step.state.config, ConvergeFromOutside, lacking.extend(step.others()));
        step.state.peers.values_mut().for_each(|peer| peer.paused_until_ms = 0);
        self.converge = Some(Converge { attempt, base, lacking });
        Ok(())
    }

    /// Returns the members whose sessions are due. The members take turns, beginning after `last`. A member
    /// that has refused a session gets a pause.
    pub(super) fn due(&self, step: &Step<'_>, last: NodeId) -> Vec<NodeId> {
        let ready =
            |node: &&NodeId| step.state.peers.get(node).is_none_or(|peer| peer.paused_until_ms <= step.cx.now_ms);
        let mut due: Vec<_> =
            self.converge.iter().flat_map(|converge| &converge.lacking).filter(ready).copied().collect();
        due.sort_by_key(|node| *node <= last);
        due
    }

    /// Notes a finished session with a member.
    pub(super) fn note(&mut self, node: NodeId) {
        if let Some(converge) = &mut self.converge {
            converge.lacking.remove(&node);
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.converge.is_some() && self.finished().is_none()
    }

    /// Returns the attempt if all sessions have finished.
    pub(super) fn finished(&self) -> Option<u64> {
        self.converge.as_ref().filter(|converge| converge.lacking.is_empty()).map(|converge| converge.attempt)
    }

    pub(super) fn stop(&mut self) {
        self.converge = None;
    }
}
