//! The ids under which members load data that has no name yet.

use std::{ops::Range, time::Duration};

use duet_client::{Admin, Client, ClientError};
use duet_proto::{
    Hlc, NamespaceId,
    snapshot::{RESTORE_LEASE_MS, SnapshotAnswer, SnapshotRequest},
};
use tokio::task::JoinSet;

use super::{ask, patient, unexpected};

/// Reserved ids, which are renewed until this is dropped.
pub struct Reservation {
    admin: Admin,
    /// The first id, which also names the reservation.
    pub first: NamespaceId,
    further: Range<u64>,
    renewal: JoinSet<()>,
}

impl Reservation {
    /// Reserves ids; see [`SnapshotRequest::Begin`].
    pub async fn begin(
        client: &Client,
        namespaces: u32,
        last_timestamp: Hlc,
        saved_ms: u64,
    ) -> Result<Reservation, ClientError> {
        let begin = SnapshotRequest::Begin { namespaces, last_timestamp, saved_ms };
        let SnapshotAnswer::Begun(first) = ask(&patient(client), None, begin).await? else {
            return Err(unexpected());
        };
        let admin = client.admin();
        let mut renewal = JoinSet::new();
        renewal.spawn(async move {
            loop {
                tokio::time::sleep(Duration::from_millis(RESTORE_LEASE_MS / 4)).await;
                drop(ask(&admin, None, SnapshotRequest::Renew(first)).await);
            }
        });
        let further = first.0 + 1..first.0 + u64::from(namespaces);
        Ok(Reservation { admin: client.admin(), first, further, renewal })
    }

    /// Returns the time at which the restore has begun, or a later one. The cluster makes the ids of its own time.
    pub fn began_ms(&self) -> u64 {
        self.first.0
    }

    /// Returns a free id after the first one.
    pub(super) fn take_further(&mut self) -> Option<NamespaceId> {
        self.further.next().map(NamespaceId)
    }

    /// Lets the nodes delete the data that has got no name. If this fails, the cluster does it a minute later.
    pub async fn end(mut self) {
        self.renewal.abort_all();
        drop(ask(&self.admin, None, SnapshotRequest::End(self.first)).await);
    }
}
