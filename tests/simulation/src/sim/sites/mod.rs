//! An office and its shops, which are sites (`specs/sites.md`).
//!
//! | module | content |
//! | --- | --- |
//! | `shop` | the machine of a site, and its faults |
//! | `chain` | shops sell while faults hit both sides |
//! | `restores` | sales, restores and second runs in any order |
//! | `scripts` | faults that need several steps in the right order |
//! | `theft` | the requests that a stolen key can make |

mod chain;
mod restores;
mod scripts;
mod shop;
mod theft;
mod ttls;

use std::collections::BTreeMap;

use duet_client::{KeyRange, Namespace, NewNamespace};
use duet_proto::{Grant, Grantee, Kind, Listed, Right};

use self::shop::Shop;
pub use self::{
    chain::run_chain,
    restores::run_site_restores,
    scripts::{run_site_disasters, run_site_marks},
    theft::run_stolen_site,
};
use super::{
    Bug, Plan,
    placement::{Run, check},
    text, until,
};

/// The keys of a namespace with their values. The value of a set is its members.
type Contents = BTreeMap<String, String>;

/// The centre, with strong `prices` and `stock`, and `carts` that begin eventual.
struct Office {
    run: Run,
    prices: Namespace,
    stock: Namespace,
    carts: Namespace,
}

impl Office {
    async fn start(plan: &Plan, planted: Option<Bug>) -> Result<Office, String> {
        let mut run = Run::of(plan, planted).await?;
        let replicas = Some(3);
        run.create("prices", NewNamespace { replicas, ..NewNamespace::strong() }).await?;
        run.create("stock", NewNamespace { replicas, ..NewNamespace::strong() }).await?;
        run.create("carts", NewNamespace { replicas, ..NewNamespace::eventual() }).await?;
        let [prices, stock, carts] =
            ["prices", "stock", "carts"].map(|name| run.client.namespace(name).map_err(text));
        Ok(Office { run, prices: prices?, stock: stock?, carts: carts? })
    }

    /// Starts a shop that may read all prices, and write all stock and its own carts. Waits for its copies.
    async fn open_shop(&mut self, number: u32) -> Result<Shop, String> {
        let own = KeyRange::prefix(format!("shop-{number}/"));
        let writes = [Right::Read, Right::Write];
        for (name, range, rights) in
            [("prices", KeyRange::all(), &writes[..1]), ("stock", KeyRange::all(), &writes), ("carts", own, &writes)]
        {
            let grant =
                Grant { namespaces: name.parse().map_err(text)?, range, rights: rights.iter().copied().collect() };
            let grant = async || self.run.admin.grant(Grantee::User(format!("shop-{number}")), grant.clone()).await;
            until(async || grant().await.map_err(text)).await?;
        }
        let shop = Shop::open(&mut self.run.world, number).await?;
        self.await_equal(&shop).await?;
        Ok(shop)
    }

    /// Waits until no write of a shop waits, and its copies have what the centre has.
    async fn await_equal(&self, shop: &Shop) -> Result<(), String> {
        until(async || {
            check(shop.waiting() == 0, &format!("writes of {} wait for good", shop.name))?;
            let own = KeyRange::prefix(format!("{}/", shop.name));
            for (central, range) in
                [(&self.prices, KeyRange::all()), (&self.stock, KeyRange::all()), (&self.carts, own)]
            {
                let name = central.name();
                let copied = contents(&shop.namespace(name.as_str())?.with_deferred(), &range).await?;
                let central = contents(&central.freshness(duet_client::Freshness::Quorum), &range).await?;
                let differs = |key: &&String| copied.get(*key) != central.get(*key);
                if let Some(key) = copied.keys().chain(central.keys()).find(differs) {
                    let [here, there] = [&copied, &central].map(|contents| contents.get(key));
                    return Err(format!(
                        "the copy of {name} at {} has {here:?} for {key}, and not {there:?}",
                        shop.name
                    ));
                }
            }
            Ok(())
        })
        .await
    }
}

async fn contents(namespace: &Namespace, range: &KeyRange) -> Result<Contents, String> {
    let lossy = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let mut list = namespace.list(range.clone()).with_types();
    let mut contents = Contents::new();
    while let Some(line) = list.next().await {
        match line.map_err(text)? {
            Listed::Entry(entry) => drop(contents.insert(lossy(&entry.key), lossy(&entry.value))),
            Listed::Typed(item) if item.element.kind == Kind::Set => {
                let mut members = namespace.set(item.element.key.clone()).members();
                while let Some(member) = members.next().await {
                    *contents.entry(lossy(&item.element.key)).or_default() +=
                        &lossy(&member.map_err(text)?.element.name);
                }
            }
            Listed::Typed(item) => drop(contents.insert(lossy(&item.element.key), lossy(&item.value))),
            _ => {}
        }
    }
    Ok(contents)
}
