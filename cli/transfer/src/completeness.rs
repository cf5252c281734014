//! The one decision whether an export, a backup or a snapshot is complete.
//!
//! A save is *complete* if it has all writes that were acknowledged before it began, and each strong namespace as of one moment.
//! An incomplete save is still written, because it may be the last one that can be had. But it replaces no complete file, and
//! lets the command fail. With `--local`, the user accepts the gaps.

use duet_command::{failure::Failure, files::NewFile, output::say};
use duet_report::text::some_of;

/// Returns whether an eventual write may be on none of the replicas that were read. With two copies, each write of one `missing`
/// replica is also on another one.
pub(crate) fn may_lack_writes(missing: usize, copies: u32) -> bool {
    missing >= copies.max(1) as usize
}

/// Returns the result of the command that has written `what` to a `place`. Each of the `gaps` is a reason for a doubt.
pub(crate) fn judge(what: &str, place: &str, gaps: &[String], accepts_gaps: bool) -> Result<(), Failure> {
    if gaps.is_empty() {
        return Ok(());
    }
    if accepts_gaps {
        gaps.iter().for_each(|gap| say(format!("warning: {gap}")));
        return Ok(());
    }
    // The error names only the first ones.
    gaps.iter().skip(5).for_each(|gap| say(format!("warning: {gap}")));
    Err(Failure::incomplete(format!("the {what} is incomplete: {}; {place} has what could be saved", some_of(gaps))))
}

/// Gives a file its name, which depends on the gaps. The outer error is that of the file, the inner one that of [`judge`].
pub(crate) fn publish(
    what: &str,
    file: &mut NewFile,
    gaps: &[String],
    accepts_gaps: bool,
) -> Result<Result<(), Failure>, Failure> {
    if !gaps.is_empty() && !accepts_gaps {
        file.mark_incomplete();
    }
    let place = if file.is_pipe() { "the pipe".into() } else { file.path.display().to_string() };
    file.finish()?;
    Ok(judge(what, &place, gaps, accepts_gaps))
}
