//! The faults of a run and their times. The seed decides all of them before the run begins.

use std::time::Duration;

use duet_proto::{Build, Level};
use duet_store::memory::Fault as DiskFault;
use duet_transport::sim::Bottleneck;
use rand::{RngExt, SeedableRng, seq::SliceRandom};
use rand_chacha::ChaCha8Rng;

/// All properties of a run. The seed determines them.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The zones of the nodes, which repeat: with `ab`, node 3 is in zone `a`. A node in `t` is a tie-breaker.
    pub zones: &'static str,
    /// The time of silence after which a node counts as dead, if it is not the usual one.
    pub dead_after: Option<Duration>,
    /// The seed.
    pub seed: u64,
    /// The highest feature level of the build with which the nodes begin.
    pub level: Level,
    /// The number of nodes: 3 or 5.
    pub nodes: u32,
    /// The number of members of the namespace.
    pub replicas: u32,
    /// The number of clients.
    pub clients: u32,
    /// The number of clients that only read. They have the lowest numbers.
    pub readers: u32,
    /// The number of keys that the clients share.
    pub keys: u16,
    /// The time in which clients work, in simulated time. Faults end with it.
    pub work: Duration,
    /// The duration of a sync.
    pub sync: Duration,
    /// The shortest and the longest one-way delay of a packet.
    pub delay: (Duration, Duration),
    /// The number of lost packets outside of storms, per thousand.
    pub loss_permille: u32,
    /// The number of packets that arrive twice, per thousand.
    pub duplicate_permille: u32,
    /// The number of packets that later ones overtake, per thousand.
    pub reorder_permille: u32,
    /// The bandwidth of each link, if it has a limit.
    pub bottleneck: Option<Bottleneck>,
    /// The faults, in order of time.
    pub faults: Vec<(Duration, Fault)>,
}

/// A fault. The ids of nodes begin with 1.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The process of a node is killed and loses unsynced data. It starts again later.
    Crash {
        /// The node.
        node: u32,
        /// The time until it starts again.
        down: Duration,
    },
    /// All nodes lose power at the same moment, as in one data center. They start again later, one
    /// after the other.
    Blackout {
        /// The time until they start again.
        down: Duration,
    },
    /// Packets between the nodes of `side` and all others are lost, in both directions or only from
    /// `side` to the others.
    Partition {
        /// The nodes of one side.
        side: Vec<u32>,
        /// Whether packets into `side` still arrive.
        one_way: bool,
        /// The duration.
        heal: Duration,
    },
    /// Half of all packets are lost, and the others are delayed.
    Storm {
        /// The duration.
        heal: Duration,
    },
    /// The present leader of the namespace is cut off from the other nodes. Stale reads are most
    /// likely if the partition heals about when the leader notices that it has lost its majority.
    CutLeader {
        /// The duration.
        heal: Duration,
    },
    /// Messages to the leader are delayed more and more. Then its own messages are lost. As long as
    /// old answers arrive, it believes that it leads, while the other nodes elect a new leader.
    /// Half of the clients reach only the old one. It must not take an old answer for a new one.
    LateLeader {
        /// The longest delay of an answer. It is dangerous if it exceeds the election timeout.
        delay: Duration,
    },
    /// The leader crashes. At the moment when another node is elected, that node is cut off, and
    /// the nodes that voted for it crash, too. Then the old leader and the voters return and hold
    /// an election. If the voters have forgotten their votes, the new leader has the same term as
    /// the one that was cut off.
    CrashVoters,
    /// The wall clock of a node jumps.
    Clock {
        /// The node.
        node: u32,
        /// The jump in milliseconds. A negative value sets the clock back.
        by_ms: i64,
    },
    /// The wall clocks of some nodes are far off for a while. If the time is over, all clocks are set right.
    WrongClocks {
        /// The nodes.
        nodes: Vec<u32>,
        /// Their error in milliseconds.
        ahead_ms: i64,
        /// The duration.
        heal: Duration,
    },
    /// A node crashes, and starts again without asking a time server.
    WrongStart {
        /// The node.
        node: u32,
        /// The error of its clock in milliseconds.
        ahead_ms: i64,
        /// The time until it starts again.
        down: Duration,
    },
    /// The syncs of a node take long for a while.
    SlowDisk {
        /// The node.
        node: u32,
        /// The duration of a sync.
        sync: Duration,
        /// The duration of the fault.
        heal: Duration,
    },
    /// Other programs fill the disk of a node up to its reserve.
    FullDisk {
        /// The node.
        node: u32,
        /// The duration.
        heal: Duration,
    },
    /// The disk of a node returns an error. The machine is restarted later.
    FailingDisk {
        /// The node.
        node: u32,
        /// The operations that fail.
        fault: DiskFault,
        /// The time until the restart.
        heal: Duration,
    },
    /// A bit flips in a record on the disk of a node.
    DamagedDisk {
        /// The node.
        node: u32,
    },
    /// The process of a node does not run for a while, and then continues where it was.
    Pause {
        /// The node.
        node: u32,
        /// The duration.
        heal: Duration,
    },
    /// A node is stopped cleanly. It starts again later.
    Stop {
        /// The node.
        node: u32,
        /// The time until it starts again.
        down: Duration,
    },
}

impl Plan {
    /// Draws a plan.
    #[must_use]
    pub fn draw(seed: u64) -> Plan {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let nodes = if rng.random_ratio(1, 5) { 5 } else { 3 };
        let work = Duration::from_secs(rng.random_range(5..=9));
        let slow = rng.random_ratio(1, 4);
        let mut plan = Plan {
            seed,
            level: Level::NEWEST,
            nodes,
            replicas: if rng.random() { nodes } else { 3 },
            clients: rng.random_range(2..=5),
            readers: u32::from(rng.random_ratio(1, 4)),
            keys: rng.random_range(2..=6),
            work,
            sync: Duration::from_micros(rng.random_range(50..=if slow { 20_000 } else { 2_000 })),
            delay: (
                Duration::from_micros(rng.random_range(20..500)),
                Duration::from_micros(rng.random_range(600..8_000)),
            ),
            zones: "",
            dead_after: None,
            loss_permille: if rng.random_ratio(1, 3) { rng.random_range(1..=50) } else { 0 },
            duplicate_permille: if rng.random_ratio(1, 3) { rng.random_range(1..=50) } else { 0 },
            reorder_permille: if rng.random_ratio(1, 3) { rng.random_range(1..=50) } else { 0 },
            faults: Vec::new(),
            bottleneck: None,
        };
        let mut at = Duration::from_millis(rng.random_range(300..1500));
        while at < work {
            plan.faults.push((at, fault(&mut rng, nodes)));
            at += Duration::from_millis(rng.random_range(100..2500));
        }
        plan
    }

    /// Adds a fault of one or all disks, a long pause of one or all nodes, or the restart of a node that is cut off.
    pub(super) fn add_coincidence(&mut self, rng: &mut ChaCha8Rng) {
        let at = Duration::from_millis(rng.random_range(300..5000));
        let heal = Duration::from_millis(rng.random_range(2000..5000));
        let node = rng.random_range(1..=self.nodes);
        let nodes = if rng.random() { 1..=self.nodes } else { node..=node };
        match rng.random_range(0..5) {
            0 => self.faults.extend(nodes.map(|node| {
                let sync = Duration::from_millis(rng.random_range(200..3000));
                (at, Fault::SlowDisk { node, sync, heal })
            })),
            1 => self.faults.extend(nodes.map(|node| (at, Fault::FullDisk { node, heal }))),
            2 => self.faults.extend(nodes.map(|node| {
                let fault = [DiskFault::Write, DiskFault::Sync, DiskFault::Full][rng.random_range(0..3)];
                (at, Fault::FailingDisk { node, fault, heal: heal / 4 })
            })),
            3 => self.faults.extend(nodes.map(|node| (at, Fault::Pause { node, heal: 2 * heal }))),
            _ => {
                self.faults.push((at, Fault::Partition { side: vec![node], one_way: rng.random(), heal }));
                self.faults.push((at + heal / 4, Fault::Crash { node, down: heal / 10 }));
            }
        }
    }

    /// Moves all hosts apart, far enough for the rules for distant nodes.
    #[must_use]
    pub fn distant(self) -> Plan {
        let delay = Duration::from_millis(13 + self.seed % 20);
        let bottleneck = Some(Bottleneck { bits_per_second: 2_000_000, queue: 4 * delay });
        Plan { delay: (delay + self.delay.0, delay + self.delay.1), bottleneck, ..self }
    }

    /// Returns the build that the nodes run.
    #[must_use]
    pub fn build(&self) -> Build {
        Build { newest: self.level, ..Build::new("first") }
    }

    /// Returns a plan for a run that causes its own faults: three nodes of this build, and no lost
    /// packets.
    pub(super) fn scripted(seed: u64) -> Plan {
        Plan { nodes: 3, replicas: 3, loss_permille: 0, ..Plan::draw(seed) }
    }

    /// Returns a plan that repeats one kind of fault on a network without other losses.
    #[must_use]
    pub fn ambush(seed: u64, fault: impl Fn(&mut ChaCha8Rng) -> Fault) -> Plan {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut plan = Plan { nodes: 3, replicas: 3, clients: 6, readers: 2, ..Plan::draw(seed) };
        (plan.loss_permille, plan.duplicate_permille, plan.reorder_permille) = (0, 0, 0);
        plan.work = Duration::from_secs(20);
        plan.faults.clear();
        let mut at = Duration::from_secs(1);
        while at < plan.work {
            plan.faults.push((at, fault(&mut rng)));
            at += Duration::from_millis(rng.random_range(2500..4000));
        }
        plan
    }
}

fn fault(rng: &mut ChaCha8Rng, nodes: u32) -> Fault {
    let some_time = Duration::from_millis(rng.random_range(50..4000));
    let node = rng.random_range(1..=nodes);
    match rng.random_range(0..100) {
        0..5 => Fault::SlowDisk { node, sync: some_time, heal: some_time.max(Duration::from_secs(1)) },
        5..36 => Fault::Crash { node, down: some_time },
        36..44 => Fault::Pause { node, heal: some_time },
        44..75 => {
            let mut side: Vec<u32> = (1..=nodes).collect();
            side.shuffle(rng);
            side.truncate(rng.random_range(1..=(nodes as usize / 2)));
            side.sort_unstable();
            Fault::Partition { side, one_way: rng.random_ratio(1, 3), heal: some_time }
        }
        75..85 => Fault::Storm { heal: some_time.min(Duration::from_millis(1500)) },
        85..90 => Fault::CutLeader { heal: Duration::from_millis(rng.random_range(500..1500)) },
        90..92 => Fault::LateLeader { delay: Duration::from_millis(rng.random_range(300..1500)) },
        92..94 => Fault::CrashVoters,
        94..96 => Fault::Blackout { down: some_time },
        _ => Fault::Clock { node, by_ms: rng.random_range(-5_000..=5_000) },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seed_decides_everything() {
        assert_eq!(format!("{:?}", Plan::draw(7)), format!("{:?}", Plan::draw(7)));
        assert_ne!(format!("{:?}", Plan::draw(7)), format!("{:?}", Plan::draw(8)));
    }
}
