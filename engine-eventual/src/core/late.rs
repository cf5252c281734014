//! The late writes of this member, as it merges them into an eventual epoch (rule 13).

use bytes::Bytes;
use duet_proto::{Body, Error, Hlc, Record, StampWindow, Token, planted_bug};
use duet_store::StoreError;
use duet_typed::Stored;

use super::write::Writer;
use crate::marker;

/// Writes of earlier epochs that only this member has.
#[derive(Clone, Debug, Default)]
pub struct LateWrites {
    /// The keys and records.
    pub records: Vec<(Bytes, Record)>,
    /// The frontiers that the member had in those epochs.
    pub seen: Vec<Token>,
    /// The number of members that must have them, and all earlier writes of this member, before the answer.
    pub copies: u32,
}

/// Merges late writes, each with a marker. After an inner error, some may be merged; a repetition does no harm.
pub(super) fn merge(
    writer: &mut Writer<'_, '_>,
    LateWrites { records, seen, .. }: LateWrites,
) -> Result<Result<(), Error>, StoreError> {
    let state = &writer.step.state;
    if !state.meta.members.keep_tombstones || records.iter().any(|(_, record)| record.stamp.epoch >= state.epoch) {
        return Ok(Err(Error::InvalidRequest { why: "the namespace does not wait for these late writes".into() }));
    }
    for (key, late) in records {
        let rows = Stored::of(writer.step.cx.view, writer.step.registers.table);
        let judged = duet_typed::judge_late(&rows, &key, &late, &seen, writer.now_ms);
        let (verdict, reversals) =
            match judged.and_then(|verdict| Ok((verdict, duet_typed::reversals(&rows, &key, &late)?))) {
                Ok(judged) => judged,
                Err(fault) => return writer.answer(fault).map(Err),
            };
        match writer.step.kept_end(&key, &late, Hlc::from_millis(writer.now_ms)) {
            Ok(end) => writer.step.reversals.extend(end),
            Err(fault) => return writer.answer(fault).map(Err),
        }
        if let Some(conflict) = verdict.conflict {
            writer.step.report(conflict, verdict.wins);
        }
        if !verdict.wins {
            continue;
        }
        match writer.step.ended_part(&key, &late) {
            Ok(rows) => writer.step.reversals.extend(rows),
            Err(fault) => return writer.answer(fault).map(Err),
        }
        let mut packed = marker::pack(&late);
        planted_bug!(writer.step.state.config, EmptyMarkers, packed = Body::Tombstone);
        match writer.write_record(marker::key(&key, late.stamp), StampWindow::ANY, |_| packed)? {
            Ok(stamp) => writer.step.state.markers.raise(stamp.node, stamp.hlc),
            Err(error) => return Ok(Err(error)),
        }
        writer.step.registers.merge(&mut writer.step.state.meta, &key, late)?;
        writer.step.reversals.extend(reversals);
    }
    Ok(Ok(()))
}
