//! Counters, sets and maps.

use std::{collections::VecDeque, time::Duration};

use anyhow::{Result, ensure};
use duet_client::{ClientError, Map, Namespace, Set};

use super::{insist, progress::Activity};

pub(super) const COUNTER: &str = "counter";
const PERIOD: Duration = Duration::from_millis(200);
/// The number of elements of a set or a map.
const ELEMENTS: usize = 100;

/// Adds to a counter. In the end, each acknowledged addition must count once.
pub(super) async fn count(namespace: Namespace, mut activity: Activity) -> Result<()> {
    let counter = namespace.counter(COUNTER);
    let mut acknowledged = 0;
    let mut unknown = 0;
    while activity.next_step(PERIOD).await {
        match activity.count(counter.add(1).await) {
            Ok(_) => acknowledged += 1,
            Err(failure) => unknown += i64::from(failure.unknown),
        }
    }

    activity.finish().await;
    let sum = insist("the counter is read", || counter.get()).await?.unwrap_or(0);
    let expected = acknowledged..=acknowledged + unknown;
    ensure!(expected.contains(&sum), "{activity} is {sum}, but must be within {expected:?}");
    Ok(())
}

/// Adds new elements, and removes the oldest ones. The session must see each acknowledged element until its removal.
pub(super) async fn rotate(collection: Collection, mut activity: Activity) -> Result<()> {
    let mut elements = VecDeque::new();
    let mut next = 0;
    while activity.next_step(PERIOD).await {
        // After a failure, the next step adds the same element again.
        if activity.count(collection.add(next).await).is_ok() {
            elements.push_back(next);
            next += 1;
        }
        if elements.len() > ELEMENTS
            && let Some(oldest) = elements.pop_front()
        {
            collection.check(oldest, &activity).await?;
            insist("an element is removed", || collection.remove(oldest)).await?;
        }
    }

    activity.finish().await;
    for element in elements {
        collection.check(element, &activity).await?;
    }
    // The last addition may have an unknown outcome.
    let size = insist("the size is read", || collection.size()).await?;
    ensure!(size <= ELEMENTS as u64 + 1, "{activity} has {size} elements, so an acknowledged removal is lost");
    Ok(())
}

pub(super) enum Collection {
    Set(Set),
    Map(Map),
}

impl Collection {
    async fn add(&self, element: u64) -> Result<(), ClientError> {
        match self {
            Collection::Set(set) => set.add(element.to_string()).await.map(drop),
            Collection::Map(map) => map.set(element.to_string(), element.to_string()).await.map(drop),
        }
    }

    async fn remove(&self, element: u64) -> Result<bool, ClientError> {
        match self {
            Collection::Set(set) => set.remove(element.to_string()).await,
            Collection::Map(map) => map.remove(element.to_string()).await,
        }
    }

    async fn check(&self, element: u64, activity: &Activity) -> Result<()> {
        let exists = insist("an element is read", || self.contains(element)).await?;
        ensure!(exists, "{activity} lacks the acknowledged element {element}");
        Ok(())
    }

    async fn contains(&self, element: u64) -> Result<bool, ClientError> {
        let name = element.to_string();
        match self {
            Collection::Set(set) => set.contains(name).await,
            Collection::Map(map) => Ok(map.get(name.clone()).await?.is_some_and(|field| field.value == name)),
        }
    }

    async fn size(&self) -> Result<u64, ClientError> {
        match self {
            Collection::Set(set) => set.size().await,
            Collection::Map(map) => map.size().await,
        }
    }
}
