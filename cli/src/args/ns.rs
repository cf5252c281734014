//! `duet ns`.

use std::time::Duration;

use clap::{ArgAction, Args, Subcommand};
use duet_proto::{Mode, NamespaceName, NodeId, readable::parse_span};

use super::{History, mode};

#[derive(Debug, Subcommand)]
pub(crate) enum Ns {
    /// Create a namespace
    Create {
        /// Name of the namespace: 1 to 128 characters of a-z, 0-9, '.', '_' and '-'
        name: NamespaceName,
        /// Consistency of the namespace
        #[arg(long, default_value = "strong", value_parser = mode())]
        mode: Mode,
        /// Number of replicas, which the cluster chooses [default: 3, or all nodes if there are
        /// fewer]
        #[arg(long, conflicts_with = "members")]
        replicas: Option<u32>,
        /// Ids of the nodes that hold the replicas, separated by commas
        #[arg(long = "nodes", value_delimiter = ',', value_name = "ID")]
        members: Vec<NodeId>,
        /// Number of replicas that sync a write before it is acknowledged, in eventual mode; auto
        /// waits for a second replica as long as one answers
        #[arg(long, default_value = "auto", value_parser = parse_copies)]
        copies: u32,
        /// Keep a history of earlier values for a time, such as 10m or 7d, or for a number of
        /// revisions, such as 1000rev, in strong mode [default: off]
        #[arg(long, value_parser = super::history, value_name = "LENGTH")]
        history: Option<History>,
    },
    /// List all namespaces
    List,
    /// Show a namespace, its replicas and its switches; the exit code is 5 if there is a problem
    Show {
        /// Name of the namespace
        name: NamespaceName,
        /// Also list late writes: writes of replicas that a switch left out
        #[arg(long)]
        late: bool,
    },
    /// Switch a namespace between strong and eventual mode while it is in use
    ///
    /// Shows the progress until the switch is complete. Ctrl-C stops the display, not the switch;
    /// run the same command again to watch it further.
    Switch(Switch),
    /// Forbid switches of a namespace's mode, until it is unpinned
    Pin {
        /// Name of the namespace
        name: NamespaceName,
    },
    /// Allow switches of a pinned namespace again
    Unpin {
        /// Name of the namespace
        name: NamespaceName,
    },
    /// Forbid to delete a namespace, or to replace it by a snapshot
    Protect {
        /// Name of the namespace
        name: NamespaceName,
    },
    /// Allow to delete or replace a protected namespace again
    Unprotect {
        /// Name of the namespace
        name: NamespaceName,
    },
    /// Compare the data of all replicas of a namespace; the exit code is 5 if it differs
    Verify(Verify),
    /// Give up the writes that only a lost replica has, so that the namespace stops waiting for it
    Forget {
        /// The namespace
        name: NamespaceName,
        /// Id of the lost node
        node: NodeId,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// Delete a namespace and all its data
    Delete {
        /// Name of the namespace
        name: NamespaceName,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// Let the cluster place the replicas, or prefer a zone for the leader; without options, show these rules
    Place(super::Place),
    /// Choose the nodes for a namespace's replicas; the cluster no longer moves them by itself
    #[command(name = "replicas")]
    Members {
        /// Name of the namespace
        name: NamespaceName,
        /// Ids of the nodes that shall hold the replicas, separated by commas
        #[arg(required = true, value_delimiter = ',', value_name = "ID")]
        members: Vec<NodeId>,
    },
    /// Set the number of replicas; the cluster chooses the nodes from now on
    SetReplicas {
        /// Name of the namespace
        name: NamespaceName,
        /// Number of replicas, from 1 to 9
        replicas: u32,
    },
    /// Set how long a strong namespace keeps its history; without LENGTH, print it
    SetHistory {
        /// Name of the namespace
        name: NamespaceName,
        /// A time such as 10m or 7d, a number of revisions such as 1000rev, or `off`
        #[arg(value_parser = super::history, value_name = "LENGTH|off")]
        history: Option<History>,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// Let a strong namespace accept deferred writes without its quorum; without a value, print the setting
    SetDeferred {
        /// Name of the namespace
        name: NamespaceName,
        /// Whether a node without a quorum stores the writes that have --defer
        #[arg(value_parser = super::on_or_off(), value_name = "on|off", action = ArgAction::Set)]
        deferred: Option<bool>,
    },
    /// Set the quotas of a namespace; without options, show them and their use
    Quota(super::Quota),
    /// Set the quotas with which new namespaces begin; without options, show them
    DefaultQuota(super::DefaultQuota),
    /// Set which requests of a namespace the nodes record in files; without any, print the setting
    Record(super::Record),
    /// Delete the history of a strong namespace up to a revision
    Compact {
        /// Name of the namespace
        name: NamespaceName,
        /// The revision, as of which it can still be read; a future one stands for the present one
        revision: u64,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// Set how many replicas sync a write to an eventual namespace before it is acknowledged
    ///
    /// For a strong namespace, the number takes effect when it is switched to eventual.
    SetCopies {
        /// Name of the namespace
        name: NamespaceName,
        /// Number of replicas, from 1 to all; auto waits for a second replica as long as one answers
        #[arg(value_parser = parse_copies)]
        copies: u32,
    },
}

#[derive(Clone, Debug, Args)]
pub(crate) struct Switch {
    /// The namespace
    pub(crate) name: NamespaceName,
    /// New mode
    #[arg(long, required_unless_present = "abort", value_name = "MODE", value_parser = mode())]
    pub(crate) to: Option<Mode>,
    /// Ids of nodes that the switch does not wait for, separated by commas; writes that only they
    /// have are merged when they return
    #[arg(long, value_delimiter = ',', value_name = "N")]
    pub(crate) without: Vec<NodeId>,
    /// Change nothing; show obstacles, costs and the expected duration
    #[arg(long, conflicts_with_all = ["abort", "wait", "no_wait"])]
    pub(crate) plan: bool,
    /// Abort the switch that is in progress
    #[arg(long, conflicts_with_all = ["to", "without", "wait", "no_wait"])]
    pub(crate) abort: bool,
    /// Stop waiting after TIME, such as 30s; the switch itself continues [default: wait until it
    /// ends]
    #[arg(long, value_parser = parse_span, value_name = "TIME", num_args = 0..=1, require_equals = true, conflicts_with = "no_wait")]
    pub(crate) wait: Option<Option<Duration>>,
    /// Start the switch and exit at once
    #[arg(long, action = ArgAction::SetTrue)]
    pub(crate) no_wait: bool,
    /// Do not ask, even if the switch costs a history, locks or comparisons
    #[arg(long, short)]
    pub(crate) yes: bool,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct Verify {
    /// The namespace
    pub(crate) name: NamespaceName,
    /// Compare every record, not only the digests
    #[arg(long)]
    pub(crate) deep: bool,
    /// Time limit for the replicas to reach the same position, such as 10s
    #[arg(long, default_value = "10s", value_parser = parse_span, value_name = "TIME")]
    pub(crate) within: Duration,
}

fn parse_copies(text: &str) -> Result<u32, &'static str> {
    match text.parse() {
        Ok(copies @ 1..) => Ok(copies),
        _ if text.eq_ignore_ascii_case("auto") => Ok(duet_client::NewNamespace::AUTO_COPIES),
        _ => Err("expected auto, or a number of replicas from 1 on"),
    }
}
