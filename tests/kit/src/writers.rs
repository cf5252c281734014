//! The load that fills a [`Ledger`].

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use duet_client::{Class, ClientError, Namespace, Stamp};
use duet_proto::{Answer, Error, Outcome, Role};
use duet_transport::Tls;
use tokio::{task::JoinSet, time::sleep};

use crate::{Cluster, Direct, Ledger, Tally};

/// The pause after a refusal.
const PAUSE: Duration = Duration::from_millis(10);

/// Tasks that write new keys and overwrite earlier ones in turns, without a pause. Dropping this ends them at once.
pub struct Writers {
    ledger: Ledger,
    stop: Arc<AtomicBool>,
    tasks: JoinSet<Result<()>>,
}

/// The way of one writer to the cluster.
enum Line {
    /// The library chooses the member, and retries.
    Library(Namespace),
    /// Each write goes once to one member.
    Member { address: String, tls: Tls, namespace: String, direct: Option<Direct> },
}

impl Writers {
    /// Starts `count` writers that use the library.
    #[must_use]
    pub fn start(namespace: &Namespace, ledger: &Ledger, count: usize) -> Writers {
        Writers::on(ledger, (0..count).map(|number| (format!("w{number}"), Line::Library(namespace.clone()))))
    }

    /// Starts `count` writers for each member, which write only through that member.
    ///
    /// # Errors
    /// If the cluster lacks a node.
    pub fn on_members(
        cluster: &mut Cluster,
        nodes: &[u32],
        namespace: &str,
        ledger: &Ledger,
        count: usize,
    ) -> Result<Writers> {
        let tls = cluster.client_tls("writer", Role::Client)?;
        let mut lines = Vec::new();
        for node in nodes {
            let address = cluster.address(*node)?;
            for number in 0..count {
                let line = Line::Member {
                    address: address.clone(),
                    tls: tls.clone(),
                    namespace: namespace.into(),
                    direct: None,
                };
                lines.push((format!("n{node}-w{number}"), line));
            }
        }
        Ok(Writers::on(ledger, lines))
    }

    fn on(ledger: &Ledger, lines: impl IntoIterator<Item = (String, Line)>) -> Writers {
        let mut writers = Writers { ledger: ledger.clone(), stop: Arc::default(), tasks: JoinSet::new() };
        // Writers of the same ledger that start later must use other keys.
        let round = ledger.len();
        for (name, line) in lines {
            writers.tasks.spawn(write(format!("{name}-r{round}"), line, ledger.clone(), writers.stop.clone()));
        }
        writers
    }

    /// Lets each writer complete its current write, and returns the number of writes by outcome.
    ///
    /// # Errors
    /// If a writer got an error that no fault explains.
    pub async fn finish(mut self) -> Result<Tally> {
        self.stop.store(true, Relaxed);
        while let Some(ended) = self.tasks.join_next().await {
            ended??;
        }
        Ok(self.ledger.tally())
    }
}

async fn write(name: String, mut line: Line, ledger: Ledger, stop: Arc<AtomicBool>) -> Result<()> {
    let mut last: BTreeMap<String, Stamp> = BTreeMap::new();
    for number in (0_usize..).take_while(|_| !stop.load(Relaxed)) {
        // Every second write replaces one of this writer's keys. The stride visits all of them.
        let older = last.keys().nth((number * 7) % last.len().max(1)).cloned();
        let key = older.filter(|_| number % 2 == 1).unwrap_or_else(|| format!("{name}-{number:06}"));
        let Some(outcome) = line.put(&ledger, &key, format!("{name}#{number}").into()).await? else {
            sleep(PAUSE).await;
            continue;
        };

        match outcome {
            Ok(stamp) => {
                let before = last.insert(key.clone(), stamp);
                ensure!(
                    before.is_none_or(|before| before < stamp),
                    "{key}: {stamp} was written over the later version {before:?}"
                );
            }
            // The write may still take effect, so this key is not written again.
            Err(error) if error.class() == Class::Unknown => drop(last.remove(&key)),
            Err(error) if error.class() == Class::Retry => sleep(PAUSE).await,
            Err(ClientError::Cluster(Error::DiskFull { .. })) => sleep(PAUSE).await,
            Err(error) => bail!("{key}: {error:?}"),
        }
    }
    Ok(())
}

impl Line {
    /// Writes a value, and notes the outcome in the ledger. Returns `None` if the member cannot be reached.
    async fn put(&mut self, ledger: &Ledger, key: &str, value: Bytes) -> Result<Option<Result<Stamp, ClientError>>> {
        match self {
            Line::Library(namespace) => Ok(Some(ledger.put(namespace, key, value).await)),
            Line::Member { address, tls, namespace, direct } => {
                if direct.is_none() {
                    *direct = Direct::connect(address, tls.clone()).await.ok();
                }
                let Some(connected) = direct else { return Ok(None) };
                let outcome = match connected.put(namespace, key, value.clone()).await {
                    Ok(Ok(Answer { outcome: Outcome::Written(stamp), .. })) => Ok(stamp),
                    Ok(Ok(other)) => bail!("{key}: {other:?}"),
                    Ok(Err(error)) => Err(error),
                    Err(ended) => {
                        *direct = None;
                        Err(Error::OutcomeUnknown { why: ended.to_string() })
                    }
                };
                ledger.note(key, value, outcome.clone().map_err(|error| error.class()));
                Ok(Some(outcome.map_err(ClientError::from)))
            }
        }
    }
}
