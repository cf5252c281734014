//! Translates the configuration of a node into those of its parts.

use std::sync::Arc;

use duet_engine_eventual::{EngineConfig as Eventual, GossipConfig};
use duet_engine_strong::Config as Strong;
use duet_proto::{Boot, Build, DiskId, Level, Process, RoundTrips, portion::Portion};
use duet_router::{Config as Router, Founder};
use duet_store::{Start, Store};
use duet_transport::{Config as Endpoint, Disk, Identity, Limits, Network, TimeSource, Tls};

use crate::{config::Resolved, memory::Budget};

/// A bug in an engine or in the router that the simulation must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Planted {
    /// A bug in the strong engine.
    Strong(duet_engine_strong::Planted),
    /// A bug in the eventual engine.
    Eventual(duet_engine_eventual::Planted),
    /// A bug in the router.
    Router(duet_router::Planted),
    /// A bug in etcd's API or in the command line.
    WayIn(duet_proto::WayInBug),
}

impl From<duet_proto::WayInBug> for Planted {
    fn from(bug: duet_proto::WayInBug) -> Planted {
        Planted::WayIn(bug)
    }
}

impl From<duet_engine_strong::Planted> for Planted {
    fn from(bug: duet_engine_strong::Planted) -> Planted {
        Planted::Strong(bug)
    }
}

impl From<duet_engine_eventual::Planted> for Planted {
    fn from(bug: duet_engine_eventual::Planted) -> Planted {
        Planted::Eventual(bug)
    }
}

impl From<duet_router::Planted> for Planted {
    fn from(bug: duet_router::Planted) -> Planted {
        Planted::Router(bug)
    }
}

/// The settings of the engines and the router.
pub(crate) struct Settings {
    pub(crate) strong: Strong,
    pub(crate) eventual: Eventual,
    pub(crate) router: Router,
}

impl Settings {
    pub(crate) fn new(
        config: &Resolved,
        start: Start,
        build: &Build,
        process: Process,
        seed: Option<u64>,
    ) -> Settings {
        let boot = start.boot;
        let seed = seed.unwrap_or_else(|| u64::from(config.node.0) << 32 ^ boot.0);
        // The router raises the level of the engines, and lets them open an older disk when the cluster's level allows that.
        let level = Arc::new(start.level.min(Level::OLDEST_SERVED).0.into());
        let opens_later = !start.level.is_served();
        let strong = Strong { newest: build.newest, level, opens_later, ..strong(config, boot, seed) };
        let mut eventual = Eventual {
            opens_later,
            feeds: strong.feeds.clone(),
            copies: strong.copies.clone(),
            throttle: strong.throttle.clone(),
            ..eventual(config, boot)
        };
        eventual.replica.level = strong.level.clone();
        Settings { eventual, strong, router: router(config, start, build.clone(), process) }
            .within(config)
            .in_portions()
    }

    /// Gives the queues their parts of the budget of memory.
    fn within(mut self, config: &Resolved) -> Settings {
        let Some(budget) = config.limits.memory_bytes.map(Budget::new) else { return self };
        self.strong.feeds.limit(budget.queue());
        self.strong.tails_bytes = budget.queue();
        // The largest request must fit.
        self.strong.pending_bytes = budget.queue().max(duet_proto::limits::CLIENT_FRAME);
        self.eventual.pending_bytes = self.strong.pending_bytes;
        self.router.gate.memory = Some(Arc::new(budget));
        self
    }

    /// Lets the timeouts of all parts follow these round trips.
    pub(crate) fn follow(mut self, round_trips: RoundTrips) -> Settings {
        self.strong.round_trips = round_trips.clone();
        self.eventual.replica.round_trips = round_trips.clone();
        self.router.round_trips = round_trips;
        self
    }

    /// Lets a simulation shrink the sizes that are settings of the engines.
    fn in_portions(mut self) -> Settings {
        let strong = &mut self.strong;
        let eventual = &mut self.eventual.replica;
        strong.keep_entries = Portion::new("kept entries", strong.keep_entries as usize, 2).get() as u64;
        for (name, size, least) in [
            ("cached log", &mut strong.tail_bytes, 100),
            ("chunk of a session", &mut eventual.chunk_bytes, 100),
            ("early pushes", &mut eventual.early_bytes, 100),
            ("forgotten rows", &mut eventual.forget_rows, 2),
            ("counted rows", &mut eventual.count_rows, 2),
            ("single rows of the index", &mut eventual.few_rows, 1),
        ] {
            *size = Portion::new(name, *size, least).get();
        }
        self
    }

    pub(crate) fn plant(mut self, bug: Option<Planted>) -> Settings {
        // Runs with planted bugs are short, so cleaning up and counting must begin after fewer
        // rows.
        self.eventual.replica.clear_rows = 16;
        self.eventual.replica.count_rows = self.eventual.replica.count_rows.min(16);
        match bug {
            Some(Planted::Strong(bug)) => self.strong.planted = Some(bug),
            Some(Planted::Eventual(bug)) => self.eventual.replica.planted = Some(bug),
            Some(Planted::Router(bug)) => self.router.planted = Some(bug),
            Some(Planted::WayIn(_)) | None => {}
        }
        self
    }
}

/// Returns the configuration of the endpoint.
pub(crate) fn endpoint(
    config: &Resolved,
    tls: Tls,
    seed: Option<u64>,
    network: Arc<dyn Network>,
    build: Build,
    process: Process,
    clock: TimeSource,
) -> Endpoint {
    Endpoint {
        me: Identity::node(config.cluster.clone(), config.node),
        listen: config.listen,
        tls,
        limits: Limits {
            client_connections: config.limits.connections,
            in_flight: config.limits.in_flight,
            max_age: config.timing.connection_age,
            big_requests: Budget::new(config.limits.memory_bytes.unwrap_or(usize::MAX)).large_requests(),
            ..Limits::default()
        },
        rng_seed: seed,
        network,
        build,
        process,
        clock,
    }
}

/// Describes the disk for the peers. They refuse the node if its disk has gone back in time.
pub(crate) fn disk(id: DiskId, store: &Arc<dyn Store>) -> Disk {
    // The endpoint must not keep the store open.
    let opened = store.opened();
    let store = Arc::downgrade(store);
    Disk::new(id, opened, move || store.upgrade().map_or(0, |store| store.synced()))
}

/// Hides the disk from the peers if a planted bug lets copies run.
pub(crate) fn plant_disk(mut disk: Disk, bug: Option<Planted>) -> Disk {
    use duet_router::Planted as Router;
    match bug {
        Some(Planted::Router(Router::CopiesRun | Router::RestoredDisksRun)) if cfg!(debug_assertions) => {
            Disk::default()
        }
        Some(Planted::Router(Router::PositionsForgotten | Router::SupersededStartsSpeak))
            if cfg!(debug_assertions) =>
        {
            disk.known.clear();
            disk
        }
        _ => disk,
    }
}

/// Lets the time jump with the wall clock if that bug is planted.
pub(crate) fn plant_clock(clock: &duet_store::NodeClock, bug: Option<Planted>) {
    if bug == Some(Planted::Eventual(duet_engine_eventual::Planted::FollowJumps)) {
        clock.follow_jumps();
    }
}

pub(crate) fn strong(config: &Resolved, boot: Boot, seed: u64) -> Strong {
    let usual = Strong::new(config.node, boot);
    Strong {
        doubt_after: usual.doubt_after.max(3 * config.timing.tick * config.timing.heartbeat_ticks),
        tick: config.timing.tick,
        election: config.timing.election_ticks..config.timing.election_ticks * 5 / 3,
        heartbeat: config.timing.heartbeat_ticks,
        no_quorum_after: config.timing.no_quorum,
        seed,
        ..usual
    }
}

fn eventual(config: &Resolved, boot: Boot) -> Eventual {
    Eventual {
        token_wait: config.timing.token_wait,
        gossip: config.gossip.map(|interval| GossipConfig { interval, ..GossipConfig::new(config.cluster.as_str()) }),
        ..Eventual::new(config.node, boot)
    }
}

fn router(config: &Resolved, start: Start, build: Build, process: Process) -> Router {
    Router {
        cluster: config.cluster.clone(),
        me: config.node,
        start,
        address: config.advertise.clone(),
        founders: config.founders.iter().map(|(id, address)| Founder { id: *id, address: address.clone() }).collect(),
        founds_open: config.founds_open,
        uplink: None,
        is_enrolled: config.renewal.is_on,
        site: config.site.clone(),
        dead_after: config.timing.dead_after,
        value_max: config.limits.value_bytes,
        build,
        process,
        round_trips: RoundTrips::default(),
        secret: duet_router::Secret(rand::random()),
        gate: duet_gate::Config { fair: config.limits.fair, files: config.audit.clone(), ..Default::default() },
        planted: None,
    }
}
