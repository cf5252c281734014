//! Operators who switch namespaces back and forth. They also abort and change switches, and record
//! the reports of the catalog.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use duet_client::{Admin, ClientError, SwitchInfo};
use duet_proto::{Class, Error, Mode, NodeId, Phase, Role};
use rand::{RngExt, SeedableRng, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};

use super::{Feature, ProductPlan, plain::SwitchedSpace};
use crate::sim::World;

/// The timeout of a request.
const PATIENCE: Duration = Duration::from_millis(1500);
/// The time between two looks at a switch.
const LOOK: Duration = Duration::from_millis(60);
/// The number of the first operator's client. The last check uses it, too.
const FIRST: u32 = 200;
const LAST: u32 = 199;

/// The results of the switches in a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Switches {
    /// The number of completed switches.
    pub(super) completed: usize,
    /// The number of completed switches that left out a member.
    pub(super) apart: usize,
}

/// The running operators.
pub(super) struct Switching {
    stop: Arc<AtomicBool>,
    spaces: Vec<Arc<SwitchedSpace>>,
    operators: Vec<JoinHandle<Result<(), String>>>,
}

/// Starts an operator for each namespace.
pub(super) async fn start(
    world: &mut World,
    plan: &ProductPlan,
    spaces: &[Arc<SwitchedSpace>],
) -> Result<Switching, String> {
    let stop = Arc::new(AtomicBool::new(false));
    let mut operators = Vec::new();
    for (number, space) in (FIRST..).zip(spaces).filter(|_| plan.has(Feature::Switches)) {
        let client = world.client(number, Role::Admin).await?;
        let operator = Operator {
            admin: client.admin().timeout(PATIENCE),
            space: space.clone(),
            rng: ChaCha8Rng::seed_from_u64(plan.base.seed.wrapping_mul(1000) + u64::from(number)),
            pause_ms: plan.pause_ms,
            without_percent: plan.without_percent,
            aborts_percent: plan.aborts_percent,
        };
        operators.push(tokio::spawn(operator.work(stop.clone())));
    }
    Ok(Switching { stop, spaces: spaces.to_vec(), operators })
}

impl Switching {
    /// Lets each operator complete its current request. Switches that are in progress continue.
    pub(super) async fn finish(self) -> Result<(), String> {
        self.stop.store(true, Ordering::Relaxed);
        for (operator, space) in self.operators.into_iter().zip(&self.spaces) {
            let ended = operator.await.map_err(|error| format!("an operator ended badly: {error}"))?;
            ended.map_err(|what| format!("{}: {what}", space.name))?;
        }
        Ok(())
    }
}

struct Operator {
    admin: Admin,
    space: Arc<SwitchedSpace>,
    rng: ChaCha8Rng,
    pause_ms: u64,
    without_percent: u32,
    aborts_percent: u32,
}

impl Operator {
    async fn work(mut self, stop: Arc<AtomicBool>) -> Result<(), String> {
        while !stop.load(Ordering::Relaxed) {
            let pause = self.rng.random_range(0..self.pause_ms);
            sleep(Duration::from_millis(pause)).await;
            let Some(info) = self.look().await? else { continue };
            if info.progress.is_none() {
                self.ask(&info).await?;
            }
            self.attend(&stop).await?;
        }
        Ok(())
    }

    /// Requests the other mode.
    async fn ask(&mut self, info: &SwitchInfo) -> Result<(), String> {
        let to = other(info.namespace.mode);
        let without = if to == Mode::Strong { self.without() } else { Vec::new() };
        self.space.exclude(info.namespace.epoch, &without);
        let asked = self.admin.switch_mode(&self.space.name, to, without).await;
        tolerate(asked.map(drop))
    }

    fn without(&mut self) -> Vec<NodeId> {
        let due = self.rng.random_range(0..100) < self.without_percent;
        let one = self.space.members().choose(&mut self.rng).copied();
        one.into_iter().filter(|_| due).collect()
    }

    /// Follows a switch until its end, and sometimes aborts or changes it.
    async fn attend(&mut self, stop: &AtomicBool) -> Result<(), String> {
        let abort = self.rng.random_range(0..100) < self.aborts_percent;
        let mut patience = self.rng.random_range(0..40);
        while !stop.load(Ordering::Relaxed) {
            if abort && patience < 20 {
                let aborted = self.admin.abort_switch(&self.space.name).await;
                return tolerate(aborted.map(drop));
            }
            match self.look().await? {
                Some(info) if info.progress.is_none() => return Ok(()),
                Some(info) if patience == 0 => {
                    // The switch takes long, so the operator excludes other members, or none.
                    patience = self.rng.random_range(10..60);
                    if info.namespace.mode == Mode::Eventual {
                        let without = self.without();
                        self.space.exclude(info.namespace.epoch, &without);
                        let asked = self.admin.switch_mode(&self.space.name, Mode::Strong, without).await;
                        tolerate(asked.map(drop))?;
                    }
                }
                _ => {}
            }
            patience -= 1;
            sleep(LOOK).await;
        }
        Ok(())
    }

    async fn look(&self) -> Result<Option<SwitchInfo>, String> {
        match self.admin.switch(&self.space.name).await {
            Ok(info) => {
                self.space.learn(&info)?;
                Ok(Some(info))
            }
            Err(error) => tolerate(Err(error)).map(|()| None),
        }
    }
}

/// Accepts errors that a fault explains: requests to try again, and unknown outcomes. The state may
/// also have changed since the operator looked.
fn tolerate(asked: Result<(), ClientError>) -> Result<(), String> {
    match asked {
        Err(ClientError::Cluster(Error::InvalidRequest { why }))
            if ["is not being switched", "member"].iter().any(|changed| why.contains(changed)) =>
        {
            Ok(())
        }
        Err(error) if !matches!(error.class(), Class::Retry | Class::Unknown) => Err(format!("{error:?}")),
        _ => Ok(()),
    }
}

fn other(mode: Mode) -> Mode {
    match mode {
        Mode::Eventual => Mode::Strong,
        Mode::Strong => Mode::Eventual,
    }
}

/// Waits until no switch and no change of members is in progress.
pub(super) async fn wait_for_switches(
    world: &mut World,
    space: &SwitchedSpace,
    within: Duration,
) -> Result<(), String> {
    let deadline = Instant::now() + within;
    let admin = admin(world, deadline).await?;
    until(&admin, space, deadline, |info| info.progress.is_none() && info.namespace.phase == Phase::Stable)
        .await
        .map(drop)
}

/// Switches a namespace to the other mode and back. Without faults, each switch must end in time.
/// Late writes are merged before each of them.
pub(super) async fn there_and_back(
    world: &mut World,
    space: &SwitchedSpace,
    within: Duration,
    switches: &mut Switches,
) -> Result<(), String> {
    let admin = admin(world, Instant::now() + within).await?;
    for _ in 0..2 {
        let (epoch, mode) = space.now();
        until(&admin, space, Instant::now() + within, |info| info.owed.is_empty()).await?;
        let deadline = Instant::now() + within;
        while let Err(error) = admin.switch_mode(&space.name, other(mode), Vec::new()).await {
            if Instant::now() >= deadline {
                return Err(format!("{}: a switch without an obstacle failed: {error}", space.name));
            }
            sleep(LOOK).await;
        }
        let over = |info: &SwitchInfo| info.namespace.epoch > epoch && info.progress.is_none();
        until(&admin, space, deadline, over).await?;
    }
    if space.now().1 == Mode::Strong {
        until(&admin, space, Instant::now() + within, |info| info.owed.is_empty()).await?;
    }
    let epochs = space.epochs();
    switches.completed += epochs.ended.len();
    switches.apart += epochs.ended.values().filter(|ended| !ended.apart.is_empty()).count();
    Ok(())
}

async fn admin(world: &mut World, deadline: Instant) -> Result<Admin, String> {
    loop {
        match world.client(LAST, Role::Admin).await {
            Ok(client) => return Ok(client.admin().timeout(PATIENCE)),
            Err(error) if Instant::now() >= deadline => return Err(format!("after everything healed: {error}")),
            Err(_) => sleep(Duration::from_millis(100)).await,
        }
    }
}

async fn until(
    admin: &Admin,
    space: &SwitchedSpace,
    deadline: Instant,
    holds: impl Fn(&SwitchInfo) -> bool,
) -> Result<SwitchInfo, String> {
    loop {
        let told = admin.switch(&space.name).await;
        if let Ok(info) = &told {
            space.learn(info)?;
            if holds(info) {
                return Ok(info.clone());
            }
        }
        if Instant::now() >= deadline {
            return Err(format!("{} does not arrive in time: {told:?}", space.name));
        }
        sleep(LOOK).await;
    }
}
