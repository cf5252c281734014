//! etcd's election service. A leader is the first client in a line, and its key has the value that it proclaims.

use futures::StreamExt;
use tonic::Status;

use crate::{
    namespace::EtcdNamespace,
    service::{Answers, Api},
    stream_budget::{Outbox, StreamBudget},
    wait_queue::{WaitQueue, created_at, revision, uncoded},
    wire::{
        etcdserverpb::{DeleteRangeRequest, PutRequest, WatchCreateRequest, request_op::Request},
        mvccpb::event::EventType,
        v3electionpb::{
            CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
            ProclaimResponse, ResignRequest, ResignResponse,
        },
    },
};

/// Waits until the client is the leader.
pub(crate) async fn campaign(
    api: &Api,
    namespace: &EtcdNamespace,
    request: CampaignRequest,
) -> Result<CampaignResponse, Status> {
    let wait_queue = WaitQueue::new(api, namespace, &request.name).await?;
    let turn = wait_queue.wait(request.lease, request.value, not_leader).await.map_err(uncoded)?;
    let leader = LeaderKey { name: request.name, key: turn.key, rev: turn.created, lease: turn.lease };
    Ok(CampaignResponse { header: turn.header, leader: Some(leader) })
}

/// Changes the value of a leader.
pub(crate) async fn proclaim(
    api: &Api,
    namespace: &EtcdNamespace,
    request: ProclaimRequest,
) -> Result<ProclaimResponse, Status> {
    let leader = request.leader.ok_or_else(no_key)?;
    let wait_queue = WaitQueue::new(api, namespace, &leader.name).await?;
    let put =
        PutRequest { key: leader.key.clone(), value: request.value, lease: leader.lease, ..PutRequest::default() };
    let answer = wait_queue
        .txn(created_at(&leader.key, leader.rev), &[Request::RequestPut(put)], &[])
        .await
        .map_err(uncoded)?;
    if answer.succeeded { Ok(ProclaimResponse { header: answer.header }) } else { Err(not_leader()) }
}

/// Ends a leadership. It may have ended before.
pub(crate) async fn resign(
    api: &Api,
    namespace: &EtcdNamespace,
    request: ResignRequest,
) -> Result<ResignResponse, Status> {
    let leader = request.leader.ok_or_else(no_key)?;
    let wait_queue = WaitQueue::new(api, namespace, &leader.name).await?;
    let delete = DeleteRangeRequest { key: leader.key.clone(), ..DeleteRangeRequest::default() };
    let answer = wait_queue
        .txn(created_at(&leader.key, leader.rev), &[Request::RequestDeleteRange(delete)], &[])
        .await
        .map_err(uncoded)?;
    Ok(ResignResponse { header: answer.header })
}

/// Returns the present leader.
pub(crate) async fn leader(
    api: &Api,
    namespace: &EtcdNamespace,
    request: LeaderRequest,
) -> Result<LeaderResponse, Status> {
    let (header, kv) = WaitQueue::new(api, namespace, &request.name).await?.first().await?;
    match kv {
        Some(kv) => Ok(LeaderResponse { header, kv: Some(kv) }),
        None => Err(Status::unknown("election: no leader")),
    }
}

/// Returns the present leader, each later one, and each of their values.
pub(crate) fn observe(
    api: &Api,
    namespace: &EtcdNamespace,
    request: LeaderRequest,
    budget: StreamBudget,
) -> Answers<LeaderResponse> {
    let (client, answers) = budget.channel();
    let api = api.clone();
    let namespace = namespace.clone();
    tokio::spawn(async move {
        let follow = async {
            let wait_queue = WaitQueue::new(&api, &namespace, &request.name).await?.within(&budget);
            follow(&wait_queue, &client).await
        };
        let ended = tokio::select! {
            ended = follow => ended,
            () = client.closed() => return,
        };
        if let Err(status) = ended {
            client.send(Err(status)).await.ok();
        }
    });
    answers
}

/// Tells a client of all leaders, until it leaves.
async fn follow(wait_queue: &WaitQueue, client: &Outbox<LeaderResponse>) -> Result<(), Status> {
    let mut told = 0;
    loop {
        let (header, kv) = wait_queue.first().await?;
        let next = revision(header.as_ref()) + 1;
        let Some(kv) = kv else {
            wait_queue.next_change(wait_queue.changes(next)).await;
            continue;
        };
        let key = kv.key.clone();
        // The leader may be the same if the watch has ended early.
        if kv.mod_revision != told {
            told = kv.mod_revision;
            send_leader(client, LeaderResponse { header, kv: Some(kv) }).await;
        }
        let values = WatchCreateRequest { key, start_revision: next, ..WatchCreateRequest::default() };
        let mut values = wait_queue.watch(values);
        'leader: while let Some(Ok(answer)) = values.next().await {
            for event in answer.events {
                let Some(kv) = event.kv.filter(|_| event.r#type == EventType::Put as i32) else { break 'leader };
                told = kv.mod_revision;
                send_leader(client, LeaderResponse { header: answer.header, kv: Some(kv) }).await;
            }
            if answer.canceled {
                break;
            }
        }
    }
}

async fn send_leader(client: &Outbox<LeaderResponse>, leader: LeaderResponse) {
    let size = leader.kv.as_ref().map_or(0, |kv| kv.key.len() + kv.value.len());
    let share = client.budget.take().await.shrink(size);
    client.send_large(leader, Some(share)).await.ok();
}

fn not_leader() -> Status {
    Status::unknown("election: not leader")
}

fn no_key() -> Status {
    Status::unknown("\"leader\" field must be provided")
}
