//! `duet snapshot`: saves, verifies and restores exact copies of namespaces.

mod files;
mod reservation;
mod restore;
mod save;
mod saved_time;
mod source;
mod sources;

use std::{collections::BTreeSet, path::Path, time::Duration};

use duet_client::{Admin, Client, ClientError};
use duet_command::{
    failure::Failure,
    output::{Printer, count, counted, moment, say, size, table},
};
use duet_proto::{
    ClusterName, Epoch, Mode, NamespaceName, NodeId, Response,
    snapshot::{Contents, Header, SavedNamespace, SnapshotAnswer, SnapshotRequest},
};
use duet_report::{past::nodes, text::some_of};
use duet_routing::Routed;
use duet_snapshot::Frame;
use serde::Serialize;

pub(crate) use self::sources::{current_among, current_node, first_answer};
pub use self::{
    files::Input,
    reservation::Reservation,
    source::{Source, records},
    sources::Sources,
};
use crate::args::Snapshot;

/// The least time for a step. A block of 3.5 MiB for each of three members then needs a link of 5 Mbit/s.
const STEP_TIME: Duration = Duration::from_secs(20);

/// Runs the command.
pub async fn run(client: &Client, args: &Snapshot, printer: Printer) -> Result<(), Failure> {
    match args {
        Snapshot::Save(args) => save::run(client, args, printer).await,
        Snapshot::Verify { file } => verify(file, printer),
        Snapshot::Restore(args) => restore::run(client, args, printer).await,
    }
}

/// Runs `duet snapshot verify`.
pub fn verify(file: &Path, printer: Printer) -> Result<(), Failure> {
    let (mut input, header) = Input::open(file)?;
    let mut listing = Listing::new(file, &header);
    while let Some(saved) = input.next_namespace()? {
        let end = loop {
            match input.read()? {
                Frame::Block(_) => {}
                end => break end,
            }
        };
        if let Frame::End(contents) = end {
            warn_if_incomplete(&saved);
            listing.add(&saved.name, &saved, contents);
        }
    }
    listing.file_bytes = input.size();
    listing.warn_of_missing(&header);
    printer.answer(&listing, || listing.render("verified"))
}

fn warn_if_incomplete(saved: &SavedNamespace) {
    if let Some(doubt) = sources::missing_writes(saved, saved.settings.replication.copies) {
        say(format!("warning: the snapshot is incomplete: {doubt}"));
    }
}

/// The content of a file, or the restored part of it.
#[derive(Serialize)]
struct Listing {
    file: String,
    file_bytes: u64,
    cluster: ClusterName,
    time_ms: u64,
    namespaces: Vec<Listed>,
}

#[derive(Serialize)]
struct Listed {
    name: NamespaceName,
    mode: Mode,
    epoch: Epoch,
    time_ms: u64,
    revision: Option<u64>,
    keys: u64,
    bytes: u64,
    leases: u64,
    changes: u64,
    digest: String,
    source: NodeId,
    covers: Vec<NodeId>,
    may_lack: Vec<NodeId>,
}

impl Listing {
    fn new(file: &Path, header: &Header) -> Listing {
        Listing {
            file: file.display().to_string(),
            file_bytes: 0,
            cluster: header.cluster.clone(),
            time_ms: header.time_ms,
            namespaces: Vec::new(),
        }
    }

    fn add(
        &mut self,
        name: &NamespaceName,
        saved: &SavedNamespace,
        Contents { summary, bytes, leases, changes, .. }: Contents,
    ) {
        let SavedNamespace { mode, epoch, time_ms, source, .. } = *saved;
        self.namespaces.push(Listed {
            name: name.clone(),
            mode,
            epoch,
            time_ms,
            revision: (mode == Mode::Strong).then_some(saved.timeline.revision),
            keys: summary.keys,
            bytes,
            leases,
            changes,
            digest: summary.digest.to_string(),
            source,
            covers: saved.covers.clone(),
            may_lack: saved.may_lack.clone(),
        });
    }

    fn warn_of_missing(&self, header: &Header) {
        let listed = BTreeSet::from_iter(self.namespaces.iter().map(|one| &one.name));
        let missing = Vec::from_iter(header.namespaces.iter().filter(|name| !listed.contains(name)));
        if !missing.is_empty() {
            say(format!("warning: the snapshot lacks {}, which existed when the save began", some_of(&missing)));
        }
    }

    fn render(&self, done: &str) -> String {
        let row = |one: &Listed| {
            let writes = match (&one.covers[..], &one.may_lack[..]) {
                (_, []) => "all replicas".into(),
                ([], lacking) => format!("perhaps not {}", nodes(lacking)),
                (covered, lacking) => format!("{}; perhaps not {}", nodes(covered), nodes(lacking)),
            };
            vec![
                one.name.to_string(),
                one.mode.to_string(),
                count(one.keys),
                size(one.bytes),
                count(one.leases),
                count(one.changes),
                one.digest[..8].into(),
                writes,
            ]
        };
        let text = table(
            &["NAMESPACE", "MODE", ">KEYS", ">BYTES", ">LEASES", ">HISTORY", "DIGEST", "HAS THE WRITES OF"],
            self.namespaces.iter().map(row),
        );
        format!(
            "{text}\n{done} {} of cluster {} as of {} ({}, {})",
            counted(self.namespaces.len() as u64, "namespace"),
            self.cluster,
            moment(self.time_ms),
            self.file,
            size(self.file_bytes)
        )
    }
}

/// Returns an administrator whose timeout suffices for the transfer of a block.
pub fn patient(client: &Client) -> Admin {
    client.admin().timeout(client.options().timeout.max(STEP_TIME))
}

/// Sends a step to one node, or to any.
pub async fn ask(
    admin: &Admin,
    node: Option<NodeId>,
    request: SnapshotRequest,
) -> Result<SnapshotAnswer, ClientError> {
    match admin.routing().run_repeatable(node, duet_proto::Admin::Snapshot(request.into())).await?.response {
        Response::Snapshot(answer) => Ok(*answer),
        _ => Err(unexpected()),
    }
}

/// Returns the error for an answer of the wrong kind.
pub fn unexpected() -> ClientError {
    ClientError::Unexpected { from: "a node".into(), what: "the answer to another request".into() }
}
