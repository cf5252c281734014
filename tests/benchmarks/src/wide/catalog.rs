//! All loads, the interfaces and peers that run them, and Duet's goals.

use super::{
    case::Case,
    load::{Data, Load, Op, Space},
    way::Way::{self, Asyncio, Command, EtcdApi, EtcdCommand, Http, JavaScript, Library, Python, RedisCommand},
};
use crate::comparison::thousands;

/// The numbers of clients: of a busy server, of a busy program, and of rivals for one key.
const BUSY: u32 = 256;
const BUSY_PROGRAM: u32 = 64;
const CONTENDERS: u32 = 20;

/// The ways whose clients are cheap enough to show the speed of the nodes.
const PROTOCOLS: &[Way] = &[Library, Http, EtcdApi];
const PACKAGES: &[Way] = &[Python, JavaScript];
/// The protocols that have counters, sets, maps and eventual namespaces.
const OWN_PROTOCOLS: &[Way] = &[Library, Http];

/// The share of its speed that a load should keep when its data ages or grows.
const KEEPS_SPEED: f64 = 0.8;

const QUEUE: &[Op] = &[Op::Put, Op::First, Op::Delete];

/// Returns the cases in groups. The cases of a group share their servers, and run in this order.
///
/// `records` is the largest size. Loads on much data run in two sizes, except in a short run.
pub(super) fn groups(records: u64, is_short: bool) -> Vec<Vec<Case>> {
    let tenth = (records / 10).max(1);
    let hundredth = (records / 100).max(1);

    let mut groups = vec![strong_keys(tenth), eventual_keys(tenth), large_values(), coordination(), types(tenth)];
    if !is_short {
        groups.extend([ranges(hundredth, false), collections(hundredth), aged(tenth), files(tenth, false)]);
    }
    groups.extend([ranges(tenth, true), collections(tenth), aged(records), files(records, true)]);
    groups
}

fn strong_keys(keys: u64) -> Vec<Case> {
    let put = Load::of(&[Op::Put]).on(Data::Keys, keys);
    let get = Load::of(&[Op::Get]).on(Data::Keys, keys);

    let idle = |name, load| {
        let case = Case::with_clients(name, load).beside_etcd(PROTOCOLS).beside_etcd(&[Command]);
        case.beside_nats(&[Library]).beside_redis(&[Python, Asyncio, JavaScript])
    };
    let busy = |name, load: Load, goal: f64| {
        let case = Case::with_clients(name, load.clients(BUSY)).beside_nats(&[Library]).beside_etcd(&[Http]);
        case.beside_etcd(&[Library]).goal(goal).beside_etcd(&[EtcdApi]).goal(2.0)
    };
    vec![
        idle("strong get", get)
            .processor_beside_redis(&[Python])
            .goal(0.5)
            .processor_beside_redis(&[Asyncio, JavaScript]),
        busy("strong get", get, 12.0),
        Case::with_clients("strong get", get.clients(BUSY_PROGRAM))
            .beside_redis(&[Python])
            .beside_redis(&[Asyncio])
            .goal(0.5)
            .beside_redis(&[JavaScript])
            .goal(0.14)
            .processor_beside_redis(&[Asyncio, JavaScript]),
        idle("strong put", put).processor_beside_redis(&[Python, Asyncio, JavaScript]),
        busy("strong put", put, 5.0),
        Case::with_clients("strong put", put.clients(BUSY_PROGRAM))
            .beside_redis(&[Asyncio, JavaScript])
            .processor_beside_redis(&[Asyncio, JavaScript]),
    ]
}

fn eventual_keys(keys: u64) -> Vec<Case> {
    let get = Load::of(&[Op::Get]).on(Data::Keys, keys).space(Space::Eventual);
    let put = Load::of(&[Op::Put]).on(Data::Keys, keys).space(Space::Eventual);
    let one_copy = put.space(Space::OneCopy);
    vec![
        Case::with_clients("eventual get", get.clients(BUSY)).beside_redis(OWN_PROTOCOLS),
        Case::with_clients("eventual put", put).beside_redis(&[Library]),
        Case::with_clients("eventual put", put.clients(BUSY)).beside_redis(&[Library]),
        Case::with_clients("eventual put with one copy", one_copy).beside_redis(OWN_PROTOCOLS),
        Case::with_clients("eventual put with one copy", one_copy.clients(BUSY))
            .beside_redis(&[Http])
            .beside_redis(&[Library])
            .goal(0.8),
    ]
}

fn large_values() -> Vec<Case> {
    // These keys hold 100 MB.
    let put = Load::of(&[Op::Put]).on(Data::Nothing, 1_600).value_bytes(64 << 10).clients(BUSY_PROGRAM);
    let case = Case::with_clients("put of 64 KiB", put).beside_nats(&[Library]).beside_etcd(&[Http, EtcdApi]);
    vec![case.beside_etcd(&[Library]).goal(1.5)]
}

fn coordination() -> Vec<Case> {
    let range = Load::of(&[Op::First]).after(&[Op::Put]).on(Data::Nothing, 10);
    let update = Load::of(&[Op::Update]).on(Data::Keys, 1);
    let lock = Load::of(&[Op::Lock]);
    let with_goal = |case: Case, goal: f64| case.beside_etcd(OWN_PROTOCOLS).beside_etcd(&[EtcdApi]).goal(goal);
    vec![
        with_goal(Case::new("range after a put", range), 1.0),
        with_goal(Case::new("queue", Load::of(QUEUE).new_keys()), 2.0).beside_etcd(PACKAGES),
        Case::with_clients("lock", lock).beside_etcd(PROTOCOLS).beside_etcd(&[Command]).beside_etcd(PACKAGES),
        with_goal(Case::with_clients("lock handovers", lock.clients(CONTENDERS)), 2.0).beside_etcd(PACKAGES),
        Case::with_clients("compare-and-set of one key", update).beside_etcd(PROTOCOLS).beside_nats(&[Library]),
        Case::with_clients("compare-and-set of one key", update.clients(CONTENDERS))
            .beside_etcd(PROTOCOLS)
            .beside_etcd(&[Asyncio, JavaScript])
            .beside_nats(&[Library]),
        Case::with_clients("lease grant and revoke", Load::of(&[Op::Lease]).clients(BUSY_PROGRAM))
            .beside_etcd(PROTOCOLS)
            .beside_etcd(PACKAGES),
        Case::with_clients("lease renewal", Load::of(&[Op::Renew]).clients(BUSY_PROGRAM)).beside_etcd(PROTOCOLS),
        Case::new("put until a watcher has it", Load::of(&[Op::WatchedPut]))
            .beside_etcd(PROTOCOLS)
            .beside_etcd(PACKAGES)
            .beside_nats(&[Library]),
    ]
}

/// Returns the writes to counters, sets and maps.
fn types(keys: u64) -> Vec<Case> {
    let loads = [
        ("counter addition", Load::of(&[Op::Add]).on(Data::Nothing, keys)),
        // Redis writes nothing if a set has the member already.
        ("set addition", Load::of(&[Op::AddMember]).new_keys()),
        ("map write", Load::of(&[Op::SetField]).on(Data::Nothing, keys)),
    ];
    let mut cases = Vec::new();
    for (name, load) in loads {
        let strong = format!("strong {name}");
        let eventual = load.space(Space::OneCopy).clients(BUSY);
        cases.extend([
            Case::with_clients(&strong, load).beside_redis(&[Library, Command]).beside_redis(PACKAGES),
            Case::with_clients(&strong, load.clients(BUSY)).beside_redis(OWN_PROTOCOLS),
            Case::with_clients(&format!("eventual {name} with one copy"), eventual).beside_redis(&[Library]),
        ]);
    }
    cases
}

fn ranges(size: u64, has_goals: bool) -> Vec<Case> {
    let case = |name: &str, steps| Case::new(format!("{name} of {} keys", shown(size)), keys(steps, size));
    let replay = Load::of(&[Op::Replay]).on(Data::History, size).space(Space::History);
    vec![
        case("scan", &[Op::Scan]).beside_etcd(PROTOCOLS).beside_etcd(&[Command]).beside_etcd(PACKAGES),
        case("scan backwards", &[Op::ScanBackwards]).beside_etcd(PROTOCOLS).beside_etcd(&[Command]),
        case("first", &[Op::First]).beside_etcd(PROTOCOLS),
        case("count", &[Op::Count])
            .beside_etcd(PROTOCOLS)
            .goal(has_goals.then_some(1.0))
            .beside_etcd(&[Command])
            .beside_etcd(PACKAGES),
        // A node remembers the counts of the parts that no write has changed.
        Case::new(format!("count of {} keys after a put", shown(size)), keys(&[Op::Count], size).after(&[Op::Put]))
            .beside_etcd(PROTOCOLS)
            .goal(has_goals.then_some(1.0)),
        Case::new(format!("watch that replays {} changes", shown(size)), replay)
            .beside_etcd(PROTOCOLS)
            .beside_etcd(PACKAGES),
        case("delete of a prefix", &[Op::DeletePrefix])
            .beside_etcd(PROTOCOLS)
            .goal(has_goals.then_some(2.0))
            .beside_etcd(&[Command]),
    ]
}

/// Returns the loads on a whole set or map.
fn collections(size: u64) -> Vec<Case> {
    let elements = shown(size);
    let fields = Load::of(&[Op::Fields]).on(Data::Map, size);
    let mut cases =
        vec![Case::new(format!("list of a strong map of {elements}"), fields).beside_redis(OWN_PROTOCOLS)];

    for space in [Space::Strong, Space::Eventual] {
        let load = |steps| Load::of(steps).on(Data::Set, size).space(space);
        let case = |name: &str, steps| {
            let article = if space == Space::Strong { "a" } else { "an" };
            Case::new(format!("{name} of {article} {} set of {elements}", space.name()), load(steps))
        };

        let mut set_size = case("size", &[Op::SetSize]).beside_redis(OWN_PROTOCOLS);
        if space == Space::Strong {
            let smaller = load(&[Op::SetSize]).on(Data::Set, size.div_ceil(10));
            set_size = set_size.beside_redis(&[Command]).beside_redis(PACKAGES);
            set_size = set_size.beside_itself(&[Library], "a tenth", smaller).goal(KEEPS_SPEED);
        }
        let changed = load(&[Op::SetSize]).after(&[Op::RemoveMember, Op::AddMember]);
        cases.extend([
            Case::new(format!("{} after a write", set_size.name), changed).beside_redis(&[Library]),
            set_size,
            case("list", &[Op::Members]).beside_redis(OWN_PROTOCOLS),
            case("delete", &[Op::DeleteSet]).beside_redis(OWN_PROTOCOLS).beside_redis(&[Command]),
        ]);
    }
    cases
}

/// Returns loads on a prefix or a set in which many records have come and gone, beside the same loads on new ones.
fn aged(deletes: u64) -> Vec<Case> {
    let case = |name: &str, ways, fresh: Load, data| {
        // Small values shorten the setup.
        let fresh = fresh.new_keys().value_bytes(32);
        let case = Case::new(format!("{name} after {} deletes", shown(deletes)), fresh.on(data, deletes));
        case.beside_itself(ways, "fresh", fresh).goal(KEEPS_SPEED)
    };
    vec![
        case("queue", PROTOCOLS, Load::of(QUEUE), Data::DeletedKeys),
        case("lock", PROTOCOLS, Load::of(&[Op::Lock]), Data::DeletedKeys),
        case("eventual queue", &[Library], Load::of(QUEUE).space(Space::Eventual), Data::DeletedKeys),
        case(
            "set addition and removal",
            &[Library],
            Load::of(&[Op::AddMember, Op::RemoveMember]),
            Data::RemovedMembers,
        ),
    ]
}

/// Returns the commands that move all data to or from a file.
fn files(size: u64, has_goals: bool) -> Vec<Case> {
    let case = |name: &str, load| Case::new(format!("{name} of {} records", shown(size)), load);
    let export = keys(&[Op::Export], size);
    let restore_snapshot = keys(&[Op::RestoreSnapshot], size).after(&[Op::SaveSnapshot, Op::DeleteNamespace]);
    let restore_backup = keys(&[Op::RestoreBackup], size).after(&[Op::Backup, Op::DeleteNamespace]);
    let import = Load::of(&[Op::Import]).on(Data::Nothing, size);
    let import = import.after(&[Op::DeleteNamespace, Op::CreateNamespace, Op::WriteFile]);
    vec![
        case("export", export).beside_etcd(&[Command]),
        case("snapshot save", keys(&[Op::SaveSnapshot], size)).beside_etcd(&[Command]),
        case("backup", keys(&[Op::Backup], size)).beside_closest(Command, EtcdCommand, "export", export),
        case("snapshot restore", restore_snapshot).beside_closest(Command, EtcdCommand, "offline", restore_snapshot),
        case("restore of a backup", restore_backup).beside_closest(Command, RedisCommand, "import", import),
        // The import deletes the data that the other cases share, so it must be the last one.
        case("import", import).beside_redis(&[Command]).goal(has_goals.then_some(2.0)),
    ]
}

fn keys(steps: &'static [Op], size: u64) -> Load {
    Load::of(steps).on(Data::Keys, size)
}

fn shown(size: u64) -> String {
    thousands(size as f64)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_name_and_a_peer_identify_a_row() {
        let mut seen = BTreeSet::new();
        for row in groups(1_000_000, false).into_iter().flatten().flat_map(|case| case.rows) {
            assert!(seen.insert((row.name.clone(), row.peers[0].label())), "{}", row.name);
        }
    }
}
