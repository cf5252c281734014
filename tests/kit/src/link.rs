//! A network that can be cut: each node in a network namespace of its own, all on one bridge.
//!
//! ```text
//! this namespace ── bridge 10.x.y.254/24 ──┬── veth ── namespace 1: 10.x.y.1
//!  (the clients)                           ├── veth ── namespace 2: 10.x.y.2
//!                                          └── veth ── namespace 3: 10.x.y.3
//! ```
//!
//! To cut two nodes from each other, nftables rules in their namespaces drop *arriving* packets.
//! Clients still reach both sides, and no sender learns that a packet is lost. To cut a node from
//! everything, its link is taken down.

use std::{
    net::{IpAddr, Ipv4Addr},
    process::{self, Command},
    sync::atomic::{AtomicU8, Ordering::Relaxed},
};

use anyhow::{Context, Result, bail, ensure};

use super::{Host, Layout};

/// A set of network namespaces. Dropping it removes them, so first drop the processes that run in
/// them.
pub struct Link {
    tag: String,
    subnet: (u8, u8),
    nodes: u8,
}

impl Link {
    /// Creates one namespace for each node.
    ///
    /// # Errors
    /// If this process may not do that, or `ip` or `nft` is missing.
    pub fn make(nodes: u8) -> Result<Link> {
        static MADE: AtomicU8 = AtomicU8::new(0);
        // The name of an interface has at most 15 bytes: "d", a process id of up to 7 digits, a
        // letter and a number.
        let pid = process::id();
        let count = MADE.fetch_add(1, Relaxed);
        let letter = char::from(b'a' + count % 26);
        let subnet = (200 + (pid >> 5) as u8 % 50, (pid as u8).wrapping_shl(3) | (count & 7));
        let link = Link { tag: format!("d{pid}{letter}"), subnet, nodes };
        link.build().context("network namespaces need root, ip and nft")?;
        Ok(link)
    }

    fn build(&self) -> Result<()> {
        let bridge = self.bridge();
        run("nft", "--version")?;
        run("ip", &format!("link add {bridge} type bridge"))?;
        // Chromium drops all its requests when this namespace gains or loses an address, which would fail a test of the console
        // beside this one. So no device here gets one, and routes do that job.
        run("ip", &format!("link set {bridge} addrgenmode none"))?;
        run("ip", &format!("link set {bridge} up"))?;
        run("ip", &format!("route add local {} dev {bridge}", self.address(254)))?;
        run("ip", &format!("route add {}/24 dev {bridge} src {}", self.address(0), self.address(254)))?;
        for node in 1..=self.nodes {
            let namespace = self.namespace(node);
            let outside = self.outside(node);
            run("ip", &format!("netns add {namespace}"))?;
            run("ip", &format!("link add {outside} type veth peer name eth0 netns {namespace}"))?;
            run("ip", &format!("link set {outside} addrgenmode none"))?;
            run("ip", &format!("link set {outside} master {bridge} up"))?;
            run("ip", &format!("-n {namespace} addr add {}/24 dev eth0", self.address(node)))?;
            run("ip", &format!("-n {namespace} link set eth0 up"))?;
            run("ip", &format!("-n {namespace} link set lo up"))?;
            self.nft(node, "add table ip duet")?;
            self.nft(node, "add chain ip duet arrivals { type filter hook input priority 0; }")?;
        }
        Ok(())
    }

    /// Returns a layout with one node in each namespace.
    #[must_use]
    pub fn layout(&self) -> Layout {
        let host = |node| Host {
            address: IpAddr::V4(self.address(node)),
            namespace: Some(self.namespace(node)),
            ..Host::local()
        };
        Layout { hosts: (1..=self.nodes).map(host).collect() }
    }

    /// Cuts a node from the other nodes in both directions. Clients still reach it.
    ///
    /// # Errors
    /// If `nft` fails.
    pub fn isolate(&self, node: u32) -> Result<()> {
        for other in self.others(node)? {
            self.drop_from(node, other)?;
            self.drop_from(other, u8::try_from(node)?)?;
        }
        Ok(())
    }

    /// Drops all packets from other nodes to this one. The others still hear it.
    ///
    /// # Errors
    /// If `nft` fails.
    pub fn drop_incoming(&self, node: u32) -> Result<()> {
        self.others(node)?.into_iter().try_for_each(|other| self.drop_from(node, other))
    }

    /// Drops the packets that arrive at a UDP port of a node, as a firewall does.
    ///
    /// # Errors
    /// If `nft` fails.
    pub fn close_port(&self, node: u8, port: u16) -> Result<()> {
        self.nft(node, &format!("add rule ip duet arrivals udp dport {port} drop"))
    }

    /// Puts a further namespace behind a node, which then is its NAT router. The router gives each flow a random port, and lets
    /// nothing in by itself.
    ///
    /// # Errors
    /// If `ip` or `nft` fails.
    pub fn behind_nat(&self, node: u8, passes_udp: bool) -> Result<Host> {
        let (router, inner) = (self.namespace(node), self.inner(node));
        run("ip", &format!("netns add {inner}"))?;
        run("ip", &format!("-n {router} link add name lan type veth peer name eth0 netns {inner}"))?;
        for (namespace, device, address) in [(&router, "lan", "192.168.77.1"), (&inner, "eth0", "192.168.77.2")] {
            run("ip", &format!("-n {namespace} addr add {address}/24 dev {device}"))?;
            run("ip", &format!("-n {namespace} link set dev {device} up"))?;
        }
        run("ip", &format!("-n {inner} link set lo up"))?;
        run("ip", &format!("-n {inner} route add default via 192.168.77.1"))?;
        run("ip", &format!("netns exec {router} sysctl -qw net.ipv4.ip_forward=1"))?;

        self.nft(node, "add chain ip duet nat { type nat hook postrouting priority 100; }")?;
        self.nft(node, "add rule ip duet nat oif eth0 masquerade random")?;
        self.nft(node, "add chain ip duet passage { type filter hook forward priority 0; }")?;
        self.nft(node, "add rule ip duet passage iif eth0 ct state new drop")?;
        if !passes_udp {
            self.nft(node, "add rule ip duet passage ip protocol udp drop")?;
        }
        Ok(Host { address: Ipv4Addr::new(192, 168, 77, 2).into(), namespace: Some(inner), ..Host::local() })
    }

    /// Begins to count the bytes of the IP packets between two nodes.
    ///
    /// # Errors
    /// If `nft` fails.
    pub fn count(&self, node: u8, other: u8) -> Result<()> {
        self.nft(node, "add counter ip duet traffic")?;
        for (hook, field) in [("prerouting", "saddr"), ("postrouting", "daddr")] {
            self.nft(node, &format!("add chain ip duet {hook} {{ type filter hook {hook} priority 0; }}"))?;
            self.nft(
                node,
                &format!("add rule ip duet {hook} ip {field} {} counter name traffic", self.address(other)),
            )?;
        }
        Ok(())
    }

    /// Returns that count.
    ///
    /// # Errors
    /// If `nft` fails.
    pub fn counted(&self, node: u8) -> Result<u64> {
        let arguments = ["netns", "exec", &self.namespace(node), "nft", "list", "counter", "ip", "duet", "traffic"];
        let listed = String::from_utf8(Command::new("ip").args(arguments).output()?.stdout)?;
        listed.split_whitespace().rev().find_map(|word| word.parse().ok()).context("nft lists no counter")
    }

    /// Takes down the link of a node, which cuts it from everything.
    ///
    /// # Errors
    /// If `ip` fails.
    pub fn unplug(&self, node: u32) -> Result<()> {
        run("ip", &format!("link set {} down", self.outside(u8::try_from(node)?)))
    }

    /// Removes all cuts.
    ///
    /// # Errors
    /// If `ip` or `nft` fails.
    pub fn heal(&self) -> Result<()> {
        for node in 1..=self.nodes {
            self.nft(node, "flush chain ip duet arrivals")?;
            run("ip", &format!("link set {} up", self.outside(node)))?;
        }
        Ok(())
    }

    fn others(&self, node: u32) -> Result<Vec<u8>> {
        let node = u8::try_from(node)?;
        Ok((1..=self.nodes).filter(|other| *other != node).collect())
    }

    fn drop_from(&self, node: impl TryInto<u8>, from: u8) -> Result<()> {
        let Ok(node) = node.try_into() else { bail!("no such node") };
        self.nft(node, &format!("add rule ip duet arrivals ip saddr {} drop", self.address(from)))
    }

    fn nft(&self, node: u8, command: &str) -> Result<()> {
        run("ip", &format!("netns exec {} nft {command}", self.namespace(node)))
    }

    fn address(&self, host: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, self.subnet.0, self.subnet.1, host)
    }

    fn bridge(&self) -> String {
        format!("{}b", self.tag)
    }

    fn outside(&self, node: u8) -> String {
        format!("{}v{node}", self.tag)
    }

    fn inner(&self, node: u8) -> String {
        format!("{}-lan", self.namespace(node))
    }

    fn namespace(&self, node: u8) -> String {
        format!("duet-{}-{node}", self.tag)
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        for node in 1..=self.nodes {
            // The interfaces of a namespace are removed with it, but with a delay.
            let _ = run("ip", &format!("link del {}", self.outside(node)));
            for namespace in [self.namespace(node), self.inner(node)] {
                let _ = run("ip", &format!("netns del {namespace}"));
            }
        }
        let _ = run("ip", &format!("link del {}", self.bridge()));
    }
}

fn run(program: &str, arguments: &str) -> Result<()> {
    let output = Command::new(program).args(arguments.split(' ')).output().with_context(|| program.to_owned())?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program} {arguments}: {}", said.trim());
    Ok(())
}
