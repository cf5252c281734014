//! A stored replica as the blocks of a snapshot, for a running node and for the disk of a stopped one.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use duet_engine_eventual::{Frontier, image as eventual};
use duet_engine_strong::machine::{MachineError, image as strong};
use duet_gate::Policy;
use duet_proto::{
    Attributes, ClusterName, Digest, Epoch, EpochId, Expiry, Hlc, KeyRange, LeaseId, Mode, NamespaceId,
    NamespaceName, NodeId, Record, Stamp,
    snapshot::{AnswerPosition, Header, Row, SavedAnswer, SavedNamespace, SavedTimeline, Settings, Supplement},
};
use duet_snapshot::block;
use duet_store::{Overlay, Snapshot, StoreError, read_record, records};
use serde::{Deserialize, Serialize};

use crate::{
    catalog::{NamespaceRecord, NamespaceState, View, plan::enrolment},
    replicas::fallback::{self, Fallback},
};

pub(super) const CATALOG: EpochId = EpochId { namespace: NamespaceId::SYSTEM, epoch: Epoch::FIRST };

/// A replica as of one moment.
#[derive(Clone)]
pub(crate) struct Export {
    pub(crate) store: Arc<dyn Snapshot>,
    pub(crate) id: EpochId,
    pub(crate) last: Stamp,
    /// Only an eventual replica has one.
    pub(crate) frontier: Option<Frontier>,
    pub(crate) digest: Option<Digest>,
    timeline: SavedTimeline,
    leases: BTreeMap<LeaseId, u64>,
    unwritten: Overlay,
    unwritten_answers: Vec<SavedAnswer>,
    content: Content,
}

/// The rows in the blocks of an export.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Content {
    /// All rows of the replica.
    Exact,
    /// The records that are not damaged. Leases become deadlines, as at the end of a strong epoch, so the records fit both modes.
    Readable,
    /// So many blocks of a fallback copy.
    OfFallback(u64),
}

/// The first row of a block.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Cursor {
    Record(Bytes),
    Lease(LeaseId),
    Change(u64, Bytes),
    /// The number of a block in a fallback copy.
    Block(u64),
    Answer(AnswerPosition),
}

impl Cursor {
    pub(crate) const START: Cursor = Cursor::Record(Bytes::new());
}

impl Export {
    pub(crate) fn strong(store: &Arc<dyn Snapshot>, id: EpochId, image: strong::Image) -> Export {
        let strong::Image { state, timeline, leases, unwritten, unwritten_answers } = image;
        Export {
            store: store.clone(),
            id,
            last: Stamp { epoch: id.epoch, ..state.last },
            frontier: None,
            digest: Some(state.summary.digest),
            timeline,
            leases,
            unwritten,
            unwritten_answers,
            content: Content::Exact,
        }
    }

    pub(crate) fn eventual(store: &Arc<dyn Snapshot>, id: EpochId) -> Result<Option<Export>, StoreError> {
        // The digest covers the deadline of a lifetime, which a restore makes final.
        let is_final = !eventual::has_provisional_lifetime(&**store, id.namespace)?;
        Ok(eventual::Image::read(&**store, id)?.map(|eventual::Image { frontier, last, summary }| Export {
            frontier: Some(frontier),
            digest: summary.filter(|_| is_final).map(|summary| summary.digest),
            ..Export::of_records(store, id, last)
        }))
    }

    /// Returns the stored records of a namespace, without the state of a replica.
    pub(crate) fn of_records(store: &Arc<dyn Snapshot>, id: EpochId, last: Stamp) -> Export {
        Export {
            store: store.clone(),
            id,
            last,
            frontier: None,
            digest: None,
            timeline: SavedTimeline::default(),
            leases: BTreeMap::new(),
            unwritten: Overlay::new(),
            unwritten_answers: Vec::new(),
            content: Content::Exact,
        }
    }

    /// Returns a complete replica of either mode, with the end of its log and with the node's late writes.
    pub(crate) fn stored(
        store: &Arc<dyn Snapshot>,
        id: EpochId,
        name: &NamespaceName,
        node: NodeId,
    ) -> Result<Option<Export>, MachineError> {
        let replica = match strong::Image::replayed(&**store, id, name, node)? {
            Some(image) => Some(Export::strong(store, id, image)),
            None => Export::eventual(store, id)?,
        };
        let Some(mut export) = replica else { return Ok(None) };
        export.add_late_writes()?;
        Ok(Some(export))
    }

    /// Returns as much as can be read of a replica whose log or state is damaged.
    pub(crate) fn salvaged(store: &Arc<dyn Snapshot>, id: EpochId) -> Export {
        let strong = strong::Image::applied(&**store, id, false).ok().flatten();
        let mut export = strong
            .map(|image| Export::strong(store, id, image))
            .or_else(|| Export::eventual(store, id).ok().flatten())
            .unwrap_or_else(|| Export::of_records(store, id, Stamp { epoch: id.epoch, ..Stamp::default() }));
        if let Err(error) = export.add_late_writes() {
            tracing::warn!(%id, %error, "the late writes of a damaged replica cannot be read");
        }
        export
    }

    fn add_late_writes(&mut self) -> Result<(), StoreError> {
        for (key, late) in eventual::late_writes(&*self.store, self.id.namespace)? {
            let stored = || read_record(&*self.store, self.id.namespace, &key).ok().flatten();
            let present = self.unwritten.get(&key).cloned().unwrap_or_else(stored);
            if present.is_none_or(|present| present.rank(&key) < late.rank(&key)) {
                self.unwritten.insert(key, Some(late));
            }
        }
        Ok(())
    }

    /// Returns the fallback copy of a namespace, if the store has one.
    pub(super) fn of_fallback(
        store: &Arc<dyn Snapshot>,
        name: &NamespaceName,
        record: &NamespaceRecord,
    ) -> Result<Option<Export>, StoreError> {
        Ok(Fallback::find(&**store, name, record)?.map(|copy| Export {
            frontier: copy.frontier,
            timeline: SavedTimeline { revision: copy.revision, begin: copy.revision, ..SavedTimeline::default() },
            content: Content::OfFallback(copy.blocks.unwrap_or(0)),
            ..Export::of_records(store, copy.id, copy.last)
        }))
    }

    /// Returns the description of a new fallback copy, and the export that has its blocks.
    pub(crate) fn for_fallback(self, name: &NamespaceName) -> (Fallback, Export) {
        let copy = Fallback {
            name: name.clone(),
            id: self.id,
            last: self.last,
            frontier: self.frontier.clone(),
            revision: self.timeline.revision,
            blocks: None,
        };
        (copy, self.readable())
    }

    /// Leaves out the damaged records, the leases and the history.
    pub(crate) fn readable(mut self) -> Export {
        if self.content == Content::Exact {
            self.content = Content::Readable;
            self.timeline.history_from = None;
            self.timeline.gaps.clear();
        }
        self
    }

    /// Returns the state and the settings. The replica on `source` has all writes of the members in `covers`.
    pub(crate) fn describe(
        &self,
        view: &View,
        (name, record): (&NamespaceName, &NamespaceRecord),
        source: NodeId,
        mut covers: Vec<NodeId>,
        time_ms: u64,
    ) -> SavedNamespace {
        covers.retain(|node| !record.is_owed(*node));
        let time_ms = view.date_of(time_ms);
        let present = view.settings_of(record.id);
        let settings = Settings {
            replication: record.replication(),
            leader_zone: present.leader_zone.clone(),
            history: present.history(),
            policy: present.policy(),
            disk_quota: present.max_disk,
            pinned: present.pinned,
            rights: view.rights_table(record.id).cloned().unwrap_or_default(),
            cluster_closed: view.cluster().is_some_and(|cluster| cluster.closed),
        };
        let (mode, timeline) = match self.frontier {
            Some(_) => {
                (Mode::Eventual, SavedTimeline { revision: view.last_revision(name), ..SavedTimeline::default() })
            }
            None => (Mode::Strong, self.timeline.clone()),
        };
        let has_served = |node: &NodeId| {
            record.members.contains(node) || record.before().iter().any(|earlier| earlier.nodes.contains(node))
        };
        let mut writers = record.owed_outside();
        writers.extend(record.involved().into_iter().filter(has_served));
        let may_lack = writers.into_iter().filter(|node| !covers.contains(node)).collect();
        SavedNamespace {
            name: name.clone(),
            mode,
            epoch: self.id.epoch,
            settings,
            source,
            time_ms,
            coverage: record.coverage(self.last, self.frontier.as_ref()),
            covers,
            may_lack,
            timeline,
        }
    }

    /// Returns a block, and the cursor of the next one.
    /// With `ttls_begin_ms`, the TTLs of provisional values begin at that time.
    pub(crate) fn block(
        &self,
        from: &Cursor,
        ttls_begin_ms: Option<u64>,
    ) -> Result<(Bytes, Option<Cursor>), StoreError> {
        let failed = |error: std::io::Error| StoreError::Io { what: format!("cannot encode a block: {error}") };
        if let Content::OfFallback(blocks) = self.content {
            let number = if let Cursor::Block(number) = from { *number } else { 0 };
            let mut block = fallback::read_block(&*self.store, self.id.namespace, number)?;
            if let Some(time_ms) = ttls_begin_ms {
                let deadlines = block::Deadlines { provisional_from_ms: time_ms, shift_ms: 0 };
                block = block::with_deadlines(&block, deadlines, &mut Digest::default()).map_err(failed)?;
            }
            return Ok((block, (number + 1 < blocks).then_some(Cursor::Block(number + 1))));
        }

        let mut block = block::Builder::default();
        let mut rows = self.rows(from)?.chain(self.answers(from)?).fuse();
        while !block.is_full()
            && let Some(row) = rows.next()
        {
            let mut row = row?;
            // No late write follows a restore, so a snapshot needs no ranks.
            if let Row::Record(_, record) | Row::Change { old: Some(record), .. } = &mut row {
                record.body = record.body.clone().unranked();
            }
            if let (Some(time_ms), Row::Record(key, record)) = (ttls_begin_ms, &mut row) {
                *record = record.clone().with_final_deadline(key, time_ms);
            }
            block.push(&row).map_err(failed)?;
        }
        let next = rows.next().transpose()?.map(|row| match row {
            Row::Record(key, _) => Cursor::Record(key),
            Row::Lease { id, .. } => Cursor::Lease(id),
            Row::Change { revision, key, .. } => Cursor::Change(revision, key),
            Row::Answer(answer) => Cursor::Answer(answer.position),
        });
        Ok((block.finish().map_err(failed)?, next))
    }

    fn answers(&self, from: &Cursor) -> Result<impl Iterator<Item = Result<Row, StoreError>>, StoreError> {
        let first = if let Cursor::Answer(first) = from { *first } else { AnswerPosition::default() };
        let is_exact = self.content == Content::Exact;
        let stored = strong::answers_from(&*self.store, self.id.namespace, first)?;
        let stored = stored.filter(move |answer| is_exact || !matches!(answer, Err(StoreError::Corrupt { .. })));
        let unwritten = self.unwritten_answers.iter().filter(move |answer| answer.position >= first).cloned();
        Ok(stored.chain(unwritten.map(Ok)).map(|answer| Ok(Row::Answer(answer?.into()))))
    }

    fn rows(&self, from: &Cursor) -> Result<impl Iterator<Item = Result<Row, StoreError>>, StoreError> {
        let is_exact = self.content == Content::Exact;
        let history = self.timeline.history_from.map(|first| (first, Bytes::new()));
        let (key, lease, change) = match from.clone() {
            Cursor::Record(key) if !is_exact => (Some(key), None, None),
            Cursor::Record(key) => (Some(key), Some(LeaseId(0)), history),
            Cursor::Lease(id) => (None, Some(id), history),
            Cursor::Change(revision, key) => (None, None, Some((revision, key))),
            Cursor::Block(_) | Cursor::Answer(_) => (None, None, None),
        };
        let stored = key.map(|start| {
            let unwritten = self.unwritten.clone().split_off(&start);
            records(&*self.store, self.id.namespace, &KeyRange { start, end: None }, unwritten)
        });
        let stored = stored.transpose()?.into_iter().flatten();
        let stored = stored.filter(move |found| is_exact || !matches!(found, Ok((_, Err(_)))));
        let stored = stored.map(move |found| match found? {
            (key, Ok(record)) => Ok(Row::Record(key, if is_exact { record } else { self.with_deadline(record) })),
            (key, Err(error)) => {
                Err(StoreError::corrupt(format!("the record of key {} is damaged: {error}", key.escape_ascii())))
            }
        });
        let leases = lease
            .into_iter()
            .flat_map(|first| self.leases.range(first..))
            .map(|(&id, &ttl_ms)| Ok(Row::Lease { id, ttl_ms }));
        let changes = change
            .map(|(revision, key)| strong::changes_from(&*self.store, self.id.namespace, revision, &key))
            .transpose()?;
        Ok(stored.chain(leases).chain(changes.into_iter().flatten()))
    }

    /// Replaces the lease of a record by the time at which it ends without a renewal.
    fn with_deadline(&self, record: Record) -> Record {
        let attributes = record.body.attributes();
        let Some(Expiry::Lease(lease)) = attributes.expiry else { return record };
        let ttl_ms = self.leases.get(&lease).copied().unwrap_or(0);
        let expiry = Some(Expiry::At(self.last.hlc.millis() + ttl_ms));
        Record { stamp: record.stamp, body: record.body.with(Attributes { expiry, ..attributes }) }
    }
}

/// Returns the header for all namespaces that are complete.
pub(super) fn header(view: &View, cluster: ClusterName, last_timestamp: Hlc, time_ms: u64) -> Header {
    let complete = view.namespaces.iter().filter(|(name, entry)| {
        !name.is_system()
            && !view.is_restoring(name)
            && !matches!(entry.record.state, NamespaceState::Deleting { .. })
    });
    Header {
        cluster,
        time_ms: view.date_of(time_ms),
        last_timestamp,
        rights: view.cluster().cloned().unwrap_or_default(),
        default_quotas: view.defaults().to_vec(),
        namespaces: complete.map(|(name, _)| name.clone()).collect(),
    }
}

/// Returns the supplement of the header.
pub(super) fn supplement(view: &View) -> Supplement {
    let names = |has: fn(&duet_proto::NamespaceSettings) -> bool| {
        let chosen = view.namespaces.iter().filter(|(_, entry)| has(view.settings_of(entry.record.id)));
        chosen.map(|(name, _)| name.clone()).collect()
    };
    let fixed = view.namespaces.iter().filter(|(_, entry)| !view.settings_of(entry.record.id).automatic);
    Supplement {
        protected: names(|settings| settings.protected),
        deferred: names(|settings| settings.deferred),
        one_copy: names(|settings| settings.one_copy),
        fixed: fixed.map(|(name, entry)| (name.clone(), entry.record.members.clone())).collect(),
        has_answers: true,
        clock_steps: view.clock_steps(),
        clients: enrolment::clients(view).collect(),
        authority: enrolment::signers(view).first().map(|signer| signer.authority),
        ..Supplement::default()
    }
}
