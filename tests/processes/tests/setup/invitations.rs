//! Repeated commands, and invitations that must be refused.

use anyhow::{Result, ensure};

use super::Machine;

#[test]
fn init_can_be_repeated_but_never_founds_a_second_cluster() -> Result<()> {
    let mut server = Machine::new()?;
    server.fails("duetd init --listen $API --http nowhere", "no valid configuration")?;
    server.set_up("duetd init $LOOPBACK --zone paris")?;
    server.run("duet client list; duet ns create orders; duet put orders 1 tea; duet balance")?;
    let status = server.run("duet status")?;
    ensure!(status.contains("survives no failure") && status.contains("orders (1 of 3)"), "{status}");

    let files = "cat node/duetd.toml node/pki/*.key .config/duet/contexts/*";
    let before = server.run(files)?;
    ensure!(server.run("duetd init $LOOPBACK --zone paris")?.contains("already node 1"));
    server.fails("duetd init --zone lyon", "with --zone paris")?;
    ensure!(server.run(files)? == before);

    // The volume is not mounted.
    server.kill();
    server.run("mv node/data volume")?;
    server.fails("duetd --config node/duetd.toml", "Mount its disk")?;
    server.fails("duetd init", "Mount its disk")?;

    // It is back, and the administrator has lost the context.
    server.run("mv volume node/data; rm -r .config")?;
    server.set_up("duetd init")?;
    ensure!(server.run("duet get orders 1")? == "tea");
    Ok(())
}

#[test]
fn an_invitation_allows_nothing_but_its_own_enrolment() -> Result<()> {
    let mut server = Machine::new()?;
    server.set_up("duetd init $LOOPBACK")?;
    let token = |command: &str| server.run(&format!("{command} | cut -d ' ' -f 3"));
    let of_ada = token("duet client invite ada")?;
    let expired = token("duet client invite ada --ttl 1ms")?;
    let revoked = token("duet node invite")?;
    server.run(&format!("duet invitation revoke {revoked}"))?;

    let laptop = Machine::new()?;
    laptop.fails(&format!("duet join {expired}"), "expired")?;
    laptop.fails(&format!("duet join {}", &of_ada[..60]), "damaged")?;
    laptop.fails(&format!("duet join {revoked}"), "for a server")?;
    laptop.fails(&format!("duetd join $LOOPBACK {of_ada}"), "for a client")?;
    laptop.fails(&format!("duetd join $LOOPBACK {revoked}"), "was revoked")?;
    ensure!(laptop.run("find . -type f")?.is_empty(), "a refusal has left a file");

    laptop.run(&format!("echo {of_ada} >mail; duet join - <mail; duet join --token-file mail"))?;
    ensure!(laptop.run("duet whoami")?.contains("ada"));
    laptop.fails("duet node invite", "admin")?;
    laptop.fails(&format!("duet join {of_ada} --dir service"), "used up")?;

    server.run("duet client revoke ada")?;
    laptop.fails("duet whoami", "revoked")?;
    laptop.fails("duet join --token-file mail", "revoked")?;
    let records = server.run("duet audit --json; cat log")?;
    ensure!(
        records.contains("use invitation") && records.contains("client ada with the role client, key"),
        "{records}"
    );
    ensure!(!records.contains("duet1_"), "a log has an invitation");

    // Another cluster with the same name takes the address.
    let foreign = token("duet node invite")?;
    server.kill();
    server.set_up("rm -r node; duetd init $LOOPBACK")?;
    server.run("duet client list")?;
    laptop.fails(&format!("duetd join $LOOPBACK {foreign}"), "another cluster")?;
    server.fails(&format!("duetd join {foreign}"), "another cluster")
}

#[test]
fn a_restored_cluster_knows_its_clients_and_refuses_the_revoked_ones() -> Result<()> {
    let mut server = Machine::new()?;
    server.set_up("duetd init $LOOPBACK")?;
    let laptop = Machine::new()?;
    for name in ["ada", "lost"] {
        let join = server.run(&format!("duet client invite {name} --grant '*' --read"))?;
        laptop.run(&format!("{join} --name {name}"))?;
    }
    server.run("duet ns create orders; duet put orders 1 tea; duet client revoke lost; duet snapshot save saved")?;

    server.kill();
    server.set_up("mv node/pki kept; rm -r node .config; duetd init $LOOPBACK --authority kept")?;
    server.run("duet snapshot restore saved; duet client list | grep ada")?;
    ensure!(laptop.run("duet get orders 1 --context ada")? == "tea");
    laptop.fails("duet get orders 1 --context lost", "revoked")
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn a_revoked_key_loses_the_http_api() -> Result<()> {
    const CURL: &str = "curl --fail --silent --no-buffer --cacert shop/ca.pem \
                        --cert shop/client.pem --key shop/client.key https://$API/v1";
    let mut server = Machine::new()?;
    server.set_up(
        r#"duetd init $LOOPBACK --api-listen $API; sed -i '/^.api.$/a clients = "pki/ca.pem"' node/duetd.toml"#,
    )?;
    server.run("duet ns create orders; duet client invite shop --grant orders --read | duet join - --dir shop")?;

    let watch_ended_with = server.run(&format!(
        "{CURL}/ns/orders/watch --max-time 60 >events &
         until [ -s events ]; do kill -0 $!; duet put orders 1 tea; done >&2
         duet client revoke shop >&2
         wait $! || echo $?"
    ))?;
    ensure!(watch_ended_with != "28", "the watch has lasted until curl's timeout");
    ensure!(server.run(&format!("{CURL}/ready")).is_err());

    // The same holds for a certificate in `tls.revoked`.
    server.run(&format!("rm -r shop; duet client invite shop | duet join - --dir shop; {CURL}/ready"))?;
    server.kill();
    server.run(r#"sed -i '/^.tls.$/a revoked = "../shop/client.pem"' node/duetd.toml"#)?;
    server.start()?;
    server.await_status("the node serves", |status| status["healthy"] == true)?;
    ensure!(server.run(&format!("{CURL}/ready")).is_err());
    Ok(())
}

#[test]
fn nodes_leave_with_warnings_and_can_join_again() -> Result<()> {
    let [mut a, mut b, mut c] = [Machine::new()?, Machine::new()?, Machine::new()?];
    a.set_up("duetd init $LOOPBACK")?;
    b.set_up(&(a.run("duet node invite --no-signer")? + " $LOOPBACK --hosts kv.example"))?;
    c.set_up(&(a.run("duet node invite --no-signer")? + " $LOOPBACK"))?;
    a.await_redundancy(3)?;

    a.fails("duet node remove 1", "only running signer")?;
    a.fails("duet node invite --replace 1 --no-signer", "only running signer")?;
    a.fails("duet node invite --replace 2 --lost", "still runs")?;

    // The successor keeps the hosts of its machine, and does not sign either.
    b.kill();
    let join = a.run("duet node invite --replace 2 --lost")?;
    b.set_up(&format!("rm -r node/data; {join}"))?;
    ensure!(b.run(&format!("{join} --hosts kv.example"))?.contains("already node 4"));
    b.fails(&format!("{join} --hosts other.example"), "without other.example")?;
    ensure!(!b.path("node/pki/ca.key").exists());

    a.await_status("the replacement", |status| status["nodes"][2]["id"] == 4)?;
    a.run("duet node remove 4")?;
    b.kill();
    let join = a.run("duet node invite")?;
    b.fails(&join, "If that node was removed")?;
    ensure!(b.run(&format!("rm -r node/data; {join}"))?.contains("now node 5"));
    Ok(())
}
