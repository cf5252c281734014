//! Errors with which `duetd` ends: each has one clear line and an exit code.

use std::{
    fs::{self, Permissions},
    net::{TcpListener, UdpSocket},
    os::unix::fs::{PermissionsExt, chown},
    path::Path,
    process::Command,
};

use anyhow::{Context, Result, ensure};
use duet_kit::{Cluster, Layout, Port, binary, root};
use duet_proto::ClusterName;
use duet_transport::Validity;

use super::stop_cleanly;

/// A user without files.
const NOBODY: u32 = 65534;

fn prepare(nodes: usize) -> Result<Cluster> {
    Cluster::prepare_as(&ClusterName::new("c")?, Layout::local(nodes))
}

/// Runs a node that must end by itself. Returns its exit code and its output.
fn run(cluster: &mut Cluster, node: u32, flags: &[&str]) -> Result<(Option<i32>, String)> {
    fs::write(cluster.node_folder(node).join("log"), "")?;
    cluster.spawn_with(node, flags, &[])?;
    Ok((cluster.wait_end(node)?.code(), cluster.log(node)))
}

/// Checks that a node ends with `code`, and that one line of its output contains `text`.
fn refuses(cluster: &mut Cluster, node: u32, flags: &[&str], code: i32, text: &str) -> Result<()> {
    let (found, said) = run(cluster, node, flags)?;
    ensure!(said.lines().any(|line| line.contains(text)), "{text:?} is not in\n{said}");
    ensure!(found == Some(code) && !said.contains("panicked"), "it ended with {found:?}:\n{said}");
    Ok(())
}

#[test]
fn configurations_that_are_wrong() -> Result<()> {
    let cluster = &mut prepare(1)?;
    let config = cluster.node_folder(1).join("duetd.toml");
    let good = fs::read_to_string(&config)?;
    let append = |more: &str| fs::write(&config, format!("{good}\n{more}\n"));
    append("[limits]\nvalue_byte = 7")?;
    let text = "duetd.toml:17:1: unknown key `limits.value_byte`; did you mean `limits.value_bytes`?";
    refuses(cluster, 1, &[], 2, text)?;
    append("[limits]\nvalue_bytes = 0")?;
    refuses(cluster, 1, &[], 2, "duetd.toml:17:15: `limits.value_bytes`: 0 is out of range: expected 1 to 16777216")?;
    append("= 7")?;
    refuses(cluster, 1, &[], 2, "duetd.toml:16:1: ")?;
    append("[limits]\nvalue_bytes = 0\nconection = 1")?;
    let (code, said) = run(cluster, 1, &["--check-config", "--gossip", "perhaps"])?;
    assert_eq!((code, said.lines().filter(|line| line.starts_with("duetd: ")).count()), (Some(2), 3), "{said}");
    fs::remove_file(&config)?;
    refuses(cluster, 1, &[], 2, "cannot read the configuration")
}

#[test]
fn certificates_that_are_not_this_nodes() -> Result<()> {
    let cluster = &mut prepare(2)?;
    let flags = ["--tls-cert", "../node2/cert.pem", "--tls-key", "../node2/key.pem"];
    refuses(cluster, 1, &flags, 2, "node 1 (`node_id`)")?;
    let of_client = ["--tls-cert", "../ops.pem", "--tls-key", "../ops.key"];
    refuses(cluster, 1, &of_client, 2, "client/ops?role=admin, but this is node 1")?;
    // These errors may be temporary: files are replaced one after the other.
    refuses(cluster, 1, &flags[2..], 1, "the private key does not belong to the certificate")?;
    refuses(cluster, 1, &["--tls-cert", "nowhere.pem"], 2, "nowhere.pem")?;
    refuses(cluster, 1, &["--cluster", "d"], 2, "the certificate belongs to cluster c, but this is cluster d")?;

    let other = prepare(1)?;
    let ca = other.path("ca.pem");
    refuses(cluster, 1, &["--tls-ca", ca.to_str().unwrap()], 1, "not issued by the configured authority")?;

    cluster.certify_node(1, 1, Validity { from: 946_684_800, until: 1_000_000_000 })?;
    refuses(cluster, 1, &[], 2, "the certificate expired at 2001-09-09T01:46:40Z")?;
    refuses(cluster, 1, &["--check-config"], 2, "the certificate expired at 2001-09-09T01:46:40Z")
}

/// Root can read files that the daemon cannot. The daemon's user is the owner of its data.
#[test]
#[ignore = "make test-all: needs root"]
fn a_key_that_only_root_can_read() -> Result<()> {
    let cluster = &mut prepare(1)?;
    // The other user must reach the program and the files.
    fs::copy(binary("duetd")?, cluster.path("duetd"))?;
    let mode = |path: &Path, mode| fs::set_permissions(path, Permissions::from_mode(mode));
    let mut program = cluster.path("duetd");
    if let Some(folder) = std::env::var_os("ROCKSDB_LIB_DIR") {
        // The library may be in root's home. The check calls none of its functions, so the file for the linker suffices.
        let library = cluster.path("librocksdb.so");
        fs::copy(Path::new(&folder).join("librocksdb.so"), &library)?;
        let script = format!("#!/bin/sh\nLD_PRELOAD='{}' exec '{}' \"$@\"\n", library.display(), program.display());
        program = cluster.path("with-library");
        fs::write(&program, script)?;
        mode(&program, 0o755)?;
    }
    cluster.install(1, Some(program))?;
    mode(&cluster.path(""), 0o755)?;
    let [key, data] = ["key.pem", "data"].map(|name| cluster.node_folder(1).join(name));
    fs::create_dir(&data)?;
    chown(&data, Some(NOBODY), Some(NOBODY)).context("only root can check for another user")?;
    mode(&key, 0o644)?;
    let (code, said) = run(cluster, 1, &["--check-config"])?;
    assert!(code == Some(0) && said.starts_with("ok: ") && said.lines().count() == 1, "{code:?}: {said}");
    mode(&key, 0o600)?;
    let (code, said) = run(cluster, 1, &["--check-config"])?;
    assert!(code == Some(2) && said.contains("uid 65534") && said.contains("key.pem"), "{code:?}: {said}");
    Ok(())
}

#[test]
fn a_file_for_a_directory() -> Result<()> {
    let cluster = &mut prepare(1)?;
    for flags in [&["--data-dir", "key.pem"][..], &["--data-dir", "key.pem", "--check-config"]] {
        refuses(cluster, 1, flags, 2, "key.pem\" exists but is not a directory")?;
    }
    Ok(())
}

#[test]
fn a_directory_of_another_node_or_cluster() -> Result<()> {
    let start_and_stop = |cluster: &mut Cluster| {
        cluster.spawn(1)?;
        cluster.wait_http(1, "/healthz", 200)?;
        stop_cleanly(cluster, 1)
    };
    let cluster = &mut prepare(2)?;
    start_and_stop(cluster)?;

    let data = cluster.node_folder(1).join("data");
    let flags = ["--data-dir", data.to_str().unwrap()];
    let text = "the data directory belongs to node 1 of cluster c, but this is node 2 of cluster c";
    refuses(cluster, 2, &flags, 2, text)?;
    let elsewhere = &mut Cluster::prepare_as(&ClusterName::new("d")?, Layout::local(1))?;
    refuses(elsewhere, 1, &flags, 2, "belongs to node 1 of cluster c, but this is node 1 of cluster d")?;

    // The refused starts have not damaged the data.
    start_and_stop(cluster)
}

/// The peers refuse the node first. Its disk then keeps the refusal.
#[test]
fn another_disk_than_before() -> Result<()> {
    let cluster = &mut Cluster::start(Layout::local(3))?;
    cluster.kill(3)?;
    fs::remove_dir_all(cluster.node_folder(3).join("data"))?;
    refuses(cluster, 3, &[], 2, "Mount its disk")?;

    // Without its mark, the node starts, and its peers notice the other disk.
    fs::remove_file(cluster.node_folder(3).join("duetd.toml.has-store"))?;
    (0..3).try_for_each(|_| refuses(cluster, 3, &[], 2, "the data directory is not the one that node 3 used before"))
}

#[test]
fn a_second_daemon_and_ports_in_use() -> Result<()> {
    let mut first = prepare(1)?;
    let second = &mut prepare(1)?;
    first.revive(1)?;
    // The second process has the first one's configuration.
    let config = first.node_folder(1).join("duetd.toml");
    fs::copy(config, second.node_folder(1).join("duetd.toml"))?;
    for file in ["cert.pem", "key.pem"] {
        fs::copy(first.node_folder(1).join(file), second.node_folder(1).join(file))?;
    }
    let port = Port::claim()?;
    let listen = format!("127.0.0.1:{}", port.number());
    let fresh = |flag| [flag, listen.as_str(), "--data-dir", "fresh"];
    refuses(second, 1, &["--listen", &listen, "--http", "off"], 1, "is in use by another process")?;
    refuses(second, 1, &fresh("--listen"), 1, "cannot listen on the `http` address")?;
    assert_eq!(first.http(1, "/healthz")?.0, 200, "the first one continues");
    stop_cleanly(&mut first, 1)?;

    let _udp = UdpSocket::bind(&listen)?;
    refuses(second, 1, &fresh("--listen"), 1, &format!("cannot listen on {listen}"))?;
    let _tcp = TcpListener::bind(&listen)?;
    refuses(second, 1, &fresh("--http"), 1, &format!("cannot listen on the `http` address {listen}"))
}

#[test]
fn a_corrupt_store() -> Result<()> {
    let cluster = &mut Cluster::start(Layout::local(1))?;
    stop_cleanly(cluster, 1)?;
    let mut files = fs::read_dir(cluster.node_folder(1).join("data/db"))?.map(|entry| entry.unwrap().path());
    let manifest = files.find(|path| path.file_name().unwrap().to_string_lossy().starts_with("MANIFEST")).unwrap();
    let mut bytes = fs::read(&manifest)?;
    let middle = bytes.len() / 2;
    bytes[middle..].iter_mut().take(64).for_each(|byte| *byte ^= 0x5a);
    fs::write(&manifest, bytes)?;
    refuses(cluster, 1, &[], 1, "the store is corrupt")
}

#[test]
fn version_and_check() -> Result<()> {
    let alone = |flag| -> Result<_> {
        let output = Command::new(binary("duetd")?).arg(flag).output()?;
        Ok((output.status.code(), String::from_utf8(output.stdout)?))
    };
    // If the commit is known, it follows the version.
    let (code, version) = alone("--version")?;
    assert!(code == Some(0) && version.starts_with(concat!("duetd ", env!("CARGO_PKG_VERSION"))), "{version}");

    let cluster = &mut prepare(1)?;
    let (code, said) = run(cluster, 1, &["--check-config"])?;
    assert!(code == Some(0) && said.starts_with("ok: node 1 of cluster c, listening on 127.0.0.1:"), "{said}");
    assert!(!cluster.node_folder(1).join("data").exists(), "nothing was touched");

    assert_eq!(alone("--print-config")?, (Some(0), fs::read_to_string(root().join("packaging/duetd.toml"))?));
    assert_eq!(alone("--no-such-flag")?.0, Some(2));
    Ok(())
}
