//! The faults and the operator's actions, one after the other.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use duet_client::{Admin, Mode, NodeId, Phase};
use duet_kit::leader;
use nix::sys::signal::Signal;
use rand::{RngExt, SeedableRng, seq::SliceRandom};
use rand_chacha::ChaCha8Rng;
use serde::Serialize;
use tokio::time::sleep;

use super::{
    insist,
    progress::Progress,
    shops::{SHOPS, SURVIVING_SHOP},
    testbed::{NAMESPACES, NODES, STRONG, SURVIVOR, SWITCHED, Testbed},
};

/// The time for which a node is dead, paused or cut off.
const OUTAGE: Duration = Duration::from_secs(4);
/// The longest time between two faults.
const CALM: Duration = Duration::from_secs(15);
/// Each round has these faults, in random order.
const ROUND: [Kind; 8] =
    [Kind::Kill, Kind::Pause, Kind::Partition, Kind::Outage, Kind::Switch, Kind::Switch, Kind::Move, Kind::Snapshot];

#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
enum Kind {
    Kill,
    Pause,
    Partition,
    Outage,
    Switch,
    Move,
    Snapshot,
}

/// A fault that has happened.
#[derive(Serialize)]
pub(super) struct Fault {
    kind: Kind,
    second: u64,
    description: String,
}

pub(super) struct Faults {
    rng: ChaCha8Rng,
    duration: Duration,
    /// The node without replicas.
    spare: u32,
    past: Vec<Fault>,
}

impl Faults {
    pub(super) fn new(seed: u64, duration: Duration) -> Faults {
        Faults { rng: ChaCha8Rng::seed_from_u64(seed), duration, spare: NODES, past: Vec::new() }
    }

    pub(super) fn past(&self) -> &[Fault] {
        &self.past
    }

    /// Causes faults until the time is over, and at least for one round.
    pub(super) async fn run(&mut self, testbed: &mut Testbed, progress: &Progress) -> Result<()> {
        let began = Instant::now();
        loop {
            let mut round = ROUND;
            round.shuffle(&mut self.rng);
            for kind in round {
                let (recovered, ()) =
                    tokio::join!(progress.wait_for_successes(), sleep(CALM.min(self.duration / 30)));
                testbed.check_running()?;
                recovered?;
                if began.elapsed() >= self.duration && self.past.len() >= ROUND.len() {
                    return Ok(());
                }

                let start = began.elapsed();
                let second = start.as_secs();
                let description =
                    self.cause(kind, testbed).await.with_context(|| format!("{kind:?} at {second} s"))?;
                println!("{second:>5} s  {description} ({:.1?})", began.elapsed() - start);
                self.past.push(Fault { kind, second, description });
            }
        }
    }

    /// Causes a fault and ends it. Returns its description.
    async fn cause(&mut self, kind: Kind, testbed: &mut Testbed) -> Result<String> {
        let admin = testbed.client().admin();
        match kind {
            Kind::Kill => {
                let other = self.mortal_replica();
                let node = Some(self.victim(testbed).await?).filter(|node| *node != SURVIVOR).unwrap_or(other);
                testbed.kill(node)?;
                sleep(OUTAGE).await;
                testbed.revive(node)?;
                Ok(format!("killed node {node}"))
            }
            Kind::Pause => {
                let node = self.victim(testbed).await?;
                testbed.signal(node, Signal::SIGSTOP)?;
                sleep(OUTAGE).await;
                testbed.signal(node, Signal::SIGCONT)?;
                Ok(format!("paused node {node}"))
            }
            Kind::Partition => {
                let node = self.victim(testbed).await?;
                testbed.relays().split(&[node]);
                sleep(OUTAGE).await;
                testbed.relays().heal();
                Ok(format!("cut off node {node}"))
            }
            Kind::Outage => {
                testbed.relays().split(&SHOPS);
                sleep(OUTAGE).await;
                for shop in SHOPS.into_iter().filter(|shop| *shop != SURVIVING_SHOP) {
                    testbed.kill(shop)?;
                    testbed.revive(shop)?;
                }
                sleep(OUTAGE).await;
                testbed.relays().heal();
                Ok("cut off the sites, and restarted one".into())
            }
            Kind::Switch => {
                let before = insist("the catalog answers", || admin.namespace(SWITCHED)).await?.mode;
                let mode = if before == Mode::Strong { Mode::Eventual } else { Mode::Strong };
                insist("a switch ends", || advance_switch(&admin, mode)).await?;
                Ok(format!("switched to {mode}"))
            }
            Kind::Move => {
                self.spare = self.mortal_replica();
                let nodes: Vec<_> = (1..=NODES).filter(|node| *node != self.spare).map(NodeId).collect();
                for name in NAMESPACES {
                    insist("a move ends", || advance_move(&admin, name, &nodes)).await?;
                }
                Ok(format!("moved the replicas of node {}", self.spare))
            }
            Kind::Snapshot => {
                testbed.snapshot().await?;
                Ok("saved and verified a snapshot".into())
            }
        }
    }

    /// Returns the leader of the strong namespace in half of the calls, and otherwise any node.
    async fn victim(&mut self, testbed: &Testbed) -> Result<u32> {
        if self.rng.random() {
            return leader(testbed.client(), STRONG).await;
        }
        Ok(self.rng.random_range(1..=NODES))
    }

    /// Returns a node with replicas, other than the survivor.
    fn mortal_replica(&mut self) -> u32 {
        let nodes: Vec<_> = (1..=NODES).filter(|node| ![SURVIVOR, self.spare].contains(node)).collect();
        nodes[self.rng.random_range(0..nodes.len())]
    }
}

/// Starts a switch if necessary. Succeeds once the switch is complete.
async fn advance_switch(admin: &Admin, mode: Mode) -> Result<()> {
    let info = admin.namespace(SWITCHED).await?;
    if info.phase == Phase::Stable {
        if info.mode == mode {
            return Ok(());
        }
        admin.switch_mode(SWITCHED, mode, Vec::new()).await?;
    }
    bail!("the catalog has {info:?}")
}

/// Starts a move if necessary. Succeeds once the move is complete.
async fn advance_move(admin: &Admin, name: &str, nodes: &[NodeId]) -> Result<()> {
    let mut info = admin.namespace(name).await?;
    info.members.sort();
    if info.phase == Phase::Stable {
        if info.members == nodes {
            return Ok(());
        }
        admin.set_members(name, nodes.to_vec()).await?;
    }
    bail!("the catalog has {info:?}")
}
