//! The budget of memory holds for large requests, large answers, and clients that read nothing.

use std::{io::Read, net::TcpStream, path::PathBuf};

use duet_etcd::wire::etcdserverpb::RangeRequest;
use duet_proto::{Consistency, DataRequest, KeyRange, Op, Request, ScanLimit};
use prost::Message;
use tokio::runtime::Runtime;

use super::{resources::one_node, *};
use crate::etcd_server::frames::{Frames, Received};

const BUDGET: u64 = 256 << 20;
const UNREAD: &str = "duet_unread_answers_bytes";
/// The size from which unread answers fill their part of the budget.
const FULL: f64 = (BUDGET / 7) as f64;

/// A control group below the test's own. The kernel kills a process that exceeds its limit.
struct ControlGroup(PathBuf);

impl ControlGroup {
    /// Returns `None` if the machine gives this user no such group.
    fn with_limit(bytes: u64) -> Option<ControlGroup> {
        let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
        let of_version_1 = groups.lines().find_map(|line| line.split_once(":memory:"));
        let (own, file) = match of_version_1 {
            Some((_, own)) => (format!("/memory{own}"), "memory.limit_in_bytes"),
            None => (groups.lines().find_map(|line| line.strip_prefix("0::"))?.into(), "memory.max"),
        };
        let folder = PathBuf::from(format!("/sys/fs/cgroup{own}/duet-test-{}", std::process::id()));
        fs::create_dir(&folder).ok()?;
        let group = ControlGroup(folder);
        fs::File::options()
            .write(true)
            .open(group.0.join(file))
            .ok()?
            .write_all(bytes.to_string().as_bytes())
            .ok()?;
        Some(group)
    }
}

impl Drop for ControlGroup {
    fn drop(&mut self) {
        fs::remove_dir(&self.0).ok();
    }
}

/// Returns a size in the status of the node's process, in bytes.
fn memory(site: &mut Site, name: &str) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{}/status", site.cluster.pid(1)?))?;
    let kib = status.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
    Ok(kib.context("the node has ended")?.parse::<u64>()? << 10)
}

#[test]
#[ignore = "make test-all: takes long"]
fn many_large_values_need_little_memory() -> Result<()> {
    let mut site = one_node("limits.memory_bytes = 536870912", None)?;
    site.run(
        "ops",
        "bench team-a.shop -y --clients 128 --connections 8 --keys 1000 --value-size 1000000 --duration 4s",
    )?;
    let peak = memory(&mut site, "VmHWM:")?;
    ensure!((100 << 20..512 << 20).contains(&peak), "{peak} bytes");
    Ok(())
}

#[test]
#[ignore = "make test-all: takes long"]
fn clients_that_read_nothing_need_little_memory() -> Result<()> {
    let group = ControlGroup::with_limit(BUDGET);
    let port = Port::claim()?;
    let api = format!("127.0.0.1:{}", port.number());
    let mut site =
        one_node(&format!("limits.memory_bytes = {BUDGET}\napi.listen = {api:?}\napi.anonymous = \"admin\""), None)?;
    match &group {
        Some(group) => fs::write(group.0.join("cgroup.procs"), site.cluster.pid(1)?.to_string())?,
        None => println!("there is no control group, so only the size of the process is checked"),
    }
    site.all("ops", &["ns set-history team-a.shop 10m", "ns create team-b.shop"])?;
    let runtime = Runtime::new()?;
    let writer = runtime.block_on(site.client("app-a"))?;
    for name in NAMESPACES {
        let namespace = writer.namespace(name)?;
        for number in 0..10 {
            runtime.block_on(namespace.put(format!("large/{number}"), "v".repeat(1_000_000)))?;
        }
        runtime.block_on(namespace.put("medium", "v".repeat(15_000)))?;
    }

    // Each client asks for more than its sockets hold.
    for path in ["keys", "watch?present=true"] {
        let request = format!("GET /v1/ns/team-a.shop/{path} HTTP/1.1\r\nHost: localhost\r\n\r\n");
        let connect = |_| {
            let mut client = TcpStream::connect(&api)?;
            client.write_all(request.repeat(6).as_bytes())?;
            Ok(client)
        };
        let mut clients = (0..200).map(connect).collect::<Result<Vec<_>>>()?;
        clients[0].read_exact(&mut [0])?;
        clients.extend(ask_until_refused(&api)?);
        others_are_served_beside(&mut site, clients).context(path)?;
    }

    // Each of etcd's ranges is assembled from ten pages.
    let range = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() }.encode_to_vec();
    let mut clients = Vec::new();
    for _ in 0..40 {
        let mut client = Frames::connect(&format!("127.0.0.1:{}", site.ports[0][0].number()))?;
        let call = client.begin("/etcdserverpb.KV/Range", &[]);
        client.message(call, &range);
        client.send()?;
        while client.next()? == Received::Other {}
        clients.push(client);
    }
    others_are_served_beside(&mut site, clients).context("etcd's API")?;

    // Smaller answers add up, here to 300 MB.
    let get = RangeRequest { key: "medium".into(), ..RangeRequest::default() }.encode_to_vec();
    let connect = || {
        let mut client = Frames::connect(&format!("127.0.0.1:{}", site.ports[0][0].number()))?;
        for _ in 0..1000 {
            let call = client.begin("/etcdserverpb.KV/Range", &[]);
            client.message(call, &get);
        }
        client.send().map(|()| client)
    };
    let mut clients = (0..20).map(|_| connect()).collect::<Result<Vec<_>>>()?;
    // While so many calls are open, the node may lack the memory or the time for their answers, and refuse most of them.
    until("small answers fill their part of the budget", || {
        let is_full = site.cluster.metric(1, UNREAD).is_some_and(|bytes| bytes > FULL);
        if !is_full && site.cluster.metric(1, "duet_requests_in_flight") == Some(0.0) {
            let client = clients.push_mut(connect()?);
            client.ping();
            client.send()?;
            client.wait_for(&Received::Pong)?;
        }
        Ok(is_full)
    })?;
    others_are_served_beside(&mut site, clients).context("smaller answers")?;

    // Duet's own protocol brings all requests at once.
    for consistency in [Consistency::Linearizable, Consistency::Local] {
        let mut client = runtime.block_on(site.cluster.direct(1))?;
        let scan = Op::Scan { range: KeyRange::all(), limit: ScanLimit::default(), cursor: None };
        let scan = Request::Data(DataRequest { consistency, ..DataRequest::new(NAMESPACES[0].parse()?, scan) });
        runtime.block_on(async {
            let requests = (0..500).map(|_| client.send(scan.clone(), PATIENCE)).collect::<Result<Vec<_>>>()?;
            client.answer(requests[499]).await
        })?;
    }

    let peak = memory(&mut site, "VmHWM:")? - memory(&mut site, "RssFile:")?;
    ensure!(peak < BUDGET, "the node has used {} MiB", peak >> 20);
    Ok(())
}

/// Adds clients that read nothing, until one is refused. That must not take its whole timeout.
fn ask_until_refused(api: &str) -> Result<Vec<TcpStream>> {
    let request = "GET /v1/ns/team-a.shop/keys?timeout=60s HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let mut clients = Vec::new();
    let mut status = [0; 12];
    while &status != b"HTTP/1.1 503" {
        ensure!(clients.len() < 200, "the last answer is {}", status.escape_ascii());
        let mut client = TcpStream::connect(api)?;
        client.set_read_timeout(Some(Duration::from_secs(30)))?;
        client.write_all(request.repeat(6).as_bytes())?;
        client.read_exact(&mut status).context("the node holds a read for which it has no room")?;
        clients.push(client);
    }
    Ok(clients)
}

/// Waits until some clients of the first team fill its part of the budget. Ends them after the other team was served.
fn others_are_served_beside(site: &mut Site, clients: impl Sized) -> Result<()> {
    site.cluster.wait_metric(1, UNREAD, |bytes| bytes > FULL)?;
    ensure!(site.succeed("ops", "scan team-b.shop --limit 1")?.len() > 100);
    site.succeed("ops", "put team-a.shop small 1")?;
    drop(clients);
    site.cluster.wait_metric(1, UNREAD, |bytes| bytes == 0.0)
}
