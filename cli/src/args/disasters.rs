//! `duet snapshot` and `duet recover`.

use std::path::PathBuf;

use clap::Args;
use duet_proto::NodeId;

#[derive(Debug, Args)]
pub(crate) struct Recover {
    /// The lost nodes, for example 2,3
    #[arg(long, value_name = "IDS", value_delimiter = ',', required_unless_present = "compare")]
    pub(crate) lost: Vec<NodeId>,
    /// Only show what may be lost
    #[arg(long, conflicts_with = "yes")]
    pub(crate) plan: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub(crate) yes: bool,
    /// List the writes that only a lost or refused disk has; duetd --dump writes the file
    #[arg(long, value_name = "FILE", conflicts_with_all = ["lost", "plan", "yes"])]
    pub(crate) compare: Option<PathBuf>,
}
