//! `duetd init` and `duetd join`: they write the files that an operator would otherwise write.
//!
//! ```text
//!   a pending key ─► a certificate ─► pki/ ─► an empty store ─► duetd.toml ─► no pending key ─► a context ─► the start
//! ```
//!
//! While the pending key exists, a repeated command does all steps again, with that key. Afterwards it does only the last two.
//! So only the first run creates a store, and the configuration tells the daemon never to create one.

mod admin;
mod args;
mod draft;
mod places;
mod sandbox;
mod site;
mod start;

use std::{fmt::Display, io, net::UdpSocket, sync::Arc};

use duet_command::{
    failure::{Failure, about},
    invitation::{self, PendingKey},
    output::say,
    pki,
};
use duet_proto::{
    ClusterName, NodeId,
    enrolment::{Certified, Hidden, Machine},
};
use duet_transport::{
    Calendar, CertificateAuthority, Connector, Identity, Udp, Validity,
    enrolment::{Dialer, Purpose, Token},
};
use nix::sys::stat::{Mode, umask};

pub use self::args::Setup;
use self::{
    args::{Init, Join, Options},
    draft::Draft,
    places::Places,
};
use crate::{
    config::Resolved,
    daemon, data_dir,
    signer::{address_of, hosts_of},
};

const PORT: u16 = 7400;
const FOUNDER: NodeId = NodeId(1);

impl Setup {
    /// Sets up this machine, and returns a summary for the operator.
    ///
    /// # Errors
    /// The reason why it has stopped. The command can be repeated.
    pub fn run(&self) -> Result<String, Failure> {
        let (Setup::Init(Init { options, .. }) | Setup::Join(Join { options, .. })) = self;
        // The daemon's user must pass the new folders. Private files and folders get their modes explicitly.
        umask(Mode::S_IWGRP | Mode::S_IWOTH);
        let places = Places::find(options)?;
        let is_new = match self {
            Setup::Init(args) => init(args, &places)?,
            Setup::Join(args) => join(args, &places)?,
        };

        let (_, config) = places.read_config()?.ok_or_else(|| failed("the configuration has vanished"))?;
        let mut lines = describe(&config, &places, is_new)?;
        lines.extend(admin::set_up(&config, &places)?);
        if matches!(self, Setup::Init(_)) && is_new && config.centre.is_none() {
            lines.extend(start::schedule_snapshots(&config, &places, options.no_start)?);
        }
        lines.push(start::start(&config, &places, options.no_start)?);
        Ok(lines.join("\n"))
    }
}

/// Returns `false` if the machine was set up before.
fn init(args: &Init, places: &Places) -> Result<bool, Failure> {
    let pending = places.pki().join("pending.key");
    let token = args.site.as_ref().map(site::read).transpose()?;
    if let Some((_, config)) = places.read_config()? {
        if let Some(token) = &token {
            site::repeat(token, &config, places)?;
        }
        draft::check_same("--cluster", args.cluster.as_ref(), Some(&config.cluster), places)?;
        draft::check_same(
            "--certificate-lifetime",
            args.certificate_lifetime.map(|seconds| format!("{seconds}s")),
            Some(format!("{}s", config.renewal.lifetime_s)),
            places,
        )?;
        if args.authority.is_some() && !invitation::trusts(&config.tls.ca, authority_for(args, None)?.fingerprint()) {
            return Err(failed("this machine is set up already, with another authority"));
        }
        return check_unchanged(&args.options, &config, places).map(|()| false);
    }

    // The time of a new cluster begins at this clock.
    pki::check_clock()?;
    let mut draft = Draft::new(&args.options, places, None, false)?;
    draft.check_machine(places, pending.exists())?;
    if !pending.exists() {
        places.check_no_keys()?;
    }
    if let Some(token) = &token {
        draft.name_centre(places, &token.signers)?;
    }
    // A wrong `--authority` must neither use the invitation nor leave folders.
    let mut authority = authority_for(args, None)?;
    places.create_folders(&draft.resolved)?;
    let enrolled = token.map(|token| site::enrol(&token, &draft.resolved, places)).transpose()?;
    if let Some((name, _)) = &enrolled {
        authority = authority_for(args, ClusterName::new(name.to_ascii_lowercase()).ok())?;
    }

    let key = PendingKey::open(pending)?;
    let identity = Identity::node(authority.cluster().clone(), FOUNDER);
    let address = address_of(draft.host.as_deref().unwrap_or("127.0.0.1"), draft.port);
    let lifetime_s = args.certificate_lifetime.unwrap_or(draft.resolved.renewal.lifetime_s);
    let certificate = authority.certify(
        key.key.certificate(),
        &identity,
        Validity::seconds(lifetime_s, Calendar::default().now().likely),
        &hosts_of(&address, &draft.aliases),
    );
    let certified = Certified {
        certificate: certificate.map_err(failed)?,
        authorities: authority.cert().into(),
        nodes: vec![(FOUNDER, address)],
        authority_key: Some(Hidden(authority.key())),
        lifetime_s: lifetime_s.into(),
        ..Certified::default()
    };

    draft.complete(places, &identity, &certified)?;
    places.install(&draft, &certified, key)?;
    enrolled.map_or(Ok(()), |(_, key)| key.finish()).map(|()| true)
}

/// Returns `false` if the machine was set up before.
fn join(args: &Join, places: &Places) -> Result<bool, Failure> {
    let token = args.token.read()?;
    let Purpose::Node(replaces) = token.purpose else { return Err(invitation::misplaced(&token)) };
    let pending = PendingKey::path(&places.pki(), &token);
    let existing = places.read_config()?;

    // The store of a copy or of a refused node is of no further use, so this machine becomes a new node.
    let earlier = existing.as_ref().map(|(_, config)| config);
    let earlier = earlier.filter(|config| invitation::trusts(&config.tls.ca, token.authority));
    let is_copy = earlier.map_or(Ok(false), is_copy)?;
    let disowned = earlier.filter(|config| is_copy || data_dir::is_refused(&config.data_dir));

    match &existing {
        Some((_, config)) if !invitation::trusts(&config.tls.ca, token.authority) => {
            return Err(failed(format!(
                "this machine is set up for another cluster than that of the invitation; to give that up, stop duetd, and \
                 move these away: {}",
                places.all(config)
            )));
        }
        Some(_) if disowned.is_some() => {}
        Some((_, config))
            if data_dir::has_store(&config.data_dir) && !pending.exists() && replaces != Some(config.node) =>
        {
            check_unchanged(&args.options, config, places)?;
            return check_member(&token, config).map(|()| false);
        }
        None if !pending.exists() => places.check_no_keys()?,
        _ => {}
    }

    let mut draft = Draft::new(&args.options, places, existing.as_ref(), is_copy)?;
    let old_store = disowned.filter(|config| config.data_dir == draft.resolved.data_dir).map(|config| config.node);
    draft.check_machine(places, pending.exists() || old_store.is_some())?;
    places.create_folders(&draft.resolved)?;

    let key = PendingKey::open(pending)?;
    let machine = Machine {
        host: draft.host.clone(),
        port: draft.port,
        aliases: draft.aliases.clone(),
        was: existing.as_ref().map(|(_, config)| config.node).filter(|_| !is_copy && old_store.is_none()),
    };
    let (tls, certified) = block_on(async {
        let _port = Dialer::udp().listen(draft.resolved.listen, &key.key)?;
        key.enrol(&token, Some(machine)).await
    })?;

    draft.complete(places, tls.identity(), &certified)?;
    if earlier.is_some() && certified.authority_key.is_none() {
        places.erase_authority_key()?;
    }
    if let Some(earlier) = disowned {
        admin::forget(earlier)?;
    }
    if let Some(node) = old_store {
        let data_dir = &draft.resolved.data_dir;
        let folder = data_dir::set_aside(data_dir, node).map_err(about(data_dir))?;
        say(format!("The data of node {node} is now in {}; delete it when you no longer need it.", folder.display()));
    }
    places.install(&draft, &certified, key).map(|()| true)
}

/// Returns whether the node of a configuration runs on another machine.
fn is_copy(config: &Resolved) -> Result<bool, Failure> {
    let runs_here = UdpSocket::bind(config.listen).is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse);
    match daemon::certificates(config, Calendar::default()) {
        Ok(tls) if !runs_here => block_on(async {
            Ok(Connector::new(tls, Arc::new(Udp)).connect(&config.advertise, Some(config.node)).await.is_ok())
        }),
        _ => Ok(false),
    }
}

/// Refuses the machine of a removed node, which would otherwise count as set up.
fn check_member(token: &Token, config: &Resolved) -> Result<(), Failure> {
    if !config.renewal.is_on {
        return Ok(());
    }
    let tls = daemon::certificates(config, Calendar::default()).map_err(failed)?;
    block_on(async {
        let Some(why) = invitation::refusal(token, &tls).await else { return Ok(()) };
        Err(failed(format!(
            "this machine is node {}, which the cluster refuses ({why}). If that node was removed, stop duetd, move \
             {} away, and repeat this command",
            config.node,
            config.data_dir.display()
        )))
    })
}

/// Runs a step that uses the network. The end of its runtime frees all ports for the daemon.
fn block_on<T>(step: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(step)
}

fn authority_for(args: &Init, site: Option<ClusterName>) -> Result<CertificateAuthority, Failure> {
    if let Some(dir) = &args.authority {
        return pki::authority(dir);
    }
    let cluster = args.cluster.clone().or(site).map_or_else(|| ClusterName::new("duet"), Ok).map_err(failed)?;
    CertificateAuthority::generate(&cluster, Validity::ALWAYS).map_err(failed)
}

fn check_unchanged(options: &Options, config: &Resolved, places: &Places) -> Result<(), Failure> {
    data_dir::check(config).map_err(failed)?;
    draft::check_options(options, config, places)
}

fn describe(config: &Resolved, places: &Places, is_new: bool) -> Result<Vec<String>, Failure> {
    let Resolved { node, cluster, advertise, .. } = config;
    let when = if is_new { "now" } else { "already" };
    let mut lines = vec![
        format!("This machine is {when} node {node} of the cluster {cluster}, at {advertise} (UDP)."),
        format!("  configuration  {}", places.config().display()),
        format!("  data           {}", config.data_dir.display()),
    ];
    if let Some((tls, centre)) = daemon::site_certificate(config).map_err(failed)?.zip(config.centre.as_ref()) {
        lines.push(format!("  centre         {}, at {}", tls.identity().cluster, centre.addresses.join(", ")));
    }
    if let Some(key) = &config.renewal.authority_key {
        lines.push(format!("  signing key    {}; its owner can create any certificate", key.display()));
    }
    if let Some(url) = config.api_url().filter(|url| url.starts_with("https:")) {
        lines.push(format!("  HTTP API       {url}; clients trust {}", places.publish_authority(config)?.display()));
    }
    Ok(lines)
}

fn failed(why: impl Display) -> Failure {
    Failure::failed(why.to_string())
}
