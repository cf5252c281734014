//! One connection of a site, and the requests that wait for their answers on it.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use duet_proto::{Error, Query, Request, Response, sites::SiteRequest, wire};
use duet_router::Unanswered;
use duet_transport::{Connection, Limits};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, oneshot},
    time::{Instant, sleep, timeout},
};

use crate::service::hold;

/// The time in which the centre must acknowledge a request, beyond three round trips. The idle timeout is far too long for a till.
const PATIENCE: Duration = Duration::from_millis(1500);
/// The same for a keep-alive.
const IDLE_PATIENCE: Duration = Duration::from_secs(5);
/// If a node has served no request for this long, another node may be on the side of the majority.
const FAILING: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Line {
    pub(super) address: String,
    connection: Connection,
    calls: Mutex<Calls>,
    has_sent: Notify,
    keeps_failing: Notify,
}

#[derive(Debug, Default)]
struct Calls {
    last: u64,
    waiting: BTreeMap<u64, oneshot::Sender<Response>>,
    /// The number of datagrams that had arrived before the last request.
    datagrams: u64,
    failing_since: Option<Instant>,
}

/// Forgets a request whose caller has left.
struct Waiting<'a>(&'a Line, u64);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.calls.lock().waiting.remove(&self.1);
    }
}

impl Line {
    pub(super) fn new(address: String, connection: Connection) -> Arc<Line> {
        let calls = Mutex::default();
        Arc::new(Line { address, connection, calls, has_sent: Notify::new(), keeps_failing: Notify::new() })
    }

    pub(super) fn is_open(&self) -> bool {
        !self.connection.is_closed()
    }

    /// Returns the date of the centre.
    pub(super) fn date_ms(&self) -> u64 {
        self.connection.clock_steps().date_of(self.connection.node_ms())
    }

    /// Sends no further request. The answers to earlier ones still arrive.
    pub(super) fn leave(&self) {
        self.connection.leave();
    }

    pub(super) async fn call(&self, request: &Request, time: Duration) -> Result<Response, Unanswered> {
        let (sender, answer) = oneshot::channel();
        let waiting = {
            let mut calls = self.calls.lock();
            calls.last += 1;
            calls.datagrams = self.connection.datagrams();
            let id = calls.last;
            calls.waiting.insert(id, sender);
            Waiting(self, id)
        };
        let body = wire::encode_request(waiting.1, u32::try_from(time.as_millis()).unwrap_or(u32::MAX), request);
        self.connection.send(body).map_err(|_| Unanswered::NotSent)?;
        self.has_sent.notify_one();

        let time = time + hold(request).unwrap_or_default() + self.connection.rtt();
        let response = timeout(time, answer).await.ok().and_then(Result::ok);
        self.note(request, response.as_ref());
        response.ok_or(Unanswered::Lost)
    }

    /// Notes whether the node serves. It answers a request to listen even without a quorum.
    fn note(&self, request: &Request, response: Option<&Response>) {
        use Error::{NoQuorum, OutcomeUnknown, TimedOut, Unavailable};
        let failing_since = &mut self.calls.lock().failing_since;
        match response {
            None
            | Some(Response::Error(NoQuorum { .. } | OutcomeUnknown { .. } | TimedOut { .. } | Unavailable { .. })) => {
                if failing_since.get_or_insert_with(Instant::now).elapsed() >= FAILING {
                    self.keeps_failing.notify_one();
                }
            }
            _ if matches!(request, Request::Query(Query::Site(of)) if matches!(**of, SiteRequest::Listen(_))) => {}
            _ => *failing_since = None,
        }
    }

    /// Hands out the answers until the connection has ended.
    pub(super) async fn receive(self: Arc<Line>) {
        let answers = async {
            let mut frames = self.connection.incoming()?;
            loop {
                let (id, response) = wire::decode_response(&frames.recv().await?).ok()?;
                if let Some(caller) = self.calls.lock().waiting.remove(&id) {
                    drop(caller.send(response));
                }
            }
        };
        let _: Option<()> = tokio::select! { biased; ended = answers => ended, () = self.silence() => None };
        self.connection.give_up();
        self.calls.lock().waiting.clear();
    }

    /// Returns when the centre has failed to acknowledge a request or a keep-alive.
    async fn silence(&self) {
        let idle = Limits::default().for_sites().keep_alive + IDLE_PATIENCE;
        let mut heard = (self.connection.datagrams(), Instant::now());
        loop {
            if timeout(IDLE_PATIENCE, self.has_sent.notified()).await.is_ok() {
                let before = self.calls.lock().datagrams;
                sleep(PATIENCE + 3 * self.connection.rtt()).await;
                // After a pause of this process, the answers may still be in the socket.
                sleep(Duration::from_millis(20)).await;
                if self.connection.datagrams() == before {
                    return;
                }
            }
            match self.connection.datagrams() {
                datagrams if datagrams != heard.0 => heard = (datagrams, Instant::now()),
                _ if heard.1.elapsed() > idle => return,
                _ => {}
            }
        }
    }

    /// Waits until the site needs another connection, and returns the reason.
    pub(super) async fn outlived(&self, has_choice: bool) -> String {
        let mut goodbye = self.connection.goodbye();
        tokio::select! {
            biased;
            ended = self.connection.closed() => ended.refusal.map_or(ended.why, |refusal| refusal.to_string()),
            true = async { goodbye.wait_for(|goodbye| *goodbye).await.is_ok() } => "the node has asked for that".into(),
            () = self.keeps_failing.notified(), if has_choice => "the node serves no requests".into(),
        }
    }
}
