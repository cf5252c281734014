//! The lock and election services.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use duet_etcd::wire::{
    etcdserverpb::{
        LeaseGrantRequest, LeaseRevokeRequest, RangeRequest, kv_client::KvClient, lease_client::LeaseClient,
    },
    v3electionpb::{CampaignRequest, LeaderRequest, ProclaimRequest, ResignRequest, election_client::ElectionClient},
    v3lockpb::{LockRequest, LockResponse, UnlockRequest, lock_client::LockClient},
};
use duet_kit::EtcdApi;
use serde_json::json;
use tokio::{task::JoinHandle, time::timeout};
use tonic::{Code, Status, transport::Channel};

use super::{connect, post, until, with_members};

async fn grant(channel: &Channel) -> Result<i64> {
    let grant = LeaseGrantRequest { ttl: 600, id: 0 };
    Ok(LeaseClient::new(channel.clone()).lease_grant(grant).await?.into_inner().id)
}

/// Returns the keys of a line.
async fn waiting(channel: &Channel, name: &str) -> Result<Vec<String>> {
    let key = format!("{name}/").into();
    let range_end = format!("{name}0").into();
    let read = RangeRequest { key, range_end, keys_only: true, ..RangeRequest::default() };
    let found = KvClient::new(channel.clone()).range(read).await?.into_inner().kvs;
    found.into_iter().map(|kv| Ok(String::from_utf8(kv.key.into())?)).collect()
}

fn lock(channel: &Channel, lease: i64) -> JoinHandle<Result<LockResponse, Status>> {
    let mut locks = LockClient::new(channel.clone());
    tokio::spawn(async move { Ok(locks.lock(LockRequest { name: "job".into(), lease }).await?.into_inner()) })
}

/// Each client uses another member.
#[test]
fn a_lock_passes_from_one_client_to_the_next() -> Result<()> {
    with_members(async |members| {
        let one = connect(members, 0).await?;
        let two = connect(members, 1).await?;
        let three = connect(members, 2).await?;
        let leases = [grant(&one).await?, grant(&two).await?, grant(&three).await?, grant(&one).await?];
        let held = lock(&one, leases[0]).await??;
        ensure!(held.key == format!("job/{:x}", leases[0]), "{:?}", held.key);
        ensure!(lock(&two, leases[0]).await??.key == held.key, "the same lease has the lock already");
        let line = async |length: usize| {
            until("the line has another length", async || Ok(waiting(&one, "job").await?.len() == length)).await
        };
        let second = lock(&two, leases[1]);
        line(2).await?;
        // A client that gives up leaves the line.
        let gone = lock(&three, leases[2]);
        line(3).await?;
        gone.abort();
        line(2).await?;
        let third = lock(&three, leases[3]);
        line(3).await?;
        ensure!(!second.is_finished(), "two clients have the lock");
        LockClient::new(three.clone()).unlock(UnlockRequest { key: held.key }).await?;
        ensure!(second.await??.key == format!("job/{:x}", leases[1]), "another client has the lock");
        ensure!(!third.is_finished(), "two clients have the lock");
        // The end of a lease frees the lock.
        LeaseClient::new(one.clone()).lease_revoke(LeaseRevokeRequest { id: leases[1] }).await?;
        ensure!(third.await??.key == format!("job/{:x}", leases[3]), "another client has the lock");
        let refused = lock(&one, 77).await?.err().context("a lease that does not exist")?;
        ensure!((refused.code(), refused.message()) == (Code::Unknown, "etcdserver: requested lease not found"));
        // Without a lease, the server grants one.
        let (_, own) = post(&members.endpoints()[0], "lock/lock", &json!({ "name": "b3du" }))?;
        ensure!(own["key"].as_str().is_some_and(|key| key.starts_with("b3duL")), "{own}");
        let (_, freed) = post(&members.endpoints()[1], "lock/unlock", &json!({ "key": own["key"] }))?;
        ensure!(freed["header"].is_object() && waiting(&one, "own").await?.is_empty(), "{freed}");
        Ok(())
    })
}

#[test]
fn a_waiting_client_gets_the_lock_after_the_loss_of_a_member() -> Result<()> {
    with_members(async |members| {
        let one = connect(members, 0).await?;
        let two = connect(members, 1).await?;
        let held = lock(&one, grant(&one).await?).await??;
        let waits = lock(&two, grant(&two).await?);
        until("no client waits", async || Ok(waiting(&two, "job").await?.len() == 2)).await?;
        members.kill(2)?;
        until("no member answers", async || {
            let mut locks = LockClient::new(one.clone());
            Ok(locks.unlock(UnlockRequest { key: held.key.clone() }).await.is_ok())
        })
        .await?;
        waits.await??;
        Ok(())
    })
}

#[test]
fn a_switch_to_eventual_ends_the_wait_for_a_lock() -> Result<()> {
    with_members(async |members| {
        if !members.are_duet() {
            return Ok(());
        }
        let one = connect(members, 0).await?;
        let two = connect(members, 1).await?;
        let leases = [grant(&one).await?, grant(&two).await?];
        lock(&one, leases[0]).await??;
        let waits = lock(&two, leases[1]);
        until("no client waits", async || Ok(waiting(&one, "job").await?.len() == 2)).await?;
        members.switch("eventual")?;
        let refused = waits.await?.err().context("a lock in an eventual namespace")?;
        ensure!(refused.code() == Code::Unimplemented && refused.message().contains("--to strong"), "{refused}");
        let refused = lock(&one, leases[0]).await?.err().context("a lock in an eventual namespace")?;
        ensure!(refused.code() == Code::Unimplemented && refused.message().contains("--to strong"), "{refused}");
        until("the second client stays in the line", async || Ok(waiting(&one, "job").await?.len() == 1)).await?;
        members.switch("strong")?;
        let held = lock(&one, leases[0]).await??;
        LockClient::new(one.clone()).unlock(UnlockRequest { key: held.key }).await?;
        // The other lease had no value left, and so it ended with the switch.
        lock(&two, grant(&two).await?).await??;
        Ok(())
    })
}

#[test]
fn a_leader_is_elected_observed_and_followed() -> Result<()> {
    with_members(async |members| {
        let one = connect(members, 0).await?;
        let two = connect(members, 1).await?;
        let mut elections = ElectionClient::new(one.clone());
        let name = || LeaderRequest { name: "boss".into() };
        let none = elections.leader(name()).await.err().context("a leader before the election")?;
        ensure!((none.code(), none.message()) == (Code::Unknown, "election: no leader"), "{none}");
        let mut seen = ElectionClient::new(two.clone());
        let observe = tokio::spawn(async move { seen.observe(name()).await });
        let campaign = async |channel: &Channel, value: &'static str| -> Result<_> {
            let campaign = CampaignRequest { name: "boss".into(), lease: grant(channel).await?, value: value.into() };
            Ok(ElectionClient::new(channel.clone()).campaign(campaign).await?.into_inner().leader)
        };
        let first = campaign(&one, "first").await?.context("no proof")?;
        let mut observed = observe.await??.into_inner();
        let mut next = async || -> Result<String> {
            let seen =
                timeout(Duration::from_secs(60), observed.message()).await??.context("the stream has ended")?;
            Ok(String::from_utf8(seen.kv.context("no leader")?.value.into())?)
        };
        ensure!(next().await? == "first");
        let proclaim = |value: &'static str| ProclaimRequest { leader: Some(first.clone()), value: value.into() };
        elections.proclaim(proclaim("changed")).await?;
        ensure!(next().await? == "changed");
        let waits = tokio::spawn({
            let two = two.clone();
            async move { campaign(&two, "second").await }
        });
        until("no client waits", async || Ok(waiting(&one, "boss").await?.len() == 2)).await?;
        let leader = elections.leader(name()).await?.into_inner().kv.context("no leader")?;
        ensure!(leader.value == "changed" && leader.create_revision == first.rev, "{leader:?}");
        elections.resign(ResignRequest { leader: Some(first.clone()) }).await?;
        ensure!(waits.await??.is_some() && next().await? == "second");
        let refused = elections.proclaim(proclaim("late")).await.err().context("a former leader proclaims")?;
        ensure!((refused.code(), refused.message()) == (Code::Unknown, "election: not leader"), "{refused}");
        // A second end of the same leadership changes nothing.
        elections.resign(ResignRequest { leader: Some(first) }).await?;
        ensure!(elections.leader(name()).await?.into_inner().kv.is_some_and(|leader| leader.value == "second"));
        let missing = elections.resign(ResignRequest { leader: None }).await.err().context("no leader is named")?;
        ensure!(missing.message() == "\"leader\" field must be provided", "{missing}");
        json_elections(members)
    })
}

fn json_elections(members: &EtcdApi) -> Result<()> {
    let ask = |path: &str, document| post(&members.endpoints()[2], &format!("election/{path}"), &document);
    let (status, answer) = ask("campaign", json!({ "name": "anNvbg==", "value": "MQ==" }))?;
    ensure!(status == 200 && answer["leader"]["name"] == "anNvbg==", "{answer}");
    let leader = &answer["leader"];
    ensure!(ask("proclaim", json!({ "leader": leader, "value": "Mg==" }))?.0 == 200);
    ensure!(ask("leader", json!({ "name": "anNvbg==" }))?.1["kv"]["value"] == "Mg==");
    ensure!(ask("resign", json!({ "leader": leader }))?.0 == 200);
    let (status, answer) = ask("leader", json!({ "name": "anNvbg==" }))?;
    ensure!(status == 500 && answer["message"] == "election: no leader", "{answer}");
    Ok(())
}
