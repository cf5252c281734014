//! The parts of a namespace's placement on which its programs rely in an outage.
//!
//! The cluster cannot tell a further rack from a further shop. A rack should get a replica. But if a shop got a replica of the
//! office, the office could not write while its own line is down. So the cluster keeps such a layout until an operator lets it spread.

use duet_proto::{NamespaceSettings, Site, Zone};

use super::same_zone;

/// The part of a placement that only a repair changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Anchor {
    /// The replicas spread over all zones.
    Nothing,
    /// If one zone has the majority of the replicas, it keeps that majority, and each other zone keeps its replicas.
    #[default]
    Zones,
    /// Each replica stays on its node, because only a member can defer writes.
    Nodes,
}

impl Anchor {
    pub(crate) fn of(settings: &NamespaceSettings) -> Anchor {
        match (settings.spread, settings.deferred) {
            (true, _) => Anchor::Nothing,
            (false, false) => Anchor::Zones,
            (false, true) => Anchor::Nodes,
        }
    }

    /// Returns whether the anchor holds these members in any way.
    pub(crate) fn holds<'a>(self, members: impl Iterator<Item = &'a Site> + Clone) -> bool {
        self == Anchor::Nodes || self == Anchor::Zones && majority_zone(members).is_some()
    }

    /// Returns whether a change of members keeps the zones. `others` are the members that stay.
    pub(super) fn keeps_zones(self, others: &[&Site], from: Option<&Site>, to: Option<&Site>) -> bool {
        if self == Anchor::Nothing || from.zip(to).is_some_and(|(from, to)| same_zone(from, to)) {
            return true;
        }
        let Some(home) = majority_zone(others.iter().copied().chain(from)) else {
            return self == Anchor::Zones || from.zip(to).is_none();
        };
        let leaves_other_zone = to.is_some() && from.is_some_and(|from| from.zone.as_ref() != Some(home));
        // A tie-breaker exists to end the majority of a zone.
        let after = others.iter().copied().chain(to);
        let may_change = after.clone().any(|site| site.tie_breaker) || majority_zone(after) == Some(home);
        may_change && !leaves_other_zone
    }
}

/// Returns the zone that has more than half of some nodes, and at least two. A single node is no layout.
pub(crate) fn majority_zone<'a>(sites: impl Iterator<Item = &'a Site> + Clone) -> Option<&'a Zone> {
    let zones = sites.clone().filter_map(|site| site.zone.as_ref());
    let least = (sites.count() / 2 + 1).max(2);
    zones.clone().find(|zone| zones.clone().filter(|other| other == zone).count() >= least)
}
