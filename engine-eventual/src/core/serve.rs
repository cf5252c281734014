//! The sending side of sessions and copies. It keeps a snapshot and a position, but no records.

use std::{collections::BTreeMap, fmt, sync::Arc};

use bytes::Bytes;
use duet_proto::{Digest, Epoch, EpochId, Hlc, NamespaceId, NodeId, Record, Summary, next_key};
use duet_store::{Family, ReadError, RowRange, Snapshot, StoreError, View, layout, read_record};

use super::{Step, chunk_size::ChunkSize, copy_sender, pull::patience_ms};
use crate::{
    Frontier, Members, marker,
    message::{Chunk, Compare, Copied, Differs, Message, Nonce, Refusal, size_of_item, size_of_items},
    rows::{Beyond, CopyState},
};

/// A walk through the index for one peer.
struct Serving {
    nonce: Nonce,
    walk: Nonce,
    /// The frontier and the index are from the same time, so the receiver may adopt this frontier
    /// at the end of the walk.
    snapshot: Arc<dyn Snapshot>,
    frontier: Frontier,
    summary: Summary,
    /// The receiver's frontier in its request.
    theirs: Frontier,
    at: (NodeId, Hlc),
    /// The beginning of the previous chunk, in case it is requested again.
    before: (NodeId, Hlc),
    sequence: u32,
    began_ms: u64,
    touched_ms: u64,
    /// The size of the previous chunk. If it is requested again, it must end at the same record.
    size: ChunkSize,
}

/// Records in order of key, and whether they are the last ones.
type Part = (Vec<(Bytes, Record)>, bool);

impl fmt::Debug for Serving {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Serving").field("nonce", &self.nonce).field("at", &self.at).finish_non_exhaustive()
    }
}

/// Returns the time of an origin's last row in the index.
pub(super) fn last_of(
    view: &dyn View,
    (namespace, epoch): (NamespaceId, Epoch),
    origin: NodeId,
) -> Result<Hlc, StoreError> {
    let from = layout::origin_key(namespace, epoch, origin, Hlc::ZERO);
    let to = layout::after_prefix(&from[..16]);
    let Some(row) = view.scan_reverse(Family::Origin, &from, Some(&to))?.next() else { return Ok(Hlc::ZERO) };
    Ok(layout::split_origin_key(&row?.0)?.3)
}

/// Returns the digest of some records.
pub(super) fn digest_of(items: &[(Bytes, Record)]) -> Digest {
    let mut digest = Digest::EMPTY;
    items.iter().for_each(|(key, record)| digest.replace(key, None, Some(record)));
    digest
}

/// The sessions in which this replica sends, one for each peer.
#[derive(Debug, Default)]
pub(super) struct Walks {
    serving: BTreeMap<NodeId, Serving>,
}

impl Walks {
    pub(super) fn are_open(&self) -> bool {
        !self.serving.is_empty()
    }

    pub(super) fn serves(&self, node: NodeId) -> bool {
        self.serving.contains_key(&node)
    }

    /// Ends the walks for nodes that are no members any more.
    pub(super) fn hear_only(&mut self, members: &Members) {
        self.serving.retain(|node, _| members.hears(*node));
    }

    pub(super) fn serve(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        nonce: Nonce,
        theirs: Frontier,
    ) -> Result<(), StoreError> {
        // A duplicate or late request must not end the walk in progress.
        if self.serving.get(&from).is_some_and(|serving| nonce <= serving.nonce) {
            return Ok(());
        }
        // The walk reads the state before this step. If this step adopts new members, that state
        // lacks the last writes of a member that leaves with the change.
        let moves = step.state.meta.members.version != step.state.synced.members.version;
        let refusal = if moves || step.state.synced.copy_state != CopyState::Whole {
            Some(Refusal::Behind)
        } else if !(theirs.covers(&step.state.synced.floor) && theirs.covers(&step.state.synced.trimmed)) {
            Some(Refusal::BelowFloor)
        } else {
            None
        };
        if let Some(why) = refusal {
            step.send([from], Message::Refused { nonce, why });
            return Ok(());
        }
        let serving = Serving {
            nonce,
            walk: step.state.next_nonce(),
            snapshot: (step.cx.snapshot)(),
            frontier: step.state.synced.frontier.clone(),
            summary: step.state.synced.summary,
            theirs,
            at: (NodeId(0), Hlc::ZERO),
            before: (NodeId(0), Hlc::ZERO),
            sequence: 0,
            began_ms: step.cx.now_ms,
            touched_ms: step.cx.now_ms,
            size: ChunkSize::fixed(step.state.config.chunk_bytes_for(from)),
        };
        self.walk(step, from, serving)
    }

    pub(super) fn serve_more(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        nonce: Nonce,
        walk: Nonce,
        sequence: u32,
    ) -> Result<(), StoreError> {
        match self.serving.remove(&from) {
            Some(serving) if (serving.walk, serving.sequence) == (walk, sequence) => {
                let size = ChunkSize::next(step, from);
                self.walk(step, from, Serving { size, ..serving })
            }
            // The last chunk was lost or is late.
            Some(serving) if serving.walk == walk && sequence.checked_add(1) == Some(serving.sequence) => {
                self.walk(step, from, Serving { at: serving.before, sequence, ..serving })
            }
            // The request is an old one, so the walk just continues.
            Some(serving) if serving.walk == walk => {
                self.serving.insert(from, serving);
                Ok(())
            }
            other => {
                self.serving.extend(other.map(|serving| (from, serving)));
                step.send([from], Message::Refused { nonce, why: Refusal::Unknown });
                Ok(())
            }
        }
    }

    /// Sends the next chunk. The walk covers all records beyond the receiver's frontier up to the
    /// end of the index, including those beyond this replica's own frontier.
    fn walk(&mut self, step: &mut Step<'_>, to: NodeId, mut serving: Serving) -> Result<(), StoreError> {
        let mut items = Vec::new();
        let mut size = 0;
        let mut ended = false;
        serving.before = serving.at;
        let view = &*serving.snapshot;
        let mut beyond = Beyond::new(view, step.state.id(), &serving.theirs, serving.at)?;
        while !serving.size.is_reached(size, items.len()) {
            let Some((origin, hlc, key)) = beyond.next().transpose()? else {
                ended = true;
                break;
            };
            serving.at = (origin, hlc.next());
            let id = EpochId { namespace: step.state.namespace, epoch: step.state.epoch };
            let found = read_record(view, id.namespace, &key);
            let outgoing = |record| marker::outgoing(view, id, &serving.frontier, &key, record);
            match found.and_then(|found| found.map(outgoing).transpose()) {
                Ok(Some(record)) if (record.stamp.node, record.stamp.hlc) == (origin, hlc) => {
                    size += size_of_item(&key, &record.body);
                    items.push((key, record));
                }
                Err(ReadError::Store(error)) => return Err(error),
                // The record that this row names is missing. If the walk simply ended, the receiver
                // would assume that it has the record.
                Ok(_) | Err(ReadError::Record(_)) => {
                    step.damaged(&key);
                    marker::subject(&key).inspect(|late| step.damaged(late));
                    step.send([to], Message::Refused { nonce: serving.nonce, why: Refusal::Damaged });
                    return Ok(());
                }
            }
        }
        if !ended {
            // The records of the next chunk lie all over the disk. They load while the receiver merges this one.
            let next = beyond.by_ref().map_while(Result::ok);
            (step.cx.prefetch)(&mut next.map(|(.., key)| key).take(items.len()));
        }
        drop(beyond);
        let chunk = Chunk {
            nonce: serving.nonce,
            walk: serving.walk,
            sequence: serving.sequence,
            frontier: serving.frontier.clone(),
            items,
            last: ended.then_some(serving.summary),
        };
        step.send([to], Message::Chunk(chunk));
        serving.sequence += 1;
        serving.touched_ms = step.cx.now_ms;
        // The last chunk of a long walk may be requested again too.
        if !ended || serving.sequence > 1 {
            self.serving.insert(to, serving);
        }
        Ok(())
    }

    /// Drops walks that were not continued for a while, with their snapshots.
    pub(super) fn drop_idle(&mut self, step: &Step<'_>) {
        let config = &step.state.config;
        let limit_ms = |peer| 4 * config.stall_ms + 16 * config.margin_ms(peer);
        self.serving.retain(|peer, serving| {
            serving.touched_ms + limit_ms(*peer) + patience_ms(serving.touched_ms - serving.began_ms)
                >= step.cx.now_ms
        });
    }
}

/// Returns the range of the records after one key and up to another.
fn rows_between(namespace: NamespaceId, after: Option<&Bytes>, to: Option<&Bytes>) -> RowRange {
    let from = match after {
        Some(after) => next_key(&layout::data_key(namespace, after)),
        None => layout::data_key(namespace, &[]),
    };
    let end = match to {
        Some(to) => next_key(&layout::data_key(namespace, to)),
        None => layout::after_prefix(&layout::namespace_prefix(namespace)),
    };
    (Family::Data, from, end)
}

/// Returns the records after one key and up to another, or `None` if one of them is damaged.
fn read_range(
    step: &mut Step<'_>,
    after: Option<&Bytes>,
    to: Option<&Bytes>,
    most: ChunkSize,
) -> Result<Option<Part>, StoreError> {
    let (family, from, end) = rows_between(step.state.namespace, after, to);
    let mut items = Vec::new();
    let mut size = 0;
    for row in step.cx.view.scan(family, &from, Some(&end))? {
        if most.is_reached(size, items.len()) {
            return Ok(Some((items, false)));
        }
        let (place, value) = row?;
        let (_, key) = layout::split_data_key(&place)?;
        size += key.len() + value.len();
        let Ok(record) = Record::decode(&key, value) else {
            step.damaged(&key);
            return Ok(None);
        };
        items.push((key, record));
    }
    Ok(Some((items, true)))
}

/// Sends a part of a copy, read from the current durable data. At any time, this data has every
/// record up to the target, or a later one that supersedes it. If the target was set by another
/// sender, this replica lowers it to its own frontier, because that sender may be lost,
/// together with writes that no other member has.
pub(super) fn serve_copy(
    step: &mut Step<'_>,
    from: NodeId,
    nonce: Nonce,
    target: Option<Frontier>,
    after: Option<Bytes>,
) -> Result<(), StoreError> {
    if step.state.synced.copy_state != CopyState::Whole || copy_sender::declines(step, from, target.as_ref()) {
        step.send([from], Message::Refused { nonce, why: Refusal::Behind });
        return Ok(());
    }
    let mine = step.state.synced.frontier.clone();
    let mut target = target.unwrap_or_else(|| mine.clone());
    target.meet(&mine);
    let size = ChunkSize::next(step, from);
    let message = match read_range(step, after.as_ref(), None, size)? {
        Some((items, last)) => {
            if let Some((key, _)) = items.last().filter(|_| !last) {
                // The next part loads while the receiver merges this one.
                (step.cx.read_ahead)(rows_between(step.state.namespace, Some(key), None), size_of_items(&items));
            }
            let floor = step.state.synced.floor.clone();
            let begin = step.state.synced.begin;
            Message::Copied(Copied { nonce, frontier: mine, floor, target, begin, after, items, last })
        }
        None => Message::Refused { nonce, why: Refusal::Damaged },
    };
    step.send([from], message);
    Ok(())
}

/// Sends the requested records, as many as fit into a chunk; the receiver requests the rest
/// again. During its own first copy, a replica does not answer. In an epoch without writes, it
/// would lack records although its frontier equals that of the others.
pub(super) fn serve_fetch(step: &mut Step<'_>, from: NodeId, keys: &[Bytes]) -> Result<(), StoreError> {
    if step.state.synced.copy_state != CopyState::Whole {
        return Ok(());
    }
    let mut items = Vec::new();
    let mut size = 0;
    for key in keys {
        if size >= step.state.config.chunk_bytes {
            break;
        }
        match read_record(step.cx.view, step.state.namespace, key) {
            Ok(record) => {
                size += key.len() + record.as_ref().map_or(0, |record| record.body.size()) + 32;
                items.push((key.clone(), record));
            }
            Err(ReadError::Record(_)) => step.damaged(key),
            Err(ReadError::Store(error)) => return Err(error),
        }
    }
    let frontier = step.state.synced.frontier.clone();
    step.send([from], Message::Fetched { frontier, items });
    Ok(())
}

/// Answers a comparison with the records of the range, if both replicas have equal frontiers
/// but different records.
pub(super) fn serve_compare(step: &mut Step<'_>, from: NodeId, theirs: Compare) -> Result<(), StoreError> {
    if theirs.frontier != step.state.synced.frontier {
        return Ok(());
    }
    let Compare { after, to, .. } = &theirs;
    // The range may have many more records here than at the other replica. The rest is left for
    // the next comparison.
    let most = ChunkSize::fixed(4 * step.state.config.chunk_bytes);
    let Some((items, whole)) = read_range(step, after.as_ref(), to.as_ref(), most)? else { return Ok(()) };
    let to = if whole { to.clone() } else { items.last().map(|(key, _)| key.clone()) };
    let items = (!whole || digest_of(&items) != theirs.digest).then_some(items);
    let differs = Differs { frontier: theirs.frontier, after: theirs.after, to, items };
    step.send([from], Message::Differs(differs));
    Ok(())
}

/// Returns a range for a comparison, with as many records as fit into a chunk.
pub(super) fn range(step: &mut Step<'_>, after: Option<&Bytes>) -> Result<Option<Compare>, StoreError> {
    let found = read_range(step, after, None, ChunkSize::fixed(step.state.config.chunk_bytes))?;
    Ok(found.map(|(items, last)| {
        let to = items.last().map(|(key, _)| key.clone()).filter(|_| !last);
        let frontier = step.state.synced.frontier.clone();
        let digest = digest_of(&items);
        Compare { frontier, after: after.cloned(), to, digest }
    }))
}
