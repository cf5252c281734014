//! The changes that a site has received, but cannot show yet. Pages of two moments could show half of a transaction.
//!
//! A small stage is one entry of the local log. A large one goes to the disk, and is installed in parts while readers wait. After
//! a power failure, the installation continues without the centre.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use duet_engine_strong::machine::Command;
use duet_proto::{
    EpochId, Error, KeyRange, NamespaceId, Record, Stamp, frame,
    portion::Portion,
    row,
    sites::{Changes, Copied},
};
use duet_store::{Batch, Family, StoreError, View, layout};
use duet_typed::{Stored, copy};
use tokio::time::{Instant, sleep};

use super::rows;
use crate::{
    cluster::{
        Cluster, PLAN_TIMEOUT, SOON,
        copies::{Held, SiteCopy},
    },
    node_rows,
    serve::outbox,
};

/// The size of a stage in memory, and of each part of a larger one.
const BYTES: Portion = Portion::new("staged bytes", 4 << 20, 200);

type Records = Vec<(Bytes, Option<Record>)>;

pub(super) struct Stage<'a> {
    cluster: &'a Cluster,
    copy: &'a SiteCopy,
    id: EpochId,
    /// The latest changes by their places. They replace those on the disk.
    memory: BTreeMap<Bytes, Option<Copied>>,
    bytes: usize,
    is_on_disk: bool,
}

impl<'a> Stage<'a> {
    /// Returns an empty stage, and drops the rows of an earlier one.
    pub(super) fn new(cluster: &'a Cluster, copy: &'a SiteCopy, id: EpochId) -> Result<Stage<'a>, StoreError> {
        let stage = Stage { cluster, copy, id, memory: BTreeMap::new(), bytes: 0, is_on_disk: false };
        if stage.on_disk(&KeyRange::all())?.next().is_some() {
            cluster.strong.store().write(stage.without_rows())?;
        }
        Ok(stage)
    }

    /// Completes an installation that a stop has interrupted.
    pub(super) async fn resume(cluster: &'a Cluster, copy: &'a SiteCopy, id: EpochId) -> Result<(), Error> {
        let loading =
            rows::loading(&**cluster.strong.store(), &copy.name).map_err(|error| error.at(cluster.config.me))?;
        let Some((held, version)) = loading else { return Ok(()) };
        Stage { cluster, copy, id, memory: BTreeMap::new(), bytes: 0, is_on_disk: true }.load(held, version).await
    }

    pub(super) fn put(&mut self, entry: Copied) -> Result<(), StoreError> {
        self.set(entry.place.clone(), Some(entry))
    }

    pub(super) fn add_changes(&mut self, Changes { cleared, gone, entries }: Changes) -> Result<(), StoreError> {
        for places in cleared.into_iter().map(|key| row::rows_of(&KeyRange::key(key))) {
            let mut staged = Vec::from_iter(
                self.memory
                    .range(places.start.clone()..)
                    .map(|(place, _)| place.clone())
                    .take_while(|place| places.contains(place)),
            );
            for row in self.on_disk(&places)?.take_while(|_| self.is_on_disk) {
                staged.push(row?.0);
            }
            staged.into_iter().try_for_each(|place| self.set(place, None))?;
            self.remove_if(&places, |_, _| true)?;
        }
        gone.into_iter().try_for_each(|place| self.set(place, None))?;
        entries.into_iter().try_for_each(|entry| self.put(entry))
    }

    /// Removes some entries of the copy, by their positions among those of a span.
    pub(super) fn remove_some(&mut self, places: &KeyRange, positions: &[u32]) -> Result<(), StoreError> {
        match positions {
            [] => Ok(()),
            _ => self.remove_if(places, |at, _| positions.contains(&at)),
        }
    }

    /// Removes the entries of the copy outside of some keys.
    pub(super) fn keep_only(&mut self, ranges: &[KeyRange]) -> Result<(), StoreError> {
        let is_kept = |place: &Bytes| ranges.iter().any(|range| range.contains(&row::owner(place)));
        if self.copy.known().held.as_ref().is_some_and(|held| held.ranges == ranges) {
            return Ok(());
        }
        copy::places_of(&[KeyRange::all()]).try_for_each(|places| self.remove_if(&places, |_, place| !is_kept(place)))
    }

    /// Shows the stage, as the state that `held` describes.
    pub(super) async fn install(mut self, held: Held, version: Stamp) -> Result<(), Error> {
        let Stage { cluster, copy, .. } = self;
        if self.is_on_disk {
            let fault = |error: StoreError| error.at(cluster.config.me);
            self.spill().map_err(fault)?;
            let mut batch = Batch::new();
            node_rows::put(&mut batch, rows::loading_key(&copy.name), &(&held, version));
            cluster.committer.submit(batch).await.map_err(fault)?;
            return self.load(held, version).await;
        }

        // A later cursor alone needs no write. After a restart, the older one is as good.
        let is_same = |old: &Arc<Held>| {
            (old.cursor.namespace, old.cursor.era, old.mark, &old.ranges)
                == (held.cursor.namespace, held.cursor.era, held.mark, &held.ranges)
        };
        if !self.memory.is_empty() || !copy.known().held.as_ref().is_some_and(is_same) {
            let mut records = Vec::from_iter(std::mem::take(&mut self.memory).into_iter().map(record));
            records.extend(self.description(&held));
            self.propose(records, version, false).await;
        }
        show(copy, held);
        Ok(())
    }

    async fn load(self, held: Held, version: Stamp) -> Result<(), Error> {
        let Stage { cluster, copy, id, .. } = self;
        let fault = |error: StoreError| error.at(cluster.config.me);
        let _alone = copy.is_whole.write().await;
        // After an error, no reader may see the parts.
        copy.known().held = None;

        let mut rest = KeyRange::all();
        loop {
            let mut part = Records::new();
            let mut bytes = 0;
            for row in self.on_disk(&rest).map_err(fault)? {
                let (place, entry) = row.map_err(fault)?;
                bytes += entry.as_ref().map_or(place.len(), Copied::size);
                rest.start = duet_proto::next_key(&place);
                part.push(record((place, entry)));
                if bytes >= BYTES.get() {
                    break;
                }
            }
            if part.is_empty() {
                break;
            }
            self.propose(part, version, true).await;
        }
        self.propose(self.description(&held).into(), version, true).await;

        // Watchers have heard of no part, so they must begin again.
        let revision =
            cluster.strong.timeline(id.namespace).map_err(fault)?.map_or(0, |timeline| timeline.revision) + 1;
        let raise = move |request| Command::RaiseRevision { request, revision };
        cluster.strong.propose(id.namespace, id.epoch, raise, Instant::now() + PLAN_TIMEOUT).await?;
        cluster.strong.feed(id.namespace).restart(duet_proto::WatchPosition::Revision { epoch: id.epoch, revision });

        cluster.committer.submit(self.without_rows()).await.map_err(fault)?;
        show(copy, held);
        Ok(())
    }

    /// Returns the records that describe a state.
    fn description(&self, held: &Held) -> [(Bytes, Option<Record>); 2] {
        let mark = outbox::mark_of_copy(self.cluster, self.id.namespace, held.mark);
        [(row::copy_state_key(), frame::encode(held)), mark]
            .map(|(key, value)| (key, Some(Record::value(Stamp::default(), value))))
    }

    /// Installs records. An attempt that has failed may still take effect, so no other state may follow before this one.
    async fn propose(&self, records: Records, version: Stamp, is_part: bool) {
        let Stage { cluster, id, .. } = *self;
        loop {
            let records = records.clone();
            let time_ms = cluster.clock.now_ms();
            let install = move |request| Command::Install { request, records, version, is_part, time_ms };
            match cluster.strong.propose(id.namespace, id.epoch, install, Instant::now() + PLAN_TIMEOUT).await {
                Ok(_) => return,
                Err(error) => tracing::debug!(namespace = %self.copy.name, %error, "cannot install a page yet"),
            }
            sleep(SOON).await;
        }
    }

    fn remove_if(&mut self, places: &KeyRange, is_gone: impl Fn(u32, &Bytes) -> bool) -> Result<(), StoreError> {
        let rows = Stored::new(&**self.cluster.strong.store(), self.id.namespace);
        for (at, entry) in (0..).zip(copy::entries(&rows, places)?) {
            let place = entry?.place;
            if is_gone(at, &place) {
                self.set(place, None)?;
            }
        }
        Ok(())
    }

    fn set(&mut self, place: Bytes, entry: Option<Copied>) -> Result<(), StoreError> {
        if self.bytes >= BYTES.get() {
            self.spill()?;
        }
        self.bytes += entry.as_ref().map_or(place.len(), Copied::size);
        self.memory.insert(place, entry);
        Ok(())
    }

    fn spill(&mut self) -> Result<(), StoreError> {
        let prefix = rows::stage_prefix(&self.copy.name);
        let mut batch = Batch::new();
        for (place, entry) in std::mem::take(&mut self.memory) {
            node_rows::put(&mut batch, [&prefix[..], &place].concat().into(), &entry);
        }
        self.bytes = 0;
        self.is_on_disk = true;
        self.cluster.strong.store().write(batch)
    }

    fn on_disk(
        &self,
        places: &KeyRange,
    ) -> Result<impl Iterator<Item = Result<(Bytes, Option<Copied>), StoreError>> + use<'a>, StoreError> {
        let prefix = rows::stage_prefix(&self.copy.name);
        let key = |place: &Bytes| Bytes::from([&prefix[..], place].concat());
        let to = places.end.as_ref().map_or_else(|| layout::after_prefix(&prefix), key);
        let found = self.cluster.strong.store().scan(Family::Node, &key(&places.start), Some(&to))?;
        let skipped = prefix.len();
        Ok(found.map(move |row| {
            row.and_then(|(key, value)| Ok((key.slice(skipped..), rows::READER.decode(&key, &value)?)))
        }))
    }

    /// Returns the batch that deletes all rows of the stage.
    fn without_rows(&self) -> Batch {
        let (from, to) = layout::prefix_range(rows::stage_prefix(&self.copy.name));
        let mut batch = Batch::new();
        batch.delete_range(Family::Node, from, to);
        batch.delete(Family::Node, rows::loading_key(&self.copy.name));
        batch
    }
}

/// Serves the state that the store has, unless that is only a part of one.
pub(super) fn show_stored(store: &dyn View, copy: &SiteCopy, id: NamespaceId) -> Result<(), StoreError> {
    if rows::loading(store, &copy.name)?.is_none()
        && let Some(held) = rows::held(store, id)?
    {
        show(copy, held);
    }
    Ok(())
}

fn show(copy: &SiteCopy, held: Held) {
    let mut known = copy.known();
    known.position = (held.cursor.era.epoch, held.cursor.log_index);
    known.held = Some(held.into());
}

fn record((place, entry): (Bytes, Option<Copied>)) -> (Bytes, Option<Record>) {
    (copy::key_of(&place), entry.map(copy::record_of))
}
