//! The rows of a site.
//!
//! ```text
//!   site/ g                      the grants, and the names of the copies
//!   site/ s · name · place       an entry of a large stage, or its absence
//!   site/ l · name               that stage is complete, and is being installed
//! ```

use std::collections::BTreeSet;

use bytes::Bytes;
use duet_proto::{NamespaceId, NamespaceName, Stamp, escape, frame, row, sites::Grants};
use duet_store::{Batch, StoreError, View, layout};
use duet_typed::{Rows, Stored};
use serde::{Deserialize, Serialize};

use crate::{
    cluster::copies::Held,
    node_rows::{Reader, put},
};

pub(super) const READER: Reader = Reader { owner: "the site" };

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Saved {
    pub(super) grants: Grants,
    /// A name stands here before its namespace is created, and until it is deleted.
    pub(super) copies: BTreeSet<NamespaceName>,
    /// The addresses that the site has learned.
    pub(super) nodes: Vec<String>,
}

pub(super) fn saved(store: &dyn View) -> Result<Saved, StoreError> {
    Ok(READER.get(store, &[layout::SITE, b"g"].concat())?.unwrap_or_default())
}

pub(super) fn save(batch: &mut Batch, saved: &Saved) {
    put(batch, [layout::SITE, b"g"].concat().into(), saved);
}

pub(super) fn held(store: &dyn View, id: NamespaceId) -> Result<Option<Held>, StoreError> {
    let record = Stored::new(store, id).get(&row::copy_state_key())?;
    record
        .as_ref()
        .and_then(|record| record.live())
        .map(|value| frame::decode(value).map_err(|error| READER.unreadable(&error)))
        .transpose()
}

/// Returns the description and the version of the state that is being installed.
pub(super) fn loading(store: &dyn View, name: &NamespaceName) -> Result<Option<(Held, Stamp)>, StoreError> {
    READER.get(store, &loading_key(name))
}

pub(super) fn loading_key(name: &NamespaceName) -> Bytes {
    prefix(b'l', name).into()
}

pub(super) fn stage_prefix(name: &NamespaceName) -> Vec<u8> {
    prefix(b's', name)
}

fn prefix(kind: u8, name: &NamespaceName) -> Vec<u8> {
    let mut key = [layout::SITE, &[kind]].concat();
    escape(name.as_str().as_bytes(), &mut key);
    key
}
