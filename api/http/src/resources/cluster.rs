//! The state of the cluster, and its namespaces.

use duet_client::{Mode, NamespaceInfo, NewNamespace, NodeId, Phase};
use duet_report::{
    collect,
    status::{NodeRow, Report},
};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{
    answer::{Answer, document, done},
    call::Call,
    problem::Problem,
    values::ModeName,
};

#[derive(Serialize, ToSchema)]
pub(crate) struct Status {
    cluster: String,
    /// Whether there are no problems.
    healthy: bool,
    problems: Vec<String>,
    /// Facts that need no action.
    notes: Vec<String>,
    nodes: Vec<Node>,
}

#[derive(Serialize, ToSchema)]
struct Node {
    id: u32,
    address: String,
    reachable: bool,
    version: Option<String>,
    uptime_ms: Option<u64>,
    disk_free: Option<u64>,
    /// If the node is cut off, since when, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    cut_off_since_ms: Option<u64>,
}

#[derive(Serialize, ToSchema)]
pub(crate) struct Namespace {
    name: String,
    #[schema(value_type = ModeName)]
    mode: Mode,
    /// A number that rises with each switch.
    epoch: u32,
    /// `stable`, `switching`, `moving` or `deleting`.
    #[schema(value_type = String)]
    phase: Phase,
    #[schema(value_type = Vec<u32>)]
    members: Vec<NodeId>,
    /// The least number of members that sync an eventual write.
    copies: u32,
    leader: Option<u32>,
}

#[derive(Serialize, ToSchema)]
pub(crate) struct Namespaces {
    namespaces: Vec<Namespace>,
}

/// A new namespace. By default, it is strong and has up to three members.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Creation {
    #[schema(value_type = Option<ModeName>)]
    mode: Option<Mode>,
    /// The number of members, if the cluster chooses them.
    replicas: Option<u32>,
    #[serde(default)]
    #[schema(value_type = Vec<u32>)]
    members: Vec<NodeId>,
    /// In eventual mode, the members that must sync a write. By default, two as long as two answer, and otherwise one.
    copies: Option<u32>,
}

impl From<NamespaceInfo> for Namespace {
    fn from(NamespaceInfo { name, mode, epoch, phase, members, copies, leader, .. }: NamespaceInfo) -> Namespace {
        Namespace {
            name: name.to_string(),
            mode,
            epoch: epoch.0,
            phase,
            members,
            copies,
            leader: leader.map(|node| node.0),
        }
    }
}

pub(crate) async fn status(call: &Call) -> Answer {
    let Report { cluster, healthy, problems, notes, nodes, .. } = collect::settled(&call.user.client).await?;
    let node = |NodeRow { id, address, reachable, version, uptime_ms, disk_free, cut_off_since_ms, .. }| Node {
        id: id.0,
        address,
        reachable,
        version,
        uptime_ms,
        disk_free,
        cut_off_since_ms,
    };
    document(Status { cluster, healthy, problems, notes, nodes: nodes.into_iter().map(node).collect() })
}

pub(crate) async fn namespaces(call: &Call) -> Answer {
    let all = call.admin()?.or_local().namespaces().await?.into_iter().filter(|info| !info.name.is_system());
    document(Namespaces { namespaces: all.map(Namespace::from).collect() })
}

pub(crate) async fn namespace(call: &Call) -> Answer {
    document(Namespace::from(call.admin()?.or_local().namespace(call.name()).await?))
}

pub(crate) async fn create(call: &Call) -> Answer {
    let Creation { mode, replicas, members, copies } = call.body.json()?;
    let new = NewNamespace {
        mode: mode.unwrap_or(Mode::Strong),
        replicas,
        members,
        copies: copies.unwrap_or(NewNamespace::AUTO_COPIES),
    };
    document(Namespace::from(call.admin()?.create_namespace(call.name(), new).await?))
}

/// Deletes a namespace. Its name must be repeated, because a client can shorten the path of a key with `..` to this route.
pub(crate) async fn delete(call: &Call) -> Answer {
    if call.bytes("confirm").is_none_or(|name| name != call.name()) {
        return Err(Problem::invalid(
            "to delete a namespace with all its data, repeat its name as the parameter confirm",
        ));
    }
    call.admin()?.delete_namespace(call.name()).await?;
    done()
}
