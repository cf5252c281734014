//! The command and the options for deferred writes.

use clap::Args;
use duet_client::Ticket;
use duet_proto::NamespaceName;

#[derive(Debug, Args)]
pub(crate) struct Deferred {
    /// The namespace
    pub(crate) namespace: NamespaceName,
    /// List only the refused writes
    #[arg(long, group = "action")]
    pub(crate) refused: bool,
    /// List the refused writes, and then each new one, until Ctrl-C
    #[arg(long, group = "action")]
    pub(crate) follow: bool,
    /// Show the fate of this write: waiting, booked, refused or dismissed
    #[arg(long, value_name = "TICKET", group = "action")]
    pub(crate) fate: Option<Ticket>,
    /// With --fate, wait until the write is decided
    #[arg(long, requires = "fate")]
    pub(crate) wait: bool,
    /// Run this refused write as an ordinary one; the exit code is 4 if its condition does not hold
    #[arg(long, value_name = "TICKET", group = "action")]
    pub(crate) run_again: Option<Ticket>,
    /// Remove this refused write from the list, without running it
    #[arg(long, value_name = "TICKET", group = "action")]
    pub(crate) dismiss: Option<Ticket>,
    /// Remove all refused writes from the list
    #[arg(long, group = "action")]
    pub(crate) dismiss_all: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub(crate) yes: bool,
}

/// The option of a write that may be deferred.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Deferring {
    /// Without a quorum, let one node store the write and run it later; see `duet deferred`
    #[arg(long)]
    pub(crate) defer: bool,
}

/// The option of a read that sees deferred writes.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct WithDeferred {
    /// Read one node's copy together with the deferred writes that wait there
    #[arg(long, conflicts_with_all = ["freshness", "at"])]
    pub(crate) deferred: bool,
}
