//! The reader of a replica that a node keeps as of one moment.

use std::collections::VecDeque;

use bytes::Bytes;
use duet_client::{Admin, Client, ClientError};
use duet_command::failure::Failure;
use duet_proto::{
    Record,
    snapshot::{Capture, Row, SnapshotAnswer, SnapshotRequest},
};
use duet_snapshot::block;
use tokio::task::JoinSet;

use super::{ask, patient, unexpected};

/// A captured replica. Its node prepares the next block while the caller works on the present one.
pub struct Source {
    /// The node's description of the capture.
    pub capture: Capture,
    admin: Admin,
    reading: JoinSet<Result<SnapshotAnswer, ClientError>>,
    records: VecDeque<(Bytes, Record)>,
    /// The answers that [`Source::upcoming`] has passed. They follow the last record.
    pub answers: VecDeque<Row>,
}

impl Source {
    /// Returns a reader at the beginning of a capture.
    pub fn open(client: &Client, capture: Capture) -> Source {
        let mut source = Source {
            capture,
            admin: patient(client),
            reading: JoinSet::new(),
            records: VecDeque::new(),
            answers: VecDeque::new(),
        };
        source.read_ahead(source.capture.cursor.clone());
        source
    }

    pub(super) async fn next_block(&mut self) -> Result<Option<Bytes>, ClientError> {
        let Some(answer) = self.reading.join_next().await else { return Ok(None) };
        let SnapshotAnswer::Block(block, next) = answer.map_err(|_| unexpected())?? else { return Err(unexpected()) };
        next.into_iter().for_each(|cursor| self.read_ahead(cursor));
        Ok(Some(block))
    }

    /// Returns the next records, for the caller to take. The queue is empty only at the end.
    pub async fn upcoming(&mut self) -> Result<&mut VecDeque<(Bytes, Record)>, Failure> {
        while self.records.is_empty()
            && let Some(block) = self.next_block().await?
        {
            for row in rows(&block)? {
                match row {
                    Row::Record(key, record) => self.records.push_back((key, record)),
                    Row::Answer(_) => self.answers.push_back(row),
                    Row::Lease { .. } | Row::Change { .. } => {}
                }
            }
        }
        Ok(&mut self.records)
    }

    fn read_ahead(&mut self, cursor: Bytes) {
        let admin = self.admin.clone();
        let node = self.capture.saved.source;
        let read = SnapshotRequest::ReadWithAnswers;
        self.reading.spawn(async move { ask(&admin, Some(node), read(cursor)).await });
    }
}

/// Returns the records in a block.
pub fn records(block: &[u8]) -> Result<VecDeque<(Bytes, Record)>, Failure> {
    Ok(rows(block)?
        .into_iter()
        .filter_map(|row| if let Row::Record(key, record) = row { Some((key, record)) } else { None })
        .collect())
}

fn rows(block: &[u8]) -> Result<Vec<Row>, Failure> {
    block::decode(block).map_err(|fault| Failure::failed(fault.to_string()))
}
