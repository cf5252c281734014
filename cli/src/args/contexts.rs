//! The commands for contexts.

use clap::Subcommand;
use duet_command::contexts::ContextName;

#[derive(Debug, Subcommand)]
pub(crate) enum Context {
    /// Save --endpoints, --cacert, --cert, --key and --zone, or their variables, under a name
    Add {
        /// The name
        name: ContextName,
        /// Replace the context if it exists
        #[arg(long)]
        replace: bool,
    },
    /// Choose the context for all later commands, in every shell
    Use {
        /// The name
        name: ContextName,
    },
    /// List the contexts; * marks the chosen one
    List,
    /// Delete a context; its certificates stay
    Delete {
        /// The name
        name: ContextName,
    },
}
