//! The README's four commands in network namespaces, and the replacement of the first server.

use std::fs;

use anyhow::{Context, Result, ensure};
use duet_kit::{Ledger, Link, Writers, root};

use super::{Machine, size};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-all: needs root"]
async fn one_server_grows_to_three_under_load_and_is_replaced() -> Result<()> {
    let link = Link::make(3)?;
    let hosts = link.layout().hosts;
    let readme = fs::read_to_string(root().join("README.md"))?.replace("a.example", &hosts[0].address.to_string());
    let lines = readme.lines().filter_map(|line| line.strip_prefix(['a', 'b', 'c'])?.strip_prefix("# "));
    let [init, invite, second, third]: [&str; 4] = Vec::from_iter(lines)[..].try_into()?;
    let [mut a, mut b, mut c] = [Machine::on(&hosts[0])?, Machine::on(&hosts[1])?, Machine::on(&hosts[2])?];

    a.set_up(init)?;
    let command = a.run(invite)?;
    let token = command.rsplit(' ').next().context("no token")?;

    let shop = Machine::new()?;
    shop.run(&(a.run("duet client invite shop --grant '*' --read --write")? + " --dir service"))?;
    a.run("duet ns create orders; duet ns create carts --mode eventual")?;
    let client = shop.service().await?;
    let loads = [(client.namespace("orders")?, Ledger::new()), (client.namespace("carts")?, Ledger::new())];
    let writers = loads.each_ref().map(|(namespace, ledger)| Writers::start(namespace, ledger, 2));
    loads[0].1.progress(size("DUET_FIRST_WRITES", 1000)).await?;

    // A firewall costs no use of the invitation.
    link.close_port(2, 7400)?;
    b.fails(&command, "Open UDP port 7400")?;
    link.close_port(1, 7400)?;
    b.fails(&command, "no answer on UDP port 7400")?;
    link.heal()?;

    b.set_up(&format!("echo {token} | {second}"))?;
    c.set_up(&format!("echo {token} | {third}"))?;
    ensure!(b.run(&command)?.contains("already node 2"));
    ensure!(b.await_redundancy(3)?["signers"] == serde_json::json!([1, 2, 3]));
    b.run("duet ns set-copies carts 2; duet balance --wait")?;

    // Only an invitation that names the lost node lets its machine join.
    a.kill();
    a.run("rm -r node/data")?;
    a.fails(&b.run("duet node invite")?, "--replace 1")?;
    a.set_up(&b.run("duet node invite --replace 1 --lost")?)?;
    ensure!(a.await_redundancy(3)?["signers"] == serde_json::json!([2, 3, 4]));

    for (writers, (namespace, ledger)) in writers.into_iter().zip(&loads) {
        ledger.progress(100).await?;
        let tally = writers.finish().await?;
        println!("{}: {tally}; {} keys are right", namespace.name(), ledger.verify(namespace).await?);
    }
    Ok(())
}
