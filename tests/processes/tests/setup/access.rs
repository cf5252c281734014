//! Who can use a cluster with default settings, on each of its ports.

use std::{fs, process::Stdio};

use anyhow::{Result, ensure};
use duet_kit::{post, root, tools, until};

use super::Machine;

/// Lets the following commands of a line use the identity in the folder `till`.
const AS_TILL: &str = "set -a; . till/client.env; set +a";
const CURL: &str = "curl --silent --show-error --noproxy '*' --write-out ' %{http_code}'";

/// Returns a server with the HTTP API, with etcd's API for `payroll` at `$SPARE`, and with two namespaces.
fn server(options: &str) -> Result<Machine> {
    let mut server = Machine::new()?;
    let address = server.address();
    server.run(&format!("duetd init --listen {address} --http {address} --api-listen $API {options}"))?;
    server.run(r#"printf '[etcd.listeners]\n"%s" = "payroll"\n' $SPARE >>node/duetd.toml"#)?;
    server.start()?;
    server.run("duet upgrade --raise; duet ns create payroll --history 1h; duet ns create shop.tea")?;
    server.run("duet put payroll ada 90000; duet put shop.tea price 3")?;
    Ok(server)
}

/// Returns the body and the status of a `GET` with the certificate of `till`.
fn get_as_till(server: &Machine, path: &str) -> Result<String> {
    let identity = "--cacert $DUET_CACERT --cert $DUET_CERT --key $DUET_KEY";
    server.run(&format!("{AS_TILL}; {CURL} {identity} $DUET_URLS/v1/{path}"))
}

/// Returns the body and the status of a read of the key `ada` through etcd's API.
fn read_as_etcd(server: &Machine, options: &str) -> Result<String> {
    server.run(&format!(r#"{CURL} {options} http://$SPARE/v3/kv/range -d '{{"key":"YWRh"}}'"#))
}

#[test]
fn a_new_cluster_serves_only_granted_access() -> Result<()> {
    let server = server("")?;
    server.fails("duet client invite till --read", "--grant")?;
    server.fails("duet client invite till --grant 'shop.*'", "--read")?;
    server.run("duet client invite till --grant 'shop.*' --read --write | duet join --dir till")?;

    // The client has its grant, and nothing else.
    server.run(&format!("{AS_TILL}; duet put shop.tea price 4"))?;
    let advice = "duet grant payroll --to till --read";
    server.fails(&format!("{AS_TILL}; duet get payroll ada"), advice)?;
    let read_as_etcd = || post(&server.ports[2], "/v3/kv/range", r#"{"key":"YWRh"}"#);
    let (_, refusal) = read_as_etcd()?;
    ensure!(refusal.contains("user name is empty") && refusal.contains("duet grant"), "{refusal}");

    // The advice of the refusal works.
    ensure!(server.run(&format!("{advice}; {AS_TILL}; duet get payroll ada"))? == "90000");

    // The status tells once the cluster is open.
    ensure!(!server.run("duet status")?.contains("is open"));
    server.run("duet grant --open")?;
    ensure!(server.run("duet status")?.contains("the cluster is open"));
    ensure!(read_as_etcd()?.0 == 200);
    Ok(())
}

#[test]
fn neither_a_restart_nor_a_restore_changes_whether_a_cluster_is_open() -> Result<()> {
    let mut open = server("")?;
    open.run(
        "duet grant --open; duet grant 'shop.*' --to till --read; duet backup backup; duet snapshot save saved",
    )?;
    open.kill();
    open.start()?;
    open.await_status("the cluster is still open", |status| status["open"] == true)?;

    let folder = open.run("pwd")?;
    for restore in [format!("duet restore {folder}/backup"), format!("duet snapshot restore {folder}/saved")] {
        let mut new = Machine::new()?;
        new.set_up("duetd init $LOOPBACK")?;
        new.run(&format!("{restore}; duet user show till | grep shop"))?;
        ensure!(new.run("duet whoami --json")?.contains(r#""closed":true"#), "{restore} has opened the cluster");
    }
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn no_port_serves_a_foreign_web_page() -> Result<()> {
    let server = server("")?;
    server.run("duet grant --open")?;
    let metrics = |header: &str| server.run(&format!("{CURL} -H '{header}' http://{}/metrics", server.address()));

    for header in ["Origin: https://news.example", "Sec-Fetch-Site: cross-site", "Host: news.example"] {
        ensure!(
            read_as_etcd(&server, &format!("-H '{header}' -H 'Authorization: x'"))?.ends_with(" 403"),
            "{header}"
        );
        ensure!(server.run(&format!("{CURL} -H '{header}' http://$SPARE/metrics"))?.ends_with(" 403"), "{header}");
        ensure!(metrics(header)?.ends_with(" 403"), "{header}");
    }

    // Programs on this machine, and the probes of a load balancer, are still served.
    ensure!(metrics("Host: localhost")?.ends_with(" 200"));
    ensure!(server.run(&format!("{CURL} -H 'Host: balancer' http://$SPARE/health"))?.ends_with(" 200"));
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn only_the_authority_of_the_cluster_gives_an_identity_over_http() -> Result<()> {
    let server = server("")?;
    let read = |files: &str| {
        let identity = format!("--cert {files}.pem --key {files}.key");
        server.run(&format!("{CURL} --cacert node/pki/ca.pem {identity} https://$API/v1/ns/payroll/keys/ada"))
    };

    server.run("duet client invite till --grant 'shop.*' --read | duet join --dir till")?;
    ensure!(get_as_till(&server, "ns/shop.tea/keys/price")? == "3 200");
    let refusal = get_as_till(&server, "ns/payroll/keys/ada")?;
    ensure!(refusal.ends_with(" 403") && refusal.contains("duet grant payroll --to till --read"), "{refusal}");

    server.run("duet client invite ops --role admin | duet join --dir ops")?;
    ensure!(read("ops/client")? == "90000 200");

    // Another cluster has the same name, and a node is no user.
    server.run("duet pki init --cluster duet --dir other; duet pki issue --dir other --client ops --role admin")?;
    ensure!(read("other/client-ops")?.ends_with(" 401"));
    ensure!(read("node/pki/node")?.ends_with(" 401"));
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn withdrawing_a_name_ends_its_keys_its_password_and_its_grants() -> Result<()> {
    let server = server("")?;
    let with_password =
        || server.run(&format!("{CURL} --cacert node/pki/ca.pem -u till:secret https://$API/v1/ns/payroll/keys/ada"));

    for withdrawal in ["duet client revoke till", "duet user delete till"] {
        server.run("rm -rf till; echo secret | duet user add till --password")?;
        server.run("duet client invite till --grant payroll --grant 'shop.*' --read | duet join --dir till")?;
        server.run("duet client invite till >unused")?;
        ensure!(with_password()? == "90000 200");

        server.run(withdrawal)?;
        ensure!(with_password()?.ends_with(" 401"), "{withdrawal}");
        until("the key is refused", || Ok(server.fails(&format!("{AS_TILL}; duet whoami"), "revoked").is_ok()))?;
        let refusal = get_as_till(&server, "whoami")?;
        ensure!(refusal.contains("was revoked") && refusal.ends_with(" 403"), "{refusal}");
        server.fails("duet join --token-file unused --dir again", "revoked")?;
        server.fails("duet user show till", "no user")?;
    }
    Ok(())
}

#[test]
fn the_open_invitations_of_a_revoked_administrator_end() -> Result<()> {
    let server = server("")?;
    server.run("duet client invite till --role admin | duet join --dir till")?;
    server.run(&format!("{AS_TILL}; duet client invite friend --role admin >friend"))?;
    server.run("duet client invite colleague >colleague")?;

    server.run("duet client revoke till")?;
    server.fails("duet join --token-file friend --dir first", "revoked")?;
    server.run("duet join --token-file colleague --dir second").map(drop)
}

#[test]
fn a_removed_server_no_longer_administers_the_cluster() -> Result<()> {
    let [mut a, mut b] = [Machine::new()?, Machine::new()?];
    a.set_up("duetd init $LOOPBACK")?;
    fs::write(b.path("invitation"), a.run("duet node invite")?)?;
    b.set_up("duetd join $LOOPBACK <invitation")?;
    until("the context is enrolled", || Ok(a.run("duet client list")?.contains("admin@node-2")))?;

    fs::write(a.path("friend"), b.run("duet client invite friend --role admin")?)?;

    b.fails("duet node remove 2 --yes", "another machine")?;
    a.run("duet node remove 2 --yes")?;
    a.fails("duet join --token-file friend --dir first", "revoked")?;
    until("the context is refused", || Ok(b.fails("duet client invite anyone --role admin", "revoked").is_ok()))?;
    ensure!(!a.run("duet client list")?.contains("admin@node-2"));
    until("the authority's key is erased", || Ok(!b.path("node/pki/ca.key").exists()))?;

    // As a new node, the machine gets a new context.
    b.kill();
    fs::write(b.path("invitation"), a.run("duet node invite")?)?;
    b.set_up("rm -r node/data; duetd join <invitation")?;
    ensure!(b.run("duet whoami")?.contains("admin@node-3"));
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn python_and_javascript_use_an_invitation_also_after_its_certificate_has_expired() -> Result<()> {
    let server = server("--certificate-lifetime 30s")?;
    server.run("duet client invite till --grant 'shop.*' --read --write | duet join --dir till")?;
    server.run("cp till/client.pem first.pem")?;

    let root = root().display().to_string();
    ensure!(std::process::Command::new(format!("{root}/tools/languages")).arg("install").status()?.success());
    let packages = format!("{root}/client/python/src:{}", tools()?.join("languages/python").display());
    let programs = format!(
        "{AS_TILL}; PYTHONPATH='{packages}' python3 '{root}/tests/clients/invited.py'; node '{root}/tests/clients/invited.mjs'"
    );
    server.run(&programs)?;

    // Neither program renews its certificate.
    until("the expiry", || Ok(!server.attempt("openssl x509 -checkend 0 -in first.pem")?.status.success()))?;
    server.run(&format!("{programs}; cmp first.pem till/client.pem"))?;

    server.run("duet client revoke till")?;
    until("a refusal", || Ok(!get_as_till(&server, "whoami").is_ok_and(|answer| answer.ends_with(" 200"))))
}

#[test]
#[ignore = "make test-all: needs root"]
fn other_users_of_the_machine_cannot_use_a_playground() -> Result<()> {
    let mut machine = Machine::new()?;
    let mut playground = machine.shell("exec duet playground --nodes 1 --base-port 0 --etcd >printed")?;
    machine.daemon = Some(playground.stdin(Stdio::null()).spawn()?);
    until("the playground", || Ok(machine.run("grep Ctrl-C printed").is_ok()))?;

    let urls = machine.run("grep -o 'http://[0-9.:]*' printed | uniq")?;
    let [metrics, etcd, api]: [&str; 3] = Vec::from_iter(urls.lines())[..].try_into()?;
    for request in [
        format!("{metrics}/metrics"),
        format!(r#"{etcd}/v3/kv/put -d '{{"key":"YQ==","value":"YQ=="}}'"#),
        format!("{api}/v1/ns/default/keys/a"),
    ] {
        ensure!(machine.run(&format!("{CURL} {request}"))?.ends_with(" 200"), "{request}");
        let answer = machine.run(&format!("setpriv --reuid 65534 --regid 65534 --clear-groups {CURL} {request}"))?;
        ensure!(answer.ends_with(" 403"), "{request}: {answer}");
    }
    Ok(())
}
