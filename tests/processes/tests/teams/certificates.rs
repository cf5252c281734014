//! Users without a password, with the calls by which Kamaji and Cilium's cluster mesh set up their etcd.

use duet_proto::{ClusterName, NodeId};
use duet_transport::{CertificateAuthority, Identity};

use super::*;

#[test]
#[ignore = "make test-all: needs other programs"]
fn certificates_name_the_users_of_kamaji_and_cilium() -> Result<()> {
    let ports = [Port::claim()?, Port::claim()?];
    let settings = format!(
        "etcd.cert = \"web.pem\"\netcd.key = \"web.key\"\netcd.clients = \"web-ca.pem\"\n\
         etcd.listeners = {{ \"127.0.0.1:{}\" = \"kamaji\", \"127.0.0.1:{}\" = \"mesh\" }}",
        ports[0].number(),
        ports[1].number()
    );
    let mut cluster = Cluster::prepare(Layout { hosts: vec![Host { settings, ..Host::local() }] })?;
    let name = ClusterName::new("web")?;
    let folder = cluster.node_folder(1);
    let mut authority = CertificateAuthority::generate(&name, Validity::days(1))?;
    let issued = authority.issue(&Identity::node(name, NodeId(1)), Validity::days(1), &["127.0.0.1".into()])?;
    for (file, text) in [("web.pem", &*issued.cert), ("web.key", &issued.key)] {
        fs::write(folder.join(file), text)?;
    }
    // Each client is its own authority, so that its common name is free.
    let mut authorities = String::new();
    for user in ["root", "root.other", "tenant-1", "remote"] {
        let key = rcgen::KeyPair::generate()?;
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, user.trim_end_matches(".other"));
        params.distinguished_name.push(rcgen::DnType::OrganizationName, user);
        let certificate = params.self_signed(&key)?.pem();
        fs::write(folder.join(format!("{user}.pem")), format!("{certificate}{}", key.serialize_pem()))?;
        authorities += &certificate;
    }
    fs::write(folder.join("web-ca.pem"), authorities)?;
    fs::write(folder.join("server-ca.pem"), authority.cert())?;
    cluster.revive(1)?;
    let site = Site { cluster, ports: Vec::new() };
    site.all("ops", &["upgrade --raise", "ns create kamaji --history 10m", "ns create mesh --history 10m"])?;

    let file = |name: &str| folder.join(format!("{name}.pem")).display().to_string();
    let ask = |user: &str, port: usize, call: &str, document: Value| {
        let options = ["--cacert", &file("server-ca"), "--cert", &file(user)];
        let answer = post(&options, &format!("https://127.0.0.1:{}", ports[port].number()), call, &document)?;
        anyhow::Ok(answer["message"].as_str().unwrap_or("ok").to_owned())
    };
    let set_up = |port: usize, user: &str, permission: Option<Value>| {
        let grant = permission.map(|perm| ("auth/role/grant", json!({ "name": user, "perm": perm })));
        let calls = [
            ("auth/user/add", json!({ "name": user, "options": { "no_password": true } })),
            ("auth/role/add", json!({ "name": user })),
            ("auth/user/grant", json!({ "user": user, "role": user })),
        ];
        calls.into_iter().chain(grant).try_for_each(|(call, document)| {
            let answer = ask("root", port, call, document)?;
            ensure!(answer == "ok", "{call} for {user}: {answer}");
            Ok(())
        })
    };
    for port in [0, 1] {
        set_up(port, "root", None)?;
        ensure!(ask("root", port, "auth/enable", json!({}))? == "ok");
    }
    set_up(
        0,
        "tenant-1",
        Some(json!({ "permType": "READWRITE", "key": base64("/tenant-1/"), "range_end": base64("/tenant-10") })),
    )?;
    set_up(
        1,
        "remote",
        Some(json!({ "permType": "READ", "key": base64("cilium/state/"), "range_end": base64("cilium/state0") })),
    )?;
    let denied = "etcdserver: permission denied";
    for (user, port, call, key, expected) in [
        ("tenant-1", 0, "kv/put", "/tenant-1/pods/a", "ok"),
        ("tenant-1", 0, "kv/range", "/tenant-10/pods/a", denied),
        ("tenant-1", 0, "kv/compaction", "", denied),
        ("tenant-1", 0, "auth/role/list", "", denied),
        ("tenant-1", 1, "kv/range", "/tenant-1/pods/a", denied),
        ("remote", 1, "kv/range", "cilium/state/nodes", "ok"),
        ("remote", 1, "kv/put", "cilium/state/nodes", denied),
        ("remote", 0, "maintenance/status", "", denied),
    ] {
        let answer = ask(user, port, call, json!({ "key": base64(key) }))?;
        ensure!(answer == expected, "{user}: {call} {key}: {answer}");
    }
    // A renewed certificate may have another key, until another team's root has one of its own.
    let users = |user, port| ask(user, port, "auth/user/list", json!({}));
    ensure!(users("root.other", 0)? == "ok");
    site.all("ops", &["grant mesh --open", "user delete root --in mesh"])?;
    for (call, document) in [
        ("auth/user/add", json!({ "name": "root", "options": { "no_password": true } })),
        ("auth/user/grant", json!({ "user": "root", "role": "root" })),
        ("auth/enable", json!({})),
    ] {
        ensure!(ask("root.other", 1, call, document)? == "ok", "{call}");
    }
    let answers = [users("root", 0)?, users("root", 1)?, users("root.other", 0)?, users("root.other", 1)?];
    ensure!(answers == ["ok", denied, denied, "ok"], "{answers:?}");
    let explained = || Ok(site.succeed("ops", "audit")?.contains("mesh/root is tied to another key"));
    duet_kit::until("the audit log names the key", explained)?;
    site.succeed("ops", "user password root --in mesh --none")?;
    ensure!(users("root", 1)? == "ok");
    // A password keeps others from using a certificate with the same name.
    site.succeed("ops", "user password root --in mesh")?;
    ensure!([users("root", 0)?, users("root", 1)?] == ["ok", denied]);
    for (call, document) in
        [("auth/role/delete", json!({ "role": "tenant-1" })), ("auth/user/delete", json!({ "name": "tenant-1" }))]
    {
        ensure!(ask("root", 0, call, document)? == "ok");
    }
    ensure!(ask("tenant-1", 0, "kv/range", json!({ "key": base64("/tenant-1/pods/a") }))? == denied);
    Ok(())
}
