//! Switches of the mode, from their plan to their end.

use duet_client::{Mode, NamespaceName, NodeId, SwitchStep};
use duet_report::{collect, past::Past, plan::MemberRow};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::cluster::Namespace;
use crate::{
    answer::{Answer, document},
    call::Call,
    values::ModeName,
};

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Switch {
    #[schema(value_type = ModeName)]
    to: Mode,
    /// The members for which the switch does not wait.
    #[serde(default)]
    #[schema(value_type = Vec<u32>)]
    without: Vec<NodeId>,
}

#[derive(Serialize, ToSchema)]
pub(crate) struct Switches {
    #[schema(value_type = ModeName)]
    mode: Mode,
    /// Null unless a switch is under way.
    progress: Option<Progress>,
    /// The members that may still bring late writes.
    owed: Vec<u32>,
    history: Vec<PastSwitch>,
}

#[derive(Serialize, ToSchema)]
struct Progress {
    #[schema(value_type = ModeName)]
    to: Mode,
    /// `gathering`, `sealing`, `converging` or `ending`.
    #[schema(value_type = String)]
    step: SwitchStep,
    #[schema(value_type = Vec<u32>)]
    waits_for: Vec<NodeId>,
}

#[derive(Serialize, ToSchema)]
struct PastSwitch {
    #[schema(value_type = ModeName)]
    to: Mode,
    asked_ms: u64,
    took_ms: u64,
    /// The time for which writes have waited.
    stopped_ms: u64,
    aborted: bool,
}

#[derive(Serialize, ToSchema)]
pub(crate) struct Plan {
    #[schema(value_type = ModeName)]
    from: Mode,
    #[schema(value_type = ModeName)]
    to: Mode,
    members: Vec<Member>,
    /// The obstacles for which the switch would wait.
    blocks: Vec<String>,
    /// The consequences of the switch.
    notes: Vec<String>,
    /// The notes that describe a loss, such as that of a history.
    costs: Vec<String>,
    /// The expected time for which writes wait.
    stopped_ms: Option<u64>,
}

#[derive(Serialize, ToSchema)]
struct Member {
    node: u32,
    reachable: bool,
    state: String,
    keys: Option<u64>,
    /// The writes that are under way.
    writes: Option<u64>,
}

pub(crate) async fn show(call: &Call) -> Answer {
    let info = call.admin()?.switch(call.name()).await?;
    let past = |Past { to, asked_ms, took_ms, stopped_ms, aborted, .. }| PastSwitch {
        to,
        asked_ms,
        took_ms,
        stopped_ms,
        aborted,
    };
    document(Switches {
        mode: info.namespace.mode,
        progress: info.progress.map(|now| Progress { to: now.to, step: now.step, waits_for: now.waits_for }),
        owed: info.owed.iter().map(|(node, _)| node.0).collect(),
        history: info.history.iter().filter(|past| past.is_switch()).map(Past::of).map(past).collect(),
    })
}

pub(crate) async fn plan(call: &Call) -> Answer {
    let Switch { to, without } = call.body.json()?;
    let plan = collect::plan(&call.user.client, &NamespaceName::new(call.name())?, to, &without).await?;
    let member = |MemberRow { node, reachable, state, keys, writes, .. }| Member {
        node: node.0,
        reachable,
        state,
        keys,
        writes,
    };
    document(Plan {
        from: plan.from,
        to,
        members: plan.members.into_iter().map(member).collect(),
        blocks: plan.blocks,
        notes: plan.notes,
        costs: plan.costs,
        stopped_ms: plan.estimate.map(|estimate| estimate.stopped_ms),
    })
}

pub(crate) async fn begin(call: &Call) -> Answer {
    let Switch { to, without } = call.body.json()?;
    document(Namespace::from(call.admin()?.switch_mode(call.name(), to, without).await?))
}

pub(crate) async fn abort(call: &Call) -> Answer {
    document(Namespace::from(call.admin()?.abort_switch(call.name()).await?))
}
