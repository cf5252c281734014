//! Neither team reads, lists or watches the other.

use duet_client::{ClientError, Error, KeyRange};
use duet_proto::{Op, Outcome, Watch, WatchStart};
use duet_routing::Routed;
use etcd_client::{
    Compare, CompareOp, ConnectOptions, DeleteOptions, GetOptions, PutOptions, Txn, TxnOp, WatchOptions,
};
use tokio::{runtime::Runtime, time::timeout};

use super::*;

/// The time within which a watch must end after its right.
const WATCH_ENDS: Duration = Duration::from_secs(10);

fn names(site: &Site, user: &str, command: &str) -> Result<Value> {
    let document = site.json(user, command)?;
    Ok(document["namespaces"].as_array().context("namespaces")?.iter().map(|info| info["name"].clone()).collect())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn teams_use_their_own_namespaces_through_duets_protocol() -> Result<()> {
    let mut site = Site::with_namespaces()?;
    site.all("ops", &["put team-b.shop secret 1", "grant team-a.* --to app-a --read --write"])?;
    // Nothing changes until the cluster is closed.
    ensure!(site.succeed("app-a", "get team-b.shop secret")? == "1\n");
    site.refuse("app-b", "ns list", 1, "role admin")?;
    let runtime = Runtime::new()?;
    let early = runtime.block_on(site.client("app-b"))?.namespace("team-b.shop")?;
    runtime.block_on(early.put("k", "1"))?;
    site.refuse(
        "ops",
        "grant --closed",
        2,
        "user \"app-b\" lacks the permission to write the key \"k\" in namespace team-b.shop",
    )?;
    site.all("ops", &["grant team-b.shop --to app-b --admin", "grant --closed --yes"])?;
    site.settle()?;
    runtime.block_on(early.put("k", "2"))?;

    site.all(
        "app-a",
        &["put team-a.shop k 1", "add team-a.shop n", "lock team-a.shop door -- true", "ns show team-a.shop"],
    )?;
    for command in [
        "get team-b.shop secret",
        "get team-b.shop secret --at 2",
        "put team-b.shop k 1",
        "del team-b.shop secret",
        "scan team-b.shop",
        "watch team-b.shop",
        "lock team-b.shop door -- true",
        "add team-b.shop n",
        "export team-b.shop -",
        "ns show team-b.shop",
        "ns quota team-b.shop",
        "get team-c.unknown k",
        "ns switch team-a.shop --to eventual --yes",
        "grant team-a.shop --to app-b --read",
    ] {
        site.refuse("app-a", command, 1, "permission denied: user \"app-a\"")?;
    }
    for command in [
        "ns create team-a.more",
        "ns quota team-b.shop --keys off",
        "grant * --to app-b --read",
        "grant --open",
        "audit",
        "scan _system",
    ] {
        site.refuse("app-b", command, 1, "role admin")?;
    }
    let folder = tempfile::tempdir()?;
    let (_, text) = site.run("app-b", &format!("snapshot save {}", folder.path().join("all").display()))?;
    ensure!(text.contains("role admin") && !text.contains("majority"), "{text}");
    for command in ["status", "ns list"] {
        ensure!(
            [names(&site, "app-a", command)?, names(&site, "app-b", command)?]
                == NAMESPACES.map(|name| json!([name]))
        );
    }
    let seen = [
        site.succeed("app-a", "whoami")?,
        site.succeed("app-a", "grant list")?,
        site.succeed("app-a", "-o json status")?,
    ]
    .concat();
    ensure!(seen.contains("team-a.*") && !seen.contains("team-b") && !seen.contains("app-b"), "{seen}");

    // The second team lets the first read a part of its keys.
    site.all(
        "app-b",
        &["put team-b.shop /a/1 x", "put team-b.shop /aa y", "grant team-b.shop --to app-a --read --prefix /a/"],
    )?;
    site.all(
        "app-b",
        &["grant team-b.shop --to app-a --read --only /a", "ns switch team-b.shop --to eventual --yes"],
    )?;
    ensure!(site.succeed("app-a", "scan team-b.shop --prefix /a/")?.contains("/a/1"));
    site.refuse("app-a", "get team-b.shop /aa", 1, "the permission to read the key \"/aa\"")?;
    site.refuse(
        "app-a",
        "watch team-b.shop --prefix /a",
        1,
        "the permission to read the keys that begin with \"/a\"",
    )?;
    runtime.block_on(async {
        let guest = site.client("app-a").await?.namespace("team-b.shop")?;
        let watch = |start| {
            Op::Watch(Box::new(Watch {
                range: KeyRange::prefix("/a/"),
                start,
                previous: true,
                bytes: 1000,
                hold_ms: 0,
            }))
        };
        let Outcome::Watched(page) = guest.routing().run(watch(WatchStart::Now)).await?.outcome else {
            anyhow::bail!("no page")
        };
        site.succeed("app-b", "put team-b.shop /aa changed")?;
        for scanned in ["!", "/a/2", "z"] {
            let cursor = duet_proto::WatchCursor { scanned: Some(scanned.into()), ..page.next.clone() };
            let answer = format!("{:?}", guest.routing().run(watch(WatchStart::After(cursor))).await?);
            ensure!(!answer.contains("/aa"), "a cursor has widened the range: {answer}");
        }
        let mut open = guest.watch(KeyRange::prefix("/a/")).start().await?;
        let ended = tokio::spawn(async move { open.next().await });
        site.succeed("app-b", "revoke team-b.shop --from app-a")?;
        let ended = timeout(WATCH_ENDS, ended).await??;
        ensure!(matches!(ended, Some(Err(ClientError::Cluster(Error::Denied(_))))), "{ended:?}");
        Ok(())
    })?;
    site.refuse("app-b", "revoke team-b.shop --from app-a", 4, "no grant")?;

    // A new cluster gets the rights with the data.
    let backup = site.cluster.path("backup").display().to_string();
    site.all("ops", &["ns quota team-a.shop --keys 2", &format!("backup {backup}")])?;
    let other = Site::start()?;
    other.succeed("ops", &format!("restore {backup}"))?;
    ensure!(other.json("ops", "grant list")? == site.json("ops", "grant list")?);
    other.settle()?;
    other.refuse("app-a", "get team-b.shop secret", 1, "permission denied")?;
    other.refuse("app-a", "put team-a.shop third 1", 1, "quota of keys")
}

async fn log_in(url: &str, user: &str) -> Result<etcd_client::Client, etcd_client::Error> {
    etcd_client::Client::connect([url], Some(ConnectOptions::new().with_user(user, "secret"))).await
}

#[track_caller]
fn denied<T>(result: Result<T, etcd_client::Error>) -> Result<()> {
    let text = result.err().map(|error| error.to_string()).unwrap_or_default();
    ensure!(
        text.contains("etcdserver: permission denied"),
        "line {}: {text:?}",
        std::panic::Location::caller().line()
    );
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn teams_use_their_own_namespaces_through_etcds_api() -> Result<()> {
    let site = Site::with_namespaces()?;
    site.all(
        "ops",
        &[
            "user add root --in team-a.shop --password",
            "user give root root --in team-a.shop",
            "user add dev --password",
            "grant team-a.* --to dev --read --write --prefix /a/",
            "grant team-a.shop --to dev --write --only compact_rev_key",
            "grant team-a.shop --to dev --write --prefix /drop/",
            "put team-a.shop /other 1",
            "grant --closed",
        ],
    )?;
    site.settle()?;
    Runtime::new()?.block_on(async {
        // Node 3 asks the members, and must still check the rights.
        for (mode, node) in [("strong", 1), ("strong", 3), ("eventual", 3), ("eventual", 2)] {
            site.succeed("ops", &format!("ns switch team-a.shop --to {mode} --yes"))?;
            let mut root = log_in(&site.url(node, 0), "root").await?;
            let mut dev = log_in(&site.url(node, 0), "dev").await?;
            ensure!(log_in(&site.url(node, 1), "root").await.is_err(), "root belongs to one namespace");
            denied(log_in(&site.url(node, 1), "dev").await?.get("/a/1", None).await)?;
            let own = dev.lease_grant(600, None).await?.id();
            let foreign = root.lease_grant(600, None).await?.id();
            dev.put("/a/1", "x", Some(PutOptions::new().with_lease(own))).await?;
            root.put("/leased", "x", Some(PutOptions::new().with_lease(foreign))).await?;
            if mode == "eventual" {
                until(
                    "the lease's key reaches all members",
                    || Ok(site.run("ops", "ns verify team-a.shop")?.0 == 0),
                )?;
            }
            dev.get("/a/", Some(GetOptions::new().with_prefix())).await?;
            dev.put("/drop/1", "x", None).await?;
            denied(dev.get("/a", Some(GetOptions::new().with_prefix())).await)?;
            denied(dev.put("/drop/1", "x", Some(PutOptions::new().with_prev_key())).await)?;
            denied(dev.delete("/drop/1", Some(DeleteOptions::new().with_prev_key())).await)?;
            denied(dev.put("/a/2", "x", Some(PutOptions::new().with_lease(foreign))).await)?;
            denied(dev.lease_revoke(foreign).await)?;
            denied(dev.lease_time_to_live(foreign, None).await)?;
            denied(dev.leases().await)?;
            denied(dev.user_list().await)?;
            denied(dev.hash_kv(0).await)?;
            denied(async { dev.snapshot().await?.message().await }.await)?;
            if mode == "strong" {
                let holds = || Txn::new().when([Compare::version("/a/none", CompareOp::Equal, 0)]);
                denied(dev.txn(holds().or_else([TxnOp::get("/other", None)])).await)?;
                denied(dev.lock("/other", None).await)?;
                let future = TxnOp::get("/a/1", Some(GetOptions::new().with_revision(1 << 30)));
                let revision = dev.txn(holds().or_else([future])).await?.header().context("a header")?.revision();
                denied(dev.get("/other", Some(GetOptions::new().with_revision(revision))).await)?;
                let later = || Some(GetOptions::new().with_revision(1 << 30));
                denied(dev.get("/other", later()).await)?;
                denied(dev.txn(holds().or_else([TxnOp::get("/other", later())])).await)?;
                let lock = dev.lock("/a/door", None).await?;
                dev.unlock(lock.key()).await?;
                dev.compact(revision, None).await?;
            }
            dev.lease_revoke(own).await?;
            let mut refused = dev.watch("/a", Some(WatchOptions::new().with_prefix())).await?;
            let reason = refused.message().await?.context("an answer")?.cancel_reason().to_owned();
            ensure!(reason == "rpc error: code = PermissionDenied desc = etcdserver: permission denied", "{reason}");
        }

        // etcd's API shows and changes the table of duet.
        let mut root = log_in(&site.url(1, 0), "root").await?;
        let mut dev = log_in(&site.url(3, 0), "dev").await?;
        ensure!(
            root.user_list().await?.users() == ["dev", "root"]
                && root.role_get("user:dev").await?.permissions().len() == 3
        );
        root.role_add("readers").await?;
        root.role_grant_permission("readers", etcd_client::Permission::read("/other")).await?;
        root.user_grant_role("dev", "readers").await?;
        ensure!(site.succeed("ops", "grant list team-a.shop")?.contains("the key \"/other\""));
        ensure!(root.auth_disable().await.is_err(), "the cluster is closed");
        let mut watch = dev.watch("/other", None).await?;
        ensure!(watch.message().await?.is_some_and(|first| first.created() && !first.canceled()));
        site.succeed("ops", "user take dev readers --in team-a.shop")?;
        let last = timeout(WATCH_ENDS, watch.message()).await??.context("an answer")?;
        ensure!(last.canceled() && last.cancel_reason().contains("permission denied"), "{last:?}");
        anyhow::Ok(())
    })?;

    let url = site.url(2, 0);
    let key = json!({ "key": base64("/other") });
    ensure!(post(&[], &url, "kv/range", &key)?["message"] == "etcdserver: user name is empty");
    let token = post(&[], &url, "auth/authenticate", &json!({ "name": "dev", "password": "secret" }))?;
    let header = format!("Authorization: {}", token["token"].as_str().context("a token")?);
    let refusal = post(&["--header", &header], &url, "kv/range", &key)?;
    ensure!(
        refusal["code"] == 7 && refusal["reason"].as_str().is_some_and(|why| why.contains("read the key \"/other\"")),
        "{refusal}"
    );
    ensure!(
        post(&["--header", &header], &site.url(2, 1), "kv/range", &key)?["code"] == 16,
        "a token is for one namespace"
    );
    site.succeed("ops", "user password dev")?;
    until("the token ends", || Ok(post(&["--header", &header], &url, "kv/range", &key)?["code"] == 16))
}
