//! A local copy of the values with a prefix.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use duet_proto::{
    Age, Consistency, Element, ElementChange, Entry, Error, Freshness, IntoBytes, Item, KeyChange, KeyRange,
};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

use crate::{CallOptions, Changes, ClientError, Event, Namespace, Value};

#[derive(Debug, Default, PartialEq, Eq)]
struct Values {
    plain: BTreeMap<Bytes, Value>,
    typed: BTreeMap<Element, Value>,
}

impl Values {
    /// Returns the elements of the typed value with this key.
    fn elements_of(&self, key: &[u8]) -> impl Iterator<Item = (&Element, &Value)> {
        let first = Element::counter(Bytes::copy_from_slice(key));
        self.typed.range(first..).take_while(move |(element, _)| element.key == key)
    }
}

/// A local copy of the values with a prefix, for configuration and feature flags. A watch keeps it current until the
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
    /// The age that the member's copy had at that time.
    lag: Duration,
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
        let range = KeyRange::prefix(prefix);
        let start = |namespace: &Namespace| {
            namespace.watch(range.clone()).with_present().with_types().with_progress().restarting().start()
        };
        let mut changes = match start(self).await {
            // A program that starts at a cut-off site needs its settings all the more.
            Err(ClientError::Cluster(Error::NoQuorum { .. })) => {
                start(&self.with(CallOptions { consistency: Consistency::Local, ..self.options() })).await?
            }
            changes => changes?,
        };

        let after = self.options().timeout.unwrap_or(self.handle.cluster.options().timeout);
        let silent = |_| ClientError::TimedOut { after, why: "the next page of the copy has not arrived".into() };
        let mut state = State::loading();
        while state.loading.is_some() {
            state.apply(timeout(after, changes.next_group()).await.map_err(silent)??);
        }
        state.note_age(changes.age());

        let (sender, state) = watch::channel(state);
        tokio::spawn(follow(changes, sender));
        Ok(Mirror { state })
    }
}

impl Mirror {
    /// Returns the value of a key. The key includes the prefix.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<Value> {
        self.state.borrow().values.plain.get(key.as_ref()).cloned()
    }

    /// Returns the number of a counter, the members of a set, or the fields of a map.
    pub fn items(&self, key: impl AsRef<[u8]>) -> Vec<Item> {
        let item =
            |(element, found): (&Element, &Value)| Item::new(element.clone(), found.value.clone(), found.stamp, None);
        self.state.borrow().values.elements_of(key.as_ref()).map(item).collect()
    }

    /// Returns all entries at one moment, ordered by key. They never show a part of a transaction.
    #[must_use]
    pub fn entries(&self) -> Vec<Entry> {
        let entry = |(key, found): (&Bytes, &Value)| Entry {
            key: key.clone(),
            stamp: found.stamp,
            value: found.value.clone(),
        };
        self.state.borrow().values.plain.iter().map(entry).collect()
    }

    /// Returns the time since a replica has last confirmed the copy. Without an outage, that is at most 20 seconds.
    #[must_use]
    pub fn age(&self) -> Duration {
        let state = self.state.borrow();
        state.confirmed.elapsed().saturating_add(state.lag)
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
            Ok(events) => sender.send_if_modified(|state| {
                state.note_age(changes.age());
                state.apply(events)
            }),
            Err(error) => return sender.send_modify(|state| state.error = Some(error)),
        };
    }
}

impl State {
    fn loading() -> State {
        let loading = Some(Values::default());
        State { values: Values::default(), loading, confirmed: Instant::now(), lag: Duration::ZERO, error: None }
    }

    fn note_age(&mut self, age: Age) {
        self.lag = match age {
            Age::Current => Duration::ZERO,
            Age::AtMost(age) => age,
            _ => Duration::MAX,
        };
    }

    /// Returns whether the values have changed.
    fn apply(&mut self, events: impl IntoIterator<Item = Event>) -> bool {
        // Keys and values may share their memory with a whole answer.
        let copy = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
        let mut has_changed = false;
        for event in events {
            let is_change = matches!(event, Event::Changed(_) | Event::ElementChanged(_) | Event::Cleared(_));
            has_changed |= self.loading.is_none() && is_change;
            let values = self.loading.as_mut().unwrap_or(&mut self.values);
            match event {
                Event::Present(Entry { key, stamp, value })
                | Event::Changed(KeyChange { key, stamp, value: Some(value), .. }) => {
                    values.plain.insert(copy(&key), Value { value: copy(&value), stamp });
                }
                Event::PresentItem(Item { element, stamp, value, .. })
                | Event::ElementChanged(ElementChange { element, stamp, value: Some(value), .. }) => {
                    let element = Element { key: copy(&element.key), name: copy(&element.name), ..element };
                    values.typed.insert(element, Value { value: copy(&value), stamp });
                }
                Event::Changed(deleted) => drop(values.plain.remove(&deleted.key)),
                Event::ElementChanged(removed) => drop(values.typed.remove(&removed.element)),
                Event::Cleared(cleared) => {
                    let elements =
                        Vec::from_iter(values.elements_of(&cleared.key).map(|(element, _)| element.clone()));
                    elements.iter().for_each(|element| drop(values.typed.remove(element)));
                }
                Event::Restarted => self.loading = Some(Values::default()),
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
        let mut state = State::loading();
        assert!(state.apply([Event::Restarted, present("a"), present("b"), Event::Complete]));

        assert!(!state.apply([Event::Restarted, present("b"), present("c")]));
        assert!(state.values.plain.keys().eq(["a", "b"]));

        assert!(state.apply([Event::Complete]));
        assert!(state.values.plain.keys().eq(["b", "c"]));
    }
}
