//! The third step of a request: an eventual replica awaits the writes that the request must see. In strong mode, the log
//! gives that order.

use duet_proto::{Age, DataRequest, EpochId, Error, Hlc, Mode, Stage, Token};
use duet_store::stages;
use tokio::time::Instant;

use super::{Serving, freshness, lost_writes, read_quorum, run::Query, sessions};
use crate::{catalog::NamespaceRecord, cluster::engines};

/// The writes that a request has awaited.
pub(super) struct Awaited {
    /// The engine waits until its replica has reached this token.
    pub(super) token: Option<Token>,
    /// The age of the values that a write reads, if it has chosen a freshness.
    pub(super) age_of_reads: Option<Age>,
}

/// Waits for earlier writes. `token` has those that the client's session knows.
pub(super) async fn for_earlier_writes(
    serving: &Serving,
    record: &NamespaceRecord,
    request: &DataRequest,
    token: Option<Token>,
    deadline: Instant,
) -> Result<Awaited, Error> {
    let cluster = &*serving.cluster;
    // Each wait is rare. The boxes keep the future of other requests small.
    let name = &request.namespace;
    if let Some(departed) = lost_writes::check(cluster, record, request)? {
        Box::pin(lost_writes::await_last_writes(cluster, record, request, departed, deadline)).await?;
    }
    let mut awaited = Awaited { token, age_of_reads: None };
    if record.mode == Mode::Strong || Query::of(&request.op).is_some() {
        return Ok(awaited);
    }

    // The first copy of a new member may be older than what its clients have read elsewhere.
    let id = EpochId { namespace: record.id, epoch: record.epoch };
    if let Some(catch_up) = serving.new_members.awaited_by(id, &request.op) {
        Box::pin(catch_up.wait(serving, name, record, deadline)).await?;
    }

    let time = request.options.complete_before;
    if time > Hlc::ZERO {
        let _stage = stages::enter(Stage::Replicas);
        let all = Box::pin(read_quorum::all_writes_before(cluster, record, time, deadline)).await?;
        awaited.token.get_or_insert_with(|| all.clone()).join(&all);
    }

    if sessions::reads_beside_writes(request) {
        let meta =
            Box::pin(freshness::before_write(serving, record, request, awaited.token.clone(), deadline)).await?;
        awaited = Awaited { token: meta.token.or(awaited.token), age_of_reads: Some(meta.age) };
    } else if awaited.token.is_some() && sessions::removes_unseen(request) {
        // A removal removes what this member has seen. That must include the writes that its session knows.
        let token = awaited.token.clone();
        Box::pin(engines::await_seen(cluster, record, name, token, request.consistency, deadline)).await?;
    }
    Ok(awaited)
}
