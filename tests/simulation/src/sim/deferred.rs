//! A shop and a warehouse sell from one stock. Their link drops and returns, and the warehouse restarts with a wrong clock.
//!
//! Each write also adds 1 to a counter of its own, its *marker*. At the end, the marker says how often the write has run.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    sync::atomic::Ordering,
    time::Duration,
};

use duet_client::{
    ActionResult, Batch, Check, Class, ClientError, Element, Error, Namespace, NewNamespace, SettingsChange, Stamp,
    Submitted,
};
use duet_proto::{
    Action, NodeId, Role, TypedAction,
    deferred::{DeferredWrite, Ticket},
    portion::Shrunk,
};
use futures::future::try_join_all;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::time::{Instant, sleep, timeout};

use super::{
    Bug, Finding, World,
    placement::{Run, check},
    simulate, text, until,
    world::{address, client_address},
};

/// The node of the warehouse.
pub(super) const WAREHOUSE: u32 = 3;
/// The nodes of the shop.
const SHOP: [u32; 2] = [1, 2];
/// The numbers of the clients.
const SHOP_SELLER: u32 = 2;
const WAREHOUSE_SELLERS: [u32; 2] = [3, 4];
const READER: u32 = 5;
/// The number of outages. Each has its own item and its own count of deliveries.
const OUTAGES: u32 = 4;
/// The stock of each item at the beginning.
const STOCK: i64 = 8;
/// The time for which the link is down at least. Connections do not outlast it.
const OUTAGE: Duration = Duration::from_secs(6);

/// Runs one seed, and returns the numbers of its events.
///
/// # Errors
/// If a write runs twice, is lost, overtakes another one, or replaces a value that its node had not seen.
pub fn run_deferred(seed: u64, planted: Option<Bug>) -> Result<[(&'static str, usize); 3], Finding> {
    let _small = Shrunk::by(seed);
    simulate(seed, async {
        let mut run = Run::start(seed, 3, "", planted).await?;
        run.create("stock", NewNamespace::strong()).await?;
        run.admin.change_settings("stock", SettingsChange::default().deferred(true)).await.map_err(text)?;
        let stock = run.client.namespace("stock").map_err(text)?;
        for outage in 0..=OUTAGES {
            until(async || stock.counter(item(outage)).set(STOCK).await.map_err(text)).await?;
        }

        let mut sellers = Vec::new();
        for number in WAREHOUSE_SELLERS.into_iter().chain([SHOP_SELLER]) {
            let stock = run.world.client(number, Role::Client).await?.namespace("stock").map_err(text)?;
            sellers.push(Seller { number, stock, rng: ChaCha8Rng::seed_from_u64(8 * seed + u64::from(number)) });
        }
        let reader = run.world.client(READER, Role::Client).await?.namespace("stock").map_err(text)?;

        let books = Books::default();
        let faults = Faults { world: &mut run.world, books: &books, stock: &stock };
        let ((), _, reads) = futures::try_join!(
            faults.cause(ChaCha8Rng::seed_from_u64(seed)),
            try_join_all(sellers.into_iter().map(|seller| seller.work(&books))),
            count_deliveries(reader, &books),
        )?;

        let refused = drained(&stock).await?;
        let writes = books.writes.take();
        let runs = read_markers(&stock, &writes).await?;
        check_fates(&writes, &runs, &refused)?;
        check_order(&writes, &runs)?;
        check_prices(&writes, &runs)?;
        check_stock(&stock, &writes, &runs).await?;
        run.finish().await?;

        let replayed = writes.iter().zip(&runs).filter(|(write, run)| write.ticket().is_some() && run.is_some());
        Ok([("replayed writes", replayed.count()), ("refused writes", refused.len()), ("reads of deliveries", reads)])
    })
}

/// Waits until all nodes answer and no write waits. Returns the refused writes.
pub(super) async fn drained(namespace: &Namespace) -> Result<Vec<DeferredWrite>, String> {
    until(async || {
        let mut list = namespace.deferred();
        let writes = list.all().await.map_err(text)?;
        check(list.silent().is_empty(), &format!("some outboxes are not listed: {:?}", list.silent()))?;
        match writes.iter().find(|write| write.refusal.is_none()) {
            Some(write) => Err(format!("the write {} of {} waits for good", write.ticket, namespace.name())),
            None => Ok(writes),
        }
    })
    .await
}

/// The state of the link, and the writes of all sellers.
#[derive(Default)]
struct Books {
    /// The number of outages that have begun.
    outages: Cell<u32>,
    is_link_down: Cell<bool>,
    is_closed: Cell<bool>,
    writes: RefCell<Vec<Write>>,
}

#[derive(Debug)]
struct Write {
    marker: String,
    kind: Kind,
    answer: Answer,
    /// The outage that has lasted from the call to the answer.
    outage: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Kind {
    /// Takes one from the stock of an item, if there is one.
    Sale(String),
    /// Adds one to a counter, without a condition.
    Delivery(String),
    /// Replaces a plain value.
    Price(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Answer {
    Unknown,
    NotDone,
    Committed,
    Deferred(Ticket),
}

/// The marker of a write that has run.
#[derive(Clone, Copy, Debug)]
struct Marker {
    runs: i64,
    stamp: Stamp,
}

impl Books {
    fn outage(&self) -> Option<u32> {
        self.is_link_down.get().then(|| self.outages.get())
    }

    fn count(&self, is_wanted: impl Fn(&Write) -> bool) -> i64 {
        self.writes.borrow().iter().filter(|write| is_wanted(write)).count() as i64
    }
}

impl Write {
    fn ticket(&self) -> Option<Ticket> {
        if let Answer::Deferred(ticket) = self.answer { Some(ticket) } else { None }
    }

    fn is_deferred_at_the_warehouse(&self) -> bool {
        self.ticket().is_some_and(|ticket| ticket.node == NodeId(WAREHOUSE))
    }
}

fn item(outage: u32) -> String {
    format!("item/{outage}")
}

fn deliveries(outage: u32) -> String {
    format!("deliveries/{outage}")
}

struct Faults<'a> {
    world: &'a mut World,
    books: &'a Books,
    stock: &'a Namespace,
}

impl Faults<'_> {
    async fn cause(mut self, mut rng: ChaCha8Rng) -> Result<(), String> {
        for _ in 0..OUTAGES / 2 {
            self.wait(Duration::from_millis(rng.random_range(500..3000))).await?;
            self.set_link(false);
            self.wait(OUTAGE).await?;

            if rng.random() {
                self.lose_answers().await?;
            }
            self.restart_after_a_ticket([-600_000, 0, 7_200_000][rng.random_range(0..3)]).await?;
            self.wait(OUTAGE).await?;

            self.interrupt_a_replay(Duration::from_millis(rng.random_range(0..150))).await?;
            self.wait(OUTAGE).await?;
            self.set_link(true);
            self.wait(Duration::from_secs(2)).await?;
        }
        self.books.is_closed.set(true);
        self.world.heal().await
    }

    async fn wait(&mut self, time: Duration) -> Result<(), String> {
        self.world.run_until(Instant::now() + time).await
    }

    /// Cuts or heals the link between the sites. It carries the traffic of clients, too.
    fn set_link(&mut self, is_up: bool) {
        self.world.cut(&[WAREHOUSE], false, !is_up);
        self.world.cut_client(SHOP_SELLER, &[WAREHOUSE], !is_up);
        for client in WAREHOUSE_SELLERS.into_iter().chain([READER]) {
            self.world.cut_client(client, &SHOP, !is_up);
        }
        self.books.is_link_down.set(!is_up);
        self.books.outages.set(self.books.outages.get() + u32::from(!is_up));
    }

    /// Lets the requests of one seller arrive, but not their answers.
    async fn lose_answers(&mut self) -> Result<(), String> {
        let node = address(WAREHOUSE).ip();
        let seller = client_address(WAREHOUSE_SELLERS[0]);
        self.world.net.block(node, seller);
        self.wait(Duration::from_secs(3)).await?;
        self.world.net.unblock(node, seller);
        Ok(())
    }

    /// Cuts the power as soon as a seller has a new ticket. The disk is slow, so a sync that follows the ticket would be lost.
    async fn restart_after_a_ticket(&mut self, ahead_ms: i64) -> Result<(), String> {
        self.world.set_sync(WAREHOUSE, Some(Duration::from_millis(80)));
        self.wait(Duration::from_millis(200)).await?;
        let tickets = || self.books.count(Write::is_deferred_at_the_warehouse);
        let before = tickets();
        let next_ticket = async {
            while tickets() == before {
                sleep(Duration::from_millis(2)).await;
            }
        };
        timeout(3 * OUTAGE, next_ticket).await.map_err(|_| "the warehouse defers no write")?;

        self.world.crash(WAREHOUSE);
        self.world.set_sync(WAREHOUSE, None);
        self.wait(Duration::from_secs(1)).await?;
        self.world.machines[&WAREHOUSE].clock.ahead_at_start_ms.store(ahead_ms, Ordering::Relaxed);
        self.world.boot(WAREHOUSE).await
    }

    /// Heals the link until the first delivery has run. The shop's disks are slow, so the next replay probably loses its answer.
    async fn interrupt_a_replay(&mut self, delay: Duration) -> Result<(), String> {
        let delivered = self.stock.counter(deliveries(self.books.outages.get()));
        SHOP.iter().for_each(|node| self.world.set_sync(*node, Some(Duration::from_millis(100))));
        self.set_link(true);
        let first_replay = async {
            while !matches!(delivered.get().await, Ok(Some(_))) {
                sleep(Duration::from_millis(30)).await;
            }
        };
        // The sellers may have drawn no delivery.
        timeout(2 * OUTAGE, first_replay).await.ok();

        self.wait(delay).await?;
        self.set_link(false);
        SHOP.iter().for_each(|node| self.world.set_sync(*node, None));
        Ok(())
    }
}

struct Seller {
    number: u32,
    stock: Namespace,
    rng: ChaCha8Rng,
}

impl Seller {
    async fn work(mut self, books: &Books) -> Result<(), String> {
        while !books.is_closed.get() {
            let index = books.writes.borrow().len();
            let marker = format!("marker/{index}");
            let kind = self.draw(books);
            let batch = self.batch(&kind, &marker);
            let outage = books.outage();
            books.writes.borrow_mut().push(Write { marker, kind, answer: Answer::Unknown, outage: None });

            let answer = Answer::of(batch.run_or_defer().await)?;
            books.writes.borrow_mut()[index].answer = answer;
            books.writes.borrow_mut()[index].outage = outage.filter(|_| books.outage() == outage);
            sleep(Duration::from_millis(self.rng.random_range(0..900))).await;
        }
        Ok(())
    }

    fn draw(&mut self, books: &Books) -> Kind {
        match self.rng.random_range(0..6) {
            0 | 1 => Kind::Sale(item(books.outages.get())),
            // The warehouse defers all deliveries of an outage, so the reader knows their number.
            2 | 3 => match books.outage() {
                Some(outage) if self.number != SHOP_SELLER => Kind::Delivery(deliveries(outage)),
                _ => Kind::Delivery("deliveries/other".into()),
            },
            4 => Kind::Price("price/shared".into()),
            _ => Kind::Price(format!("price/{}", self.number)),
        }
    }

    fn batch(&self, kind: &Kind, marker: &str) -> Batch {
        let batch = self.stock.batch();
        let marker = marker.to_owned();
        match kind.clone() {
            Kind::Sale(item) => {
                let in_stock = [(Element::counter(item.clone()), Check::AtLeast(1))];
                batch.when_elements(in_stock, |then| then.add(item, -1).add(marker, 1), |none| none)
            }
            Kind::Delivery(key) => batch.add(key, 1).add(marker, 1),
            Kind::Price(key) => batch.put(key, marker.clone()).add(marker, 1),
        }
    }
}

impl Answer {
    fn of(result: Result<Submitted, ClientError>) -> Result<Answer, String> {
        match result {
            Ok(Submitted::Deferred(ticket)) => Ok(Answer::Deferred(ticket)),
            Ok(Submitted::Committed(result)) => match result.results.first() {
                Some(ActionResult::If { held: false }) => Ok(Answer::NotDone),
                _ => Ok(Answer::Committed),
            },
            Err(ClientError::Cluster(Error::CompareFailed { .. })) => Ok(Answer::NotDone),
            Err(error) if error.class() == Class::Retry => Ok(Answer::NotDone),
            Err(error) if error.class() == Class::Unknown => Ok(Answer::Unknown),
            Err(error) => Err(format!("a write that may be deferred ends with {error:?}")),
        }
    }
}

/// Reads the deliveries of the latest outage at the warehouse, also during their replay. Returns the number of reads.
async fn count_deliveries(stock: Namespace, books: &Books) -> Result<usize, String> {
    let stock = stock.on(NodeId(WAREHOUSE)).with_deferred();
    let mut reads = 0;
    while !books.is_closed.get() {
        sleep(Duration::from_millis(if books.is_link_down.get() { 300 } else { 30 })).await;
        let key = deliveries(books.outages.get());
        let kind = Kind::Delivery(key.clone());

        let least = books.count(|write| write.kind == kind && write.is_deferred_at_the_warehouse());
        let Ok(found) = stock.counter(key.clone()).get().await else { continue };
        let most = books.count(|write| write.kind == kind && write.answer != Answer::NotDone);
        let found = found.unwrap_or(0);
        if !(least..=most).contains(&found) {
            return Err(format!("a reader of waiting writes counts {found} in {key}, and not {least} to {most}"));
        }
        reads += 1;
    }
    Ok(reads)
}

async fn read_markers(stock: &Namespace, writes: &[Write]) -> Result<Vec<Option<Marker>>, String> {
    let mut markers = Vec::new();
    for write in writes {
        let found = until(async || stock.element(Element::counter(write.marker.clone())).await.map_err(text)).await?;
        let runs = |value: &[u8]| String::from_utf8_lossy(value).parse().unwrap_or(i64::MAX);
        markers.push(found.map(|found| Marker { runs: runs(&found.value), stamp: found.stamp }));
    }
    Ok(markers)
}

/// Checks that each write has run once or is listed once, as far as its answer has promised either.
fn check_fates(writes: &[Write], markers: &[Option<Marker>], refused: &[DeferredWrite]) -> Result<(), String> {
    let mut listed = BTreeMap::new();
    for write in refused {
        let Some(Action::Typed(TypedAction::Add(marker, _))) = write.intent.changes.last() else {
            return Err(format!("no seller has sent the listed write {write:?}"));
        };
        let earlier = listed.insert(marker.key.clone(), write.ticket);
        check(earlier.is_none(), &format!("{write:?} is listed twice"))?;
    }

    let mut tickets = BTreeSet::new();
    for (write, marker) in writes.iter().zip(markers) {
        let runs = marker.map_or(0, |marker| marker.runs);
        let listed = listed.get(write.marker.as_bytes()).copied();
        let fault = match (write.answer, runs, listed) {
            (_, 2.., _) => "has run more than once",
            (_, 1, Some(_)) => "has run, but is listed as refused",
            (Answer::Committed, 0, _) => "is lost",
            (Answer::Deferred(_), 0, None) => "has neither run nor is it listed",
            (Answer::Deferred(ticket), _, Some(other)) if ticket != other => "is listed with another ticket",
            (Answer::Deferred(ticket), ..) if !tickets.insert(ticket) => "has the ticket of another write",
            (Answer::NotDone, 1, _) | (Answer::NotDone, _, Some(_)) => "has left a trace",
            (.., Some(_)) if matches!(write.kind, Kind::Delivery(_)) => "has no condition, but is refused",
            _ => continue,
        };
        return Err(format!("{write:?} {fault}"));
    }
    Ok(())
}

/// Checks that the writes of each node have run in the order of their tickets. Those of one replay may share a version.
fn check_order(writes: &[Write], markers: &[Option<Marker>]) -> Result<(), String> {
    let replayed = writes.iter().zip(markers).filter_map(|(write, marker)| Some((write.ticket()?, (*marker)?.stamp)));
    let mut replayed = Vec::from_iter(replayed);
    replayed.sort();
    for ((first, first_stamp), (second, second_stamp)) in replayed.iter().zip(replayed.iter().skip(1)) {
        check(first.node != second.node || first_stamp <= second_stamp, &format!("{second} has overtaken {first}"))?;
    }
    Ok(())
}

/// Checks that no price of the warehouse has replaced a price that the shop has set in the same outage.
fn check_prices(writes: &[Write], markers: &[Option<Marker>]) -> Result<(), String> {
    for (write, marker) in writes.iter().zip(markers) {
        let is_price = matches!(write.kind, Kind::Price(_));
        if !is_price || marker.is_none() || write.outage.is_none() || !write.is_deferred_at_the_warehouse() {
            continue;
        }
        let is_unseen = |other: &&Write| {
            other.answer == Answer::Committed && other.kind == write.kind && other.outage == write.outage
        };
        if let Some(unseen) = writes.iter().find(is_unseen) {
            return Err(format!("{write:?} has replaced a value that its node had not seen: {unseen:?}"));
        }
    }
    Ok(())
}

/// Checks that each item lacks exactly its sales. Stocks only fall, so none was negative if none is now.
async fn check_stock(stock: &Namespace, writes: &[Write], markers: &[Option<Marker>]) -> Result<(), String> {
    for item in (0..=OUTAGES).map(item) {
        let sale = Kind::Sale(item.clone());
        let sold = writes.iter().zip(markers).filter(|(write, marker)| write.kind == sale && marker.is_some());
        let sold = sold.count() as i64;
        let left = until(async || stock.counter(item.clone()).get().await.map_err(text)).await?.unwrap_or(0);
        check(left >= 0 && left == STOCK - sold, &format!("the stock of {item} is {left} after {sold} sales"))?;
    }
    Ok(())
}
