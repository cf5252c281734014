//! Certificates that renew themselves. `DUET_LIFETIME_S` and `DUET_LOAD_S` make the first test longer.

use std::{fs, time::Duration};

use anyhow::{Result, ensure};
use duet_kit::until;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{Machine, size};

const HTTPS: &str = "curl --fail --silent --show-error --cacert node/pki/ca.pem https://$API/v1/ready";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-all: takes long"]
async fn no_request_fails_and_the_cluster_returns_after_all_certificates_have_expired() -> Result<()> {
    let lifetime_s = size("DUET_LIFETIME_S", 40);
    let mut nodes = [Machine::new()?, Machine::new()?, Machine::new()?];
    let [a, b, c] = &mut nodes;
    a.set_up(&format!("duetd init $LOOPBACK --api-listen $API --certificate-lifetime {lifetime_s}s"))?;
    b.set_up(&(a.run("duet node invite")? + " $LOOPBACK --api-listen $API"))?;
    c.set_up(&(a.run("duet node invite --no-signer")? + " $LOOPBACK --api-listen $API"))?;
    ensure!(a.await_redundancy(3)?["signers"] == json!([1, 2]) && !c.path("node/pki/ca.key").exists());

    a.run("duet ns create orders; duet ns create carts --mode eventual")?;
    c.run(&(a.run("duet client invite shop --grant '*' --read --write")? + " --dir service"))?;
    let first = fs::read(c.path("service/client.pem"))?;
    let client = c.service().await?;
    let namespaces = [client.namespace("orders")?, client.namespace("carts")?];

    let end = Instant::now() + Duration::from_secs(size("DUET_LOAD_S", 50));
    let mut rounds = 0;
    while Instant::now() < end {
        rounds += 1;
        for namespace in &namespaces {
            futures::future::try_join_all((0..8).map(|key| namespace.put(key.to_string(), rounds.to_string())))
                .await?;
        }
        if rounds % 20 == 0 {
            nodes[rounds / 20 % 3].run(HTTPS)?;
            nodes[0].run("duet get orders 0")?;
        }
        sleep(Duration::from_millis(20)).await;
    }
    println!("{} puts, and none has failed", 16 * rounds);
    nodes[2].await_change("service/client.pem", &first)?;

    nodes.iter_mut().for_each(Machine::kill);
    sleep(Duration::from_secs(lifetime_s + 1)).await;

    // The first node stays away, and the one that cannot sign starts before the signer.
    let [a, b, c] = &mut nodes;
    c.start()?;
    until("a warning", || Ok(fs::read_to_string(c.path("log"))?.contains("certificates are not renewed")))?;
    b.start()?;
    until("a read", || Ok(a.run("duet get orders 0").is_ok_and(|value| value == rounds.to_string())))?;
    namespaces[0].put("after", "the outage").await?;
    until("the HTTP API", || Ok(c.run(HTTPS).is_ok()))?;

    a.start()?;
    a.await_redundancy(3).map(drop)
}

#[test]
fn a_cluster_with_an_offline_authority_adopts_renewal() -> Result<()> {
    let office = Machine::new()?;
    let mut nodes = [Machine::new()?, Machine::new()?];
    let [first, second] = nodes.each_ref().map(Machine::address);
    office.run("duet pki init --cluster prod; duet pki issue --client ops --role admin --out ops")?;
    office.fails("duet pki issue --client ops --role admin --out ops", "add --replace")?;
    office.fails("duet pki issue --client ops --out pki/ca --replace", "same identity")?;
    ensure!(office.run("duet pki issue --client ops --role admin --out ops --replace")?.contains("expires"));
    office.run(&format!(
        "duet context add prod --endpoints {first} --cacert pki/ca.pem --cert ops.pem --key ops.key"
    ))?;
    office.run("duet context use prod")?;

    let pki = office.path("pki").display().to_string();
    for (node, id) in nodes.iter_mut().zip(1..) {
        node.run(&format!("mkdir node; duet pki issue --dir {pki} --node {id} --out node/node"))?;
        let listen = node.address();
        let config = [
            format!("node_id = {id}\ncluster = 'prod'\nlisten = '{listen}'\nhttp = 'off'\ndata_dir = 'data'"),
            format!("founders = [{{ id = 1, address = '{first}' }}, {{ id = 2, address = '{second}' }}]"),
            format!("[tls]\nca = '{pki}/ca.pem'\ncert = 'node.pem'\nkey = 'node.key'\n"),
        ];
        fs::write(node.path("node/duetd.toml"), config.join("\n"))?;
        node.start()?;
    }
    office.fails("duet client invite ada", "no node has the authority's key")?;

    // The status warns as long as there is no signer.
    let [a, b] = &mut nodes;
    let by_hand = fs::read(b.path("node/node.pem"))?;
    b.kill();
    b.run("echo 'renew = \"on\"' >>node/duetd.toml")?;
    b.start()?;
    office.await_status("a warning", |status| status["problems"].to_string().contains("has no signer"))?;

    a.kill();
    a.run(&format!("cp {pki}/ca.key node; printf '%s\\n' 'renew = \"on\"' 'ca_key = \"ca.key\"' >>node/duetd.toml"))?;
    a.start()?;
    b.await_change("node/node.pem", &by_hand)?;
    office.await_status("health", |status| status["healthy"] == true && status["signers"] == json!([1]))?;
    b.run(&(office.run("duet client invite ada")? + "; duet whoami")).map(drop)
}

#[test]
#[ignore = "make test-all: takes long"]
fn signers_move_to_a_new_authority() -> Result<()> {
    let [mut a, mut b] = [Machine::new()?, Machine::new()?];
    a.set_up("duetd init $LOOPBACK")?;
    b.set_up(&(a.run("duet node invite --no-signer")? + " $LOOPBACK"))?;
    a.run("duet ns create orders; duet put orders 1 tea")?;
    a.run("duet client invite shop --grant orders --read | duet join --dir service")?;
    let read = |folder: &str| {
        format!(
            "duet get orders 1 --timeout 2s --cacert both.pem --cert {folder}/client.pem --key {folder}/client.key"
        )
    };
    let office = a.run("pwd")?;

    a.run("duet pki init --cluster duet --dir new; cat node/pki/ca.pem new/ca.pem >both.pem")?;
    for node in [&a, &b] {
        node.run(&format!("cp {office}/both.pem node/pki/ca.pem"))?;
    }

    a.run("cp new/ca.key node/pki")?;
    for (node, id) in [(&a, 1), (&b, 2)] {
        node.run(&format!(
            "duet pki issue --dir {office}/new --node {id} --out node; cp node.pem node.key node/pki"
        ))?;
        node.await_change("node/pki/node.pem", &fs::read(node.path("node.pem"))?)?;
    }
    a.run(&read("service"))?;
    a.run("duetd init; cp -r service old; duet client invite shop | duet join - --dir service --replace")?;

    for node in [&a, &b] {
        node.run(&format!("cp {office}/new/ca.pem node/pki"))?;
    }
    until("the end of the old authority", || Ok(a.run(&read("old")).is_err()))?;
    a.await_status("health", |status| status["healthy"] == true)?;
    ensure!(a.run(&read("service"))? == "tea");
    Ok(())
}
