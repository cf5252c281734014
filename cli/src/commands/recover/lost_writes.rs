//! From the rows of a lost disk to the writes of users.
//!
//! A row is no value. A counter has a sum for each writer, a strong write folds these rows into one, and an addition with an id
//! may have run again elsewhere. So the rows of an element are judged together, and an amount that is not certain is not named.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use duet_command::output::moment;
use duet_proto::{
    Element, NamespaceName, Record,
    receipt::{self, Receipt, Reversal},
    row::{self, Count, Part, Row, Slot},
    snapshot::Coverage,
};
use duet_report::text::{Text, escape};
use serde::Serialize;

/// The value of additions whose amount cannot be told any more.
const UNKNOWN_AMOUNT: &str = "+?";

#[derive(Clone, Serialize)]
pub(super) struct LostWrite<'a> {
    namespace: &'a NamespaceName,
    key: Text,
    #[serde(rename = "type")]
    kind: String,
    element: Option<Text>,
    /// `None` for a delete. Additions to an eventual counter have a sign.
    value: Option<Text>,
    /// The id of an addition.
    id: Option<Text>,
    deadline_ms: Option<u64>,
    version: Option<String>,
    /// Whether the cluster has written the key after the recovery.
    written_since: bool,
}

/// The comparison of one namespace. It gets the rows of both sides in the order of their keys, so receipts come before sums.
pub(super) struct LostWrites<'a> {
    namespace: &'a NamespaceName,
    /// The writes that the lost disk had.
    on_disk: &'a Coverage,
    /// The writes that the survivors had.
    recovered: &'a Coverage,
    /// The additions with an id that the survivors lacked.
    additions: BTreeMap<Element, Vec<(Bytes, Reversal)>>,
    /// Those among them that the cluster has not run since.
    missing_ids: BTreeSet<(Element, Bytes)>,
    /// The last addition with an id that the cluster has.
    last_known_id: Option<(Element, Bytes)>,
    /// The element whose rows are arriving.
    open: Option<OpenElement>,
}

struct OpenElement {
    element: Element,
    /// Its lost rows, each as the disk and as the cluster has it.
    rows: Vec<(Part, Option<Record>, Option<Record>)>,
    written_since: bool,
}

impl<'a> LostWrites<'a> {
    pub(super) fn new(namespace: &'a NamespaceName, on_disk: &'a Coverage, recovered: &'a Coverage) -> Self {
        let additions = BTreeMap::new();
        LostWrites {
            namespace,
            on_disk,
            recovered,
            additions,
            missing_ids: BTreeSet::new(),
            last_known_id: None,
            open: None,
        }
    }

    /// Takes the next row. Returns the writes that are complete with it.
    pub(super) fn add(
        &mut self,
        key: &Bytes,
        on_disk: Option<&Record>,
        present: Option<&Record>,
    ) -> Vec<LostWrite<'a>> {
        let is_lost = self.is_lost(on_disk, present);
        let written_since = present.is_some_and(|present| !self.recovered.includes(present.stamp));
        // Receipts and markers are no data of users.
        if row::owner(key).is_empty() {
            self.note_receipt(key, on_disk.or(present), is_lost && on_disk.is_some());
            return Vec::new();
        }

        let row = Row::parse(key);
        let continues =
            matches!((&row, &self.open), (Some(Row::Part(element, _)), Some(open)) if *element == open.element);
        let mut writes = if continues { Vec::new() } else { self.end_element() };
        match row {
            Some(Row::Part(element, part)) => {
                let open = self.open.get_or_insert(OpenElement { element, rows: Vec::new(), written_since });
                open.written_since |= written_since;
                if is_lost && !matches!(part.slot, Slot::Reversal | Slot::Ended) {
                    open.rows.push((part, on_disk.cloned(), present.cloned()));
                }
            }
            _ if !is_lost => {}
            Some(Row::Life(key)) => {
                let value = on_disk.and_then(Record::live).map(|_| Text::default());
                writes.push(LostWrite { value, ..self.write(&key, "ttl", on_disk, written_since) });
            }
            None => writes.push(self.write(key, "value", on_disk, written_since)),
        }
        writes
    }

    /// Returns the writes of the open element, in the order in which they can be repeated.
    pub(super) fn end_element(&mut self) -> Vec<LostWrite<'a>> {
        let Some(open) = self.open.take() else { return Vec::new() };
        let live = |slot| {
            let of_slot = open.rows.iter().filter(move |(part, ..)| part.slot == slot);
            of_slot.filter_map(|(part, on_disk, present)| {
                Some((*part, on_disk.as_ref().filter(|record| record.live().is_some())?, present.as_ref()))
            })
        };
        let removal = open.rows.iter().find(|(part, on_disk, _)| {
            // A note of a removed sum is live, and its own removal is only a sweep.
            on_disk.as_ref().and_then(Record::live).is_some() == (part.slot == Slot::Removed)
        });

        // A new value removes the earlier rows, which is no delete.
        let mut writes = Vec::new();
        if let Some((_, record, _)) = live(Slot::Value).max_by_key(|(_, record, _)| record.stamp) {
            writes.push(self.element_write(&open, Some(record)));
        } else if let Some((_, record, _)) = removal {
            writes.push(LostWrite { value: None, ..self.element_write(&open, record.as_ref()) });
        }

        let with_ids = self.additions.remove(&open.element).unwrap_or_default();
        for (part, record, present) in live(Slot::Sum) {
            let Some(count) = Count::of(record) else { continue };
            let write = self.element_write(&open, Some(record));
            let addition = |amount: String, id| LostWrite { value: Some(Text(amount.into())), id, ..write.clone() };
            let is_partly_removed = live(Slot::Removed).any(|(other, note, _)| {
                other.writer == part.writer && Count::of(note).is_some_and(|note| note.stamp >= count.stamp)
            });
            let mut rest = self.lost_amount(count, present).filter(|_| !is_partly_removed);

            for (id, run) in with_ids.iter().filter(|(_, run)| run.writer == part.writer && run.stamp >= count.stamp)
            {
                rest = rest.map(|rest| rest.saturating_sub(run.amount.into()));
                if self.missing_ids.remove(&(open.element.clone(), id.clone())) {
                    writes.push(addition(format!("{:+}", run.amount), Some(Text(id.clone()))));
                }
            }
            match rest {
                Some(0) => {}
                Some(rest) => writes.push(addition(format!("{rest:+}"), None)),
                None => writes.push(addition(UNKNOWN_AMOUNT.into(), None)),
            }
        }
        writes
    }

    /// Returns the part of a writer's sum that the survivors lacked, if the cluster still shows which part they had.
    fn lost_amount(&self, on_disk: Count, present: Option<&Record>) -> Option<i128> {
        match present.and_then(Count::of) {
            Some(kept) if kept.stamp == on_disk.stamp => Some(on_disk.sum.saturating_sub(kept.sum)),
            _ => (!self.recovered.includes(on_disk.stamp)).then_some(on_disk.sum),
        }
    }

    fn is_lost(&self, on_disk: Option<&Record>, present: Option<&Record>) -> bool {
        match on_disk {
            Some(record) => !self.recovered.includes(record.stamp) && present.and_then(content) != content(record),
            // The disk has had this value, and has no trace of it any more.
            None => present.is_some_and(|record| {
                record.live().is_some()
                    && self.recovered.includes(record.stamp)
                    && self.on_disk.includes(record.stamp)
            }),
        }
    }

    /// Notes a run of an addition with an id. The runs of one addition follow each other.
    fn note_receipt(&mut self, key: &Bytes, record: Option<&Record>, is_lost: bool) {
        let Some((id, Receipt { element, reversal })) = receipt::id(key).zip(record.and_then(Receipt::of)) else {
            return;
        };
        let addition = (element.clone(), id.clone());
        if !is_lost {
            self.missing_ids.remove(&addition);
            self.last_known_id = Some(addition);
            return;
        }
        self.additions.entry(element).or_default().push((id, reversal));
        if self.last_known_id.as_ref() != Some(&addition) {
            self.missing_ids.insert(addition);
        }
    }

    fn element_write(&self, open: &OpenElement, record: Option<&Record>) -> LostWrite<'a> {
        let Element { key, kind, name } = &open.element;
        let element = (!name.is_empty()).then(|| Text(name.clone()));
        LostWrite { element, ..self.write(key, kind.name(), record, open.written_since) }
    }

    fn write(&self, key: &Bytes, kind: &str, record: Option<&Record>, written_since: bool) -> LostWrite<'a> {
        LostWrite {
            namespace: self.namespace,
            key: Text(key.clone()),
            kind: kind.into(),
            element: None,
            value: record.and_then(Record::live).cloned().map(Text),
            id: None,
            deadline_ms: record.and_then(Record::deadline),
            version: record.map(|record| record.stamp.to_string()),
            written_since,
        }
    }
}

fn content(record: &Record) -> Option<(&Bytes, Option<u64>)> {
    Some((record.live()?, record.deadline()))
}

impl LostWrite<'_> {
    pub(super) fn render(&self) -> String {
        let change = if self.value.is_some() { "put" } else { "del" };
        let change = if self.kind == "value" { change.into() } else { format!("{change} {}", self.kind) };
        let mut cells = vec![self.namespace.to_string(), change, escape(&self.key.0)];
        cells.extend(self.element.iter().chain(&self.value).map(|text| escape(&text.0)));
        cells.extend(self.id.as_ref().map(|id| format!("(id {})", escape(&id.0))));
        cells.extend(self.deadline_ms.map(|ms| format!("(until {})", moment(ms))));
        cells.extend(self.written_since.then(|| "(written again since)".to_owned()));
        cells.join("\t")
    }
}

#[cfg(test)]
mod tests {
    use duet_proto::{Epoch, Hlc, NodeId, Stamp, row::Writer};

    use super::*;

    type Stored = (Bytes, Record);

    fn at(time: u64) -> Stamp {
        Stamp { epoch: Epoch(1), hlc: Hlc(time), node: NodeId(1) }
    }

    fn writer(node: u32) -> Writer {
        Writer { node: NodeId(node), epoch: Epoch(0) }
    }

    fn sum(node: u32, times: [u64; 2], sum: i128) -> Stored {
        let key = row::part_key(&Element::counter("n"), Part { writer: writer(node), slot: Slot::Sum });
        (key, Record { stamp: at(times[1]), body: Count { stamp: at(times[0]), sum }.body() })
    }

    fn total(time: u64, number: &'static str) -> Stored {
        let key = row::part_key(&Element::counter("n"), Part { writer: writer(0), slot: Slot::Value });
        (key, Record::value(at(time), Bytes::from(number)))
    }

    fn run(node: u32, time: u64, id: &str, amount: i64) -> Stored {
        let reversal = Reversal { writer: writer(node), stamp: at(time), amount };
        let receipt = Receipt { element: Element::counter("n"), reversal };
        (
            receipt::key(&receipt.element, id.as_bytes(), writer(node)),
            Record { stamp: at(time), body: receipt.body(9) },
        )
    }

    /// Returns the lines for the counter. The survivors had the writes up to time 10, and the disk those up to 20.
    fn compare(on_disk: &[Stored], present: &[Stored]) -> Vec<String> {
        let [on_disk, present] = [on_disk, present].map(|rows| BTreeMap::from_iter(rows.to_vec()));
        let [recovered, saved] = [10, 20].map(|time| Coverage { last: at(time), frontiers: Vec::new() });
        let name = "e".parse().unwrap();
        let mut lost = LostWrites::new(&name, &saved, &recovered);
        let mut writes = Vec::new();
        for key in BTreeSet::from_iter(on_disk.keys().chain(present.keys())) {
            writes.extend(lost.add(key, on_disk.get(key), present.get(key)));
        }
        writes.extend(lost.end_element());
        writes.iter().map(|write| write.render().replace("e\tput counter\tn\t", "")).collect()
    }

    #[test]
    fn an_amount_is_named_only_if_it_is_certain() {
        assert_eq!(compare(&[sum(2, [1, 15], 1005)], &[sum(2, [1, 1], 1000)]), ["+5"]);
        assert_eq!(compare(&[sum(2, [1, 15], 1005)], &[total(30, "1001")]), ["+?\t(written again since)"]);
        assert_eq!(compare(&[sum(2, [12, 15], 5)], &[total(30, "1001")]), ["+5\t(written again since)"]);
    }

    #[test]
    fn an_addition_that_was_retried_is_not_listed() {
        let on_disk = [sum(2, [11, 15], 111), run(2, 12, "retried", 100), run(2, 13, "lost", 10)];
        for survivor in [1, 3] {
            assert_eq!(compare(&on_disk, &[run(survivor, 30, "retried", 100)]), ["+10\t(id lost)", "+1"]);
        }
    }

    #[test]
    fn folded_rows_are_no_delete() {
        assert_eq!(compare(&[total(15, "8")], &[sum(2, [1, 1], 7)]), ["8"]);
        assert_eq!(compare(&[], &[sum(1, [1, 1], 7), sum(2, [1, 1], 7)]), ["e\tdel counter\tn"]);
    }
}
