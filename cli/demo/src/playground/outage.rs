//! `duet playground cut` and `heal`: an outage by hand.
//!
//! The relays belong to the process of the playground. The command writes the nodes of one side into the file `cut`. The
//! playground reads that file ten times a second, and confirms each change in the file `cut.done`.

use std::{collections::BTreeSet, fs, path::Path, time::Duration};

use duet_command::{
    failure::Failure,
    files::{quoted, replace},
    output::{Printer, say},
};
use duet_proto::NodeId;
use duet_report::past::nodes;
use nix::fcntl::{Flock, FlockArg};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::{Layout, Playground, sites};
use crate::args::Outage;

const REQUEST: &str = "cut";
const CONFIRMATION: &str = "cut.done";
/// The time between two reads of these files.
pub(super) const POLL: Duration = Duration::from_millis(100);
/// The time in which the playground must confirm a request.
const CONFIRMATION_TIME: Duration = Duration::from_secs(30);

/// The JSON document of both commands.
#[derive(Serialize)]
struct Document<'a> {
    cut: &'a [NodeId],
    sites: &'a [String],
}

/// Runs one of the commands.
pub(super) async fn run(outage: &Outage, printer: Printer) -> Result<(), Failure> {
    let (dir, side) = match outage {
        Outage::Cut { nodes, dir } => (dir, Vec::from_iter(BTreeSet::from_iter(nodes.iter().copied()))),
        Outage::Heal { dir } => (dir, Vec::new()),
    };
    check(dir, &side)?;

    let list = Vec::from_iter(side.iter().map(ToString::to_string)).join(",");
    let _ = fs::remove_file(dir.join(CONFIRMATION));
    replace(&dir.join(REQUEST), list.as_bytes())?;
    let deadline = Instant::now() + CONFIRMATION_TIME;
    while !fs::read_to_string(dir.join(CONFIRMATION)).is_ok_and(|done| done == list) {
        if Instant::now() > deadline {
            return Err(Failure::failed("the playground has not confirmed the change; check that it is ready"));
        }
        sleep(POLL).await;
    }

    let names = Vec::from_iter(side.iter().copied().filter_map(sites::name));
    let side = &side[..side.len() - names.len()];
    printer.answer(&Document { cut: side, sites: &names }, || {
        let cut = match (side, &names[..]) {
            ([], []) => return "all nodes reach each other again".into(),
            ([], [first, ..]) => format!(
                "the office no longer reaches {}. To be a client there:\n\n  duet status --context {}",
                names.join(", "),
                super::run::context_of(first)
            ),
            _ => {
                let list = Vec::from_iter(side.iter().map(ToString::to_string)).join(",");
                format!(
                    "the other nodes no longer reach {}. To be a client at that site, add --only-nodes {list}:\n\n  \
                     duet status --only-nodes {list}",
                    nodes(side)
                )
            }
        };
        format!("{cut}\n\nTo end the outage: duet playground heal --dir {}", quoted(dir))
    })
}

/// Checks that a playground runs in a directory, and can cut these nodes off.
fn check(dir: &Path, side: &[NodeId]) -> Result<(), Failure> {
    let lock = fs::File::open(dir.join("lock")).map(|file| Flock::lock(file, FlockArg::LockSharedNonblock));
    let is_running = matches!(lock, Ok(Err(_)));
    let layout = Layout::read(dir)?.filter(|_| is_running).ok_or_else(|| {
        let dir = dir.display();
        Failure::failed(format!("no playground is running in {dir}; start one, or name its directory with --dir"))
    })?;
    let (shops, side): (Vec<NodeId>, Vec<NodeId>) = side.iter().partition(|id| sites::position(**id).is_some());
    if let Some(name) =
        shops.iter().find(|id| sites::position(**id) >= Some(layout.sites.len())).and_then(|id| sites::name(*id))
    {
        return Err(Failure::usage(format!("the playground has no site {name}; start it with more --sites")));
    }
    if !shops.is_empty() && !cfg!(target_os = "linux") {
        return Err(Failure::failed("only Linux tells the playground which packets come from a site"));
    }

    let count = layout.ports.len();
    if let Some(node) = side.iter().find(|node| !(1..=count).contains(&(node.0 as usize))) {
        return Err(Failure::usage(format!("the playground has no node {node}; its nodes are 1 to {count}")));
    }
    if side.len() == count {
        return Err(Failure::usage("name the nodes of one side only; at least one node must be on the other side"));
    }
    if layout.relays.is_empty() {
        return Err(Failure::failed(
            "the nodes of this playground are connected directly, so their links cannot be cut; start a playground \
             in another --dir, without --direct",
        ));
    }
    Ok(())
}

impl Playground {
    /// Forgets the outage of an earlier run.
    pub(super) fn forget_outage(&self) {
        for name in [REQUEST, CONFIRMATION] {
            let _ = fs::remove_file(self.dir.join(name));
        }
    }

    /// Cuts or heals the links if a command has asked for that.
    pub(super) fn follow_outage(&self) {
        let read = |name| fs::read_to_string(self.dir.join(name)).ok();
        let (Some(links), Some(list)) = (self.links(), read(REQUEST)) else { return };
        if read(CONFIRMATION).as_ref() == Some(&list) {
            return;
        }
        links.cut(list.split(',').filter_map(|node| node.parse().ok()));
        if let Err(failure) = replace(&self.dir.join(CONFIRMATION), list.as_bytes()) {
            say(format!("the change of the links cannot be confirmed: {failure}"));
            self.forget_outage();
        }
    }
}
