//! Locks: one process at a time.
//!
//! Everyone who wants a lock writes a key with a lease: the lock's name, `/` and the id of the lease.
//! The oldest key has the lock. Each of the others waits for the end of the key before its own, so a
//! release wakes only one process, and the lock is given away in the order of the requests.
//! The holder watches its own key, because the delete of a range can remove it.

mod places;

use std::{future::Future, time::Duration};

use bytes::Bytes;
use duet_proto::{
    Action, Class, Compare, Consistency, Entry, Error, Expect, Freshness, IntoBytes, LeaseId, Lifetime, Mode, Stamp,
    WayInBug, lock_queue,
};
use duet_routing::deadline;
use tokio::time::{sleep, timeout_at};

use self::places::{Place, ended, key};
use crate::{CallOptions, ClientError, Lease, Namespace};

/// The time after which the lock of a process that has died is free.
const LEASE_TIME: Duration = Duration::from_secs(10);

/// A lock that is not held yet. [`Namespace::lock`] returns it.
///
/// A process may lose its lock without knowing it yet: it was paused, or the network has failed. So
/// what the lock protects should refuse requests with a lower [`Lock::token`] than it has seen. Writes
/// to the same namespace can demand the lock with [`Txn::when_held`](crate::Txn::when_held).
///
/// ```no_run
/// # async fn example(jobs: duet_client::Namespace) -> Result<(), duet_client::ClientError> {
/// let lock = jobs.lock("nightly").value("host-7").acquire().await?;
/// tokio::select! {
///     () = run_the_job(lock.token()) => lock.release().await?,
///     () = lock.lost() => println!("another host may run it now"),
/// }
/// # Ok(())
/// # }
/// # async fn run_the_job(token: u64) {}
/// ```
///
/// To elect a leader, use a lock and its value: [`Namespace::lock_holder`] returns the value of the
/// process that has the lock.
#[derive(Clone, Debug)]
#[must_use = "a lock is not held before `acquire`"]
pub struct NewLock {
    namespace: Namespace,
    prefix: Bytes,
    value: Bytes,
    lease: Duration,
}

/// A lock that this process holds. Dropping it releases the lock soon.
#[derive(Debug)]
#[must_use = "dropping a lock releases it"]
pub struct Lock {
    lease: Lease,
    place: Entry,
}

/// The process that holds a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    /// The value that it has given.
    pub value: Bytes,
    /// Its [`Lock::token`].
    pub token: u64,
}

fn token(stamp: Stamp) -> u64 {
    stamp.hlc.0
}

fn prefix(name: impl IntoBytes) -> Bytes {
    [&name.into_bytes()[..], b"/"].concat().into()
}

impl Namespace {
    /// Starts to build a lock. Its keys begin with `name` and `/`. Data may do so, too, but the delete of that prefix
    /// ends the lock. For strong namespaces.
    pub fn lock(&self, name: impl IntoBytes) -> NewLock {
        // An old answer could lack the holder's own key.
        let current =
            CallOptions { consistency: Consistency::Linearizable, freshness: Freshness::Default, ..self.options() };
        NewLock { namespace: self.with(current), prefix: prefix(name), value: Bytes::new(), lease: LEASE_TIME }
    }

    /// Returns who holds a lock.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn lock_holder(&self, name: impl IntoBytes) -> Result<Option<Holder>, ClientError> {
        let (waiting, _) = places::all(self, &prefix(name), false).await?;
        let first = lock_queue::holder(&waiting, Place::rank);
        Ok(first.map(|Place { entry, .. }| Holder { value: entry.value.clone(), token: token(entry.stamp) }))
    }
}

impl NewLock {
    /// Sets a value that others can read, such as the name of this process.
    pub fn value(mut self, value: impl IntoBytes) -> NewLock {
        self.value = value.into_bytes();
        self
    }

    /// Sets the time after which the lock is free if this process dies. Default: 10 seconds.
    pub fn lease_time(mut self, time: Duration) -> NewLock {
        self.lease = time;
        self
    }

    /// Waits until this process holds the lock. A process that waits during an outage loses its place
    /// in the queue after the time of its lease, and then waits at the end. Dropping the future ends
    /// the wait soon, if the process lives on; see [`NewLock::acquire_unless`].
    ///
    /// # Errors
    /// [`ClientError`] if the cluster cannot be reached at first, or `Unsupported` if the namespace is
    /// or becomes eventual.
    pub async fn acquire(self) -> Result<Lock, ClientError> {
        self.wait(&mut None).await
    }

    /// Waits until this process holds the lock, or until `interrupted` is ready. In that case, it
    /// returns `None` after the process has left the queue. A process that simply ends while it waits
    /// would block the lock for the time of its lease, once it is its turn.
    ///
    /// ```no_run
    /// # async fn example(jobs: duet_client::Namespace) -> Result<(), duet_client::ClientError> {
    /// use std::time::Duration;
    ///
    /// let patience = tokio::time::sleep(Duration::from_secs(60));
    /// match jobs.lock("nightly").acquire_unless(patience).await? {
    ///     Some(lock) => lock.release().await?,
    ///     None => println!("another process is busy with it"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`NewLock::acquire`].
    pub async fn acquire_unless(self, interrupted: impl Future<Output = ()>) -> Result<Option<Lock>, ClientError> {
        let mut place = None;
        tokio::select! {
            biased;
            lock = self.wait(&mut place) => return lock.map(Some),
            () = interrupted => {}
        }
        if let Some(lease) = place
            && let Err(error) = lease.revoke().await
        {
            tracing::debug!(%error, "cannot leave the queue of a lock; the place ends after the time of its lease");
        }
        Ok(None)
    }

    /// Returns the lock if it is free.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn try_acquire(self) -> Result<Option<Lock>, ClientError> {
        let mut place = None;
        let (own, before) = match self.join(&mut place).await? {
            (_, Some(own)) => (own, None),
            (lease, None) => self.position(lease).await?,
        };
        let Some(lease) = place else { return Ok(None) };
        if lease.is_lost() {
            return Err(Error::LeaseNotFound { lease: lease.id() }.into());
        }
        if before.is_none() {
            return Ok(Some(self.held(lease, own)));
        }
        lease.revoke().await?;
        Ok(None)
    }

    /// Gives a lease a place in the queue unless it has one, and waits for its turn. Returns the token, or `None` after `wait`.
    /// The lease then keeps its place until [`NewLock::leave`]. Use this if the [lease](Lease::id) belongs to another
    /// process, or holds several locks.
    ///
    /// # Errors
    /// As [`NewLock::acquire`].
    pub async fn queue(&self, lease: LeaseId, wait: Duration) -> Result<Option<u64>, ClientError> {
        Ok(self.queue_for_place(lease, wait).await?.map(|place| token(place.stamp)))
    }

    /// Like [`NewLock::queue`], but returns the key of the place and its version. The lease holds the lock as long as the key has
    /// this version, which a transaction can compare and a watch can follow.
    ///
    /// # Errors
    /// As [`NewLock::acquire`].
    pub async fn queue_for_place(&self, lease: LeaseId, wait: Duration) -> Result<Option<Entry>, ClientError> {
        let until = deadline(wait);
        let conditions = vec![Compare { key: key(&self.prefix, lease), expect: Expect::Absent }.into()];
        let actions = vec![Action::If { conditions, at_start: false, then: 1, otherwise: 0 }, self.put(lease)];
        if let Some(own) = places::take(&self.namespace, &self.prefix, lease, actions).await? {
            return Ok(Some(own));
        }
        let mut first_token = None;
        loop {
            let (own, before) = self.position(lease).await?;
            if token(own.stamp) < *first_token.get_or_insert(token(own.stamp)) {
                // A restore has brought back an earlier place of this lease.
                return Err(Error::LeaseNotFound { lease }.into());
            }
            let Some(before) = before else { return Ok(Some(own)) };
            let Ok(waited) = timeout_at(until, ended(&self.namespace, &before)).await else { return Ok(None) };
            waited?;
        }
    }

    /// Takes a lease out of the queue, and so releases its lock.
    ///
    /// # Errors
    /// As [`Namespace::delete`].
    pub async fn leave(&self, lease: LeaseId) -> Result<(), ClientError> {
        self.namespace.delete(key(&self.prefix, lease)).await.map(drop)
    }

    /// Waits until this process holds the lock. Until then, `place` has the lease of its place in the
    /// queue, so that the caller can give that up.
    async fn wait(&self, place: &mut Option<Lease>) -> Result<Lock, ClientError> {
        match self.join(place).await {
            // A holder from before a restore can keep the lock for longer than one request waits.
            Err(ClientError::Cluster(Error::Changing { .. })) => *place = None,
            Err(error) => return Err(error),
            Ok((_, Some(own))) if let Some(lease) = place.take_if(|lease| !lease.is_lost()) => {
                return Ok(self.held(lease, own));
            }
            Ok(_) => {}
        }
        let mut round = 0;
        loop {
            match self.turn(place).await {
                Ok(Some(lock)) => return Ok(lock),
                Ok(None) | Err(ClientError::Cluster(Error::LeaseNotFound { .. })) => *place = None,
                // The wait outlives every outage, as a watch does.
                Err(error) if matches!(error.class(), Class::Retry | Class::Unknown) => {
                    tracing::debug!(namespace = %self.namespace.name(), %error, "cannot wait for a lock; trying again");
                    sleep(self.namespace.handle.cluster.backoff(round)).await;
                    round += 1;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Waits until it is the turn of the lease in `place`. Without a live one, it first takes another
    /// place. Returns `None` if the lease was lost meanwhile.
    async fn turn(&self, place: &mut Option<Lease>) -> Result<Option<Lock>, ClientError> {
        if place.as_ref().is_none_or(Lease::is_lost) {
            self.join(place).await?;
        }
        while let Some(lease) = place.as_ref() {
            let (own, before) = self.position(lease.id()).await?;
            let Some(before) = before else {
                // During an outage, the answer can come after the end of the lease.
                return Ok(place.take().filter(|lease| !lease.is_lost()).map(|lease| self.held(lease, own)));
            };
            tokio::select! {
                biased;
                ended = ended(&self.namespace, &before) => ended?,
                () = lease.lost() => return Ok(None),
            }
        }
        Ok(None)
    }

    /// Takes a place at the end of the queue. Returns its lease, and also the place if it is known to have the lock.
    async fn join(&self, place: &mut Option<Lease>) -> Result<(LeaseId, Option<Entry>), ClientError> {
        // `place` has the lease before the key is written. If the caller then loses interest, the
        // lease ends, and a write that is still under way fails.
        let lease = place.insert(self.namespace.lease(self.lease).await?).id();
        Ok((lease, places::take(&self.namespace, &self.prefix, lease, vec![self.put(lease)]).await?))
    }

    fn put(&self, lease: LeaseId) -> Action {
        Action::Put { key: key(&self.prefix, lease), value: self.value.clone(), lifetime: Lifetime::Lease(lease) }
    }

    fn held(&self, lease: Lease, place: Entry) -> Lock {
        if !WayInBug::LocksUnwatched.is_planted() {
            lease.lose_after(places::taken_away(self.namespace.clone(), place.clone(), self.lease));
        }
        Lock { lease, place }
    }

    /// Returns the place of a lease, and the one before it. `None` if this process has the lock.
    async fn position(&self, lease: LeaseId) -> Result<(Entry, Option<Entry>), ClientError> {
        let (waiting, mode) = places::all(&self.namespace, &self.prefix, true).await?;
        if mode == Mode::Eventual {
            // Each member has its own view of the queue, and no member ends the leases.
            let why = "locks need a strong namespace".into();
            return Err(Error::Unsupported { mode, why }.into());
        }
        let position = lock_queue::position(&waiting, &key(&self.prefix, lease), Place::rank);
        let (own, before) = position.ok_or(Error::LeaseNotFound { lease })?;
        Ok((own.entry.clone(), before.map(|place| place.entry.clone())))
    }
}

impl Lock {
    /// Returns a number that is higher than those of all earlier holders.
    #[must_use]
    pub fn token(&self) -> u64 {
        token(self.place.stamp)
    }

    pub(crate) fn is_held(&self) -> Compare {
        Compare { key: self.place.key.clone(), expect: Expect::Stamp(self.place.stamp) }
    }

    /// Waits until the lock is lost: its key was changed, or its [lease is lost](Lease::lost). From then on,
    /// another process may hold it.
    pub async fn lost(&self) {
        self.lease.lost().await;
    }

    /// Returns whether the lock is lost.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.lease.is_lost()
    }

    /// Returns the moment at which another process may get the lock if the cluster cannot be reached
    /// before; see [`Lease::lasts_until`]. `None` if the lock is lost.
    #[must_use]
    pub fn lasts_until(&self) -> Option<std::time::Instant> {
        self.lease.lasts_until()
    }

    /// Releases the lock.
    ///
    /// # Errors
    /// [`ClientError`]. The lock is then free after the time of its lease.
    pub async fn release(self) -> Result<(), ClientError> {
        self.lease.revoke().await
    }
}
