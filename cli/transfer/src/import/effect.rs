//! Compares records with the namespace, so that an import can ask before it replaces values, and count them.

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use duet_client::{ActionResult, ClientError, Namespace};
use duet_command::entries::Listing;
use duet_proto::{Action, Element, Error, Expiry, KeyRange, Kind, TypedAction, number};
use tokio::sync::OnceCell;

use super::{Name, Record, batches::SharedBatches, fingerprint};

/// The number of names that are remembered in place of reads. An endless pipe must not fill the memory.
const REMEMBERED: usize = 4_000_000;
/// An import moves each expiry by the time of its request. So an expiry that is this much earlier counts as the same.
const SAME_EXPIRY: Duration = Duration::from_secs(2);

/// The effect of one record on the namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    Adds,
    /// The value changes, ends earlier, or loses its TTL.
    Replaces,
    /// The namespace has the same value already.
    Repeats,
    /// The key has another type, so the write would be refused.
    Clashes,
    /// The present value was not read, because the user lacks the permission or because this is a restore.
    Unknown,
}

/// The reader of present values.
pub(super) struct Comparer {
    namespace: Namespace,
    batches: SharedBatches,
    /// Whether the namespace may have a counter, a set or a map.
    pub(super) has_typed: bool,
    /// The names of the earlier records, if the namespace had none of the file's names. Only these need a read.
    written: Mutex<Option<HashSet<u64>>>,
    /// For each typed key with a TTL in the file: whether its first record has let the present elements end earlier.
    shortened: Mutex<HashMap<u64, Arc<OnceCell<bool>>>>,
}

/// A value in the namespace.
struct Present {
    value: Bytes,
    expiry: Option<Expiry>,
}

impl Comparer {
    /// Returns a comparer. `all_new` says that the namespace has none of the names in the file.
    pub(super) async fn new(namespace: &Namespace, all_new: bool) -> Comparer {
        Comparer {
            namespace: namespace.clone(),
            batches: SharedBatches::new(namespace),
            has_typed: !all_new && has_typed(namespace, KeyRange::all()).await.unwrap_or(true),
            written: Mutex::new(all_new.then(HashSet::new)),
            shortened: Mutex::default(),
        }
    }

    /// Returns the effect that writing the record would have now. `ttl` is its TTL, if the file has that in place of a time.
    pub(super) async fn effect(&self, record: &Record, ttl: Option<Duration>) -> Result<Effect, ClientError> {
        if self.is_certainly_new(&record.name) {
            return Ok(Effect::Adds);
        }
        // Most records are new. Without the box, each of them would have room for a comparison.
        match Box::pin(self.compare(record, ttl)).await {
            Err(ClientError::Cluster(Error::WrongType { .. })) => Ok(Effect::Clashes),
            Err(ClientError::Cluster(Error::Denied(_))) => Ok(Effect::Unknown),
            effect => effect,
        }
    }

    async fn compare(&self, record: &Record, ttl: Option<Duration>) -> Result<Effect, ClientError> {
        let left = match record.expires_ms.filter(|_| record.lease.is_none()) {
            Some(at_ms) => Some(self.namespace.time_until(at_ms).await?),
            None => ttl,
        };
        // The import leaves an expired record out.
        if left.is_some_and(|left| left.is_zero()) {
            return Ok(Effect::Adds);
        }
        let is_same = match &record.name {
            Name::Key(key) => {
                let range = KeyRange::key(key.clone());
                let read = Action::Read { range: range.clone(), limit: 1, keys_only: false };
                let Some(present) = self.read(read, record.bytes()).await? else {
                    let clashes = self.has_typed && self.batches.alone(has_typed(&self.namespace, range)).await?;
                    return Ok(if clashes { Effect::Clashes } else { Effect::Adds });
                };
                let loses_ttl = present.expiry.is_some() && left.is_none() && record.lease.is_none();
                present.value == record.value && !loses_ttl && !self.ends_later(&present, left).await?
            }
            Name::Element(element) if self.shortens(element, left).await? => false,
            Name::Element(element) => {
                let read = Action::Typed(TypedAction::Get(element.clone()));
                let Some(Present { value, .. }) = self.read(read, record.bytes()).await? else {
                    return Ok(Effect::Adds);
                };
                value == record.value || element.kind == Kind::Counter && number(&value) == number(&record.value)
            }
        };
        Ok(if is_same { Effect::Repeats } else { Effect::Replaces })
    }

    /// Returns whether a TTL lets the elements that a key had before the import end earlier.
    async fn shortens(&self, element: &Element, left: Option<Duration>) -> Result<bool, ClientError> {
        let once = self.shortened.lock().ok().filter(|_| self.has_typed && left.is_some()).map(|mut keys| {
            if keys.len() >= REMEMBERED {
                keys.clear();
            }
            keys.entry(fingerprint(&element.key)).or_default().clone()
        });
        let Some(once) = once else { return Ok(false) };
        let first = TypedAction::List { from: Element { name: Bytes::new(), ..element.clone() }, limit: 1 };
        let judge = async || match self.read(Action::Typed(first), element.key.len()).await? {
            Some(present) => self.ends_later(&present, left).await,
            None => Ok(false),
        };
        once.get_or_try_init(judge).await.copied()
    }

    /// Returns whether a value would outlive a record that has this time left.
    async fn ends_later(&self, present: &Present, left: Option<Duration>) -> Result<bool, ClientError> {
        match (left, present.expiry.and_then(|expiry| expiry.deadline())) {
            (Some(left), Some(at_ms)) => Ok(self.namespace.time_until(at_ms).await? > left + SAME_EXPIRY),
            (left, _) => Ok(left.is_some()),
        }
    }

    fn is_certainly_new(&self, name: &Name) -> bool {
        let Ok(mut written) = self.written.lock() else { return false };
        written.take_if(|names| names.len() >= REMEMBERED);
        written.as_mut().is_some_and(|names| names.insert(fingerprint(name)))
    }

    /// Reads the present value of a record of `bytes`.
    async fn read(&self, action: Action, bytes: usize) -> Result<Option<Present>, ClientError> {
        let result = self.batches.run(vec![action], bytes).await?;
        let Some(ActionResult::Read { mut entries, attributes, .. }) = result else { return Ok(None) };
        let expiry = attributes.first().and_then(|(_, attributes)| attributes.expiry);
        Ok(entries.pop().map(|entry| Present { value: entry.value, expiry }))
    }
}

async fn has_typed(namespace: &Namespace, range: KeyRange) -> Result<bool, ClientError> {
    Ok(namespace.items(range).next().await.transpose()?.is_some())
}

/// Returns whether the namespace is known to have no keys.
pub(super) async fn is_empty(namespace: &Namespace) -> bool {
    matches!(Listing::new(namespace, KeyRange::all(), 1, true).next().await, Ok(None))
}
