//! Rules between several values of the configuration.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use duet_proto::NodeId;

use super::{
    fault::{Fault, Origin},
    layers::Layers,
    values::{self, Value, literal},
};

/// Returns every combination that cannot work. Values that are wrong by themselves, and values that
/// are not set, are ignored.
pub(super) fn impossible(layers: &Layers) -> Vec<Fault> {
    let set = Set(layers);
    let mut faults: Vec<Fault> = [
        heartbeat,
        no_quorum_time,
        token_wait,
        same_file,
        renewal,
        etcd_pair,
        etcd_users,
        web_pair,
        api_pair,
        lone_site,
    ]
    .iter()
    .filter_map(|check| check(&set))
    .collect();
    faults.extend(reach(&set).into_iter().chain(address_in_use(&set)));
    faults.extend(family(&set));
    faults
}

struct Set<'a>(&'a Layers);

impl Set<'_> {
    fn value(&self, key: &str) -> Option<&(Value, Origin)> {
        self.0.get(key).filter(|_| !self.0.wrong.contains(key))
    }

    fn number(&self, key: &str) -> Option<u64> {
        match self.value(key)? {
            (Value::Number(number), _) => Some(*number),
            _ => None,
        }
    }

    fn text(&self, key: &str) -> Option<&str> {
        match self.value(key)? {
            (Value::Text(text), _) => Some(text),
            _ => None,
        }
    }

    fn listen(&self) -> Option<SocketAddr> {
        match self.value("listen")? {
            (Value::Socket(address), _) => *address,
            _ => None,
        }
    }

    fn me(&self) -> Option<NodeId> {
        self.number("node_id").and_then(|id| u32::try_from(id).ok()).map(NodeId)
    }

    fn founders(&self) -> Option<&BTreeMap<NodeId, String>> {
        match self.value("founders")? {
            (Value::Founders(founders), _) => Some(founders),
            _ => None,
        }
    }

    /// Returns the other founders.
    fn others(&self) -> Option<impl Iterator<Item = (NodeId, &str)>> {
        let me = self.me()?;
        let founders = self.founders()?;
        Some(founders.iter().filter(move |(id, _)| **id != me).map(|(id, address)| (*id, address.as_str())))
    }

    /// Reports two keys that contradict each other, at the line of the one that is set.
    fn conflict(&self, key: &'static str, other: &'static str, why: String) -> Option<Fault> {
        let first = &self.value(key)?.1;
        let second = &self.value(other)?.1;
        Some(match first {
            Origin::Default => Fault::Value { key: other, origin: second.clone(), why },
            _ => {
                let why = match second {
                    Origin::Default => format!("{why} (the default)"),
                    second => format!("{why} (set at {second})"),
                };
                Fault::Value { key, origin: first.clone(), why }
            }
        })
    }
}

fn heartbeat(set: &Set<'_>) -> Option<Fault> {
    let election = set.number("timing.election_ticks")?;
    let heartbeat = set.number("timing.heartbeat_ticks")?;
    if election >= 4 * heartbeat {
        return None;
    }
    let why = format!(
        "the time until an election must be at least 4 times that between heartbeats, but it is {election} \
         ticks, and a heartbeat comes every {heartbeat} ticks"
    );
    set.conflict("timing.election_ticks", "timing.heartbeat_ticks", why)
}

/// Refuses a `no_quorum_ms` that ends before an election can. No request would then survive the
/// change of a leader.
fn no_quorum_time(set: &Set<'_>) -> Option<Fault> {
    let tick = set.number("timing.tick_ms")?;
    let ticks = set.number("timing.election_ticks")?;
    let election = Duration::from_millis(tick * ticks);
    let no_quorum_time = set.number("timing.no_quorum_ms")?;
    if Duration::from_millis(no_quorum_time) > election {
        return None;
    }
    let why = format!(
        "requests are refused after {no_quorum_time} ms without a quorum, but this must be longer than the time until an \
         election, which is {} ms (timing.tick_ms × timing.election_ticks)",
        election.as_millis()
    );
    let moved = |key: &&str| matches!(set.value(key), Some((_, origin)) if !matches!(origin, Origin::Default));
    let cause = ["timing.tick_ms", "timing.election_ticks"].into_iter().find(moved).unwrap_or("timing.tick_ms");
    set.conflict("timing.no_quorum_ms", cause, why)
}

fn token_wait(set: &Set<'_>) -> Option<Fault> {
    let wait = set.number("timing.token_wait_ms")?;
    let request = set.number("timing.request_ms")?;
    if wait <= request {
        return None;
    }
    let why = format!(
        "a read may wait {wait} ms for its session, but this must not exceed the limit of {request} ms for \
         any request"
    );
    set.conflict("timing.token_wait_ms", "timing.request_ms", why)
}

/// Refuses one file as both the list of revoked certificates and a trusted one.
fn same_file(set: &Set<'_>) -> Option<Fault> {
    let revoked = set.text("tls.revoked")?;
    let same = ["tls.ca", "tls.cert", "tls.key"].into_iter().find(|key| set.text(key) == Some(revoked))?;
    set.conflict("tls.revoked", same, format!("{revoked:?} is also the file of `{same}`; use a separate file"))
}

/// Refuses a signer that does not renew, and a renewal that would overwrite a key.
fn renewal(set: &Set<'_>) -> Option<Fault> {
    if set.text("tls.renew")? == "off" {
        return set.conflict("tls.ca_key", "tls.renew", "a signer needs `tls.renew` on, but that is off".into());
    }
    let same = ["tls.ca", "tls.key"].into_iter().find(|key| set.text(key) == set.text("tls.cert"))?;
    set.conflict("tls.renew", same, format!("a renewal replaces `tls.cert`, which is also the file of `{same}`"))
}

/// Refuses a site with several nodes.
fn lone_site(set: &Set<'_>) -> Option<Fault> {
    let (other, _) = set.others()?.next()?;
    set.conflict("centre.addresses", "founders", format!("a site has one node, but node {other} is a founder, too"))
}

fn etcd_pair(set: &Set<'_>) -> Option<Fault> {
    let keys = ["etcd.cert", "etcd.key", "etcd.clients", "etcd.passwords", "etcd.hosts", "etcd.users"];
    pair(set, "etcd clients", "etcd.listeners", &keys)
}

fn api_pair(set: &Set<'_>) -> Option<Fault> {
    pair(set, "the HTTP API", "api.listen", &["api.cert", "api.key", "api.clients"])
}

fn web_pair(set: &Set<'_>) -> Option<Fault> {
    pair(set, "browsers", "web.listen", &["web.cert", "web.key", "web.clients"])
}

/// Refuses a certificate without its key, and both without an address that uses them. `keys` begins with those of the
/// certificate, of its key and of the clients' authorities.
fn pair(set: &Set<'_>, clients: &str, address: &'static str, keys: &[&'static str]) -> Option<Fault> {
    let (found, (_, origin)) = keys.iter().find_map(|key| Some((*key, set.value(key)?)))?;
    let needs = |key: &'static str, why: &str| {
        let why = format!("{why}: set `{key}`, too");
        set.0.get(key).is_none().then(|| Fault::Value { key: found, origin: origin.clone(), why })
    };
    needs(address, &format!("no address serves {clients}")).or_else(|| {
        match keys.iter().position(|key| *key == found) {
            Some(0) => needs(keys[1], "the certificate has no private key"),
            Some(1 | 2) => needs(keys[0], &format!("there is no certificate for {clients}")),
            _ => None,
        }
    })
}

/// Refuses users without a file of passwords.
fn etcd_users(set: &Set<'_>) -> Option<Fault> {
    let (_, origin) = set.value("etcd.users")?;
    let why = || "the users have no passwords: set `etcd.passwords`, too".to_owned();
    let missing = set.0.get("etcd.passwords").is_none();
    missing.then(|| Fault::Value { key: "etcd.users", origin: origin.clone(), why: why() })
}

/// Refuses an advertised address that does not lead to this node.
fn reach(set: &Set<'_>) -> Option<Fault> {
    let listen = set.listen()?;
    if set.founders()?.contains_key(&set.me()?) || set.0.get("advertise").is_some() {
        return None;
    }
    let why = values::address(&listen.to_string()).err()?;
    let why = format!("{why} as `advertise`, or add this node to the `founders`");
    let (_, origin) = set.value("listen")?;
    Some(Fault::Value { key: "listen", origin: origin.clone(), why })
}

/// Refuses an advertised address that belongs to another founder.
fn address_in_use(set: &Set<'_>) -> Option<Fault> {
    let address = set.text("advertise")?;
    let (other, _) = set.others()?.find(|(_, known)| known.eq_ignore_ascii_case(address))?;
    set.conflict("advertise", "founders", format!("{address} is already the address of founder {other}"))
}

/// Refuses founders that the socket of `listen` cannot reach, because it also sends.
fn family(set: &Set<'_>) -> Option<Fault> {
    let listen = set.listen()?.ip();
    let why = set.others()?.find_map(|(other, address)| {
        let ip = literal(address)?;
        if listen.is_ipv4() && ip.is_ipv6() || listen.is_ipv6() && !listen.is_unspecified() && ip.is_ipv4() {
            Some(format!(
                "a socket on {listen} cannot reach founder {other} at {address}, because one is IPv4 \
                          and the other IPv6"
            ))
        } else if listen.is_loopback() && !ip.is_loopback() {
            Some(format!("{listen} can only be reached from this machine, but founder {other} is at {address}"))
        } else {
            None
        }
    })?;
    set.conflict("listen", "founders", why)
}
