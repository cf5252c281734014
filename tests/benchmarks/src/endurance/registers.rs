//! Clients of all protocols contest one strong key. When its history is full, the checker judges it, and a new key follows.
//!
//! A late write can only change its own key, so each history can be judged alone.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Result, ensure};
use duet_client::{Consistency, KeyRange, Namespace, NodeId};
use duet_kit::checker::{Expected, Step};
use futures::future::join_all;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::{
    CLIENTS,
    history::{History, KEY},
    insist,
    progress::{Activity, Progress},
    testbed::{STRONG, Testbed},
    way::{Found, VALUES, Way},
};

const PREFIX: &str = "registers/";
/// The time between two requests of a client. All clients begin together, so their requests overlap.
const PERIOD: Duration = Duration::from_millis(60);

pub(super) struct Registers {
    namespace: Namespace,
    contenders: Vec<Contender>,
    progress: Arc<Progress>,
    /// The file for a history that is not linearizable.
    violation: PathBuf,
}

impl Registers {
    pub(super) fn new(testbed: &Testbed, progress: &Arc<Progress>, folder: &Path) -> Result<Registers> {
        let mut contenders = Vec::new();
        for (id, way) in testbed.ways(STRONG, &CLIENTS)?.into_iter().enumerate() {
            let activity = progress.activity(format!("{way}: registers"));
            contenders.push(Contender { id, way, activity, rng: ChaCha8Rng::seed_from_u64(id as u64) });
        }
        Ok(Registers {
            namespace: testbed.session(STRONG)?,
            contenders,
            progress: progress.clone(),
            violation: folder.join("violation.txt"),
        })
    }

    pub(super) async fn run(mut self) -> Result<()> {
        let mut judged = 0;
        while self.progress.is_loading() {
            let key = format!("{PREFIX}{judged:09}");
            let history = History::new();
            join_all(self.contenders.iter_mut().map(|contender| contender.contest(&key, &history))).await;
            record_read(&self.namespace, &key, &history).await?;

            let accepted = history.is_linearizable(&self.violation).await?;
            ensure!(accepted, "the history of {key} is not linearizable; see violation.txt");
            judged += 1;

            // This delete may arrive late, so its range must not contain the next key.
            let judged_keys = KeyRange { start: PREFIX.into(), end: Some(format!("{key}\0").into()) };
            insist("judged keys are deleted", || self.namespace.delete_range(judged_keys.clone())).await?;
        }

        println!("The checker has accepted {judged} histories.");
        join_all(self.contenders.iter().map(|contender| contender.activity.finish())).await;
        Ok(())
    }
}

/// Shows that the checker can fail: it must reject a local read on a node that has missed a write.
pub(super) async fn control(testbed: &Testbed, folder: &Path) -> Result<()> {
    const CONTROL: &str = "control";
    const CUT_OFF: u32 = 3;
    let namespace = testbed.session(STRONG)?;
    let local = namespace.consistency(Consistency::Local).on(NodeId(CUT_OFF));
    let history = History::new();
    let file = folder.join("control.txt");

    record_put(&namespace, CONTROL, 1, &history).await?;
    insist("the first value reaches the node", || async {
        ensure!(local.get(CONTROL).await?.is_some(), "the key is absent");
        Ok(())
    })
    .await?;

    testbed.relays().split(&[CUT_OFF]);
    record_put(&namespace, CONTROL, 2, &history).await?;
    record_read(&namespace, CONTROL, &history).await?;
    ensure!(history.is_linearizable(&file).await?, "the control is not linearizable before its local read");

    record_read(&local, CONTROL, &history).await?;
    testbed.relays().heal();
    ensure!(!history.is_linearizable(&file).await?, "the checker has accepted a local read of a cut-off node");
    println!("The checker has rejected the control with a local read, as it must.");
    Ok(())
}

struct Contender {
    id: usize,
    way: Way,
    activity: Activity,
    rng: ChaCha8Rng,
}

impl Contender {
    async fn contest(&mut self, key: &str, history: &History) {
        // No two writes have the same value, so a comparison of versions is also one of values.
        let mut value = self.id as u64;
        while self.activity.next_step(PERIOD).await && !history.is_full() {
            value += CLIENTS.len() as u64;
            if self.rng.random_ratio(1, 4) {
                self.write(key, None, value, history).await;
            } else if let Some(found) = self.read(key, history).await
                && self.rng.random_ratio(1, 3)
            {
                self.write(key, Some(found), value, history).await;
            }
        }
    }

    async fn read(&mut self, key: &str, history: &History) -> Option<Found> {
        let called = history.now();
        let found = self.activity.count(self.way.get(key).await).ok()?;
        history.answered(self.id, called, Step::read(KEY, found.as_ref().map(|found| found.number)));
        found
    }

    async fn write(&mut self, key: &str, expected: Option<Found>, value: u64, history: &History) {
        let called = history.now();
        let outcome = match &expected {
            Some(found) => self.way.swap(key, found, value).await,
            None => self.way.put(key, value).await.map(|()| true),
        };

        let step = |held| match &expected {
            Some(found) => Step::compare_and_set(KEY, Expected::Value(found.number), Some(value), held),
            None => Step::write(KEY, Some(value)),
        };
        match self.activity.count(outcome) {
            Ok(held) => history.answered(self.id, called, step(Some(held))),
            Err(failure) if failure.unknown => history.unknown(self.id, called, step(None)),
            // A refused write is not in the history, so a read of its value is a violation.
            Err(_) => {}
        }
    }
}

async fn record_put(namespace: &Namespace, key: &str, number: u64, history: &History) -> Result<()> {
    let called = history.now();
    insist("a put is acknowledged", || namespace.put(key.to_owned(), VALUES.bytes(number))).await?;
    history.answered(CLIENTS.len(), called, Step::write(KEY, Some(number)));
    Ok(())
}

async fn record_read(namespace: &Namespace, key: &str, history: &History) -> Result<()> {
    let called = history.now();
    let found = insist("a read is answered", || namespace.get(key.to_owned())).await?;
    let value = found.map(|found| VALUES.number(&found.value));
    history.answered(CLIENTS.len(), called, Step::read(KEY, value));
    Ok(())
}
