//! The clock of a node. Its time is that of the cluster, not that of one wall clock.

mod shared;

use std::{
    collections::BTreeSet,
    fmt, fs,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{SystemTime, UNIX_EPOCH},
};

use duet_proto::{ClockStep, ClockSteps, NodeId, Present};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

pub use self::shared::{Reading, SharedTime, Standing};

/// A source of the wall clock's time.
pub trait WallClock: Send + Sync + 'static {
    /// Returns the time in milliseconds since the Unix epoch. It may jump in either direction.
    fn now_ms(&self) -> u64;

    /// Returns the time since the boot of the machine, if the system tells it.
    fn uptime(&self) -> Option<Uptime> {
        None
    }

    /// Returns whether a time service, such as chrony, has confirmed this clock.
    fn is_synchronized(&self) -> bool {
        true
    }
}

/// The time since a boot, which no time server sets. It measures the downtime of a node whose machine has kept running.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Uptime {
    /// The random id of the boot.
    pub boot: String,
    /// The milliseconds since then.
    pub ms: u64,
}

/// The machine's clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl WallClock for SystemClock {
    fn now_ms(&self) -> u64 {
        SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_millis() as u64)
    }

    fn uptime(&self) -> Option<Uptime> {
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        let seconds: f64 = fs::read_to_string("/proc/uptime").ok()?.split(' ').next()?.parse().ok()?;
        Some(Uptime { boot, ms: (seconds * 1000.0) as u64 })
    }

    #[cfg(target_os = "linux")]
    fn is_synchronized(&self) -> bool {
        use rtime_clock::adjtime::{Timex, adjtimex};

        /// The kernel's bound for the error of a clock that no service sets. `timedatectl` uses the same test.
        const UNKNOWN_ERROR_US: i32 = 16_000_000;
        let mut state = Timex::new();
        adjtimex(&mut state).is_ok() && state.0.maxerror < UNKNOWN_ERROR_US.into()
    }
}

/// The clock of a node. Its time advances evenly even if wall clocks jump, and is the same on all
/// nodes of the cluster, except for small differences.
///
/// The clock itself sends nothing: its owner asks the peers, and calls [`NodeClock::compare`] every
/// second.
pub struct NodeClock {
    wall: Arc<dyn WallClock>,
    began: Instant,
    /// The running time before this start.
    ran_ms: AtomicU64,
    drift_ms: u64,
    time: Mutex<SharedTime>,
}

impl fmt::Debug for NodeClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeClock").field("now_ms", &self.now_ms()).field("wall_ms", &self.wall_ms()).finish()
    }
}

impl NodeClock {
    /// Starts with the wall clock's time, as the clock of a node without peers. `drift_ms` is the
    /// allowed difference between a node's wall clock and those of most other nodes.
    #[must_use]
    pub fn new(wall: Arc<dyn WallClock>, drift_ms: u64) -> Arc<NodeClock> {
        let time = SharedTime::new(wall.now_ms(), 0, drift_ms).into();
        Arc::new(NodeClock { wall, began: Instant::now(), ran_ms: AtomicU64::new(0), drift_ms, time })
    }

    /// Returns the time of the cluster, in milliseconds since the Unix epoch. Stamps and lifetimes
    /// follow it.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.read(&mut self.time())
    }

    fn read(&self, time: &mut SharedTime) -> u64 {
        let steady_ms = self.steady_ms();
        time.uncorrected_ms(steady_ms).unwrap_or_else(|| time.now_ms(self.wall.now_ms(), steady_ms))
    }

    /// Returns whether [`NodeClock::now_ms`] is known to be the time of the cluster.
    #[must_use]
    pub fn standing(&self) -> Standing {
        self.time().standing()
    }

    /// Returns the time if it is known to be that of the cluster. An age by another time could be too low.
    #[must_use]
    pub fn confirmed_ms(&self) -> Option<u64> {
        let mut time = self.time();
        (time.standing() == Standing::Confirmed).then(|| self.read(&mut time))
    }

    /// Returns the time if it has passed for certain. Nothing may be deleted because of another time.
    #[must_use]
    pub fn passed_ms(&self) -> Option<u64> {
        let mut time = self.time();
        time.has_passed().then(|| self.read(&mut time))
    }

    /// Returns the best guess of the present time. A node that starts alone is behind by its downtime, which only its wall clock
    /// knows. Records for people use this time, but no stamp does.
    #[must_use]
    pub fn latest_ms(&self) -> u64 {
        let now_ms = self.now_ms();
        if self.standing() == Standing::Confirmed || self.has_centre() {
            now_ms
        } else {
            now_ms.max(self.steps().time_of(self.wall_ms()))
        }
    }

    /// Returns the date of the present time.
    #[must_use]
    pub fn date_ms(&self) -> u64 {
        let mut time = self.time();
        let now_ms = self.read(&mut time);
        time.steps().date_of(now_ms)
    }

    /// Returns the steps that give the time of the cluster its dates.
    #[must_use]
    pub fn steps(&self) -> ClockSteps {
        self.time().steps().clone()
    }

    /// Sets the steps of the catalog.
    pub fn set_steps(&self, steps: ClockSteps) {
        self.time().set_steps(steps, self.steady_ms());
    }

    /// Returns the step that the catalog needs, if the wall clocks of most nodes show another date.
    #[must_use]
    pub fn due_step(&self) -> Option<ClockStep> {
        self.time().due_step(self.wall.now_ms(), self.steady_ms())
    }

    /// Returns the date by which certificates are issued and checked.
    #[must_use]
    pub fn present(&self) -> Present {
        self.time().present(self.wall.now_ms(), self.steady_ms())
    }

    /// Returns how far the wall clocks of most nodes are ahead of the time of the cluster, if they agree.
    #[must_use]
    pub fn lag_ms(&self) -> Option<i64> {
        self.time().lag_ms(self.wall.now_ms(), self.steady_ms())
    }

    /// Returns how much more than `span_ms` the time of the cluster will advance in that span, because it catches up with the
    /// wall clocks.
    #[must_use]
    pub fn gain_ms(&self, span_ms: u64) -> u64 {
        self.time().gain_ms(span_ms, self.wall.now_ms(), self.steady_ms())
    }

    /// Returns the time since the boot of the machine.
    #[must_use]
    pub fn uptime(&self) -> Option<Uptime> {
        self.wall.uptime()
    }

    /// Returns whether a time service has confirmed the wall clock.
    #[must_use]
    pub fn is_synchronized(&self) -> bool {
        self.wall.is_synchronized()
    }

    /// Returns the time of the wall clock, in milliseconds since the Unix epoch.
    #[must_use]
    pub fn wall_ms(&self) -> u64 {
        self.wall.now_ms()
    }

    /// Returns the allowed difference between a node's wall clock and those of most other nodes, in
    /// milliseconds.
    #[must_use]
    pub fn drift_ms(&self) -> u64 {
        self.drift_ms
    }

    /// Returns how far a remote time may be ahead of this node's time, in milliseconds. Two correct
    /// clocks may differ by twice the allowed drift. Half the drift is added as a margin.
    #[must_use]
    pub fn reach_ms(&self) -> u64 {
        2 * self.drift_ms + (self.drift_ms / 2).max(1)
    }

    /// Names the other nodes of the cluster at the start of this node. Until it has compared clocks
    /// with them, it does not know the time of the cluster.
    pub fn start_comparing(&self, peers: &BTreeSet<NodeId>) {
        self.time().set_peers(peers, true);
    }

    /// Notes how far the time of the cluster is behind the wall clock, as the node knows from before its start.
    /// `None` while the node waits for a time service.
    pub fn note_lag(&self, lag_ms: Option<i64>) {
        self.time().note_lag(lag_ms);
    }

    /// Returns whether the node has just booted, and waits for a time service.
    #[must_use]
    pub fn awaits_time_service(&self) -> bool {
        self.time().awaits_time_service()
    }

    /// Sets the other nodes of the cluster.
    pub fn set_peers(&self, peers: &BTreeSet<NodeId>) {
        self.time().set_peers(peers, false);
    }

    /// Notes the latest time on this node's disk. If all nodes start, the time of the cluster begins
    /// after those that most of them have reached.
    pub fn note_reached(&self, time_ms: u64) {
        self.time().note_reached(time_ms);
    }

    /// Notes a time that had passed before this start of the node.
    pub fn note_passed(&self, time_ms: u64) {
        self.time().note_passed(time_ms);
    }

    /// Returns what this node tells a peer that asks for its clocks.
    #[must_use]
    pub fn reading(&self) -> Reading {
        self.time().reading(self.wall.now_ms(), self.steady_ms())
    }

    /// Notes the answer of a peer to a question that left when [`NodeClock::steady_ms`] was
    /// `asked_ms`.
    pub fn note(&self, peer: NodeId, asked_ms: u64, reading: Reading) {
        self.time().note(peer, asked_ms, self.steady_ms(), reading);
    }

    /// Notes the time that a message of a peer carried. It matters only while neither node knows the time.
    pub fn note_message(&self, peer: NodeId, time_ms: u64) {
        self.time().note_message(peer, self.steady_ms(), time_ms);
    }

    /// Compares the clocks of all nodes, as far as they have answered.
    pub fn compare(&self) {
        self.time().compare(self.wall.now_ms(), self.steady_ms());
    }

    /// Lets the time of a site ignore the wall clock. Until its centre tells the time, it continues from the disk.
    pub fn await_centre(&self) {
        self.time().await_centre();
    }

    /// Returns whether the node is a site.
    #[must_use]
    pub fn has_centre(&self) -> bool {
        self.time().has_centre()
    }

    /// Takes the time that the centre has told.
    pub fn follow_centre(&self, time_ms: u64) {
        self.time().follow_centre(time_ms, self.steady_ms());
    }

    /// Lets the time follow each jump of the wall clock. Only a planted bug does this.
    pub fn follow_jumps(&self) {
        self.time().follow_jumps();
    }

    /// Returns the time since the start of this clock, in milliseconds.
    #[must_use]
    pub fn steady_ms(&self) -> u64 {
        self.began.elapsed().as_millis() as u64
    }

    /// Returns the time for which the node has run in all its starts, in milliseconds. A crash takes it back by some seconds.
    #[must_use]
    pub fn running_ms(&self) -> u64 {
        self.ran_ms.load(Relaxed).saturating_add(self.steady_ms())
    }

    /// Notes a running time that the node had reached before this start.
    pub fn note_running(&self, ran_ms: u64) {
        self.ran_ms.fetch_max(ran_ms, Relaxed);
    }

    fn time(&self) -> MutexGuard<'_, SharedTime> {
        self.time.lock()
    }
}
