//! The guarantees of single requests: the freshness of reads, the age of their answers, and the copies of writes.

use duet_proto::{Age, Freshness, IntoBytes};

use crate::{CallOptions, ClientError, Namespace, Value};

impl Namespace {
    /// Returns a handle whose reads are this fresh.
    ///
    /// ```no_run
    /// # async fn example(prices: duet_client::Namespace) -> Result<(), duet_client::ClientError> {
    /// use std::time::Duration;
    /// use duet_client::Freshness;
    ///
    /// let nearby = prices.freshness(Freshness::Within(Duration::from_secs(2)));
    /// let (price, age) = nearby.get_with_age("tea").await?;
    /// println!("{price:?} is {age}");
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn freshness(&self, freshness: Freshness) -> Namespace {
        self.with(CallOptions { freshness, ..self.handle.options })
    }

    /// Returns a handle whose eventual writes wait for this many members; see [`CallOptions::copies`].
    #[must_use]
    pub fn copies(&self, copies: u32) -> Namespace {
        self.with(CallOptions { copies, ..self.handle.options })
    }

    /// Returns the value of a key, and how old the answer may be.
    ///
    /// # Errors
    ///
    /// [`ClientError`].
    pub async fn get_with_age(&self, key: impl IntoBytes) -> Result<(Option<Value>, Age), ClientError> {
        let tracked = self.track_age();
        Ok((tracked.get(key).await?, tracked.age()))
    }

    /// Returns a handle that remembers the [age](Namespace::age) of its reads. Its clones, scans, counters, sets and maps
    /// share that memory.
    #[must_use]
    pub fn track_age(&self) -> Namespace {
        self.handle.clone().track_age().into()
    }

    /// Returns the age of the oldest answer since [`Namespace::track_age`]. Without that call, the age is unknown.
    #[must_use]
    pub fn age(&self) -> Age {
        self.handle.age()
    }
}
