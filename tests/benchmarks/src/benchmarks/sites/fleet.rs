//! Hundreds of sites in this process. Each has its own key, grants and connection, and sends the requests of a real site, but
//! stores nothing.

use std::{sync::Arc, time::Duration};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use duet_proto::{
    Action, Class, Condition, Expect, KeyRange, Lifetime, NamespaceName, NodeId, Outcome, Query, Request, Response,
    Test,
    deferred::{Handling, Intent, Mark, MarkId, Replay, ReplayedWrite, Seen, Terms},
    sites::{CopyCursor, Fetch, Grants, Heard, Listen, Series, SiteAnswer, SiteRequest},
    wire,
};
use duet_transport::{Connection, Connector, PrivateKey, Tls, Udp, enrolment::Dialer};
use futures::future::try_join_all;
use tokio::{sync::mpsc, task::JoinSet, time::sleep};

use super::{VALUE_BYTES, machines::Machines};

/// The times of a real site.
const HOLD_MS: u32 = 55_000;
const TIMEOUT_MS: u32 = 15_000;
const RETRY_PAUSE: Duration = Duration::from_millis(250);

pub(super) struct Fleet(Vec<Site>);

struct Site {
    name: String,
    tls: Tls,
    address: String,
}

/// The idle sites. They end with this value.
pub(super) struct Listening(JoinSet<Result<()>>);

impl Listening {
    /// Ends them, and returns the error of one that has ended earlier.
    pub(super) fn end(mut self) -> Result<()> {
        self.0.try_join_next().unwrap_or(Ok(Ok(())))?
    }
}

impl Fleet {
    pub(super) async fn enrol(machines: &Machines, count: usize) -> Result<Fleet> {
        let mut sites = Vec::new();
        for number in 0..count {
            let name = format!("shop-{number}");
            let token = machines.invite(&name).await?;
            let (tls, _) = Dialer::udp().join(&token, &PrivateKey::generate(None)?, None).await?;
            sites.push(Site { name, tls, address: token.signers[number % token.signers.len()].clone() });
        }
        Ok(Fleet(sites))
    }

    pub(super) fn size(&self) -> u64 {
        self.0.len() as u64
    }

    /// Connects all sites, and lets them wait for changes.
    pub(super) async fn listen(&self) -> Result<Listening> {
        let mut listening = JoinSet::new();
        for site in &self.0 {
            let mut line = Line::open(site).await?;
            listening.spawn(async move {
                loop {
                    line.listen(HOLD_MS).await?;
                }
            });
        }
        Ok(Listening(listening))
    }

    /// Lets all sites connect at once, replay some puts, and fetch them.
    pub(super) async fn bring_backlogs(&self, writes: u64) -> Result<()> {
        let bring = async |site: &Site| Line::open(site).await?.replay(&site.name, writes).await;
        try_join_all(self.0.iter().map(bring)).await.map(drop)
    }
}

struct Line {
    connection: Connection,
    answers: mpsc::Receiver<Bytes>,
    grants: Grants,
    cursors: Vec<(NamespaceName, CopyCursor)>,
}

impl Line {
    /// Connects a site, and learns its grants and the present positions.
    async fn open(site: &Site) -> Result<Line> {
        let connector = Connector::new(site.tls.clone(), Arc::new(Udp));
        let mut attempts = 0..20;
        let connection = loop {
            match connector.connect(&site.address, None).await {
                Err(_) if attempts.next().is_some() => sleep(RETRY_PAUSE).await,
                connected => break connected?,
            }
        };
        let answers = connection.incoming().context("no answers")?;
        let mut line = Line { connection, answers, grants: Grants::default(), cursors: Vec::new() };
        while line.cursors.is_empty() {
            line.listen(0).await?;
        }
        Ok(line)
    }

    async fn ask(&mut self, request: &Request) -> Result<Response> {
        loop {
            self.connection.send(wire::encode_request(1, TIMEOUT_MS, request))?;
            match wire::decode_response(&self.answers.recv().await.context("the connection has ended")?)?.1 {
                Response::Error(error) if matches!(error.class(), Class::Retry | Class::Unknown) => {
                    sleep(RETRY_PAUSE).await
                }
                Response::Error(error) => bail!(error),
                response => return Ok(response),
            }
        }
    }

    async fn ask_as_site(&mut self, request: SiteRequest) -> Result<SiteAnswer> {
        match self.ask(&Request::Query(Query::Site(request.into()))).await? {
            Response::Site(answer) => Ok(*answer),
            other => bail!("the answer is {other:?}"),
        }
    }

    async fn listen(&mut self, hold_ms: u32) -> Result<()> {
        let listen =
            Listen { grants: self.grants.digest(), cursors: self.cursors.clone(), hold_ms, ..Listen::default() };
        let SiteAnswer::Heard(Heard { grants, cursors, .. }) = self.ask_as_site(SiteRequest::Listen(listen)).await?
        else {
            bail!("the answer to a listener is another one");
        };
        self.grants = grants.unwrap_or(self.grants.clone());
        for at in 0..self.grants.namespaces.len() {
            match cursors.get(at) {
                Some(Some(later)) => self.cursors[at].1 = later.clone(),
                _ => self.fetch(at).await?,
            }
        }
        Ok(())
    }

    /// Fetches the changes of one of the granted namespaces.
    async fn fetch(&mut self, at: usize) -> Result<()> {
        let (namespace, keys) = self.grants.namespaces[at].clone();
        let since = self.cursors.get(at).map(|(_, cursor)| cursor.clone());
        let fetch = Fetch {
            namespace: namespace.clone(),
            ranges: keys.read,
            since,
            spans: Vec::new(),
            site: NodeId(0),
            series: Vec::new(),
        };
        let SiteAnswer::Fetched(page) = self.ask_as_site(SiteRequest::Fetch(fetch)).await? else { bail!("no page") };
        self.cursors.splice(at..self.cursors.len().min(at + 1), [(namespace, page.cursor)]);
        Ok(())
    }

    /// Replays puts of new keys into the first namespace.
    async fn replay(&mut self, site: &str, count: u64) -> Result<()> {
        let series = Series(1);
        let write = |at| {
            let key = Bytes::from(format!("{site}/{at}"));
            let unchanged = Some(Condition { range: KeyRange::key(key.clone()), test: Test::State(Expect::Absent) });
            let terms = Terms { seen: vec![Seen { unchanged, ..Seen::default() }], ..Terms::default() };
            let put = Action::Put { key, value: vec![0; VALUE_BYTES].into(), lifetime: Lifetime::Unlimited };
            ReplayedWrite {
                number: series.base() + at,
                intent: Intent { changes: vec![put], ..Intent::default() },
                handling: Handling::Checked { terms, otherwise: Vec::new() },
                ..ReplayedWrite::default()
            }
        };
        let (name, cursor) = self.cursors[0].clone();
        let mark = MarkId::of_series(NodeId(0), series);
        let replay =
            Replay { node: NodeId(0), mark, era: cursor.era, after: 0, writes: (1..=count).map(write).collect() };
        let Response::Data(answer) = self.ask(&Request::Data(replay.into_request(name, cursor.namespace))).await?
        else {
            bail!("no mark")
        };
        let Outcome::Value(found) = answer.outcome else { bail!("no mark") };
        let mark = Mark::of(found.as_ref().map(|(_, value)| value))?;
        ensure!(mark.number == series.base() + count && mark.refused.is_empty(), "the mark of {site} is {mark:?}");
        self.fetch(0).await
    }
}
