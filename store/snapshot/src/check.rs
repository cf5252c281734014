//! The rules for the order and the content of frames.

use std::collections::BTreeSet;

use bytes::Bytes;
use duet_proto::{
    Mode, NamespaceName, limits, row,
    snapshot::{Contents, Header, Row, SavedNamespace},
};

use crate::{Fault, Frame, block, ensure};

/// The state of a file after some frames.
#[derive(Debug)]
pub(crate) struct Checker {
    /// The namespaces that may still follow.
    expected: BTreeSet<NamespaceName>,
    open: Option<OpenNamespace>,
    /// Whether the last block has a provisional deadline.
    pub(crate) has_provisional: bool,
    /// A time of the saved cluster, and the number of values in the last namespace whose TTL is over by then.
    pub(crate) now_ms: u64,
    pub(crate) expired: u64,
}

#[derive(Debug)]
struct OpenNamespace {
    saved: Box<SavedNamespace>,
    contents: Contents,
    /// The kind, the number and the key of the last row.
    last: (u8, u64, Bytes),
}

impl Checker {
    pub(crate) fn new(header: &Header) -> Checker {
        let expected = header.namespaces.iter().cloned().collect();
        Checker { expected, open: None, has_provisional: false, now_ms: 0, expired: 0 }
    }

    /// Returns the totals of the open namespace so far.
    pub(crate) fn contents(&self) -> Contents {
        self.open.as_ref().map(|open| open.contents).unwrap_or_default()
    }

    pub(crate) fn check(&mut self, frame: &Frame) -> Result<(), Fault> {
        match (frame, &mut self.open) {
            (Frame::Begin(saved), None) => {
                let replication = saved.settings.replication;
                ensure(
                    self.expected.contains(&saved.name) && !saved.name.is_system(),
                    "a namespace is not announced, or is repeated",
                )?;
                ensure(
                    (1..=limits::MEMBERS as u32).contains(&replication.members) && replication.copies > 0,
                    "a namespace has impossible settings",
                )?;
                self.expired = 0;
                self.open = Some(OpenNamespace {
                    saved: saved.clone(),
                    contents: Contents::default(),
                    last: Default::default(),
                });
            }
            (Frame::Block(block), Some(open)) => {
                open.contents.blocks += 1;
                let rows = block::decode(block)?;
                self.has_provisional = rows.iter().any(Row::is_provisional);
                self.expired += rows.iter().filter(|row| has_expired(row, self.now_ms)).count() as u64;
                rows.into_iter().try_for_each(|row| open.add(row))?;
            }
            (Frame::End(contents), Some(open)) => {
                ensure(
                    *contents == open.contents && contents.blocks > 0,
                    "the rows of a namespace do not match their digest",
                )?;
                self.expected.remove(&open.saved.name);
                self.open = None;
            }
            (Frame::Abandon, Some(_)) | (Frame::Finish | Frame::Deferred(..), None) => self.open = None,
            _ => return Err(Fault("its parts are in the wrong order")),
        }
        Ok(())
    }
}

/// Returns whether a row is a plain value, or the TTL of a typed one, that has ended at a time.
fn has_expired(saved: &Row, now_ms: u64) -> bool {
    let Row::Record(key, record) = saved else { return false };
    record.deadline().is_some_and(|end_ms| end_ms <= now_ms) && (row::is_plain(key) || row::is_life(key))
}

impl OpenNamespace {
    fn add(&mut self, row: Row) -> Result<(), Fault> {
        let saved = &self.saved;
        let contents = &mut self.contents;
        let (position, fits) = match row {
            Row::Record(key, record) => {
                contents.summary.replace(&key, None, Some(&record));
                contents.bytes += record.live().map_or(0, |value| key.len() + value.len()) as u64;
                ((0, 0, key), record.stamp.epoch <= saved.epoch)
            }
            Row::Lease { id, .. } => {
                contents.leases += 1;
                ((1, id.0, Bytes::new()), saved.mode == Mode::Strong)
            }
            Row::Change { revision, key, .. } => {
                contents.changes += 1;
                (
                    (2, revision, key),
                    saved
                        .timeline
                        .history_from
                        .is_some_and(|first| (first..=saved.timeline.revision).contains(&revision)),
                )
            }
            Row::Answer(answer) => {
                let at = answer.position;
                let in_epoch = [at.index, at.number].map(u64::to_be_bytes).concat();
                let fits = at.epoch <= saved.epoch && at.index < u64::MAX;
                ((3, at.epoch.0.into(), in_epoch.into()), fits)
            }
        };
        ensure(fits, "a row does not fit its namespace")?;
        ensure(position > self.last, "its rows are in the wrong order")?;
        self.last = position;
        Ok(())
    }
}
