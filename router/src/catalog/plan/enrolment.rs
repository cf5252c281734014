//! Plans that create and use invitations, and that enrol and revoke keys.
//!
//! One transaction counts the use of an invitation, assigns the id of a node, and notes the newcomer's key. A newcomer that
//! has missed the answer asks again with the same key, and gets the same identity.

use std::{cmp::Reverse, collections::BTreeSet};

use duet_proto::{
    Error, Level, NamespaceName, NodeId, NodePhase, Role, Who,
    enrolment::{
        EnrolledKey, EnrolmentAdmin, Fingerprint, Invitation, InvitationState, Invitee, KeyOwner, Signer,
        server_admin, server_of_admin,
    },
    limits, sites,
};

use super::{Goal, Plan, changing, invalid, nodes, teams};
use crate::catalog::{Entry, Key, NodeState, View};

/// A node becomes a signer by default while the cluster has fewer than these.
const SIGNERS: usize = 3;
/// The entries of one kind that one transaction revokes or deletes.
const AT_ONCE: usize = 200;
/// An invitation stays in the list for this long after its expiry, so that a late newcomer learns the reason.
const LISTED_MS: u64 = 7 * 86_400_000;

/// The use of an invitation.
#[derive(Clone, Debug)]
pub struct Newcomer {
    /// The fingerprint of the invitation's secret.
    pub invitation: Fingerprint,
    /// The newcomer's key.
    pub key: Fingerprint,
    /// The authority of the signer that answers.
    pub authority: Fingerprint,
    /// Its address, if it is a node.
    pub address: Option<String>,
    /// The node for which its machine is set up.
    pub was: Option<NodeId>,
}

/// Plans a request of an administrator.
pub(super) fn administer(view: &View, request: &EnrolmentAdmin, now_ms: u64) -> Result<Plan, Error> {
    match request {
        EnrolmentAdmin::List => Ok(Plan::new(Goal::Done)),
        EnrolmentAdmin::Invite { invitation, .. } if view.invitations.contains_key(invitation) => {
            Ok(Plan::new(Goal::Done))
        }
        EnrolmentAdmin::Invite { invitation, invitee, uses, lifetime_ms } => {
            if *uses == 0 || !(1..=limits::ENROLMENT_S * 1000).contains(lifetime_ms) {
                return Err(invalid("an invitation needs at least one use, and lasts at most 365 days".into()));
            }
            let expires_ms = now_ms + lifetime_ms;
            let new = Invitation { invitee: invitee.clone(), uses: *uses, used: 0, expires_ms, revoked: false };
            invite(view, *invitation, &new, now_ms)
        }
        EnrolmentAdmin::RevokeInvitation(id) => {
            let found = view.invitations.iter().find(|(secret, _)| secret.has_id(id));
            let found = found.ok_or_else(|| invalid("no invitation has this id; see duet invitation list".into()))?;
            Ok(revoke_invitation(Plan::new(Goal::Done), found))
        }
        EnrolmentAdmin::Restore { clients, authority } => Ok(restore(view, clients, *authority)),
        EnrolmentAdmin::RevokeClient { name, key } => {
            let unknown = "duet client list has no such client or key; a certificate of duet pki issue belongs into `tls.revoked`";
            let keys = revoke_client(view, name, key.as_deref(), now_ms).ok_or_else(|| invalid(unknown.into()))?;
            // The owner of a lost laptop keeps the other keys, and so the grants.
            if key.is_some() { Ok(keys) } else { Ok(teams::withdraw(view, name, now_ms)?.unwrap_or(keys)) }
        }
    }
}

fn invite(view: &View, secret: Fingerprint, new: &Invitation, now_ms: u64) -> Result<Plan, Error> {
    let replaced = if let Invitee::Node { replaces, .. } = new.invitee { replaces } else { None };
    match replaced {
        Some(node) if view.has_left(node) => {
            return Err(invalid(format!("node {node} has left the cluster; invite its successor without --replace")));
        }
        Some(node) if !view.is_active(node) => return Err(Error::NodeNotFound { node }),
        Some(_) if new.uses > 1 => return Err(invalid("an invitation that replaces a node has one use".into())),
        _ => {}
    }
    if let Invitee::Client { name, role } = &new.invitee {
        check_name(view, name, *role, now_ms)?;
    }
    if signers(view).is_empty() {
        let why = "no node has the authority's key, so none could enrol a newcomer; see docs/certificates.md";
        return Err(invalid(why.into()));
    }

    let is_full = view.invitations.len() >= limits::INVITATIONS;
    let is_old = |old: &Invitation| {
        old.expires_ms + LISTED_MS < now_ms || is_full && old.state(now_ms) != InvitationState::Open
    };
    let old = Vec::from_iter(view.invitations.iter().filter(|(_, entry)| is_old(&entry.record)).take(AT_ONCE));
    if is_full && old.is_empty() {
        return Err(invalid(format!("{} invitations are open; revoke some", limits::INVITATIONS)));
    }
    let plan = Plan::new(Goal::Done).replace(Key::Invitation(secret), None, new);
    let inviters = old.iter().filter(|(secret, _)| view.inviters.contains_key(*secret));
    let plan = inviters.fold(plan, |plan, (secret, _)| plan.delete(Key::Inviter(**secret)));
    Ok(old.into_iter().fold(plan, |plan, (secret, _)| plan.delete(Key::Invitation(*secret))))
}

/// Refuses a name with which a site would share its grants with a client, or its marks with another site.
fn check_name(view: &View, name: &str, role: Role, now_ms: u64) -> Result<(), Error> {
    let has = view.cluster_level().level;
    if role == Role::Site && has <= Level::OLDEST_SERVED {
        return Err(Error::NeedsUpgrade { what: "sites".into(), needs: Level::NEWEST, has });
    }

    let user = view.realms.get(&duet_proto::NamespaceId::SYSTEM).and_then(|table| table.record.users.get(name));
    if role == Role::Site && user.is_some_and(|user| user.password.is_some()) {
        return Err(invalid(format!("{name} is a user; give the site another name")));
    }

    let enrolled = view.enrolled.values().filter_map(|entry| match &*entry.record {
        EnrolledKey { owner: KeyOwner::Client { name, role }, revoked: false, .. } => Some((name, *role)),
        _ => None,
    });
    let invited = view.invitations.values().filter_map(|entry| match &entry.record.invitee {
        Invitee::Client { name, role } if entry.record.state(now_ms) == InvitationState::Open => Some((name, *role)),
        _ => None,
    });
    for (other, other_role) in enrolled.chain(invited) {
        match (role == Role::Site, other_role == Role::Site) {
            (true, false) if other == name => {
                return Err(invalid(format!("{name} is a client; give the site another name")));
            }
            (false, true) if other == name => {
                return Err(invalid(format!("{name} is a site; give the client another name")));
            }
            (true, true) if other != name && sites::id_of(other) == sites::id_of(name) => {
                return Err(invalid(format!(
                    "the site {other} has the id that this name would give; choose another name"
                )));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Adds to the plan of a new invitation who has asked for it. Otherwise it would outlive the access of that administrator.
pub(crate) fn with_inviter(plan: Plan, view: &View, request: &EnrolmentAdmin, who: &Who) -> Plan {
    let name = match who {
        Who::Client { name, .. } => name.clone(),
        Who::Node(id) => server_admin(*id),
        Who::Guest(_) => return plan,
    };
    match request {
        EnrolmentAdmin::Invite { invitation, .. }
            if !view.invitations.contains_key(invitation) && view.cluster_level().level > Level::OLDEST_SERVED =>
        {
            plan.put(Key::Inviter(*invitation), &name)
        }
        _ => plan,
    }
}

fn inviter<'a>(view: &'a View, secret: &Fingerprint) -> Option<&'a str> {
    view.inviters.get(secret).map(|entry| entry.record.as_str())
}

/// Returns an invitation as it counts now. An open one counts as revoked if it was created on a server that is removed.
pub(crate) fn standing(view: &View, secret: &Fingerprint, stored: &Invitation, now_ms: u64) -> Invitation {
    let is_orphan = is_removed(view, inviter(view, secret).and_then(server_of_admin));
    let revoked = stored.revoked || is_orphan && stored.state(now_ms) == InvitationState::Open;
    Invitation { revoked, ..stored.clone() }
}

fn is_removed(view: &View, server: Option<NodeId>) -> bool {
    server.and_then(|id| view.nodes.get(&id)).is_some_and(|node| node.record.state == NodeState::Removed)
}

fn revoke_invitation(plan: Plan, (secret, entry): (&Fingerprint, &Entry<Invitation>)) -> Plan {
    plan.amend(Key::Invitation(*secret), Some(entry), |old| old.map(|old| Invitation { revoked: true, ..old }))
}

/// Plans to revoke one key of a client, or all its keys and invitations. Its own open invitations for others end in both cases.
/// Returns `None` if it has none.
pub(super) fn revoke_client(view: &View, client: &str, id: Option<&str>, now_ms: u64) -> Option<Plan> {
    let mut keys = Vec::from_iter(view.enrolled.iter().filter(|(key, entry)| {
        matches!(&entry.record.owner, KeyOwner::Client { name, .. } if name == client)
            && id.is_none_or(|id| key.has_id(id))
    }));
    let is_for_client =
        |entry: &Entry<Invitation>| matches!(&entry.record.invitee, Invitee::Client { name, .. } if name == client);
    let mut invitations =
        Vec::from_iter(view.invitations.iter().filter(|(_, entry)| is_for_client(entry) && id.is_none()));
    if keys.is_empty() && invitations.is_empty() {
        return None;
    }

    // A thief may have used any key of an administrator to invite somebody.
    let is_for_another = |entry: &Entry<Invitation>| id.is_some() || !is_for_client(entry);
    invitations.extend(
        view.invitations
            .iter()
            .filter(|(secret, entry)| inviter(view, secret) == Some(client) && is_for_another(entry)),
    );
    keys.retain(|(_, entry)| !entry.record.revoked);
    invitations.retain(|(_, entry)| entry.record.state(now_ms) == InvitationState::Open);
    // The next round also finds a key that was enrolled meanwhile.
    let goal = if keys.is_empty() && invitations.is_empty() { Goal::Done } else { Goal::Again };
    let mut plan = invitations.into_iter().take(AT_ONCE).fold(Plan::new(goal), revoke_invitation);
    for (key, entry) in keys.into_iter().take(AT_ONCE) {
        plan = plan.replace(
            Key::Enrolled(*key),
            Some(entry),
            &EnrolledKey { revoked: true, ..EnrolledKey::clone(&entry.record) },
        );
    }

    // All certificates of these keys have expired, and an unknown key gets no new one.
    let is_spent = |entry: &Entry<EnrolledKey>| {
        entry.record.revoked && entry.stamp.hlc.millis() + 2000 * limits::ENROLMENT_S < now_ms
    };
    let spent = view.enrolled.iter().filter(|(_, entry)| is_spent(entry)).take(AT_ONCE);
    Some(spent.fold(plan, |plan, (key, _)| plan.delete(Key::Enrolled(*key))))
}

fn restore(view: &View, clients: &[(Fingerprint, EnrolledKey)], authority: Option<Fingerprint>) -> Plan {
    let is_foreign = signers(view).first().zip(authority).is_some_and(|(signer, saved)| signer.authority != saved);
    let missing = Vec::from_iter(clients.iter().filter(|(key, saved)| match view.enrolled.get(key) {
        Some(known) => saved.revoked && !known.record.revoked,
        None => !is_foreign && matches!(saved.owner, KeyOwner::Client { .. }),
    }));
    let plan = Plan::new(if missing.len() > AT_ONCE { Goal::Again } else { Goal::Done });
    missing
        .into_iter()
        .take(AT_ONCE)
        .fold(plan, |plan, (key, saved)| plan.replace(Key::Enrolled(*key), view.enrolled.get(key), saved))
}

/// Plans the use of an invitation, and returns the identity that it gives.
pub(crate) fn enrol(
    view: &View,
    newcomer: &Newcomer,
    now_ms: u64,
    away: &[NodeId],
) -> Result<(Plan, KeyOwner), Error> {
    let refuse = |why: &str| invalid(format!("the invitation {} {why}; ask for a new one", newcomer.invitation.id()));
    let entry = view
        .invitations
        .get(&newcomer.invitation)
        .ok_or_else(|| refuse("is unknown to this cluster, or expired long ago"))?;
    let invitation = &standing(view, &newcomer.invitation, &entry.record, now_ms);

    if let Some(known) = view.enrolled.get(&newcomer.key).map(|known| &known.record) {
        if known.invitation != Some(newcomer.invitation) || is_refused(view, known) {
            return Err(refuse("cannot enrol a key that the cluster knows already"));
        }
        // A retry needs no further use.
        return match (Invitation { used: 0, ..invitation.clone() }).obstacle(now_ms) {
            Some(why) => Err(refuse(&why)),
            None => Ok((Plan::new(Goal::Done), known.owner.clone())),
        };
    }
    if let Some(why) = invitation.obstacle(now_ms) {
        return Err(refuse(&why));
    }

    let (plan, owner) = match (invitation.invitee.clone(), &newcomer.address) {
        (Invitee::Client { name, role }, None) => {
            if view.enrolled.values().filter(|entry| !is_refused(view, &entry.record)).count()
                >= limits::ENROLLED_KEYS
            {
                return Err(invalid(format!("{} keys are enrolled; revoke some", limits::ENROLLED_KEYS)));
            }
            (Plan::new(Goal::Done), KeyOwner::Client { name, role })
        }
        (Invitee::Node { signer, replaces, forgets }, Some(address)) => {
            if let Some(node) = replaces.filter(|node| forgets && !away.contains(node)) {
                return Err(changing(
                    &NamespaceName::system(),
                    &format!("node {node} still runs, so it is not lost"),
                ));
            }
            let (plan, id) = add_node(view, address, replaces, newcomer.was, away)?;
            let signs = signer.unwrap_or_else(|| signs_by_default(view, id, replaces));
            let owner = KeyOwner::Node {
                id,
                signs_for: signs.then_some(newcomer.authority),
                forgets: replaces.filter(|_| forgets),
            };
            (without_other_keys(plan, view, id, newcomer.key), owner)
        }
        (invitee, _) => return Err(refuse(&format!("is for {invitee}"))),
    };

    let enrolled =
        EnrolledKey { owner: owner.clone(), invitation: Some(newcomer.invitation), since_ms: now_ms, revoked: false };
    let used = Invitation { used: invitation.used + 1, ..invitation.clone() };
    let plan = plan.replace(Key::Invitation(newcomer.invitation), Some(entry), &used);
    Ok((plan.replace(Key::Enrolled(newcomer.key), None, &enrolled), owner))
}

/// A successor gets as much trust as the node that it replaces.
fn signs_by_default(view: &View, new: NodeId, replaces: Option<NodeId>) -> bool {
    let mut signers = signers(view).into_iter().map(|signer| signer.node);
    match replaces {
        Some(replaced) => signers.any(|node| node == replaced),
        None => {
            signers.filter(|node| *node != new && view.placement_of(*node).phase == NodePhase::Serving).count()
                < SIGNERS
        }
    }
}

fn add_node(
    view: &View,
    address: &str,
    replaces: Option<NodeId>,
    was: Option<NodeId>,
    away: &[NodeId],
) -> Result<(Plan, NodeId), Error> {
    if let Some(node) = was.filter(|node| view.is_active(*node) && replaces != Some(*node)) {
        return Err(invalid(format!(
            "this machine is node {node}, but its data is missing. Mount its disk. If the disk is lost, use \
             an invitation of: duet node invite --replace {node} --lost"
        )));
    }
    if let Some((node, successor)) = replaces.and_then(|node| Some((node, view.successor(node)?))) {
        return Err(invalid(format!("node {successor} has replaced node {node} already")));
    }

    let plan = match replaces {
        Some(node) => nodes::replace(view, node, Some(address), away)?,
        None => nodes::add(view, address, None)?,
    };
    let Goal::Node(id) = plan.goal else { return Err(invalid("the node has got no id".into())) };
    // An id that was given out before counts only as long as its node has not started.
    let plan = if plan.then.is_empty() { plan.exclusive(view)? } else { plan };
    Ok((plan.compare(Key::Node(id), view.nodes.get(&id).map(|entry| entry.stamp)), id))
}

/// Plans a node's report of its own key, and of the authority for which it signs.
pub(crate) fn note_node_key(
    view: &View,
    id: NodeId,
    key: Fingerprint,
    signs_for: Option<Fingerprint>,
    now_ms: u64,
) -> Plan {
    let plan = Plan::new(Goal::Done).amend(Key::Enrolled(key), view.enrolled.get(&key), |known| match known {
        Some(known @ EnrolledKey { owner: KeyOwner::Node { id: owner, forgets, .. }, .. }) if owner == id => {
            Some(EnrolledKey { owner: KeyOwner::Node { id, signs_for, forgets }, ..known })
        }
        // Two nodes with one key must not take the entry from each other without end.
        Some(other) => Some(other),
        None => Some(uninvited(KeyOwner::Node { id, signs_for, forgets: None }, now_ms)),
    });
    without_other_keys(plan, view, id, key)
}

/// Plans the key of a client whose certificate was issued on a signer's own machine.
pub(crate) fn note_client_key(view: &View, key: Fingerprint, owner: KeyOwner, now_ms: u64) -> Plan {
    Plan::new(Goal::Done)
        .amend(Key::Enrolled(key), view.enrolled.get(&key), |known| known.or(Some(uninvited(owner, now_ms))))
}

fn uninvited(owner: KeyOwner, since_ms: u64) -> EnrolledKey {
    EnrolledKey { owner, invitation: None, since_ms, revoked: false }
}

/// Adds to a plan that the earlier keys of a node get no further certificate.
fn without_other_keys(plan: Plan, view: &View, node: NodeId, key: Fingerprint) -> Plan {
    let own = view
        .enrolled
        .iter()
        .filter(|(_, entry)| matches!(entry.record.owner, KeyOwner::Node { id, .. } if id == node));
    own.filter(|(other, _)| **other != key).fold(plan, |plan, (other, _)| plan.delete(Key::Enrolled(*other)))
}

/// Returns whether a key was revoked, or belongs to the machine of a removed node.
pub(crate) fn is_refused(view: &View, key: &EnrolledKey) -> bool {
    let server = match &key.owner {
        KeyOwner::Node { id, .. } => Some(*id),
        KeyOwner::Client { name, .. } => server_of_admin(name).filter(|_| key.invitation.is_none()),
    };
    key.revoked || is_removed(view, server)
}

/// Returns the keys of all clients. The refused ones count as revoked, so they stay refused after a restore.
pub(crate) fn clients(view: &View) -> impl Iterator<Item = (Fingerprint, EnrolledKey)> {
    let clients = view.enrolled.iter().filter(|(_, entry)| matches!(entry.record.owner, KeyOwner::Client { .. }));
    clients.map(|(key, entry)| {
        (*key, EnrolledKey { revoked: is_refused(view, &entry.record), ..EnrolledKey::clone(&entry.record) })
    })
}

/// Returns the signers, the one with the latest entry first.
pub(crate) fn signers(view: &View) -> Vec<Signer> {
    let mut found = Vec::from_iter(view.enrolled.values().filter_map(|entry| match entry.record.owner {
        KeyOwner::Node { id, signs_for: Some(authority), .. } if view.is_active(id) => {
            Some((entry.stamp, Signer { node: id, address: view.nodes[&id].record.address.clone(), authority }))
        }
        _ => None,
    }));
    found.sort_by_key(|(stamp, _)| Reverse(*stamp));
    found.into_iter().map(|(_, signer)| signer).collect()
}

/// Returns the nodes whose writes an administrator has given up in the invitation of their successor.
pub(crate) fn forgotten(view: &View) -> BTreeSet<NodeId> {
    let lost = |entry: &Entry<EnrolledKey>| match entry.record.owner {
        KeyOwner::Node { id, forgets, .. } => forgets.filter(|lost| view.successor(*lost) == Some(id)),
        KeyOwner::Client { .. } => None,
    };
    view.enrolled.values().filter_map(lost).collect()
}
