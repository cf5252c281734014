//! The frontier that covers every acknowledged write of an eventual namespace.
//!
//! A write is on `copies` members, so any `members − copies + 1` of them include one that has it. That holds only if this
//! node knows the present members, copies and epoch. So it reads the catalog at the same time. Without a leader
//! of the catalog, all members can vouch for that instead: each change needs one of them.

use std::{collections::BTreeSet, pin::pin, time::Duration};

use duet_engine_eventual::Frontier;
use duet_proto::{Epoch, EpochId, Error, Hlc, NamespaceId, NamespaceName, NodeId, QuorumView, Token, planted_bug};
use futures::{
    StreamExt,
    future::{Either, join_all, select},
    stream::FuturesUnordered,
};
use tokio::time::Instant;

use crate::{
    catalog::{NamespaceRecord, NamespaceState},
    cluster::{
        Cluster,
        calls::{self, Question, Reply},
        engines::changing,
        monitor,
    },
};

/// The time that a member nearby gets to tell its frontier.
const PATIENCE: Duration = Duration::from_secs(1);

/// Returns a frontier with all writes that were acknowledged before the call.
pub(super) async fn frontier(
    cluster: &Cluster,
    name: &NamespaceName,
    record: &NamespaceRecord,
    deadline: Instant,
) -> Result<Frontier, Error> {
    let (joined, catalog) =
        tokio::join!(biased; ask_members(cluster, name, record, deadline), confirm(cluster, record, deadline));
    if cluster
        .view()
        .by_id(record.id)
        .is_none_or(|(_, now)| (now.epoch, now.version) != (record.epoch, record.version))
    {
        return Err(changing(name, "its mode or its members have just changed"));
    }
    joined.and_then(|joined| catalog.map(|()| joined))
}

/// Returns a token with all writes before a time. One that was not acknowledged can be on a single member, so no quorum suffices.
pub(super) async fn all_writes_before(
    cluster: &Cluster,
    record: &NamespaceRecord,
    time: Hlc,
    deadline: Instant,
) -> Result<Token, Error> {
    let id = EpochId { namespace: record.id, epoch: record.epoch };
    let mut is_complete = cluster.eventual.is_complete_before(id, time);
    planted_bug!(cluster, UnansweredWritesMissed, is_complete = true);

    // The tombstones of removals apply to late writes.
    let asked = record
        .involved()
        .into_iter()
        .filter(|node| *node == cluster.config.me || !is_complete && !record.is_owed(*node));
    let deadline = deadline.min(Instant::now() + PATIENCE + cluster.catalog.margin());
    let ask = async |node| {
        (node, calls::ask(cluster, node, Question::FrontierAfter(id.namespace, id.epoch, time), deadline).await)
    };

    let mut joined = Frontier::default();
    for (node, reply) in join_all(Vec::from_iter(asked).into_iter().map(ask)).await {
        let Some(Reply::Frontier(frontier)) = reply else {
            let why = format!("node {node} may have a write of this session that got no answer");
            return Err(Error::TokenNotCovered { why });
        };
        joined.join(&frontier);
    }
    Ok(Token { epoch: record.epoch, seen: joined.iter().collect() })
}

/// Shows that the view has all changes of a namespace after which a write may have been acknowledged.
async fn confirm(cluster: &Cluster, record: &NamespaceRecord, deadline: Instant) -> Result<(), Error> {
    let refresh = cluster.catalog.refresh(deadline);
    if cluster.strong.leader(NamespaceId::SYSTEM, Epoch::FIRST).is_some_and(|(leader, _)| leader.is_some()) {
        return refresh.await;
    }
    let agrees = async |node| {
        calls::ask(cluster, node, Question::Version(record.id), deadline).await
            == Some(Reply::Version(record.epoch, record.version))
    };
    let all_agree = async {
        record.state == NamespaceState::Stable
            && join_all(record.involved().into_iter().map(agrees)).await.into_iter().all(|agrees| agrees)
    };
    match select(pin!(all_agree), pin!(refresh)).await {
        Either::Left((true, _)) | Either::Right((Ok(()), _)) => Ok(()),
        Either::Left((false, refresh)) => refresh.await,
        Either::Right((Err(error), _)) if record.involved().iter().any(|node| monitor::is_gone(cluster, *node)) => {
            Err(error)
        }
        Either::Right((Err(error), all_agree)) => all_agree.await.then_some(()).ok_or(error),
    }
}

async fn ask_members(
    cluster: &Cluster,
    name: &NamespaceName,
    record: &NamespaceRecord,
    deadline: Instant,
) -> Result<Frontier, Error> {
    let ask = |node| async move {
        (node, calls::ask(cluster, node, Question::Frontier(record.id, record.epoch), deadline).await)
    };
    // The frontier of a member does not have its late writes yet.
    let asked = record.involved().into_iter().filter(|node| !record.is_owed(*node));
    let mut replies = FuturesUnordered::from_iter(Vec::from_iter(asked.map(ask)));
    let mut joined = Frontier::default();
    let mut answered = BTreeSet::new();
    let mut slack = 0;
    let mut is_opening = false;
    planted_bug!(cluster, ReadQuorumTooSmall, slack = 1);
    while let Some((node, reply)) = replies.next().await {
        let Some(Reply::Frontier(frontier)) = reply else {
            is_opening = Instant::now() < deadline;
            continue;
        };
        joined.join(&frontier);
        answered.insert(node);
        if is_quorum(record, &answered, slack) {
            return Ok(joined);
        }
    }
    if is_opening {
        return Err(changing(name, "a member has not opened its replica yet"));
    }
    let seen = QuorumView {
        term: 0,
        leader: None,
        voters: record.members.clone(),
        reachable: answered.into_iter().collect(),
    };
    Err(Error::NoQuorum { namespace: name.clone(), seen })
}

/// Returns whether some nodes have each acknowledged write, also those from before a change that is not complete.
fn is_quorum(record: &NamespaceRecord, answered: &BTreeSet<NodeId>, slack: usize) -> bool {
    record.before().iter().chain([&record.electorate()]).all(|electorate| {
        let mut nodes = record.owed_outside();
        nodes.extend(&electorate.nodes);
        let mut missing = nodes.difference(answered);
        // An operator may have given up the others.
        missing.clone().count() < electorate.copies.max(1) as usize + slack
            || missing
                .all(|node| record.left.contains(node) && !record.members.contains(node) && !record.is_owed(*node))
    })
}
