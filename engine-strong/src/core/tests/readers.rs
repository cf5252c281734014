//! Reads and watchers that must not wait for ever, or without need.

use duet_proto::{Consistency, Error, KeyRange};

use super::{behind::led_by_one, *};

#[test]
fn a_follower_with_a_watcher_gathers_no_entries() {
    let mut script = led_by_one();
    let out = &mut String::new();
    script.soon(out);
    let feed = script.nodes[&2].feed.clone();
    let _watcher = feed.wait(feed.end().map_or(0, |(end, _)| end), &KeyRange::key("other")).unwrap();

    // The second entry tells both followers that the first one is committed.
    script.fill(1, 1);
    script.run_all(out);
    script.fill(1, 1);
    script.run_all(out);

    let applied = [2, 3].map(|id| script.nodes.get_mut(&id).unwrap().host.statuses(script.now)[0].applied);
    assert_eq!(applied, [3, 2]);
}

#[test]
fn a_read_behind_large_ones_ends_at_its_deadline() {
    let mut script = led_by_one();
    script.fill(1, 1 << 20);
    script.run_all(&mut String::new());

    let host = &mut script.nodes.get_mut(&1).unwrap().host;
    let get = DataRequest::new(NamespaceName::system(), Op::Get { key: "k0".into() });
    let mut answers = [(); 5].map(|()| {
        let (reply, answer) = Reply::channel();
        let get = DataRequest { consistency: Consistency::Local, ..get.clone() };
        host.call(ID, get, Hlc::ZERO, script.now + TICK, reply, script.now);
        answer
    });
    script.tick();

    assert!(matches!(answers[3].try_take(), Some(Ok(_))));
    assert!(matches!(answers[4].try_take(), Some(Err(Error::TimedOut { .. }))));
}
