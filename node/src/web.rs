//! Connects the console with the node. Each user gets a client whose requests all pass this node's gate.

use std::{collections::VecDeque, net::IpAddr, sync::Arc, time::Duration};

use duet_client::{BoxFuture, Client, LocalNode};
use duet_console::{Authenticator, Session};
use duet_front::{Caller, Front, Service, Stream, Users};
use duet_gate::{ClientContext, Gate};
use duet_proto::{NodeId, Request, Requester, Response, Who};
use duet_transport::Tls;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::{
    Node,
    etcd::stopped,
    node::WeakNode,
    serve::{answer_within, pass_on},
};

/// The number of sessions that are kept. A user whose session was dropped gets another one.
const SESSIONS: usize = 256;

/// Serves browsers until `stop` has a value. `client` has the rights of the node.
pub(crate) async fn serve(node: Node, front: Front, client: Client, tls: Tls, stop: watch::Receiver<bool>) {
    let (gate, users) = (node.router().gate().clone(), front.users());
    let console = Console { node: node.downgrade(), gate, users, client, tls, sessions: Mutex::default() };
    drop(node);
    front.run(Browsers(Arc::new(console)), stop).await;
}

struct Console {
    node: WeakNode,
    gate: Arc<Gate>,
    users: Arc<Users>,
    client: Client,
    /// A client needs certificates. That of a session opens no connection with them.
    tls: Tls,
    /// The latest is first.
    sessions: Mutex<VecDeque<(Who, IpAddr, Arc<Session>)>>,
}

struct Browsers(Arc<Console>);

impl Service for Browsers {
    async fn serve(
        &self,
        stream: impl Stream,
        caller: Caller,
        revoked: impl Future<Output = ()> + Send,
        mut stop: watch::Receiver<bool>,
    ) {
        tokio::select! {
            () = duet_console::serve(stream, Arc::new(Browser { console: self.0.clone(), caller })) => {}
            () = revoked => {}
            _ = stop.wait_for(|stop| *stop) => {}
        }
    }
}

struct Browser {
    console: Arc<Console>,
    caller: Caller,
}

impl Authenticator for Browser {
    fn session(&self, token: Option<&str>) -> Option<Arc<Session>> {
        let Console { node, gate, client, tls, sessions, .. } = &*self.console;
        let (who, address) = (duet_front::person(token, &self.caller, &*gate.policy())?, self.caller.address);
        let mut sessions = sessions.lock();
        let known = sessions.iter().position(|(other, ip, _)| *other == who && *ip == address.ip());
        let session = match known.and_then(|at| sessions.remove(at)) {
            Some((_, _, session)) => session,
            None => {
                let context = gate.context(Requester { who: who.clone(), address: Some(address) });
                let way = Way { node: node.clone(), context, client: client.clone(), to: node.id() };
                Arc::new(Session::new(
                    Client::builder().within(node.id(), Arc::new(way)).tls(tls.clone()).build().ok()?,
                ))
            }
        };
        sessions.truncate(SESSIONS - 1);
        sessions.push_front((who, address.ip(), session.clone()));
        Some(session)
    }

    fn takes_passwords(&self) -> bool {
        true
    }

    fn log_in<'a>(&'a self, user: &'a str, password: &'a str) -> BoxFuture<'a, Option<String>> {
        Box::pin(async move {
            let Console { gate, users, .. } = &*self.console;
            gate.catch_up().await;
            let token = users.log_in(user, password, &*gate.policy()).await;
            token.inspect_err(|denied| self.caller.note_refusal(gate, "log in", Some(user), *denied)).ok()
        })
    }
}

/// A node, as a user's client reaches it through this node.
#[derive(Clone, Debug)]
struct Way {
    node: WeakNode,
    context: Arc<ClientContext>,
    client: Client,
    to: NodeId,
}

impl LocalNode for Way {
    fn answer(&self, request: Request, timeout: Duration) -> BoxFuture<'static, Response> {
        let Way { node: weak, context, client, to } = self.clone();
        Box::pin(async move {
            let Some(node) = weak.upgrade() else { return Response::Error(stopped(weak.id())) };
            if to == weak.id() {
                return answer_within(&node, &context, &request, timeout).await;
            }
            let send = move |request| async move { client.pass_on(to, request, timeout).await };
            pass_on(&node, &context, request, timeout, send).await.unwrap_or_else(Response::Error)
        })
    }

    fn now_ms(&self) -> u64 {
        self.node.upgrade().map_or(0, |node| node.now_ms())
    }

    fn way_to(&self, to: NodeId) -> Option<Arc<dyn LocalNode>> {
        Some(Arc::new(Way { to, ..self.clone() }))
    }
}
