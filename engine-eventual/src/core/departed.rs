//! Origins that are no members any more, but have records beyond the frontier (rule 7).

use std::collections::BTreeSet;

use duet_proto::{Hlc, NodeId};
use duet_store::StoreError;

use super::{
    Step, serve,
    session::{Finished, Sessions},
};
use crate::{message::Nonce, rows::next_beyond};

/// The adoption of the records of such origins.
#[derive(Debug, Default)]
pub(super) struct Departed {
    sweep: Option<Sweep>,
}

/// Sessions with all members, to ensure that no further records of some departed origins exist.
#[derive(Debug)]
struct Sweep {
    /// The version of the members in which the origins were found.
    version: u64,
    departed: BTreeSet<NodeId>,
    /// Only sessions begun after this one count.
    since: Nonce,
    swept: BTreeSet<NodeId>,
}

impl Departed {
    /// Adopts the records of origins that have left (rule 7). Such an origin writes no more. The
    /// replica needs one finished session with every member, begun after the origin was missed, in
    /// the version without it. Then all remaining records of the origin are here, and its entry in
    /// the frontier rises to the last one.
    ///
    /// The version must be exactly this one. An origin that is unknown here may also be one that is
    /// about to join, whose records come from a member that already has the next version.
    pub(super) fn adopt(&mut self, step: &mut Step<'_>, sessions: &mut Sessions) -> Result<(), StoreError> {
        if step.is_clean()? {
            self.sweep = None;
            return Ok(());
        }
        let mut at = (NodeId(0), Hlc::ZERO);
        let mut departed = BTreeSet::new();
        while let Some((origin, _, _)) = next_beyond(step.cx.view, step.state.id(), &step.state.synced.frontier, at)?
        {
            if !step.state.synced.members.hears(origin) {
                departed.insert(origin);
            }
            let Some(next) = origin.0.checked_add(1) else { break };
            at = (NodeId(next), Hlc::ZERO);
        }
        let version = step.state.synced.members.version;
        if departed.is_empty() || step.state.meta.members.version != version {
            self.sweep = None;
            return Ok(());
        }
        if self.sweep.as_ref().is_none_or(|s| s.version != version || !s.departed.is_superset(&departed)) {
            self.sweep = Some(Sweep { version, departed, since: step.state.next_nonce(), swept: BTreeSet::new() });
        }
        let others = step.others();
        let Some(sweep) = &self.sweep else { return Ok(()) };
        let lacking: Vec<_> = others.into_iter().filter(|node| !sweep.swept.contains(node)).collect();
        if !lacking.is_empty() {
            sessions.want(lacking);
            return Ok(());
        }
        for origin in self.sweep.take().into_iter().flat_map(|sweep| sweep.departed) {
            let last = serve::last_of(step.cx.view, step.state.id(), origin)?;
            step.state.meta.frontier.raise(origin, last);
        }
        Ok(())
    }

    /// Notes a finished session with a member.
    pub(super) fn note(&mut self, Finished { from, version, nonce }: Finished) {
        if let Some(sweep) = self.sweep.as_mut().filter(|sweep| sweep.version == version && sweep.since < nonce) {
            sweep.swept.insert(from);
        }
    }

    /// Discards the sessions so far.
    pub(super) fn stop(&mut self) {
        self.sweep = None;
    }
}
