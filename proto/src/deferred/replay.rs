//! The log command that runs deferred writes, and the records that it leaves.

use std::cell::Cell;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, de};

use super::{Cause, Intent, Refusal, Ticket};
use crate::{
    Action, Condition, DataRequest, DiskId, Epoch, Error, KeyRange, NamespaceId, NamespaceName, NodeId, Op, Outcome,
    SessionId, Stamp, WriteId, bounded::list, frame, op::MANY, row, sites::Series,
};

/// The next writes of an outbox, for the log. Without writes, it only reads the [`Mark`], in either mode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replay {
    /// The node of the outbox.
    pub node: NodeId,
    /// The mark of the outbox.
    pub mark: MarkId,
    /// The history in which the writes may run, or from which on the mark may be read.
    pub era: Era,
    /// The number that the mark must have. Otherwise nothing runs.
    pub after: u64,
    /// The writes, in the order of their numbers.
    #[serde(deserialize_with = "list::<_, _, MANY>")]
    pub writes: Vec<ReplayedWrite>,
}

/// The name of a mark among those of its node. It follows from the namespace in which the writes were deferred, so the node also
/// finds the mark in a restored successor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MarkId(u64);

const SERIES_BITS: u32 = 40;

impl MarkId {
    /// Returns the name for writes with [`Terms`] on a disk, or for those without.
    ///
    /// Ids of namespaces and nodes begin at 1 in every cluster. Without the random id of the disk, the mark in another cluster's
    /// snapshot would cover writes that have never run.
    #[must_use]
    pub fn of(namespace: NamespaceId, disk: Option<DiskId>) -> MarkId {
        MarkId(namespace.0 ^ disk.map_or(0, |disk| disk.0))
    }

    /// Returns the name for a series of a site. All names of one site begin alike, and none is that of the refusals.
    #[must_use]
    pub fn of_series(site: NodeId, series: Series) -> MarkId {
        MarkId(u64::from(site.0 >> 8) << SERIES_BITS | series.0 & ((1 << SERIES_BITS) - 1))
    }

    /// Returns the series, if this is the name for one.
    #[must_use]
    pub fn series(self) -> Series {
        Series(self.0 & ((1 << SERIES_BITS) - 1))
    }
}

/// A part of a namespace's history in which no mark goes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Era {
    /// The epoch.
    pub epoch: Epoch,
    /// The generation of the last recovery, or 0.
    pub generation: u32,
}

/// One write of a [`Replay`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplayedWrite {
    /// The number of its ticket.
    pub number: u64,
    /// The client's number for the write. It does not run if another copy has run.
    pub attempt: Option<WriteId>,
    /// The [owner](crate::idempotency::owner) of its idempotency key.
    pub owner: Option<SessionId>,
    /// For [`Handling::Plain`]: the conditions that say that the values which it replaces are still those that its node has shown.
    #[serde(deserialize_with = "list::<_, _, MANY>")]
    pub unchanged: Vec<Condition>,
    /// The same for values with a TTL. Each of these also holds if its key has no value.
    #[serde(deserialize_with = "list::<_, _, MANY>")]
    pub unchanged_or_ended: Vec<Condition>,
    /// The write.
    pub intent: Intent,
    /// The way in which the log treats it.
    pub handling: Handling,
}

/// The way in which the log treats a write. The kinds after the first two belong to feature level 6.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Handling {
    /// It runs if its conditions hold.
    #[default]
    Plain,
    /// The node has found a refusal itself. The log records it, because an earlier copy of the replay may still arrive.
    Refused(Refusal),
    /// It runs if its conditions hold, and it destroys only what its node has seen.
    Checked {
        /// What the node has seen.
        terms: Terms,
        /// The changes of [`Intent::otherwise`].
        #[serde(deserialize_with = "list::<_, _, MANY>")]
        otherwise: Vec<Action>,
    },
    /// Its client still waits, so it runs like an ordinary write, and its result is returned.
    Fresh {
        /// The request that the intent stands for.
        form: Form,
        /// After this time, the client has a ticket, and the replay ends before this write.
        until_ms: u64,
    },
    /// It is no write: the [copy of its refusal](refusal_key) is stored or deleted. A replay of these leaves the mark alone.
    /// At a site's centre, [`DISMISSED_AS_RUN`](crate::sites::DISMISSED_AS_RUN) also deletes it.
    Copy(Option<Bytes>),
}

/// The kind of a fresh write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Form {
    /// A batch. The changes of the intent are all its actions.
    Batch,
    /// A put or a delete, with at most one expected state.
    Single,
}

/// What a node had seen when it deferred a write.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    /// One element for each of [`Intent::all_changes`].
    #[serde(deserialize_with = "list::<_, _, MANY>")]
    pub seen: Vec<Seen>,
    /// The condition that has failed on the node already, so that only [`Intent::otherwise`] may run.
    pub failed: Option<u32>,
    /// Whether another copy of the write may have run. It then runs only if the exactly-once table can rule that out.
    pub may_have_run: bool,
    /// The time at which a site has acknowledged it as an eventual write. It replaces older values that the site has not seen.
    pub written_ms: Option<u64>,
}

/// What a change may replace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seen {
    /// The condition that the target is still as the node has shown it.
    pub unchanged: Option<Condition>,
    /// The latest version of another writer. An equal value with a later one is not the value that the node has shown.
    pub version: Stamp,
    /// The end of the target, if it has a TTL. Before that time, a missing value was deleted, and has not expired.
    /// A TTL that renews nothing has an end only if it continues one. A value that has lost its TTL then gets none.
    pub deadline_ms: Option<u64>,
}

/// The result of a replay of fresh writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FreshResults {
    /// The number of the mark afterwards.
    pub mark: u64,
    /// The results of the first writes. The others have not run.
    #[serde(deserialize_with = "flat_results")]
    pub results: Vec<Result<Outcome, Error>>,
}

/// Refuses results within results. Otherwise a message could be nested deeply enough to exhaust the stack.
fn flat_results<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Result<Outcome, Error>>, D::Error> {
    thread_local!(static IS_READING: Cell<bool> = const { Cell::new(false) });
    if IS_READING.replace(true) {
        return Err(de::Error::custom("the result of a write is that of a replay"));
    }
    let results = list::<_, _, MANY>(from);
    IS_READING.set(false);
    results
}

impl ReplayedWrite {
    /// Returns the actions that may run.
    pub fn changes(&self) -> impl Iterator<Item = &Action> {
        let otherwise = if let Handling::Checked { otherwise, .. } = &self.handling { &otherwise[..] } else { &[] };
        self.intent.changes.iter().chain(otherwise)
    }

    /// Returns the same actions, to change them.
    pub fn changes_mut(&mut self) -> impl Iterator<Item = &mut Action> {
        let otherwise =
            if let Handling::Checked { otherwise, .. } = &mut self.handling { &mut otherwise[..] } else { &mut [] };
        self.intent.changes.iter_mut().chain(otherwise)
    }
}

impl Replay {
    /// Returns the key of the record with the mark.
    #[must_use]
    pub fn mark_key(&self) -> Bytes {
        Mark::key(self.mark, self.node)
    }

    /// Returns whether it only stores or deletes [copies of refusals](Handling::Copy).
    #[must_use]
    pub fn copies_refusals(&self) -> bool {
        self.writes.first().is_some_and(|write| matches!(write.handling, Handling::Copy(_)))
    }

    /// Returns the records of these copies. `None` deletes one.
    pub fn into_copies(self) -> impl Iterator<Item = (Bytes, Option<Bytes>)> {
        self.writes.into_iter().filter_map(move |write| match write.handling {
            Handling::Copy(value) => Some((refusal_key(Ticket { node: self.node, number: write.number }), value)),
            _ => None,
        })
    }

    /// Returns the request that runs it in the namespace with this name and id.
    #[must_use]
    pub fn into_request(self, name: NamespaceName, id: NamespaceId) -> DataRequest {
        let mut request = DataRequest::new(name, Op::Replay(Box::new(self)));
        request.options.namespace_id = Some(id);
        request
    }

    /// Returns the changes of all writes.
    pub fn changes(&self) -> impl Iterator<Item = &Action> {
        self.writes.iter().flat_map(ReplayedWrite::changes)
    }

    /// Returns the [writer](writer_of) of this outbox.
    #[must_use]
    pub fn writer(&self) -> NodeId {
        writer_of(self.node)
    }
}

/// Returns the writer in the versions of an outbox's values, such as 1000003 for node 3. A waiting write has no version
/// yet, so its successor recognizes its value by this writer.
#[must_use]
pub fn writer_of(node: NodeId) -> NodeId {
    NodeId(node.0.wrapping_add(1_000_000))
}

/// The progress of one outbox. It is a record of the namespace, so it changes in the same step as the data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// The number of the last write that has run, or was refused.
    pub number: u64,
    /// The refusals of the last replay. The node stores them before it sends the next one.
    pub refused: Vec<(u64, Refusal)>,
    /// The known causes of these refusals, and the writes that were [copies](super::Failed::AsCopy). They follow the other fields, if there are any.
    #[serde(skip)]
    pub causes: Vec<(u64, Cause)>,
}

impl Mark {
    /// Returns the key of a node's mark.
    #[must_use]
    pub fn key(mark: MarkId, node: NodeId) -> Bytes {
        [row::OUTBOX_MARKS, &mark.0.to_be_bytes(), &node.0.to_be_bytes(), &[u8::MAX]].concat().into()
    }

    /// Returns the key under which an eventual member stores the mark of a site. With one key for all members, the later of two
    /// concurrent marks would win, and not the higher one.
    #[must_use]
    pub fn key_of_member(mark: MarkId, site: NodeId, member: NodeId) -> Bytes {
        [&Mark::keys(mark, site).start[..], &member.0.to_be_bytes(), &[u8::MAX]].concat().into()
    }

    /// Returns the keys of a site's mark: that of the log, and those of the members.
    #[must_use]
    pub fn keys(mark: MarkId, site: NodeId) -> KeyRange {
        KeyRange::prefix([row::OUTBOX_MARKS, &mark.0.to_be_bytes(), &site.0.to_be_bytes()].concat())
    }

    /// Returns the keys of all marks of a site. Few other sites have marks among them.
    #[must_use]
    pub fn keys_of_site(site: NodeId) -> KeyRange {
        KeyRange::prefix([row::OUTBOX_MARKS, &site.0.to_be_bytes()[..3]].concat())
    }

    /// Returns whether a key is that of one of a node's marks.
    #[must_use]
    pub fn is_of(key: &[u8], node: NodeId) -> bool {
        let id = key.strip_prefix(row::OUTBOX_MARKS).and_then(<[u8]>::first_chunk);
        id.is_some_and(|id| Mark::key(MarkId(u64::from_be_bytes(*id)), node) == key)
    }

    /// Reads the value of a record. Without one, nothing has run.
    ///
    /// # Errors
    /// If the value is not a mark.
    pub fn of(value: Option<&Bytes>) -> Result<Mark, Error> {
        let Some(value) = value else { return Ok(Mark::default()) };
        let (mark, causes) = frame::decode_with_tail(value)?;
        Ok(Mark { causes: causes.unwrap_or_default(), ..mark })
    }

    /// Returns the value of its record.
    #[must_use]
    pub fn value(&self) -> Bytes {
        if self.causes.is_empty() { frame::encode(self) } else { frame::encode(&(self, &self.causes)) }
    }
}

/// Returns the key of the record that copies a refusal into its namespace. The value is a [`DetailedPage`](super::DetailedPage).
#[must_use]
pub fn refusal_key(Ticket { node, number }: Ticket) -> Bytes {
    [row::OUTBOX_MARKS, REFUSALS, &node.0.to_be_bytes(), &number.to_be_bytes(), &[u8::MAX]].concat().into()
}

/// Returns the keys of the copied refusals from a ticket on, up to the last one of a node.
#[must_use]
pub fn refusal_keys(from: Ticket, last_node: NodeId) -> KeyRange {
    KeyRange { start: refusal_key(from), end: Some(refusal_key(Ticket { node: last_node, number: u64::MAX })) }
}

/// The name that no mark has.
const REFUSALS: &[u8] = &[0; 8];
