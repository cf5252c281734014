//! A client of etcd's API. It has no session, and sends each call to any node.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use bytes::Bytes;
use duet_etcd::wire::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, WatchCreateRequest, WatchRequest, kv_server::Kv,
    watch_request::RequestUnion,
};
use duet_front::Caller;
use duet_proto::{Entry, NamespaceName};
use futures::StreamExt;
use rand::{RngExt, seq::IteratorRandom};
use tokio::time::{Instant, timeout};
use tonic::{Code, Request};

use super::{Task, model::Outcome};
use crate::sim::{text, world::EtcdServices};

const PREFIX: &str = "etcd";
/// Without a session, the later of two writes wins only if their distance exceeds the difference of the clocks.
const APART: Duration = Duration::from_millis(1500);

#[derive(Clone)]
pub(super) struct EtcdClient {
    services: EtcdServices,
    caller: Caller,
}

impl EtcdClient {
    /// Returns a client with the certificate of a user.
    pub(super) fn new(services: EtcdServices, namespace: NamespaceName, user: &str) -> EtcdClient {
        let mut caller = Caller::new(([10, 0, 2, 1], 2379).into(), Some(namespace));
        caller.certified = Some(user.into());
        EtcdClient { services, caller }
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.extensions_mut().insert(self.caller.clone());
        request
    }

    /// Writes keys, and later replaces or deletes them. Returns the number of acknowledged writes. `is_ordered` says that
    /// no clock jumps and no switch excludes a member, so that the later write must win unless a node lags.
    pub(super) async fn write(self, mut task: Task, is_ordered: bool) -> Result<usize, String> {
        let (mut written, mut earlier) = (0, VecDeque::<(Instant, String)>::new());
        while task.pause(200).await {
            let again = earlier.pop_front_if(|(at, _)| at.elapsed() > APART).map(|(_, key)| key);
            let (key, value) = match &again {
                Some(key) => (key.clone(), task.rng.random::<bool>().then_some("second")),
                None => (task.new_key(PREFIX), Some("first")),
            };
            let outcome = match self.change(&key, value, &mut task).await {
                Outcome::Done if again.is_some() && (!is_ordered || task.lone_start.has_happened()) => {
                    Outcome::Unknown
                }
                outcome => outcome,
            };
            task.model.note(&key, value, outcome);
            written += usize::from(outcome == Outcome::Done);
            earlier.extend((again.is_none() && outcome == Outcome::Done).then(|| (Instant::now(), key)));
        }
        Ok(written)
    }

    async fn change(&self, key: &str, value: Option<&'static str>, task: &mut Task) -> Outcome {
        let chosen = self.services.lock().iter().choose(&mut task.rng).map(|(node, kv)| (*node, kv.clone()));
        let Some((node, kv)) = chosen else { return Outcome::Refused };
        let (key, prev_kv) = (key.to_owned().into(), task.rng.random());
        let answer = match value.map(Into::into) {
            Some(value) => {
                kv.calls().put(self.request(PutRequest { key, value, prev_kv, ..Default::default() })).await.map(drop)
            }
            None => kv
                .calls()
                .delete_range(self.request(DeleteRangeRequest { key, prev_kv, ..Default::default() }))
                .await
                .map(drop),
        };
        // The answer of a node that has crashed would not have arrived.
        let has_crashed = !self.services.lock().get(&node).is_some_and(|now| Arc::ptr_eq(now, &kv));
        match answer.map_err(|status| status.code()) {
            _ if has_crashed => Outcome::Unknown,
            Ok(()) => Outcome::Done,
            Err(Code::Unavailable | Code::Unknown) => Outcome::Unknown,
            Err(_) => Outcome::Refused,
        }
    }

    /// Watches a key through one node, and reads it through the others as soon as its event comes. In eventual mode, this needs
    /// members that answer in time. Returns the number of events.
    pub(super) async fn read_after_events(self, mut task: Task) -> Result<usize, String> {
        let mut seen = 0;
        while task.pause(600).await {
            let services = Vec::from_iter(self.services.lock().values().cloned());
            let key = Bytes::from(task.new_key("announced"));
            let Some(kv) = services.iter().choose(&mut task.rng) else { continue };
            let create = RequestUnion::CreateRequest(WatchCreateRequest { key: key.clone(), ..Default::default() });
            let mut answers = kv.watch(self.request(WatchRequest { request_union: Some(create) })).await.boxed();
            drop(timeout(APART, answers.next()).await);
            let put = kv.calls().put(self.request(PutRequest {
                key: key.clone(),
                value: "x".into(),
                ..Default::default()
            }));
            let read = async {
                let Ok(Some(Ok(answer))) = timeout(APART, answers.next()).await else { return Ok(0) };
                for kv in services.iter().filter(|_| !answer.events.is_empty()) {
                    let found =
                        kv.calls().range(self.request(RangeRequest { key: key.clone(), ..Default::default() }));
                    if found.await.is_ok_and(|found| found.get_ref().kvs.is_empty()) {
                        return Err(format!("a read of {key:?} is older than its event"));
                    }
                }
                Ok(answer.events.len())
            };
            seen += futures::join!(put, read).1?;
        }
        Ok(seen)
    }

    /// Checks that each node lists these entries. A strong namespace needs a history for that.
    pub(super) async fn lists(&self, entries: &[Entry]) -> Result<(), String> {
        let services = self.services.lock().clone();
        for (node, kv) in services {
            let all = RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() };
            let found = kv.calls().range(self.request(all)).await.map_err(text)?.into_inner().kvs;
            if !found.iter().map(|it| (&it.key, &it.value)).eq(entries.iter().map(|it| (&it.key, &it.value))) {
                return Err(format!("etcd's API of node {node} lists {found:?} instead of {entries:?}"));
            }
        }
        Ok(())
    }
}
