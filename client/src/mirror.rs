//! A local copy of the values with a prefix.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use duet_proto::{Entry, Error, Freshness, IntoBytes, KeyChange, KeyRange};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

use crate::{Changes, ClientError, Event, Namespace, Value};

type Values = BTreeMap<Bytes, Value>;

/// A local copy of the plain values with a prefix, for configuration and feature flags. A watch keeps it current until the
/// last clone is dropped. Reading it sends nothing, and also works during an outage.
///
/// ```no_run
/// # async fn example(config: duet_client::Namespace) -> Result<(), duet_client::ClientError> {
/// let mut flags = config.mirror("flags/").await?;
/// while flags.get("flags/open").is_none_or(|flag| flag.value != "yes") {
///     flags.changed().await?;
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Mirror {
    state: watch::Receiver<State>,
}

#[derive(Debug)]
struct State {
    values: Values,
    /// The next values, while all are being read. Readers never see a part of them.
    loading: Option<Values>,
    confirmed: Instant,
    error: Option<ClientError>,
}

impl Namespace {
    /// Reads the plain values with a prefix into a copy that stays current.
    ///
    /// # Errors
    /// [`ClientError`]. The timeout applies to each page.
    pub async fn mirror(&self, prefix: impl IntoBytes) -> Result<Mirror, ClientError> {
        if self.options().freshness != Freshness::Default {
            let why = "a mirror cannot keep a freshness; check its age instead".into();
            return Err(Error::InvalidRequest { why }.into());
        }
        let watch = self.watch(KeyRange::prefix(prefix)).with_present().with_progress().restarting();
        let mut changes = watch.start().await?;

        let after = self.options().timeout.unwrap_or(self.handle.cluster.options().timeout);
        let silent = |_| ClientError::TimedOut { after, why: "the next page of the copy has not arrived".into() };
        let mut state =
            State { values: Values::new(), loading: Some(Values::new()), confirmed: Instant::now(), error: None };
        while state.loading.is_some() {
            state.apply(timeout(after, changes.next_group()).await.map_err(silent)??);
        }

        let (sender, state) = watch::channel(state);
        tokio::spawn(follow(changes, sender));
        Ok(Mirror { state })
    }
}

impl Mirror {
    /// Returns the value of a key. The key includes the prefix.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<Value> {
        self.state.borrow().values.get(key.as_ref()).cloned()
    }

    /// Returns all entries at one moment, ordered by key. They never show a part of a transaction.
    #[must_use]
    pub fn entries(&self) -> Vec<Entry> {
        let entry = |(key, found): (&Bytes, &Value)| Entry {
            key: key.clone(),
            stamp: found.stamp,
            value: found.value.clone(),
        };
        self.state.borrow().values.iter().map(entry).collect()
    }

    /// Returns the time since a replica has last confirmed the copy. Without an outage, that is at most 20 seconds.
    #[must_use]
    pub fn age(&self) -> Duration {
        self.state.borrow().confirmed.elapsed()
    }

    /// Returns the error that has ended the watch, such as the loss of a permission. The copy then keeps its last values.
    #[must_use]
    pub fn error(&self) -> Option<ClientError> {
        self.state.borrow().error.clone()
    }

    /// Waits until the copy has changed since the last call.
    ///
    /// # Errors
    /// That of [`Mirror::error`].
    pub async fn changed(&mut self) -> Result<(), ClientError> {
        let changed = self.state.changed().await;
        let stopped = |_| ClientError::Configuration { why: "the runtime of the copy has ended".into() };
        self.error().map_or(changed.map_err(stopped), Err)
    }
}

async fn follow(mut changes: Changes, sender: watch::Sender<State>) {
    loop {
        let events = tokio::select! {
            biased;
            () = sender.closed() => return,
            events = changes.next_group() => events,
        };
        match events {
            Ok(events) => sender.send_if_modified(|state| state.apply(events)),
            Err(error) => return sender.send_modify(|state| state.error = Some(error)),
        };
    }
}

impl State {
    /// Returns whether readers see a change.
    fn apply(&mut self, events: impl IntoIterator<Item = Event>) -> bool {
        let mut has_changed = false;
        for event in events {
            has_changed |= self.loading.is_none() && matches!(event, Event::Changed(_));
            let values = self.loading.as_mut().unwrap_or(&mut self.values);
            match event {
                Event::Present(Entry { key, stamp, value })
                | Event::Changed(KeyChange { key, stamp, value: Some(value), .. }) => {
                    // These may share their memory with a whole answer.
                    values
                        .insert(Bytes::copy_from_slice(&key), Value { value: Bytes::copy_from_slice(&value), stamp });
                }
                Event::Changed(deleted) => drop(values.remove(&deleted.key)),
                Event::Restarted => self.loading = Some(Values::new()),
                Event::Complete if let Some(loaded) = self.loading.take() => {
                    has_changed |= loaded != self.values;
                    self.values = loaded;
                }
                _ => {}
            }
        }
        if self.loading.is_none() {
            self.confirmed = Instant::now();
        }
        has_changed
    }
}

#[cfg(test)]
mod tests {
    use duet_proto::Stamp;

    use super::*;

    fn present(key: &'static str) -> Event {
        Event::Present(Entry { key: key.into(), stamp: Stamp::default(), value: "on".into() })
    }

    #[test]
    fn a_second_reading_replaces_all_values_at_its_end() {
        let mut state = State { values: Values::new(), loading: None, confirmed: Instant::now(), error: None };
        assert!(state.apply([Event::Restarted, present("a"), present("b"), Event::Complete]));

        assert!(!state.apply([Event::Restarted, present("b"), present("c")]));
        assert!(state.values.keys().eq(["a", "b"]));

        assert!(state.apply([Event::Complete]));
        assert!(state.values.keys().eq(["b", "c"]));
    }
}
