//! The sites of a playground. Each is set up as on a machine of its own: with an invitation, and `duetd init --site`.
//!
//! Among the processes and links of the playground, the site `shop-N` has the id 100 + N.

use std::{fs, path::PathBuf, process::Stdio, time::Duration};

use duet_client::{Class, Client};
use duet_command::{
    contexts::Context,
    failure::{Failure, about},
    inviting::invite_site,
    pki,
};
use duet_proto::{Grant, KeyRange, NodeId, Right, Role};
use tokio::{
    io::AsyncWriteExt,
    process::Command,
    time::{Instant, sleep},
};

use super::{PATIENCE, Playground, choose_ports};

const FIRST_ID: u32 = 100;
const PREFIX: &str = "shop-";

/// Returns the position of a site among the sites, or `None` for a node.
pub(super) fn position(id: NodeId) -> Option<usize> {
    id.0.checked_sub(FIRST_ID + 1).map(|at| at as usize)
}

/// Returns the name of a site, or `None` for a node.
pub(crate) fn name(id: NodeId) -> Option<String> {
    position(id).map(|at| format!("{PREFIX}{}", at + 1))
}

/// Reads the id of a node, or the name of a site.
pub(crate) fn parse(text: &str) -> Result<NodeId, &'static str> {
    let text = text.trim().to_ascii_lowercase();
    let (first, number) = text.strip_prefix(PREFIX).map_or((0, &*text), |number| (FIRST_ID, number));
    let number = number.parse().ok().filter(|number| (1..=FIRST_ID).contains(number));
    number.map(|number| NodeId(first + number)).ok_or("expected the id of a node, or a site such as shop-1")
}

/// Adds ports until a layout has some sites.
pub(super) fn add_ports(layout: &mut super::Layout, sites: usize) -> Result<(), Failure> {
    let taken = [&layout.ports, &layout.relays, &layout.etcd, &layout.sites].map(Vec::as_slice).concat();
    let mut free = choose_ports((taken.len() + sites) as u16, Some(0))?;
    free.retain(|port| !taken.contains(port));
    layout.sites.extend(free.into_iter().take(sites.saturating_sub(layout.sites.len())));
    Ok(())
}

impl Playground {
    /// Returns the ids of the sites.
    pub(crate) fn sites(&self) -> Vec<NodeId> {
        (1..=self.layout.sites.len() as u32).map(|number| NodeId(FIRST_ID + number)).collect()
    }

    /// Starts all sites, and waits until they are ready. A new one may hold and write the namespaces that `pattern` matches.
    pub(crate) async fn start_sites(&mut self, pattern: &str) -> Result<(), Failure> {
        for site in self.sites() {
            if !self.home(site).join("admin.key").exists() {
                self.set_up(site, pattern).await?;
            }
            self.write_variables(site)?;
            self.spawn(site)?;
        }
        self.ready(&self.sites()).await
    }

    /// Returns the context of a site's administrator.
    pub(crate) fn site_context(&self, site: NodeId) -> Context {
        let [cacert, cert, key] = ["pki/ca.pem", "admin.pem", "admin.key"].map(|name| self.home(site).join(name));
        Context { endpoints: vec![self.listen(site).to_string()], cacert, cert, key, zone: None }
    }

    pub(super) fn variables_of(&self, site: NodeId) -> PathBuf {
        self.home(site).join("client.env")
    }

    fn write_variables(&self, site: NodeId) -> Result<(), Failure> {
        super::write_variables(
            &self.variables_of(site),
            &self.site_context(site),
            &Vec::from_iter(self.api_url(site)),
        )
    }

    async fn set_up(&self, site: NodeId, pattern: &str) -> Result<(), Failure> {
        let token = self.invite(&self.admin().await?, site, pattern).await?;
        let home = self.home(site);
        let listen = self.listen(site).to_string();
        // The command would otherwise change the context of the user.
        let contexts = home.join("contexts");
        let mut init = Command::new(&self.duetd);
        init.args(["init", "--site", "--no-start", "--listen", &listen, "--http", &listen, "--dir"]).arg(&home);
        init.env("XDG_CONFIG_HOME", &contexts).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());

        let mut init = init.kill_on_drop(true).spawn().map_err(about(&self.duetd))?;
        if let Some(mut input) = init.stdin.take() {
            input.write_all(token.as_bytes()).await?;
        }
        let ended = init.wait_with_output().await?;
        if !ended.status.success() {
            let why = String::from_utf8_lossy(&ended.stderr);
            return Err(Failure::failed(format!("{} was not set up: {}", home.display(), why.trim())));
        }
        fs::remove_dir_all(&contexts).map_err(about(&contexts))?;
        let admin = pki::Whom::Client("admin".into(), Role::Admin);
        pki::issue(&home.join("pki"), &admin, 3650, &home.join("admin"), false).map(drop)
    }

    async fn invite(&self, admin: &Client, site: NodeId, pattern: &str) -> Result<String, Failure> {
        let namespaces = pattern.parse().map_err(|_| Failure::failed(format!("{pattern} is no pattern")))?;
        let grant = Grant { namespaces, range: KeyRange::all(), rights: [Right::Read, Right::Write].into() };
        let deadline = Instant::now() + PATIENCE;
        loop {
            match invite_site(admin, &name(site).unwrap_or_default(), std::slice::from_ref(&grant), PATIENCE).await {
                // The nodes become signers a moment after their start.
                Err(failure) if failure.class != Some(Class::Fatal) && Instant::now() < deadline => {
                    sleep(Duration::from_millis(100)).await;
                }
                invited => return Ok(invited?.token.to_string()),
            }
        }
    }
}
