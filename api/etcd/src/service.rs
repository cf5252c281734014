//! The services of etcd's API over gRPC.

use std::{collections::BTreeMap, pin::Pin, sync::Arc};

use duet_front::{Caller, Host, Logins, Users};
use duet_gate::Gate;
use duet_proto::{Consistency, NamespaceName, TraceParent};
use futures::{Stream, StreamExt};
use parking_lot::Mutex;
use tonic::{
    Code, Extensions, Request, Response, Status, Streaming, body::Body, client::GrpcService, codegen::http,
    metadata::MetadataMap, service::Routes,
};
use tower::ServiceExt;

use crate::{
    auth::{self, Auth},
    backup,
    cluster::{self, Members},
    election, error,
    eventual::LeaseNumbers,
    lock,
    metrics::Counts,
    namespace::EtcdNamespace,
    stream_budget::StreamBudget,
    watch,
    wire::{
        etcdserverpb::{
            self as pb, AlarmRequest, AlarmResponse, AuthStatusRequest, AuthStatusResponse, AuthenticateRequest,
            AuthenticateResponse, CompactionRequest, CompactionResponse, DefragmentRequest, DefragmentResponse,
            DeleteRangeRequest, DeleteRangeResponse, HashKvRequest, HashKvResponse, LeaseGrantRequest,
            LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
            LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest,
            LeaseTimeToLiveResponse, MemberListRequest, MemberListResponse, PutRequest, PutResponse, RangeRequest,
            RangeResponse, RangeStreamResponse, SnapshotRequest, SnapshotResponse, StatusRequest, StatusResponse,
            TxnRequest, TxnResponse, WatchRequest, WatchResponse, auth_server, cluster_server, kv_server,
            lease_server, maintenance_server, watch_server,
        },
        v3electionpb::{
            CampaignRequest, CampaignResponse, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse,
            ResignRequest, ResignResponse, election_server,
        },
        v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse, lock_server},
    },
};

/// Renewals of one stream that run at the same time.
const RENEWALS: usize = 256;

/// All services. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Api(Arc<Core>);

#[derive(Debug)]
struct Core {
    host: Arc<dyn Host>,
    folder: std::path::PathBuf,
    logins: Logins,
    members: Members,
    spaces: Mutex<BTreeMap<NamespaceName, EtcdNamespace>>,
    leases: Arc<LeaseNumbers>,
    counts: Mutex<BTreeMap<Option<NamespaceName>, Arc<Counts>>>,
}

impl Api {
    pub(crate) fn new(host: Arc<dyn Host>, folder: std::path::PathBuf, users: Arc<Users>) -> Api {
        Api(Arc::new(Core {
            logins: Logins::new(host.gate().clone(), users),
            host,
            folder,
            members: Members::default(),
            spaces: Mutex::default(),
            leases: Arc::default(),
            counts: Mutex::default(),
        }))
    }

    pub(crate) fn gate(&self) -> &Arc<Gate> {
        self.0.host.gate()
    }

    pub(crate) fn logins(&self) -> &Logins {
        &self.0.logins
    }

    /// Returns the namespace of a request, for the client that makes it.
    pub(crate) async fn namespace(
        &self,
        token: Option<&str>,
        traceparent: Option<TraceParent>,
        caller: &Caller,
    ) -> Result<EtcdNamespace, Status> {
        let (name, context) = self.0.logins.guest(token, caller).await.map_err(error::denied)?;
        Ok(self.named(&name).on_behalf_of(context, traceparent))
    }

    /// Returns the namespace that a connection has selected, for a monitor.
    pub(crate) fn selected(&self, caller: &Caller) -> Option<EtcdNamespace> {
        Some(self.named(caller.namespace.as_ref()?))
    }

    /// Returns the counters of all connections with the same namespace.
    pub(crate) fn counts(&self, caller: &Caller) -> Arc<Counts> {
        let mut counts = self.0.counts.lock();
        counts.entry(caller.namespace.clone()).or_default().clone()
    }

    fn named(&self, name: &NamespaceName) -> EtcdNamespace {
        let core = &*self.0;
        let mut spaces = core.spaces.lock();
        if let Some(namespace) = spaces.get(name).filter(|namespace| namespace.is_current()) {
            return namespace.clone();
        }
        let namespace = EtcdNamespace::new(core.host.clone(), name, core.leases.clone());
        spaces.insert(name.clone(), namespace.clone());
        namespace
    }

    /// Returns the namespace that has the name now. A stream may be older than it.
    pub(crate) fn current(&self, namespace: &EtcdNamespace) -> EtcdNamespace {
        if namespace.is_current() { namespace.clone() } else { self.named(namespace.name()).in_place_of(namespace) }
    }

    async fn of(&self, metadata: &MetadataMap, extensions: &Extensions) -> Result<EtcdNamespace, Status> {
        self.space_of_call(metadata, caller(extensions)?).await
    }

    /// Returns the namespace of a gRPC call.
    pub(crate) async fn space_of_call(
        &self,
        metadata: &MetadataMap,
        caller: &Caller,
    ) -> Result<EtcdNamespace, Status> {
        let token = ["token", "authorization"].iter().find_map(|name| metadata.get(*name)?.to_str().ok());
        let traceparent = metadata.get(TraceParent::HEADER).and_then(TraceParent::from_header);
        let namespace = self.namespace(token, traceparent, caller).await?;
        if requires_leader(metadata) && !namespace.in_contact() {
            return Err(error::no_leader());
        }
        Ok(namespace)
    }

    pub(crate) async fn members(&self, namespace: &EtcdNamespace) -> Result<MemberListResponse, Status> {
        self.0.members.list(namespace).await
    }

    pub(crate) async fn status(&self, namespace: &EtcdNamespace) -> Result<StatusResponse, Status> {
        cluster::status(namespace).await
    }

    pub(crate) async fn alarm(
        &self,
        namespace: &EtcdNamespace,
        request: AlarmRequest,
    ) -> Result<AlarmResponse, Status> {
        cluster::alarm(namespace, request).await
    }

    pub(crate) async fn defragment(&self, namespace: &EtcdNamespace) -> Result<DefragmentResponse, Status> {
        // The store does that all the time.
        Ok(DefragmentResponse { header: namespace.header(namespace.now(Consistency::Local).await?) })
    }

    pub(crate) fn snapshot(&self, namespace: EtcdNamespace, budget: &StreamBudget) -> Answers<SnapshotResponse> {
        let (outbox, answers) = budget.channel();
        tokio::spawn(backup::send(self.clone(), namespace, self.0.folder.clone(), outbox));
        answers
    }

    pub(crate) fn watch(
        &self,
        namespace: Result<EtcdNamespace, Status>,
        requests: impl Stream<Item = Result<WatchRequest, Status>> + Send + Unpin + 'static,
        requires_leader: bool,
        budget: &StreamBudget,
    ) -> Answers<WatchResponse> {
        let (outbox, answers) = budget.channel();
        tokio::spawn(watch::serve(self.clone(), namespace, requests, outbox, requires_leader));
        answers
    }

    pub(crate) fn keep_alive(
        &self,
        namespace: EtcdNamespace,
        requests: impl Stream<Item = Result<LeaseKeepAliveRequest, Status>> + Send + Unpin + 'static,
    ) -> Answers<LeaseKeepAliveResponse> {
        let api = self.clone();
        let namespace = namespace.exempt_from_rate_limit();
        let renewals = requests.map(move |request| {
            let namespace = api.current(&namespace);
            async move { namespace.keep_alive(request?).await }
        });
        // Renewals that run side by side share a log entry. The answers stay in the order of the requests.
        Box::pin(renewals.buffered(RENEWALS))
    }
}

/// The services `KV`, `Watch`, `Lease` and `Lock` of a node without a listener, for the simulation. Each request needs a [`Caller`] as an extension.
#[derive(Debug)]
pub struct KvService(Api);

impl KvService {
    /// Returns the service of a node that has no file of passwords.
    #[must_use]
    pub fn new(host: Arc<dyn Host>) -> KvService {
        KvService(Api::new(host, std::env::temp_dir(), Arc::new(Users::new(duet_front::Access::default()))))
    }

    /// Opens a stream of watches with one request.
    pub async fn watch(
        &self,
        request: Request<WatchRequest>,
    ) -> impl Stream<Item = Result<WatchResponse, Status>> + use<> {
        let namespace = self.0.of(request.metadata(), request.extensions()).await;
        self.0.watch(namespace, futures::stream::iter([Ok(request.into_inner())]), false, &StreamBudget::default())
    }

    /// Returns the services `KV`, `Lease` and `Lock`, as a client of gRPC reaches them.
    #[must_use]
    pub fn connection(&self, caller: Caller) -> impl GrpcService<Body, ResponseBody = Body, Future: Send> + use<> {
        let routes = Routes::new(kv_server::KvServer::new(self.0.clone()))
            .add_service(lease_server::LeaseServer::new(self.0.clone()))
            .add_service(lock_server::LockServer::new(self.0.clone()));
        routes.map_request(move |mut request: http::Request<Body>| {
            request.extensions_mut().insert(caller.clone());
            request
        })
    }

    /// Returns the calls of `KV`.
    #[must_use]
    pub fn calls(&self) -> &impl kv_server::Kv {
        &self.0
    }
}

fn caller(extensions: &Extensions) -> Result<&Caller, Status> {
    extensions.get::<Caller>().ok_or_else(|| Status::internal("the request has no connection"))
}

/// Returns the memory for a stream. The connection has added it to the request.
fn budget(extensions: &Extensions) -> StreamBudget {
    extensions.get::<StreamBudget>().cloned().unwrap_or_default()
}

/// Returns whether a client wants an error if this member has no contact with a leader.
fn requires_leader(metadata: &MetadataMap) -> bool {
    metadata.get("hasleader").is_some_and(|value| value == "true")
}

/// The answers of a stream.
pub(crate) type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Implements a service. Each of the listed calls selects the namespace of a request and passes its message on.
macro_rules! service {
    ($service:path {
        $($name:ident($request:ty) -> $response:ty = |$api:ident, $namespace:ident, $message:ident| $call:expr;)*
        $(; $($rest:tt)*)?
    }) => {
        #[tonic::async_trait]
        impl $service for Api {
            $(async fn $name(&self, request: Request<$request>) -> Result<Response<$response>, Status> {
                let $api = self;
                let $namespace = &self.of(request.metadata(), request.extensions()).await?;
                let $message = request.into_inner();
                $call.await.map(Response::new)
            })*
            $($($rest)*)?
        }
    };
}

service! { kv_server::Kv {
    range(RangeRequest) -> RangeResponse = |_api, namespace, request| namespace.range(request);
    put(PutRequest) -> PutResponse = |_api, namespace, request| namespace.put(request);
    delete_range(DeleteRangeRequest) -> DeleteRangeResponse =
        |_api, namespace, request| namespace.delete_range(request);
    txn(TxnRequest) -> TxnResponse = |_api, namespace, request| namespace.txn(request);
    compact(CompactionRequest) -> CompactionResponse = |_api, namespace, request| namespace.compact(request);
    ;
    type RangeStreamStream = Answers<RangeStreamResponse>;

    async fn range_stream(&self, request: Request<RangeRequest>) -> Result<Response<Self::RangeStreamStream>, Status> {
        let namespace = self.of(request.metadata(), request.extensions()).await?;
        let budget = budget(request.extensions());
        Ok(Response::new(namespace.range_stream(request.into_inner(), budget)))
    }
} }

service! { watch_server::Watch { ;
    type WatchStream = Answers<WatchResponse>;

    async fn watch(&self, request: Request<Streaming<WatchRequest>>) -> Result<Response<Self::WatchStream>, Status> {
        let namespace = match self.of(request.metadata(), request.extensions()).await {
            Err(status) if status.code() == Code::Unavailable => return Err(status),
            namespace => namespace,
        };
        let requires_leader = requires_leader(request.metadata());
        let budget = budget(request.extensions());
        Ok(Response::new(Api::watch(self, namespace, request.into_inner(), requires_leader, &budget)))
    }
} }

service! { lease_server::Lease {
    lease_grant(LeaseGrantRequest) -> LeaseGrantResponse = |_api, namespace, request| namespace.grant(request);
    lease_revoke(LeaseRevokeRequest) -> LeaseRevokeResponse = |_api, namespace, request| namespace.revoke(request);
    lease_time_to_live(LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse =
        |_api, namespace, request| namespace.time_to_live(request);
    lease_leases(LeaseLeasesRequest) -> LeaseLeasesResponse =
        |_api, namespace, request| namespace.list_leases(request);
    ;
    type LeaseKeepAliveStream = Answers<LeaseKeepAliveResponse>;

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        let namespace = self.of(request.metadata(), request.extensions()).await?;
        Ok(Response::new(self.keep_alive(namespace, request.into_inner())))
    }
} }

service! { cluster_server::Cluster {
    member_list(MemberListRequest) -> MemberListResponse = |api, namespace, _request| api.members(namespace);
} }

service! { maintenance_server::Maintenance {
    alarm(AlarmRequest) -> AlarmResponse = |api, namespace, request| Api::alarm(api, namespace, request);
    status(StatusRequest) -> StatusResponse = |api, namespace, _request| Api::status(api, namespace);
    defragment(DefragmentRequest) -> DefragmentResponse = |api, namespace, _request| Api::defragment(api, namespace);
    hash_kv(HashKvRequest) -> HashKvResponse = |_api, namespace, request| cluster::hash(namespace, request);
    ;
    type SnapshotStream = Answers<SnapshotResponse>;

    async fn snapshot(&self, request: Request<SnapshotRequest>) -> Result<Response<Self::SnapshotStream>, Status> {
        let namespace = self.of(request.metadata(), request.extensions()).await?;
        let budget = budget(request.extensions());
        Ok(Response::new(Api::snapshot(self, namespace, &budget)))
    }
} }

service! { auth_server::Auth {
    auth_enable(pb::AuthEnableRequest) -> pb::AuthEnableResponse =
        |api, namespace, request| Auth { api, namespace }.enable(request);
    auth_disable(pb::AuthDisableRequest) -> pb::AuthDisableResponse =
        |api, namespace, request| Auth { api, namespace }.disable(request);
    user_get(pb::AuthUserGetRequest) -> pb::AuthUserGetResponse =
        |api, namespace, request| Auth { api, namespace }.user_get(request);
    user_list(pb::AuthUserListRequest) -> pb::AuthUserListResponse =
        |api, namespace, request| Auth { api, namespace }.user_list(request);
    user_delete(pb::AuthUserDeleteRequest) -> pb::AuthUserDeleteResponse =
        |api, namespace, request| Auth { api, namespace }.user_delete(request);
    user_change_password(pb::AuthUserChangePasswordRequest) -> pb::AuthUserChangePasswordResponse =
        |api, namespace, request| Auth { api, namespace }.user_change_password(request);
    user_grant_role(pb::AuthUserGrantRoleRequest) -> pb::AuthUserGrantRoleResponse =
        |api, namespace, request| Auth { api, namespace }.user_grant_role(request);
    user_revoke_role(pb::AuthUserRevokeRoleRequest) -> pb::AuthUserRevokeRoleResponse =
        |api, namespace, request| Auth { api, namespace }.user_revoke_role(request);
    role_add(pb::AuthRoleAddRequest) -> pb::AuthRoleAddResponse =
        |api, namespace, request| Auth { api, namespace }.role_add(request);
    role_get(pb::AuthRoleGetRequest) -> pb::AuthRoleGetResponse =
        |api, namespace, request| Auth { api, namespace }.role_get(request);
    role_list(pb::AuthRoleListRequest) -> pb::AuthRoleListResponse =
        |api, namespace, request| Auth { api, namespace }.role_list(request);
    role_delete(pb::AuthRoleDeleteRequest) -> pb::AuthRoleDeleteResponse =
        |api, namespace, request| Auth { api, namespace }.role_delete(request);
    role_grant_permission(pb::AuthRoleGrantPermissionRequest) -> pb::AuthRoleGrantPermissionResponse =
        |api, namespace, request| Auth { api, namespace }.role_grant_permission(request);
    role_revoke_permission(pb::AuthRoleRevokePermissionRequest) -> pb::AuthRoleRevokePermissionResponse =
        |api, namespace, request| Auth { api, namespace }.role_revoke_permission(request);
    ;
    async fn authenticate(
        &self,
        request: Request<AuthenticateRequest>,
    ) -> Result<Response<AuthenticateResponse>, Status> {
        let (_, extensions, request) = request.into_parts();
        auth::authenticate(self, caller(&extensions)?, request).await.map(Response::new)
    }

    async fn user_add(
        &self,
        request: Request<pb::AuthUserAddRequest>,
    ) -> Result<Response<pb::AuthUserAddResponse>, Status> {
        let (metadata, extensions, request) = request.into_parts();
        let namespace = &self.of(&metadata, &extensions).await?;
        Auth { api: self, namespace }.user_add(caller(&extensions)?, request).await.map(Response::new)
    }

    async fn auth_status(&self, request: Request<AuthStatusRequest>) -> Result<Response<AuthStatusResponse>, Status> {
        Ok(Response::new(auth::status(self, caller(request.extensions())?).await))
    }
} }

service! { lock_server::Lock {
    lock(LockRequest) -> LockResponse = |api, namespace, request| lock::lock(api, namespace, request);
    unlock(UnlockRequest) -> UnlockResponse = |_api, namespace, request| lock::unlock(namespace, request);
} }

service! { election_server::Election {
    campaign(CampaignRequest) -> CampaignResponse =
        |api, namespace, request| election::campaign(api, namespace, request);
    proclaim(ProclaimRequest) -> ProclaimResponse =
        |api, namespace, request| election::proclaim(api, namespace, request);
    leader(LeaderRequest) -> LeaderResponse = |api, namespace, request| election::leader(api, namespace, request);
    resign(ResignRequest) -> ResignResponse = |api, namespace, request| election::resign(api, namespace, request);
    ;
    type ObserveStream = Answers<LeaderResponse>;

    async fn observe(&self, request: Request<LeaderRequest>) -> Result<Response<Self::ObserveStream>, Status> {
        let namespace = self.of(request.metadata(), request.extensions()).await?;
        let budget = budget(request.extensions());
        Ok(Response::new(election::observe(self, &namespace, request.into_inner(), budget)))
    }
} }

/// Returns the error for a call that Duet does not have, with what to use instead.
pub(crate) fn unknown(path: &str) -> Status {
    let service = path.trim_start_matches("/etcdserverpb.").trim_start_matches("/v3/").to_ascii_lowercase();
    let instead = match service.split('/').next().unwrap_or_default() {
        "cluster" => ": members are changed with `duet node add`, `duet ns replicas` and `duet node remove`",
        _ if service.contains("leader") => {
            ": each namespace elects its leader by itself, and a node that stops hands it over"
        }
        _ => "",
    };
    error::unsupported(format!("duetd does not support {path}{instead}"))
}
