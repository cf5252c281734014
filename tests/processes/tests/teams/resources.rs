//! No client takes all files, connections, streams or memory of a node.

use std::{net::TcpStream, os::unix::fs::PermissionsExt};

use duet_client::{ActionResult, Error, KeyRange};
use duet_etcd::wire::etcdserverpb::watch_client::WatchClient;
use duet_kit::binary;
use futures::{future::join_all, stream};
use tokio::runtime::Runtime;

use super::*;

/// Starts one node with further settings.
pub(super) fn one_node(settings: &str, program: Option<std::path::PathBuf>) -> Result<Site> {
    let ports = [Port::claim()?, Port::claim()?];
    let listener = format!("etcd.listeners = {{ \"127.0.0.1:{}\" = \"team-a.shop\" }}", ports[0].number());
    let host = Host { settings: format!("{listener}\n{settings}"), program, ..Host::local() };
    let site = Site { cluster: Cluster::start(Layout { hosts: vec![host] })?, ports: vec![ports] };
    site.all("ops", &["upgrade --raise", "ns create team-a.shop"])?;
    Ok(site)
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn idle_connections_leave_files_for_the_store_and_room_for_others() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let script = folder.path().join("duetd");
    fs::write(&script, format!("#!/bin/sh\nulimit -Sn 100; ulimit -Hn 850; exec {:?} \"$@\"\n", binary("duetd")?))?;
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755))?;
    let mut site = one_node("", Some(script))?;
    let idle = (0..900).map(|_| TcpStream::connect(("127.0.0.1", site.ports[0][0].number())));
    let _idle = idle.collect::<Result<Vec<_>, _>>()?;
    ensure!(site.call(1, "kv/put", &json!({ "key": base64("k") }))?["header"].is_object());
    let files = fs::read_dir(format!("/proc/{}/fd", site.cluster.pid(1)?))?.count();
    ensure!((82..200).contains(&files), "{files} files");
    Ok(())
}

#[test]
fn a_team_with_all_connections_makes_room_for_others() -> Result<()> {
    let mut site = one_node("limits.connections = 8", None)?;
    Runtime::new()?.block_on(async {
        let mut clients = Vec::new();
        for _ in 0..8 {
            clients.push(site.client("app-a").await?);
        }
        clients.push(site.client("app-b").await?);
        clients[8].namespace("team-a.shop")?.put("k", "1").await?;
        site.succeed("ops", "status").map(drop)
    })
}

#[test]
fn a_connection_without_rights_has_few_streams() -> Result<()> {
    let site = one_node("", None)?;
    let runtime = Runtime::new()?;
    let opened = async || {
        let client = WatchClient::new(tonic::transport::Endpoint::new(site.url(1, 0))?.connect().await?);
        let streams = join_all((0..100).map(async |_| client.clone().watch(stream::pending()).await)).await;
        anyhow::Ok(streams.iter().flatten().count())
    };
    ensure!(runtime.block_on(opened())? == 100);
    site.succeed("ops", "grant --closed --yes")?;
    ensure!(runtime.block_on(opened())? == 16);
    Ok(())
}

#[test]
fn the_work_of_a_batch_is_bounded() -> Result<()> {
    let mut site = one_node("", None)?;
    Runtime::new()?.block_on(async {
        let namespace = site.client("app-a").await?.namespace("team-a.shop")?;
        (0..1000).fold(namespace.batch(), |batch, key| batch.put(key.to_string(), "1")).run().await?;
        let reads = |count| (0..count).fold(namespace.batch(), |batch, _| batch.keys(KeyRange::all(), 1000));
        for mode in ["strong", "eventual"] {
            site.succeed("ops", &format!("ns switch team-a.shop --to {mode} --yes"))?;
            reads(100).run().await?;
            let refused = reads(101).run().await.err().context("it has passed")?;
            ensure!(matches!(refused.cluster(), Some(Error::TooLarge { .. })), "{refused}");
        }
        Ok(())
    })
}

#[test]
fn a_batch_deletes_a_range_of_large_values_at_once() -> Result<()> {
    let mut site = one_node("", None)?;
    Runtime::new()?.block_on(async {
        let namespace = site.client("app-a").await?.namespace("team-a.shop")?;
        for mode in ["strong", "eventual"] {
            site.succeed("ops", &format!("ns switch team-a.shop --to {mode} --yes"))?;
            for key in 0..36 {
                namespace.put(key.to_string(), vec![0; 1 << 20]).await?;
            }
            let results = namespace.batch().delete_range(KeyRange::all()).run().await?.results;
            ensure!(results == [ActionResult::Deleted { keys: 36, more: false }], "{mode}: {results:?}");
        }
        Ok(())
    })
}
