//! A shop sells, while an operator saves, restores, and runs the listed sales again, in any order.

use std::pin::pin;

use duet_client::{DeferredWrite, Fate, Freshness, Namespace};
use duet_proto::portion::Shrunk;
use futures::poll;
use rand::{RngExt, SeedableRng, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;
use tokio::time::sleep;

use super::{Office, Shop, scripts::NOTICE};
use crate::sim::{
    Bug, Finding, Plan,
    placement::{check, switch},
    replacements::Saved,
    simulate, text, until,
};

const DRAWN: usize = 14;
const NAMESPACES: [&str; 2] = ["stock", "carts"];

#[derive(Clone, Copy)]
enum Step {
    Sell,
    CutLink,
    Switch,
    Save,
    /// The number of a snapshot, modulo the number of all.
    Restore(usize),
    /// Lets the shop review its writes, and checks the books.
    Check,
    RunAll(Side),
    /// Begins to run a listed write again. After some requests, and before the dismissal, the client stalls while the office restores
    /// a snapshot, or else saves one.
    Stall(Side, u32, Option<usize>),
}

#[derive(Clone, Copy)]
enum Side {
    Shop,
    Office,
}

/// An order that is seldom drawn. Snapshot 0 lacks the sales, 1 has their first runs, and 2 their second runs.
#[rustfmt::skip]
const RARE: [Step; 19] = {
    use Step::{Check, CutLink, Restore, RunAll, Save, Stall};
    [
        Check, Save, Restore(0), RunAll(Side::Shop), Save,
        Restore(0), Check, CutLink, Restore(2), Check, Restore(0), Check, Restore(1), Check,
        Restore(0), Stall(Side::Shop, 9, Some(0)), Stall(Side::Office, 9, Some(3)), Stall(Side::Office, 9, None), Restore(3),
    ]
};

impl Step {
    fn draw(rng: &mut ChaCha8Rng) -> impl Iterator<Item = Step> + use<> {
        let side = if rng.random() { Side::Shop } else { Side::Office };
        let snapshot = rng.random_range(0..1000);
        let (step, often_next) = match rng.random_range(0..16) {
            0..3 => (Step::Sell, Step::Save),
            3 => (Step::CutLink, Step::Sell),
            4 => (Step::Switch, Step::Save),
            5..8 => (Step::Stall(side, rng.random_range(1..4), rng.random_bool(0.7).then_some(snapshot)), Step::Save),
            8..10 => (Step::RunAll(side), Step::Save),
            _ => (Step::Restore(snapshot), Step::Check),
        };
        [step].into_iter().chain(rng.random_bool(0.7).then_some(often_next))
    }
}

/// # Errors
/// If a sale is in the books twice, or is neither booked nor listed.
pub fn run_site_restores(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    let _small = Shrunk::by(seed);
    simulate(seed, async {
        let mut office = Office::start(&Plan::scripted(seed), planted).await?;
        let mut shop = office.open_shop(1).await?;
        let mut operator = Operator {
            office: &office,
            shop: &shop,
            rng: ChaCha8Rng::seed_from_u64(seed),
            saved: vec![Saved::take(&office.run.client).await?],
            sales: Vec::new(),
            reviews: 0,
        };
        operator.sell().await;
        let steps = match seed % 4 {
            0 => RARE.into(),
            _ => Vec::from_iter((0..DRAWN).flat_map(|_| Step::draw(&mut operator.rng))),
        };
        for step in steps {
            operator.take(step).await?;
        }
        operator.take(Step::RunAll(if seed.is_multiple_of(3) { Side::Shop } else { Side::Office })).await?;
        shop.machine.crash()?;
        office.run.world.stop();
        Ok(())
    })
}

/// Waits until a shop has seen the last restore, and has reviewed its writes. Each call needs another `round`.
pub(super) async fn await_review(office: &Office, shop: &Shop, round: usize) -> Result<(), String> {
    shop.machine.set_link(true);
    for central in [&office.stock, &office.carts] {
        until(async || central.put("shop-1/round", round.to_string()).await.map_err(text)).await?;
    }
    office.await_equal(shop).await?;
    sleep(NOTICE).await;
    Ok(())
}

struct Operator<'a> {
    office: &'a Office,
    shop: &'a Shop,
    rng: ChaCha8Rng,
    saved: Vec<Saved>,
    /// The acknowledged sales, each with its namespace and its own counter.
    sales: Vec<(&'static str, String)>,
    reviews: usize,
}

impl Operator<'_> {
    async fn take(&mut self, step: Step) -> Result<(), String> {
        match step {
            Step::Sell => self.sell().await,
            Step::CutLink => self.cut_link().await?,
            Step::Switch => switch(&self.office.run.client, "carts").await?,
            Step::Save => self.save().await?,
            Step::Restore(snapshot) => self.restore(snapshot).await?,
            Step::Check => self.check_the_books().await?,
            Step::RunAll(side) => {
                self.check_the_books().await?;
                for name in NAMESPACES {
                    run_all_again(&self.namespace(side, name)?, side).await?;
                }
                self.check_the_books().await?;
            }
            Step::Stall(side, requests, snapshot) => {
                for name in NAMESPACES {
                    self.check_the_books().await?;
                    self.stall_a_run(side, name, requests, snapshot).await?;
                }
            }
        }
        Ok(())
    }

    /// The shop must list its writes also before it has noticed the cut.
    async fn cut_link(&self) -> Result<(), String> {
        sleep(NOTICE).await;
        self.shop.machine.set_link(false);
        let mut list = self.shop.namespace("stock")?.deferred();
        list.all().await.map_err(text)?;
        check(list.silent().is_empty(), "a site does not list its writes right after a cut")
    }

    async fn save(&mut self) -> Result<(), String> {
        self.saved.push(Saved::take(&self.office.run.client).await?);
        Ok(())
    }

    async fn sell(&mut self) {
        for name in NAMESPACES {
            let key = format!("shop-1/sale/{}", self.rng.random::<u32>());
            if let Ok(till) = self.shop.namespace(name)
                && till.batch().add(key.clone(), 1).run_or_defer().await.is_ok()
            {
                self.sales.push((name, key));
            }
        }
    }

    async fn restore(&self, snapshot: usize) -> Result<(), String> {
        until(async || self.saved[snapshot % self.saved.len()].replace(&self.office.run.client).await).await
    }

    async fn stall_a_run(
        &mut self,
        side: Side,
        name: &str,
        requests: u32,
        snapshot: Option<usize>,
    ) -> Result<(), String> {
        let namespace = self.namespace(side, name)?;
        let listed = until(async || namespace.deferred().only_refused().all().await.map_err(text)).await?;
        let Some(write) = listed.choose(&mut self.rng) else { return Ok(()) };
        let key = write.intent.to_op().keys().next().cloned().unwrap_or_default();
        let counter = self.namespace(Side::Office, name)?.freshness(Freshness::Quorum).counter(key);
        let is_booked = async || Ok::<_, String>(until(async || counter.get().await.map_err(text)).await?.is_some());
        let mut run = pin!(namespace.run_again(write));
        for _ in 0..requests {
            if poll!(&mut run).is_ready() {
                return Ok(());
            }
            sleep(NOTICE / 10).await;
            if is_booked().await? {
                break;
            }
        }

        // The office then has only the refusals of its snapshot.
        self.shop.machine.set_link(matches!(side, Side::Shop));
        match snapshot {
            Some(snapshot) => self.restore(snapshot).await?,
            None => self.save().await?,
        }
        if snapshot.is_some_and(|snapshot| snapshot.is_multiple_of(2)) {
            self.check_the_books().await?;
        }
        check(run.await.is_err() || is_booked().await?, "a second run succeeds although a restore has undone it")
    }

    fn namespace(&self, side: Side, name: &str) -> Result<Namespace, String> {
        let client = if let Side::Shop = side { &self.shop.client } else { &self.office.run.client };
        client.namespace(name).map_err(text)
    }

    /// Checks that each sale is booked once, or is listed on both sides.
    async fn check_the_books(&mut self) -> Result<(), String> {
        self.reviews += 1;
        await_review(self.office, self.shop, self.reviews).await?;
        for name in NAMESPACES {
            let central = self.office.run.client.namespace(name).map_err(text)?.freshness(Freshness::Quorum);
            let sides = [&central, &self.shop.namespace(name)?];
            until(async || {
                let mut lists = Vec::new();
                for side in sides {
                    lists.push(side.deferred().only_refused().all().await.map_err(text)?);
                }
                for (_, key) in self.sales.iter().filter(|(of, _)| *of == name) {
                    let count = central.counter(key.clone()).get().await.map_err(text)?.unwrap_or(0);
                    let has_it = |write: &DeferredWrite| write.intent.to_op().keys().any(|it| it == key);
                    let listings = lists.iter().filter(|list| list.iter().any(has_it)).count();
                    check(count <= 1, &format!("{key} of {name} is booked {count} times"))?;
                    check(count == 1 || listings == 2, &format!("{key} of {name} is neither booked nor listed"))?;
                    check(count == 0 || listings == 0, &format!("{key} of {name} is booked and listed"))?;
                }
                Ok(())
            })
            .await?;
        }
        Ok(())
    }
}

async fn run_all_again(namespace: &Namespace, side: Side) -> Result<(), String> {
    for write in until(async || namespace.deferred().only_refused().all().await.map_err(text)).await? {
        namespace.run_again(&write).await.map_err(text)?;
        if let Side::Shop = side {
            let fate = namespace.fate(write.ticket).await.map_err(text)?;
            check(fate == Some(Fate::Booked), &format!("a write that was run again has the fate {fate:?}"))?;
        }
    }
    Ok(())
}
