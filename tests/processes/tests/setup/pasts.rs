//! Clones, old disks and missing volumes. The operator runs only the commands that Duet prints.

use anyhow::{Context, Result, ensure};
use duet_kit::until;

use super::Machine;

/// Returns the command in a message that begins with some words, and ends at a backtick or with the message.
fn advised(message: &str, beginning: &str) -> Result<String> {
    let at = message.find(beginning).with_context(|| format!("{beginning:?} is not advised in: {message}"))?;
    Ok(message[at..].split('`').next().unwrap_or_default().to_owned())
}

/// Follows the advice of a refused node: an administrator invites, and the machine joins.
fn join_again(machine: &mut Machine, admin: &Machine, message: &str) -> Result<()> {
    let invitation = admin.run(&advised(message, "duet node invite")?)?;
    machine.set_up(&format!("echo '{invitation}' | {}", advised(message, "duetd join")?))
}

fn three() -> Result<[Machine; 3]> {
    let [mut a, mut b, mut c] = [Machine::new()?, Machine::new()?, Machine::new()?];
    a.set_up("duetd init $LOOPBACK")?;
    a.run("duet ns create orders; duet ns create carts --mode eventual")?;
    for machine in [&mut b, &mut c] {
        machine.set_up(&(a.run("duet node invite")? + " $LOOPBACK"))?;
    }
    a.await_redundancy(3)?;
    Ok([a, b, c])
}

#[test]
fn the_advice_for_an_old_disk_leads_to_a_healthy_cluster() -> Result<()> {
    let [a, _b, mut c] = three()?;
    c.kill();
    c.run("cp -a node/data earlier")?;
    c.start()?;
    a.run("duet put carts later x --copies 3")?;
    a.await_redundancy(3)?;

    c.kill();
    c.run("rm -r node/data; mv earlier node/data")?;
    c.start()?;
    let message = c.await_refusal()?;
    c.run(&advised(&message, "duetd --config")?)?;
    let status = a.await_status("the refusal", |status| status["problems"].to_string().contains("is refused by"))?;
    ensure!(status["problems"].to_string().contains(&advised(&message, "duet node invite")?), "{status}");

    join_again(&mut c, &a, &message)?;
    a.await_redundancy(3)?;
    ensure!(c.path("node/data/node-3/db/CURRENT").exists() && a.run("duet get carts later")? == "x");
    Ok(())
}

#[test]
#[ignore = "make test-all: takes long"]
fn a_removed_node_stops_and_its_machine_joins_again() -> Result<()> {
    let [a, _b, mut c] = three()?;
    let mut d = Machine::new()?;
    c.kill();
    d.set_up(&(a.run("duet node invite --replace 3 --lost")? + " $LOOPBACK"))?;
    a.await_redundancy(3)?;

    c.start()?;
    let message = c.await_refusal()?;
    ensure!(
        !c.run("tail -n 30 log | sed -n '/ serving /h; / serving /!H; $ {x; p}'")?.contains("connected to a peer")
    );
    c.run(&advised(&message, "duetd --config")?)?;
    join_again(&mut c, &a, &message)?;
    a.await_redundancy(4).map(drop)
}

#[test]
fn a_clone_of_the_only_node_stops_and_joins_as_a_new_one() -> Result<()> {
    let [mut a, mut b] = [Machine::new()?, Machine::new()?];
    a.set_up("duetd init $LOOPBACK")?;
    a.run("duet ns create orders; duet put orders 1 paid")?;
    a.kill();
    b.run(&format!(
        "cp -a '{}' .; sed -i '/^listen\\|^advertise/s/{}/{}/' node/duetd.toml",
        a.path("node").display(),
        a.address(),
        b.address()
    ))?;
    a.start()?;
    a.run("duet get orders 1")?;

    b.start()?;
    let message = b.await_refusal()?;
    ensure!(message.contains(&format!("node 1 answers at {}", a.address())), "{message}");
    join_again(&mut b, &a, &message)?;
    let nodes = |status: &serde_json::Value| status["nodes"].as_array().map(Vec::len);
    a.await_status("two nodes", |status| status["healthy"] == true && nodes(status) == Some(2)).map(drop)
}

#[test]
fn a_node_that_was_set_up_by_hand_founds_no_cluster_without_its_volume() -> Result<()> {
    let mut a = Machine::new()?;
    let address = a.address();
    a.run(
        "mkdir node; duet pki init --cluster prod; duet pki issue --node 1; duet pki issue --client ops --role admin",
    )?;
    a.run(&format!("duet context add prod --endpoints {address} --cacert pki/ca.pem --cert pki/client-ops.pem --key pki/client-ops.key"))?;
    let config = [
        format!("node_id = 1\ncluster = 'prod'\nlisten = '{address}'\nhttp = 'off'\ndata_dir = 'data'"),
        format!("founders = [{{ id = 1, address = '{address}' }}]"),
        "tls = { ca = '../pki/ca.pem', cert = '../pki/node-1.pem', key = '../pki/node-1.key' }".into(),
    ];
    std::fs::write(a.path("node/duetd.toml"), config.join("\n"))?;
    a.start()?;
    a.run("duet context use prod; duet ns create orders")?;

    a.kill();
    a.run("mv node/data volume; mkdir node/data")?;
    a.start()?;
    let message = a.await_refusal()?;
    ensure!(message.contains("Mount its disk"), "{message}");

    a.run(&advised(&message, "delete ")?.replace("delete", "rm"))?;
    a.start()?;
    until("an empty cluster", || Ok(a.run("duet ns create orders").is_ok()))
}
