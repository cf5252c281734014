//! What a client remembers: the positions of its watches when nodes fail, and a namespace that was replaced.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use bytes::Bytes;
use duet_client::{Event, KeyRange};
use duet_proto::{
    Boot, Epoch, Error, KeyChange, LocalPlace, Meta, Mode, NamespaceId, NodeId, Op, Outcome, Token, WatchCursor,
    WatchEvent, WatchPage, WatchPosition, WatchStart,
};
use tokio::time::{Instant, timeout};

use crate::fake::{Act, Fake, data, fails, ip, meta, stamp, written};

/// Members of an eventual namespace. Each knows only the positions that it has told, as members do that have forgotten
/// which writes all of them have. `changes` is the number of changes so far. After every sixth answer, the connection breaks.
fn members(changes: Arc<AtomicU64>) -> Fake {
    let mut held = 0;
    let fake = Fake::new(3, move |node, request| {
        let Op::Watch(watch) = &request.op else { return data(Outcome::Value(None), meta(0)) };
        let now = changes.load(SeqCst);
        let known = match &watch.start {
            WatchStart::After(WatchCursor { local: Some(local), .. }) if local.node == NodeId(node) => local.sequence,
            WatchStart::After(_) => {
                return fails(Error::Compacted { why: "every member has the writes after it".into(), first: None });
            }
            _ => now,
        };
        let change = |number| {
            WatchEvent::Changed(KeyChange {
                key: "k".into(),
                stamp: stamp(number),
                value: Some(Bytes::from(number.to_string())),
                attributes: Default::default(),
                expired: false,
                previous: None,
                previous_attributes: Default::default(),
                revision: 0,
            })
        };
        let next = WatchCursor {
            namespace: NamespaceId(1),
            place: WatchPosition::Frontier(Token { epoch: Epoch(1), seen: Vec::new() }),
            local: Some(LocalPlace { node: NodeId(node), boot: Boot(1), sequence: now }),
            seen: Vec::new(),
            scanned: None,
        };
        let page = WatchPage { events: (known + 1..=now).map(change).collect(), next };
        let token = Some(Token { epoch: Epoch(1), seen: Vec::new() });
        match data(Outcome::Watched(Box::new(page)), Meta { token, ..meta(0) }) {
            Act::Answer(answer) if known == now && watch.hold_ms > 0 => {
                held += 1;
                if held % 6 == 0 { Act::Break } else { Act::Hold(Duration::from_secs(2), answer) }
            }
            answer => answer,
        }
    });
    fake.stage(|stage| stage.modes[0].1 = Mode::Eventual);
    fake
}

fn value(event: Event) -> Bytes {
    let Event::Changed(change) = event else { panic!("an unexpected event: {event:?}") };
    change.value.unwrap()
}

/// The node also asks the client to leave its connection after 30 to 35 s.
#[tokio::test(start_paused = true)]
async fn an_eventual_watch_stays_with_its_node_when_the_connection_ends() {
    let changes = Arc::new(AtomicU64::new(0));
    let mut fake = members(changes.clone());
    let orders = fake.orders().await;
    let mut watch = orders.watch(KeyRange::all()).restarting().start().await.unwrap();
    for number in 1..=10u64 {
        assert!(timeout(Duration::from_secs(20), watch.next()).await.is_err(), "there is no change yet");
        changes.store(number, SeqCst);
        assert_eq!(value(watch.next().await.unwrap().unwrap()), number.to_string());
    }
    let asked = fake.asked();
    assert!(asked.iter().all(|node| *node == asked[0]), "{asked:?}");
}

#[tokio::test(start_paused = true)]
async fn an_eventual_watch_begins_again_soon_if_its_node_is_gone() {
    let mut fake = members(Arc::new(AtomicU64::new(0)));
    let orders = fake.orders().await;
    let mut watch = orders.watch(KeyRange::all()).restarting().start().await.unwrap();
    let node = fake.asked()[0];
    assert!(timeout(Duration::from_secs(1), watch.next()).await.is_err());
    let began = Instant::now();
    fake.net.crash(ip(node));
    assert_eq!(watch.next().await.unwrap().unwrap(), Event::Restarted);
    assert!(began.elapsed() < Duration::from_secs(12), "{:?}", began.elapsed());
}

/// Both namespaces are in epoch 1, so only the position in the log shows that there is another one.
#[tokio::test(start_paused = true)]
async fn what_is_known_of_a_deleted_namespace_is_forgotten() {
    let mut fake = Fake::new(3, |_, _| written(900));
    let orders = fake.orders().await;
    orders.put("a", "1").await.unwrap();
    fake.script(|_, _| written(5));
    fake.stage(|stage| {
        // The number of a namespace is its place in this list.
        stage.modes.insert(0, ("other".into(), Mode::Strong, vec![1, 2, 3], Some(1)));
        stage.version = 2;
    });
    orders.put("a", "2").await.unwrap();
    orders.put("a", "3").await.unwrap();
    let seen: Vec<_> = fake.requests().iter().map(|(_, request)| request.attempt.unwrap().seen).collect();
    assert_eq!(seen, [0, 900, 5]);
}
