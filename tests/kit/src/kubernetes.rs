//! The API server of Kubernetes.

use std::{fs, path::Path, process::Command};

use anyhow::Result;

use crate::{Port, installed};

/// The bearer token of an administrator.
pub const KUBE_TOKEN: &str = "admin";

/// Returns the command for an API server on loopback. It keeps its keys in a folder, and its certificate there in `apiserver.crt`.
///
/// # Errors
/// If the program is not installed, or the folder cannot be written.
pub fn kube_apiserver(folder: &Path, port: &Port, store_urls: &[String]) -> Result<Command> {
    if !folder.join("tokens.csv").exists() {
        fs::write(folder.join("tokens.csv"), format!("{KUBE_TOKEN},admin,1,system:masters\n"))?;
        let key = rcgen::KeyPair::generate()?;
        fs::write(folder.join("accounts.key"), key.serialize_pem())?;
        fs::write(folder.join("accounts.pub"), key.public_key_pem())?;
    }
    let mut command = Command::new(installed("kube-apiserver")?);
    command.current_dir(folder).arg(format!("--secure-port={}", port.number()));
    command.arg(format!("--etcd-servers={}", store_urls.join(",")));
    command.args([
        "--bind-address=127.0.0.1",
        "--advertise-address=127.0.0.1",
        "--endpoint-reconciler-type=none",
        "--cert-dir=.",
        "--token-auth-file=tokens.csv",
        "--service-account-issuer=test",
        "--service-account-key-file=accounts.pub",
        "--service-account-signing-key-file=accounts.key",
        "--service-cluster-ip-range=10.0.0.0/24",
        "--disable-admission-plugins=ServiceAccount",
    ]);
    Ok(command)
}
