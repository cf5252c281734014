//! Counters, sets and maps in whole nodes, under the faults and the switches of a [`SwitchPlan`].
//!
//! A [`Ledger`] for each namespace knows which additions must count in the end. A watcher keeps a copy of all elements,
//! which must then be right, too.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use duet_client::{Changes, ClientError, Element, Error, Event, Item, KeyRange, Namespace};
use duet_proto::{NodeId, Outcome, Role};
use duet_typed::ledger::{Checked, Ledger, SHORT_MS};
use futures::TryStreamExt;
use parking_lot::Mutex;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};

use super::{Bug, Finding, RECOVERY, SwitchPlan, World, crossing, simulate, switcher};

/// The number of the first client.
const FIRST: u32 = 130;

/// The result of a run without errors.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Merged {
    /// The additions that were checked.
    pub checked: Checked,
    /// The completed switches.
    pub switches: u32,
    /// The events of all watchers.
    pub events: usize,
}

/// The elements as a watcher knows them.
#[derive(Default)]
struct Copy {
    elements: BTreeMap<Element, Bytes>,
    events: Vec<Event>,
    ended: Option<ClientError>,
}

/// The clients of one namespace.
struct Clients {
    namespace: Namespace,
    members: Vec<NodeId>,
    ledger: Arc<Mutex<Ledger>>,
    workers: Vec<JoinHandle<Result<(), String>>>,
    copy: Arc<Mutex<Copy>>,
    watcher: JoinHandle<()>,
}

/// Runs one seed.
///
/// # Errors
/// The first violation.
pub fn run_merging(seed: u64, planted: Option<Bug>) -> Result<Merged, Finding> {
    let mut plan = SwitchPlan::draw(seed);
    plan.base.first_release = false;
    plan.spaces.truncate(2);
    // Some epochs are long enough for lifetimes and sweeps.
    plan.pause_ms *= 1 + seed % 8;
    simulate(seed, drive(&plan, planted))
}

async fn drive(plan: &SwitchPlan, planted: Option<Bug>) -> Result<Merged, String> {
    let mut world = World::start(&plan.base, planted).await?;
    (1..).zip(&plan.drift_ppm).for_each(|(node, ppm)| world.drift(node, *ppm));
    let spaces = crossing::create(&mut world, plan).await?;
    let (stop, mut all) = (Arc::new(AtomicBool::new(false)), Vec::new());
    for (number, space) in (FIRST..).step_by(10).zip(&spaces) {
        all.push(Clients::start(&mut world, plan, number, space, &stop).await?);
    }
    let switching = switcher::start(&mut world, plan, &spaces).await?;
    world.run_faults(&plan.base).await?;
    let mut switches = switching.finish().await?;
    stop.store(true, Ordering::Relaxed);
    for worker in all.iter_mut().flat_map(|clients| clients.workers.drain(..)) {
        worker.await.map_err(|error| format!("a client ended badly: {error}"))??;
    }
    world.heal().await?;
    world.set_clocks(0);
    // Late writes are merged in a strong epoch.
    for space in &spaces {
        switcher::wait_for_switches(&mut world, space, RECOVERY, &mut switches).await?;
        switcher::there_and_back(&mut world, space, RECOVERY, &mut switches).await?;
    }
    sleep(Duration::from_millis(2 * SHORT_MS)).await;
    let mut merged = Merged { switches: switches.completed, ..Merged::default() };
    for clients in all {
        clients.finish(&mut merged).await.map_err(|what| format!("{}: {what}", clients.namespace.name()))?;
    }
    world.stop();
    Ok(merged)
}

impl Clients {
    async fn start(
        world: &mut World,
        plan: &SwitchPlan,
        first: u32,
        space: &crossing::SwitchedSpace,
        stop: &Arc<AtomicBool>,
    ) -> Result<Clients, String> {
        let mut open = async |number| {
            world.client(number, Role::Client).await?.namespace(&space.name).map_err(|e| e.to_string())
        };
        let namespace = open(first).await?;
        let watch = namespace.watch(KeyRange::all()).with_types().with_present().restarting().page(40);
        // Typed values need a feature level that the cluster reaches after a moment.
        let changes = until(async || watch.clone().start().await.map_err(|error| error.to_string())).await?;
        let (ledger, copy) = (Arc::<Mutex<Ledger>>::default(), Arc::<Mutex<Copy>>::default());
        let mut workers = Vec::new();
        for (number, member) in (first + 1..).zip(space.members.iter().map(Some).chain([None])) {
            // A client that stays with a member keeps writing there while the others switch without it.
            let anywhere = open(number).await?;
            let namespace = member.map_or(anywhere.clone(), |member| anywhere.on(*member));
            let rng = ChaCha8Rng::seed_from_u64(plan.base.seed.wrapping_mul(1000) + u64::from(number));
            workers.push(tokio::spawn(work(namespace, ledger.clone(), rng, stop.clone())));
        }
        let watcher = tokio::spawn(follow(changes, copy.clone()));
        Ok(Clients { namespace, members: space.members.clone(), ledger, workers, copy, watcher })
    }

    async fn finish(&self, merged: &mut Merged) -> Result<(), String> {
        let items = until(async || self.settled().await).await?;
        let Checked { kept, removed, ended } = self.ledger.lock().judge(&items)?;
        let elements: BTreeMap<Element, Bytes> = items.into_iter().map(|item| (item.element, item.value)).collect();
        until(async || match &*self.copy.lock() {
            Copy { elements: known, .. } if *known == elements => Ok(()),
            Copy { elements: known, events, ended } => {
                let differs = |element: &&Element| known.get(*element) != elements.get(*element);
                let element =
                    known.keys().chain(elements.keys()).find(differs).cloned().unwrap_or(Element::counter(""));
                let about = |event: &&Event| match event {
                    Event::PresentItem(Item { element: of, .. }) => *of == element,
                    Event::ElementChanged(change) => change.element == element,
                    Event::Cleared(cleared) => cleared.key == element.key,
                    _ => true,
                };
                let events: String = events.iter().filter(about).map(|event| format!("\n  {event:?}")).collect();
                let (known, right) = (known.get(&element), elements.get(&element));
                Err(format!(
                    "the watcher has {known:?} instead of {right:?} for {element:?}; its error: {ended:?}{events}"
                ))
            }
        })
        .await?;
        self.watcher.abort();
        let sum = merged.checked;
        merged.checked = Checked { kept: sum.kept + kept, removed: sum.removed + removed, ended: sum.ended + ended };
        merged.events += self.copy.lock().events.len();
        Ok(())
    }

    /// Returns the elements, if all members have the same ones and no short lifetime is left.
    async fn settled(&self) -> Result<Vec<Item>, String> {
        let mut all: Vec<Vec<Item>> = Vec::new();
        for member in &self.members {
            let items = self.namespace.on(*member).items(KeyRange::all()).page(7).try_collect().await;
            all.push(items.map_err(|error| format!("node {member}: {error}"))?);
        }
        all.dedup();
        let [items] = <[Vec<Item>; 1]>::try_from(all).map_err(|all| format!("the members differ: {all:?}"))?;
        let latest_ms = items.iter().map(|item| item.stamp.hlc.millis()).max().unwrap_or(0);
        match items.iter().find(|item| item.deadline_ms.is_some_and(|end| end <= latest_ms + 3_600_000)) {
            Some(item) => Err(format!("{item:?} does not end")),
            None => Ok(items),
        }
    }
}

async fn work(
    namespace: Namespace,
    ledger: Arc<Mutex<Ledger>>,
    mut rng: ChaCha8Rng,
    stop: Arc<AtomicBool>,
) -> Result<(), String> {
    while !stop.load(Ordering::Relaxed) {
        let (request, op) = ledger.lock().draw(&mut rng);
        let answer = match namespace.run(op).await.map(|answer| answer.outcome) {
            Ok(Outcome::Batch(result)) => Ok(result),
            Ok(other) => return Err(format!("{other:?} to a batch")),
            Err(ClientError::Cluster(error @ (Error::WrongType { .. } | Error::InvalidRequest { .. }))) => {
                return Err(format!("a request was refused: {error}"));
            }
            Err(error) => Err(error.class()),
        };
        ledger.lock().answered(request, answer)?;
        sleep(Duration::from_millis(rng.random_range(1..150))).await;
    }
    Ok(())
}

async fn follow(mut changes: Changes, copy: Arc<Mutex<Copy>>) {
    while let Some(event) = changes.next().await {
        let mut copy = copy.lock();
        match &event {
            Ok(Event::Restarted) => copy.elements.clear(),
            Ok(Event::PresentItem(item)) => drop(copy.elements.insert(item.element.clone(), item.value.clone())),
            Ok(Event::ElementChanged(change)) => drop(match change.value.clone() {
                Some(value) => copy.elements.insert(change.element.clone(), value),
                None => copy.elements.remove(&change.element),
            }),
            Ok(Event::Cleared(cleared)) => copy.elements.retain(|element, _| element.key != cleared.key),
            Ok(_) => {}
            Err(error) => copy.ended = Some(error.clone()),
        }
        copy.events.extend(event);
    }
}

/// Repeats an attempt until it succeeds, for as long as a cluster may need to recover.
pub(super) async fn until<T>(attempt: impl AsyncFn() -> Result<T, String>) -> Result<T, String> {
    let deadline = Instant::now() + RECOVERY;
    loop {
        match attempt().await {
            Err(_) if Instant::now() < deadline => sleep(Duration::from_millis(200)).await,
            result => return result,
        }
    }
}
