//! Connects the console with the node. Each user gets a client whose requests are all calls of this node's service.

use std::{collections::VecDeque, net::IpAddr, sync::Arc, time::Duration};

use duet_client::{BoxFuture, Client, LocalNode};
use duet_console::{Authenticator, Session};
use duet_front::{Call, Caller, Front, Host, Origin, Protocol, Route, Stream, Users};
use duet_gate::{Charge, ClientContext};
use duet_proto::{NodeId, Request, Requester, Response, Who};
use duet_transport::Tls;
use parking_lot::Mutex;
use tokio::sync::watch;

/// The number of sessions that are kept. A user whose session was dropped gets another one.
const SESSIONS: usize = 256;

/// Serves browsers until `stop` has a value.
pub(crate) async fn serve(host: Arc<dyn Host>, front: Front, tls: Tls, stop: watch::Receiver<bool>) {
    let console = Console { host, users: front.users(), tls, sessions: Mutex::default() };
    front.run(Browsers(Arc::new(console)), stop).await;
}

struct Console {
    host: Arc<dyn Host>,
    users: Arc<Users>,
    /// A client needs certificates. That of a session opens no connection with them.
    tls: Tls,
    /// The latest is first.
    sessions: Mutex<VecDeque<(Who, IpAddr, Arc<Session>)>>,
}

struct Browsers(Arc<Console>);

impl Protocol for Browsers {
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
        let Console { host, tls, sessions, .. } = &*self.console;
        let gate = host.gate();
        let (who, address) =
            (duet_front::person(token, &self.caller, &*gate.policy(), gate.now_ms())?, self.caller.address);
        let mut sessions = sessions.lock();
        let known = sessions.iter().position(|(other, ip, _)| *other == who && *ip == address.ip());
        let session = match known.and_then(|at| sessions.remove(at)) {
            Some((_, _, session)) => session,
            None => {
                let client = gate.context(Requester { who: who.clone(), address: Some(address) });
                let connection = Arc::new(UserConnection { host: host.clone(), client, to: host.id() });
                Arc::new(Session::new(Client::builder().within(host.id(), connection).tls(tls.clone()).build().ok()?))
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
            let (gate, users) = (self.console.host.gate(), &self.console.users);
            gate.catch_up().await;
            let token = users.log_in(user, password, &*gate.policy(), gate.now_ms()).await;
            let token =
                token.inspect_err(|denied| self.caller.note_refusal(gate, "log in", Some(user), *denied)).ok()?;
            self.caller
                .note_login(gate, duet_front::person(Some(&token), &self.caller, &*gate.policy(), gate.now_ms())?);
            Some(token)
        })
    }
}

/// A user's connection to one node, through the service of this node.
#[derive(Clone, Debug)]
struct UserConnection {
    host: Arc<dyn Host>,
    client: Arc<ClientContext>,
    to: NodeId,
}

impl LocalNode for UserConnection {
    fn answer(&self, request: Request, timeout: Duration) -> BoxFuture<'static, Response> {
        let UserConnection { host, client, to } = self.clone();
        let answer = async move {
            let call = Call { operation: request.try_into()?, route: Route::Node(to), timeout };
            host.call(Origin::Client(&client, Charge::Request), call).await
        };
        Box::pin(async move { answer.await.unwrap_or_else(Response::Error) })
    }

    fn now_ms(&self) -> u64 {
        self.host.now_ms()
    }

    fn way_to(&self, to: NodeId) -> Option<Arc<dyn LocalNode>> {
        Some(Arc::new(UserConnection { to, ..self.clone() }))
    }
}
