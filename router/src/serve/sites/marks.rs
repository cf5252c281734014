//! The marks of a site and the copies of its refusals. They are hidden records of each namespace that it writes.

use bytes::Bytes;
use duet_proto::{
    Error, KeyRange, NodeId, Stamp,
    deferred::{
        Cause, DetailedPage, Handling, Mark, MarkId, OutboxPage, Refusal, Replay, Ticket, refusal_key, refusal_keys,
    },
    frame, limits,
    portion::Portion,
    sites::{DISMISSED_AS_RUN, Dismissals},
};
use duet_typed::{Fault, Rows, Stored};
use tokio::time::Instant;

use super::{Moment, barrier};
use crate::serve::{Serving, storage};

/// The dismissals in one answer.
const DISMISSALS: Portion = Portion::new("dismissals of a site", 10_000, 1);

/// The marks of one series.
#[derive(Default)]
pub(super) struct Marks {
    /// The number in the record of the strong epochs.
    pub(super) logged: u64,
    pub(super) highest: Mark,
    /// The version of its record.
    pub(super) highest_at: Stamp,
    /// The mark that was written last. It is lower if a second member has run some writes again, whose puts then hide later ones.
    pub(super) latest: Mark,
    pub(super) latest_at: Stamp,
}

pub(super) fn read(rows: &dyn Rows, id: MarkId, site: NodeId) -> Result<Marks, Fault> {
    let mut marks = Marks::default();
    for row in rows.range(&Mark::keys(id, site))? {
        let (key, record) = row?;
        let mark = Mark::of(record.live())?;
        if key == Mark::key(id, site) {
            marks.logged = mark.number;
        }
        if record.stamp >= marks.latest_at {
            (marks.latest, marks.latest_at) = (mark.clone(), record.stamp);
        }
        if (mark.number, record.stamp) > (marks.highest.number, marks.highest_at) {
            (marks.highest, marks.highest_at) = (mark, record.stamp);
        }
    }
    Ok(marks)
}

/// Adds the refusals of earlier replays to a mark. A site whose disk has gone back would take these writes for booked.
pub(super) fn add_refusals(rows: &dyn Rows, replay: &Replay, mark: &mut Mark) -> Result<(), Fault> {
    let key = |number: u64| refusal_key(Ticket { node: replay.node, number: number.saturating_add(1) });
    let range = KeyRange { start: key(replay.after.max(replay.mark.series().base())), end: Some(key(mark.number)) };
    if range.end.as_ref().is_some_and(|end| *end <= range.start) {
        return Ok(());
    }

    let known = std::collections::BTreeSet::from_iter(mark.refused.iter().map(|(number, _)| *number));
    for row in rows.range(&range)? {
        let (key, record) = row?;
        if let Some((number, (refusal, cause))) = number_of(&key).zip(record.live().and_then(reason))
            && !known.contains(&number)
        {
            mark.refused.push((number, refusal));
            mark.causes.push((number, cause));
        }
    }
    Ok(())
}

/// Returns the refusal of a write that the highest mark covers.
pub(super) fn refusal_of(rows: &dyn Rows, highest: &Mark, ticket: Ticket) -> Result<Option<(Refusal, Cause)>, Fault> {
    let cause = highest.causes.iter().find(|(number, _)| *number == ticket.number).map(|(_, cause)| *cause);
    match highest.refused.iter().find(|(number, _)| *number == ticket.number) {
        Some((_, refusal)) => Ok(Some((*refusal, cause.unwrap_or_default()))),
        None => Ok(rows.get(&refusal_key(ticket))?.and_then(|copy| reason(copy.live()?))),
    }
}

/// Returns the first dismissed refusals of a site, each with whether its write was run again.
pub(crate) async fn dismissals(
    serving: &Serving,
    asked: &Dismissals,
    deadline: Instant,
) -> Result<Vec<(u64, bool)>, Error> {
    let Moment { record, view, .. } = Moment::after(serving, &barrier(&asked.namespace), deadline).await?;
    let range = refusal_keys(Ticket { node: asked.site, number: asked.from }, asked.site);
    let id = record.id;
    let read = move || -> Result<_, Fault> {
        let mut dismissed = Vec::new();
        for row in Stored::new(&*view, id).range(&range)? {
            let (key, record) = row?;
            dismissed.extend(number_of(&key).zip(record.live().and_then(was_run_again)));
            if dismissed.len() == DISMISSALS.get() {
                break;
            }
        }
        Ok(dismissed)
    };
    storage::long_read(serving, id, move |_| Ok(read()?)).await
}

fn number_of(key: &[u8]) -> Option<u64> {
    key.strip_suffix(&[u8::MAX]).and_then(<[u8]>::last_chunk).map(|bytes| u64::from_be_bytes(*bytes))
}

/// Returns whether the copy of a refusal has only its reason. A site beyond its quota leaves that. A dismissal adds a byte: whether
/// the write was run again.
pub(crate) fn is_stub(copy: &[u8]) -> bool {
    (1..=2).contains(&copy.len())
}

/// Returns whether the write of a dismissed refusal was run again, or `None` if it is not dismissed.
pub(crate) fn was_run_again(copy: &Bytes) -> Option<bool> {
    if let [_, has_run] = copy[..] { Some(has_run > 0) } else { None }
}

/// Returns the stub that replaces a copy. No later dismissal hides a run.
pub(super) fn dismissed(copy: &Bytes, has_run: bool) -> Option<Bytes> {
    let has_run = has_run || was_run_again(copy) == Some(true);
    reason(copy).map(|(refusal, _)| frame::encode(&(refusal, has_run)))
}

fn reason(copy: &Bytes) -> Option<(Refusal, Cause)> {
    if is_stub(copy) {
        return Some((frame::decode(&copy.slice(..1)).ok()?, Cause::default()));
    }
    let write = OutboxPage::from(frame::decode::<DetailedPage>(copy).ok()?).writes.pop()?;
    Some((write.refusal?, write.cause))
}

/// Turns dismissals into stubs, and keeps the copies of a site within their quota.
pub(super) fn fit_copies(rows: &dyn Rows, replay: &mut Replay) -> Result<(), Fault> {
    let site = replay.node;
    let mut used = 0;
    if replay.writes.iter().any(|write| matches!(write.handling, Handling::Copy(Some(_)))) {
        for row in rows.range(&refusal_keys(Ticket { node: site, number: 0 }, site))? {
            let (key, record) = row?;
            used += key.len() + record.live().map_or(0, Bytes::len);
        }
    }

    let mut kept = Vec::new();
    for mut write in std::mem::take(&mut replay.writes) {
        let Handling::Copy(new) = write.handling else { continue };
        let key = refusal_key(Ticket { node: site, number: write.number });
        let old = rows.get(&key)?.and_then(|record| record.live().cloned());
        let dismissed = |has_run| dismissed(old.as_ref()?, has_run);
        let copy = match new {
            None => dismissed(false),
            Some(new) if new == DISMISSED_AS_RUN => dismissed(true),
            // A site whose disk has gone back must not undo a dismissal.
            Some(_) if old.is_some() || used > 2 * limits::SITE_REFUSAL_BYTES => None,
            Some(new) if used + new.len() > limits::SITE_REFUSAL_BYTES => {
                reason(&new).map(|(refusal, _)| frame::encode(&refusal))
            }
            new => new,
        };
        if let Some(copy) = copy {
            used += key.len() + copy.len();
            write.handling = Handling::Copy(Some(copy));
            kept.push(write);
        }
    }
    replay.writes = kept;
    Ok(())
}

/// Refuses a further series of a site that has too many.
pub(super) fn check_room(rows: &dyn Rows, site: NodeId) -> Result<(), Fault> {
    if rows.range(&Mark::keys_of_site(site))?.nth(limits::SITE_STARTS).is_none() {
        return Ok(());
    }
    let why = format!("the site has written in more than {} starts; invite it under a new name", limits::SITE_STARTS);
    Err(Error::InvalidRequest { why }.into())
}
