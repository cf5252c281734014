//! A signer's answers to applicants. The catalog decides who gets a certificate, and the transport has proved the key.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
};

use duet_proto::{
    Class, Error, NodeId, check_address,
    enrolment::{Application, Certified, Fingerprint, Hidden, InvitationSecret, KeyOwner, Machine},
};
use duet_router::Newcomer;
use duet_transport::{
    CertificateAuthority, Identity, Validity,
    enrolment::{self, Applicant, Presented},
};
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::Instant;

use crate::Node;

/// The applicants that a node serves at the same time.
const AT_ONCE: usize = 32;

/// Answers applicants for as long as the node runs.
pub(crate) async fn run(node: Node) {
    let mut answers = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some(()) = answers.next() => {}
            applicant = node.endpoint().applicant(), if answers.len() < AT_ONCE => match applicant {
                Some(applicant) => answers.push(answer(&node, applicant)),
                None => return,
            },
        }
    }
}

async fn answer(node: &Node, applicant: Applicant) {
    if let Some(authority) = node.certificates().authority() {
        Signer { node, authority: &authority }.answer(applicant).await;
    }
}

/// Returns the names in the certificate of a node. Clients of the HTTP API check them.
pub(crate) fn hosts_of(address: &str, aliases: &[String]) -> Vec<String> {
    let usual = [host_of(address), "localhost", "127.0.0.1", "::1"].map(String::from);
    BTreeSet::from_iter(usual.into_iter().chain(aliases.iter().cloned())).into_iter().collect()
}

/// Returns the host of `HOST:PORT`, without brackets.
pub(crate) fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

/// Returns `HOST:PORT`.
pub(crate) fn address_of(host: &str, port: u16) -> String {
    host.parse::<IpAddr>().map_or_else(|_| format!("{host}:{port}"), |ip| SocketAddr::new(ip, port).to_string())
}

/// A node with the authority's key.
#[derive(Clone, Copy)]
pub(crate) struct Signer<'a> {
    pub(crate) node: &'a Node,
    pub(crate) authority: &'a CertificateAuthority,
}

impl Signer<'_> {
    /// Returns a new certificate with the key and the names of an old one. That of a node also names its present address.
    pub(crate) fn successor(self, old: &Presented, identity: &Identity) -> Result<String, Error> {
        // After a change of the authority, the keys that a thief has enrolled under the old one must end.
        if !self.authority.has_issued(old) || old.identity().as_ref() != Some(identity) {
            return Err(refused("another authority than that of the signer has issued the certificate"));
        }

        let mut hosts = old.hosts().to_vec();
        let address = identity.node_id().and_then(|node| self.address_of(node));
        hosts.extend(address.as_deref().map(host_of).filter(|host| !old.is_for(host)).map(String::from));
        self.certify(old, identity, &hosts)
    }

    /// Returns the advertised address of a node. The catalog learns that of this node only with a quorum.
    fn address_of(self, node: NodeId) -> Option<String> {
        let config = self.node.config();
        let registered = || Some(self.node.router().view().nodes.get(&node)?.record.address.clone());
        if node == config.node { Some(config.advertise.clone()) } else { registered() }
    }

    async fn answer(self, applicant: Applicant) {
        let (action, result) = match &applicant.application {
            Application::Renew => ("renew certificate", self.renew(&applicant).await),
            Application::Client(secret) => ("use invitation", self.enrol(&applicant, secret, None).await),
            Application::Node(secret, machine) => {
                ("use invitation", self.enrol(&applicant, secret, Some(machine)).await)
            }
        };

        let remote = applicant.remote;
        let key = applicant.certificate.key().id();
        match &result {
            Ok(_) => tracing::info!(%remote, key, action, "issued a certificate"),
            Err(error) => {
                tracing::warn!(%remote, key, action, %error, "issued no certificate");
                if error.class() == Class::Caller {
                    self.node.router().keys().note_refusal(remote, action, error);
                }
            }
        }
        applicant.answer(&result).await;
    }

    async fn renew(self, applicant: &Applicant) -> Result<Certified, Error> {
        if applicant.is_revoked() {
            return Err(refused("the certificate was revoked"));
        }
        let owner = self.node.router().keys().owner(applicant.certificate.key()).await?;
        Ok(Certified {
            certificate: self.successor(&applicant.certificate, &self.identity(&owner)?)?,
            ..Certified::default()
        })
    }

    async fn enrol(
        self,
        applicant: &Applicant,
        secret: &InvitationSecret,
        machine: Option<&Machine>,
    ) -> Result<Certified, Error> {
        let deadline = Instant::now() + Applicant::PATIENCE;
        let keys = self.node.router().keys();
        let seen_at = applicant.remote.ip().to_canonical().to_string();
        let newcomer = Newcomer {
            invitation: Fingerprint::of(&secret.0),
            key: applicant.certificate.key(),
            authority: self.authority.fingerprint(),
            address: machine.map(|machine| address_of(machine.host.as_ref().unwrap_or(&seen_at), machine.port)),
            was: machine.and_then(|machine| machine.was),
        };

        // Only the holder of a valid invitation may make this node send packets to an address.
        keys.check(&newcomer, deadline).await?;
        if let Some((address, machine)) = newcomer.address.as_ref().zip(machine) {
            check_address(address).map_err(refused)?;
            applicant.is_at(address).await.map_err(|why| {
                refused(format!(
                    "node {} cannot reach this machine at {address}: {why}. Open UDP port {} on this machine, or \
                     name its address with --advertise",
                    self.node.config().node,
                    machine.port
                ))
            })?;
        }
        let owner = keys.enrol(&newcomer, applicant.remote, deadline).await?;

        let identity = self.identity(&owner)?;
        let nodes = self.addresses(identity.node_id());
        let own = nodes.iter().find(|(node, _)| Some(*node) == identity.node_id());
        let hosts =
            own.zip(machine).map(|((_, address), machine)| hosts_of(address, &machine.aliases)).unwrap_or_default();
        let signs = matches!(owner, KeyOwner::Node { signs_for, .. } if signs_for == Some(newcomer.authority));
        Ok(Certified {
            certificate: self.certify(&applicant.certificate, &identity, &hosts)?,
            authorities: enrolment::authorities(&self.node.endpoint().tls()),
            nodes,
            authority_key: signs.then(|| Hidden(self.authority.key())),
            lifetime_s: self.node.config().renewal.lifetime_s.into(),
            ..Certified::default()
        })
    }

    /// Returns the addresses of a new node, and of all that have started.
    fn addresses(self, new: Option<NodeId>) -> Vec<(NodeId, String)> {
        let nodes = self.node.router().view().node_infos().into_iter();
        nodes.filter(|node| node.boot.0 > 0 || Some(node.id) == new).map(|node| (node.id, node.address)).collect()
    }

    fn identity(self, owner: &KeyOwner) -> Result<Identity, Error> {
        let cluster = self.node.config().cluster.clone();
        match owner {
            KeyOwner::Node { id, .. } => Ok(Identity::node(cluster, *id)),
            KeyOwner::Client { name, role } => Identity::client(cluster, name, *role).map_err(refused),
        }
    }

    fn certify(self, owner: &Presented, identity: &Identity, hosts: &[String]) -> Result<String, Error> {
        let validity = Validity::seconds(self.node.config().renewal.lifetime_s, self.node.clock().present().likely);
        self.authority.certify(owner, identity, validity, hosts).map_err(refused)
    }
}

fn refused(why: impl ToString) -> Error {
    Error::InvalidRequest { why: why.to_string() }
}
