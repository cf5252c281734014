//! Lists of keys: in either direction, by folder, or only counted.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Entry, Error, Item, KeyRange, ScanLimit};

/// A request for one page of a list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyScan {
    /// The keys.
    pub range: KeyRange,
    /// Whether the last key comes first.
    pub reverse: bool,
    /// The keys with a `/` after this many bytes are listed as their folder.
    pub folders_after: Option<u32>,
    /// Whether counters, sets and maps are listed beside the plain values.
    pub with_types: bool,
    /// Whether the page has only its count. The count may exceed the limit of the page.
    pub count_only: bool,
    /// The limits of the page. Its last key may exceed them.
    pub limit: ScanLimit,
    /// The revision as of which a strong namespace with a history is read.
    pub revision: Option<u64>,
}

/// A line of a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Listed {
    /// A plain value.
    Entry(Entry),
    /// A counter, or the first element of a set or a map.
    Typed(Item),
    /// All keys with this prefix, which ends with `/`.
    Folder(Bytes),
}

/// A page of a list. It can be short or empty although more follows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyPage {
    /// The lines, in the direction of the list.
    pub lines: Vec<Listed>,
    /// The number of lines, also if they are left out.
    pub count: u64,
    /// The range of the next page, or `None` at the end.
    pub rest: Option<KeyRange>,
}

impl Listed {
    /// Returns the key, or the prefix of the folder.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        match self {
            Listed::Entry(entry) => &entry.key,
            Listed::Typed(item) => &item.element.key,
            Listed::Folder(prefix) => prefix,
        }
    }
}

impl KeyScan {
    /// Returns the folder that stands for a key in this list.
    #[must_use]
    pub fn folder_of(&self, key: &Bytes) -> Option<Bytes> {
        let skipped = self.folders_after? as usize;
        let slash = key.get(skipped..)?.iter().position(|byte| *byte == b'/')?;
        Some(key.slice(..=skipped + slash))
    }

    /// Returns the keys that follow a key in the direction of the list. `None` if there cannot be any.
    #[must_use]
    pub fn after(&self, key: &Bytes) -> Option<KeyRange> {
        if self.reverse { self.range.before(key) } else { self.range.after(key) }
    }

    /// Returns the keys that follow the line of a key. If that line is a folder, they include none of its keys.
    #[must_use]
    pub fn after_line(&self, key: &Bytes) -> Option<KeyRange> {
        match self.folder_of(key) {
            Some(folder) if self.reverse => self.range.before(&folder),
            Some(folder) => self.range.starting_at(KeyRange::prefix(folder).end?),
            None => self.after(key),
        }
    }

    pub(crate) fn validate(&self) -> Result<(), Error> {
        self.range.validate()?;
        self.limit.validate()
    }
}
