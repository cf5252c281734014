//! Causes the faults of a plan.

use std::{sync::atomic::Ordering, time::Duration};

use duet_store::{Family, View};
use duet_transport::sim::Link;
use rand::seq::IteratorRandom;
use tokio::time::{Instant, sleep};

use super::{
    plan::Fault,
    text,
    world::{Undo, World, address, client_address},
};

/// The number of lost packets in a storm, per thousand.
const STORM_PERMILLE: u32 = 500;
/// The time in which the answers to a leader get a third of the delay older, see
/// [`Fault::LateLeader`].
const AGEING: Duration = Duration::from_millis(500);
/// The longest time for an election.
const ELECTION: Duration = Duration::from_secs(4);
/// The time between two checks for a new leader. It is short, so that the leader has done nothing
/// yet.
const GLANCE: Duration = Duration::from_millis(1);

impl World {
    /// Causes a fault, and returns the part that must be undone later. For faults with several
    /// steps, it returns after the last one.
    pub(super) async fn cause(&mut self, fault: Fault) -> Result<Option<(Duration, Undo)>, String> {
        Ok(match fault {
            Fault::Crash { node, down } => self.crash(node).then_some((down, Undo::Restart(node))),
            Fault::Blackout { down } => {
                let all: Vec<u32> = self.machines.keys().copied().collect();
                let crashed: Vec<u32> = all.into_iter().filter(|id| self.crash(*id)).collect();
                Some((down, Undo::Power(crashed)))
            }
            Fault::Partition { side, one_way, heal } => {
                self.cut(&side, one_way, true);
                Some((heal, Undo::Reopen { side, one_way }))
            }
            Fault::Storm { heal } => {
                let storm = Link {
                    loss: f64::from(STORM_PERMILLE) / 1000.0,
                    delay: self.calm.delay.start..self.calm.delay.end * 10,
                    ..self.calm.clone()
                };
                self.net.set_default(storm);
                Some((heal, Undo::Calm))
            }
            Fault::CutLeader { heal } => self.leader().await?.map(|leader| {
                let side = vec![leader];
                self.cut(&side, false, true);
                (heal, Undo::Reopen { side, one_way: false })
            }),
            Fault::LateLeader { delay } => {
                self.late_leader(delay).await?;
                None
            }
            Fault::CrashVoters => {
                self.crash_voters().await?;
                None
            }
            Fault::WrongClocks { nodes, ahead_ms, heal } => {
                for node in &nodes {
                    let running = self.machines.get(node).and_then(|machine| machine.node.as_ref());
                    // If most nodes start with clocks that are an hour ahead, they must assume an hour of downtime.
                    let is_alone = nodes.len() == 1 && !self.has_wrong_clock(ahead_ms);
                    if is_alone || running.is_some_and(duet_node::Node::knows_time) {
                        self.set_clock(*node, ahead_ms);
                    }
                }
                Some((heal, Undo::SetClocksRight))
            }
            Fault::WrongStart { node, ahead_ms, down } => self.crash(node).then(|| {
                self.machines[&node].clock.ahead_at_start_ms.store(ahead_ms, Ordering::Relaxed);
                (down, Undo::Restart(node))
            }),
            Fault::SlowDisk { node, sync, heal } => {
                self.set_sync(node, Some(sync));
                Some((heal, Undo::FastDisk(node)))
            }
            Fault::FullDisk { node, heal } => self.machines.get(&node).map(|machine| {
                machine.disk.set_free_space(self.disk_reserve() / 2);
                (heal, Undo::EmptyDisk(node))
            }),
            Fault::DamagedDisk { node } => {
                let disk = &self.machines[&node].disk;
                let rows = disk.scan(Family::Data, &[], None).map_err(text)?.flatten();
                if let Some((key, _)) = rows.choose(&mut self.rng) {
                    disk.damage(Family::Data, &key);
                    self.damaged_disks.insert(node);
                }
                None
            }
            Fault::Pause { node, heal } => self.is_running(node).then(|| {
                self.pauses.of(node).begin();
                (heal, Undo::Resume(node))
            }),
            // A node that is down would fail to start.
            Fault::FailingDisk { node, fault, heal } => self.is_running(node).then(|| {
                self.machines[&node].disk.fail(fault);
                self.failing_disks.insert(node);
                (heal, Undo::Reboot(node))
            }),
            Fault::Stop { node, down } => {
                self.shut_down(node).await;
                Some((down, Undo::Restart(node)))
            }
            Fault::Clock { node, by_ms } => {
                if let Some(machine) = self.machines.get(&node) {
                    machine.clock.offset_ms.fetch_add(by_ms, Ordering::Relaxed);
                }
                None
            }
        })
    }

    /// Returns whether some clock is wrong by this much, or will be at its next start.
    fn has_wrong_clock(&self, ahead_ms: i64) -> bool {
        let clocks = self.machines.values().map(|machine| &machine.clock);
        let mut offsets = clocks.flat_map(|clock| [&clock.offset_ms, &clock.ahead_at_start_ms]);
        offsets.any(|offset_ms| offset_ms.load(Ordering::Relaxed) == ahead_ms)
    }

    fn is_running(&self, node: u32) -> bool {
        self.machines.get(&node).is_some_and(|machine| machine.node.is_some())
    }

    /// Causes a [`Fault::LateLeader`]. The delay grows in steps, so that the leader always hears
    /// something.
    async fn late_leader(&mut self, delay: Duration) -> Result<(), String> {
        let Some(old) = self.leader().await? else { return Ok(()) };
        let others: Vec<u32> = self.machines.keys().copied().filter(|id| *id != old).collect();
        let age = |world: &World, delay: Option<Duration>| {
            for other in &others {
                let link =
                    delay.map(|delay| Link { delay: delay..delay + world.calm.delay.end, ..world.calm.clone() });
                world.net.set_link(address(*other).ip(), address(old).ip(), link);
            }
        };
        self.mislead_clients(&others, true);
        for third in 1..=3 {
            age(self, Some(delay * third / 3));
            self.run_until(Instant::now() + AGEING).await?;
        }
        self.cut(&[old], true, true);
        self.run_until(Instant::now() + delay + AGEING).await?;
        self.cut(&[old], true, false);
        age(self, None);
        self.mislead_clients(&others, false);
        Ok(())
    }

    /// Cuts half of the clients from these nodes, or connects them again.
    fn mislead_clients(&self, from: &[u32], cut: bool) {
        (1..=self.clients.div_ceil(2)).for_each(|client| self.cut_client(client, from, cut));
    }

    /// Cuts a client from these nodes, or connects it again.
    pub(super) fn cut_client(&self, number: u32, from: &[u32], cut: bool) {
        let client = client_address(number);
        for node in from.iter().map(|id| address(*id).ip()) {
            for (from, to) in [(client, node), (node, client)] {
                if cut { self.net.block(from, to) } else { self.net.unblock(from, to) }
            }
        }
    }

    /// Causes a [`Fault::CrashVoters`].
    async fn crash_voters(&mut self) -> Result<(), String> {
        let Some(old) = self.leader().await?.filter(|old| self.crash(*old)) else { return Ok(()) };
        let new = self.elected(old).await?;
        let outside: Vec<u32> = new.into_iter().collect();
        self.cut(&outside, false, true);
        let voters: Vec<u32> =
            self.machines.keys().copied().filter(|id| ![Some(old), new].contains(&Some(*id))).collect();
        let crashed: Vec<u32> = voters.into_iter().filter(|id| new.is_some() && self.crash(*id)).collect();
        // The old leader starts first, so that it stands for election before the voters do.
        self.boot(old).await?;
        self.run_until(Instant::now() + AGEING / 2).await?;
        for voter in crashed {
            self.boot(voter).await?;
        }
        if let Some(new) = new
            && self.elected(new).await?.is_some()
        {
            // The new leader must have the time to commit a write.
            self.run_until(Instant::now() + AGEING).await?;
        }
        self.cut(&outside, false, false);
        Ok(())
    }

    /// Waits until another node than this one leads.
    async fn elected(&mut self, besides: u32) -> Result<Option<u32>, String> {
        let patience = Instant::now() + ELECTION;
        while Instant::now() < patience {
            let leaders = self.look().await?;
            if let Some((_, leader)) = leaders.into_iter().find(|(_, leader)| *leader != besides) {
                return Ok(Some(leader));
            }
            sleep(GLANCE).await;
        }
        Ok(None)
    }

    /// Returns the leader of the namespace: of several nodes that claim to lead, the one with the
    /// latest term.
    async fn leader(&mut self) -> Result<Option<u32>, String> {
        Ok(self.look().await?.last().map(|(_, leader)| *leader))
    }
}
