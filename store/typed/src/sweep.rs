//! Sweeping: the removal of rows that no reader needs. Four kinds of rows [call for it](duet_proto::Record::litter):
//!
//! | row | rows to sweep | then |
//! | --- | --- | --- |
//! | a lifetime that has ended | those from before the end | it goes, unless it has another deadline |
//! | a lifetime with the note of a removal | none | it goes, unless an element is left |
//! | the note of a removed or ended sum | the sum, if the note covers all of it | it goes, unless the writer has added since |
//! | a receipt whose time is over | none | it goes |
//!
//! An exact epoch does both at once. In an eventual epoch, the members must agree before each of the two steps.

use bytes::Bytes;
use duet_proto::{
    Body, Hlc, KeyRange, Record,
    receipt::is_receipt,
    row::{self, Count, Life, Part, Row, Slot},
};

use crate::{
    Editor, Fault,
    parts::{Group, Groups, LivePart, Parts, life, life_of, life_record},
};

impl Editor<'_> {
    /// Sweeps for a row in an exact epoch. `budget` is the number of elements that may still be looked at. The row no
    /// longer calls for a sweep afterwards, unless the budget is used up.
    ///
    /// # Errors
    /// If the rows cannot be read.
    pub fn sweep_exactly(&mut self, row: &Bytes, budget: &mut usize) -> Result<(), Fault> {
        *budget = budget.saturating_sub(1);
        match Row::parse(row) {
            Some(Row::Life(key)) => {
                let record = life_record(self.rows, &key)?;
                let life = life_of(record.as_ref());
                let life = match self.sweep_ended(&key, life.cut, life.swept.clone(), budget)? {
                    Some(swept) => Life { swept, ..life },
                    None if self.is_obsolete(&key, &life)? => Life::default(),
                    None => Life { deadline_ms: life.deadline_ms, ..Life::default() },
                };
                self.set_life(&key, record.as_ref(), &life);
            }
            Some(Row::Part(element, _)) => {
                let parts = Parts::read(self.rows, &element)?;
                self.remove(&parts, |_| true);
                if let Some((stamp, value)) = parts.fold(life(self.rows, &element.key)?.cut) {
                    let record = Record { stamp, body: Body::Value(value) };
                    self.changes.push((row::part_key(&element, self.own_value()), Some(record)));
                }
            }
            None => self.changes.push((row.clone(), None)),
        }
        Ok(())
    }

    /// Sweeps for a row in an eventual epoch, from a position on, if the row still has this `time`. Returns the position
    /// at which the budget was used up.
    ///
    /// Every member must have had the row, and this replica must have all that they wrote before. Otherwise one of them
    /// may have prolonged the value.
    ///
    /// # Errors
    /// If the rows cannot be read.
    pub fn sweep(&mut self, row: &Bytes, time: Hlc, from: Bytes, budget: &mut usize) -> Result<Option<Bytes>, Fault> {
        *budget = budget.saturating_sub(1);
        match self.litter(row, time)? {
            Some((Row::Life(key), record)) => {
                return self.sweep_ended(&key, life_of(Some(&record)).cut, from, budget);
            }
            Some((Row::Part(element, part), _)) => {
                let parts = Parts::read(self.rows, &element)?;
                let sum = parts.find(part.writer, Slot::Sum).filter(|_| parts.sum(part.writer, Hlc::ZERO).is_none());
                sum.inspect(|sum| self.remove_row(sum.key.clone(), &sum.record));
            }
            None => {}
        }
        Ok(None)
    }

    /// Removes a row after its [sweep](Editor::sweep), if it still has this `time` and is no longer needed.
    ///
    /// Every member must have all that this replica had after the sweep. Otherwise one of them would show the swept rows
    /// again.
    ///
    /// # Errors
    /// If the rows cannot be read.
    pub fn finish(&mut self, row: &Bytes, time: Hlc, budget: &mut usize) -> Result<(), Fault> {
        *budget = budget.saturating_sub(1);
        if is_receipt(row) {
            self.sweeps = true;
            let ended = self.rows.get(row)?.filter(|record| record.litter(row) == Some(time));
            return ended.map_or(Ok(()), |record| self.remove_receipt(row, &record));
        }
        let Some((parsed, record)) = self.litter(row, time)? else { return Ok(()) };
        let needed = match parsed {
            Row::Life(key) => !self.is_obsolete(&key, &life_of(Some(&record)))?,
            Row::Part(element, part) => {
                let parts = Parts::read(self.rows, &element)?;
                let sum = parts.find(part.writer, Slot::Sum).and_then(|sum| Count::of(&sum.record));
                sum.zip(Count::of(&record)).is_some_and(|(sum, removed)| sum.stamp <= removed.stamp)
            }
        };
        if !needed {
            self.remove_row(row.clone(), &record);
        }
        Ok(())
    }

    /// Returns whether a lifetime can end no element any more.
    fn is_obsolete(&self, key: &[u8], life: &Life) -> Result<bool, Fault> {
        Ok(life.deadline_ms.is_none() || life.removed.is_some() && self.is_empty(key, life.cut)?)
    }

    /// Returns a row if it calls for a sweep with this time.
    fn litter(&mut self, row: &Bytes, time: Hlc) -> Result<Option<(Row, Record)>, Fault> {
        self.sweeps = true;
        Ok(Row::parse(row).zip(self.rows.get(row)?.filter(|record| record.litter(row) == Some(time))))
    }

    /// Removes the rows of a value from before `cut`. Returns the position at which the budget was used up.
    fn sweep_ended(
        &mut self,
        key: &Bytes,
        cut: Hlc,
        from: Bytes,
        budget: &mut usize,
    ) -> Result<Option<Bytes>, Fault> {
        if cut == Hlc::ZERO {
            return Ok(None);
        }
        let KeyRange { start, end } = row::rows_of(&KeyRange::key(key.clone()));
        let mut groups = Groups::new(self.rows, &KeyRange { start: start.max(from), end })?;
        let mut first = true;
        while let Some(group) = groups.next_live()? {
            let Group::Element(parts) = group else { continue };
            // One element is always swept, so that the sweep progresses.
            if !std::mem::take(&mut first) && *budget == 0 {
                return Ok(Some(parts.prefix));
            }
            *budget = budget.saturating_sub(1);
            // The writers of these sums have all seen the end, so none of them needs a note.
            let has_ended = |writer| parts.find(writer, Slot::Sum).is_some_and(|sum| sum.has_ended(cut));
            for live in &parts.live {
                if live.has_ended(cut)
                    || live.part.slot.is_note() && has_ended(live.part.writer)
                    || parts.reversed_sum(live).is_some_and(|sum| sum.has_ended(cut))
                {
                    self.remove_row(live.key.clone(), &live.record);
                } else if live.part.slot == Slot::Ended {
                    self.make_final(&parts, live, cut);
                }
            }
        }
        Ok(None)
    }

    /// Turns the note of an ended sum into that of a removed one, which needs no lifetime. No member can prolong the value any more.
    fn make_final(&mut self, parts: &Parts, note: &LivePart, cut: Hlc) {
        let writer = note.part.writer;
        if let Some(gone) = parts.gone(writer, cut).filter(|gone| parts.removed(writer) != Some(*gone)) {
            self.write(row::part_key(&parts.element, Part { writer, slot: Slot::Removed }), gone.body());
        }
        self.remove_row(note.key.clone(), &note.record);
    }
}
