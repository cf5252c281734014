//! What a switch means for an export or a backup.
//!
//! A replica that a switch has left out causes two gaps. It still serves its old data while it is cut off, and the other
//! replicas lack its *late writes* until it returns. Only the catalog knows of both.

use std::{collections::BTreeSet, time::Duration};

use duet_client::{Admin, Client, ClientError};
use duet_proto::{Admin as AdminRequest, Epoch, Mode, NamespaceInfo, NamespaceName, NodeId, Response, SwitchInfo};
use duet_report::past::nodes;
use duet_routing::Routed;

use crate::snapshot::{first_answer, unexpected};

/// Nodes of 0.3.0 show the switches of an open namespace only to a client with a grant for it.
pub(crate) const NEEDS_GRANT: &str = "the check needs a grant for the namespace, or newer nodes";
/// The time that an export waits for the catalog. On a node that is cut off, it then goes on without an answer.
const PATIENCE: Duration = Duration::from_secs(2);

/// The late writes that a namespace waits for.
pub(crate) struct LateWrites {
    /// The entry of the namespace.
    pub(crate) namespace: NamespaceInfo,
    /// The nodes that may be the only ones with an acknowledged write.
    pub(crate) holders: Vec<NodeId>,
}

impl LateWrites {
    /// Asks one node, or any.
    pub(crate) async fn ask(
        admin: &Admin,
        node: Option<NodeId>,
        name: &NamespaceName,
    ) -> Result<LateWrites, ClientError> {
        let ask = async |request| admin.routing().run_repeatable(node, request).await.map(|answer| answer.response);
        let Response::Switch(switches) = ask(AdminRequest::ShowSwitch { name: name.clone() }).await? else {
            return Err(unexpected());
        };
        let SwitchInfo { namespace, owed, .. } = *switches;
        if owed.is_empty() {
            return Ok(LateWrites { namespace, holders: Vec::new() });
        }

        let holders = match ask(AdminRequest::ListLateHolders { name: name.clone() }).await {
            Ok(Response::LateHolders(holders)) => holders,
            // Older nodes do not know how many copies the writes had.
            Err(error) if error.needs_upgrade() => {
                Vec::from_iter(BTreeSet::from_iter(owed.into_iter().map(|(node, _)| node)))
            }
            other => return Err(other.err().unwrap_or_else(unexpected)),
        };
        Ok(LateWrites { namespace, holders })
    }

    /// Asks all nodes for a short time, and returns the answer of the first one that reaches a majority.
    pub(crate) async fn ask_all(client: &Client, name: &NamespaceName) -> Result<LateWrites, ClientError> {
        let topology = client.topology().await?;
        let admin = client.admin().timeout(PATIENCE.min(client.options().timeout));
        first_answer(topology.nodes.iter().map(|node| LateWrites::ask(&admin, Some(node.id), name))).await
    }
}

/// Names the `holders` of late writes, if there are any.
pub(crate) fn missing_late_writes(name: &NamespaceName, holders: &[NodeId]) -> Option<String> {
    (!holders.is_empty()).then(|| {
        format!(
            "{name} may lack late writes of {}, which a switch has left out (wait for them, or give them up with \
             `duet ns forget`)",
            nodes(holders)
        )
    })
}

/// The check whether the backup of a namespace lacks late writes. It asks the catalog before and after the records are read.
pub(crate) struct LateWritesCheck<'a> {
    client: &'a Client,
    /// The entry by whose mode the records are read.
    info: &'a NamespaceInfo,
    before: Result<LateWrites, ClientError>,
}

impl<'a> LateWritesCheck<'a> {
    /// Asks the catalog for the first time.
    pub(crate) async fn begin(
        client: &'a Client,
        info: &'a NamespaceInfo,
    ) -> Result<LateWritesCheck<'a>, ClientError> {
        match LateWrites::ask(&client.admin(), None, &info.name).await {
            Err(error) if !error.is_denied() && !error.needs_upgrade() => Err(error),
            before => Ok(LateWritesCheck { client, info, before }),
        }
    }

    /// Returns the reason why the records may lack late writes.
    pub(crate) async fn end(self) -> Result<Option<String>, ClientError> {
        let LateWritesCheck { client, info, before } = self;
        let name = &info.name;
        let admin = client.admin();
        let holders = match before {
            Ok(before) => admin.switch(name.as_str()).await.map(|after| holders(before, &after, info.copies)),
            Err(error) => Err(error),
        };
        match holders {
            Ok(holders) => Ok(missing_late_writes(name, &holders)),
            // A cluster of this level cannot switch.
            Err(error) if error.needs_upgrade() => Ok(None),
            Err(error) if error.is_denied() => {
                let all = admin.namespaces().await?;
                let has_never_switched = all.iter().any(|now| now.id == info.id && now.epoch == Epoch::FIRST);
                Ok((!has_never_switched).then(|| format!("{name} may lack late writes; {NEEDS_GRANT}")))
            }
            Err(error) => Err(error),
        }
    }
}

/// Returns the nodes whose late writes a backup may lack. A switch during the backup can add some.
fn holders(before: LateWrites, after: &SwitchInfo, copies: u32) -> Vec<NodeId> {
    let meanwhile = after.history.iter().filter(|past| past.epoch >= before.namespace.epoch && !past.aborted);
    let with_gaps = meanwhile.filter(|past| past.to == Mode::Strong && past.apart.len() >= copies as usize);
    let mut holders = BTreeSet::from_iter(before.holders);
    holders.extend(with_gaps.flat_map(|past| &past.apart));
    Vec::from_iter(holders)
}
