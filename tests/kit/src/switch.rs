//! A mode switch under faults, followed until its end.

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use duet_client::{Admin, Class, Client, ClientError, Mode, NamespaceStatus, NodeId, SwitchInfo};
use duet_proto::{EventualStatus, Phase};
use tokio::time::sleep;

use super::{Cluster, PATIENCE};

/// The timeout of one request of the operator.
const REQUEST: Duration = Duration::from_secs(2);
/// The time between two looks at the switch.
const LOOK: Duration = Duration::from_millis(20);

/// A switch in progress.
pub struct SwitchInProgress {
    admin: Admin,
    namespace: String,
    /// The state before the switch.
    before: SwitchInfo,
    /// The nodes that have died meanwhile. A node can appear several times.
    pub died: Vec<u32>,
}

impl SwitchInProgress {
    /// Requests a switch until the catalog contains it. Restarts nodes that die meanwhile.
    ///
    /// # Errors
    /// If it is refused, or takes too long.
    pub async fn begin(
        cluster: &mut Cluster,
        client: &Client,
        namespace: &str,
        to: Mode,
        without: &[u32],
    ) -> Result<SwitchInProgress> {
        let admin = client.admin().timeout(REQUEST);
        let without: Vec<NodeId> = without.iter().map(|node| NodeId(*node)).collect();
        let deadline = Instant::now() + PATIENCE;
        let mut died = Vec::new();
        let before = loop {
            match admin.switch(namespace).await {
                Ok(info) if info.progress.is_none() && info.namespace.mode != to => break info,
                Err(error) if !is_temporary(&error) => return Err(error.into()),
                told => ensure!(Instant::now() < deadline, "{namespace} cannot be switched: {told:?}"),
            }
            // Some nodes may still be leaving the earlier epoch, and can die there, too.
            revive(cluster, &mut died)?;
            sleep(LOOK).await;
        };
        let mut switching = SwitchInProgress { admin, namespace: namespace.to_owned(), before, died };
        // If the switch has ended already, a further request changes nothing.
        while let Err(error) = switching.admin.switch_mode(namespace, to, without.clone()).await {
            if !is_temporary(&error) || Instant::now() >= deadline {
                return Err(error.into());
            }
            switching.revive(cluster)?;
            sleep(LOOK).await;
        }
        Ok(switching)
    }

    /// Returns the state of the switch, if a node answers.
    ///
    /// # Errors
    /// If it is refused.
    pub async fn look(&self) -> Result<Option<SwitchInfo>> {
        match self.admin.switch(&self.namespace).await {
            Ok(info) => Ok(Some(info)),
            Err(error) if is_temporary(&error) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns whether the next epoch has begun.
    ///
    /// # Errors
    /// If the request is refused.
    pub async fn is_over(&self) -> Result<bool> {
        let info = self.look().await?;
        Ok(info.is_some_and(|info| info.progress.is_none() && info.namespace.epoch > self.before.namespace.epoch))
    }

    /// Restarts all nodes that have died.
    ///
    /// # Errors
    /// If a node cannot be started.
    pub fn revive(&mut self, cluster: &mut Cluster) -> Result<()> {
        revive(cluster, &mut self.died)
    }

    /// Waits for the end of the switch. Restarts nodes that die meanwhile.
    ///
    /// # Errors
    /// If it takes too long.
    pub async fn wait_for_end(&mut self, cluster: &mut Cluster) -> Result<()> {
        let deadline = Instant::now() + PATIENCE;
        while !self.is_over().await? {
            self.revive(cluster)?;
            ensure!(
                Instant::now() < deadline,
                "a switch of {} does not end: {:?}",
                self.namespace,
                self.look().await
            );
            sleep(LOOK).await;
        }
        Ok(())
    }

    /// Waits until all late writes have been merged.
    ///
    /// # Errors
    /// If it takes too long.
    pub async fn wait_for_late_writes(&mut self, cluster: &mut Cluster) -> Result<()> {
        let deadline = Instant::now() + PATIENCE;
        while !self.look().await?.is_some_and(|info| info.owed.is_empty()) {
            self.revive(cluster)?;
            ensure!(Instant::now() < deadline, "late writes are not merged: {:?}", self.look().await);
            sleep(LOOK).await;
        }
        Ok(())
    }
}

fn revive(cluster: &mut Cluster, died: &mut Vec<u32>) -> Result<()> {
    for id in cluster.ids() {
        if cluster.pid(id).is_ok() && cluster.ended(id)?.is_some() {
            died.push(id);
            cluster.spawn(id)?;
        }
    }
    Ok(())
}

/// Returns whether an error is temporary: a node is down, or the catalog has no leader.
fn is_temporary(error: &ClientError) -> bool {
    matches!(error.class(), Class::Retry | Class::Unknown)
}

/// Waits until all `members` are in the same epoch, have left all earlier ones, and have the same
/// data. There must be no writes meanwhile.
///
/// # Errors
/// If this takes too long, or a member has raised an alarm.
pub async fn agreed(client: &Client, namespace: &str, members: usize) -> Result<()> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let replicas = replicas(client, namespace).await;
        let alarms =
            |e: &EventualStatus| e.counters.digest_mismatches + e.counters.conflicting_markers + e.counters.damaged;
        let alarmed = |replica: &NamespaceStatus| replica.eventual.as_ref().is_some_and(|e| alarms(e) > 0);
        if let Some((node, alarmed)) = replicas.iter().find(|(_, replica)| alarmed(replica)) {
            bail!("node {node} has raised an alarm: {alarmed:?}");
        }
        let state = |(_, r): &(NodeId, NamespaceStatus)| (r.epoch, r.phase, r.applied, r.digest, r.keys);
        let same = replicas.windows(2).all(|pair| state(&pair[0]) == state(&pair[1]));
        let quiet = |(_, r): &(NodeId, NamespaceStatus)| {
            let clean = r.eventual.as_ref().is_none_or(|e| e.clean && e.lag_writes == 0);
            r.phase == Phase::Stable && r.applied == r.last && clean
        };
        // A member that has not left an earlier epoch yet reports two replicas.
        if replicas.len() == members && same && replicas.iter().all(quiet) {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "the members of {namespace} do not agree: {replicas:?}");
        sleep(Duration::from_millis(50)).await;
    }
}

/// Returns all replicas of all epochs whose nodes answer.
async fn replicas(client: &Client, namespace: &str) -> Vec<(NodeId, NamespaceStatus)> {
    let Ok(status) = client.status().await else { return Vec::new() };
    let reports = status.nodes.into_iter().filter_map(|report| report.status.ok());
    let named = reports.flat_map(|report| report.namespaces.into_iter().map(move |replica| (report.node, replica)));
    named.filter(|(_, replica)| replica.name.as_str() == namespace).collect()
}
