//! The command for conflicts.

use clap::Args;
use duet_proto::{ConflictId, NamespaceName, Stamp};

use super::Range;

#[derive(Debug, Args)]
pub(crate) struct Conflicts {
    /// The namespace
    pub(crate) namespace: NamespaceName,
    #[command(flatten)]
    pub(crate) range: Range,
    /// Keep running, and print new conflicts as they are found
    #[arg(short, long, group = "action")]
    pub(crate) follow: bool,
    /// Write the loser of this conflict again, if the key still has the winner; the exit code is 4 if not
    #[arg(long, value_name = "ID", group = "action")]
    pub(crate) put_back: Option<ConflictId>,
    /// With --put-back: replace this version instead of the winner
    #[arg(long, value_name = "VERSION", requires = "put_back", conflicts_with_all = ["follow", "dismiss", "dismiss_all"])]
    pub(crate) expect: Option<Stamp>,
    /// With --put-back: expect that the key has been deleted since
    #[arg(long, requires = "put_back", conflicts_with_all = ["expect", "follow", "dismiss", "dismiss_all"])]
    pub(crate) absent: bool,
    /// Remove this conflict from the list, and leave the key as it is
    #[arg(long, value_name = "ID", group = "action")]
    pub(crate) dismiss: Option<ConflictId>,
    /// Remove all conflicts of the selected keys from the list
    #[arg(long, group = "action")]
    pub(crate) dismiss_all: bool,
    /// With --dismiss-all: do not ask for confirmation
    #[arg(long, short)]
    pub(crate) yes: bool,
}
