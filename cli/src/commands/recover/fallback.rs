//! Namespaces whose survivors have missed a switch or a restore, and have only fallback copies. The recovery restores those in
//! the place of the namespace, with its present mode and settings.

use std::collections::BTreeSet;

use bytes::Bytes;
use duet_client::{Client, ClientError};
use duet_command::failure::Failure;
use duet_proto::{
    Error, Hlc, Mode, NamespaceId, NodeId, Record,
    recovery::{Replica, SurveyedNamespace},
    snapshot::{Capture, Contents, Publication, Row, SavedNamespace, SavedTimeline, SnapshotAnswer, SnapshotRequest},
};
use duet_recovery::Survey;
use duet_snapshot::block;
use duet_transfer::snapshot::{Reservation, Source, ask, patient, unexpected};
use futures::future::try_join_all;

/// The reasons that a node gives if its replica is empty. After any other error, it may still have a copy.
const EMPTY: [&str; 2] = ["its replica is still catching up", "it is still receiving its first copy of the data"];

/// The data to which a namespace goes back.
pub(super) struct Outdated {
    /// The survivors that have it.
    pub(super) nodes: Vec<NodeId>,
    pub(super) keys: u64,
    /// The time of its last write, in milliseconds since 1970, or 0 if that is unknown.
    pub(super) time_ms: u64,
}

/// The fallback copies of one namespace, merged in the order of their keys.
pub(super) struct Fallbacks {
    newest: SavedNamespace,
    sources: Vec<Source>,
    /// The totals of the records that were read so far.
    contents: Contents,
}

impl Fallbacks {
    /// Opens the copies of the survivors. Returns `None` if it is certain that they have none.
    pub(super) async fn open(
        client: &Client,
        survey: &Survey,
        entry: &SurveyedNamespace,
    ) -> Result<Option<Fallbacks>, ClientError> {
        let captures = try_join_all(survey.holders(entry).map(|(node, own)| capture(client, node, own))).await?;
        let saved = captures.iter().flatten().map(|capture| &capture.saved);
        let Some(newest) = saved.max_by_key(|saved| saved.coverage.last).cloned() else { return Ok(None) };
        let sources = captures
            .into_iter()
            .flatten()
            .filter(|capture| contributes(&capture.saved, &newest, &entry.owed))
            .map(|capture| Source::open(client, capture))
            .collect();
        Ok(Some(Fallbacks { newest, sources, contents: Contents::default() }))
    }

    /// Reads all records, and changes nothing.
    pub(super) async fn inspect(mut self) -> Result<Outdated, Failure> {
        while self.next_value().await?.is_some() {
            self.contents.summary.keys += 1;
        }
        Ok(self.outdated())
    }

    /// Replaces the namespace by these records, on its surviving members.
    pub(super) async fn restore(
        mut self,
        client: &Client,
        survey: &Survey,
        entry: &SurveyedNamespace,
    ) -> Result<Outdated, Failure> {
        let members = Vec::from_iter(survey.holders(entry).map(|(node, _)| node));
        let reservation = Reservation::begin(client, 1, Hlc::default(), 0).await?;
        let restored = async {
            self.load(client, &reservation, &members).await?;
            let publication = self.publication(reservation.first, entry, members);
            ask(&patient(client), None, SnapshotRequest::Publish(publication.into())).await?;
            Ok(self.outdated())
        }
        .await;
        reservation.end().await;
        restored
    }

    async fn load(&mut self, client: &Client, reservation: &Reservation, members: &[NodeId]) -> Result<(), Failure> {
        let admin = patient(client);
        let id = reservation.first;
        loop {
            let mut builder = block::Builder::default();
            while !builder.is_full()
                && let Some(row) = self.next_row(reservation.began_ms()).await?
            {
                builder.push(&row)?;
            }
            let is_last = !builder.is_full();
            let load = SnapshotRequest::Load { id, number: self.contents.blocks, block: builder.finish()? };
            try_join_all(members.iter().map(|node| ask(&admin, Some(*node), load.clone()))).await?;
            self.contents.blocks += 1;
            if is_last {
                return Ok(());
            }
        }
    }

    fn publication(&self, id: NamespaceId, entry: &SurveyedNamespace, members: Vec<NodeId>) -> Publication {
        // As after a switch, all records count as written at the first new revision.
        let timeline = SavedTimeline { begin: u64::MAX, ..self.newest.timeline.clone() };
        Publication {
            id,
            name: entry.info.name.clone(),
            replaces: Some(entry.info.id),
            replace_rights: false,
            saved: SavedNamespace { mode: entry.info.mode, timeline, ..self.newest.clone() },
            contents: self.contents,
            members,
            absent: Vec::new(),
        }
    }

    /// Returns the next record, and after the last one the answers of the newest copy. Provisional TTLs begin at `time_ms`.
    async fn next_row(&mut self, time_ms: u64) -> Result<Option<Row>, Failure> {
        if let Some((key, record)) = self.next_value().await? {
            let record = record.with_final_deadline(&key, time_ms);
            self.contents.summary.replace(&key, None, Some(&record));
            return Ok(Some(Row::Record(key, record)));
        }
        let newest = self.sources.iter_mut().find(|source| source.capture.saved.source == self.newest.source);
        Ok(newest.and_then(|source| source.answers.pop_front()))
    }

    /// Returns the next record that is not deleted. Of several with one key, the highest rank wins, as in a replica.
    async fn next_value(&mut self) -> Result<Option<(Bytes, Record)>, Failure> {
        loop {
            let mut queues = Vec::new();
            for source in &mut self.sources {
                queues.push(source.upcoming().await?);
            }
            let first = queues.iter().filter_map(|queue| queue.front()).map(|(key, _)| key).min().cloned();
            let rivals =
                queues.into_iter().filter_map(|queue| queue.pop_front_if(|(key, _)| Some(&*key) == first.as_ref()));
            let best = rivals.max_by_key(|(key, record)| (record.rank(key), !record.body.is_provisional()));
            let Some((key, record)) = best else { return Ok(None) };
            if record.live().is_some() {
                return Ok(Some((key, record)));
            }
        }
    }

    fn outdated(&self) -> Outdated {
        Outdated {
            nodes: self.sources.iter().map(|source| source.capture.saved.source).collect(),
            keys: self.contents.summary.keys,
            time_ms: self.newest.coverage.last.hlc.millis(),
        }
    }
}

/// Returns whether a copy is the newest one, or may have writes that the newest one lacks. Any other copy could only bring
/// deleted keys back.
fn contributes(copy: &SavedNamespace, newest: &SavedNamespace, owed: &BTreeSet<NodeId>) -> bool {
    let has_own_writes = copy.mode == Mode::Eventual && (copy.epoch == newest.epoch || owed.contains(&copy.source));
    copy.source == newest.source || has_own_writes
}

async fn capture(client: &Client, node: NodeId, own: &SurveyedNamespace) -> Result<Option<Capture>, ClientError> {
    let name = own.info.name.clone();
    let open = SnapshotRequest::Open { name, history: false, local: true, frontiers: Vec::new() };
    match ask(&client.admin(), Some(node), open).await {
        Ok(SnapshotAnswer::Opened(capture)) => Ok(Some(*capture)),
        Ok(_) => Err(unexpected()),
        Err(ClientError::Cluster(Error::NotHere { .. })) => Ok(None),
        Err(ClientError::Cluster(Error::Unavailable { why, .. })) if EMPTY.contains(&&*why) => Ok(None),
        // If it has a fallback copy after all, the survivors refuse the deletion.
        Err(_) if own.replica == Replica::Failed => Ok(None),
        Err(error) => Err(error),
    }
}
