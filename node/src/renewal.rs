//! Keeps the certificate in a node's file young. [`crate::rotate`] then takes it from there, like any other.
//!
//! A signer needs no other node for that, and other nodes need one signer. Neither needs a quorum or a valid certificate.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use duet_proto::{Error, enrolment::KeyOwner};
use duet_transport::{
    CertificateAuthority, Principal, Tls,
    enrolment::{self, Dialer, Presented},
};
use tokio::{sync::Notify, task::spawn_blocking, time::sleep};

use crate::{
    Node,
    signer::{Signer, host_of},
};

/// The pause between two looks at the files and the time.
const PAUSE: Duration = Duration::from_secs(2);
/// The same while the catalog cannot take a key.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Returns the file in which `init` and `join` leave the certificate of their caller, for the daemon to enrol.
pub(crate) fn new_admin_file(authority_key: &Path) -> PathBuf {
    authority_key.with_file_name("new-admin.pem")
}

/// Runs for as long as the node does. It notifies `stored` after it has replaced the file.
pub(crate) async fn run(node: &Node, stored: &Notify) -> ! {
    if !node.config().renewal.is_on {
        std::future::pending::<()>().await;
    }
    // The catalog must not learn for a moment that this node has ceased to sign.
    load_authority(node).await.ok();

    let renewals = async {
        loop {
            if give_up_authority(node).await {
                return std::future::pending().await;
            }
            let loaded = load_authority(node).await;
            report(node, loaded.and(renew(node, stored).await).err());
            sleep(PAUSE).await;
        }
    };
    let enrolments = async {
        loop {
            let noted = enrol_keys(node).await.inspect_err(|error| tracing::debug!(%error, "cannot enrol a key yet"));
            sleep(if noted.is_ok() { PAUSE } else { RETRY_PAUSE }).await;
        }
    };
    tokio::select! { never = renewals => never, never = enrolments => never }
}

/// Erases the authority's key if this node is leaving the cluster. Returns whether the node has ceased to sign.
///
/// The last signer keeps the key, because it may be the only copy. So does a node whose key is not in its own folder.
pub(crate) async fn give_up_authority(node: &Node) -> bool {
    let config = node.config();
    let own_file = config.tls.key.ends_with("pki/node.key").then(|| config.tls.key.with_file_name("ca.key"));
    let Some(path) = own_file.filter(|own| config.renewal.authority_key.as_ref() == Some(own)) else { return false };
    let Some(authority) = node.certificates().authority() else { return false };
    let mut signers = node.router().keys().signers().into_iter();
    let has_heir = signers.any(|signer| signer.node != config.node && signer.authority == authority.fingerprint());
    if !has_heir || !node.router().view().has_left(config.node) {
        return false;
    }

    node.sign_with(None);
    match on_disk(move || fs::remove_file(path)).await {
        Ok(()) => tracing::info!("erased the authority's key, because this node leaves the cluster"),
        Err(why) => {
            tracing::error!(why, "cannot erase `tls.ca_key`, although this node leaves the cluster; erase it")
        }
    }
    true
}

fn report(node: &Node, fault: Option<String>) {
    if fault != node.certificates().renewal_fault() {
        match &fault {
            Some(why) => tracing::warn!(why, "certificates are not renewed; the node keeps trying"),
            None => tracing::info!("certificates are renewed again"),
        }
    }
    node.certificates().set_renewal_fault(fault);
}

async fn load_authority(node: &Node) -> Result<(), String> {
    let Some(path) = node.config().renewal.authority_key.clone() else { return Ok(()) };
    let tls = node.endpoint().tls();
    let loaded = on_disk(move || CertificateAuthority::of_signer(&tls, &path)).await;
    let result = loaded.as_ref().map(drop).map_err(|why| format!("`tls.ca_key` cannot be used: {why}"));
    node.sign_with(loaded.ok());
    result
}

async fn renew(node: &Node, stored: &Notify) -> Result<(), String> {
    if let Some(new) = node.next_certificate(&Dialer::udp()).await? {
        on_disk(move || enrolment::store(&new)).await?;
        stored.notify_one();
    }
    Ok(())
}

impl Node {
    /// Returns the successor of this node's certificate, if one is due.
    ///
    /// # Errors
    /// The reason why no signer has issued it.
    pub async fn next_certificate(&self, dialer: &Dialer) -> Result<Option<Tls>, String> {
        let tls = self.endpoint().tls();
        let own = Presented::of(&tls);
        let config = self.config();
        let authority = self.certificates().authority();
        let signers = Vec::from_iter(self.router().keys().signers().into_iter().map(|signer| signer.address));
        if authority.is_none() && signers.is_empty() && self.router().ready() {
            return Err("the cluster has no signer; set `tls.ca_key` on three nodes".into());
        }

        let now = tls.calendar().now();
        let is_kept = self.router().has_planted(duet_router::Planted::FutureCertificatesStay)
            && own.left_s(now) > config.renewal.lifetime_s.into();
        // A certificate that an operator has issued gets a successor at once, so a fault shows while the operator is there.
        let is_due = !own.is_renewable() || own.is_due(now) && !is_kept;
        // Another signer takes the address from the catalog.
        let host = host_of(&config.advertise);
        let has_moved = !own.is_for(host) && (authority.is_some() || self.router().ready());
        if !is_due && !has_moved {
            return Ok(None);
        }

        if let Some(authority) = &authority {
            let certificate = Signer { node: self, authority }.successor(&own, tls.identity()).map_err(text)?;
            return enrolment::with_certificate(&tls, &certificate).map(Some).map_err(text);
        }

        // The signers may have changed while this node was off.
        let mut nodes = Vec::from_iter(self.router().topology().nodes.into_iter().map(|node| node.address));
        nodes.extend(config.founders.values().cloned());
        nodes.retain(|address| *address != config.advertise);
        nodes.sort_by_key(|address| (!signers.contains(address), address.clone()));
        nodes.dedup();
        let new = dialer.renew(&tls, &nodes).await.map_err(text)?;
        // A signer that lacks the new address is asked again later.
        Ok((is_due || Presented::of(&new).is_for(host)).then_some(new))
    }
}

/// Tells the catalog the key of this node, and that of a new administrator on this machine.
async fn enrol_keys(node: &Node) -> Result<(), Error> {
    let keys = node.router().keys();
    let authority = node.certificates().authority();

    if let Some((authority, key_file)) = authority.as_ref().zip(node.config().renewal.authority_key.as_ref()) {
        let path = new_admin_file(key_file);
        let found = Presented::parse(&tokio::fs::read(&path).await.unwrap_or_default()).unwrap_or_default();
        if let Some(admin) = found.first().filter(|admin| authority.has_issued(admin))
            && let Some(Principal::Client { name, role }) = admin.identity().map(|identity| identity.principal)
        {
            keys.note_client_key(admin.key(), KeyOwner::Client { name, role }).await?;
            on_disk(move || fs::remove_file(path)).await.ok();
        }
    }
    keys.note_own_key(Presented::of(&node.endpoint().tls()).key(), authority.map(|authority| authority.fingerprint()))
        .await
}

/// Runs a step with files beside the threads that serve requests.
async fn on_disk<T: Send + 'static, E: ToString>(
    step: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, String> {
    spawn_blocking(|| step().map_err(text)).await.map_err(text)?
}

fn text(error: impl ToString) -> String {
    error.to_string()
}
