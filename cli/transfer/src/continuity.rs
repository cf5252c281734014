//! What a restore and an import from etcd keep beside the records: who has access, and revisions that never fall.

use std::{collections::BTreeSet, time::Duration};

use duet_client::{Client, ClientError, Namespace, SettingsChange};
use duet_command::{connection::open, failure::Failure, output::say};
use duet_proto::{
    Error, Mode, NamespaceName, NodeId, Op, Outcome, Query, RightsChange, RightsTable, WayInBug, content,
};
use duet_report::{past::nodes, text::escape};
use duet_routing::Routed;
use futures::future::join_all;
use tokio::time::{Instant, sleep};

/// The time that a new cluster may need until all its nodes have started.
pub(super) const START_TIME: Duration = Duration::from_secs(30);
/// The pause between two looks at a cluster that is not ready.
const PAUSE: Duration = Duration::from_millis(100);
/// The number of revisions that a strong namespace is assumed to make at most after a backup.
const UNSAVED_REVISIONS: u64 = 1_000_000_000;

/// The access to a namespace, or to the cluster, when it was saved.
pub(super) struct Access<'a> {
    /// The namespace, or `None` for the cluster.
    pub(super) name: Option<&'a NamespaceName>,
    pub(super) table: Option<&'a RightsTable>,
    /// Whether the namespace was closed, by its own table or by that of the cluster.
    pub(super) closed: bool,
}

impl Access<'_> {
    /// Restores the access, before any data is there. A rights table that was ever changed stays, because the saved one could
    /// bring back revoked rights. `is_new` says that the caller has just created the namespace: a change of its table then
    /// comes from a client that found it open.
    pub(super) async fn restore(&self, client: &Client, is_new: bool) -> Result<(), Failure> {
        if self.table.is_none() && !self.closed {
            return Ok(());
        }
        let admin = client.admin();
        let name = self.name.map(NamespaceName::as_str);
        let whose = name.unwrap_or("the cluster");
        let present = admin.rights(name).await?;
        let of = |name| present.iter().find(|part| part.namespace.as_ref() == name).map(|part| &part.realm);
        let own = of(self.name).filter(|table| table.revision > 0 && !is_new);
        let mut table = own.or(self.table).cloned().unwrap_or_default();
        let must_close = self.closed && !table.closed && !of(None).is_some_and(|cluster| cluster.closed);
        // The table of an open cluster must not open the cluster that receives it.
        let stays_closed = self.name.is_none() && of(None).is_some_and(|cluster| cluster.closed);
        table.closed = (table.closed || must_close || stays_closed) && !WayInBug::RestoresOpen.is_planted();
        if own.is_some() {
            if self.table.is_some() {
                say(format!("{whose} keeps its present users and roles"));
            }
            if must_close {
                admin.set_closed(name, true).await?;
            }
        } else if table != RightsTable::default() {
            admin.change_rights(name, RightsChange::Replace(table.clone())).await?;
            let users: BTreeSet<_> = table.users.keys().map(|user| escape(user.as_bytes())).collect();
            if !users.is_empty() {
                let users = Vec::from_iter(users).join(", ");
                say(format!(
                    "{whose}: these users have the permissions that were saved, also any that were revoked since: \
                     {users}"
                ));
            }
        }
        if name.is_some() && table.closed && !of(self.name).is_some_and(|before| before.closed) {
            say(format!(
                "{whose} is closed, as it was when it was saved; duet grant list {whose} shows who has access"
            ));
        }
        Ok(())
    }
}

/// Returns the revision of a strong namespace, or `None` for an eventual one.
pub(super) async fn revision(namespace: &Namespace) -> Result<Option<u64>, ClientError> {
    let answer = namespace.routing().run(Op::Batch { actions: Vec::new() }).await?;
    Ok(match answer.outcome {
        Outcome::Batch(result) if answer.meta.mode == Mode::Strong => Some(result.revision),
        _ => None,
    })
}

/// Raises the revision of a restored namespace above all that its clients may know. The revision of the present time is
/// enough, unless the time of the saved cluster was ahead.
pub(super) async fn continue_revisions(client: &Client, name: &NamespaceName, saved: u64) -> Result<(), Failure> {
    let admin = client.admin();
    let mut first = admin.raise_revision(name.as_str(), 0).await?.first_revision;
    if first <= saved {
        match admin.raise_revision(name.as_str(), saved.saturating_add(UNSAVED_REVISIONS)).await {
            Err(ClientError::Cluster(Error::InvalidRequest { .. })) => say(format!(
                "warning: the revision of {name} falls from {saved} to {first}, because the time of the saved cluster was too \
                 far ahead; restart the etcd clients of {name}"
            )),
            raised => first = raised?.first_revision,
        }
    }
    wait_for_revision(client, name, first).await
}

/// Raises the revision of a namespace above `above`, and above that of the present time.
pub(super) async fn raise_revision(client: &Client, name: &NamespaceName, above: u64) -> Result<(), Failure> {
    let first = client.admin().raise_revision(name.as_str(), above).await?.first_revision;
    wait_for_revision(client, name, first).await
}

/// Waits until later writes get a revision from `first` on.
async fn wait_for_revision(client: &Client, name: &NamespaceName, first: u64) -> Result<(), Failure> {
    let namespace = open(client, name, false)?;
    let deadline = Instant::now() + START_TIME;
    while revision(&namespace).await?.is_some_and(|revision| revision < first) {
        if Instant::now() >= deadline {
            return Err(Failure::failed(format!(
                "{name} has not reached revision {first} in time; run the command again"
            )));
        }
        sleep(PAUSE / 10).await;
    }
    Ok(())
}

/// Lets a restored namespace accept deferred writes, as it did when it was saved.
pub(crate) async fn accept_deferred(client: &Client, name: &NamespaceName) -> Result<(), Failure> {
    let change = SettingsChange::default().deferred(true);
    match client.admin().change_settings(name.as_str(), change).await {
        Ok(_) => Ok(()),
        Err(error) => {
            Err(Failure::from(error).context(format!("{name} is restored, but accepts no deferred writes")))
        }
    }
}

/// Protects a restored namespace, as it was when it was saved.
pub(crate) async fn protect(client: &Client, name: &NamespaceName) -> Result<(), Failure> {
    let change = SettingsChange::default().protected(true);
    let protected = client.admin().change_settings(name.as_str(), change).await;
    protected
        .map(drop)
        .map_err(|error| Failure::from(error).context(format!("{name} is restored, but not protected")))
}

/// Returns whether a restored namespace can get the nodes to which its replicas were fixed. If not, it tells the user.
pub(super) async fn can_fix_replicas(client: &Client, name: &NamespaceName, saved: &[NodeId]) -> bool {
    let ask = |node: &NodeId| client.routing().ask_for(*node, Query::Topology.into(), content!(Topology));
    let all_answer = join_all(saved.iter().map(ask)).await.iter().all(Result::is_ok);
    if !all_answer {
        say(format!(
            "the replicas of {name} were fixed to {}, which this cluster lacks or cannot reach, so it chooses the nodes; \
             to fix them again: duet ns replicas {name} ID…",
            nodes(saved)
        ));
    }
    all_answer
}
