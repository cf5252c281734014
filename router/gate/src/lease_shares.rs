//! Shares of a namespace's leases. As in etcd, a new lease needs no right to any key. But users with fewer rights must
//! leave leases for those with more.

use std::time::Duration;

use duet_proto::{Error, Right, limits, readable::count};
use tokio::{sync::Mutex, time::Instant};

use crate::{ReadLeases, needs, privileges::Privileges};

/// The leases are counted again after this time.
const VALID: Duration = Duration::from_secs(2);

/// Returns the number of leases from which a user gets no new one, or `None` if the user may take all.
pub(crate) fn share(granted: &Privileges) -> Option<usize> {
    let tenths = if granted.has_any(Right::Write) { 9 } else { 1 };
    (!granted.covers(Right::Write, &needs::ALL)).then_some(limits::LEASES / 10 * tenths)
}

/// The number of a namespace's leases when they were last counted, and those that this node has admitted since.
#[derive(Debug, Default)]
pub(crate) struct LeaseCount(Mutex<Option<(usize, Instant)>>);

impl LeaseCount {
    /// Admits a new lease, unless the namespace has `share` leases.
    pub(crate) async fn admit(&self, share: usize, read: ReadLeases<'_>) -> Result<(), Error> {
        let mut known = self.0.lock().await;
        let (leases, at) = match known.filter(|(_, at)| at.elapsed() < VALID) {
            Some(known) => known,
            None => (read(None).await?.len(), Instant::now()),
        };
        *known = Some((leases + usize::from(leases < share), at));
        if leases < share {
            return Ok(());
        }
        let leases = count(leases as u64);
        let why = format!(
            "the namespace has {leases} leases, and the rest is kept for users that may write more of its keys"
        );
        Err(Error::InvalidRequest { why })
    }
}
