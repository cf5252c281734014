//! Settings that change at the same time, and options that pass a forwarder.

use duet_client::{Admin, Client, NewNamespace, Settings, SettingsChange};
use duet_front::{Call, Origin, Route};
use duet_gate::Charge;
use duet_proto::{DataRequest, Mutation, NamespaceName, NodeId, Op, Quota, Request, Requester, Retention, Role};
use futures::future::try_join_all;

use super::{Bug, Finding, Plan, RECOVERY, World, duet, placement::check, simulate, text};

const NAME: &str = "orders";

/// Changes several settings at once, and restores them from a snapshot.
///
/// # Errors
/// If an acknowledged setting is lost, or a forwarder drops an option.
pub fn run_settings(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut world = World::start(&Plan::scripted(seed), planted).await?;
        let operator = world.client(1, Role::Admin).await?;
        let admin = operator.admin();
        admin
            .create_namespace(NAME, NewNamespace { members: vec![NodeId(1)], ..NewNamespace::strong() })
            .await
            .map_err(text)?;

        // One patch changes several groups.
        let change =
            SettingsChange::default().history(Some(Retention::Revisions(9))).max_watches(Some(7)).pinned(true);
        let mut expected = admin.change_settings(NAME, change).await.map_err(text)?;
        check(expected.pinned && expected.quota.watches == Some(7), &format!("a patch gives {expected:?}"))?;
        expect(&admin, &expected).await?;
        forward_an_option(&world).await?;

        // Patches at the same time all hold.
        for limit in [1_000_000, 2_000_000] {
            patch_at_once(&operator, &mut expected, limit).await?;
        }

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
