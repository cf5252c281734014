//! Lines of clients that wait for a lock or for a leadership.
//!
//! Each client has a key `NAME/LEASE` in the line, and the lease ends the key. The client whose key was created first
//! has the turn; each other one watches the key before its own:
//!
//! ```text
//!   mutex/1a   created at 4   has the turn
//!   mutex/2b   created at 7   waits for the end of mutex/1a
//!   mutex/3c   created at 9   waits for the end of mutex/2b
//! ```
//!
//! etcd's client for Go makes the same keys for its locks and elections, so a lock excludes the clients of both kinds.
//!
//! A client that goes away must not stay in the line, so a task of its own holds its place and then removes the key. A
//! client may also ask again with the same lease, for example through another node. It keeps its place, and the new call
//! writes the key again while it waits. Only the last call may remove the key: the end of an earlier one would free a lock
//! that the client has meanwhile.

use std::time::Duration;

use bytes::Bytes;
use duet_proto::{
    Consistency, Mode,
    lock_queue::{self, Rank},
};
use futures::{StreamExt, stream};
use tokio::{sync::oneshot, time::sleep};
use tonic::{Code, Status};

use crate::{
    error,
    namespace::EtcdNamespace,
    service::{Answers, Api},
    stream_budget::StreamBudget,
    wire::{
        etcdserverpb::{
            Compare, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, RangeResponse, RequestOp,
            ResponseHeader, TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest, WatchResponse,
            compare::{CompareResult, CompareTarget, TargetUnion},
            range_request::{SortOrder, SortTarget},
            request_op::Request,
            response_op::Response,
            watch_create_request::FilterType,
            watch_request::RequestUnion,
        },
        mvccpb::KeyValue,
    },
};

/// The lifetime of a lease for a client that brings none, in seconds, as in etcd.
const LEASE_S: i64 = 60;
/// The pause before another attempt while the cluster does not answer.
const RETRY: Duration = Duration::from_millis(200);
/// Attempts to remove the key of a client that has left. After them, the key ends with its lease.
const REMOVALS: usize = 10;

/// The line for a lock or an election.
#[derive(Clone, Debug)]
pub(crate) struct WaitQueue {
    api: Api,
    namespace: EtcdNamespace,
    /// What all keys of the line begin with.
    prefix: Bytes,
    /// The memory for watches.
    budget: StreamBudget,
}

/// The key of a client that has the turn.
#[derive(Clone, Debug)]
pub(crate) struct Holder {
    pub(crate) header: Option<ResponseHeader>,
    pub(crate) key: Bytes,
    /// The revision in which the key was created.
    pub(crate) created: i64,
    pub(crate) lease: i64,
}

/// The key of a waiting client.
#[derive(Clone, Debug)]
struct WaiterKey {
    write: PutRequest,
    /// The revision in which the key was created, and that in which the present call has written it.
    created: i64,
    written: i64,
    /// Whether an earlier call has written the key last. If the client had the turn before the call, that stays so, and
    /// the client keeps its turn, whatever becomes of the call.
    earlier: bool,
}

impl WaitQueue {
    /// Returns the line of a name. Only strong namespaces have lines.
    pub(crate) async fn new(api: &Api, namespace: &EtcdNamespace, name: &Bytes) -> Result<WaitQueue, Status> {
        // This node learns of a switch with its next answer.
        if namespace.mode().await? == Mode::Eventual
            && namespace.now(Consistency::Linearizable).await?.mode == Mode::Eventual
        {
            return Err(only_strong(namespace));
        }
        let prefix = [name, &b"/"[..]].concat().into();
        Ok(WaitQueue { api: api.clone(), namespace: namespace.clone(), prefix, budget: StreamBudget::default() })
    }

    /// Uses the memory of a connection for its watches.
    pub(crate) fn within(self, budget: &StreamBudget) -> WaitQueue {
        WaitQueue { budget: budget.within(), ..self }
    }

    /// Waits until the client with this lease has the turn. If the caller stops waiting, the client leaves the line.
    /// `expired` is the error for a lease that ends meanwhile.
    pub(crate) async fn wait(self, lease: i64, value: Bytes, expired: fn() -> Status) -> Result<Holder, Status> {
        let (mut sender, receiver) = oneshot::channel();
        tokio::spawn(async move {
            let mut place = None;
            let turn = self.queue(lease, value, expired, &mut sender, &mut place).await;
            let failed = turn.is_err();
            let gone = sender.send(turn).is_err();
            if let Some(place) = place.filter(|place| !place.earlier && (failed || gone)) {
                self.leave(&place).await;
            }
        });
        receiver.await.unwrap_or_else(|_| Err(Status::internal("the wait has failed")))
    }

    async fn queue(
        &self,
        lease: i64,
        value: Bytes,
        expired: fn() -> Status,
        client: &mut oneshot::Sender<Result<Holder, Status>>,
        place: &mut Option<WaiterKey>,
    ) -> Result<Holder, Status> {
        let lease = match lease {
            0 => self.namespace.grant(LeaseGrantRequest { ttl: LEASE_S, id: 0 }).await?.id,
            lease => lease,
        };
        loop {
            let place = match self.take(lease, &value).await {
                Err(status) if place.is_some() && status.message() == error::lease_not_found().message() => {
                    return Err(expired());
                }
                taken => place.insert(taken?),
            };
            // Without the key, the lease has ended, or an earlier call of the client has removed it.
            loop {
                let wait_queue = self.read(self.everyone()).await?;
                let Some((own, before)) = lock_queue::position(&wait_queue.kvs, &place.write.key, rank) else {
                    break;
                };
                let Some(before) = before else {
                    let key = place.write.key.clone();
                    return Ok(Holder { header: wait_queue.header, key, created: own.create_revision, lease });
                };
                if place.earlier {
                    // A switch of the mode and back may have given the key another revision.
                    place.created = own.create_revision;
                    self.renew(place).await?;
                    continue;
                }
                let deletion = WatchCreateRequest {
                    key: before.key.clone(),
                    start_revision: revision(wait_queue.header.as_ref()) + 1,
                    filters: vec![FilterType::Noput.into()],
                    ..WatchCreateRequest::default()
                };
                tokio::select! {
                    () = self.next_change(deletion) => {}
                    () = client.closed() => return Err(Status::cancelled("the client has left")),
                }
            }
        }
    }

    /// Takes the last place in the line, or keeps the one that the client has.
    async fn take(&self, lease: i64, value: &Bytes) -> Result<WaiterKey, Status> {
        let key: Bytes = [&self.prefix, hexadecimal(lease).as_bytes()].concat().into();
        let write = PutRequest { key: key.clone(), value: value.clone(), lease, ..PutRequest::default() };
        let read = RangeRequest { key: key.clone(), ..RangeRequest::default() };
        let put = Request::RequestPut(write.clone());
        let mut answer = self.txn(created_at(&key, 0), &[put], &[Request::RequestRange(read)]).await?;
        let revision = revision(answer.header.as_ref());
        let Some(Response::ResponseRange(mut found)) = answer.responses.pop().and_then(|found| found.response) else {
            return Ok(WaiterKey { write, created: revision, written: revision, earlier: false });
        };
        let entry = found.kvs.pop().unwrap_or_default();
        let mut place =
            WaiterKey { write, created: entry.create_revision, written: entry.mod_revision, earlier: true };
        if entry.value != *value {
            self.renew(&mut place).await?;
            place.earlier = true;
        }
        Ok(place)
    }

    /// Writes the key of an earlier call again, if it is still there.
    async fn renew(&self, place: &mut WaiterKey) -> Result<(), Status> {
        let put = Request::RequestPut(place.write.clone());
        let answer = self.txn(created_at(&place.write.key, place.created), &[put], &[]).await?;
        if answer.succeeded {
            place.written = revision(answer.header.as_ref());
            place.earlier = false;
        }
        Ok(())
    }

    /// Removes the key of a client, unless a later call of the client has written it.
    async fn leave(&self, place: &WaiterKey) {
        let unchanged = Compare {
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(place.written)),
            ..created_at(&place.write.key, 0)
        };
        let delete = DeleteRangeRequest { key: place.write.key.clone(), ..DeleteRangeRequest::default() };
        for _ in 0..REMOVALS {
            let left = self.txn(unchanged.clone(), &[Request::RequestDeleteRange(delete.clone())], &[]).await;
            match left.map_err(|status| status.code()) {
                Err(Code::Unavailable) => sleep(RETRY).await,
                // The namespace has become eventual, so the client's other calls have ended, too.
                Err(Code::Unimplemented) => {
                    self.namespace.delete_range(delete).await.ok();
                    return;
                }
                _ => return,
            }
        }
    }

    /// Returns the client that has the turn, and the header of the answer.
    pub(crate) async fn first(&self) -> Result<(Option<ResponseHeader>, Option<KeyValue>), Status> {
        let mut wait_queue = self.read(RangeRequest { keys_only: false, limit: 1, ..self.everyone() }).await?;
        Ok((wait_queue.header, wait_queue.kvs.pop()))
    }

    /// Returns the request for all clients in the line, in the order of their places.
    fn everyone(&self) -> RangeRequest {
        RangeRequest {
            key: self.prefix.clone(),
            range_end: self.end(),
            sort_order: SortOrder::Ascend.into(),
            sort_target: SortTarget::Create.into(),
            keys_only: true,
            ..RangeRequest::default()
        }
    }

    /// Returns the first key after those of the line.
    fn end(&self) -> Bytes {
        // The prefix ends with a slash, and the next character is a zero.
        [&self.prefix[..self.prefix.len() - 1], b"0"].concat().into()
    }

    /// Returns the request for a watch of the whole line from a revision on.
    pub(crate) fn changes(&self, start_revision: i64) -> WatchCreateRequest {
        let key = self.prefix.clone();
        let range_end = self.end();
        WatchCreateRequest { key, range_end, start_revision, ..WatchCreateRequest::default() }
    }

    /// Reads. Waits if the cluster does not answer, as the watches in between do.
    async fn read(&self, request: RangeRequest) -> Result<RangeResponse, Status> {
        loop {
            let namespace = self.api.current(&self.namespace);
            let answer = namespace.range(request.clone()).await;
            // The namespace may have been switched since the line began.
            if namespace.eventual().is_known() {
                return Err(only_strong(&namespace));
            }
            match answer {
                Err(status) if status.code() == Code::Unavailable => sleep(RETRY).await,
                answer => return answer,
            }
        }
    }

    /// Runs a transaction with one comparison.
    pub(crate) async fn txn(
        &self,
        compare: Compare,
        success: &[Request],
        failure: &[Request],
    ) -> Result<TxnResponse, Status> {
        let operations = |requests: &[Request]| {
            requests.iter().map(|request| RequestOp { request: Some(request.clone()) }).collect()
        };
        let request =
            TxnRequest { compare: vec![compare], success: operations(success), failure: operations(failure) };
        match self.api.current(&self.namespace).txn(request).await {
            Err(status) if status.code() == Code::Unimplemented => Err(only_strong(&self.namespace)),
            answer => answer,
        }
    }

    /// Begins a watch.
    pub(crate) fn watch(&self, create: WatchCreateRequest) -> Answers<WatchResponse> {
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = stream::once(async { Ok(create) }).chain(stream::pending());
        self.api.watch(Ok(self.api.current(&self.namespace)), Box::pin(requests), false, &self.budget)
    }

    /// Waits for the first change of a watch, or until it is better to read again.
    pub(crate) async fn next_change(&self, create: WatchCreateRequest) {
        let mut answers = self.watch(create);
        while let Some(Ok(answer)) = answers.next().await {
            if !answer.events.is_empty() {
                return;
            }
            if answer.canceled {
                break;
            }
        }
        sleep(RETRY).await;
    }
}

/// Returns the condition that a key was created in a revision; 0 for a key that does not exist.
pub(crate) fn created_at(key: &Bytes, revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key: key.clone(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
        ..Compare::default()
    }
}

fn rank(entry: &KeyValue) -> Rank<'_> {
    Rank::of_creation(&entry.key, entry.create_revision.cast_unsigned())
}

pub(crate) fn revision(header: Option<&ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

/// Returns the id of a lease as etcd writes it into keys.
fn hexadecimal(lease: i64) -> String {
    let sign = if lease < 0 { "-" } else { "" };
    format!("{sign}{:x}", lease.unsigned_abs())
}

/// Returns an error as etcd's lock and election services have it: without the code, if the client can do nothing about it.
pub(crate) fn uncoded(status: Status) -> Status {
    match status.code() {
        Code::InvalidArgument | Code::NotFound => Status::unknown(status.message()),
        _ => status,
    }
}

fn only_strong(namespace: &EtcdNamespace) -> Status {
    let name = namespace.name();
    error::unsupported(format!(
        "locks and elections need a strong namespace, and {name} is eventual; switch it with: \
         duet ns switch {name} --to strong"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leases_are_written_as_in_go() {
        assert_eq!([26, 0, -26, i64::MIN].map(hexadecimal), ["1a", "0", "-1a", "-8000000000000000"]);
    }
}
