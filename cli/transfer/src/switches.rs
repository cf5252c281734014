//! What a switch means for an export or a backup.
//!
//! A replica that a switch has left out causes two gaps. It still serves its old data while it is cut off, and the other
//! replicas lack its *late writes* until it returns. Only the catalog knows of both.

use std::{collections::BTreeSet, time::Duration};

use duet_client::{Client, ClientError};
use duet_proto::{Admin, Epoch, Mode, NamespaceInfo, NamespaceName, NodeId, Response, SwitchInfo};
use duet_report::past::nodes;
use duet_routing::Routed;

use crate::snapshot::{first_answer, unexpected};

/// Nodes of 0.3.0 show the switches of an open namespace only to a client with a grant for it.
pub(crate) const NEEDS_GRANT: &str = "the check needs a grant for the namespace, or newer nodes";
/// The time that an export waits for the catalog. On a node that is cut off, it then goes on without an answer.
const PATIENCE: Duration = Duration::from_secs(2);

/// Returns the switches of a namespace, from the first node that reaches a majority.
pub(crate) async fn current(client: &Client, name: &NamespaceName) -> Result<SwitchInfo, ClientError> {
    let all = Vec::from_iter(client.topology().await?.nodes.iter().map(|node| node.id));
    let admin = client.admin().timeout(PATIENCE.min(client.options().timeout));
    let ask = async |node| admin.routing().run_repeatable(Some(node), Admin::ShowSwitch { name: name.clone() }).await;
    match first_answer(all.into_iter().map(ask)).await?.response {
        Response::Switch(switches) => Ok(*switches),
        _ => Err(unexpected()),
    }
}

/// Says so if the replicas that a switch has left out may be the only ones with an acknowledged write.
pub(crate) fn missing_late_writes(name: &NamespaceName, apart: &[NodeId], copies: u32) -> Option<String> {
    (apart.len() >= copies.max(1) as usize)
        .then(|| format!("{name} may lack late writes of {}, which a switch has left out", nodes(apart)))
}

/// Returns the replicas that may still have late writes.
pub(crate) fn owed(switches: &SwitchInfo) -> BTreeSet<NodeId> {
    switches.owed.iter().map(|(node, _)| *node).collect()
}

/// The check whether the backup of a namespace lacks late writes. It asks the catalog before and after the records are read.
pub(crate) struct LateWritesCheck<'a> {
    client: &'a Client,
    /// The entry by whose mode the records are read.
    info: &'a NamespaceInfo,
    before: Result<SwitchInfo, ClientError>,
}

impl<'a> LateWritesCheck<'a> {
    /// Asks the catalog for the first time.
    pub(crate) async fn begin(
        client: &'a Client,
        info: &'a NamespaceInfo,
    ) -> Result<LateWritesCheck<'a>, ClientError> {
        match client.admin().switch(info.name.as_str()).await {
            Err(error) if !error.is_denied() && !error.needs_upgrade() => Err(error),
            before => Ok(LateWritesCheck { client, info, before }),
        }
    }

    /// Returns the reason why the records may lack late writes.
    pub(crate) async fn end(self) -> Result<Option<String>, ClientError> {
        let LateWritesCheck { client, info, before } = self;
        let name = &info.name;
        let apart = async {
            Ok::<_, ClientError>(left_out(info.mode, &before?, &client.admin().switch(name.as_str()).await?))
        };
        match apart.await {
            Ok(apart) => Ok(missing_late_writes(name, &apart, info.copies)),
            // A cluster of this level cannot switch.
            Err(error) if error.needs_upgrade() => Ok(None),
            Err(error) if error.is_denied() => {
                let now = client.admin().namespaces().await?.into_iter().find(|now| now.id == info.id);
                let is_whole =
                    now.is_some_and(|now| now.epoch == Epoch::FIRST || has_quorum_reads(info.mode, info, &now));
                Ok((!is_whole).then(|| format!("{name} may lack late writes; {NEEDS_GRANT}")))
            }
            Err(error) => Err(error),
        }
    }
}

/// Returns whether all reads were quorum reads of one eventual epoch. Such a quorum counts the replicas with late writes.
fn has_quorum_reads(mode: Mode, before: &NamespaceInfo, after: &NamespaceInfo) -> bool {
    mode == Mode::Eventual && before.mode == mode && after.epoch == before.epoch
}

/// Returns the replicas whose late writes a backup may lack. It has read between two moments, as is right for `mode`.
fn left_out(mode: Mode, before: &SwitchInfo, after: &SwitchInfo) -> Vec<NodeId> {
    if has_quorum_reads(mode, &before.namespace, &after.namespace) {
        return Vec::new();
    }
    let meanwhile = after.history.iter().filter(|past| past.epoch >= before.namespace.epoch && !past.aborted);
    let mut apart = owed(before);
    apart.extend(meanwhile.flat_map(|past| &past.apart));
    Vec::from_iter(apart)
}
