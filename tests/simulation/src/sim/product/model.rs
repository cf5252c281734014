//! The model of keys that have one writer. It is a map, whichever way a write takes and whatever operators do.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use duet_client::{Class, ClientError, KeyRange, Namespace};
use futures::TryStreamExt;
use parking_lot::Mutex;

use crate::sim::text;

/// What a client knows of its write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Done,
    Refused,
    /// It may take effect at any later time.
    Unknown,
}

impl Outcome {
    pub(super) fn of<T>(answer: &Result<T, ClientError>) -> Outcome {
        match answer {
            Ok(_) => Outcome::Done,
            Err(error) if error.class() == Class::Unknown => Outcome::Unknown,
            Err(_) => Outcome::Refused,
        }
    }
}

/// The values that a key may have in the end. `None` is its absence.
#[derive(Debug)]
struct Possible {
    acknowledged: Option<Bytes>,
    unknown: Vec<Option<Bytes>>,
}

/// The keys of one namespace. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct Model(Arc<Mutex<BTreeMap<Bytes, Possible>>>);

impl Model {
    /// Notes a write. `value` is what it leaves in the end: nothing for a delete, a short lifetime or a lease.
    pub(super) fn note(&self, key: &str, value: Option<&str>, outcome: Outcome) {
        let (mut keys, value) = (self.0.lock(), value.map(|value| Bytes::from(value.to_owned())));
        let possible =
            keys.entry(key.to_owned().into()).or_insert(Possible { acknowledged: None, unknown: Vec::new() });
        match outcome {
            Outcome::Done => possible.acknowledged = value,
            Outcome::Unknown => possible.unknown.push(value),
            Outcome::Refused => {}
        }
    }

    /// Returns the keys that certainly have a value now.
    pub(super) fn certain(&self) -> BTreeMap<Bytes, Bytes> {
        let keys = self.0.lock();
        let certain = keys.iter().filter(|(_, possible)| possible.unknown.is_empty());
        certain.filter_map(|(key, possible)| Some((key.clone(), possible.acknowledged.clone()?))).collect()
    }

    /// Compares a namespace with the model, after all short lifetimes and leases have ended.
    pub(super) async fn judge(&self, namespace: &Namespace) -> Result<(), String> {
        let scan = namespace.scan(KeyRange::all()).map_ok(|entry| (entry.key, entry.value));
        let found: BTreeMap<Bytes, Bytes> = scan.try_collect().await.map_err(text)?;
        for (key, possible) in self.0.lock().iter() {
            let found = found.get(key).cloned();
            if found != possible.acknowledged && !possible.unknown.contains(&found) {
                return Err(format!("{key:?} of {} is {found:?}, but the model has {possible:?}", namespace.name()));
            }
        }
        Ok(())
    }
}
