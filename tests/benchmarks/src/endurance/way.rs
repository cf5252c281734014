//! The clients of `duet-kit`, on connections that move from node to node.

use std::{collections::VecDeque, fmt, time::Duration};

use axum::body::Body;
use duet_bench::Failure;
use duet_client::{KeyRange, Namespace};
use duet_kit::ways::{Call, Reply, Values, Version, etcd, http, library};
use futures::StreamExt;
use hyper::Request;
use tokio::{sync::oneshot, time::timeout};

use crate::comparison::{Connection, Http, counted};

pub(super) const VALUE_BYTES: usize = 4096;
pub(super) const VALUES: Values = Values::Random(VALUE_BYTES);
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
        let Reply { value, version, .. } = self.send(Call::Get(key.into())).await?;
        Ok(value.zip(version).map(|(number, version)| Found { number, version }))
    }

    pub(super) async fn put(&mut self, key: &str, number: u64) -> Result<(), Failure> {
        self.send(Call::Put(key.into(), number)).await.map(drop)
    }

    /// Writes a key if it still has the version that this client has read. Returns whether the comparison has held.
    pub(super) async fn swap(&mut self, key: &str, expected: &Found, number: u64) -> Result<bool, Failure> {
        Ok(self.send(Call::Replace(key.into(), expected.version.clone(), number)).await?.held)
    }

    async fn send(&mut self, call: Call) -> Result<Reply, Failure> {
        let outcome = match self.connect().await? {
            Link::Library => library::send(&self.namespace, VALUES, call).await.map_err(counted),
            Link::Http(line) => limited(self.send_http(&line, &call)).await,
            Link::Etcd(line) => {
                limited(async { etcd::send(line.channel(), VALUES, call).await.map_err(counted) }).await
            }
        };
        self.requests += 1;
        if outcome.is_err() || self.requests == REQUESTS_PER_NODE {
            self.move_on();
        }
        outcome
    }

    async fn send_http(&self, line: &Http, call: &Call) -> Result<Reply, Failure> {
        // The node has more time than this client, which gives up first.
        let timeout = 2 * TIMEOUT;
        let namespace = self.namespace.name();
        let head = http::Head { namespace, timeout, session: "", idempotency_key: None, before_ms: None };
        let (request, body) = http::request(&head, VALUES, call).map_err(counted)?;
        let response = line.answer(request, body).await.map_err(|_| Failure::unknown("broken_connection"))?;
        http::reply(&head, VALUES, call, response).await.map_err(counted)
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
                    let answer = answers.message().await.map_err(counted)?;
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

    fn move_on(&mut self) {
        self.link = None;
        self.requests = 0;
        self.addresses.rotate_left(1);
    }
}

impl fmt::Display for Way {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, {:?}", self.namespace.name(), self.protocol)
    }
}

async fn limited<T>(request: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    timeout(TIMEOUT, request).await.unwrap_or_else(|_| Err(Failure::unknown("no_answer")))
}
