//! Scripts for the guarantees that span both modes: late writes, conflicts, and the choices of single requests.

use std::{fmt::Debug, time::Duration};

use duet_client::{
    Age, Client, ClientError, ConflictCause, Element, Freshness, KeyRange, Mode, Namespace, NewNamespace,
};
use duet_proto::{NodeId, Role, TypedAction};
use duet_transport::sim::Link;
use tokio::time::{Instant, sleep};

use super::{Bug, Finding, Plan, World, simulate, text, until};

pub(super) const NAME: &str = "shop";

/// A cluster with one namespace, and a handle for each of its members.
pub(super) struct Shop {
    pub(super) world: World,
    pub(super) client: Client,
    pub(super) members: [Namespace; 3],
}

impl Shop {
    pub(super) async fn open(plan: &Plan, planted: Option<Bug>, new: NewNamespace) -> Result<Shop, String> {
        let mut world = World::start(plan, planted).await?;
        let (client, _) = world.create(NAME, new).await?;
        // A client that has seen a switch would not let a member in the old epoch answer.
        let mut open = async |node| {
            let member = world.client(10 + node, Role::Client).await?.namespace(NAME).map_err(text)?.on(NodeId(node));
            until(async || member.freshness(Freshness::Quorum).get("any").await.map_err(text)).await.map(|_| member)
        };
        let members = [open(1).await?, open(2).await?, open(3).await?];
        Ok(Shop { world, client, members })
    }

    pub(super) async fn switch(&self, to: Mode, without: &[NodeId]) -> Result<(), String> {
        let admin = self.client.admin();
        until(async || {
            admin.switch_mode(NAME, to, without.to_vec()).await.map_err(text)?;
            expect("the mode", admin.switch(NAME).await.map(|info| info.namespace.mode), Ok(to))
        })
        .await
    }
}

/// Compares an answer with a value, or with the code of an error.
pub(super) fn expect<T: Debug + PartialEq>(
    what: &str,
    found: Result<T, ClientError>,
    right: Result<T, &str>,
) -> Result<(), String> {
    let is_right = found.as_ref().map_err(ClientError::code) == right.as_ref().map_err(|code| *code);
    is_right.then_some(()).ok_or(format!("{what} is {found:?} instead of {right:?}"))
}

/// Lets a member that a switch has left out return to an eventual epoch, or with odd seeds to a strong one.
///
/// # Errors
///
/// If a late write is lost or counts twice, or a loser is not listed or cannot be put back.
pub fn run_late_merge(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut shop = Shop::open(&Plan::scripted(seed), planted, NewNamespace::eventual()).await?;
        let [here, _, away] = shop.members.clone();
        let order =
            TypedAction::AddOnce { element: Element::counter("sold"), amount: 3, id: "order".into(), keep_ms: 2000 };
        here.copies(3).put("deleted", "old").await.map_err(text)?;
        shop.world.cut(&[3], false, true);
        here.put("early", "here").await.map_err(text)?;
        sleep(Duration::from_secs(1)).await;
        let late = (0..600).fold(away.batch(), |batch, number| batch.put(format!("late/{number}"), "away"));
        let mut late = late.add("sold", 100);
        late.extend([order.clone()]);
        late.put("early", "away")
            .put("later", "away")
            .put("two", "away")
            .delete("deleted")
            .run()
            .await
            .map_err(text)?;
        shop.switch(Mode::Strong, &[NodeId(3)]).await?;
        let mut batch = here.batch().add("sold", 1);
        batch.extend([order]);
        batch.put("later", "here").add_member("two", "here").run().await.map_err(text)?;
        if seed.is_multiple_of(2) {
            shop.switch(Mode::Eventual, &[]).await?;
        }
        // The id expires before its two runs meet.
        sleep(Duration::from_secs(5)).await;
        shop.world.cut(&[3], false, false);
        until(async || {
            expect("the owed members", shop.client.admin().switch(NAME).await.map(|info| info.owed), Ok(vec![]))
        })
        .await?;
        let value = async |member: &Namespace, key| {
            member.freshness(Freshness::Quorum).get(key).await.map(|found| found.map(|found| found.value))
        };
        for member in &shop.members {
            expect(
                "the late counter",
                member.freshness(Freshness::Quorum).counter("sold").get().await,
                Ok(Some(104)),
            )?;
            for (key, right) in
                [("late/599", Some("away")), ("early", Some("away")), ("later", Some("here")), ("deleted", None)]
            {
                expect(key, value(member, key).await, Ok(right.map(Into::into)))?;
            }
            for (key, cause, loser) in [
                ("early", ConflictCause::Late, "here"),
                ("later", ConflictCause::Late, "away"),
                ("two", ConflictCause::TwoTypes, "away"),
            ] {
                let listed = async || {
                    Ok(Vec::from_iter(
                        member
                            .conflicts(KeyRange::key(key))
                            .all()
                            .await?
                            .into_iter()
                            .map(|it| (it.cause, it.loser.value)),
                    ))
                };
                until(async || expect("the list", listed().await, Ok(vec![(cause, Some(loser.into()))]))).await?;
            }
        }
        let conflict = here.conflicts(KeyRange::key("later")).all().await.map_err(text)?.remove(0);
        for right in [Ok(()), Err("compare_failed")] {
            expect("putting back", here.put_back(&conflict, None).await.map(drop), right)?;
        }
        expect("the loser", value(&away, "later").await, Ok(Some("away".into())))?;
        until(async || {
            expect("the rest of the list", away.conflicts(KeyRange::all()).all().await.map(|all| all.len()), Ok(2))
        })
        .await?;
        here.counter("sold").delete().await.map_err(text)?;
        // Markers, receipts and reversals leave nothing behind.
        until(async || {
            let replicas =
                shop.world.statuses().await.into_values().flatten().filter(|status| status.name.as_str() == NAME);
            expect(
                "the rows",
                Ok(Vec::from_iter(replicas.map(|status| (status.keys, status.tombstones)))),
                Ok(vec![(604, 0); 3]),
            )
        })
        .await?;
        shop.world.stop();
        Ok(())
    })
}

/// Reads and writes with each choice, at 80 ms between nodes and then on a member that is cut off. Odd seeds are eventual.
///
/// # Errors
///
/// If a bounded read waits for another node, or a level is served or refused against its rule.
pub fn run_choices(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let (is_strong, one_way) = (seed.is_multiple_of(2), Duration::from_millis(40));
        let new = if is_strong { NewNamespace::strong() } else { NewNamespace::eventual() };
        let mut shop = Shop::open(&Plan::scripted(seed), planted, new).await?;
        shop.world.set_links(&Link { delay: one_way..one_way * 41 / 40, ..shop.world.calm.clone() });
        let (bound, away) = (Duration::from_secs(2), &shop.members[2]);
        for member in shop.members.iter().map(|member| member.freshness(Freshness::Within(bound))) {
            member.get("price").await.map_err(text)?;
            for _ in 0..10 {
                sleep(bound / 3).await;
                let began = Instant::now();
                expect(
                    "a bounded read without a message",
                    member.get("price").await.map(|_| began.elapsed() < 2 * one_way),
                    Ok(true),
                )?;
            }
        }
        shop.world.cut(&[3], false, true);
        if !is_strong {
            // The member cannot know yet that the third copy will not come.
            let written = shop.members[0].copies(3).put("price", "6").await;
            expect("a write with more copies", written.map(drop), Err("not_enough_copies"))?;
        }
        sleep(3 * bound).await;
        for level in [Freshness::Within(bound), Freshness::Quorum] {
            expect("a read without a quorum", away.freshness(level).get("price").await, Err("no_quorum"))?;
        }
        let age = async |member: &Namespace| {
            member.freshness(Freshness::IfPossible).get_with_age("price").await.map(|(_, age)| age)
        };
        expect(
            "the age of a fallback",
            age(away).await.map(|age| (Age::AtMost(3 * bound)..Age::Unknown).contains(&age)),
            Ok(true),
        )?;
        if is_strong {
            // The client has asked only the member without a quorum so far.
            until(async || {
                expect("the age with a quorum elsewhere", age(&away.with(Default::default())).await, Ok(Age::Current))
            })
            .await?;
        } else {
            for (copies, right) in [(2, Ok(())), (3, Err("no_quorum")), (4, Err("invalid_request"))] {
                expect(
                    "a write with more copies",
                    shop.members[0].copies(copies).put("price", "7").await.map(drop),
                    right,
                )?;
            }
        }
        shop.world.cut(&[3], false, false);
        until(async || expect("the age after the partition", age(away).await, Ok(Age::Current))).await?;
        shop.world.stop();
        Ok(())
    })
}

/// Lets a client miss switches, during which the namespace loses the answers of its epoch.
///
/// # Errors
///
/// If its next write has no clear outcome.
pub fn run_missed_switches(seed: u64) -> Result<(), Finding> {
    simulate(seed, async {
        let mut shop = Shop::open(&Plan::scripted(seed), None, NewNamespace::strong()).await?;
        let (idle, admin) = (shop.members[0].with(Default::default()), shop.client.admin());
        idle.counter("sold").add(1).await.map_err(text)?;
        shop.switch(Mode::Eventual, &[]).await?;
        for members in [vec![NodeId(1)], vec![NodeId(2), NodeId(3)]] {
            until(async || admin.set_members(NAME, members.clone()).await.map_err(text)).await?;
            until(async || {
                expect(
                    "the phase",
                    admin.switch(NAME).await.map(|info| info.namespace.phase),
                    Ok(duet_proto::Phase::Stable),
                )
            })
            .await?;
            sleep(Duration::from_secs(5)).await;
        }
        for to in [Mode::Strong, Mode::Eventual].into_iter().cycle().take(1 + seed as usize % 4) {
            shop.switch(to, &[]).await?;
        }
        expect("the first write", idle.counter("sold").add(1).await, Ok(2))?;
        shop.world.stop();
        Ok(())
    })
}
