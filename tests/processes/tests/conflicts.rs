//! Tests conflicts and the guarantees of single requests through the command line.

use anyhow::{Result, ensure};
use duet_kit::{Cluster, Layout, contest, until};
use tokio::runtime::Runtime;

use crate::commands::{expect, refuse, run, succeed};

fn start(mode: &str) -> Result<Cluster> {
    let cluster = Cluster::start(Layout::local(3))?;
    succeed(&cluster, "upgrade --raise")?;
    succeed(&cluster, &format!("ns create shop --mode {mode}"))?;
    Ok(cluster)
}

#[test]
fn a_loser_outlives_kills_and_a_switch_and_is_put_back() -> Result<()> {
    let mut cluster = start("eventual")?;
    Runtime::new()?
        .block_on(async { anyhow::Ok(contest(&cluster.client().await?.namespace("shop")?, "cart".into()).await?) })?;
    (1..=3).try_for_each(|node| cluster.kill(node))?;
    cluster.revive_all()?;
    until("the status counts the conflict", || Ok(run(&cluster, "status")?.1.contains("1 conflict in shop")))?;
    ensure!(succeed(&cluster, "ns switch shop --to strong --plan")?.contains("the switch would cost each read"));
    succeed(&cluster, "ns switch shop --to strong")?;
    let listed = succeed(&cluster, "conflicts shop")?;
    ensure!(listed.contains("node 1  \"lost\"") && listed.contains("node 2  \"won\""), "{listed}");
    let put_back = format!("conflicts shop --put-back {}", &listed[..16]);
    expect(&cluster, &[("conflicts shop --prefix other", ""), ("del shop cart", "")])?;
    refuse(&cluster, &put_back, 4, "add --absent")?;
    expect(&cluster, &[(&format!("{put_back} --absent"), "cart is \"lost\" again\n"), ("get shop cart", "lost\n")])?;
    until("the list is empty", || Ok(succeed(&cluster, "conflicts shop")?.is_empty()))
}

#[test]
fn each_request_chooses_its_guarantees() -> Result<()> {
    for mode in ["strong", "eventual"] {
        let mut cluster = start(mode)?;
        expect(&cluster, &[("add shop sold 5 --id order-7 --copies 3", "5\n"); 3])?;
        refuse(&cluster, "add shop sold 6 --id order-7", 1, "was used to add 5")?;
        ensure!(!succeed(&cluster, "-o json get shop sold --freshness quorum")?.contains("age_ms"));
        until("a bounded read is local", || {
            Ok(succeed(&cluster, "-o json get shop sold --freshness 30s")?.contains("age_ms"))
        })?;
        (2..=3).try_for_each(|node| cluster.kill(node))?;
        refuse(&cluster, "get shop sold --freshness quorum", 5, "no quorum")?;
        ensure!(succeed(&cluster, "-o json scan shop --freshness if-possible")?.contains("age_ms"));
        let missing = cluster.duet(None, &["-ojson", "get", "shop", "none", "--freshness=if-possible"])?.output()?;
        ensure!(String::from_utf8(missing.stdout)?.contains("age_ms"));
    }
    Ok(())
}

#[test]
fn a_full_quota_does_not_refuse_the_retry_of_an_addition() -> Result<()> {
    for mode in ["strong", "eventual"] {
        let cluster = start(mode)?;
        let order = ("add shop sold 5 --id order-7 --copies 3", "5\n");
        expect(&cluster, &[order])?;
        succeed(&cluster, "ns quota shop --keys 1")?;
        until("the quota is full", || Ok(run(&cluster, "put shop other 1")?.0 != 0))?;
        expect(&cluster, &[order; 3])?;
    }
    Ok(())
}
