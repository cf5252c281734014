//! Scrub: reads all records of a replica outside the driver, and compares them with the replica's
//! summary.

use std::sync::Arc;

use bytes::Bytes;
use duet_proto::{EpochId, Record, Summary, next_key, portion::Portion};
use duet_store::{Family, Snapshot, StoreError, layout};

use crate::rows::Meta;

/// The number of records after which other tasks get their turn.
const PAGE: Portion = Portion::new("scrubbed rows", 512, 2);

/// Returns whether the replica's digest and counts match its records. Calls `damaged` with the key
/// of each unreadable record. If there is one, the result is `true`, because its replacement
/// corrects the summary.
pub(crate) async fn scrub(
    view: Arc<dyn Snapshot>,
    id: EpochId,
    mut damaged: impl FnMut(Bytes),
) -> Result<bool, StoreError> {
    let Some(meta) = Meta::read(&*view, id.namespace, id.epoch)? else { return Ok(true) };
    let mut found = Summary::EMPTY;
    let mut unreadable = false;
    let (mut from, to) = layout::prefix_range(layout::namespace_prefix(id.namespace));
    loop {
        let mut read = 0;
        for row in view.scan(Family::Data, &from, Some(&to))?.take(PAGE.get()) {
            let (place, value) = row?;
            let (_, key) = layout::split_data_key(&place)?;
            match Record::decode(&key, value) {
                Ok(record) => found.replace(&key, None, Some(&record)),
                Err(_) => {
                    unreadable = true;
                    damaged(key);
                }
            }
            from = next_key(&place);
            read += 1;
        }
        if read < PAGE.get() {
            // The summary is corrected when a damaged record is replaced.
            return Ok(unreadable || found == meta.summary);
        }
        tokio::task::yield_now().await;
    }
}
