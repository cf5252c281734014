//! The simulation of the whole product. Each seed draws some [features](Feature), whose clients and operators then share
//! the same namespaces, under the same faults.
//!
//! ```text
//!   set up ─► clients, operators and faults ─► heal ─► replace a disk ─► judge ─► back up ─► restore ─► compare
//! ```
//!
//! Each kind of client has its own prefix of keys. Keys with one writer are judged by the [`model`]. Shared keys have
//! rules for concurrent writes: the chronicle for plain values, and the ledger for typed ones.

mod audit;
mod etcd;
mod expiring;
mod features;
mod files;
mod freshness;
mod locks;
mod members;
mod model;
mod past;
mod plain;
mod plan;
mod refusals;
mod resuming;
mod reused;
mod rivals;
mod settling;
mod switches;
mod teams;
mod timestamps;
mod transactions;
mod typed;
mod upgrading;
mod watchers;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use duet_client::{Client, KeyRange, Namespace, Retention};
use duet_proto::{Mode, Role, portion::Shrunk};
use duet_typed::ledger::SHORT_MS;
use futures::{
    TryStreamExt,
    future::{OptionFuture, join_all},
};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};

use self::{
    audit::Auditor,
    etcd::EtcdClient,
    files::{Backup, Import},
    locks::Lockers,
    model::Model,
    plain::SwitchedSpace,
    refusals::Refusals,
    rivals::Rivals,
    switches::Switches,
    transactions::Transactors,
    watchers::Watcher,
};
pub use self::{
    features::{Events, Feature},
    plan::ProductPlan,
};
use super::{
    Bug, Fault, Finding, Plan, RECOVERY, World, fingerprint,
    lone_start::LoneStart,
    simulate, text, until,
    ways::{Promises, Ways, Workload},
};

/// The longest duration of a switch after all faults have healed, in simulated time.
const PROMPT: Duration = Duration::from_secs(20);
/// The number of the administrator's client.
const ADMIN: u32 = 100;
/// The numbers of the clients that take timestamps.
const TAKERS: [u32; 2] = [110, 111];

/// Runs one seed. Returns its events, and a number that depends on every packet and every answer.
///
/// # Errors
/// The first violation.
pub fn run_product(plan: &ProductPlan, planted: Option<Bug>) -> Result<(Events, u64), Finding> {
    let _shrunk = plan.has(Feature::SmallPortions).then(|| Shrunk::by(plan.base.seed));
    let run =
        async { Box::pin(drive(plan, planted)).await.map_err(|what| format!("{what}\nwith {:?}", plan.features)) };
    simulate(plan.base.seed, run)
}

async fn drive(plan: &ProductPlan, planted: Option<Bug>) -> Result<(Events, u64), String> {
    let mut world = World::start(&plan.base, planted).await?;
    (1..).zip(&plan.drift_ppm).for_each(|(node, ppm)| world.drift(node, *ppm));
    let spaces = plain::create(&mut world, plan).await?;
    let operator = world.client(ADMIN, Role::Admin).await?;
    let mut run = Run {
        rng: ChaCha8Rng::seed_from_u64(plan.base.seed ^ 0x9e0d),
        models: spaces.iter().map(|_| Model::default()).collect(),
        clients: Clients::default(),
        events: Events::default(),
        plan,
        world,
        spaces,
        operator,
    };
    run.set_up().await?;
    run.work().await?;
    run.settle().await?;
    run.judge().await?;
    run.finish().await
}

/// One run, between its steps.
struct Run<'a> {
    plan: &'a ProductPlan,
    world: World,
    rng: ChaCha8Rng,
    spaces: Vec<Arc<SwitchedSpace>>,
    /// The model of each namespace.
    models: Vec<Model>,
    operator: Client,
    clients: Clients,
    events: Events,
}

/// The clients that are running, or have results to be judged.
#[derive(Default)]
struct Clients {
    stop: Arc<AtomicBool>,
    /// The number of resumed watches that could not continue after their revision.
    read_again: Arc<AtomicUsize>,
    /// Each returns the number of its feature's events.
    tasks: Vec<(Feature, JoinHandle<Result<usize, String>>)>,
    typed: Vec<typed::Clients>,
    lockers: Vec<Lockers>,
    watchers: Vec<Watcher>,
    etcd: Vec<EtcdClient>,
    imports: Vec<Import>,
    teams: Option<teams::Teams>,
    transactors: Option<Transactors>,
    follower: Option<reused::Follower>,
    auditors: Vec<Auditor>,
    rivals: Vec<Arc<Rivals>>,
    ways: Vec<Workload>,
}

/// The part of a run that a simple client needs.
struct Task {
    rng: ChaCha8Rng,
    stop: Arc<AtomicBool>,
    model: Model,
    refusals: Refusals,
    lone_start: LoneStart,
    keys: u32,
}

impl Task {
    /// Waits for a random time, and returns whether the client shall continue.
    async fn pause(&mut self, longest_ms: u64) -> bool {
        sleep(Duration::from_millis(self.rng.random_range(1..longest_ms))).await;
        !self.stop.load(Ordering::Relaxed)
    }

    /// Returns a handle that only a random member answers, even if it is cut off from the others.
    fn on_any_member(&mut self, namespace: &Namespace, space: &SwitchedSpace) -> Namespace {
        let members = space.members();
        namespace.on(members[self.rng.random_range(0..members.len())])
    }

    fn new_key(&mut self, prefix: &str) -> String {
        self.keys += 1;
        format!("{prefix}/{}", self.keys)
    }
}

impl Run<'_> {
    fn task(&mut self, space: usize) -> Task {
        let (rng, stop) = (ChaCha8Rng::from_rng(&mut self.rng), self.clients.stop.clone());
        Task {
            rng,
            stop,
            model: self.models[space].clone(),
            refusals: Refusals::of(self.plan, space),
            lone_start: self.world.lone_start.clone(),
            keys: 0,
        }
    }

    fn spawn(&mut self, feature: Feature, work: impl Future<Output = Result<usize, String>> + Send + 'static) {
        self.clients.tasks.push((feature, tokio::spawn(work)));
    }

    /// Gives the namespaces their settings, and starts the clients of each feature.
    async fn set_up(&mut self) -> Result<(), String> {
        let plan = self.plan;
        if plan.has(Feature::Placement) {
            let work =
                members::direct_driver(self.operator.admin(), self.spaces.clone(), plan.base.nodes, self.task(0));
            self.spawn(Feature::Placement, work);
        } else {
            until(async || self.operator.admin().hold_balance(true).await.map_err(text)).await?;
        }
        if plan.has(Feature::Rights) || plan.has(Feature::Quotas) {
            self.clients.teams = Some(teams::Teams::set_up(self).await?);
        }
        let mut numbers = plan.client_numbers().step_by(20);
        for ((at, space), first) in self.spaces.clone().iter().enumerate().zip(&mut numbers) {
            self.start_readers(at, space, first).await?;
            self.start_writers(at, space, first + 5).await?;
        }
        if let Some(first) = numbers.next() {
            self.clients.follower = Some(reused::Follower::start(self, first).await?);
        }
        if plan.has(Feature::Transactions) {
            self.clients.transactors = Some(Transactors::start(self).await?);
        }
        if plan.has(Feature::Timestamps) {
            let mut takers = Vec::new();
            for number in TAKERS {
                takers.push((self.world.client(number, Role::Client).await?, self.task(0)));
            }
            self.spawn(Feature::Timestamps, timestamps::take(takers, self.world.clock()));
        }
        Ok(())
    }

    /// Starts the clients that follow the changes of a namespace. They have up to five numbers from `first` on.
    async fn start_readers(&mut self, at: usize, space: &Arc<SwitchedSpace>, first: u32) -> Result<(), String> {
        let (plan, admin) = (self.plan, self.operator.admin());
        let kept = self.rng.random_range(2..if plan.has(Feature::History) { 200 } else { 2000 });
        if plan.has(Feature::History) || plan.has(Feature::ResumedWatches) || plan.has(Feature::WaysIn) {
            until(async || admin.set_history(&space.name, Some(Retention::Revisions(kept))).await.map_err(text))
                .await?;
        }
        if plan.has(Feature::WaysIn) {
            let ways = Ways::open(&mut self.world, first + 4, &space.name).await?;
            let promises = Promises {
                stays_strong: plan.stays(at, Mode::Strong),
                serves_all: Refusals::of(plan, at).is_empty(),
            };
            self.clients.ways.push(Workload::start(ways, promises, &mut self.rng, &self.clients.stop));
        }
        if plan.has(Feature::History) {
            let work = past::read(self.open(first, space).await?, kept, self.task(at));
            self.spawn(Feature::History, work);
        }
        if plan.has(Feature::Watches) {
            let namespace = self.open(first + 1, space).await?;
            self.clients.watchers.push(Watcher::start(namespace, plan.keys, space.leavers.clone()).await?);
        }
        if plan.has(Feature::ResumedWatches) {
            let namespace = self.open(first + 2, space).await?.session(false);
            let (write, resume) = (self.task(at), self.task(at));
            self.spawn(Feature::ResumedWatches, resuming::write(namespace.clone(), write));
            self.spawn(Feature::ResumedWatches, resuming::resume(namespace, resume, self.clients.read_again.clone()));
        }
        if plan.has(Feature::Freshness) {
            let (namespace, tasks) = (self.open(first + 3, space).await?, [(); 3].map(|()| self.task(at)));
            self.spawn(
                Feature::Freshness,
                freshness::work(namespace, space.clone(), tasks, freshness::Exceptions::of(plan)),
            );
        }
        if plan.has(Feature::Plain) && plan.stays(at, Mode::Eventual) && !plan.moves_members() {
            self.clients.auditors.push(Auditor::start(self.world.disks(), space.clone()));
        }
        Ok(())
    }

    /// Starts the clients and operators that change a namespace. They have up to fifteen numbers from `first` on.
    async fn start_writers(&mut self, at: usize, space: &Arc<SwitchedSpace>, first: u32) -> Result<(), String> {
        let plan = self.plan;
        if plan.has(Feature::Lifetimes) {
            let (namespace, task, timed) = (self.open(first, space).await?, self.task(at), self.task(at));
            self.spawn(Feature::Lifetimes, expiring::with_lifetimes(namespace.clone(), task));
            self.spawn(Feature::Lifetimes, expiring::to_their_ends(namespace, timed, expiring::Precision::of(plan)));
        }
        if plan.has(Feature::Leases) {
            let work = expiring::with_leases(self.open(first + 1, space).await?, self.task(at));
            self.spawn(Feature::Leases, work);
        }
        if plan.has(Feature::Etcd) {
            let name = self.open(first + 2, space).await?.name().clone();
            let client = EtcdClient::new(self.world.etcd(), name, &format!("client-{}", first + 2));
            let is_ordered = plan.wrong_clocks() == 0 && !plan.has_late_writes();
            let work = client.clone().write(self.task(at), is_ordered);
            self.spawn(Feature::Etcd, work);
            if plan.is_calm() && !plan.has_late_writes() || plan.stays(at, Mode::Strong) {
                let work = client.clone().read_after_events(self.task(at));
                self.spawn(Feature::Etcd, work);
            }
            self.clients.etcd.push(client);
        }
        if plan.has(Feature::Members) {
            let work = members::change(self.operator.admin(), space.clone(), plan.base.nodes, self.task(at));
            self.spawn(Feature::Members, work);
        }
        if plan.has(Feature::Imports) {
            self.clients.imports.push(Import::new(self.operator.clone(), space.name.clone())?);
        }
        if plan.has(Feature::Locks) {
            let mut lockers = Lockers::new(plan);
            for number in first + 3..first + 6 {
                lockers.start(self.open(number, space).await?, self.task(at));
            }
            self.clients.lockers.push(lockers);
        }
        if plan.has(Feature::Typed) {
            let stop = self.clients.stop.clone();
            let clients = typed::Clients::start(self, first + 6, space, &stop).await?;
            self.clients.typed.push(clients);
        }
        if plan.has(Feature::Conflicts) || plan.has(Feature::RepeatedAdditions) {
            let rivals = Rivals::new(&self.open(first + 14, space).await?, space.clone());
            let (putting, adding) = (rivals.clone().put(self.task(at)), rivals.clone().add(self.task(at)));
            if plan.has(Feature::Conflicts) {
                self.spawn(Feature::Conflicts, putting);
            }
            if plan.has(Feature::RepeatedAdditions) {
                self.spawn(Feature::RepeatedAdditions, adding);
            }
            self.clients.rivals.push(rivals);
        }
        Ok(())
    }

    /// Returns a namespace for a new client that has the rights to all keys.
    async fn open(&mut self, number: u32, space: &SwitchedSpace) -> Result<Namespace, String> {
        self.world.client(number, Role::Client).await?.namespace(&space.name).map_err(text)
    }

    /// Lets clients and operators work while the faults last, and heals the cluster.
    async fn work(&mut self) -> Result<(), String> {
        let plan = self.plan;
        let writing = plain::start(&mut self.world, plan, &self.spaces).await?;
        let switching = switches::start(&mut self.world, plan, &self.spaces).await?;
        let tasks = Vec::from_iter((0..self.clients.imports.len()).map(|at| self.task(at)));
        let saver = plan.has(Feature::Restore).then(|| self.task(0));
        let Clients { imports, stop, .. } = &self.clients;
        let (world, operator, rng) = (&mut self.world, &self.operator, &mut self.rng);
        let faults = async {
            let survived = match plan.upgrade {
                true => upgrading::roll(world, &plan.base, operator, rng).await,
                false => world.run_faults(&plan.base).await,
            };
            stop.store(true, Ordering::Relaxed);
            survived?;
            switching.finish().await?;
            writing.finish().await?;
            world.heal().await?;
            world.set_clocks(0);
            Ok::<_, String>(())
        };
        let importing = join_all(imports.iter().zip(tasks).map(|(import, task)| import.repeat(task)));
        let first = &self.spaces[0].name;
        let saving = OptionFuture::from(saver.map(|task| files::back_up_meanwhile(operator, first, task)));
        let (healed, imported, saves) = futures::join!(faults, importing, saving);
        healed?;
        self.events.add(Feature::Imports, imported.iter().sum());
        let complete = self.clients.imports.drain(..).zip(imported).filter(|(_, imported)| *imported > 0);
        self.clients.imports = complete.map(|(import, _)| import).collect();
        for (_, fault) in &plan.base.faults {
            let feature = match fault {
                Fault::WrongClocks { .. } | Fault::WrongStart { .. } => Feature::WrongClocks,
                Fault::Stop { .. } => Feature::CleanStops,
                _ => Feature::Faults,
            };
            self.events.add(feature, 1);
        }
        self.events.add(Feature::SmallPortions, plan.has(Feature::SmallPortions).into());
        for lockers in self.clients.lockers.drain(..) {
            self.events.add(Feature::Locks, lockers.finish()?);
        }
        for (feature, task) in self.clients.tasks.drain(..) {
            self.events.add(feature, task.await.map_err(|error| format!("a client ended badly: {error}"))??);
        }
        for clients in &mut self.clients.typed {
            clients.stop().await?;
        }
        let saves = saves.transpose()?.unwrap_or_default().judge(&self.models[0])?;
        self.events.others.insert("judged backups under load", saves);
        self.events.others.insert("watches that read again", self.clients.read_again.load(Ordering::Relaxed));
        Ok(())
    }

    /// Waits until all work of the cluster is done, and replaces a disk.
    async fn settle(&mut self) -> Result<(), String> {
        let mut switches = Switches::default();
        if self.plan.has(Feature::Placement) {
            self.events
                .add(Feature::Placement, members::let_driver_finish(&self.world, &self.operator.admin()).await?);
        }
        for space in &self.spaces {
            switches::wait_for_switches(&mut self.world, space, RECOVERY).await?;
            if self.plan.has(Feature::Switches) {
                // Without faults, each switch must be in time.
                switches::there_and_back(&mut self.world, space, PROMPT, &mut switches).await?;
            }
        }
        self.events.add(Feature::Switches, switches.completed);
        self.events.add(Feature::Exclusions, switches.apart);
        if !self.clients.typed.is_empty() {
            sleep(Duration::from_millis(2 * SHORT_MS)).await;
        }
        for auditor in self.clients.auditors.drain(..) {
            auditor.finish().await?;
        }
        self.agree().await?;
        let replicas = self.world.statuses().await.into_values().flatten();
        let counters = Vec::from_iter(replicas.filter_map(|status| Some(status.eventual?.counters)));
        self.events.others.extend([
            ("anti-entropy sessions", counters.iter().map(|of| of.sessions as usize).sum()),
            ("forgotten tombstones", counters.iter().map(|of| of.forgotten as usize).sum()),
        ]);
        if self.plan.has(Feature::NewDisk) {
            members::replace_disk(&mut self.world, &self.operator.admin(), &self.spaces, &mut self.rng).await?;
            self.events.add(Feature::NewDisk, 1);
            self.agree().await?;
        }
        Ok(())
    }

    async fn agree(&mut self) -> Result<(), String> {
        for space in &self.spaces {
            switches::wait_for_switches(&mut self.world, space, RECOVERY).await?;
            settling::settle(&self.world, space, Instant::now() + RECOVERY).await?;
        }
        self.world.agree(Instant::now() + RECOVERY).await
    }

    /// Compares the data and all answers with the rules.
    async fn judge(&mut self) -> Result<(), String> {
        for (at, (space, model)) in self.spaces.iter().zip(&self.models).enumerate() {
            settling::judge(&mut self.world, self.plan, space).await?;
            self.events.add(Feature::Plain, space.chronicle().journal().acknowledged());
            let namespace = self.operator.namespace(&space.name).map_err(text)?;
            until(async || model.judge(&namespace).await).await?;
            if let Some(client) = self.clients.etcd.get(at).filter(|_| self.plan.has(Feature::History)) {
                let entries = async || namespace.scan(KeyRange::all()).try_collect::<Vec<_>>().await.map_err(text);
                until(async || client.lists(&entries().await?).await).await?;
            }
        }
        if let Some(transactors) = self.clients.transactors.take() {
            let written = transactors.judge(self).await?;
            self.events.add(Feature::Transactions, written);
        }
        for workload in self.clients.ways.drain(..) {
            let (answers, turns) = workload.judge().await?;
            self.events.add(Feature::WaysIn, answers);
            *self.events.others.entry("turns on any way").or_default() += turns;
        }
        if let Some(follower) = self.clients.follower.take() {
            follower.finish().await?;
        }
        for rivals in &self.clients.rivals {
            until(async || rivals.judge().await).await?;
        }
        for import in &self.clients.imports {
            until(async || import.judge().await).await?;
        }
        let lag = if self.world.lone_start.has_happened() { self.plan.base.work } else { Duration::ZERO };
        for clients in &self.clients.typed {
            self.events.add(Feature::Typed, clients.judge(self.world.lone_start.nodes(), lag).await?);
        }
        for watcher in self.clients.watchers.drain(..) {
            self.events.add(Feature::Watches, watcher.finish(Instant::now() + RECOVERY).await?);
        }
        Ok(())
    }

    /// Saves the cluster, ends it, and restores it into a new one.
    async fn finish(mut self) -> Result<(Events, u64), String> {
        let mut backup = None;
        if self.plan.has(Feature::Restore) {
            backup = Some(Backup::take(&self.operator, &mut self.rng).await?);
        }
        // These checks destroy the first namespace.
        if let Some(teams) = &self.clients.teams {
            teams.judge(&self).await?;
        }
        let told = String::from_iter(self.spaces.iter().map(|space| format!("{:?}", space.chronicle().told())));
        let mut packets = self.world.fingerprint();
        self.world.stop();
        if let Some(backup) = backup {
            let mut world = self.world.successor(&Plan::scripted(self.rng.random())).await?;
            self.events.add(Feature::Restore, backup.restore(&mut world, &mut self.rng).await?);
            packets ^= world.fingerprint();
            world.stop();
        }
        Ok((self.events, fingerprint(packets, &told)))
    }
}
