//! The commands that create and use invitations.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand};
use duet_command::{contexts::ContextName, invitation::TokenSource};
use duet_proto::{NodeId, Role, readable::parse_lifetime};

#[derive(Debug, Args)]
pub(crate) struct Terms {
    /// How often the invitation can be used
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) uses: u32,
    /// Time until the invitation expires, up to 365d
    #[arg(long, default_value = "1h", value_name = "TIME", value_parser = parse_lifetime)]
    pub(crate) ttl: Duration,
}

#[derive(Debug, Args)]
pub(crate) struct InviteNode {
    #[command(flatten)]
    pub(crate) terms: Terms,
    /// Give the node the authority's key [default: if the replaced node has it, or else up to three signers]
    #[arg(long, conflicts_with = "no_signer")]
    pub(crate) signer: bool,
    /// Never give the node the authority's key
    #[arg(long)]
    pub(crate) no_signer: bool,
    /// Let the new node take all replicas of this one, which is then removed
    #[arg(long, value_name = "ID", conflicts_with = "uses")]
    pub(crate) replace: Option<NodeId>,
    /// The old disk is lost for good: give up the eventual writes that it alone had
    #[arg(long, requires = "replace")]
    pub(crate) lost: bool,
    /// Do not ask for confirmation if the replaced node has deferred writes, or is the last signer
    #[arg(long, short)]
    pub(crate) yes: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Clients {
    /// Print the command with which a person or a program gets a certificate
    Invite {
        /// Name of the client, for permissions and the audit log
        name: String,
        /// Role of the client: client (reads and writes data) or admin (also manages the cluster)
        #[arg(long, default_value = "client", value_parser = super::role())]
        role: Role,
        /// Grant it permissions in a namespace, or in a pattern with *; repeat the option for several
        #[arg(long, value_name = "NAMESPACES")]
        grant: Vec<duet_proto::Pattern>,
        #[command(flatten)]
        rights: Box<super::Rights>,
        #[command(flatten)]
        terms: Terms,
    },
    /// List the clients that have joined, with one line for each key
    List,
    /// End all access of a client: its keys, open invitations, password and grants
    Revoke {
        /// Name of the client
        name: String,
        /// Revoke only this one of its keys, as `duet client list` shows it
        #[arg(value_name = "KEY")]
        id: Option<String>,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum Invitations {
    /// List the invitations, without their secrets
    List,
    /// Revoke an invitation; nodes and clients that have used it stay
    Revoke {
        /// Id of the invitation, as `duet invitation list` shows it
        id: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Join {
    #[command(flatten)]
    pub(crate) token: TokenSource,
    /// Name of the new context [default: that of the cluster]
    #[arg(long, value_name = "NAME", conflicts_with = "dir")]
    pub(crate) name: Option<ContextName>,
    /// Write ca.pem, client.pem, client.key and client.env to this folder, and create no context
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// Replace these files if they exist
    #[arg(long, requires = "dir")]
    pub(crate) replace: bool,
}
