//! The connection of a site to its centre. The site dials one of its addresses, and another one whenever that fails.

mod line;

use std::{sync::Arc, time::Duration};

use duet_proto::{
    Present, Request, Response,
    sites::{CopyStatus, TUNNEL_SCHEME, UplinkStatus},
};
use duet_router::Unanswered;
use duet_transport::{
    BoxFuture, ConnectError, Connection, Connector, Limits, Network, Principal, Refusal, Tls,
    enrolment::{self, Presented},
};
use futures::{StreamExt, stream::FuturesUnordered};
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep},
};

use self::line::Line;

/// The time for a handshake. The link may be slow.
const HANDSHAKE: Duration = Duration::from_secs(5);
/// The time after which the next address is tried as well, and the further time before the first tunnel.
const STAGGER: Duration = Duration::from_millis(250);
const TUNNEL_DELAY: Duration = Duration::from_secs(1);
/// The pause between two attempts is a tenth of the outage so far, within these bounds.
const SHORTEST_PAUSE: Duration = Duration::from_millis(200);
const LONGEST_PAUSE: Duration = Duration::from_secs(10);
/// The pause between two looks at the certificate.
const RENEWAL_PAUSE: Duration = Duration::from_secs(5);
const FAILED_RENEWAL_PAUSE: Duration = Duration::from_secs(600);

#[derive(Debug)]
pub(crate) struct Uplink {
    site: String,
    connector: Connector,
    network: Arc<dyn Network>,
    configured: Vec<String>,
    learned: Mutex<Vec<String>>,
    line: watch::Sender<Option<Arc<Line>>>,
    /// The reason why there is no connection.
    fault: Mutex<Option<String>>,
    seed: u64,
}

impl Uplink {
    pub(crate) fn new(tls: Tls, addresses: Vec<String>, network: Arc<dyn Network>, seed: Option<u64>) -> Uplink {
        let site = match &tls.identity().principal {
            Principal::Client { name, .. } => name.clone(),
            Principal::Node(node) => node.to_string(),
        };
        let limits = Limits { handshake: HANDSHAKE, ..Limits::default() };
        Uplink {
            site,
            connector: Connector::with(tls, network.clone(), limits, seed),
            network,
            configured: addresses,
            learned: Mutex::default(),
            line: watch::Sender::new(None),
            fault: Mutex::default(),
            seed: seed.unwrap_or_else(rand::random),
        }
    }

    /// Keeps a connection, and the certificate for it. Never ends.
    pub(crate) async fn run(self: Arc<Uplink>) -> String {
        tokio::select! { biased; never = self.keep_line() => never, never = self.keep_certificate() => never }
    }

    pub(crate) fn status(&self, copies: Vec<CopyStatus>) -> UplinkStatus {
        let connected_to = self.open_line().map(|line| line.address.clone());
        let fault = self.fault.lock().clone().filter(|_| connected_to.is_none());
        UplinkStatus { site: self.site.clone(), connected_to, fault, copies, ..UplinkStatus::default() }
    }

    fn open_line(&self) -> Option<Arc<Line>> {
        self.line.borrow().clone().filter(|line| line.is_open())
    }

    fn addresses(&self) -> Vec<String> {
        let learned = self.learned.lock();
        self.configured.iter().chain(learned.iter().filter(|one| !self.configured.contains(one))).cloned().collect()
    }

    async fn keep_line(&self) -> ! {
        let mut random = StdRng::seed_from_u64(self.seed);
        // The sites of a centre spread over its nodes.
        let mut first = usize::from(random.random::<u16>());
        let mut lines = JoinSet::new();
        let mut lost = Instant::now();
        loop {
            first += 1;
            let (address, connection) = match self.dial(first).await {
                Ok(connected) => connected,
                Err(why) => {
                    if self.fault.lock().replace(why.clone()).is_none_or(|before| before != why) {
                        tracing::warn!(why, "cannot reach the centre; the site serves its copies, and keeps trying");
                    }
                    // After a failure of the centre, its sites must not all return in the same moment.
                    let pause = (lost.elapsed() / 10).clamp(SHORTEST_PAUSE, LONGEST_PAUSE);
                    sleep(pause.mul_f64(random.random_range(0.5..1.0))).await;
                    continue;
                }
            };

            tracing::info!(address, "connected to the centre");
            *self.fault.lock() = None;
            let line = Line::new(address, connection);
            lines.spawn(line.clone().receive());
            self.line.send_replace(Some(line.clone())).inspect(|earlier| earlier.leave());
            while lines.try_join_next().is_some() {}

            let began = Instant::now();
            let why = line.outlived(self.addresses().len() > 1).await;
            tracing::info!(address = line.address, why, "the connection to the centre is ending");
            *self.fault.lock() = Some(format!("{}: {why}", line.address));
            sleep(SHORTEST_PAUSE.saturating_sub(began.elapsed())).await;
            lost = Instant::now();
        }
    }

    /// Returns the first connection to any address, or the reasons of all.
    async fn dial(&self, first: usize) -> Result<(String, Connection), String> {
        let (mut tunnels, mut direct): (Vec<_>, Vec<_>) =
            self.addresses().into_iter().partition(|address| address.starts_with(TUNNEL_SCHEME));
        for addresses in [&mut direct, &mut tunnels] {
            let first = first % addresses.len().max(1);
            addresses.rotate_left(first);
        }
        let delay = if direct.is_empty() { Duration::ZERO } else { TUNNEL_DELAY };
        let turns =
            direct.into_iter().map(|one| (one, Duration::ZERO)).chain(tunnels.into_iter().map(|one| (one, delay)));
        let attempt = async |((address, delay), turn): ((String, Duration), u32)| {
            sleep(delay + STAGGER * turn).await;
            (self.connect(&address).await, address)
        };
        let mut attempts = FuturesUnordered::from_iter(turns.zip(0..).map(attempt));

        let mut reasons = Vec::new();
        while let Some((connected, address)) = attempts.next().await {
            match connected {
                Ok(connection) => return Ok((address, connection)),
                // The site was off for longer than its certificate lasts. Its key still gets a new one.
                Err(ConnectError::Refused { refusal: Refusal::Expired, .. }) => {
                    return Err(self
                        .renew()
                        .await
                        .err()
                        .unwrap_or("the certificate had expired, and is renewed".into()));
                }
                Err(ConnectError::Refused { refusal: Refusal::Revoked, .. }) => {
                    return Err("the centre has removed this site".into());
                }
                Err(ConnectError::Unreachable { why, .. }) if why == duet_transport::NO_ANSWER => {
                    reasons.push(format!("{address}: no answer"));
                }
                Err(error) => reasons.push(format!("{address}: {}", error.reason())),
            }
        }
        reasons.sort();
        Err(reasons.join("; "))
    }

    async fn connect(&self, address: &str) -> Result<Connection, ConnectError> {
        if !address.starts_with(TUNNEL_SCHEME) {
            return self.connector.connect(address, None).await;
        }
        // The connector would remember the port of a tunnel, which serves only one connection.
        let port = self.network.resolve(address).await;
        let port = port.map_err(|source| ConnectError::Address { address: address.into(), source })?;
        self.connector.connect(&port.iter().map(ToString::to_string).collect::<String>(), None).await
    }

    async fn keep_certificate(&self) -> ! {
        loop {
            sleep(RENEWAL_PAUSE).await;
            // Only the centre knows the date.
            let Some(date_ms) = self.open_line().map(|line| line.date_ms()) else { continue };
            let own = Presented::of(&self.connector.tls());
            if own.is_due(Present::at(date_ms))
                && let Err(why) = self.renew().await
            {
                tracing::warn!("{why}");
                sleep(FAILED_RENEWAL_PAUSE).await;
            }
        }
    }

    async fn renew(&self) -> Result<(), String> {
        let failed = |why: &dyn std::fmt::Display| format!("the certificate of this site is not renewed: {why}");
        let renewed = self.connector.dialer().renew(&self.connector.tls(), &self.addresses()).await;
        let renewed = renewed.map_err(|error| failed(&error))?;
        self.connector.renew(renewed.clone()).map_err(|error| failed(&error))?;
        // If this fails, the next start renews the old certificate again.
        if let Err(error) = enrolment::store(&renewed) {
            tracing::warn!(%error, "cannot save the new certificate of this site");
        }
        Ok(())
    }
}

impl duet_router::Uplink for Uplink {
    fn site(&self) -> &str {
        &self.site
    }

    fn is_up(&self) -> bool {
        self.open_line().is_some()
    }

    fn up(&self) -> BoxFuture<'_, ()> {
        let is_open = |line: &Option<Arc<Line>>| line.as_ref().is_some_and(|line| line.is_open());
        Box::pin(async move { drop(self.line.subscribe().wait_for(is_open).await) })
    }

    fn dials(&self, address: &str) -> bool {
        self.addresses().iter().any(|known| known == address)
    }

    fn learn(&self, addresses: &[String]) {
        *self.learned.lock() = addresses.to_vec();
    }

    fn call(&self, request: Request, timeout: Duration) -> BoxFuture<'_, Result<Response, Unanswered>> {
        Box::pin(async move { self.open_line().ok_or(Unanswered::NotSent)?.call(&request, timeout).await })
    }
}
