//! The configuration of a new node. It is checked before an invitation is used, and completed afterwards.

use std::{
    fmt::Display,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket},
    path::absolute,
};

use duet_command::failure::Failure;
use duet_proto::{NodeId, enrolment::Certified, limits};
use duet_transport::{Identity, enrolment::Presented};
use toml::{Table, Value};

use super::{
    FOUNDER, PORT,
    args::{Options, advertised},
    failed,
    places::Places,
    sandbox,
};
use crate::{config::Resolved, data_dir, signer::address_of};

const API_PORT: u16 = 7480;
/// So many of the longest names fit into a request to a signer.
const ALIASES: usize = 24;
const CERTIFICATE: &str = "pki/node.pem";
const KEY: &str = "pki/node.key";

pub(super) struct Draft {
    file: File,
    pub(super) resolved: Resolved,
    /// The host at which others reach the node, if this machine knows it.
    pub(super) host: Option<String>,
    pub(super) port: u16,
    /// Further hosts for the certificate.
    pub(super) aliases: Vec<String>,
}

/// The keys of a configuration file.
#[derive(Default)]
struct File(Table);

impl Draft {
    /// Applies the options. The successor of a node on the same machine keeps the other settings of the `earlier` one.
    /// On a copy of that machine, it keeps only an address for listening that the copy has, too.
    pub(super) fn new(
        options: &Options,
        places: &Places,
        earlier: Option<&(String, Resolved)>,
        is_copy: bool,
    ) -> Result<Draft, Failure> {
        let mut file = File(earlier.map_or("", |(text, _)| text).parse().map_err(failed)?);
        let earlier = earlier.map(|(_, config)| config);

        let on_this_machine = earlier.filter(|_| !is_copy);
        let kept = on_this_machine.filter(|_| options.listen.is_none() && options.advertise.is_none());
        let advertise = options.advertise.clone().or_else(|| advertised(&kept?.advertise).ok());
        let is_own = |listen: &SocketAddr| !is_copy || UdpSocket::bind((listen.ip(), 0)).is_ok();
        let listened =
            earlier.map(|config| config.listen).filter(|listen| options.advertise.is_none() && is_own(listen));
        let listen = options.listen.or(listened);
        let port = advertise
            .as_ref()
            .and_then(|advertise| advertise.port)
            .or(listen.map(|listen| listen.port()))
            .unwrap_or(PORT);
        let own_ip = listen.map(|listen| listen.ip()).filter(|ip| !ip.is_unspecified());
        let host = advertise.map(|advertise| advertise.host).or(own_ip.map(|ip| ip.to_string()));
        let listen = listen.unwrap_or_else(|| SocketAddr::new(listening_ip(host.as_deref()), port));
        file.set("listen", listen.to_string());

        let aliases = on_this_machine
            .filter(|_| options.hosts.is_empty())
            .map_or_else(|| options.hosts.clone(), certified_hosts);
        if aliases.len() > ALIASES {
            return Err(Failure::usage(format!("name at most {ALIASES} hosts with --hosts")));
        }

        let data_dir = options.data_dir.as_ref().map(absolute).transpose()?;
        if let Some(path) = data_dir.as_ref().or(earlier.is_none().then_some(&places.usual_data_dir)) {
            file.set("data_dir", path.to_str().ok_or_else(|| failed("the path of the data directory is not UTF-8"))?);
        }
        if let Some(zone) = &options.zone {
            file.set("zone", zone.to_string());
        }
        if let Some(http) = &options.http {
            file.set("http", &**http);
        }
        if let Some(api) = options.api_listen.or(options.api.then_some(SocketAddr::new(listen.ip(), API_PORT))) {
            file.set("api.listen", api.to_string());
            file.set("api.cert", CERTIFICATE);
            file.set("api.key", KEY);
        }
        if let Some(tunnel) = options.tunnel_listen {
            file.set("tunnel.listen", tunnel.to_string());
        }
        file.set("empty_data_dir", "refuse");
        file.set("tls.ca", "pki/ca.pem");
        file.set("tls.cert", CERTIFICATE);
        file.set("tls.key", KEY);
        file.set("tls.renew", "on");

        // These stand in until the node has an identity.
        let address = address_of("localhost", port);
        file.set_identity("duet", FOUNDER, &address, &[(FOUNDER, address.clone())]);
        Ok(Draft { resolved: file.resolve(places)?, file, host, port, aliases })
    }

    /// Makes the node a site.
    pub(super) fn name_centre(&mut self, places: &Places, addresses: &[String]) -> Result<(), Failure> {
        self.file.set("centre.addresses", addresses.join(","));
        self.resolved = self.file.resolve(places)?;
        Ok(())
    }

    /// Checks that the node could start here. An interrupted run may have left a store, and so may a refused node.
    pub(super) fn check_machine(&self, places: &Places, may_have_store: bool) -> Result<(), Failure> {
        let Resolved { data_dir, listen, http, api, tunnel, .. } = &self.resolved;
        if data_dir.is_dir() && data_dir::has_store(data_dir) && !may_have_store {
            return Err(failed(format!(
                "{} has the data of an earlier node, or cannot be read. If you no longer need the data, stop duetd, and \
                 move it away; otherwise that node needs its {}",
                data_dir.display(),
                places.config().display()
            )));
        }

        let busy = |what: String, flag, error| {
            failed(format!("cannot listen on {what}: {error}; choose another address with {flag}"))
        };
        UdpSocket::bind(listen).map_err(|error| busy(format!("UDP {listen}"), "--listen", error))?;
        let fronts = [(api, "--api-listen"), (tunnel, "--tunnel-listen")].into_iter();
        let fronts = fronts.filter_map(|(front, flag)| Some((front.as_ref()?.listeners.first()?.address, flag)));
        for (address, flag) in fronts.chain(http.map(|address| (address, "--http"))) {
            TcpListener::bind(address).map_err(|error| busy(format!("TCP {address}"), flag, error))?;
            sandbox::check_port(places, address, flag)?;
        }
        sandbox::check_port(places, *listen, "--listen or --advertise")?;
        sandbox::check_folder(places, data_dir)
    }

    /// Adds what the cluster has decided.
    pub(super) fn complete(
        &mut self,
        places: &Places,
        identity: &Identity,
        certified: &Certified,
    ) -> Result<(), Failure> {
        let own = certified.nodes.iter().find(|(node, _)| Some(*node) == identity.node_id());
        let (node, address) = own.ok_or_else(|| failed("the signer has not named the address of this node"))?;

        // A replaced node may have the address of its successor.
        let mut founders: Vec<(NodeId, String)> = Vec::new();
        for (other, at) in certified.nodes.iter().rev().filter(|(_, at)| at != address || *node == FOUNDER) {
            if founders.len() < limits::MEMBERS && founders.iter().all(|(_, known)| known != at) {
                founders.insert(0, (*other, at.clone()));
            }
        }
        self.file.set_identity(identity.cluster.as_str(), *node, address, &founders);

        self.file.section("tls").remove("ca_key");
        if certified.authority_key.is_some() {
            self.file.set("tls.ca_key", "pki/ca.key");
            self.file.set("tls.lifetime_s", certified.lifetime_s as u32);
        }
        self.resolved = self.file.resolve(places)?;
        Ok(())
    }

    pub(super) fn text(&self) -> String {
        self.file.text()
    }
}

impl File {
    fn set(&mut self, path: &str, value: impl Into<Value>) {
        match path.split_once('.') {
            Some((section, key)) => self.section(section).insert(key.into(), value.into()),
            None => self.0.insert(path.into(), value.into()),
        };
    }

    fn section(&mut self, name: &str) -> &mut Table {
        self.0
            .entry(name)
            .or_insert(Table::new().into())
            .as_table_mut()
            .expect("a checked configuration has tables there")
    }

    fn set_identity(&mut self, cluster: &str, node: NodeId, address: &str, founders: &[(NodeId, String)]) {
        let table = |(id, address): &(NodeId, String)| {
            Table::from_iter([("id".into(), id.0.into()), ("address".into(), address.clone().into())])
        };
        self.set("cluster", cluster);
        self.set("node_id", node.0);
        self.set("advertise", address);
        self.set("founders", Vec::from_iter(founders.iter().map(table)));
    }

    fn text(&self) -> String {
        format!("# You may edit this file. `duetd --print-config` explains all keys.\n\n{}", self.0)
    }

    fn resolve(&self, places: &Places) -> Result<Resolved, Failure> {
        Resolved::of_file(&places.config(), &self.text())
            .map_err(|error| failed(error).context("the options give no valid configuration"))
    }
}

/// Returns the hosts in the certificate of a node, as far as that can be read.
fn certified_hosts(config: &Resolved) -> Vec<String> {
    Presented::in_file(&config.tls.cert).iter().flat_map(Presented::hosts).cloned().collect()
}

/// Returns the IP address on which a node listens by default.
fn listening_ip(advertised: Option<&str>) -> IpAddr {
    match advertised.and_then(|host| host.parse::<IpAddr>().ok()) {
        Some(ip) if ip.is_loopback() => ip,
        _ if UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).is_ok() => Ipv6Addr::UNSPECIFIED.into(),
        _ => Ipv4Addr::UNSPECIFIED.into(),
    }
}

/// Checks that a repeated command asks for nothing new, because it changes no configuration.
pub(super) fn check_options(options: &Options, config: &Resolved, places: &Places) -> Result<(), Failure> {
    let known_port = advertised(&config.advertise).ok().and_then(|known| known.port);
    let advertise =
        options.advertise.as_ref().map(|asked| address_of(&asked.host, asked.port.or(known_port).unwrap_or(PORT)));
    let api = config.api.as_ref().and_then(|api| Some(api.listeners.first()?.address));
    let http = config.http.map_or("off".into(), |address| address.to_string());
    let data_dir = options.data_dir.as_ref().map(absolute).transpose()?.filter(|asked| *asked != config.data_dir);

    let certified = certified_hosts(config);
    if let Some(host) = options.hosts.iter().find(|host| !certified.contains(host)) {
        return Err(failed(format!(
            "this machine is set up already, without {host} in its certificate; docs/certificates.md says how to replace that"
        )));
    }
    check_same("--advertise", advertise, Some(config.advertise.to_ascii_lowercase()), places)?;
    check_same("--listen", options.listen, Some(config.listen), places)?;
    check_same("--zone", options.zone.as_ref(), config.site.zone.as_ref(), places)?;
    check_same("--api", options.api.then_some("on"), api.map(|_| "on"), places)?;
    check_same("--api-listen", options.api_listen, api, places)?;
    let tunnel = config.tunnel.as_ref().and_then(|tunnel| Some(tunnel.listeners.first()?.address));
    check_same("--tunnel-listen", options.tunnel_listen, tunnel, places)?;
    check_same("--http", options.http.as_ref(), Some(&http), places)?;
    check_same(
        "--data-dir",
        data_dir.as_ref().map(|path| path.to_string_lossy()),
        Some(config.data_dir.to_string_lossy()),
        places,
    )
}

pub(super) fn check_same<T: PartialEq + Display>(
    flag: &str,
    asked: Option<T>,
    found: Option<T>,
    places: &Places,
) -> Result<(), Failure> {
    if asked.is_none() || asked == found {
        return Ok(());
    }
    let found = found.map_or(format!("without {flag}"), |found| format!("with {flag} {found}"));
    Err(failed(format!(
        "this machine is set up already, {found}; to change a setting, edit {} and restart duetd",
        places.config().display()
    )))
}
