//! The status of switches, for operators and for the log.

use duet_proto::{Error, NamespaceName, NodeId, Response, SwitchInfo, SwitchProgress, SwitchStep, planted_bug};

use crate::{
    catalog::{NamespaceRecord, NamespaceState, StepRecord, Switch, namespace_info, plan::other_mode},
    cluster::Cluster,
};

/// Returns the answer to `ShowSwitch`.
pub(crate) fn show_switch(cluster: &Cluster, name: &NamespaceName) -> Result<Response, Error> {
    let view = cluster.view();
    let entry = view.namespace(name).ok_or_else(|| Error::NamespaceNotFound { name: name.clone() })?;
    let record = &entry.record;
    let leader = cluster.strong.leader(record.id, record.epoch).and_then(|(leader, _)| leader);
    let now_ms = entry.stamp.hlc.millis();
    let info = SwitchInfo {
        namespace: namespace_info(name, record, leader),
        progress: progress(record, now_ms),
        base: record.base.as_ref().map(|base| base.data),
        owed: record.owed.clone(),
        history: record.history.clone(),
    };
    Ok(Response::Switch(Box::new(info)))
}

/// Returns the answer to `ListLate`, with the late writes on this node.
pub(crate) fn list_late(cluster: &Cluster, name: &NamespaceName, limit: u32) -> Result<Response, Error> {
    let view = cluster.view();
    let entry = view.namespace(name).ok_or_else(|| Error::NamespaceNotFound { name: name.clone() })?;
    let late = cluster.eventual.late(entry.record.id, limit as usize).map_err(|error| error.at(cluster.config.me))?;
    Ok(Response::Late(late))
}

/// Returns the answer to `ListLateHolders`.
pub(crate) fn list_late_holders(cluster: &Cluster, name: &NamespaceName) -> Result<Response, Error> {
    let view = cluster.view();
    let record = &view.namespace(name).ok_or_else(|| Error::NamespaceNotFound { name: name.clone() })?.record;
    let mut holders = record.late_holders();
    planted_bug!(cluster, LateWritesByPresentCopies, holders.retain(|_| record.owed.len() >= record.copies as usize));
    Ok(Response::LateHolders(Vec::from_iter(holders)))
}

/// Logs and counts a step of a switch that this node has taken.
pub(super) fn log_step(cluster: &Cluster, name: &NamespaceName, before: &NamespaceRecord) {
    let view = cluster.view();
    let Some(after) = view.namespace(name).map(|entry| &entry.record) else { return };
    let to = other_mode(before.mode);
    if after.epoch > before.epoch {
        let past = after.history.iter().rfind(|past| past.epoch == before.epoch);
        let stopped_ms = past.map_or(0, |past| past.ended_ms.saturating_sub(past.sealed_ms));
        let took_ms = past.map_or(0, |past| past.ended_ms.saturating_sub(past.asked_ms));
        let owed = after.owed.len();
        cluster
            .metrics
            .count(|metrics| (metrics.steps, metrics.completed) = (metrics.steps + 1, metrics.completed + 1));
        tracing::info!(namespace = %name, epoch = %after.epoch, mode = %to, took_ms, stopped_ms, owed, "switched");
    } else if let (Some(step), Some(was)) = (step_of(after), step_of(before)) {
        let given_up = step == SwitchStep::Gathering && was != SwitchStep::Gathering;
        cluster.metrics.count(|metrics| {
            metrics.steps += 1;
            metrics.given_up += u64::from(given_up);
        });
        if given_up {
            tracing::warn!(
                namespace = %name, attempt = after.fence_generation,
                "an attempt to switch took too long; clients can write until the next attempt"
            );
        } else if step != was {
            tracing::info!(namespace = %name, ?step, attempt = after.fence_generation, %to, "switching");
        }
    }
}

fn step_of(record: &NamespaceRecord) -> Option<SwitchStep> {
    let NamespaceState::Switching(Switch { step, .. }) = &record.state else { return None };
    Some(match step {
        StepRecord::Gathering { .. } => SwitchStep::Gathering,
        StepRecord::Sealing { .. } => SwitchStep::Sealing,
        StepRecord::Converging { .. } => SwitchStep::Converging,
        StepRecord::Ending { .. } => SwitchStep::Ending,
    })
}

fn progress(record: &NamespaceRecord, now_ms: u64) -> Option<SwitchProgress> {
    let NamespaceState::Switching(switch) = &record.state else { return None };
    let (done, needed): (Vec<NodeId>, Vec<NodeId>) = match &switch.step {
        StepRecord::Gathering { near } => {
            let all = record.members.iter().filter(|node| !switch.without.contains(node));
            (near.clone(), all.copied().collect())
        }
        StepRecord::Sealing { expected, sealed } => {
            (sealed.iter().map(|(node, _)| *node).collect(), expected.clone())
        }
        StepRecord::Converging { base, held, .. } => (held.iter().map(|(node, _)| *node).collect(), base.clone()),
        StepRecord::Ending { sealed, .. } => (sealed.clone(), record.members.clone()),
    };
    Some(SwitchProgress {
        to: other_mode(record.mode),
        step: step_of(record)?,
        attempts: switch.attempts,
        asked_ms: if switch.asked_ms == 0 { now_ms } else { switch.asked_ms },
        without: switch.without.clone(),
        waits_for: needed.into_iter().filter(|node| !done.contains(node)).collect(),
        done,
    })
}
