//! The sites of a centre. Each node knows only the contacts that it has had itself.

use std::collections::{BTreeMap, BTreeSet};

use duet_proto::{
    NodeId, Role,
    enrolment::{Enrolments, InvitationState, Invitee, KeyOwner},
    readable::{count, span},
    sites::Contact,
};
use serde::Serialize;

use crate::{Reports, status::word, table, text::escape};

/// The state of a site, as its centre sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// Its invitation is not used yet.
    Invited,
    Connected,
    Silent,
    /// Two machines with its key run at the same time.
    Cloned,
}

/// One site. The numbers are those of its last contact; a silent site may have more writes by now.
#[derive(Clone, Debug, Serialize)]
pub struct SiteRow {
    pub name: String,
    /// The first part of its tickets at the centre.
    pub id: NodeId,
    pub state: State,
    /// The node of the last contact.
    pub node: Option<NodeId>,
    pub last_contact_ms: Option<u64>,
    pub version: Option<String>,
    pub waiting: Option<u64>,
    pub oldest_ms: Option<u64>,
    pub refused: Option<u64>,
}

/// All sites, ordered by name.
#[derive(Clone, Debug, Serialize)]
pub struct Fleet {
    pub now_ms: u64,
    pub sites: Vec<SiteRow>,
    /// The nodes that have not answered. A site that seems silent may be connected to one of them.
    pub unreachable: Vec<NodeId>,
}

impl Fleet {
    /// Joins the keys and invitations in the catalog with the contacts of all nodes.
    #[must_use]
    pub fn new(enrolments: &Enrolments, reports: &Reports) -> Fleet {
        let Enrolments { now_ms, clients, invitations, .. } = enrolments;
        let enrolled = BTreeSet::from_iter(clients.iter().filter_map(|(_, key)| match &key.owner {
            KeyOwner::Client { name, role: Role::Site } => Some(name),
            _ => None,
        }));
        let invited = invitations.iter().filter_map(|(_, invitation)| match &invitation.invitee {
            Invitee::Client { name, role: Role::Site } if invitation.state(*now_ms) == InvitationState::Open => {
                Some(name)
            }
            _ => None,
        });

        let mut contacts =
            BTreeMap::from_iter(enrolled.iter().copied().chain(invited).map(|name| (name, Vec::new())));
        for (node, report) in reports {
            for contact in report.iter().flat_map(|report| &report.sites) {
                contacts.get_mut(&contact.site).into_iter().for_each(|known| known.push((*node, contact)));
            }
        }
        Fleet {
            now_ms: *now_ms,
            sites: contacts.into_iter().map(|(name, known)| row(name, enrolled.contains(name), &known)).collect(),
            unreachable: reports.iter().filter(|(_, report)| report.is_err()).map(|(node, _)| *node).collect(),
        }
    }

    /// Returns the table for a terminal.
    #[must_use]
    pub fn render(&self) -> String {
        let or_dash = |text: Option<String>| text.unwrap_or("–".into());
        let ago = |time_ms: u64| span(self.now_ms.saturating_sub(time_ms) / 1000 * 1000);
        let cells = |site: &SiteRow| {
            let waiting = site
                .waiting
                .map(|waiting| if site.state == State::Silent { "unknown".into() } else { count(waiting) });
            vec![
                site.name.clone(),
                word(site.state),
                site.last_contact_ms.map_or("never".into(), |time_ms| format!("{} ago", ago(time_ms))),
                or_dash(site.node.map(|node| node.to_string())),
                or_dash(waiting),
                or_dash(site.refused.map(count)),
                or_dash(site.version.clone()),
            ]
        };
        table(
            &["SITE", "STATE", "LAST CONTACT", "NODE", ">WAITING", ">REFUSED", "VERSION"],
            self.sites.iter().map(cells),
        )
    }
}

fn row(name: &str, is_enrolled: bool, contacts: &[(NodeId, &Contact)]) -> SiteRow {
    let latest = contacts.iter().max_by_key(|(_, contact)| contact.last_ms);
    let connected =
        Vec::from_iter(contacts.iter().map(|(_, contact)| contact).filter(|contact| contact.is_connected));
    // After a restart, a node may still hold a request of the earlier start. But that start has not asked since.
    let overlap = |one: &Contact, other: &Contact| {
        one.report.start != other.report.start && one.first_ms < other.last_ms && other.first_ms < one.last_ms
    };
    let state = match connected[..] {
        _ if !is_enrolled => State::Invited,
        [] => State::Silent,
        _ if connected.iter().any(|one| connected.iter().any(|other| overlap(one, other))) => State::Cloned,
        _ => State::Connected,
    };

    let report = latest.map(|(_, contact)| &contact.report);
    SiteRow {
        name: name.into(),
        id: duet_proto::sites::id_of(name),
        state,
        node: latest.map(|(node, _)| *node),
        last_contact_ms: latest.map(|(_, contact)| contact.last_ms),
        version: report.map(|report| escape(report.version.as_bytes())),
        waiting: report.map(|report| report.waiting),
        oldest_ms: report.and_then(|report| report.oldest_ms),
        refused: report.map(|report| report.refused),
    }
}
