//! Clones, old disks and missing volumes. The operator runs only the commands that Duet prints.

use anyhow::{Context, Result, ensure};
use duet_kit::until;

use super::{
    Machine,
    clocks::{DAY_S, back_to_1970},
};

/// Returns the command in a message that begins with some words, and ends at a backtick or with the message.
pub(super) fn advised(message: &str, beginning: &str) -> Result<String> {
    let at = message.find(beginning).with_context(|| format!("{beginning:?} is not advised in: {message}"))?;
    Ok(message[at..].split('`').next().unwrap_or_default().to_owned())
}

/// Follows the advice for the unsent writes of a refused node, and returns their list.
fn unsent_writes(machine: &Machine, admin: &Machine, message: &str) -> Result<String> {
    machine.run(&advised(message, "duetd --config")?)?;
    ensure!(machine.run("stat -c %a node-*.duet")? == "600");
    machine.run(&format!("mv node-*.duet '{}'", admin.path("").display()))?;
    admin.run(&advised(message, "duet recover")?)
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
        machine.set_clock(0)?;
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
    ensure!(unsent_writes(&c, &a, &message)?.is_empty());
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
    let [mut a, mut b, mut c] = three()?;
    let mut d = Machine::new()?;
    a.run("duet ns set-deferred orders on; duet put carts known x --copies 3")?;
    a.await_redundancy(3)?;

    // Node 3 takes two writes while it is alone, and is then given up.
    a.kill();
    b.kill();
    until("a ticket", || Ok(c.run("duet put orders 7 paid --defer --only-nodes 3").is_ok()))?;
    c.run("duet put carts unsent y --only-nodes 3")?;
    c.fails("duet node invite --replace 1 --lost --yes", "duet recover --help")?;
    c.kill();
    a.start()?;
    b.start()?;
    d.set_up(&(a.run("duet node invite --replace 3 --lost --yes")? + " $LOOPBACK"))?;
    a.await_redundancy(3)?;

    c.start()?;
    let message = c.await_refusal()?;
    ensure!(
        !c.run("tail -n 30 log | sed -n '/ serving /h; / serving /!H; $ {x; p}'")?.contains("connected to a peer")
    );
    let listed = unsent_writes(&c, &a, &message)?;
    ensure!(listed.lines().count() == 2, "{listed}");
    ensure!(listed.contains("orders\tdeferred\t3-1") && listed.contains("carts\tput\tunsent\ty"), "{listed}");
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
        "cp -a '{0}/node' '{0}/.config' .; sed -i '/^listen\\|^advertise/s/{1}/{2}/' node/duetd.toml; sed -i \"s|{0}|$HOME|\" {3}",
        a.home.path().display(),
        a.address(),
        b.address(),
        ".config/duet/contexts/*.toml"
    ))?;
    a.start()?;
    a.run("duet get orders 1")?;

    b.start()?;
    let message = b.await_refusal()?;
    ensure!(message.contains(&format!("node 1 answers at {}", a.address())), "{message}");
    let administrator = b.run("ls .config/duet/keys/*/*.key")?;
    join_again(&mut b, &a, &message)?;
    ensure!(!b.path(&administrator).exists(), "the clone keeps the administrator's key of its original");
    let nodes = |status: &serde_json::Value| status["nodes"].as_array().map(Vec::len);
    a.await_status("two nodes", |status| status["healthy"] == true && nodes(status) == Some(2)).map(drop)
}

#[test]
fn a_node_that_was_set_up_by_hand_founds_no_cluster_without_its_volume() -> Result<()> {
    let mut a = Machine::by_hand()?;
    a.run("duet ns create orders")?;

    a.kill();
    a.run("mv node/data volume; mkdir node/data")?;
    a.start()?;
    let message = a.await_refusal()?;
    ensure!(message.contains("Mount its disk"), "{message}");

    a.run(&advised(&message, "delete ")?.replace("delete", "rm"))?;
    a.start()?;
    until("an empty cluster", || Ok(a.run("duet ns create orders").is_ok()))
}

#[test]
#[ignore = "make test-all: takes long"]
fn a_day_of_mishaps_under_load_loses_nothing() -> Result<()> {
    let [a, mut b, mut c] = three()?;
    let load = r#"n=0; while [ ! -e stop ]; do n=$((n + 1))
        for name in orders carts; do duet put $name $n x --ttl 1d --timeout 5s && echo $name $n >>acknowledged || true; done
    done"#;
    let mut load = a.shell(&format!("timeout 900 sh -c '{load}' >/dev/null 2>&1"))?.spawn()?;
    let mishaps = (|| -> Result<()> {
        // A boot in 1970, and a clock that is two months ahead.
        b.kill();
        b.set_clock(back_to_1970()?)?;
        b.start()?;
        a.await_problem("behind the time of the cluster")?;
        b.set_clock(60 * DAY_S)?;
        a.await_problem("ahead of the time of the cluster")?;
        b.set_clock(0)?;
        a.await_redundancy(3)?;

        // A missing volume. Its node is off meanwhile, so this is the time to take an image of the machine.
        c.kill();
        let mut clone = Machine::new()?;
        let moved = format!("sed -i '/^listen\\|^advertise/s/{}/{}/' node/duetd.toml", c.address(), clone.address());
        clone.run(&format!("cp -a '{}' .; {moved}", c.path("node").display()))?;
        c.run("cp -a node/data image; mv node/data volume; mkdir node/data")?;
        c.start()?;
        ensure!(c.await_refusal()?.contains("Mount its disk"));
        c.run("rmdir node/data; mv volume node/data")?;
        c.start()?;
        a.await_redundancy(3)?;

        clone.start()?;
        let message = clone.await_refusal()?;
        ensure!(unsent_writes(&clone, &a, &message)?.is_empty());
        a.await_redundancy(3)?;

        // The machine returns to its image.
        c.kill();
        c.run("rm -r node/data; mv image node/data")?;
        c.start()?;
        let message = c.await_refusal()?;
        ensure!(unsent_writes(&c, &a, &message)?.is_empty());
        join_again(&mut c, &a, &message)?;
        a.await_redundancy(3).map(drop)
    })();
    a.run("touch stop")?;
    load.wait()?;
    mishaps?;

    a.run("for name in orders carts; do duet ns verify $name; duet scan $name --keys-only | sed \"s/^/$name /\"; done >stored")?;
    let lost = a.run("[ -s acknowledged ]; grep -vxFf stored acknowledged || true")?;
    ensure!(lost.is_empty(), "{lost}");
    Ok(())
}

#[test]
#[ignore = "make test-all: takes long"]
fn the_node_that_a_majority_of_old_disks_has_left_behind_stops_and_lists_its_writes() -> Result<()> {
    let [mut a, mut b, mut c] = three()?;
    b.kill();
    c.kill();
    for machine in [&mut b, &mut c] {
        machine.run("cp -a node/data earlier")?;
        machine.start()?;
    }
    a.await_status("the second starts", |status| {
        status["healthy"] == true && status["nodes"][1]["boot"] == 2 && status["nodes"][2]["boot"] == 2
    })?;
    a.run("duet put orders precious v")?;

    a.kill();
    b.kill();
    c.kill();
    for machine in [&mut b, &mut c] {
        machine.run("rm -r node/data; mv earlier node/data")?;
        machine.start()?;
    }
    // A node creates no replica before it has registered its start.
    until("a namespace of the old disks", || {
        Ok(c.run("duet ns create later --nodes 2,3 || duet ns show later").is_ok())
    })?;
    c.run("duet put later k v; duet put orders fork v")?;

    a.start()?;
    let message = a.await_refusal()?;
    let listed = unsent_writes(&a, &c, &message)?;
    ensure!(listed.contains("orders\tput\tprecious\tv"), "{listed}");
    Ok(())
}
