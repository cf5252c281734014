//! Three sites with slow links between them. Clients are near each site.
//!
//! Each site is a network namespace. Its packets to another site leave through a TUN device, and this process delays or
//! drops them. So TCP and QUIC meet the same links, also on kernels without netem.

use std::{
    process::Command,
    sync::{Arc, mpsc},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use duet_kit::{Host, Layout, Link};
use tun_tap::{Iface, Mode};

/// The properties of each direction of a link. Its queue holds the traffic of one round trip.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Distance {
    pub(crate) round_trip: Duration,
    pub(crate) loss: f64,
    pub(crate) megabits: u64,
}

/// The sites. Drop their processes first.
pub(crate) struct Sites(Link);

impl Sites {
    /// Creates the sites. This needs root.
    pub(crate) fn make(distance: Distance) -> Result<Sites> {
        let link = Link::make(3)?;
        let hosts = link.layout().hosts;
        for (one, other) in [(0, 1), (0, 2), (1, 2)] {
            let (here, there) =
                (device(&hosts[one], &hosts[other], other)?, device(&hosts[other], &hosts[one], one)?);
            carry(here.clone(), there.clone(), distance);
            carry(there, here, distance);
        }
        Ok(Sites(link))
    }

    /// Returns the network, which can cut a site off.
    pub(crate) fn link(&self) -> &Link {
        &self.0
    }

    /// Returns one host in each site.
    pub(crate) fn layout(&self) -> Layout {
        self.0.layout()
    }
}

/// Returns the device through which one host reaches another.
fn device(from: &Host, to: &Host, number: usize) -> Result<Arc<Iface>> {
    let name = format!("far{}-{number}", std::process::id());
    let device = Iface::without_packet_info(&name, Mode::Tun).context("cannot create a TUN device")?;
    let namespace = from.namespace.as_ref().context("a site has no network namespace")?;
    for arguments in [
        format!("link set {name} netns {namespace}"),
        format!("-n {namespace} link set {name} txqueuelen 10000 up"),
        format!("-n {namespace} route add {} dev {name} src {}", to.address, from.address),
    ] {
        ensure!(Command::new("ip").args(arguments.split(' ')).status()?.success(), "ip {arguments} has failed");
    }
    Ok(Arc::new(device))
}

/// Carries packets in one direction, until the devices go with their namespaces.
fn carry(from: Arc<Iface>, to: Arc<Iface>, Distance { round_trip, loss, megabits }: Distance) {
    let (link, under_way) = mpsc::channel::<(Instant, Vec<u8>)>();
    thread::spawn(move || {
        let (mut packet, mut busy_until) = ([0; 1500], Instant::now());
        while let Ok(size) = from.recv(&mut packet) {
            let now = Instant::now();
            if busy_until <= now + round_trip && !rand::random_bool(loss) {
                busy_until = busy_until.max(now) + Duration::from_nanos(size as u64 * 8000 / megabits);
                let _ = link.send((busy_until + round_trip / 2, packet[..size].to_vec()));
            }
        }
    });
    thread::spawn(move || {
        for (arrival, packet) in under_way {
            thread::sleep(arrival.saturating_duration_since(Instant::now()));
            let _ = to.send(&packet);
        }
    });
}
