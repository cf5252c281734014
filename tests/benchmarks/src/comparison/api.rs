//! A client of etcd's API. It measures etcd and Duet in the same way.

use std::{
    collections::HashMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use bytes::{Bytes, BytesMut};
use duet_client::Class;
use duet_etcd::{
    Batched,
    wire::etcdserverpb::{
        PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest, WatchResponse,
        kv_client::KvClient, request_op::Request as Operation, watch_client::WatchClient,
        watch_request::RequestUnion,
    },
};
use duet_kit::ways;
use futures::{StreamExt, stream};
use hyper_util::rt::TokioIo;
use parking_lot::{Mutex, MutexGuard};
use tokio::{
    net::TcpStream,
    sync::oneshot,
    task::JoinSet,
    time::{Instant, sleep, timeout},
};
use tonic::{
    Request, Streaming,
    codegen::http::{Uri, uri::Authority},
    metadata::AsciiMetadataValue,
    transport::{Channel, Endpoint},
};
use tower::service_fn;

use duet_bench::{Failure, Target};

/// The time limit until all watchers have a write.
const PATIENCE: Duration = Duration::from_secs(20);
/// The prefixes of keys that are watched and listed. Keys of other loads have neither.
const WATCHED: &[u8] = b"watched/";
const LISTED: &[u8] = b"listed/";

/// A connection to a member.
#[derive(Clone, Debug)]
pub(crate) struct Connection(Channel);

impl Connection {
    pub(crate) async fn open(url: &str) -> Result<Connection> {
        // The clients share their packets, as those of gRPC for Go do.
        let connector = service_fn(async |uri: Uri| {
            let address = uri.authority().map_or("", Authority::as_str);
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            io::Result::Ok(TokioIo::new(Batched::new(stream)))
        });
        Ok(Connection(Endpoint::new(url.to_owned())?.connect_with_connector(connector).await?))
    }

    /// Opens connections to the members in turn, as the clients of etcd do.
    ///
    /// # Errors
    /// If a member does not answer.
    pub(crate) async fn open_all(urls: &[String], number: usize) -> Result<Vec<Connection>> {
        let mut connections = Vec::new();
        for url in urls.iter().cycle().take(number) {
            let connection = Connection::open(url).await?;
            connection.wait_ready().await?;
            connections.push(connection);
        }
        Ok(connections)
    }

    pub(crate) fn channel(&self) -> Channel {
        self.0.clone()
    }

    pub(crate) fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel())
    }

    /// Waits until the member answers a linearizable read.
    async fn wait_ready(&self) -> Result<()> {
        let until = Instant::now() + duet_kit::PATIENCE;
        while let Err(status) = self.kv().range(RangeRequest { key: WATCHED.into(), ..RangeRequest::default() }).await
        {
            ensure!(Instant::now() < until, "a member does not serve etcd clients: {status}");
            sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }

    /// Opens a watch and waits for its confirmation.
    pub(super) async fn watch(&self, range: [&[u8]; 2], token: Option<&str>) -> Result<Streaming<WatchResponse>> {
        self.watch_until(range, token, std::future::pending::<()>()).await
    }

    /// Does the same, but ends the stream of requests after `end`. Until then, this stream keeps the connection open.
    pub(crate) async fn watch_until(
        &self,
        range: [&[u8]; 2],
        token: Option<&str>,
        end: impl Future<Output: Send> + Send + 'static,
    ) -> Result<Streaming<WatchResponse>> {
        let [key, range_end] = range.map(Bytes::copy_from_slice);
        let create = WatchCreateRequest { key, range_end, ..WatchCreateRequest::default() };
        self.create_watch(create, token, end).await
    }

    /// Does the same with any options of the watch.
    pub(crate) async fn create_watch(
        &self,
        create: WatchCreateRequest,
        token: Option<&str>,
        end: impl Future<Output: Send> + Send + 'static,
    ) -> Result<Streaming<WatchResponse>> {
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        // The stream of requests stays open, as that of a client that may still create other watches.
        let mut request = Request::new(stream::iter([create]).chain(stream::pending()).take_until(end));
        if let Some(token) = token {
            request.metadata_mut().insert("token", AsciiMetadataValue::try_from(token)?);
        }
        // etcd sends up to 1,000 revisions of a history in one message.
        let mut client = WatchClient::new(self.channel()).max_decoding_message_size(usize::MAX);
        let mut answers = client.watch(request).await?.into_inner();
        let first = answers.message().await?.context("the stream of a watch has ended")?;
        ensure!(first.created && !first.canceled, "a watch was refused: {first:?}");
        Ok(answers)
    }
}

impl Target for Connection {
    async fn put(&self, key: Bytes, value: Bytes) -> Result<(), Failure> {
        self.kv().put(PutRequest { key, value, ..PutRequest::default() }).await.map_err(counted)?;
        Ok(())
    }

    /// Reads linearizably, which is the default of etcd.
    async fn get(&self, key: Bytes) -> Result<bool, Failure> {
        let found = self.kv().range(RangeRequest { key, ..RangeRequest::default() }).await.map_err(counted)?;
        Ok(!found.into_inner().kvs.is_empty())
    }

    async fn fill(&self, entries: Vec<(Bytes, Bytes)>) -> Result<(), Failure> {
        let put = |(key, value)| RequestOp {
            request: Some(Operation::RequestPut(PutRequest { key, value, ..PutRequest::default() })),
        };
        let success = entries.into_iter().map(put).collect();
        self.kv().txn(TxnRequest { success, ..TxnRequest::default() }).await.map_err(counted)?;
        Ok(())
    }
}

/// Returns a failure as the load generator counts it. After a fatal one, a write may have run, too.
pub(crate) fn counted(failure: impl Into<ways::Failure>) -> Failure {
    let ways::Failure { class, code, .. } = failure.into();
    Failure { code: code.into(), unknown: matches!(class, Class::Unknown | Class::Fatal) }
}

/// Objects that are listed as Kubernetes does: in pages, all as of the revision of the first page.
#[derive(Clone, Debug)]
pub(crate) struct Objects(pub Connection);

impl Target for Objects {
    async fn put(&self, key: Bytes, value: Bytes) -> Result<(), Failure> {
        self.0.put(prefixed(LISTED, &key), value).await
    }

    async fn get(&self, key: Bytes) -> Result<bool, Failure> {
        self.0.get(prefixed(LISTED, &key)).await
    }

    /// Lists all objects. `entries` is the size of a page.
    async fn scan(&self, _from: Bytes, entries: u32) -> Result<u64, Failure> {
        let mut request = RangeRequest {
            key: LISTED.into(),
            range_end: prefix_end(LISTED),
            limit: entries.into(),
            ..RangeRequest::default()
        };
        let (mut listed, mut all) = (0, None);
        loop {
            let page = self.0.kv().range(request.clone()).await.map_err(counted)?.into_inner();
            listed += page.kvs.len() as u64;
            let all = *all.get_or_insert(page.count.cast_unsigned());
            match page.kvs.last() {
                Some(last) if page.more => request.key = prefixed(&last.key, &[0]),
                _ if listed == all => return Ok(listed),
                _ => return Err(Failure::refused("incomplete")),
            }
            if request.revision == 0 {
                request.revision = page.header.map_or(0, |header| header.revision);
            }
        }
    }

    async fn fill(&self, entries: Vec<(Bytes, Bytes)>) -> Result<(), Failure> {
        self.0.fill(entries.into_iter().map(|(key, value)| (prefixed(LISTED, &key), value)).collect()).await
    }
}

/// Writes that count as done when all watchers have them.
#[derive(Clone, Debug)]
pub(crate) struct Watched {
    connection: Connection,
    arrivals: Arc<Arrivals>,
    _watchers: Arc<JoinSet<()>>,
}

/// The writes that some watchers do not have yet.
#[derive(Debug)]
struct Arrivals {
    watchers: usize,
    next: AtomicU64,
    missing: Mutex<HashMap<u64, (usize, oneshot::Sender<()>)>>,
}

impl Watched {
    /// Opens watches on these connections in turn. They end when all returned values are dropped.
    ///
    /// # Errors
    /// If a watch is refused.
    pub(crate) async fn open(connections: Vec<Connection>, watchers: usize) -> Result<Vec<Watched>> {
        let arrivals = Arc::new(Arrivals { watchers, next: AtomicU64::new(0), missing: Mutex::default() });
        let mut tasks = JoinSet::new();
        for connection in connections.iter().cycle().take(watchers) {
            // With an open stream of requests, the watch would still get the writes of later rounds.
            let (open, closed) = oneshot::channel::<()>();
            let mut answers = connection.watch_until([WATCHED, &prefix_end(WATCHED)], None, closed).await?;
            let arrivals = arrivals.clone();
            tasks.spawn(async move {
                let _open = open;
                while let Ok(Some(answer)) = answers.message().await {
                    arrivals.take(&answer);
                }
            });
        }
        let tasks = Arc::new(tasks);
        let watched = |connection| Watched { connection, arrivals: arrivals.clone(), _watchers: tasks.clone() };
        Ok(connections.into_iter().map(watched).collect())
    }
}

impl Arrivals {
    fn missing(&self) -> MutexGuard<'_, HashMap<u64, (usize, oneshot::Sender<()>)>> {
        self.missing.lock()
    }

    /// Notes that one watcher has these changes.
    fn take(&self, answer: &WatchResponse) {
        let values = answer.events.iter().filter_map(|event| event.kv.as_ref()?.value.first_chunk());
        let mut missing = self.missing();
        for number in values.map(|number| u64::from_be_bytes(*number)) {
            let Some((watchers, _)) = missing.get_mut(&number) else { continue };
            *watchers -= 1;
            if *watchers == 0
                && let Some((_, done)) = missing.remove(&number)
            {
                // Its writer may have given up.
                let _ = done.send(());
            }
        }
    }
}

impl Target for Watched {
    /// Writes a key whose value begins with the number of the write, and waits for the watchers.
    async fn put(&self, key: Bytes, value: Bytes) -> Result<(), Failure> {
        let number = self.arrivals.next.fetch_add(1, Relaxed);
        let (done, arrived) = oneshot::channel();
        self.arrivals.missing().insert(number, (self.arrivals.watchers, done));
        let value = prefixed(&number.to_be_bytes(), value.get(8..).unwrap_or_default());
        self.connection.put(prefixed(WATCHED, &key), value).await?;
        match timeout(PATIENCE, arrived).await {
            Ok(Ok(())) => Ok(()),
            _ => Err(Failure::refused("not_seen")),
        }
    }

    async fn get(&self, key: Bytes) -> Result<bool, Failure> {
        self.connection.get(prefixed(WATCHED, &key)).await
    }
}

fn prefixed(prefix: &[u8], rest: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(prefix.len() + rest.len());
    bytes.extend_from_slice(prefix);
    bytes.extend_from_slice(rest);
    bytes.freeze()
}

/// Returns the end of the range of keys with this prefix, whose last byte is not the largest.
pub(crate) fn prefix_end(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    end.into()
}
