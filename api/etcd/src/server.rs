//! The services on a connection. HTTP/2 and HTTP/1, gRPC and JSON share one port, as in etcd.

use std::{path::PathBuf, pin::pin, sync::Arc, time::Duration};

use axum::Router;
use bytes::{Bytes, BytesMut};
use duet_front::{Caller, Front, FrontError, Host, Protocol, RefusedKeys, Settings, Stream};
use hyper::service::service_fn;
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    server::conn::auto::Builder,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt},
    sync::watch,
    time::timeout,
};
use tonic::{codec::CompressionEncoding, service::Routes};

use crate::{
    authority::Lenient,
    batched::Batched,
    calls::{Starter, WithCalls},
    connection::Connection,
    json,
    service::Api,
    wire::{
        etcdserverpb::{
            auth_server::AuthServer, cluster_server::ClusterServer, kv_server::KvServer, lease_server::LeaseServer,
            maintenance_server::MaintenanceServer, watch_server::WatchServer,
        },
        health::health_server::HealthServer,
        v3electionpb::election_server::ElectionServer,
        v3lockpb::lock_server::LockServer,
    },
};

/// The largest request: etcd's limit of 1.5 MiB for a transaction, and as much again for its comparisons and names.
const REQUEST_BYTES: usize = 3 << 20;
/// Requests and streams of one connection. etcd has no limit; its clients wait for a free one.
const STREAMS: u32 = 10_000;
/// How much a client may send before the node has read it, for each stream and for the connection.
///
/// The HTTP library ends a connection whose unread small frames take more than half of the second number, each with 256
/// bytes. A stream of renewals cannot reach that with the first number, however many a client sends at once.
const WINDOWS: [u32; 2] = [256 << 10, 32 << 20];
/// The metadata of a request. Tokens of users and traces can be long.
pub(crate) const HEADER_BYTES: u32 = 64 << 10;
/// Calls that a client has cancelled before the node has seen them. Many end at once with a context or a process.
const CANCELLED: usize = 10_000;
/// Streams with errors of the client during the life of a connection. They need memory until the client is told.
const FAULTY: usize = 100_000;
/// The time for the first bytes of a connection, and for the header of each request with HTTP/1, as in etcd. A connection
/// without requests may stay so long.
const HEADER: Duration = Duration::from_secs(300);
/// The beginning of a connection with HTTP/2.
pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The protocols that a client can choose from with TLS: gRPC needs HTTP/2, and the JSON gateway has both.
pub const PROTOCOLS: &[&[u8]] = &[b"h2", b"http/1.1"];

/// The time for a request, as in etcd.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(7);

/// etcd's API, with bound listeners.
#[derive(Debug)]
pub struct Server {
    front: Front,
    folder: PathBuf,
}

impl Server {
    /// Reads the certificates and passwords, and binds the addresses. Temporary files go to `folder`.
    ///
    /// # Errors
    /// [`FrontError`].
    pub async fn bind(settings: Settings, folder: PathBuf) -> Result<Server, FrontError> {
        Ok(Server { front: Front::bind(settings).await?, folder })
    }

    /// Serves until `stop` has a value.
    pub async fn run(self, host: Arc<dyn Host>, refused: RefusedKeys, stop: watch::Receiver<bool>) {
        let api = Api::new(host, self.folder, self.front.users());
        self.front.run(EtcdProtocol { router: router(&api), api }, refused, stop).await;
    }
}

struct EtcdProtocol {
    api: Api,
    router: Router,
}

fn router(api: &Api) -> Router {
    macro_rules! serve {
        ($server:ident) => {
            $server::new(api.clone())
                .max_decoding_message_size(REQUEST_BYTES)
                .accept_compressed(CompressionEncoding::Gzip)
                .send_compressed(CompressionEncoding::Gzip)
        };
    }
    let services = Routes::new(serve!(KvServer))
        .add_service(serve!(WatchServer))
        .add_service(serve!(LeaseServer))
        .add_service(serve!(ClusterServer))
        .add_service(serve!(MaintenanceServer))
        .add_service(serve!(AuthServer))
        .add_service(serve!(LockServer))
        .add_service(serve!(ElectionServer))
        .add_service(serve!(HealthServer));
    services.into_axum_router().reset_fallback().merge(json::routes(api.clone()))
}

impl Protocol for EtcdProtocol {
    async fn serve(
        &self,
        mut stream: impl Stream,
        caller: Caller,
        revoked: impl Future<Output = ()> + Send,
        mut stop: watch::Receiver<bool>,
    ) {
        let Ok(Some(received)) = timeout(HEADER, first_bytes(&mut stream)).await else { return };
        let connection = Connection::new(self.router.clone(), self.api.clone(), caller);
        let service = service_fn(|request| connection.clone().answer(request));
        let mut hinders_others = pin!(connection.hinders_others());
        let starter = Starter::default();
        let mut builder = Builder::new(starter.clone());
        builder.http1().timer(TokioTimer::new()).header_read_timeout(HEADER);
        builder
            .http2()
            .timer(TokioTimer::new())
            // etcd's answers have none either.
            .auto_date_header(false)
            .max_concurrent_streams(STREAMS)
            .initial_stream_window_size(WINDOWS[0])
            .initial_connection_window_size(WINDOWS[1])
            .max_header_list_size(HEADER_BYTES)
            .max_pending_accept_reset_streams(CANCELLED)
            .max_local_error_reset_streams(FAULTY)
            .keep_alive_interval(Duration::from_secs(60));
        let connection =
            pin!(builder.serve_connection(TokioIo::new(Batched::new(Lenient::new(stream, received))), service));
        let mut connection = WithCalls::new(connection, starter);
        let mut revoked = pin!(revoked);
        let mut stopping = false;
        loop {
            tokio::select! {
                ended = &mut connection => {
                    if let Err(error) = ended {
                        tracing::debug!(%error, "the connection of an etcd client has failed");
                    }
                    return;
                }
                () = &mut revoked => return,
                () = &mut hinders_others => return,
                _ = stop.wait_for(|stop| *stop), if !stopping => {
                    stopping = true;
                    connection.connection.as_mut().graceful_shutdown();
                }
            }
        }
    }
}

/// Reads until the version of HTTP is known. Returns `None` if the client leaves before.
async fn first_bytes(stream: &mut (impl AsyncRead + Unpin)) -> Option<Bytes> {
    let mut received = BytesMut::new();
    while received.len() < PREFACE.len() && PREFACE.starts_with(&received) {
        if stream.read_buf(&mut received).await.ok()? == 0 {
            return None;
        }
    }
    Some(received.freeze())
}

#[cfg(test)]
mod tests {
    use duet_front::{Access, Call, Origin, Users};
    use duet_gate::Gate;
    use duet_proto::{
        ClusterName, Error, LocalNamespace, LocalTerm, NamespaceId, NamespaceName, NamespacePolicy, NodeId, Response,
        RightsTable,
    };
    use futures::future::BoxFuture;
    use tokio::{
        io::{AsyncWriteExt, DuplexStream, duplex},
        time::{Instant, sleep},
    };

    use super::*;

    /// A node that answers no call.
    #[derive(Debug)]
    struct Silent(Arc<Gate>, ClusterName);

    impl Host for Silent {
        fn call<'a>(&'a self, _: Origin<'a>, _: Call) -> BoxFuture<'a, Result<Response, Error>> {
            Box::pin(async { Err(Error::Unavailable { node: NodeId(1), why: "a test".into() }) })
        }

        fn gate(&self) -> &Arc<Gate> {
            &self.0
        }

        fn id(&self) -> NodeId {
            NodeId(1)
        }

        fn cluster(&self) -> &ClusterName {
            &self.1
        }

        fn now_ms(&self) -> u64 {
            0
        }

        fn namespace(&self, _: &NamespaceName) -> Option<LocalNamespace> {
            None
        }

        fn has_node(&self, _: NodeId) -> bool {
            true
        }

        fn members(&self, _: &NamespaceName) -> Vec<NodeId> {
            Vec::new()
        }

        fn last_revision(&self, _: &NamespaceName) -> u64 {
            0
        }

        fn term(&self, _: &NamespaceName) -> LocalTerm {
            LocalTerm::Elsewhere
        }

        fn in_contact(&self, _: &NamespaceName) -> bool {
            true
        }
    }

    #[derive(Debug)]
    struct NoNamespaces;

    impl duet_gate::Policy for NoNamespaces {
        fn revision(&self) -> u64 {
            0
        }

        fn id(&self, _: &NamespaceName) -> Option<NamespaceId> {
            None
        }

        fn rights_table(&self, _: NamespaceId) -> Option<&RightsTable> {
            None
        }

        fn rights_tables(&self) -> Vec<(&NamespaceName, &RightsTable)> {
            Vec::new()
        }

        fn namespace_policy(&self, _: NamespaceId) -> NamespacePolicy {
            NamespacePolicy::default()
        }
    }

    /// Connects to a server without a network. The paused clock moves on whenever both wait.
    fn connect() -> DuplexStream {
        let refresh: duet_gate::Refresh = Box::new(|_| Box::pin(async { Ok(()) }));
        let gate = Gate::new(NodeId(1), Default::default(), Arc::new(NoNamespaces), || 0, refresh);
        let host = Arc::new(Silent(gate, ClusterName::new("test").unwrap()));
        let api = Api::new(host, std::env::temp_dir(), Arc::new(Users::new(Access::default())));
        let (stop, stopped) = watch::channel(false);
        let services = EtcdProtocol { router: router(&api), api };
        let (near, far) = duplex(1 << 16);
        tokio::spawn(async move {
            let caller = Caller::new(([127, 0, 0, 1], 1).into(), None);
            services.serve(far, caller, std::future::pending(), stopped).await;
            drop(stop);
        });
        near
    }

    async fn ask_for_version(stream: &mut DuplexStream) {
        stream.write_all(b"GET /version HTTP/1.1\r\nHost: test\r\n\r\n").await.unwrap();
        let mut answer = Vec::new();
        while !answer.ends_with(b"}") {
            assert!(stream.read_buf(&mut answer).await.unwrap() > 0, "{}", String::from_utf8_lossy(&answer));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_may_be_idle_between_requests() {
        let mut client = connect();
        for _ in 0..3 {
            ask_for_version(&mut client).await;
            sleep(Duration::from_secs(120)).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_ends_no_header_has_to_leave() {
        for begin in [&b""[..], b"PRI * HTTP/2.0\r\n", b"GET /version HTTP/1.1\r\nHost: test\r\n"] {
            let mut client = connect();
            let began = Instant::now();
            client.write_all(begin).await.unwrap();
            let mut answer = Vec::new();
            client.read_to_end(&mut answer).await.unwrap();
            assert!(began.elapsed() <= 2 * HEADER, "{:?}", String::from_utf8_lossy(begin));
        }
    }
}
