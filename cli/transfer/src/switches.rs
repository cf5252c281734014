//! What a switch means for an export or a backup.
//!
//! A replica that a switch has left out causes two gaps. It still serves its old data while it is cut off, and the other
//! replicas lack its *late writes* until it returns. Only the catalog knows of both.

use std::collections::BTreeSet;

use duet_client::{Admin, Client, ClientError};
use duet_proto::{Admin as AdminRequest, Mode, NamespaceInfo, NamespaceName, NodeId, Response, SwitchInfo};
use duet_report::past::nodes;
use duet_routing::Routed;

use crate::{
    completeness::may_lack_writes,
    snapshot::{first_answer, unexpected},
};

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
            other => return Err(other.err().unwrap_or_else(unexpected)),
        };
        Ok(LateWrites { namespace, holders })
    }

    /// Asks all nodes, and returns the first one that reaches a majority, with its answer.
    pub(crate) async fn ask_all(client: &Client, name: &NamespaceName) -> Result<(NodeId, LateWrites), ClientError> {
        let topology = client.topology().await?;
        let admin = &client.admin();
        let ask = |node| async move { LateWrites::ask(admin, Some(node), name).await.map(|late| (node, late)) };
        first_answer(topology.nodes.iter().map(|node| ask(node.id))).await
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

/// Says that a check for late writes has no result.
pub(crate) fn failed_check(name: &NamespaceName, error: &ClientError) -> String {
    format!("{name} may lack late writes, because the check for them failed: {error}")
}

/// The check whether the export of a namespace lacks late writes. It asks the catalog before and after the records are read.
pub(crate) struct LateWritesCheck<'a> {
    client: &'a Client,
    /// The entry by whose mode the records are read.
    info: &'a NamespaceInfo,
    before: Result<LateWrites, ClientError>,
}

impl<'a> LateWritesCheck<'a> {
    /// Asks the catalog for the first time.
    pub(crate) async fn begin(client: &'a Client, info: &'a NamespaceInfo) -> LateWritesCheck<'a> {
        LateWritesCheck { client, info, before: LateWrites::ask(&client.admin(), None, &info.name).await }
    }

    /// Returns whether late writes are known to be missing already.
    pub(crate) fn has_gap(&self) -> bool {
        self.before.as_ref().is_ok_and(|before| !before.holders.is_empty())
    }

    /// Returns the reason why the records may lack late writes.
    pub(crate) async fn end(self) -> Option<String> {
        let name = &self.info.name;
        self.ask_again().await.unwrap_or_else(|error| Some(failed_check(name, &error)))
    }

    async fn ask_again(self) -> Result<Option<String>, ClientError> {
        let LateWritesCheck { client, info, before } = self;
        let name = &info.name;
        let admin = client.admin();
        let holders = match before {
            Ok(before) => admin.switch(name.as_str()).await.map(|after| holders(before, &after, info.copies)),
            Err(error) => Err(error),
        };
        Ok(missing_late_writes(name, &holders?))
    }
}

/// Returns the nodes whose late writes a backup may lack. A switch during the backup can add some.
fn holders(before: LateWrites, after: &SwitchInfo, copies: u32) -> Vec<NodeId> {
    let meanwhile = after.history.iter().filter(|past| past.epoch >= before.namespace.epoch && !past.aborted);
    let with_gaps = meanwhile.filter(|past| past.to == Mode::Strong && may_lack_writes(past.apart.len(), copies));
    let mut holders = BTreeSet::from_iter(before.holders);
    holders.extend(with_gaps.flat_map(|past| &past.apart));
    Vec::from_iter(holders)
}
