//! The progress of an import, kept in a file so that an interrupted one can continue.

use std::{fs, io, path::Path};

use duet_command::{
    failure::{Failure, about},
    files::replace,
};
use duet_proto::{ClusterName, NamespaceId};
use serde::{Deserialize, Serialize};

use super::input::TextPosition;
use crate::args::ImportFormat;

/// How far an import has come.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Progress {
    /// The import that has come so far.
    pub(super) import: ImportId,
    /// All records before this place are written.
    pub(super) done: TextPosition,
    /// Their number.
    pub(super) records: u64,
}

/// Tells one import from another, apart from its input.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ImportId {
    /// The cluster, if a node has named it.
    pub(super) cluster: Option<ClusterName>,
    /// The namespace.
    pub(super) namespace: String,
    /// Its id, if a node has named it. A namespace that is deleted and created again gets another
    /// one.
    pub(super) id: Option<NamespaceId>,
    /// The format of the records.
    pub(super) format: ImportFormat,
    /// The byte between key and value.
    pub(super) delimiter: u8,
}

impl Progress {
    /// Reads the progress of an earlier run; `None` if there is no file.
    pub(super) fn load(path: &Path) -> Result<Option<Progress>, Failure> {
        match fs::read(path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map(Some).map_err(|e| {
                Failure::failed(format!(
                    "{} is not the state of an import: {e}; name another file with --state",
                    path.display()
                ))
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(about(path)(error)),
        }
    }

    /// Replaces the file in one step: a crash leaves the old one or the new one.
    pub(super) fn save(&self, path: &Path) -> Result<(), Failure> {
        let text = serde_json::to_vec(self).map_err(|e| Failure::failed(e.to_string()))?;
        replace(path, &text)
    }

    /// Checks that this is the progress of `import`.
    pub(super) fn check(&self, import: &ImportId) -> Result<(), Failure> {
        let ImportId { cluster, namespace, id, format, delimiter } = &self.import;
        let another = if *cluster != import.cluster {
            "cluster"
        } else if *namespace != import.namespace || id.zip(import.id).is_some_and(|(begun, now)| begun != now) {
            "namespace"
        } else if (*format, *delimiter) != (import.format, import.delimiter) {
            "format"
        } else {
            return Ok(());
        };
        Err(Failure::failed(format!(
            "the --state file belongs to an import with another {another}; \
             delete the file to start from the beginning"
        )))
    }
}
