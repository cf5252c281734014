//! Settings and options, from the level of 0.3.0 through an upgrade.

use duet_client::{Admin, Client, NewNamespace, Settings, SettingsChange};
use duet_front::{Call, Origin, Route};
use duet_gate::Charge;
use duet_proto::{
    Build, DataRequest, Level, Mutation, NamespaceName, NodeId, Op, Quota, Request, Requester, Retention, Role,
};
use futures::future::try_join_all;

use super::{Bug, Finding, Plan, RECOVERY, World, duet, newest_level, placement::check, simulate, text, until};

const NAME: &str = "orders";

/// Changes settings on nodes of 0.3.0, on new nodes that are held at its level, and at the newest level.
///
/// # Errors
/// If an acknowledged setting is lost, or a forwarder drops an option.
pub fn run_settings(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut world = World::start(&Plan { second_release: true, ..Plan::scripted(seed) }, planted).await?;
        let operator = install(&mut world, Level::SAFEGUARDS).await?;
        let admin = operator.admin();
        until(async || check(operator.upgrade().await.map_err(text)?.level == Level::SAFEGUARDS, "no level 4"))
            .await?;
        admin.hold_level(true).await.map_err(text)?;
        admin
            .create_namespace(NAME, NewNamespace { members: vec![NodeId(1)], ..NewNamespace::strong() })
            .await
            .map_err(text)?;

        // The released nodes take a patch in several steps.
        let change =
            SettingsChange::default().history(Some(Retention::Revisions(9))).max_watches(Some(7)).pinned(true);
        let mut expected = admin.change_settings(NAME, change).await.map_err(text)?;
        check(expected.pinned && expected.quota.watches == Some(7), &format!("a patch gives {expected:?}"))?;
        expect(&admin, &expected).await?;
        forward_an_option(&world).await?;

        // New nodes take patches at the same time, and a released node still reads them.
        let operator = install(&mut world, Level::NEWEST).await?;
        patch_at_once(&operator, &mut expected, 1_000_000).await?;
        let operator = install(&mut world, Level::SAFEGUARDS).await?;
        expect(&operator.admin(), &expected).await?;

        // The level rises while settings change.
        let operator = install(&mut world, Level::NEWEST).await?;
        operator.admin().hold_level(false).await.map_err(text)?;
        patch_at_once(&operator, &mut expected, 2_000_000).await?;
        newest_level(&operator).await?;
        patch_at_once(&operator, &mut expected, 3_000_000).await?;
        forward_an_option(&world).await?;

        // A snapshot brings all of them back.
        let folder = tempfile::tempdir().map_err(text)?;
        let file = folder.path().join("file");
        duet(&operator, &["snapshot", "save"], &file, None).await?;
        let change = SettingsChange::default().pinned(false).max_keys(None);
        operator.admin().change_settings(NAME, change).await.map_err(text)?;
        duet(&operator, &["snapshot", "restore", "--replace"], &file, None).await?;
        expect(&operator.admin(), &expected).await?;
        world.stop();
        Ok(())
    })
}

/// Restarts all nodes with a build that supports up to this level. Returns a new client.
async fn install(world: &mut World, newest: Level) -> Result<Client, String> {
    for node in 1..=3 {
        world.shut_down(node).await;
        world.install(node, Build { newest, ..Build::new("another") });
        world.boot(node).await?;
    }
    let client = world.client(1, Role::Admin).await?;
    until(async || client.admin().namespaces().await.map_err(text)).await?;
    Ok(client)
}

/// Sets four quotas of the namespace, and four default quotas, each by a command of its own.
async fn patch_at_once(operator: &Client, expected: &mut Settings, limit: u64) -> Result<(), String> {
    for command in ["quota", "default-quota"] {
        let set = async |flag| duet(operator, &["ns", command, NAME, flag], limit.to_string(), None).await;
        try_join_all(["--bytes", "--keys", "--requests", "--disk"].map(set)).await?;
    }

    let limit = Some(limit);
    expected.quota = Quota { bytes: limit, keys: limit, requests: limit, ..expected.quota };
    expected.disk_quota = limit;
    expect(&operator.admin(), expected).await?;

    let defaults = operator.admin().default_quotas().await.map_err(text)?;
    let wanted = Quota { watches: None, ..expected.quota };
    let holds = matches!(&defaults[..], [only] if only.quota == wanted && only.disk == limit);
    check(holds, &format!("an acknowledged default quota is lost: {defaults:?}"))
}

async fn expect(admin: &Admin, expected: &Settings) -> Result<(), String> {
    let found = admin.settings(NAME).await.map_err(text)?;
    check(found == *expected, &format!("an acknowledged setting is lost: {found:?} instead of {expected:?}"))
}

/// Asks a node without a replica for more copies than exist. Only the member can refuse that, so it must get the option.
async fn forward_an_option(world: &World) -> Result<(), String> {
    let node = world.machines[&2].node.as_ref().ok_or("node 2 is down")?;
    let client = node.router().gate().context(Requester::node(NodeId(2)));
    let mut put =
        DataRequest::new(NamespaceName::new(NAME).map_err(text)?, Op::Write { mutation: Mutation::put("k", "v") });
    put.options.copies = 2;

    for route in [Route::Member(None), Route::Node(NodeId(1))] {
        let call = Call { request: Request::Data(put.clone()), route, timeout: RECOVERY };
        let answer = node.service().call(Origin::Client(&client, Charge::Request), &call).await.map_err(text);
        let is_refused = answer.as_ref().is_err_and(|error| error.contains("asks for 2 copies"));
        check(is_refused, &format!("an option is dropped on the route {route:?}: {answer:?}"))?;
    }
    Ok(())
}
