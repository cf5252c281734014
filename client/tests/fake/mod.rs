//! Nodes that follow a script, on a simulated network: real QUIC and TLS, but no engine.

#![allow(unreachable_pub)]

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex},
    time::{Duration, UNIX_EPOCH},
};

use duet_client::{Builder, Client, ClientError, Namespace, Options, Tls};
use duet_proto::{
    Admin, Answer, Boot, Build, ClusterName, DataRequest, Epoch, Error, Hlc, Meta, Mode, NamespaceId, NamespaceInfo,
    NamespaceName, NodeId, NodeInfo, Op, Outcome, Phase, Process, Query, QuorumView, Request, Response, Role, Stamp,
    StampWindow, Topology, frame,
    wire::{self, RequestFrame},
};
use duet_transport::{
    CertificateAuthority, ClientConnection, Config, Endpoint, Identity, Limits, TimeSource, Validity, sim::SimNet,
};

const PORT: u16 = 7000;

/// The reaction of a node to a request.
pub enum Act {
    Answer(Response),
    /// Never answers.
    Silence,
    /// Breaks the connection.
    Break,
    /// Answers after this time.
    Late(Duration, Response),
    /// Answers after this time like [`Act::Late`], or refuses when the client leaves the connection, as nodes do with a
    /// watch.
    Hold(Duration, Response),
}

type Desk = dyn FnMut(u32, &Admin) -> Response + Send;

type Script = dyn FnMut(u32, &DataRequest) -> Act + Send;

/// A namespace: its name, mode, members and leader.
type FakeNamespace = (String, Mode, Vec<u32>, Option<u32>);

/// The state that the nodes share with the test.
pub struct Stage {
    /// Decides about requests for data. The nodes always answer requests for the topology.
    script: Box<Script>,
    /// All requests for data, each with its node.
    pub seen: Vec<(u32, DataRequest)>,
    /// The stamp windows of eventual writes, in the same order.
    pub windows: Vec<StampWindow>,
    /// The highest id of a request. A client counts the requests of each connection.
    pub last_id: u64,
    pub modes: Vec<FakeNamespace>,
    pub version: u64,
    /// The epoch of every namespace.
    pub epoch: u32,
    /// How often all namespaces were deleted and created again.
    pub recreated: u64,
    /// Answers requests for administration.
    pub admin: Box<Desk>,
    /// The time that the nodes tell new connections, if it is not that of this machine.
    pub time_ms: Option<u64>,
}

pub struct Fake {
    pub net: SimNet,
    pub nodes: u32,
    ca: CertificateAuthority,
    stage: Arc<Mutex<Stage>>,
    endpoints: Vec<Arc<Endpoint>>,
}

pub fn name() -> NamespaceName {
    NamespaceName::new("orders").unwrap()
}

pub fn ip(node: u32) -> IpAddr {
    Ipv4Addr::new(10, 0, 0, node as u8).into()
}

pub fn address(node: u32) -> String {
    SocketAddr::new(ip(node), PORT).to_string()
}

pub fn stamp(hlc: u64) -> Stamp {
    Stamp { epoch: Epoch(1), hlc: Hlc(hlc), node: NodeId(1) }
}

pub fn meta(position: u64) -> Meta {
    Meta { epoch: Epoch(1), position, ..Meta::default() }
}

pub fn written(position: u64) -> Act {
    data(Outcome::Written(stamp(position)), meta(position))
}

pub fn data(outcome: Outcome, meta: Meta) -> Act {
    let mode = if meta.token.is_some() { Mode::Eventual } else { Mode::Strong };
    Act::Answer(Response::Data(Answer { outcome, meta: Meta { mode, ..meta } }))
}

pub fn fails(error: Error) -> Act {
    Act::Answer(Response::Error(error))
}

pub fn no_quorum() -> Error {
    Error::NoQuorum { namespace: name(), seen: QuorumView::default() }
}

/// Returns the script of a healthy node with an empty store. Each write has a higher position.
pub fn usual() -> impl FnMut(u32, &DataRequest) -> Act + Send {
    let mut position = 0;
    move |_, request| {
        position += 1;
        match &request.op {
            Op::Get { .. } => data(Outcome::Value(None), meta(position)),
            Op::Scan { .. } => data(Outcome::Page { entries: vec![], next: None }, meta(position)),
            _ => written(position),
        }
    }
}

impl Fake {
    /// Starts nodes that follow the script. They have the strong namespace `orders`, and node 1
    /// leads it.
    pub fn new(nodes: u32, script: impl FnMut(u32, &DataRequest) -> Act + Send + 'static) -> Fake {
        let members: Vec<u32> = (1..=nodes).collect();
        let stage = Stage {
            script: Box::new(script),
            seen: Vec::new(),
            windows: Vec::new(),
            last_id: 0,
            modes: vec![("orders".into(), Mode::Strong, members, Some(1))],
            version: 1,
            epoch: 1,
            recreated: 0,
            admin: Box::new(|_, _| Response::Done),
            time_ms: None,
        };
        let cluster = ClusterName::new("c1").unwrap();
        let ca = CertificateAuthority::from_seed(&cluster, 1).unwrap();
        let mut fake = Fake { net: SimNet::new(1), nodes, ca, stage: Arc::new(stage.into()), endpoints: Vec::new() };
        (1..=nodes).for_each(|node| fake.start(node, ip(node)));
        fake
    }

    fn tls(&mut self, identity: &Identity) -> Tls {
        let issued = self.ca.issue(identity, Validity::CENTURY, &[]).unwrap();
        Tls::from_pem(self.ca.cert().as_bytes(), issued.cert.as_bytes(), issued.key.as_bytes()).unwrap()
    }

    pub fn start(&mut self, node: u32, at: IpAddr) {
        let me = Identity::node(self.ca.cluster().clone(), NodeId(node));
        let tls = self.tls(&me);
        let stage = self.stage.clone();
        let wall_ms = || UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
        let endpoint = Endpoint::start(Config {
            me,
            listen: SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), PORT),
            tls,
            limits: Limits::default(),
            rng_seed: Some(u64::from(node)),
            network: Arc::new(self.net.host(at)),
            build: Build::new("test"),
            process: Process::default(),
            clock: TimeSource::new(move || stage.lock().unwrap().time_ms.unwrap_or_else(wall_ms)),
        });
        let endpoint = Arc::new(endpoint.unwrap());
        self.endpoints.push(endpoint.clone());
        let stage = self.stage.clone();
        let nodes = self.nodes;
        tokio::spawn(async move {
            while let Some(client) = endpoint.accept().await {
                tokio::spawn(serve(node, nodes, client, stage.clone()));
            }
        });
    }

    pub fn stage<T>(&self, f: impl FnOnce(&mut Stage) -> T) -> T {
        f(&mut self.stage.lock().unwrap())
    }

    pub fn script(&self, script: impl FnMut(u32, &DataRequest) -> Act + Send + 'static) {
        self.stage(|stage| stage.script = Box::new(script));
    }

    /// Returns the nodes that were asked for data since the last call, in order.
    pub fn asked(&self) -> Vec<u32> {
        self.requests().into_iter().map(|(node, _)| node).collect()
    }

    pub fn windows(&self) -> Vec<StampWindow> {
        self.stage(|stage| std::mem::take(&mut stage.windows))
    }

    pub fn requests(&self) -> Vec<(u32, DataRequest)> {
        self.stage(|stage| std::mem::take(&mut stage.seen))
    }

    pub fn builder(&mut self, endpoints: &[u32], options: Options) -> Builder {
        let me = Identity::client(self.ca.cluster().clone(), "app", Role::Admin).unwrap();
        let tls = self.tls(&me);
        Client::builder()
            .endpoints(endpoints.iter().map(|node| address(*node)))
            .tls(tls)
            .network(Arc::new(self.net.host(ip(100))))
            .seed(7)
            .options(options)
    }

    pub async fn client(&mut self) -> Client {
        self.builder(&[1], Options::default()).connect().await.unwrap()
    }

    pub async fn orders(&mut self) -> Namespace {
        self.client().await.namespace("orders").unwrap()
    }
}

fn topology(me: u32, nodes: u32, stage: &Stage) -> Topology {
    let node = |id| NodeInfo { id: NodeId(id), address: address(id), boot: Boot(1) };
    let namespace = |(at, (name, mode, members, leader)): (usize, &FakeNamespace)| NamespaceInfo {
        id: NamespaceId(at as u64 + 1 + 100 * stage.recreated),
        name: NamespaceName::new(name).unwrap(),
        mode: *mode,
        epoch: Epoch(stage.epoch),
        phase: Phase::Stable,
        members: members.iter().map(|id| NodeId(*id)).collect(),
        copies: 1,
        leader: leader.map(NodeId),
    };
    Topology {
        cluster: ClusterName::new("c1").unwrap(),
        me: NodeId(me),
        nodes: (1..=nodes).map(node).collect(),
        namespaces: stage.modes.iter().enumerate().map(namespace).collect(),
        version: stage.version,
    }
}

async fn serve(node: u32, nodes: u32, mut client: ClientConnection, stage: Arc<Mutex<Stage>>) {
    let mut silent = Vec::new();
    while let Some(incoming) = client.next().await {
        if incoming.withdrawn {
            let id = frame::id_of(&incoming.body).unwrap();
            let response = Response::Error(Error::TimedOut { after_ms: 0, why: "withdrawn".into() });
            incoming.reply.send(wire::encode_response(id, &response));
            continue;
        }
        let RequestFrame { id, request, .. } = wire::decode_request(&incoming.body).unwrap();
        let act = {
            let mut stage = stage.lock().unwrap();
            stage.last_id = stage.last_id.max(id);
            let topology = topology(node, nodes, &stage);
            let is_deleted = |id| topology.namespaces.iter().all(|info| info.id != id);
            match request {
                Request::Data(data) if data.options.namespace_id.is_some_and(is_deleted) => {
                    fails(Error::Compacted { why: "the namespace was deleted".into(), first: None })
                }
                Request::Data(data) => {
                    if data.options.stamp_window != StampWindow::ANY {
                        stage.windows.push(data.options.stamp_window);
                    }
                    let act = (stage.script)(node, &data);
                    stage.seen.push((node, data));
                    act
                }
                Request::Admin(admin, _) => Act::Answer((stage.admin)(node, &admin)),
                Request::Timestamps(_) => Act::Answer(Response::Timestamps { first: 7 }),
                Request::Query(Query::Topology) => Act::Answer(Response::Topology(topology)),
                Request::Query(_) => Act::Answer(Response::Done),
            }
        };
        let answer = |response| wire::encode_response(id, &response);
        match act {
            Act::Answer(response) => incoming.reply.send(answer(response)),
            Act::Silence => silent.push(incoming.reply),
            Act::Break => return,
            Act::Hold(time, response) => {
                let why = "the connection is about to close".into();
                let refusal = answer(Response::Error(Error::Unavailable { node: NodeId(node), why }));
                let body = answer(response);
                let mut reply = incoming.reply;
                assert!(reply.hold());
                tokio::spawn(async move {
                    let held = tokio::time::timeout(time, reply.due()).await;
                    reply.send(if held.is_ok() { refusal } else { body });
                });
            }
            Act::Late(after, response) => {
                let body = answer(response);
                tokio::spawn(async move {
                    tokio::time::sleep(after).await;
                    incoming.reply.send(body);
                });
            }
        }
    }
}

/// Returns the cluster's error of a failed request.
pub fn cluster<T: std::fmt::Debug>(result: Result<T, ClientError>) -> Error {
    match result {
        Err(ClientError::Cluster(error)) => error,
        other => panic!("no error of the cluster: {other:?}"),
    }
}
