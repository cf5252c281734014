//! Leases: values that exist only as long as their owner does.

use std::time::Duration;

use duet_proto::{Class, Error, IntoBytes, LeaseChange, LeaseId, Stamp};
use tokio::{
    runtime::Handle,
    sync::watch,
    task::AbortHandle,
    time::{Instant, sleep, sleep_until, timeout_at},
};

use crate::{ClientError, Namespace};

/// The pause after a renewal that has failed.
const RETRY: Duration = Duration::from_millis(100);

/// A lease in a strong namespace. Values that were written with it are deleted when it ends.
///
/// The client renews the lease in the background, so it ends only if the process ends or cannot
/// reach the cluster for the lease's time. Dropping the lease ends it soon. If the namespace becomes
/// eventual, no lease can be renewed any more, and their values are deleted after the lease's time.
///
/// ```no_run
/// # async fn example(services: duet_client::Namespace) -> Result<(), duet_client::ClientError> {
/// use std::time::Duration;
///
/// let lease = services.lease(Duration::from_secs(10)).await?;
/// lease.put("search/host-7", "10.0.0.7:8080").await?;
/// lease.lost().await;
/// println!("this host is no longer listed");
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
#[must_use = "dropping a lease ends it"]
pub struct Lease {
    namespace: Namespace,
    id: LeaseId,
    /// When the lease ends unless it is renewed again. `None` once it is lost.
    ends: watch::Receiver<Option<Instant>>,
    keeper: AbortHandle,
    revoked: bool,
}

impl Namespace {
    /// Creates a lease that ends this long after its last renewal, from 1 second to 285 years.
    ///
    /// # Errors
    /// As [`Namespace::put`].
    pub async fn lease(&self, time: Duration) -> Result<Lease, ClientError> {
        let id = self.handle.new_lease_id();
        let ttl_ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let begun = Instant::now();
        self.handle.change_lease(id, LeaseChange::Grant { ttl_ms }).await?;
        let (tell, ends) = watch::channel(Some(begun + time));
        let namespace = self.clone();
        let keeper = tokio::spawn(async move {
            keep(&namespace, id, time, begun, &tell).await;
            tell.send_replace(None);
        });
        let keeper = keeper.abort_handle();
        Ok(Lease { namespace: self.clone(), id, ends, keeper, revoked: false })
    }
}

/// Renews a lease until it is lost. No other process can see the end of the lease before that.
async fn keep(
    namespace: &Namespace,
    id: LeaseId,
    time: Duration,
    granted: Instant,
    tell: &watch::Sender<Option<Instant>>,
) {
    let mut ends = granted + time;
    loop {
        // Three attempts fit into the time of the lease.
        sleep_until(ends - time + time / 3).await;
        loop {
            let sent = Instant::now();
            match timeout_at(ends, namespace.handle.change_lease(id, LeaseChange::Renew)).await {
                Ok(Ok(())) => {
                    ends = sent + time;
                    tell.send_replace(Some(ends));
                    break;
                }
                Ok(Err(error)) if matches!(error.class(), Class::Retry | Class::Unknown) && Instant::now() < ends => {
                    tracing::debug!(lease = %id, %error, "cannot renew a lease; trying again");
                    sleep(RETRY).await;
                }
                Ok(Err(error)) => return tracing::warn!(lease = %id, %error, "a lease was lost"),
                Err(_) => return tracing::warn!(lease = %id, "a lease was lost: no renewal in time"),
            }
        }
    }
}

impl Lease {
    /// Returns the id.
    #[must_use]
    pub fn id(&self) -> LeaseId {
        self.id
    }

    /// Writes a value that is deleted when the lease ends, and returns its version.
    ///
    /// # Errors
    /// As [`Namespace::put`]; `LeaseNotFound` if the lease has ended.
    pub async fn put(&self, key: impl IntoBytes, value: impl IntoBytes) -> Result<Stamp, ClientError> {
        Ok(self.namespace.batch().put_with(key, value, self).run().await?.stamp)
    }

    /// Waits until the lease is lost: it has ended, or it may end at any moment because the cluster
    /// cannot be reached.
    pub async fn lost(&self) {
        // Without its sender, the task that renewed the lease is gone.
        self.ends.clone().wait_for(Option::is_none).await.ok();
    }

    /// Returns whether the lease is lost; see [`Lease::lost`].
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.lasts_until().is_none()
    }

    /// Returns the moment at which the lease may end if it cannot be renewed before. The client renews
    /// it when a third of its time has passed. `None` if it is lost.
    #[must_use]
    pub fn lasts_until(&self) -> Option<std::time::Instant> {
        let alive = self.ends.has_changed().is_ok();
        self.ends.borrow().filter(|_| alive).map(Instant::into_std)
    }

    /// Lets the lease count as lost as soon as an event has happened.
    pub(crate) fn lose_after(&self, event: impl Future<Output = ()> + Send + 'static) {
        let keeper = self.keeper.clone();
        let mut ends = self.ends.clone();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = ends.wait_for(Option::is_none) => {}
                () = event => keeper.abort(),
            }
        });
    }

    /// Ends the lease, and deletes its values.
    ///
    /// # Errors
    /// As [`Namespace::put`]. The lease then ends after its time.
    pub async fn revoke(mut self) -> Result<(), ClientError> {
        self.keeper.abort();
        let revoked = self.namespace.handle.change_lease(self.id, LeaseChange::Revoke).await;
        self.revoked = true;
        match revoked {
            Err(ClientError::Cluster(Error::LeaseNotFound { .. })) => Ok(()),
            result => result,
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.keeper.abort();
        if !self.revoked
            && let Ok(runtime) = Handle::try_current()
        {
            let namespace = self.namespace.clone();
            let id = self.id;
            runtime.spawn(async move {
                if let Err(error) = namespace.handle.change_lease(id, LeaseChange::Revoke).await {
                    tracing::debug!(lease = %id, %error, "cannot revoke a lease; it ends after its time");
                }
            });
        }
    }
}
