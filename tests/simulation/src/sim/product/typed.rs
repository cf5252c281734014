//! Clients of counters, sets and maps.
//!
//! A [`Ledger`] for each namespace knows which additions must count in the end. A watcher keeps a copy of all elements,
//! which must then be right, too.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use duet_client::{Changes, ClientError, Element, Error, Event, Item, KeyRange, Namespace};
use duet_proto::{Kind, NodeId, Outcome, TypedAction};
use duet_routing::Routed;
use duet_typed::ledger::{Checked, Ledger};
use futures::TryStreamExt;
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::{task::JoinHandle, time::sleep};

use super::{Run, plain::SwitchedSpace};
use crate::sim::until;

/// The prefix of the ledger's keys.
const PREFIX: &str = "typed/";

/// The elements as a watcher knows them.
#[derive(Default)]
struct Copy {
    elements: BTreeMap<Element, Bytes>,
    events: Vec<Event>,
    ended: Option<ClientError>,
}

/// The clients of one namespace.
pub(super) struct Clients {
    namespace: Namespace,
    space: Arc<SwitchedSpace>,
    ledger: Arc<Mutex<Ledger>>,
    workers: Vec<JoinHandle<Result<(), String>>>,
    copy: Arc<Mutex<Copy>>,
    watcher: JoinHandle<()>,
}

impl Clients {
    /// Starts a watcher, a writer on each member and one on any member. Their numbers begin with `first`.
    pub(super) async fn start(
        run: &mut Run<'_>,
        first: u32,
        space: &Arc<SwitchedSpace>,
        stop: &Arc<AtomicBool>,
    ) -> Result<Clients, String> {
        let namespace = run.open(first, space).await?;
        let watch = namespace.watch(KeyRange::prefix(PREFIX)).with_types().with_present().restarting().page(40);
        // Typed values need a feature level that the cluster reaches after a moment.
        let changes = until(async || watch.clone().start().await.map_err(|error| error.to_string())).await?;
        let ledger = Arc::<Mutex<Ledger>>::default();
        let copy = Arc::<Mutex<Copy>>::default();
        let mut workers = Vec::new();
        for (number, member) in (first + 1..).zip(space.members().iter().map(Some).chain([None])) {
            // A client that stays with a member keeps writing there while the others switch without it.
            let anywhere = run.open(number, space).await?;
            let namespace = member.map_or(anywhere.clone(), |member| anywhere.on(*member));
            let rng = ChaCha8Rng::seed_from_u64(run.plan.base.seed.wrapping_mul(1000) + u64::from(number));
            workers.push(tokio::spawn(work(namespace, ledger.clone(), rng, stop.clone())));
        }
        let watcher = tokio::spawn(follow(changes, copy.clone()));
        Ok(Clients { namespace, space: space.clone(), ledger, workers, copy, watcher })
    }

    /// Waits for the last requests of the writers.
    pub(super) async fn stop(&mut self) -> Result<(), String> {
        for worker in self.workers.drain(..) {
            worker.await.map_err(|error| format!("a client ended badly: {error}"))??;
        }
        Ok(())
    }

    /// Checks the elements and the watcher. Returns the number of additions whose fate was certain. The time of the `lagging`
    /// nodes may have been behind by `lag`.
    pub(super) async fn judge(&self, lagging: BTreeSet<NodeId>, lag: Duration) -> Result<usize, String> {
        self.ledger.lock().allow_lag(lagging, lag.as_millis() as u64);
        let items = until(async || self.settled().await).await?;
        let Checked { kept, removed, ended } = self.ledger.lock().judge(&items)?;
        let elements: BTreeMap<Element, Bytes> = items.into_iter().map(|item| (item.element, item.value)).collect();
        self.check_sizes(&elements).await?;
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
        Ok(kept + removed + ended)
    }

    /// Compares the size of each set and map on each member. The workers have asked for it meanwhile, so a replica may have a tally.
    async fn check_sizes(&self, elements: &BTreeMap<Element, Bytes>) -> Result<(), String> {
        let mut sizes = BTreeMap::new();
        elements.keys().for_each(|element| *sizes.entry((&element.key, element.kind)).or_insert(0) += 1);
        for ((key, kind), expected) in sizes.into_iter().filter(|((_, kind), _)| *kind != Kind::Counter) {
            for member in self.space.members() {
                let on_member = self.namespace.on(member);
                let found =
                    until(async || size(&on_member, key, kind).await.map_err(|error| error.to_string())).await?;
                if found != expected {
                    return Err(format!("on node {member}, {key:?} has the size {found} instead of {expected}"));
                }
            }
        }
        Ok(())
    }

    /// Returns the elements, if all members have the same ones and no short lifetime is left.
    async fn settled(&self) -> Result<Vec<Item>, String> {
        let mut all: Vec<Vec<Item>> = Vec::new();
        for member in &self.space.members() {
            let items = self.namespace.on(*member).items(KeyRange::prefix(PREFIX)).page(7).try_collect().await;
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

async fn size(namespace: &Namespace, key: &Bytes, kind: Kind) -> Result<u64, ClientError> {
    if kind == Kind::Set { namespace.set(key.clone()).size().await } else { namespace.map(key.clone()).size().await }
}

async fn work(
    namespace: Namespace,
    ledger: Arc<Mutex<Ledger>>,
    mut rng: ChaCha8Rng,
    stop: Arc<AtomicBool>,
) -> Result<(), String> {
    while !stop.load(Ordering::Relaxed) {
        let (request, op) = ledger.lock().draw(&mut rng);
        if let Some(TypedAction::Put(Element { key, kind, .. }, _)) = op.typed_actions().next()
            && request.is_multiple_of(4)
        {
            // Only the last size is certain.
            drop(size(&namespace, key, *kind).await);
        }
        let answer = match namespace.routing().run(op).await.map(|answer| answer.outcome) {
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
