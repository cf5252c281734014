//! The same requests through each way in: the Rust library, the HTTP API and etcd's API.
//!
//! Callers know a value by its number, from which all its bytes follow.

use std::{collections::VecDeque, fmt, time::Duration};

use axum::body::{Body, to_bytes};
use bytes::Bytes;
use duet_bench::{Failure, Target};
use duet_client::{Expect, KeyRange, Namespace, Stamp};
use duet_etcd::wire::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RequestOp, TxnRequest,
    compare::{CompareTarget, TargetUnion},
    request_op,
};
use futures::StreamExt;
use hyper::{Request, Response, header::HeaderValue, http::request::Builder};
use rand::{RngCore, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::{sync::oneshot, time::timeout};

use crate::comparison::{Connection, Http, etcd_failure};

pub(super) const VALUE_BYTES: usize = 4096;
/// The number of a missing key.
pub(super) const ABSENT: u64 = 0;
/// The number of a value that no client has written.
const DAMAGED: u64 = u64::MAX;
/// The time limit of a request. It is shorter than an outage, so that some outcomes stay unknown.
pub(super) const TIMEOUT: Duration = Duration::from_secs(3);
/// The number of requests after which a client moves to the next node.
const REQUESTS_PER_NODE: u32 = 50;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Library,
    Http,
    Etcd,
}

/// A value that a client has read.
pub(super) struct Found {
    pub(super) number: u64,
    version: Version,
}

enum Version {
    Stamp(Stamp),
    Etag(HeaderValue),
    Revision(i64),
}

#[derive(Clone)]
enum Link {
    Library,
    Http(Http),
    Etcd(Connection),
}

/// One client of one namespace.
pub(super) struct Way {
    protocol: Protocol,
    namespace: Namespace,
    /// The addresses of the nodes, beginning with the present one. The library finds its nodes by itself.
    addresses: VecDeque<String>,
    link: Option<Link>,
    requests: u32,
}

impl Way {
    pub(super) fn new(protocol: Protocol, namespace: Namespace, addresses: VecDeque<String>) -> Way {
        Way { protocol, namespace, addresses, link: None, requests: 0 }
    }

    pub(super) fn namespace(&self) -> &Namespace {
        &self.namespace
    }

    pub(super) async fn get(&mut self, key: &str) -> Result<Option<Found>, Failure> {
        let found = |value: &[u8], version| Found { number: number_of(value), version };
        let outcome = match self.connect().await? {
            Link::Library => {
                let read = self.namespace.get(key.to_owned()).await?;
                Ok(read.map(|read| found(&read.value, Version::Stamp(read.stamp))))
            }
            Link::Http(http) => match limited(exchange(&http, Request::get(self.path(key)), Body::empty())).await {
                Ok(answer) => {
                    let etag = answer.headers().get("etag").ok_or(Failure::refused("unexpected"))?;
                    Ok(Some(found(answer.body(), Version::Etag(etag.clone()))))
                }
                Err(failure) if failure.code == "not_found" => Ok(None),
                Err(failure) => Err(failure),
            },
            Link::Etcd(etcd) => {
                let request = RangeRequest { key: key.to_owned().into(), ..RangeRequest::default() };
                limited(async {
                    let answer = etcd.kv().range(request).await.map_err(etcd_failure)?.into_inner();
                    Ok(answer.kvs.first().map(|read| found(&read.value, Version::Revision(read.mod_revision))))
                })
                .await
            }
        };
        self.conclude(outcome)
    }

    pub(super) async fn put(&mut self, key: &str, number: u64) -> Result<(), Failure> {
        let value = value(number);
        let outcome = match self.connect().await? {
            Link::Library => self.namespace.put(key.to_owned(), value).await.map(drop).map_err(Failure::from),
            Link::Http(http) => limited(exchange(&http, Request::put(self.path(key)), value.into())).await.map(drop),
            Link::Etcd(etcd) => limited(etcd.put(key.to_owned().into(), value)).await,
        };
        self.conclude(outcome)
    }

    /// Writes a key if it still has the version that this client has read. Returns whether the comparison has held.
    pub(super) async fn swap(&mut self, key: &str, expected: &Found, number: u64) -> Result<bool, Failure> {
        let value = value(number);
        let outcome = match (self.connect().await?, &expected.version) {
            (Link::Library, Version::Stamp(stamp)) => {
                let txn = self.namespace.txn().when(key.to_owned(), Expect::Stamp(*stamp));
                Ok(txn.put(key.to_owned(), value).commit().await?.held)
            }
            (Link::Http(http), Version::Etag(etag)) => {
                let request = Request::put(self.path(key)).header("if-match", etag);
                match limited(exchange(&http, request, value.into())).await {
                    Err(failure) if failure.code == "compare_failed" => Ok(false),
                    outcome => outcome.map(|_| true),
                }
            }
            (Link::Etcd(etcd), Version::Revision(revision)) => {
                limited(swap_in_etcd(&etcd, key.to_owned().into(), *revision, value)).await
            }
            _ => unreachable!("a client keeps its protocol"),
        };
        self.conclude(outcome)
    }

    /// Opens a watch of a folder, and abandons it after the first change.
    pub(super) async fn await_change(&mut self, folder: &str) -> Result<(), Failure> {
        let link = self.connect().await?;
        self.move_on();
        let prefix = format!("{folder}/");
        let ended = || Failure::refused("watch_ended");

        limited(async {
            match link {
                Link::Library => {
                    let mut changes = self.namespace.watch(KeyRange::prefix(prefix)).start().await?;
                    changes.next().await.ok_or_else(ended)??;
                }
                Link::Http(http) => {
                    let request = Request::get(format!("/v1/ns/{}/watch?prefix={prefix}", self.namespace.name()));
                    let mut chunks = http.begin(request, Body::empty()).await?.into_data_stream();
                    let mut text = String::new();
                    while !text.contains(&prefix) {
                        text +=
                            &String::from_utf8_lossy(&chunks.next().await.and_then(Result::ok).ok_or_else(ended)?);
                    }
                }
                Link::Etcd(etcd) => {
                    // The character 0 follows the slash.
                    let end = format!("{folder}0");
                    let (_watching, abandoned) = oneshot::channel::<()>();
                    let range = [prefix.as_bytes(), end.as_bytes()];
                    let mut answers = etcd.watch_until(range, None, abandoned).await.map_err(|_| ended())?;
                    let answer = answers.message().await.map_err(etcd_failure)?;
                    answer.filter(|answer| !answer.events.is_empty()).ok_or_else(ended)?;
                }
            }
            Ok(())
        })
        .await
    }

    async fn connect(&mut self) -> Result<Link, Failure> {
        if self.link.is_none() {
            self.link = timeout(TIMEOUT, self.open()).await.ok().and_then(Result::ok);
        }
        self.link.clone().ok_or_else(|| {
            self.move_on();
            Failure::refused("unreachable")
        })
    }

    async fn open(&self) -> anyhow::Result<Link> {
        let address = &self.addresses[0];
        Ok(match self.protocol {
            Protocol::Library => Link::Library,
            Protocol::Http => Link::Http(Http::open(address, None).await?),
            Protocol::Etcd => Link::Etcd(Connection::open(&format!("http://{address}")).await?),
        })
    }

    fn conclude<T>(&mut self, outcome: Result<T, Failure>) -> Result<T, Failure> {
        self.requests += 1;
        if outcome.is_err() || self.requests == REQUESTS_PER_NODE {
            self.move_on();
        }
        outcome
    }

    fn move_on(&mut self) {
        self.link = None;
        self.requests = 0;
        self.addresses.rotate_left(1);
    }

    fn path(&self, key: &str) -> String {
        format!("/v1/ns/{}/keys/{key}", self.namespace.name())
    }
}

impl fmt::Display for Way {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, {:?}", self.namespace.name(), self.protocol)
    }
}

/// Returns the value with a number. It cannot be compressed.
pub(super) fn value(number: u64) -> Bytes {
    let mut value = vec![0; VALUE_BYTES];
    ChaCha8Rng::seed_from_u64(number).fill_bytes(&mut value);
    value[..8].copy_from_slice(&number.to_be_bytes());
    value.into()
}

pub(super) fn number_of(bytes: &[u8]) -> u64 {
    let number = bytes.first_chunk().copied().map(u64::from_be_bytes);
    number.filter(|number| value(*number) == bytes).unwrap_or(DAMAGED)
}

async fn limited<T>(request: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    timeout(TIMEOUT, request).await.unwrap_or_else(|_| Err(Failure::unknown("no_answer")))
}

/// Returns a successful answer of the HTTP API, or the code and the class of its error.
async fn exchange(http: &Http, request: Builder, body: Body) -> Result<Response<Bytes>, Failure> {
    let broken = || Failure::unknown("broken_connection");
    let (head, body) = http.answer(request, body).await.map_err(|_| broken())?.into_parts();
    let body = to_bytes(body, usize::MAX).await.map_err(|_| broken())?;
    if head.status.is_success() {
        return Ok(Response::from_parts(head, body));
    }

    let problem: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
    let code = problem["code"].as_str().ok_or(Failure::unknown("unexpected"))?;
    Err(Failure { code: code.to_owned().into(), unknown: problem["class"] == "unknown" })
}

async fn swap_in_etcd(etcd: &Connection, key: Bytes, revision: i64, value: Bytes) -> Result<bool, Failure> {
    let compare = Compare {
        key: key.clone(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Compare::default()
    };
    let put = request_op::Request::RequestPut(PutRequest { key, value, ..PutRequest::default() });
    let txn =
        TxnRequest { compare: vec![compare], success: vec![RequestOp { request: Some(put) }], failure: Vec::new() };
    Ok(etcd.kv().txn(txn).await.map_err(etcd_failure)?.into_inner().succeeded)
}
