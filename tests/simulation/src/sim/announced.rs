//! A run in which an etcd client reads after each event of its watch, while the namespace gets a new member.
//! That member is then cut off for a while.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use duet_client::{Namespace, NewNamespace};
use duet_etcd::{
    KvService,
    wire::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse, watch_request::RequestUnion},
};
use duet_front::Caller;
use duet_proto::NodeId;
use duet_transport::sim::Link;
use futures::{
    StreamExt,
    stream::{BoxStream, FuturesUnordered},
};
use tokio::time::{Instant, sleep};
use tonic::{Request, Status};

use super::{
    Bug, Finding, RECOVERY, World,
    placement::{Run, check},
    simulate, text, until,
    world::address,
};

const WRITER: u32 = 1;
/// The other founder.
const OLD: u32 = 2;
const NEW: u32 = 4;
const KEY: &str = "version";
/// The time between two writes, and between two reads.
const PAUSE: Duration = Duration::from_millis(10);
/// The node of the watch waits for a silent member again after 10 s and 20 s.
const PARTITION: Duration = Duration::from_secs(25);
/// The time for the links to return, and for the member to catch up.
const RETURN: Duration = Duration::from_secs(4);
/// The new member must serve reads for this long.
const SERVES: Duration = Duration::from_secs(2);

/// The place of the watcher.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Case {
    AtFounder,
    FarFromNewMember,
    /// Its node forwards the watch, also after it has joined.
    AtNewMember,
}

/// Runs one seed. The writes need long to reach the new member.
///
/// # Errors
/// If a read at the new member is older than an event, or the partition holds many events back.
pub fn run_announced_writes(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    let case = [Case::AtFounder, Case::FarFromNewMember, Case::AtNewMember][seed as usize % 3];
    simulate(seed, async {
        let mut run = Run::start(seed, 4, "", planted).await?;
        run.admin.hold_balance(true).await.map_err(text)?;
        let members = [WRITER, OLD].map(NodeId).into();
        run.create("routes", NewNamespace { members, ..NewNamespace::eventual() }).await?;
        let routes = run.client.namespace("routes").map_err(text)?.session(false);
        delay(&run.world, WRITER, Duration::from_millis(300));
        if case == Case::FarFromNewMember {
            delay(&run.world, OLD, Duration::from_millis(120));
        }
        sleep(Duration::from_secs(5)).await;

        let watcher = if case == Case::AtNewMember { NEW } else { OLD };
        let etcd = run.world.etcd().lock().get(&watcher).cloned().ok_or("the watcher's node is down")?;
        let announced = AtomicU64::new(0);
        let story = async {
            until(async || check(announced.load(Relaxed) > 0, "the watch has no event")).await?;
            let members = [WRITER, OLD, NEW].map(NodeId).into();
            let join = async { run.admin.timeout(RECOVERY).set_members("routes", members).await.map_err(text) };
            futures::try_join!(join, read(routes.on(NodeId(NEW)), &announced))?;
            if watcher == NEW {
                return Ok(());
            }

            run.world.cut(&[NEW], false, true);
            events_flow(&announced).await?;
            run.world.cut(&[NEW], false, false);
            sleep(RETURN).await;
            read(routes.on(NodeId(NEW)), &announced).await
        };
        tokio::select! {
            biased;
            result = write(routes.on(NodeId(WRITER))) => result?,
            result = watch(&etcd, &announced) => result?,
            result = story => result?,
        }
        run.finish().await
    })
}

/// Delays the packets from a node to the new member.
fn delay(world: &World, from: u32, by: Duration) {
    world.net.set_link(address(from).ip(), address(NEW).ip(), Some(Link { delay: by..by, ..Link::CALM }));
}

/// Writes rising numbers.
async fn write(member: Namespace) -> Result<(), String> {
    for version in 1_u64.. {
        member.put(KEY, version.to_string()).await.map_err(text)?;
        sleep(PAUSE).await;
    }
    Ok(())
}

/// Notes the number in the latest event.
async fn watch(etcd: &KvService, announced: &AtomicU64) -> Result<(), String> {
    let mut answers = watch_key(etcd, "routes", KEY).await?;
    while let Some(answer) = answers.next().await {
        for entry in answer.map_err(text)?.events.into_iter().filter_map(|event| event.kv) {
            announced.fetch_max(number(&entry.value)?, Relaxed);
        }
    }
    Err("the watch has ended".into())
}

/// Begins a watch of one key through etcd's API.
pub(super) async fn watch_key(
    etcd: &KvService,
    namespace: &str,
    key: &'static str,
) -> Result<BoxStream<'static, Result<WatchResponse, Status>>, String> {
    let create = RequestUnion::CreateRequest(WatchCreateRequest { key: key.into(), ..Default::default() });
    let mut request = Request::new(WatchRequest { request_union: Some(create) });
    let mut caller = Caller::new(([10, 0, 2, 1], 2379).into(), Some(namespace.parse().map_err(text)?));
    caller.certified = Some("proxy".into());
    request.extensions_mut().insert(caller);
    Ok(etcd.watch(request).await.boxed())
}

/// Checks that most tenths of a second have an event, until the end of the partition.
async fn events_flow(announced: &AtomicU64) -> Result<(), String> {
    let step = Duration::from_millis(100);
    let mut delayed = Duration::ZERO;
    let began = Instant::now();
    while began.elapsed() < PARTITION {
        let before = announced.load(Relaxed);
        sleep(step).await;
        if announced.load(Relaxed) == before {
            delayed += step;
        }
    }
    check(delayed < PARTITION / 4, &format!("a silent member has held events back for {delayed:?}"))
}

/// Begins a read every few milliseconds, until the new member has served for a while.
async fn read(member: Namespace, announced: &AtomicU64) -> Result<(), String> {
    let read_once = async || {
        let known = announced.load(Relaxed);
        let Ok(found) = member.get(KEY).await else { return Ok(false) };
        let found = found.map_or(Ok(0), |entry| number(&entry.value))?;
        check(found >= known, &format!("a read of version {found} is older than the event of {known}")).map(|()| true)
    };
    let began = Instant::now();
    let mut served = None;
    let mut reads = FuturesUnordered::new();
    let mut ticks = tokio::time::interval(PAUSE);
    while served.is_none_or(|since: Instant| since.elapsed() < SERVES) {
        check(began.elapsed() < RECOVERY, "the new member serves no read")?;
        tokio::select! {
            biased;
            Some(result) = reads.next() => if result? {
                served.get_or_insert_with(Instant::now);
            },
            _ = ticks.tick() => reads.push(read_once()),
        }
    }
    Ok(())
}

fn number(value: &[u8]) -> Result<u64, String> {
    str::from_utf8(value).map_err(text)?.parse().map_err(text)
}
