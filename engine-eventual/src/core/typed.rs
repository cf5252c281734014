//! Own writes of typed values. [`Editor`] decides which rows change, and each row is then written like a plain value.

use bytes::Bytes;
use duet_proto::{Error, Hlc, HlcState, KeyRange, Mode, Resource, Rules, Stamp, StampWindow, limits};
use duet_store::StoreError;
use duet_typed::{Context, Deleted, Editor, Fault, Stored};

use super::{batch::corrupt, write::Writer};

/// The result of a write, with the stamp of its last row if it has changed one. An error means that nothing was done,
/// unless it is `OutcomeUnknown`.
type Edited<T> = Result<Result<(Option<Stamp>, T), Error>, StoreError>;

/// The end of the last part of a large delete. Without it, each part would pass the tombstones of all earlier ones.
#[derive(Debug)]
pub(super) struct Clearing {
    pub(super) range: KeyRange,
    pub(super) rest: Bytes,
}

impl Writer<'_, '_> {
    /// Runs a write of typed values.
    pub(super) fn edit<T>(
        &mut self,
        window: StampWindow,
        mut write: impl FnMut(&mut Editor<'_>) -> Result<T, Fault>,
    ) -> Edited<T> {
        let state = &self.step.state;
        let hlc = HlcState::above(state.stamps.last().max(window.after)).tick(self.now_ms);
        let cx = Context {
            stamp: Stamp { epoch: state.epoch, hlc, node: state.config.node },
            mode: Mode::Eventual,
            owed: state.meta.members.keep_tombstones,
            rules: self.step.rules(),
            planted: state.config.typed_bug(),
        };
        let rows = Stored::of(self.step.cx.view, self.step.registers.table);
        let mut editor = Editor::new(&rows, cx);
        let (result, changes) = match (write(&mut editor), editor.needed_time()) {
            (Ok(result), None) => {
                self.own.repeated.extend(editor.repeated().filter(|receipt| receipt.epoch == cx.stamp.epoch));
                (result, editor.into_changes())
            }
            (Ok(_), Some(after)) => return self.edit(StampWindow { after, ..window }, write),
            (Err(fault), _) => return self.answer(fault).map(Err),
        };
        let mut last = None;
        let mut window = window;
        for (key, record) in changes.into_iter().filter_map(|(key, record)| Some((key, record?))) {
            match self.write_record(key, window, |_| record.body)? {
                Ok(stamp) => (last, window.before) = (Some(stamp), Hlc::MAX),
                Err(error) if last.is_none() => return Ok(Err(error)),
                Err(error) => {
                    return Ok(Err(Error::OutcomeUnknown {
                        why: format!("some rows were written, and then: {error}"),
                    }));
                }
            }
        }
        Ok(Ok((last, result)))
    }

    /// Deletes up to `most` typed values of a range, or a part of a large one. Without `most`, it deletes all or none.
    pub(super) fn delete_typed(
        &mut self,
        range: &KeyRange,
        most: Option<usize>,
        window: StampWindow,
    ) -> Edited<Deleted> {
        if !self.step.registers.table.may_have_types() {
            return Ok(Ok((None, Deleted::default())));
        }
        let from = self.own.clearing.take_if(|last| most.is_some() && last.range == *range).map(|last| last.rest);
        let mut deleted = self.edit(window, |editor| {
            let deleted =
                editor.delete(range, most.unwrap_or(limits::DELETED_KEYS), from.clone().unwrap_or_default())?;
            if most.is_none() && deleted.rest.is_some() {
                let what = Resource::TransactionOps;
                let limit = limits::DELETED_KEYS as u64;
                return Err(Error::TooLarge { what, size: limit + 1, limit }.into());
            }
            Ok(deleted)
        })?;
        if let Ok((_, Deleted { rest, .. })) = &mut deleted {
            match rest {
                Some(rest) => self.own.clearing = Some(Clearing { range: range.clone(), rest: rest.clone() }),
                // The earlier parts may belong to a delete that was given up long ago. So the last part reads all rows.
                None => *rest = from,
            }
        }
        Ok(deleted)
    }

    /// Checks that a key may get a plain value.
    pub(super) fn check_plain(&mut self, key: &Bytes) -> Result<Result<(), Error>, StoreError> {
        if !self.step.registers.table.may_have_types() {
            return Ok(Ok(()));
        }
        let rows = Stored::of(self.step.cx.view, self.step.registers.table);
        match duet_typed::check_plain(&rows, key, Hlc::from_millis(self.now_ms), Rules::NEWEST) {
            Ok(()) => Ok(Ok(())),
            // The write replaces the damaged record.
            Err(Fault::Damaged(damaged, _)) if damaged == key => Ok(Ok(())),
            Err(fault) => self.answer(fault).map(Err),
        }
    }

    /// Returns the answer for a client. A damaged record is requested from the peers.
    pub(super) fn answer(&mut self, fault: Fault) -> Result<Error, StoreError> {
        match fault {
            Fault::Refused(error) => Ok(error),
            Fault::Store(error) => Err(error),
            Fault::Damaged(key, error) => {
                self.step.damaged(&key);
                Ok(corrupt(self.step.state.config.node, &key, error))
            }
        }
    }
}
