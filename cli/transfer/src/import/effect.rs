//! Compares records with the namespace, so that an import can ask before it replaces values, and count them.

use std::{collections::HashSet, sync::Mutex};

use duet_cli_common::entries::Listing;
use duet_client::{ActionResult, ClientError, Namespace};
use duet_proto::{Action, Element, Error, KeyRange, Kind, Op, Outcome, TypedAction, number};
use duet_routing::Routed;

use super::{Name, Record, fingerprint};

/// The number of names that are remembered in place of reads. An endless pipe must not fill the memory.
const REMEMBERED: usize = 4_000_000;

/// The effect of one record on the namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    Adds,
    Replaces,
    /// The namespace has the same value already.
    Repeats,
    /// The present value was not read, because the user lacks the permission or because this is a restore.
    Unknown,
}

/// The reader of present values.
pub(super) struct Comparer {
    namespace: Namespace,
    /// The names of the earlier records, if the namespace had none of the file's names. Only these need a read.
    written: Mutex<Option<HashSet<u64>>>,
}

impl Comparer {
    /// Returns a comparer. `all_new` says that the namespace has none of the names in the file.
    pub(super) fn new(namespace: &Namespace, all_new: bool) -> Comparer {
        Comparer { namespace: namespace.clone(), written: Mutex::new(all_new.then(HashSet::new)) }
    }

    /// Returns the effect that writing the record would have now.
    pub(super) async fn effect(&self, record: &Record) -> Result<Effect, ClientError> {
        if self.is_certainly_new(&record.name) {
            return Ok(Effect::Adds);
        }
        let present = match &record.name {
            Name::Key(key) => self.namespace.get(key.clone()).await.map(|found| found.map(|found| found.value)),
            Name::Element(element) => self.element(element).await,
        };

        let is_counter = matches!(record.name, Name::Element(Element { kind: Kind::Counter, .. }));
        match present {
            Ok(None) => Ok(Effect::Adds),
            Ok(Some(value)) if value == record.value => Ok(Effect::Repeats),
            Ok(Some(value)) if is_counter && number(&value) == number(&record.value) => Ok(Effect::Repeats),
            Ok(Some(_)) | Err(ClientError::Cluster(Error::WrongType { .. })) => Ok(Effect::Replaces),
            Err(ClientError::Cluster(Error::Denied(_))) => Ok(Effect::Unknown),
            Err(error) => Err(error),
        }
    }

    fn is_certainly_new(&self, name: &Name) -> bool {
        let Ok(mut written) = self.written.lock() else { return false };
        written.take_if(|names| names.len() >= REMEMBERED);
        written.as_mut().is_some_and(|names| names.insert(fingerprint(name)))
    }

    async fn element(&self, element: &Element) -> Result<Option<bytes::Bytes>, ClientError> {
        let actions = vec![Action::Typed(TypedAction::Get(element.clone()))];
        let Outcome::Batch(batch) = self.namespace.routing().run(Op::Batch { actions }).await?.outcome else {
            return Ok(None);
        };
        Ok(batch.results.into_iter().find_map(|result| match result {
            ActionResult::Read { mut entries, .. } => entries.pop().map(|entry| entry.value),
            _ => None,
        }))
    }
}

/// Returns whether the namespace is known to have no keys.
pub(super) async fn is_empty(namespace: &Namespace) -> bool {
    matches!(Listing::new(namespace, KeyRange::all(), 1, true).next().await, Ok(None))
}
