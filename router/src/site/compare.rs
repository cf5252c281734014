//! The comparison of a copy with its centre. It needs no history, no tombstone and no state there.
//!
//! The site sends digests of 1,024 entries, then of 32 where those differ, and then the hashes of single entries. The copy does
//! not change meanwhile: all differences go into a stage.

use std::collections::VecDeque;

use duet_proto::{
    EpochId, Error, KeyRange,
    portion::Portion,
    sites::{Probe, Span, Verdict},
};
use duet_store::StoreError;
use duet_typed::{Stored, copy};

use super::stage::Stage;
use crate::cluster::{Cluster, engines};

/// The number of spans into which the next level divides one.
const FAN_OUT: Portion = Portion::new("spans of a digest", 32, 2);
/// The spans in one request, and the entries that they cover.
const SPANS: Portion = Portion::new("compared spans", 1024, 1);
const ENTRIES: usize = 32 << 10;

/// The places that may still differ, each with the number of entries in its next spans.
#[derive(Default)]
pub(super) struct Comparison {
    open: VecDeque<(KeyRange, usize)>,
    asked: Vec<(KeyRange, usize)>,
}

impl Comparison {
    pub(super) fn of(ranges: &[KeyRange]) -> Comparison {
        let size = copy::DIGESTED.min(FAN_OUT.get().pow(2));
        Comparison { open: copy::places_of(ranges).map(|places| (places, size)).collect(), asked: Vec::new() }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.open.is_empty()
    }

    /// Returns the spans for the next request.
    pub(super) async fn ask(&mut self, cluster: &Cluster, id: EpochId) -> Result<Vec<Span>, Error> {
        if self.is_complete() {
            return Ok(Vec::new());
        }
        let mut open = std::mem::take(&mut self.open);
        let fan_out = FAN_OUT.get();
        let most = SPANS.get();
        let described = engines::off_thread(cluster, move |strong| {
            let rows = Stored::new(&**strong.store(), id.namespace);
            let mut spans = Vec::new();
            let mut entries = 0;
            while spans.len() < most
                && entries < ENTRIES
                && let Some((places, size)) = open.pop_front()
            {
                let room = if size == 1 { fan_out } else { (most - spans.len()).min(ENTRIES.div_ceil(size)) };
                let (more, rest) = copy::describe(&rows, &places, size, room)?;
                rest.into_iter().for_each(|rest| open.push_front((rest, size)));
                entries += more.iter().map(covered).sum::<usize>();
                spans.extend(more.into_iter().map(|span| (span, size)));
            }
            Ok((spans, open))
        });
        let (spans, open) = described.await?;
        self.open = open;
        self.asked = spans.iter().map(|(span, size)| (span.places.clone(), *size)).collect();
        Ok(spans.into_iter().map(|(span, _)| span).collect())
    }

    /// Takes the verdicts for the first spans of the last request.
    pub(super) fn note(&mut self, verdicts: Vec<Verdict>, stage: &mut Stage<'_>) -> Result<(), StoreError> {
        let mut verdicts = verdicts.into_iter();
        for (places, size) in std::mem::take(&mut self.asked) {
            match verdicts.next() {
                None => self.open.push_back((places, size)),
                Some(Verdict::Same) => {}
                Some(Verdict::Differs) => self.open.push_back((places, size.div_ceil(FAN_OUT.get()))),
                Some(Verdict::Patch { new, unknown, rest }) => {
                    let compared = KeyRange { start: places.start.clone(), end: rest.clone().or(places.end.clone()) };
                    stage.remove_some(&compared, &unknown)?;
                    new.into_iter().try_for_each(|entry| stage.put(entry))?;
                    self.open.extend(rest.and_then(|rest| places.starting_at(rest)).map(|rest| (rest, size)));
                }
            }
        }
        Ok(())
    }
}

fn covered(span: &Span) -> usize {
    match &span.probe {
        Probe::Digest(count, _) => *count as usize,
        Probe::Hashes(hashes) => hashes.len(),
    }
}
