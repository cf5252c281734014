//! `duet node`, `duet balance` and `duet ns place`.

use clap::{Args, Subcommand};
use duet_proto::{NamespaceName, NodeId, Zone};

#[derive(Debug, Subcommand)]
pub(crate) enum Node {
    /// Print the command with which a server joins the cluster
    Invite(super::InviteNode),
    /// List all nodes
    List,
    /// Register a new node and print its id
    Add {
        /// HOST:PORT at which clients and other nodes will reach the new node
        address: String,
    },
    /// Remove a node that no longer holds any replica
    Remove {
        /// Id of the node
        node: NodeId,
        /// Do not ask for confirmation if the node has deferred writes, or is the last signer
        #[arg(long, short)]
        yes: bool,
    },

    /// Move all replicas and leaders away from a node, and wait for that
    ///
    /// Namespaces with fixed replicas move, too. Ctrl-C stops the waiting, not the moves. The exit code is 5 if a replica
    /// cannot move.
    Drain {
        /// Id of the node
        node: NodeId,
        /// Let the node take replicas and leaders again
        #[arg(long, conflicts_with = "no_wait")]
        cancel: bool,
        /// Begin the drain and exit at once
        #[arg(long)]
        no_wait: bool,
    },
    /// Register a new node that takes the place of another one, and print its id
    ///
    /// Start the new node with that id and an empty data directory. It gets all replicas of the old node, which is then
    /// removed.
    Replace {
        /// Id of the old node
        node: NodeId,
        /// Address of the new node [default: that of the old one, which must not run]
        #[arg(long, value_name = "HOST:PORT")]
        address: Option<String>,
        /// Do not ask for confirmation if the node has deferred writes, or is the last signer
        #[arg(long, short)]
        yes: bool,
    },
    /// Check that every namespace keeps serving without a node; the exit code is 5 if one would not
    Stoppable {
        /// Id of the node
        node: NodeId,
    },
    /// Give up the writes that only a lost node has, in all namespaces that wait for them
    Forget {
        /// Id of the lost node
        node: NodeId,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Balance {
    /// Begin no further move, not even for a dead node
    #[arg(long, conflicts_with_all = ["resume", "wait"])]
    pub(crate) hold: bool,
    /// Let moves begin again
    #[arg(long)]
    pub(crate) resume: bool,
    /// Wait until nothing moves any more
    #[arg(long)]
    pub(crate) wait: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Place {
    /// Name of the namespace
    #[arg(required_unless_present = "all", conflicts_with = "all")]
    pub(crate) name: Option<NamespaceName>,
    /// Select all namespaces
    #[arg(long)]
    all: bool,
    /// Let the cluster choose and move the replicas
    #[arg(long, conflicts_with = "fixed")]
    pub(crate) automatic: bool,
    /// Keep the replicas where they are
    #[arg(long)]
    pub(crate) fixed: bool,
    /// Let the replicas spread over all zones, also if a zone then loses its majority
    #[arg(long, conflicts_with = "keep_zones")]
    pub(crate) spread: bool,
    /// Let a zone keep its majority, and a namespace that defers keep its nodes; this is the default
    #[arg(long)]
    pub(crate) keep_zones: bool,
    /// Keep the leader in this zone whenever a replica there can lead
    #[arg(long, value_name = "ZONE", value_parser = zone, conflicts_with = "any_zone")]
    pub(crate) leader_zone: Option<Zone>,
    /// Prefer no zone for the leader
    #[arg(long)]
    pub(crate) any_zone: bool,
}

fn zone(text: &str) -> Result<Zone, String> {
    Zone::from_label(text).map_err(|error| error.to_string())?.ok_or("use --any-zone for none".into())
}
