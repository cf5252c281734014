//! Writes: from an action to the changes of rows.

use bytes::Bytes;
use duet_proto::{
    ActionResult, Body, Element, Epoch, Error, Hlc, Item, KeyRange, Kind, Mode, NodeId, Record, Rules, Stamp,
    TypedAction, limits, number,
    portion::Portion,
    readable::quoted,
    row::{self, Count, Life, Part, Slot, Writer},
};

use crate::{
    Fault, Planted, Rows,
    parts::{Group, Groups, LivePart, Parts, life_of, life_record},
    read::{self, has_other_element, is_plain, kind_among},
};

/// If no other writes can arrive, a value with more rows than this is hidden at once, and swept later.
const FEW_ROWS: Portion = Portion::new("rows of a small value", 16, 1);

/// The new records of rows, in the order in which they must be written. `None` deletes a row without a tombstone.
pub type Changes = Vec<(Bytes, Option<Record>)>;

/// The circumstances of a write.
#[derive(Clone, Copy, Debug)]
pub struct Context {
    /// The stamp of the write. In an eventual epoch, each row gets this one or a later one.
    pub stamp: Stamp,
    /// The mode of the epoch.
    pub mode: Mode,
    /// Whether some member may have late writes of an earlier epoch.
    pub owed: bool,
    /// The rules that apply.
    pub rules: Rules,
    /// A bug. It has an effect only in development builds.
    pub planted: Option<Planted>,
}

impl Context {
    /// Returns the circumstances of a command in a strong epoch.
    #[must_use]
    pub fn strong(stamp: Stamp, owed: bool, rules: Rules) -> Context {
        Context { stamp, mode: Mode::Strong, owed, rules, planted: None }
    }

    /// Returns whether the write sees all writes that will ever be ordered before it. It then replaces the rows of its
    /// element by a single one.
    pub(crate) fn is_exact(&self) -> bool {
        self.mode == Mode::Strong && !self.owed
    }

    /// Returns whether a removal must leave a record that [supersedes](crate::judge_late) late rows.
    fn marks_removals(&self) -> bool {
        self.owed && self.rules.deletes_are_final()
    }

    pub(crate) fn writer(&self) -> Writer {
        let apart = self.owed && !self.has_planted(Planted::ContinuesOwedRow);
        Writer {
            node: if self.mode == Mode::Strong { NodeId(0) } else { self.stamp.node },
            epoch: if apart { self.stamp.epoch } else { Epoch(0) },
        }
    }
}

/// The result of a delete.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Deleted {
    /// The number of values that are gone.
    pub keys: usize,
    /// The position of the first row that is left, if there is one.
    pub rest: Option<Bytes>,
}

/// One write. It does not read its own changes: the caller must apply them before the next write.
pub struct Editor<'a> {
    pub(crate) rows: &'a dyn Rows,
    pub(crate) cx: Context,
    pub(crate) changes: Changes,
    /// Whether the changes only remove rows that readers no longer see.
    pub(crate) sweeps: bool,
    /// The latest cut of the values that get rows.
    cut: Hlc,
    pub(crate) repeated: Option<Stamp>,
}

impl<'a> Editor<'a> {
    /// Begins a write.
    #[must_use]
    pub fn new(rows: &'a dyn Rows, cx: Context) -> Editor<'a> {
        Editor { rows, cx, changes: Changes::new(), sweeps: false, cut: Hlc::ZERO, repeated: None }
    }

    /// Returns the version of a receipt if the write has repeated its addition. The answer then vouches for that version.
    #[must_use]
    pub fn repeated(&self) -> Option<Stamp> {
        self.repeated
    }

    /// Returns a later time with which the write must run again, if a cut would hide its rows. Such a cut comes from an
    /// earlier epoch, or from a member whose clock is ahead.
    #[must_use]
    pub fn needed_time(&self) -> Option<Hlc> {
        (self.cut > self.cx.stamp.hlc).then_some(self.cut)
    }

    /// Returns the changes. After an error, they must not be applied.
    #[must_use]
    pub fn into_changes(self) -> Changes {
        self.changes
    }

    /// Runs an action.
    ///
    /// # Errors
    /// [`Fault`].
    pub fn run(&mut self, action: &TypedAction) -> Result<ActionResult, Fault> {
        match action {
            TypedAction::Get(_) | TypedAction::List { .. } | TypedAction::Receipt(..) => {
                read::read_at(self.rows, action, self.cx.rules)
            }
            TypedAction::Add(element, amount) => Ok(read::result([self.add(element, *amount)?], false)),
            TypedAction::AddOnce { element, amount, id, keep_ms } => {
                Ok(read::result([self.add_once(element, *amount, id, *keep_ms)?], false))
            }
            TypedAction::Put(element, value) => self.put(element, value.clone()).map(|()| ActionResult::Put),
            TypedAction::Restore(element, value) => {
                self.life_for_addition(&element.key)?;
                self.replace(&Parts::read(self.rows, element)?, value.clone());
                Ok(ActionResult::Put)
            }
            TypedAction::Remove(element) => {
                Ok(ActionResult::Deleted { keys: self.remove_element(element)?.into(), more: false })
            }
            TypedAction::Clear { key } => {
                let Deleted { keys, rest } = self.delete(&KeyRange::key(key.clone()), 1, Bytes::new())?;
                Ok(ActionResult::Deleted { keys: keys as u32, more: rest.is_some() })
            }
            TypedAction::Expire { key, after_ms, renew } => {
                self.expire(key, *after_ms, *renew).map(|()| ActionResult::Put)
            }
        }
    }

    /// Deletes up to `most` values of a range, and about [`limits::DELETED_KEYS`] rows at most. It skips the rows before
    /// the position `from`.
    ///
    /// # Errors
    /// If the rows cannot be read.
    pub fn delete(&mut self, range: &KeyRange, most: usize, from: Bytes) -> Result<Deleted, Fault> {
        let KeyRange { start, end } = row::rows_of(range);
        let mut groups = Groups::new(self.rows, &KeyRange { start: start.max(from), end: end.clone() })?;
        let mut keys = 0;
        let mut next = groups.next_live()?;
        while let Some(first) = &next {
            if keys == most || self.changes.len() >= limits::DELETED_KEYS {
                break;
            }
            let key = first.key().clone();
            let life = life_record(self.rows, &key)?;
            let cut = life_of(life.as_ref()).at(self.cx.stamp.hlc).cut;
            let earlier = self.changes.len();
            let mut existed = false;
            let is_large = |editor: &Editor<'_>| match editor.cx.is_exact() {
                true => editor.changes.len() - earlier > FEW_ROWS.get(),
                false => editor.changes.len() >= limits::DELETED_KEYS,
            };
            while let Some(group) = next.take_if(|group| group.key() == &key && !is_large(self)) {
                if let Group::Element(parts) = group {
                    existed |= parts.fold(cut).is_some();
                    self.remove(&parts, |_| true);
                }
                next = groups.next_live()?;
            }
            if next.as_ref().is_none_or(|group| group.key() != &key) {
                // The lifetime goes last, because it hides the rows that have ended.
                self.detach_life(&key, life.as_ref(), self.changes.len() > earlier)?;
            } else if self.cx.is_exact() {
                existed = existed || kind_among(self.rows, &key, &Kind::ALL, cut, self.cx.rules)?.is_some();
                self.changes.truncate(earlier);
                let rows = self.hide(&key);
                groups = Groups::new(self.rows, &KeyRange { start: rows.end.unwrap_or_default(), end: end.clone() })?;
                next = groups.next_live()?;
            } else {
                break;
            }
            keys += usize::from(existed);
            if range.only_key().is_none() {
                self.mark_deleted(&key)?;
            }
        }
        // The value may exist only in late rows.
        range.only_key().map_or(Ok(()), |key| self.mark_deleted(key))?;
        Ok(Deleted { keys, rest: next.map(|group| group.position()) })
    }

    fn mark_deleted(&mut self, key: &Bytes) -> Result<(), Fault> {
        if self.cx.marks_removals() && row::is_plain(key) && !is_plain(self.rows, key)? {
            self.write(key.clone(), Body::Tombstone);
        }
        Ok(())
    }

    /// Removes an element, and returns whether it existed. The lifetime ends with the last element.
    fn remove_element(&mut self, element: &Element) -> Result<bool, Fault> {
        let record = life_record(self.rows, &element.key)?;
        let life = self.life_from(&element.key, record.as_ref());
        let parts = Parts::read(self.rows, element)?;
        let existed = parts.fold(life.cut).is_some();
        let own = self.own_value();
        self.remove(&parts, |_| true);
        if self.cx.marks_removals() && parts.find(own.writer, own.slot).is_none() {
            self.write(row::part_key(element, own), Body::Tombstone);
        }
        if existed && life.deadline_ms.is_some() && self.cx.rules.ttls_follow_values() {
            let rows = self.rows;
            let is_last = || has_other_element(rows, element, life.cut).map(|other| !other);
            if self.cx.is_exact() && is_last()? {
                self.set_life(&element.key, record.as_ref(), &Life { deadline_ms: None, removed: None, ..life });
            } else if !self.cx.is_exact() && (life.removed.is_none() || is_last()?) {
                // Another member may remove the other elements at the same time.
                record.inspect(|record| self.note_removal(&element.key, record));
            }
        }
        Ok(existed)
    }

    /// Keeps the lifetime of a deleted value from the next one. `has_removed` says that the delete has found rows.
    fn detach_life(&mut self, key: &Bytes, record: Option<&Record>, has_removed: bool) -> Result<(), Fault> {
        let row = row::life_key(key);
        let life = life_of(record);
        let has_unseen = !self.cx.is_exact() && self.cx.rules.deletes_are_final();
        // A row with nothing but a birth is no lifetime.
        let is_birth = has_unseen && record.is_some() && Life { born: None, ..life.clone() } == Life::default();
        match record.filter(|_| !is_birth) {
            None if is_birth && !has_removed => {}
            Some(record) if !has_unseen => self.remove_row(row, record),
            Some(record) if has_removed || life.deadline_ms.is_some() && life.removed.is_none() => {
                self.note_removal(key, record);
            }
            // The next value must win against a setting that has not arrived yet.
            None if has_unseen && self.cx.mode == Mode::Eventual => {
                let version = self.rows.get(&row)?.map_or(Stamp::default(), |seen| seen.rank(&row).0);
                self.write(row, Body::Removal { version, swept: false });
            }
            _ => {}
        }
        Ok(())
    }

    /// Notes a removal in a lifetime. The lifetime stays for additions that the removal has not seen.
    fn note_removal(&mut self, key: &Bytes, seen: &Record) {
        let row = row::life_key(key);
        if self.cx.has_planted(Planted::RemovesLifetime) {
            return self.remove_row(row, seen);
        }
        let life = Life { removed: Some(seen.rank(&row).0), ..life_of(Some(seen)) };
        // A lifetime that has ended still hides rows, until the sweep removes it.
        if life.deadline_ms.is_some() {
            self.write(row, life.body());
        }
    }

    /// Ends a value now, and returns the range of its rows.
    fn hide(&mut self, key: &Bytes) -> KeyRange {
        let rows = row::rows_of(&KeyRange::key(key.clone()));
        // The rows of this transaction have its stamp, so the cut would spare them.
        self.changes.extend(self.rows.written(&rows).into_iter().map(|row| (row, None)));
        self.write(row::life_key(key), Life { cut: self.cx.stamp.hlc, ..Life::default() }.body());
        rows
    }

    pub(crate) fn add(&mut self, element: &Element, amount: i64) -> Result<Item, Fault> {
        let life = self.life_for_addition(&element.key)?;
        let parts = Parts::read_cached(self.rows, element)?;
        let before = match parts.fold(life.cut) {
            Some((_, value)) => number(&value).ok_or_else(|| refused(element, "is not a whole number"))?,
            None => self.check_kind(element, life.cut).map(|()| 0)?,
        };
        let after = before.saturating_add(amount.into());
        if i64::try_from(after).is_err() && after.unsigned_abs() > before.unsigned_abs() {
            return Err(refused(element, &format!("is {before}, and would not fit 64 bits after adding {amount}")));
        }
        let value = Bytes::from(after.to_string());
        if self.cx.is_exact() {
            self.replace(&parts, value.clone());
        } else {
            let writer = self.cx.writer();
            let cut = if self.cx.has_planted(Planted::ContinuesEndedSum) { Hlc::ZERO } else { life.cut };
            let own = parts.sum(writer, cut).map_or(Count { stamp: self.cx.stamp, sum: 0 }, |(own, _)| own);
            // If another member prolongs the value meanwhile, the number must not come back in part.
            self.remove(&parts, |live| live.has_ended(cut));
            let sum = Count { sum: own.sum.saturating_add(amount.into()), ..own };
            self.write(row::part_key(element, Part { writer, slot: Slot::Sum }), sum.body());
        }
        Ok(Item::new(element.clone(), value, self.cx.stamp, life.deadline_ms))
    }

    fn put(&mut self, element: &Element, value: Bytes) -> Result<(), Fault> {
        let life = self.life_for_addition(&element.key)?;
        // The other rows of a member say the same, so they need not be read.
        if element.kind == Kind::Set {
            self.check_kind(element, life.cut)?;
            self.write(row::part_key(element, self.own_value()), Body::Value(value));
            return Ok(());
        }
        let parts = Parts::read(self.rows, element)?;
        if parts.fold(life.cut).is_none() {
            self.check_kind(element, life.cut)?;
        }
        self.replace(&parts, value);
        Ok(())
    }

    fn expire(&mut self, key: &Bytes, after_ms: Option<u64>, renew: bool) -> Result<(), Fault> {
        let record = life_record(self.rows, key)?;
        let life = life_of(record.as_ref()).at(self.cx.stamp.hlc);
        if is_plain(self.rows, key)? && kind_among(self.rows, key, &Kind::ALL, life.cut, self.cx.rules)?.is_none() {
            return Err(Error::wrong_type(key, None).into());
        }
        if !renew && life.deadline_ms.is_some() && (life.removed.is_none() || !self.is_empty(key, life.cut)?) {
            return Ok(());
        }
        let deadline_ms = after_ms.map(|after_ms| self.cx.stamp.hlc.millis().saturating_add(after_ms));
        let born = self.birth(key, &life, deadline_ms.is_some())?;
        self.set_life(
            key,
            record.as_ref(),
            &Life { deadline_ms, removed: None, born, is_provisional: false, ..life },
        );
        Ok(())
    }

    /// Returns the [birth](Life::born) of the setting after `life`. A tombstone is born with its stamp, and needs none.
    fn birth(&self, key: &Bytes, life: &Life, has_deadline: bool) -> Result<Option<Hlc>, Fault> {
        if self.cx.is_exact() || !self.cx.rules.ends_are_kept() {
            return Ok(None);
        }
        if life.deadline_ms.is_some() || life.born.is_some() {
            return Ok(Some(life.born.unwrap_or_default()));
        }
        let row = row::life_key(key);
        let unlimited = if self.cx.mode == Mode::Eventual { self.rows.get(&row)? } else { None };
        let since = unlimited.filter(|record| record.body == Body::Tombstone).map(|record| record.stamp.hlc);
        Ok(since.or((has_deadline || life.cut > Hlc::ZERO).then_some(self.cx.stamp.hlc)))
    }

    /// Replaces the lifetime of a value. A value without an end needs no row.
    pub(crate) fn set_life(&mut self, key: &[u8], old: Option<&Record>, life: &Life) {
        if *life != Life::default() {
            self.write(row::life_key(key), life.body());
        } else if !self.cx.is_exact() && self.cx.rules.deletes_are_final() {
            // It must also win against an earlier lifetime that this replica has not seen.
            self.write(row::life_key(key), Body::Tombstone);
        } else if let Some(old) = old {
            self.remove_row(row::life_key(key), old);
        }
    }

    /// Returns the lifetime that an addition gets. After a delete, it begins a new value, which has none.
    fn life_for_addition(&mut self, key: &Bytes) -> Result<Life, Fault> {
        // Most values have no TTL, and the row cache does not know absent rows.
        let row = row::life_key(key);
        let record =
            if self.rows.keys_of(&row)?.is_some_and(|keys| keys.is_empty()) { None } else { self.rows.get(&row)? };
        // Only an eventual epoch may look at a tombstone.
        let is_deleted = self.cx.mode == Mode::Eventual
            && self.cx.rules.deletes_are_final()
            && matches!(record, Some(Record { body: Body::Removal { swept: false, .. }, .. }));
        let record = record.filter(|record| record.live().is_some());
        let life = self.life_from(key, record.as_ref());
        self.cut = self.cut.max(life.cut);
        if !(is_deleted || life.removed.is_some()) || !self.is_empty(key, life.cut)? {
            return Ok(life);
        }
        let life = Life { deadline_ms: None, removed: None, born: None, ..life };
        self.set_life(key, record.as_ref(), &life);
        Ok(life)
    }

    pub(crate) fn is_empty(&self, key: &[u8], cut: Hlc) -> Result<bool, Fault> {
        Ok(kind_among(self.rows, key, &Kind::ALL, cut, Rules::NEWEST)?.is_none())
    }

    /// Returns the lifetime of a value at the time of this write.
    fn life_from(&mut self, key: &Bytes, record: Option<&Record>) -> Life {
        let Some(record) = record else { return Life::default() };
        let stored = life_of(Some(record));
        let life = stored.clone().at(self.cx.stamp.hlc);
        // The leader has not proposed the end yet. An eventual replica finds it after this write, by its frontier.
        if life != stored && self.cx.mode == Mode::Strong {
            let row = row::life_key(key);
            self.changes.push((row.clone(), Some(record.ended(&row))));
        }
        life
    }

    fn check_kind(&self, element: &Element, cut: Hlc) -> Result<(), Fault> {
        read::check_kind(self.rows, &element.key, element.kind, cut, self.cx.rules)
    }

    pub(crate) fn own_value(&self) -> Part {
        Part { writer: self.cx.writer(), slot: Slot::Value }
    }

    /// Replaces all rows of an element by a value.
    fn replace(&mut self, parts: &Parts, value: Bytes) {
        let own = self.own_value();
        // The value goes first, so that no member sees the element absent in between.
        self.write(row::part_key(&parts.element, own), Body::Value(value));
        self.remove(parts, |live| live.part != own);
    }

    /// Removes some rows of an element.
    pub(crate) fn remove(&mut self, parts: &Parts, chosen: impl Fn(&LivePart) -> bool) {
        let is_exact = self.cx.is_exact();
        // A reversal goes with its sum. If the addition has not arrived yet, the reversal must wait for it.
        let goes = |live: &&LivePart| match live.part.slot {
            Slot::Reversal if !is_exact => parts.reversed_sum(live).is_some_and(&chosen),
            Slot::Ended if !is_exact => parts.find(live.part.writer, Slot::Sum).is_some_and(&chosen),
            _ => chosen(live),
        };
        for LivePart { key, part, record } in parts.live.iter().filter(goes) {
            if self.cx.has_planted(Planted::RemovesOwnRows) && part.writer != self.cx.writer() {
                continue;
            }
            match part.slot {
                // It is needed as long as the writer's sum may still arrive.
                Slot::Removed if !self.cx.is_exact() => continue,
                Slot::Sum if !self.cx.is_exact() => self.note_removed_sum(parts, part.writer, record),
                _ => {}
            }
            self.remove_row(key.clone(), record);
        }
    }

    /// Notes how much of a sum this removal has seen. The writer may have added to it meanwhile.
    fn note_removed_sum(&mut self, parts: &Parts, writer: Writer, record: &Record) {
        // The own sum cannot have changed. But an earlier note must be renewed, so that the sweep finds it again.
        let needed = match parts.removed(writer) {
            Some(removed) => removed.stamp < record.stamp,
            None => writer != self.cx.writer(),
        };
        if let Some(count) = Count::of(record).filter(|_| needed && !self.cx.has_planted(Planted::ForgetsRemovedSum))
        {
            let key = row::part_key(&parts.element, Part { writer, slot: Slot::Removed });
            self.write(key, Count { stamp: record.stamp, ..count }.body());
        }
    }

    /// Removes the version of a row that this write has seen.
    pub(crate) fn remove_row(&mut self, key: Bytes, seen: &Record) {
        if self.cx.is_exact() {
            return self.changes.push((key, None));
        }
        let version = if self.cx.has_planted(Planted::RemovesUnseen) { self.cx.stamp } else { seen.rank(&key).0 };
        self.write(key, Body::Removal { version, swept: self.sweeps });
    }

    pub(crate) fn write(&mut self, key: Bytes, body: Body) {
        self.changes.push((key, Some(Record { stamp: self.cx.stamp, body })));
    }
}

fn refused(Element { key, kind, name }: &Element, fault: &str) -> Fault {
    let key = quoted(key);
    let name = quoted(name);
    let what =
        if *kind == Kind::Counter { format!("the counter {key}") } else { format!("the field {name} of {key}") };
    Error::InvalidRequest { why: format!("{what} {fault}") }.into()
}
