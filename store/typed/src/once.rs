//! Additions with an id: receipts, and the reversal of an addition that two writers have run.
//!
//! ```text
//!   node 1   sum 5, receipt(order-7) ──┐
//!                                      ├─► both receipts meet ─► reversal(node 1, 5) ─► 5 + 5 − 5
//!   node 2   sum 5, receipt(order-7) ──┘
//! ```
//!
//! Receipts lie apart from the rows of their element, so a read costs the same with any number of them.

use bytes::Bytes;
use duet_proto::{
    Body, Element, Error, Hlc, Item, Record, Stamp, frame,
    readable::quoted,
    receipt::{self, Receipt, Reversal},
    row::Writer,
};

use crate::{Editor, Fault, Planted, Rows, get, parts::Parts};

/// Returns the rows that a member must write when it merges a record: if that is a receipt, the reversals of all runs of
/// its addition but the last. The last run is the one whose answer the caller has.
///
/// # Errors
///
/// If the rows cannot be read.
pub fn reversals(rows: &dyn Rows, key: &Bytes, merged: &Record) -> Result<Vec<(Bytes, Body)>, Fault> {
    let Some(new) = receipt::is_receipt(key).then(|| Receipt::of(merged)).flatten() else { return Ok(Vec::new()) };
    let mut runs = receipts(rows, key)?;
    runs.retain(|(other, ..)| other != key);
    runs.push((key.clone(), merged.stamp, new));
    runs.sort_by_key(|(_, stamp, _)| *stamp);
    runs.pop();
    let mut missing = Vec::new();
    for (key, _, receipt) in runs {
        let row = receipt.reversal_key(&key);
        if rows.get(&row)?.is_none_or(|record| record.live().is_none()) {
            missing.push((row, Body::Value(frame::encode(&receipt.reversal))));
        }
    }
    Ok(missing)
}

/// Returns the receipts of all writers for the same addition as one key, with their keys and versions.
fn receipts(rows: &dyn Rows, key: &Bytes) -> Result<Vec<(Bytes, Stamp, Receipt)>, Fault> {
    let read = |(key, record): (Bytes, Record)| Some((key, record.stamp, Receipt::of(&record)?));
    rows.range(&receipt::siblings(key))?.filter_map(|row| row.map(read).transpose()).collect()
}

/// Returns the version of the latest receipt for an id, and its amount.
///
/// # Errors
/// If a row cannot be read.
pub fn last_run(rows: &dyn Rows, element: &Element, id: &[u8]) -> Result<Option<(Stamp, i64)>, Fault> {
    let runs = receipts(rows, &receipt::key(element, id, Writer::default()))?;
    Ok(runs.into_iter().map(|(_, stamp, receipt)| (stamp, receipt.reversal.amount)).max())
}

/// Checks that an addition with a known id has the amount of the first one.
///
/// # Errors
/// [`Error::InvalidRequest`].
pub fn check_retry(id: &[u8], first: i64, amount: i64) -> Result<(), Fault> {
    if first == amount {
        return Ok(());
    }
    let why =
        format!("the id {} was used to add {first}, not {amount}; give each addition an id of its own", quoted(id));
    Err(Error::InvalidRequest { why }.into())
}

impl Editor<'_> {
    /// Adds an amount unless the id is known, and returns the present number.
    pub(crate) fn add_once(
        &mut self,
        element: &Element,
        amount: i64,
        id: &[u8],
        keep_ms: u64,
    ) -> Result<Item, Fault> {
        let writer = self.cx.writer();
        let stamp = self.cx.stamp;
        let key = receipt::key(element, id, writer);
        let known = last_run(self.rows, element, id)?;
        let Some((version, first)) = known.filter(|_| !self.cx.has_planted(Planted::IgnoresReceipts)) else {
            let sum = self.add(element, amount)?;
            // The receipt goes last, so a member whose frontier covers it has the sum.
            let receipt = Receipt { element: element.clone(), reversal: Reversal { writer, stamp, amount } };
            self.write(key, receipt.body(stamp.hlc.millis().saturating_add(keep_ms)));
            return Ok(sum);
        };
        check_retry(id, first, amount)?;
        self.repeated = Some(version);
        Ok(get(self.rows, element)?.unwrap_or_else(|| Item::new(element.clone(), "0".into(), version, None)))
    }

    /// Removes a receipt whose time is over, and its reversal if that has lost its sum.
    pub(crate) fn remove_receipt(&mut self, key: &Bytes, record: &Record) -> Result<(), Fault> {
        if let Some(receipt) = Receipt::of(record)
            && let row = receipt.reversal_key(key)
            && let Some(reversal) = self.rows.get(&row)?.filter(|reversal| reversal.live().is_some())
            && !Parts::read(self.rows, &receipt.element)?.contains(receipt.reversal, Hlc::ZERO)
        {
            self.remove_row(row, &reversal);
        }
        self.remove_row(key.clone(), record);
        Ok(())
    }
}
