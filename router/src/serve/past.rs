//! Reads of a strong namespace as of a revision. The past does not change, so any member that has it can
//! answer.

use duet_engine_strong::{Handle as Strong, Past, PastPage};
use duet_proto::{
    ActionResult, Answer, BatchResult, DataRequest, EpochId, Error, KeyRange, Meta, Mode, Op, Outcome, ScanLimit,
    Stamp, readable::moment,
};
use duet_store::StoreError;
use tokio::time::Instant;

use super::{Serving, storage, store_wait::StoreWait};
use crate::{catalog::NamespaceRecord, cluster::engines};

/// A time may be this far ahead of the node's clock, which differs a little from that of the client.
const AHEAD_MS: u64 = 1000;

/// Returns a page of the entries as of a revision.
pub(super) async fn entries(
    serving: &Serving,
    record: &NamespaceRecord,
    range: &KeyRange,
    limit: ScanLimit,
    revision: u64,
    count: bool,
    deadline: Instant,
) -> Result<Answer, Error> {
    let id = record.id;
    let epoch = record.epoch;
    let page = async |limit, count| {
        let range = range.clone();
        let read = move |strong: &Strong| strong.page_at(id, epoch, &range, revision, limit, count);
        as_of(serving, record, revision, deadline, count, read).await
    };

    // Only a range with further entries needs the long read that counts them. A queue or a lock seldom has these.
    let (PastPage { records, more, .. }, meta) = page(limit, false).await?;
    let counted = match more {
        true if count => page(ScanLimit { entries: 0, ..limit }, true).await?.0.total,
        _ => count.then_some(records.len() as u64),
    };
    let mut read = ActionResult::read(records, more, limit.keys_only);
    if let ActionResult::Read { total, .. } = &mut read {
        *total = counted;
    }
    let outcome =
        Outcome::Batch(BatchResult { stamp: Stamp::default(), revision, compacted: 0, results: vec![read] });
    Ok(Answer { outcome, meta })
}

/// Returns the revision as of which a list of keys or of elements is to be read.
pub(super) fn revision_of(op: &Op) -> Option<u64> {
    match op {
        Op::Items(scan) => scan.revision,
        Op::List(scan) => scan.revision,
        _ => None,
    }
}

/// Returns a page of such a list.
pub(super) async fn page(
    serving: &Serving,
    record: &NamespaceRecord,
    op: &Op,
    revision: u64,
    deadline: Instant,
) -> Result<Answer, Error> {
    let id = EpochId { namespace: record.id, epoch: record.epoch };
    let is_long = matches!(op, Op::List(_));
    let op = op.clone();
    let read = move |strong: &Strong| strong.list_at(id, &op, revision);
    let (page, meta) = as_of(serving, record, revision, deadline, is_long, read).await?;
    Ok(Answer { outcome: page?, meta })
}

/// Returns the revision that was the latest one at a time.
pub(super) async fn revision_at(
    serving: &Serving,
    record: &NamespaceRecord,
    request: &DataRequest,
    time_ms: u64,
    deadline: Instant,
) -> Result<Answer, Error> {
    let cluster = &*serving.cluster;
    let now_ms = cluster.clock.now_ms();
    let date = |time_ms| moment(cluster.clock.steps().date_of(time_ms));
    if time_ms > now_ms.saturating_add(AHEAD_MS) {
        let why = format!("{} UTC is in the future; the cluster's time is {} UTC", date(time_ms), date(now_ms));
        return Err(Error::InvalidRequest { why });
    }

    // A replica that is behind would miss the last changes before that time.
    let nothing = DataRequest::new(request.namespace.clone(), Op::Batch { actions: Vec::new() });
    let nothing = Box::new(DataRequest { consistency: request.consistency, ..nothing });
    let Outcome::Batch(present) = engines::call(cluster, record, nothing, deadline).await?.outcome else {
        return Err(no_history(record.mode));
    };

    let id = EpochId { namespace: record.id, epoch: record.epoch };
    let latest = present.revision;
    let kept_since_ms = cluster.view().settings_changed_ms(record.id).unwrap_or(u64::MAX);
    let read = move |strong: &Strong| strong.revision_at(id, latest, time_ms, kept_since_ms);
    match as_of(serving, record, latest, deadline, true, read).await? {
        (Ok(revision), meta) => Ok(Answer { outcome: Outcome::Batch(BatchResult { revision, ..present }), meta }),
        (Err(first), _) => {
            let why = format!("it does not show {} UTC; the nearest revision is {first}", date(time_ms));
            Err(Error::Compacted { why, first: Some(first) })
        }
    }
}

/// Reads the past, as soon as this member has the revision.
async fn as_of<T: Send + 'static>(
    serving: &Serving,
    record: &NamespaceRecord,
    revision: u64,
    deadline: Instant,
    is_long: bool,
    read: impl Fn(&Strong) -> Result<Past<T>, StoreError> + Clone + Send + 'static,
) -> Result<(T, Meta), Error> {
    let cluster = &*serving.cluster;
    if record.mode == Mode::Eventual {
        return Err(no_history(record.mode));
    }
    let id = record.id;
    let epoch = record.epoch;
    let mut wait = StoreWait::new(cluster, record);
    loop {
        let past = match is_long {
            true => storage::long_read(serving, id, read.clone()).await?,
            false => read(&cluster.strong).map_err(|error| error.at(cluster.config.me))?,
        };
        match past {
            Past::Found(found) => {
                let leader = cluster.strong.leader(id, epoch).and_then(|(leader, _)| leader);
                return Ok((found, Meta { epoch, leader, ..Meta::default() }));
            }
            Past::None if cluster.view().settings_of(id).history().is_none() => return Err(no_history(record.mode)),
            // Right after a switch to strong, the leader begins the history.
            Past::Later | Past::None if Instant::now() < deadline => wait.next().await,
            Past::Later | Past::None => {
                let why = format!("it does not have revision {revision} yet");
                return Err(Error::Unavailable { node: cluster.config.me, why });
            }
            Past::Compacted(first) => {
                let why = format!("the first revision is {first}");
                return Err(Error::Compacted { why, first: Some(first) });
            }
        }
    }
}

fn no_history(mode: Mode) -> Error {
    let why = "the namespace keeps no history; duet ns set-history turns it on for strong mode".into();
    Error::Unsupported { mode, why }
}
