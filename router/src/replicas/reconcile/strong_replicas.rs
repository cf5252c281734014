//! The replicas of strong namespaces on this node.

use std::time::Duration;

use duet_engine_strong::{
    GroupError, GroupInfo, GroupSpec, MembersChange,
    machine::{Base as GroupBase, Command, State},
};
use duet_proto::{BaseInfo, Epoch, EpochId, NamespaceName, Stamp, Summary, planted_bug};
use duet_store::Batch;
use tokio::time::Instant;

use super::{EngineError, Pace, Track, eventual_replicas::report_switch, late};
use crate::{
    catalog::{
        self, Entry, NamespaceRecord, NamespaceState, StepRecord, Switch, View,
        plan::{self, ReplicaReport},
    },
    cluster::{CAMPAIGNS, Cluster, audit},
    failpoint::failpoint,
    replicas::fallbacks,
    serve::Serving,
};

/// Time limit for a proposal of the seal. Afterwards it is proposed again.
const SEAL_TIMEOUT: Duration = Duration::from_secs(2);
/// After this time without a seal, members other than the leader propose it, too. The leader may
/// not receive the catalog.
const LEADER_WAIT: Duration = Duration::from_secs(1);

/// Takes the next step for the replica of a strong namespace.
pub(super) async fn reconcile(
    serving: &Serving,
    view: &View,
    name: &NamespaceName,
    entry: &Entry<NamespaceRecord>,
    track: &mut Track,
) -> Result<Pace, EngineError> {
    let cluster = &*serving.cluster;
    let record = &entry.record;
    let me = cluster.config.me;
    let id = record.id;
    let Some(group) = cluster.strong.group(id, record.epoch) else {
        if !cluster.registration.is_registered() {
            // If the disk is an old copy, this node may have lost a replica that it had. It must
            // not create that one again.
            return Ok(Pace::Soon);
        }
        create(cluster, view, name, record).await?;
        return Ok(Pace::Now);
    };
    if group.leader.is_none() && record.first_leader() == Some(me) && track.campaigns() < CAMPAIGNS {
        if track.may_campaign() {
            cluster.strong.campaign(id, record.epoch).await?;
        }
        return Ok(Pace::AtOnce);
    }
    match &record.state {
        NamespaceState::Moving { to, .. } => {
            if group.leader == Some(me) {
                let voters = to.iter().copied().collect();
                if cluster.strong.set_members(id, record.epoch, voters).await? == MembersChange::Done {
                    audit::try_once(cluster, &plan::members_moved(name, entry, to)).await;
                }
            }
            Ok(Pace::Soon)
        }
        NamespaceState::Switching(Switch { step: StepRecord::Ending { .. }, .. }) => {
            Ok(end_epoch(cluster, name, entry, &group, track).await?)
        }
        _ => {
            let configured = configure(cluster, name, record, &group).await?;
            let late = if record.ended.is_empty() {
                Pace::Settled
            } else {
                late::reconcile(serving, name, entry, Some(&group)).await?
            };
            Ok(late.min(configured))
        }
    }
}

/// Lets the namespace count revisions and keep its history, once every node of the cluster supports
/// that. Then raises its revision, if an import or a restore has asked for that.
///
/// The leader proposes that. The other members check again later, because the leader may fail before
/// it is done. They are done when their own replica has applied the setting.
async fn configure(
    cluster: &Cluster,
    name: &NamespaceName,
    record: &NamespaceRecord,
    group: &GroupInfo,
) -> Result<Pace, EngineError> {
    let view = cluster.view();
    let history = view.settings_of(record.id).history();
    // A change of the setting marks the namespace again.
    let timeline = cluster.strong.timeline(record.id)?;
    let revision = view.safeguards_of(name).first_revision;
    let configured = timeline.filter(|timeline| timeline.history == history);
    if configured.is_some_and(|timeline| timeline.revision >= revision) {
        return Ok(Pace::Settled);
    }
    if group.leader != Some(cluster.config.me) {
        planted_bug!(cluster, SettingsOfFirstLeader, return Ok(Pace::Settled));
        return Ok(Pace::Later);
    }
    let deadline = Instant::now() + SEAL_TIMEOUT;
    let command = move |request| match configured {
        None => Command::Configure { request, history },
        Some(_) => Command::RaiseRevision { request, revision },
    };
    let proposed = cluster.strong.propose(record.id, record.epoch, command, deadline).await;
    if let Err(error) = &proposed {
        tracing::debug!(namespace = %name, %error, "cannot configure the revisions yet");
    }
    Ok(Pace::Soon)
}

async fn create(
    cluster: &Cluster,
    view: &View,
    name: &NamespaceName,
    record: &NamespaceRecord,
) -> Result<(), GroupError> {
    // If the epoch has a base, `epoch_transition` creates the replicas over it. This one joins
    // without data.
    let founds = record.starts(cluster.config.me) && record.base.is_none();
    // A deleted namespace with this name has used the revisions before.
    let mut reached = view.reached(name);
    planted_bug!(cluster, RevisionsAgain, reached = 0);
    let base = GroupBase {
        last: Stamp::default(),
        summary: Summary::EMPTY,
        keep_tombstones: false,
        keep_answers: false,
        revision: reached,
    };
    let spec = GroupSpec {
        namespace: record.id,
        epoch: record.epoch,
        name: name.clone(),
        voters: if founds { record.initial.iter().copied().collect() } else { Default::default() },
        learners: Default::default(),
        base: (founds && reached > 0).then_some(base),
        // The transaction that has created the namespace has noted it, so all founders agree.
        counts: view.revisions.contains_key(&record.id),
    };
    cluster.strong.create(spec).await?;
    tracing::info!(namespace = %name, epoch = %record.epoch, founds, "created a strong replica");
    cluster.wakeups.announce_change();
    Ok(())
}

/// Ends a strong epoch. The leader proposes the seal, or after a while another member. Each member
/// that has applied it reports its data.
async fn end_epoch(
    cluster: &Cluster,
    name: &NamespaceName,
    entry: &Entry<NamespaceRecord>,
    group: &GroupInfo,
    track: &Track,
) -> Result<Pace, EngineError> {
    let record = &entry.record;
    let proposes = group.leader == Some(cluster.config.me) || track.in_attempt() > LEADER_WAIT;
    if sealed(cluster, record, record.epoch)?.is_none() && proposes {
        let next = record.epoch.next();
        let seal = move |request| Command::Seal { request, next };
        let proposed = cluster.strong.propose(record.id, record.epoch, seal, Instant::now() + SEAL_TIMEOUT).await;
        if let Err(error) = proposed {
            tracing::debug!(namespace = %name, %error, "cannot end the epoch yet");
            return Ok(Pace::Soon);
        }
        failpoint("switch.seal_proposed");
    }
    let Some(state) = sealed(cluster, record, record.epoch)? else { return Ok(Pace::AtOnce) };
    if record.has_ended_at(cluster.config.me) {
        return Ok(Pace::AtOnce);
    }
    // Make the state durable before the report. When a majority has reported, other members may
    // delete their data.
    cluster.committer.submit(Batch::new()).await?;
    let data = BaseInfo { last: state.last, digest: state.summary.digest, keys: state.summary.keys };
    let base = catalog::Base { data, answers: true, keep_tombstones: false };
    report_switch(cluster, name, entry, &ReplicaReport::Strong(Some(base)), track).await;
    Ok(Pace::AtOnce)
}

/// Returns the final state of a strong epoch, if its seal is applied here.
pub(super) fn sealed(
    cluster: &Cluster,
    record: &NamespaceRecord,
    epoch: Epoch,
) -> Result<Option<State>, EngineError> {
    let state = fallbacks::intact_state(cluster, EpochId { namespace: record.id, epoch })?;
    Ok(state.filter(|state| state.sealed.is_some()))
}
