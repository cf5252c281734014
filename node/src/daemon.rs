//! The process around a node: files, the real store and network, signals, systemd, HTTP.
//!
//! The simulation replaces everything in this module. It shares the rest, from [`Node::start`] on.

use std::{
    fs, io,
    io::IsTerminal,
    os::{
        fd::AsFd,
        unix::{
            fs::{MetadataExt, PermissionsExt},
            process::CommandExt,
        },
    },
    path::Path,
    process::Command,
    sync::Arc,
    time::Duration,
};

use duet_engine_strong::Offload;
use duet_proto::{Build, CertificateEnd, Present};
use duet_store::{
    Committer, Store, StoreError, SystemClock, WallClock, check_refusal,
    rocks::{RocksOptions, RocksStore},
};
use duet_transport::{Calendar, CertificateAuthority, Part, PkiError, Revoked, Tls, TlsError, Udp};
use tokio::{
    net::TcpListener,
    signal::unix::{Signal, SignalKind, signal},
    sync::{Notify, oneshot, watch},
    time::{Instant, sleep, sleep_until},
};

use crate::{
    Node, Parts, StartError,
    api::{Api, ApiUsers, Http},
    config::{ConfigError, Resolved, TlsFiles},
    data_dir, files, http, identity,
    log::Level,
    memory::{self, Budget},
    outage, renewal,
    rotate::{self, Rotation},
    systemd,
    tunnel::{Exit, Tunnels},
};

/// The version of this build.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The commit of this build, or `unknown`.
pub const COMMIT: &str = env!("DUET_COMMIT");
/// The data directory of the installed systemd unit.
pub(crate) const STATE_DIRECTORY: &str = "/var/lib/duet";
/// The time for which a stopped daemon waits until nothing uses the store any more.
const STORE_CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The reason why the daemon did not end cleanly.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The configuration names something that cannot be used.
    #[error("{0}")]
    Check(#[from] CheckError),
    /// The store cannot be opened or has failed.
    #[error("{0}")]
    Store(#[from] StoreError),
    /// The cluster has refused the store. The text has the reason and the advice.
    #[error("{0}")]
    Refused(String),
    /// An address cannot be bound.
    #[error("cannot listen on the `{what}` address {address}: {source}")]
    Bind {
        /// The key of the address.
        what: &'static str,
        /// The address.
        address: std::net::SocketAddr,
        /// The error of the system.
        source: io::Error,
    },
    /// The service for etcd clients did not start.
    #[error("[etcd] {0}")]
    Etcd(#[from] duet_front::FrontError),
    /// The HTTP API did not start.
    #[error("[api] {0}")]
    Api(duet_front::FrontError),
    /// The console did not start.
    #[error("[web] {0}")]
    Web(duet_front::FrontError),
    /// The tunnel did not start.
    #[error("[tunnel] {0}")]
    Tunnel(duet_front::FrontError),
    /// The node did not start.
    #[error("{0}")]
    Start(#[from] StartError),
    /// The node failed while it ran.
    #[error("the node has failed and stops: {0}")]
    Failed(String),
    /// The system refused a runtime, a signal handler or the like.
    #[error("the operating system refused a request of duetd: {0}")]
    System(#[from] io::Error),
    /// A second signal came during the clean stop.
    #[error("a second signal stopped the node before its clean stop was complete")]
    SecondSignal,
}

impl Failure {
    /// Returns 2 if another start would fail in the same way, otherwise 1.
    #[must_use]
    pub fn exit_code(&self) -> u8 {
        let permanent = match self {
            Failure::Check(CheckError::Certificate(error)) => !error.may_pass(),
            Failure::Check(_) | Failure::Refused(_) => true,
            Failure::Etcd(error) | Failure::Api(error) | Failure::Web(error) | Failure::Tunnel(error) => {
                !matches!(error, duet_front::FrontError::Bind { .. })
            }
            Failure::Store(error) | Failure::Start(StartError::Store(error)) => {
                matches!(error, StoreError::Foreign { .. } | StoreError::Layout { .. } | StoreError::Outdated { .. })
            }
            _ => false,
        };
        if permanent { 2 } else { 1 }
    }
}

/// An error in the certificates.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    /// The certificates cannot be read, have expired, or belong to another cluster.
    #[error("{origin}: [tls] {files}{source}")]
    Tls {
        /// The place where `tls.cert` was set.
        origin: String,
        /// The files that the error concerns, unless `source` names them.
        files: String,
        /// The reason.
        source: TlsError,
    },
    /// The certificate belongs to another node or to a client.
    #[error(
        "{origin}: [tls] cert = {cert:?}: the certificate is for {found}, but this is node {expected} (`node_id`)"
    )]
    NotThisNode {
        /// The place where `tls.cert` was set.
        origin: String,
        /// The certificate's file.
        cert: std::path::PathBuf,
        /// The identity in the certificate.
        found: String,
        /// The id of this node.
        expected: duet_proto::NodeId,
    },
}

/// Returns the names of the files that an error concerns, unless the error names them itself.
fn files(error: &TlsError, ca: &Path, cert: &Path, key: &Path) -> String {
    match error.unnamed_file() {
        None => String::new(),
        Some(Part::Authority) => format!("ca = {ca:?}: "),
        Some(Part::Key) => format!("cert = {cert:?}, key = {key:?}: "),
        Some(_) => format!("cert = {cert:?}: "),
    }
}

impl CertificateError {
    /// Returns whether a later attempt may succeed, because the files are replaced one after the other.
    fn may_pass(&self) -> bool {
        matches!(self, CertificateError::Tls { source: TlsError::KeyMismatch | TlsError::OtherAuthority { .. }, .. })
    }

    /// Returns whether a certificate is not valid yet.
    fn is_early(&self) -> bool {
        use TlsError as E;
        let CertificateError::Tls { source, .. } = self else { return false };
        matches!(source, E::NotNow { from, now, .. } | E::IntermediateNotNow { from, now, .. } if now < from)
    }
}

/// An error in a file or folder that the configuration names.
#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    /// The certificates cannot be used.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    /// The authority's key cannot be used.
    #[error("`tls.ca_key`: {0}")]
    Authority(#[from] PkiError),
    /// The certificates or passwords for etcd clients cannot be used.
    #[error("[etcd] {0}")]
    Etcd(#[from] duet_front::FrontError),
    /// The certificates for the HTTP API cannot be used.
    #[error("[api] {0}")]
    Api(duet_front::FrontError),
    /// The certificates for browsers cannot be used.
    #[error("[web] {0}")]
    Web(duet_front::FrontError),
    /// The certificate of a site cannot be used.
    #[error("[centre] {0}")]
    Centre(String),
    /// Root can use the files, but the user of the daemon cannot.
    #[error("as the user of the daemon (uid {uid}), the check fails:\n{why}")]
    DaemonUser {
        /// The user.
        uid: u32,
        /// The output of the check.
        why: String,
    },
    /// The store of a node that was set up, or has run before, is missing.
    #[error("`data_dir` = {path:?} has no store, although this machine is node {node}. Mount its disk. {advice}")]
    NoStore {
        /// The path.
        path: std::path::PathBuf,
        /// The node.
        node: duet_proto::NodeId,
        /// The steps if the disk is lost.
        advice: String,
    },
    /// `data_dir` is not a directory.
    #[error("`data_dir` = {path:?} exists but is not a directory")]
    NoDirectory {
        /// The path.
        path: std::path::PathBuf,
    },
}

/// Loads the certificates, and checks that they belong to this node.
///
/// # Errors
/// If they cannot be used.
pub fn certificates(config: &Resolved, calendar: Calendar) -> Result<Tls, CertificateError> {
    let TlsFiles { ca, cert, key, revoked, origin } = &config.tls;
    let now = calendar.now().earliest;
    let tls = Tls::load_by(calendar, ca, cert, key)
        .and_then(|tls| tls.expect_cluster(&config.cluster).map(|()| tls))
        .and_then(|tls| match tls.ends()[0] {
            CertificateEnd { from, until, .. } if until < now && !config.renewal.is_on => {
                Err(TlsError::NotNow { part: Part::Certificate, from, until, now })
            }
            _ => Ok(tls),
        })
        .and_then(|tls| match revoked {
            Some(path) => tls.revoking(Revoked::load(path)?),
            None => Ok(tls),
        })
        .map_err(|source| CertificateError::Tls {
            origin: origin.clone(),
            files: files(&source, ca, cert, key),
            source,
        })?;
    let identity = tls.identity();
    if identity.node_id() != Some(config.node) {
        let found = identity.to_string();
        let origin = origin.clone();
        let cert = cert.clone();
        return Err(CertificateError::NotThisNode { origin, cert, found, expected: config.node });
    }
    Ok(tls)
}

/// Loads the certificate of a site, if the node is one.
pub(crate) fn site_certificate(config: &Resolved) -> Result<Option<Tls>, CheckError> {
    let Some([ca, cert, key]) = config.centre.as_ref().map(|centre| &centre.files) else { return Ok(None) };
    let tls = Tls::load(ca, cert, key)
        .map_err(|error| CheckError::Centre(format!("{}{error}", files(&error, ca, cert, key))))?;
    match tls.identity().role() {
        Some(duet_proto::Role::Site) => Ok(Some(tls)),
        _ => Err(CheckError::Centre(format!("cert = {cert:?} belongs to {}, which is no site", tls.identity()))),
    }
}

/// Runs `--check-config`: all checks that need neither data nor network.
///
/// # Errors
/// If the certificates or `data_dir` cannot be used.
pub fn check(config: &Resolved) -> Result<String, CheckError> {
    let tls = certificates(config, Calendar::default())?;
    data_dir::check(config)?;
    site_certificate(config)?;
    if let Some(path) = &config.renewal.authority_key {
        CertificateAuthority::of_signer(&tls, path)?;
    }
    if let Some(etcd) = &config.etcd {
        etcd.check()?;
    }
    if let Some(api) = &config.api {
        api.check().map_err(CheckError::Api)?;
    }
    if let Some(web) = &config.web {
        web.check().map_err(CheckError::Web)?;
    }
    let mut lines =
        vec![format!("ok: node {} of cluster {}, listening on {}", config.node, config.cluster, config.listen)];
    lines.extend(crate::certificates::summary(&tls, config.tls.revoked.is_some()));
    Ok(lines.join("\n"))
}

/// Repeats the check as the user of the daemon, if this process runs as root. Root can read every
/// file, and the daemon may not.
///
/// # Errors
/// If this check fails or cannot be started.
pub fn check_as_daemon(config: &Resolved) -> Result<(), CheckError> {
    let Some((uid, gid)) = daemon_user(config).filter(|(uid, _)| is_root() && *uid != 0) else { return Ok(()) };
    let failed = |why: String| CheckError::DaemonUser { uid, why };
    let program = std::env::current_exe().map_err(|error| failed(error.to_string()))?;
    let check = Command::new(program).args(std::env::args_os().skip(1)).uid(uid).gid(gid).output();
    let output = check.map_err(|error| failed(error.to_string()))?;
    if output.status.success() {
        Ok(())
    } else {
        Err(failed(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
    }
}

/// Returns the user and the group of the daemon. They are the owner of the data directory. Before
/// the first start of the installed unit, they are the user of the package.
fn daemon_user(config: &Resolved) -> Option<(u32, u32)> {
    if let Ok(directory) = fs::metadata(&config.data_dir) {
        return Some((directory.uid(), directory.gid()));
    }
    package_user().filter(|_| config.data_dir == Path::new(STATE_DIRECTORY))
}

pub(crate) fn is_root() -> bool {
    fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0)
}

/// Returns the user `duet` and its group, if they exist.
pub(crate) fn package_user() -> Option<(u32, u32)> {
    let users = fs::read_to_string("/etc/passwd").ok()?;
    let mut ids = users.lines().find_map(|line| line.strip_prefix("duet:"))?.split(':').skip(1);
    Some((ids.next()?.parse().ok()?, ids.next()?.parse().ok()?))
}

/// Runs `--dump`. It also reads a data directory that the cluster has refused, and does not count as a start.
///
/// # Errors
/// If the directory cannot be read, or standard output cannot be written.
pub fn dump(config: &Resolved) -> Result<(), Box<dyn std::error::Error>> {
    if io::stdout().is_terminal() {
        return Err("a snapshot is binary; send it to a file or a pipe".into());
    }
    // The shell has created the file, perhaps for all users to read.
    let out = fs::File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let metadata = out.metadata()?;
    if metadata.is_file() && metadata.permissions().mode() & 0o077 != 0 {
        out.set_permissions(fs::Permissions::from_mode(0o600)).map_err(|error| {
            format!("other users can read the output file, and its mode cannot be changed ({error}); remove it, and run `umask 077` first")
        })?;
    }

    // RocksDB would create an empty store.
    let current = config.data_dir.join("db/CURRENT");
    fs::metadata(&current)
        .map_err(|error| format!("there is no store in `data_dir`: {}: {error}", current.display()))?;
    let store = open_store(config, &store_options(config))?;
    Ok(duet_router::save_disk(&store.snapshot(), io::stdout().lock())?)
}

/// The parts of a node that SIGHUP can change.
pub struct Reload {
    /// Reads the configuration again.
    pub read: Box<dyn Fn() -> Result<Resolved, ConfigError> + Send + Sync>,
    /// The level of the log.
    pub level: Level,
}

/// Runs a node until a signal or a failure ends it.
///
/// # Errors
/// The reason why it did not start, or why it ended.
pub fn run(mut config: Resolved, reload: &Reload) -> Result<(), Failure> {
    config.limits.memory_bytes.get_or_insert_with(memory::available);
    let mut options = store_options(&config);
    files::raise_and_share(&mut config, &mut options);
    let threads = config.threads.unwrap_or_else(threads);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads)
        .enable_all()
        .thread_name("duetd")
        .build()?;
    let mut opened = None;
    let result = runtime.block_on(serve(config.clone(), &options, reload, &mut opened));
    let result = result.map_err(|failure| match failure {
        Failure::Store(error) | Failure::Start(StartError::Store(error))
            if matches!(error, StoreError::Refused { .. }) =>
        {
            Failure::Refused(data_dir::note_refusal(&config, &error))
        }
        other => other,
    });
    // Tasks that still run, such as a name lookup, do not delay the exit.
    runtime.shutdown_timeout(Duration::from_millis(200));
    if let Some(store) = opened {
        close(store);
    }
    result
}

/// Returns half of the number of cores. The committer, RocksDB and the kernel's network need the
/// others, and successive tasks on one thread do not have to wake another one.
fn threads() -> usize {
    std::thread::available_parallelism().map_or(1, |cores| cores.get().div_ceil(2))
}

/// Closes the store on this thread. If another thread closed RocksDB while the process exits, the
/// process would abort and lose its exit code.
fn close(store: Arc<dyn Store>) {
    let until = std::time::Instant::now() + STORE_CLOSE_TIMEOUT;
    while Arc::strong_count(&store) > 1 && std::time::Instant::now() < until {
        std::thread::sleep(Duration::from_millis(1));
    }
    let holders = Arc::strong_count(&store) - 1;
    if holders > 0 {
        tracing::warn!(holders, "the store was still in use when the process ended");
    }
}

async fn serve(
    config: Resolved,
    options: &RocksOptions,
    again: &Reload,
    opened: &mut Option<Arc<dyn Store>>,
) -> Result<(), Failure> {
    // During the start, a signal to stop ends the process at once: there are no clients yet, and
    // the store tolerates a kill. In a container, `duetd` is often process 1, which the kernel
    // protects from such signals. It then obeys them after the start. Signals to reload always wait
    // for the end of the start.
    let reload = signal(SignalKind::hangup())?;
    let early = if std::process::id() == 1 { Some(stops()?) } else { None };
    data_dir::check(&config)?;
    let starting = systemd::Starting::begin();
    // The store knows a date. A new one is created only after all checks.
    *opened = data_dir::has_store(&config.data_dir).then(|| open_store(&config, options)).transpose()?;
    let (mut rotation, tls) = first_certificates(&config, opened.as_deref()).await?;
    let http = match config.http {
        Some(address) => {
            let bound = TcpListener::bind(address).await;
            Some(bound.map_err(|source| Failure::Bind { what: "http", address, source })?)
        }
        None => None,
    };
    let etcd = match config.etcd.clone() {
        Some(settings) => Some(duet_etcd::Server::bind(settings, config.data_dir.clone()).await?),
        None => None,
    };
    let api = match config.api.clone() {
        Some(settings) => Some(duet_front::Front::bind(settings).await.map_err(Failure::Api)?),
        None => None,
    };
    let web = match config.web.clone() {
        Some(settings) => Some(duet_front::Front::bind(settings).await.map_err(Failure::Web)?),
        None => None,
    };
    let tunnel = match config.tunnel.clone() {
        Some(settings) => Some(duet_front::Front::bind(settings).await.map_err(Failure::Tunnel)?),
        None => None,
    };
    let site_tls = site_certificate(&config)?;
    let store = opened.clone().map_or_else(|| open_store(&config, options), Ok)?;
    *opened = Some(store.clone());
    let parallel = config.threads.unwrap_or_else(threads) > 1;
    let committer = Committer::start_thread(store.clone())?.submitters_write(parallel);
    let parts = Parts {
        store,
        committer,
        network: if site_tls.is_some() { Arc::new(Tunnels) } else { Arc::new(Udp) },
        wall: Arc::new(SystemClock),
        tls: tls.clone(),
        site_tls,
        seed: None,
        log_piece_bytes: None,
        // On one thread, more drivers would only divide the batches and frames.
        drivers: (!parallel).then_some(1),
        offload: parallel.then(Offload::default),
        build: Build::new(format!("{VERSION} ({COMMIT})")),
        planted: None,
    };
    let stop = config.timing.stop;
    let node = Node::start(config, parts).await?;
    if let Some(why) = node.failure() {
        return Err(abort(&node, opened.as_deref(), why));
    }
    data_dir::note_start(node.config());
    let stops = early.map_or_else(stops, Ok)?;
    let mut signals = Signals { stops, reload };
    let (stop_http, http_stopped) = oneshot::channel::<()>();
    if let Some(listener) = http {
        tokio::spawn(http::serve(listener, node.clone(), async {
            let _ = http_stopped.await;
        }));
    }
    let (stop_fronts, fronts_stopped) = watch::channel(false);
    let mut fronts = Vec::new();
    let refused = node.endpoint().refused_keys();
    if let Some(server) = etcd {
        fronts.push(tokio::spawn(server.run(node.host(), refused.clone(), fronts_stopped.clone())));
    }
    if let Some(front) = tunnel {
        fronts.push(tokio::spawn(front.run(Exit { node: node.listen() }, refused.clone(), fronts_stopped.clone())));
    }
    for (front, roles, has_console) in
        [(api, node.config().api_users.clone(), false), (web, ApiUsers::default(), true)]
    {
        let Some(front) = front else { continue };
        let api = Api::new(&node, front.users(), roles, None);
        let has_tls = front.has_tls();
        if has_console {
            api.record_load();
        }
        fronts.push(tokio::spawn(front.run(
            Http { api, has_tls, has_console },
            refused.clone(),
            fronts_stopped.clone(),
        )));
    }
    drop(starting);
    systemd::ready();
    let ended = supervise(&node, &mut signals, again, &mut rotation).await;
    renewal::give_up_authority(&node).await;
    systemd::stopping(stop + STORE_CLOSE_TIMEOUT);
    drop(stop_http);
    again.level.report_left_out();
    if let Err(why) = ended {
        return Err(abort(&node, opened.as_deref(), why));
    }
    node.dismiss_watchers();
    // The requests of etcd clients and browsers need the engines, so their services stop first.
    stop_fronts.send_replace(true);
    futures::future::join_all(fronts).await;
    tokio::select! {
        () = node.stop(Instant::now() + stop) => {
            tracing::info!("stopped");
            Ok(())
        }
        () = signals.stop() => Err(Failure::SecondSignal),
    }
}

/// Ends a node that has failed. If the cluster has refused the disk, another start would end in the same way.
fn abort(node: &Node, store: Option<&dyn Store>, why: String) -> Failure {
    let as_copy = identity::refusal_as_copy(node);
    node.kill();
    if let Some(why) = as_copy {
        // The store gets no note: two processes that start at once may both yield, and one of them must be able to start again.
        return Failure::Store(StoreError::Refused { why });
    }
    store.and_then(|store| check_refusal(store).err()).map_or(Failure::Failed(why), Failure::Store)
}

/// Reads the certificates for a start. The clock of a machine that has just booted may be wrong, so the last time on the disk
/// counts, too. If a certificate is too new by both, this waits until the clock is set.
async fn first_certificates(config: &Resolved, store: Option<&dyn Store>) -> Result<(Rotation, Tls), Failure> {
    let saved = store.map(|store| outage::saved_times(store)).transpose()?.flatten();
    let passed_ms = saved.map_or(0, |(passed_ms, _)| passed_ms);
    let calendar = Calendar::new(move || Present::between(SystemClock.now_ms(), passed_ms));

    let mut has_warned = false;
    loop {
        match Rotation::begin(config.clone(), calendar.clone()) {
            Err(error) if error.is_early() => {
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!("{error}; the node waits until the certificate is valid");
                }
                sleep(Duration::from_secs(1)).await;
            }
            begun => return Ok(begun.map_err(CheckError::from)?),
        }
    }
}

fn store_options(config: &Resolved) -> RocksOptions {
    let budget = Budget::new(config.limits.memory_bytes.unwrap_or(memory::LEAST));
    let cache_bytes = config.disk.cache_bytes.unwrap_or(budget.cache());
    let of_node = RocksOptions { cache_bytes, memtable_bytes: budget.memtables(), ..RocksOptions::default() };
    if config.centre.is_none() {
        return of_node;
    }

    // A site shares a small machine with other programs. It has the blocks of a node only while it reads.
    let memtable_bytes = Budget::new(memory::LEAST).memtables();
    match config.disk.cache_bytes {
        Some(_) => RocksOptions { memtable_bytes, ..of_node },
        None => RocksOptions {
            cache_bytes: memory::SITE_CACHE,
            borrowed_bytes: cache_bytes / 4,
            memtable_bytes,
            ..of_node
        },
    }
}

fn open_store(config: &Resolved, options: &RocksOptions) -> Result<Arc<dyn Store>, Failure> {
    let path = &config.data_dir;
    let started = std::time::Instant::now();
    let memory_bytes = config.limits.memory_bytes.unwrap_or(memory::LEAST);
    let cache_bytes = options.cache_bytes;
    if cache_bytes > memory_bytes / 2 {
        tracing::warn!(cache_bytes, memory_bytes, "`disk.cache_bytes` leaves little memory for requests; lower it");
    }
    let store = RocksStore::open(path, options)?;
    tracing::info!(
        path = %path.display(), memory_bytes, cache_bytes, ms = started.elapsed().as_millis() as u64,
        "opened the store"
    );
    Ok(Arc::new(store))
}

/// Watches the node until a signal asks for a stop (`Ok`) or the node fails.
async fn supervise(
    node: &Node,
    signals: &mut Signals,
    again: &Reload,
    rotation: &mut Rotation,
) -> Result<(), String> {
    let period = systemd::watchdog();
    let mut next = Instant::now();
    let mut known = String::new();
    let mut next_check = Instant::now();
    let renewed = Notify::new();
    let mut renewals = Box::pin(renewal::run(node, &renewed));
    loop {
        tokio::select! {
            never = &mut renewals => match never {},
            () = renewed.notified() => rotation.check(node),
            stop = signals.next() => {
                if stop {
                    return Ok(());
                }
                systemd::reloading();
                reload(again, node, rotation);
                systemd::ready();
                systemd::status(&node.status_line().await);
            }
            why = node.failed() => return Err(why),
            () = sleep_until(next) => {
                let ready = node.ready();
                // During a start, the state changes often.
                let pause = Duration::from_millis(if ready.is_ok() { 1000 } else { 100 });
                next = Instant::now() + period.unwrap_or(pause).min(pause);
                if period.is_some() && node.healthy().is_ok() {
                    systemd::alive();
                }
                let state = ready.map_or_else(|why| why, |()| "ready".into());
                let changed = state != known;
                if changed {
                    tracing::info!(state, "the state of the node has changed");
                    known = state;
                }
                let due = next_check <= Instant::now();
                if due {
                    rotation.check(node);
                    again.level.report_left_out();
                    next_check = Instant::now() + rotate::CHECK_INTERVAL;
                }
                if changed || due {
                    systemd::status(&node.status_line().await);
                }
            }
        }
    }
}

/// Reads the configuration again. Only the log level and the certificates take effect. All other
/// keys are checked, so that the next restart does not fail because of them.
fn reload(again: &Reload, node: &Node, rotation: &mut Rotation) {
    match (again.read)() {
        Ok(config) => {
            again.level.set(&config.log.level);
            let directives = &config.log.level;
            tracing::info!(
                directives,
                "reloaded the log level and the certificates; changes of other keys need a restart"
            );
            rotation.reload(config, node);
        }
        Err(error) => {
            for fault in error.faults() {
                tracing::error!(%fault, "the configuration is not valid; the node keeps its current settings");
            }
        }
    }
}

struct Signals {
    stops: [Signal; 2],
    reload: Signal,
}

/// Returns the signals that ask for a stop.
fn stops() -> io::Result<[Signal; 2]> {
    Ok([signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?])
}

impl Signals {
    /// Waits for the next signal. Returns `true` for a stop, and `false` for a reload.
    async fn next(&mut self) -> bool {
        let [terminate, interrupt] = &mut self.stops;
        tokio::select! {
            _ = terminate.recv() => true,
            _ = interrupt.recv() => true,
            _ = self.reload.recv() => false,
        }
    }

    /// Waits for a signal to stop.
    async fn stop(&mut self) {
        while !self.next().await {}
    }
}
