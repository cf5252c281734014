//! Plans that restore snapshots. A restore reserves ids, under which the members load the data. One transaction then gives an
//! id its name and its settings, and drops the namespace that had the name.

use std::collections::BTreeMap;

use duet_gate::Policy;
use duet_proto::{
    BaseInfo, Epoch, Error, Hlc, Mode, NamespaceId, NamespaceName, NamespaceSettings, NodeId, NodePhase, Pattern,
    Placement, Resource, RightsChange, RightsTable, Safeguards, Stamp, limits,
    readable::span,
    recovery::Recovered,
    revision,
    snapshot::{AHEAD_MS, Header, Publication, Replication, SavedNamespace, SavedTimeline},
};

use super::{
    Goal, Plan, check, checked_members, counters, invalid, placement, predecessor, refuse_system, safeguards,
    settings, user_namespaces,
};
use crate::{
    catalog::{Base, Counters, Entry, Extension, Key, NamespaceRecord, Reservation, Restored, View},
    placement::Anchor,
};

/// The time by which the lock tokens of a replaced namespace may be ahead of this clock, in milliseconds.
const OVERLAP_MS: u64 = 2000;

/// Plans the note that a snapshot is complete.
pub(crate) fn note_saved(view: &View, saved_ms: u64, today_ms: u64) -> Plan {
    let time_ms = saved_ms.min(today_ms);
    let plan = Plan::new(Goal::Done);
    let last = view.last_snapshot.as_ref();
    let is_new = last.is_none_or(|last| !(time_ms..=today_ms).contains(&*last.record));
    if is_new { plan.replace(Key::LastSnapshot, last, &time_ms) } else { plan }
}

/// Plans to reserve ids, and returns the first one.
pub(crate) fn begin(view: &View, namespaces: u32, began_ms: u64) -> Result<(Plan, NamespaceId), Error> {
    check(Resource::Namespaces, namespaces as usize, limits::NAMESPACES)?;
    let next = counters(view)?;
    let count = namespaces.max(1);
    let first = first_id(&next.record, began_ms);
    let after = Counters { namespace: NamespaceId(first.0 + u64::from(count)), ..*next.record };
    let reservation = Reservation { ids: count, began_ms, bars_leases: true };
    let plan = Plan::new(Goal::Done).put(Key::Restore(first), &reservation).replace(Key::Next, Some(next), &after);
    Ok((plan, first))
}

/// Returns the id for a restored namespace. It is made of the time, so it is above those of the saved cluster, too. Otherwise
/// a cursor or a session from there could fit another history here.
pub(super) fn first_id(next: &Counters, now_ms: u64) -> NamespaceId {
    next.namespace.max(NamespaceId(now_ms))
}

/// Plans a sign of life of the restore that has reserved an id.
pub(crate) fn renew(view: &View, id: NamespaceId) -> Result<Plan, Error> {
    let (first, entry) = running(view, id)?;
    Ok(Plan::new(Goal::Done).replace(Key::Restore(*first), Some(entry), &entry.record))
}

pub(crate) fn end(view: &View, first: NamespaceId) -> Plan {
    view.restores.get(&first).into_iter().fold(Plan::new(Goal::Done), |plan, entry| {
        plan.compare(Key::Restore(first), Some(entry.stamp)).delete(Key::Restore(first))
    })
}

/// Returns the restore that has reserved an id.
pub(crate) fn running(view: &View, id: NamespaceId) -> Result<(&NamespaceId, &Entry<Reservation>), Error> {
    view.restore_of(id).ok_or_else(|| {
        invalid("the cluster has given the restore up, because it was interrupted; run it again".into())
    })
}

/// Refuses a saved time that is far ahead of the cluster's.
pub(crate) fn check_time(saved_ms: u64, last: Hlc, now_ms: u64) -> Result<(), Error> {
    if last.millis() > now_ms + limits::LIFETIME_MS {
        return Err(invalid("the snapshot has an impossible time".into()));
    }
    match saved_ms.saturating_sub(now_ms) {
        ..=AHEAD_MS => Ok(()),
        ahead => Err(invalid(format!(
            "the snapshot is {} ahead of the time of this cluster; correct the clocks, wait, or add --ignore-time, \
             which lengthens TTLs by that much unless the cluster has no namespace",
            span(ahead)
        ))),
    }
}

/// Chooses the members. If the namespace replaces one with fixed or anchored members, it gets those.
pub(crate) fn place(
    view: &View,
    name: &NamespaceName,
    members: u32,
    staged: &BTreeMap<NodeId, u32>,
    away: &[NodeId],
) -> Result<Vec<NodeId>, Error> {
    refuse_system(name)?;
    safeguards::check_unprotected(view, name)?;
    if let Some(replaced) = fixed(view, name).or_else(|| anchored(view, name, away)) {
        return Ok(replaced.target().to_vec());
    }
    let mut view = view.clone();
    staged.iter().for_each(|(node, count)| *view.replica_counts.entry(*node).or_default() += *count as usize);
    let serving = view.started().filter(|node| view.placement_of(*node).phase == NodePhase::Serving).count();
    placement::choose_members(&view, Some(members.min(serving.max(1) as u32)), away)
}

fn fixed<'a>(view: &'a View, name: &NamespaceName) -> Option<&'a NamespaceRecord> {
    view.namespace(name).map(|entry| &*entry.record).filter(|record| !view.settings_of(record.id).automatic)
}

/// Returns the namespace with a name if its programs rely on its nodes or zones, and a majority of its members can take a restore.
fn anchored<'a>(view: &'a View, name: &NamespaceName, away: &[NodeId]) -> Option<&'a NamespaceRecord> {
    let record = &*view.namespace(name)?.record;
    let members = Vec::from_iter(record.target().iter().map(|node| view.placement_of(*node)));
    let is_anchored = Anchor::of(view.settings_of(record.id)).holds(members.iter().map(|member| &member.site));
    let can_take = members.iter().all(|member| member.phase == NodePhase::Serving)
        && 2 * record.target().iter().filter(|node| !away.contains(node)).count() > members.len();
    (is_anchored && can_take).then_some(record)
}

/// Returns a revision above all that the saved namespace, and those with the new name, may have given out.
pub(crate) fn next_revision(view: &View, new: &Publication, now_ms: u64) -> u64 {
    revision::above(
        new.saved.timeline.revision.max(view.last_revision(&new.name)).max(view.reached(&new.name)),
        now_ms,
    )
}

/// Plans to give a loaded namespace its name.
pub(crate) fn publish(view: &View, new: &Publication, revision: u64, now_ms: u64) -> Result<Plan, Error> {
    let id = new.id;
    let name = &new.name;
    refuse_system(name)?;
    let old = view.namespace(name);
    match view.id(name) {
        Some(old) if old == id => return Ok(Plan::new(Goal::Done)),
        // Clients take the higher id for the later namespace.
        Some(old) if Some(old) != new.replaces || old > id => {
            return Err(Error::NamespaceExists { name: name.clone() });
        }
        _ if view.by_id(id).is_some() => return Err(invalid(format!("the id {id} has another name already"))),
        Some(_) => {}
        None => check(Resource::Namespaces, user_namespaces(view) + 1, limits::NAMESPACES)?,
    }
    if let Some(old) = old {
        check_replacement(view, &old.record, new)?;
    }
    let before = view.stored_safeguards(name);
    let safeguards = Safeguards { restoring: false, first_revision: revision, ..before };
    let mut plan = renew(view, id)?
        .exclusive(view)?
        .replace(Key::Namespace(name.clone()), old, &record(view, new, revision, now_ms)?)
        .replace(Key::Safeguards(name.clone()), view.safeguards.get(name), &safeguards)
        .note_revision(id, revision);
    if let Some(old) = view.id(name) {
        plan = plan.compare(Key::Rights(old), view.realms.get(&old).map(|entry| entry.stamp));
        plan = plan.if_same_settings(view, old).delete_settings(old);
        plan = predecessor::await_end(plan, view, name);
    }
    let rights = own_rights(view, new)?;
    if rights.revision > 0 {
        plan = plan.put(Key::Rights(id), &rights);
    }

    Ok(settings::store(plan, view, name, id, &restored_settings(view, new)))
}

/// Refuses a replacement that a safeguard forbids.
fn check_replacement(view: &View, old: &NamespaceRecord, new: &Publication) -> Result<(), Error> {
    // A recovery replaces a namespace by all that is left of it.
    if recovered(view, old, &new.saved).is_none() {
        safeguards::check_unprotected(view, &new.name)?;
    }
    if view.settings_of(old.id).pinned { new.saved.check_mode(&new.name, old.mode) } else { Ok(()) }
}

/// Returns the saved settings, with the safeguards of the replaced namespace. A copy is recorded as its original is now.
fn restored_settings(view: &View, new: &Publication) -> NamespaceSettings {
    let of = |name| view.id(name).map(|id| view.settings_of(id).clone()).unwrap_or_default();
    let present = of(&new.name);
    let original = of(&new.saved.name);

    let parts = &new.saved.settings;
    let placement = Placement { automatic: fixed(view, &new.name).is_none(), leader_zone: parts.leader_zone.clone() };
    let saved = NamespaceSettings::of_parts(parts.history, parts.policy, parts.disk_quota, parts.pinned, placement);
    // All fields are named, so the compiler asks whether a new one is a safeguard.
    NamespaceSettings {
        retention: present.retention.or(saved.retention),
        max_bytes: present.max_bytes.or(saved.max_bytes),
        max_keys: present.max_keys.or(saved.max_keys),
        max_requests: present.max_requests.or(saved.max_requests),
        max_watches: present.max_watches.or(saved.max_watches),
        max_disk: present.max_disk.or(saved.max_disk),
        recorded: saved.recorded.max(present.recorded).max(original.recorded),
        when_full: saved.when_full.max(present.when_full).max(original.when_full),
        pinned: present.pinned || saved.pinned,
        protected: present.protected,
        deferred: present.deferred,
        one_copy: false,
        spread: present.spread,
        leader_zone: present.leader_zone.or(saved.leader_zone),
        automatic: saved.automatic,
        compact_to: saved.compact_to,
        unknown: present.unknown,
    }
}

/// Returns the saved revisions. Clients may know the same numbers from an earlier namespace with the new name, and would take the
/// changes of another namespace for its own.
fn timeline(view: &View, new: &Publication, revision: u64) -> SavedTimeline {
    let was_in_use = view.id(&new.name).is_some() || view.last_revision(&new.name).max(view.reached(&new.name)) > 0;
    let mut timeline = new.saved.timeline.clone();
    if was_in_use && new.name != new.saved.name {
        timeline.give_up_history(revision);
    }
    timeline
}

fn record(view: &View, new: &Publication, revision: u64, now_ms: u64) -> Result<NamespaceRecord, Error> {
    let saved = &new.saved;
    let members = checked_members(view, &new.members)?;
    check_time(0, saved.coverage.last.hlc, now_ms)?;
    if 2 * new.absent.len() >= members.len() {
        return Err(invalid("a majority of the members must have the data".into()));
    }
    let old = view.namespace(&new.name).map(|entry| &*entry.record);
    let epoch = next_epoch(saved, old)
        .filter(|_| revision < 1 << 62)
        .ok_or_else(|| invalid("the saved epoch or revision is impossible".into()))?;
    let overlap_ms = if old.is_some() && saved.mode == Mode::Strong { OVERLAP_MS } else { 0 };
    let last = Stamp {
        epoch: Epoch(epoch.0 - 1),
        hlc: saved.coverage.last.hlc.max(Hlc::from_millis(now_ms + overlap_ms)),
        node: NodeId(0),
    };
    let data = BaseInfo { last, digest: new.contents.summary.digest, keys: new.contents.summary.keys };
    let fixed = fixed(view, &new.name);
    let count = members.len() as u32;
    let wanted = Replication {
        members: fixed.map_or(saved.settings.replication, NamespaceRecord::replication).members,
        ..saved.settings.replication
    };
    let extension = Extension {
        wanted: (wanted.members > count).then_some(wanted),
        restored: Some(Restored {
            epoch,
            blocks: new.contents.blocks,
            timeline: timeline(view, new, revision),
            history: saved.settings.history,
            revision,
            replaced_ms: old.is_some_and(has_eventual_replicas).then_some(now_ms),
        }),
        recoveries: Vec::from_iter(old.and_then(|old| recovered(view, old, saved))),
        ..Extension::default()
    };
    let left = if saved.mode == Mode::Strong { new.absent.clone() } else { Vec::new() };
    let base = Some(Base { data, answers: false, keep_tombstones: false });
    Ok(NamespaceRecord {
        epoch,
        left,
        base,
        extension,
        ..NamespaceRecord::new(new.id, saved.mode, members, wanted.copies.clamp(1, count))
    })
}

/// Returns whether some node may take writes for a namespace without a quorum.
fn has_eventual_replicas(record: &NamespaceRecord) -> bool {
    // A member may have missed the switch to strong.
    record.mode == Mode::Eventual || !record.owed.is_empty()
}

/// Returns the note for `duet recover --compare`, if a restore takes the lost nodes out of a namespace.
fn recovered(view: &View, old: &NamespaceRecord, saved: &SavedNamespace) -> Option<Recovered> {
    let generation = &*view.generation.as_ref()?.record;
    let has_lost = old.involved().into_iter().any(|node| generation.is_lost(node));
    has_lost.then(|| Recovered { generation: generation.clone(), coverage: saved.coverage.clone() })
}

/// Returns an epoch above those of all stamps. Clients take each epoch for a change of the mode, so they must arrive at the right one.
fn next_epoch(saved: &SavedNamespace, old: Option<&NamespaceRecord>) -> Option<Epoch> {
    let (known, mode) = old.map_or((saved.epoch, saved.mode), |old| (old.epoch, old.mode));
    (known.max(saved.epoch).0..u32::MAX / 2)
        .skip(1)
        .find(|epoch| (epoch - known.0).is_multiple_of(2) == (mode == saved.mode))
        .map(Epoch)
}

/// Returns the rights table of a restored namespace. If it or its original was closed, it stays closed.
fn own_rights(view: &View, new: &Publication) -> Result<RightsTable, Error> {
    let settings = &new.saved.settings;
    let pattern = Pattern::new(new.name.as_str())?;
    let of = |name| view.id(name).and_then(|id| view.rights_table(id)).cloned().unwrap_or_default();
    let present = of(&new.name);
    let of_original = chosen(&of(&new.saved.name), &settings.rights, new.replace_rights);
    let mut table = chosen(&present, &of_original, new.replace_rights);
    table.closed |= of_original.closed;
    table.closed |=
        settings.rights.closed || settings.cluster_closed && !view.cluster().is_some_and(|cluster| cluster.closed);
    table.roles.values_mut().flatten().for_each(|grant| grant.namespaces = pattern.clone());
    duet_gate::changed(&present, Some(&new.name), &RightsChange::Replace(table))
}

/// A table that was ever changed stays by default, because the saved one could bring back revoked rights.
fn chosen(present: &RightsTable, saved: &RightsTable, replace: bool) -> RightsTable {
    let table = if present.revision == 0 || replace { saved } else { present };
    RightsTable { closed: table.closed || present.closed, ..table.clone() }
}

/// Plans to restore the rights of the cluster, and the default quotas of the patterns that have none.
pub(crate) fn settings(view: &View, header: &Header, replace_rights: bool) -> Result<Plan, Error> {
    let table = chosen(&view.cluster().cloned().unwrap_or_default(), &header.rights, replace_rights);
    let plan = super::teams::change_rights(view, None, &RightsChange::Replace(table))?;
    let all = BTreeMap::from_iter(
        header.default_quotas.iter().chain(view.defaults()).map(|default| (&default.pattern, default)),
    );
    let all = Vec::from_iter(all.into_values().cloned());
    if all.len() > limits::DEFAULT_QUOTAS {
        return Err(invalid(format!(
            "more than {} patterns would have default quotas; remove some",
            limits::DEFAULT_QUOTAS
        )));
    }
    Ok(if all == view.defaults() {
        plan
    } else {
        plan.replace(Key::DefaultQuotas, view.default_quotas.as_ref(), &all)
    })
}
