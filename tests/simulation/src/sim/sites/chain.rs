//! Shops sell from one stock and keep carts, while faults hit them and the office.

use std::{cell::Cell, collections::BTreeMap, sync::Arc, time::Duration};

use duet_client::{ActionResult, Check, Consistency, Element, Fate, KeyRange, Namespace, Refusal, Submitted, Ticket};
use duet_proto::{Action, Mode, deferred::DeferredWrite, portion::Shrunk};
use duet_store::memory::MemoryStore;
use futures::future::try_join_all;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::time::{Instant, sleep};

use super::{Contents, Office, Shop, contents};
use crate::sim::{Bug, Finding, Plan, placement::check, simulate, text, until};

const SHOPS: u32 = 2;
const ROUNDS: usize = 3;
/// The prices that each change of the office sets to the same number.
const PRICES: u32 = 6;
/// The longest time of a sale at a running site.
const SALE: Duration = Duration::from_millis(2500);

/// Runs one seed, and returns the numbers of its events.
///
/// # Errors
/// If a site shows a state that has never existed, a sale is not in the books once, or the copies differ in the end.
pub fn run_chain(seed: u64, planted: Option<Bug>) -> Result<[(&'static str, usize); 4], Finding> {
    let _small = Shrunk::by(seed);
    simulate(seed, async {
        let first = Plan::draw(seed);
        let mut office = Office::start(&first, planted).await?;
        let mut tills = Vec::new();
        for number in 1..=SHOPS {
            tills.push(Till::new(office.open_shop(number).await?, seed << 8 | u64::from(number)));
        }

        let price = Cell::new(0);
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        for plan in
            (0..).map(|round| Plan::draw(seed + (round << 32))).filter(|plan| plan.nodes == first.nodes).take(ROUNDS)
        {
            let until_then = Instant::now() + plan.work;
            let switch_after = rng.random_bool(0.6).then(|| plan.work.mul_f64(rng.random()));
            tills.iter().filter(|_| switch_after.is_some()).for_each(|till| till.may_be_refused.set(true));
            let Office { run, prices, stock, carts } = &mut office;
            let faults = run.world.run_faults(&plan);
            let switch = async {
                if let Some(after) = switch_after {
                    sleep(after).await;
                    let to = if run.admin.namespace("carts").await.is_ok_and(|info| info.mode == Mode::Strong) {
                        Mode::Eventual
                    } else {
                        Mode::Strong
                    };
                    drop(run.admin.switch_mode(carts.name().as_str(), to, Vec::new()).await);
                }
                Ok(())
            };
            let shops = try_join_all(tills.iter_mut().map(|till| till.work(until_then)));
            futures::try_join!(faults, switch, change_prices(prices, stock, &price, until_then), shops)?;

            office.run.world.heal().await?;
            // Some shops stay offline while the office goes on.
            for till in tills.iter().filter(|_| rng.random()) {
                office.await_equal(&till.shop).await?;
            }
        }

        for till in tills.iter().chain(&tills) {
            office.await_equal(&till.shop).await?;
        }
        let stock = until(async || contents(&office.stock, &KeyRange::all()).await).await?;
        for till in &mut tills {
            let own = KeyRange::prefix(format!("{}/", till.shop.name));
            let carts = until(async || contents(&till.shop.namespace("carts")?.with_deferred(), &own).await).await?;
            till.check_books(&stock, &carts).await?;
            till.shop.machine.crash()?;
        }
        office.run.finish().await?;

        let count =
            |is: fn(&Write) -> bool| tills.iter().flat_map(|till| &till.writes).filter(|write| is(write)).count();
        Ok([
            ("tickets of sites", count(|write| matches!(write.told, Told::Ticket(_)))),
            ("sales with a link", count(|write| matches!(write.told, Told::Ordered | Told::Oversold))),
            ("carts of sites", count(|write| write.told == Told::Stored)),
            ("states of sites", tills.iter().map(|till| till.states.get()).sum()),
        ])
    })
}

/// Sets all prices in one step, moves one of them to another key, and delivers cakes.
async fn change_prices(
    prices: &Namespace,
    stock: &Namespace,
    price: &Cell<u64>,
    until: Instant,
) -> Result<(), String> {
    while Instant::now() < until {
        price.set(price.get() + 1);
        let number = price.get();
        let batch =
            (0..PRICES).fold(prices.batch(), |batch, key| batch.put(format!("price/{key}"), number.to_string()));
        let batch = batch.delete_range(KeyRange::prefix("offer/")).put(format!("offer/{number}"), "v");
        drop(batch.add("changes", 1).run().await);
        if number.is_multiple_of(5) {
            drop(stock.counter("cake").set(3).await);
        }
        sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}

/// What a till was told about a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Told {
    Ordered,
    Oversold,
    Stored,
    Ticket(Ticket),
    Unknown,
}

#[derive(Debug)]
struct Write {
    is_sale: bool,
    told: Told,
    was_retried: bool,
    /// Whether a rollback has taken it from the disk.
    is_forgotten: bool,
}

impl Write {
    /// After a power failure, a site may not know whether the first attempt has run. The centre finds that out, or refuses.
    fn is_in_doubt(&self) -> bool {
        self.was_retried && matches!(self.told, Told::Ticket(_))
    }
}

struct Till {
    shop: Shop,
    rng: ChaCha8Rng,
    writes: Vec<Write>,
    /// A copy of the disk, and the number of writes before it.
    backup: Option<(Arc<MemoryStore>, usize)>,
    /// The writes since the last rollback begin here.
    first: usize,
    /// The latest price that the site has shown since then, and the number of all prices.
    price: Cell<u64>,
    states: Cell<usize>,
    /// Whether the office has switched the carts.
    may_be_refused: Cell<bool>,
}

impl Till {
    fn new(shop: Shop, seed: u64) -> Till {
        let rng = ChaCha8Rng::seed_from_u64(seed);
        Till {
            shop,
            rng,
            writes: Vec::new(),
            backup: None,
            first: 0,
            price: 0.into(),
            states: 0.into(),
            may_be_refused: false.into(),
        }
    }

    async fn work(&mut self, until: Instant) -> Result<(), String> {
        while Instant::now() < until {
            let machine = &mut self.shop.machine;
            match self.rng.random_range(0..100) {
                0..6 => machine.set_link(false),
                6..11 => machine.set_link(true),
                11..14 => machine.reach(&[self.rng.random_range(1..=3)]),
                14..19 => self.backup = Some((machine.disk.copy(), self.writes.len())),
                19..22 => self.roll_back().await?,
                22..26 => self.write(true).await?,
                26..50 => {
                    let pause = Duration::from_millis(self.rng.random_range(0..500));
                    self.watch_prices(Instant::now() + pause).await?;
                }
                _ => self.write(false).await?,
            }
        }
        self.shop.machine.set_link(true);
        Ok(())
    }

    async fn roll_back(&mut self) -> Result<(), String> {
        let Some((disk, kept)) = self.backup.take() else { return Ok(()) };
        self.shop.machine.roll_back(&disk).await?;
        self.writes[kept..].iter_mut().for_each(|write| write.is_forgotten = true);
        self.first = self.writes.len();
        self.price.set(0);
        let prices = self.shop.namespace("prices")?;
        until(async || prices.with_deferred().get("first").await.map_err(text)).await.map(drop)
    }

    /// Sells a cake or fills a cart, perhaps while the power fails. Afterwards the site must show each write once.
    async fn write(&mut self, loses_power: bool) -> Result<(), String> {
        let is_sale = self.rng.random();
        let name = &self.shop.name;
        let (number, count) = (self.writes.len(), format!("{name}/count/{}", self.first));
        let namespace = self.shop.namespace(if is_sale { "stock" } else { "carts" })?;
        let batch = match is_sale {
            true => namespace.batch().when_elements(
                [(Element::counter("cake"), Check::AtLeast(1))],
                |then| then.add("cake", -1).add(format!("{name}/order/{number}"), 1).add(count.clone(), 1),
                |otherwise| otherwise.add(format!("{name}/oversold/{number}"), 1).add(count.clone(), 1),
            ),
            false => {
                let batch = namespace.batch().add(format!("{name}/item/{number}"), 1).add(count.clone(), 1);
                batch.put(format!("{name}/last/{}", self.first), number.to_string())
            }
        };

        let Till { shop: Shop { machine, .. }, rng, .. } = self;
        let failure = async {
            if loses_power {
                sleep(Duration::from_millis(rng.random_range(0..60))).await;
                machine.crash()?;
                machine.set_clock_ahead([0, 400, -9000][rng.random_range(0..3)]);
                machine.boot().await?;
            }
            Ok::<_, String>(())
        };
        let began = Instant::now();
        let (submitted, failed) = futures::join!(batch.run_or_defer(), failure);
        failed?;
        let is_due = is_sale && !loses_power;
        check(!is_due || began.elapsed() < SALE, &format!("sale {number} takes {:?}", began.elapsed()))?;

        let told = match submitted {
            Ok(Submitted::Deferred(ticket)) => Told::Ticket(ticket),
            Ok(_) if !is_sale => Told::Stored,
            Ok(Submitted::Committed(result)) if result.results.first() == Some(&ActionResult::If { held: true }) => {
                Told::Ordered
            }
            Ok(_) => Told::Oversold,
            Err(error) if is_due => return Err(format!("sale {number} ends with {error}")),
            Err(_) => Told::Unknown,
        };
        self.writes.push(Write { is_sale, told, was_retried: loses_power, is_forgotten: false });

        let shown =
            until(async || namespace.with_deferred().counter(count.clone()).get().await.map_err(text)).await?;
        let own = || self.writes[self.first..].iter().filter(|write| write.is_sale == is_sale);
        let least = own().filter(|write| write.told != Told::Unknown && !write.is_in_doubt()).count();
        let shown_count = shown.unwrap_or(0) as usize;
        // The copy can have the mark of refused writes a moment before the site lists them.
        if !is_sale && shown_count < least && self.may_be_refused.get() {
            let is_explained = async || check(shown_count + self.refused_carts().await?.len() >= least, "no refusal");
            if until(is_explained).await.is_ok() {
                return Ok(());
            }
        }
        let most = own().count() + own().filter(|write| write.is_in_doubt()).count();
        let why = format!("{} shows {shown:?} of its {least} writes to {}", self.shop.name, namespace.name());
        check((least..=most).contains(&shown_count), &why)
    }

    /// Returns the numbers of the carts that the site lists as refused. A switch can leave a write in doubt, or hidden by a
    /// repetition. The later puts of its key then expect a value that the office has not.
    async fn refused_carts(&self) -> Result<BTreeMap<usize, Refusal>, String> {
        let carts = self.shop.namespace("carts")?;
        let refused = until(async || carts.deferred().only_refused().all().await.map_err(text)).await?;
        check(
            refused.is_empty() || self.may_be_refused.get(),
            &format!("without a switch, a site lists {refused:?}"),
        )?;
        let number = |write: DeferredWrite| match write.intent.changes.last()? {
            Action::Put { value, .. } => Some((std::str::from_utf8(value).ok()?.parse().ok()?, write.refusal?)),
            _ => None,
        };
        Ok(refused.into_iter().filter_map(number).collect())
    }

    /// Checks that the site shows only states of the office, in their order.
    async fn watch_prices(&self, until: Instant) -> Result<(), String> {
        let prices = self.shop.namespace("prices")?.consistency(Consistency::Local);
        while Instant::now() < until {
            let keys = (0..PRICES).map(|key| format!("price/{key}"));
            let shown = prices.get_many(keys).await.map_err(|error| format!("a site serves no read: {error}"))?;
            let number = |value: Option<duet_client::Value>| std::str::from_utf8(&value?.value).ok()?.parse().ok();
            let shown = Vec::from_iter(shown.into_iter().map(|value| number(value).unwrap_or(0_u64)));
            check(
                shown.iter().all(|one| *one == shown[0]),
                &format!("a site shows half of a transaction: {shown:?}"),
            )?;

            let before = self.price.replace(shown[0]);
            check(shown[0] >= before, &format!("a site has gone back from price {before} to {}", shown[0]))?;
            self.states.set(self.states.get() + usize::from(shown[0] > before));
            sleep(Duration::from_millis(15)).await;
        }
        Ok(())
    }

    /// Checks that each write is in the books once, where the till was told that it is.
    async fn check_books(&self, stock: &Contents, carts: &Contents) -> Result<(), String> {
        let name = &self.shop.name;
        let mut counts = BTreeMap::new();
        let refused_carts = self.refused_carts().await?;
        for (number, write) in self.writes.iter().enumerate() {
            let namespace = self.shop.namespace(if write.is_sale { "stock" } else { "carts" })?;
            let times = |books: &Contents, folder| books.get(&format!("{name}/{folder}/{number}")).cloned();
            let found = match write.is_sale {
                true => [times(stock, "order"), times(stock, "oversold")],
                false => [times(carts, "item"), None],
            };
            let found = found.map(|times| times.and_then(|times| times.parse().ok()).unwrap_or(0_u32));
            *counts.entry(write.is_sale).or_insert(0) += found[0] + found[1];

            let mut told = write.told;
            let is_right = match write.told {
                Told::Unknown => found[0] + found[1] <= 1,
                _ if write.is_forgotten => found[0] + found[1] <= 1,
                _ if let Some(refusal) = refused_carts.get(&number) => {
                    found[0] <= u32::from(*refusal == Refusal::MayHaveRun)
                }
                Told::Ordered | Told::Stored => found == [1, 0],
                Told::Oversold => found == [0, 1],
                Told::Ticket(ticket) => match until(async || namespace.fate(ticket).await.map_err(text)).await? {
                    Some(Fate::Booked) => {
                        told = Told::Ordered;
                        found == [1, 0]
                    }
                    Some(Fate::Refused(refused)) if write.is_sale && refused.cause.otherwise_ran => found == [0, 1],
                    Some(Fate::Refused(refused))
                        if write.is_in_doubt() && refused.refusal == Some(Refusal::MayHaveRun) =>
                    {
                        found[0] + found[1] <= 1
                    }
                    other => return Err(format!("the fate of {ticket} at {name} is {other:?}")),
                },
            };
            check(
                is_right,
                &format!("write {number} of {name} ({write:?}, {told:?}) is not in the books once: {found:?}"),
            )?;
        }

        // The parts of a write run together.
        for (is_sale, books) in [(true, stock), (false, carts)] {
            let counted = books.iter().filter(|(key, _)| key.starts_with(&format!("{name}/count/")));
            let counted: u32 = counted.filter_map(|(_, count)| count.parse::<u32>().ok()).sum();
            let expected = counts.get(&is_sale).copied().unwrap_or(0);
            check(counted == expected, &format!("{name} has counted {counted} of {expected} writes"))?;
        }
        Ok(())
    }
}
