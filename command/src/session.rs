//! `--session FILE`: continues a session of eventual namespaces in the next command.
//!
//! The next command with the same file reads data that is at least as new, from any member: a `get`
//! after a `put` returns the written value. The file holds the tokens of the session
//! ([`duet_client::Namespace::tokens`]), a few bytes for each node.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{Seek, Write},
    path::{Path, PathBuf},
};

use duet_client::{Client, SessionToken};
use duet_proto::{ClusterName, NamespaceId, NamespaceName, Token};
use serde::{Deserialize, Serialize};

use crate::failure::{Failure, about};

/// The largest session file.
const FILE_BYTES: usize = 16 << 20;

/// The session of one command.
pub struct Session {
    path: PathBuf,
    /// The namespace of the command.
    namespace: NamespaceName,
    /// The session that the file had at the start. The client may have removed lost writes from it, which must not return.
    resumed: Option<SavedSession>,
}

/// The contents of the file.
#[derive(Default, Serialize, Deserialize)]
struct Document {
    /// Tokens of another cluster are ignored.
    cluster: Option<ClusterName>,
    namespaces: BTreeMap<NamespaceName, SavedSession>,
}

#[derive(PartialEq, Serialize, Deserialize)]
struct SavedSession {
    /// A namespace that is deleted and created again gets another id.
    id: NamespaceId,
    tokens: Vec<Token>,
    /// The same, with the writes that got no answer. Earlier releases ignore it.
    text: Option<SessionToken>,
}

impl Session {
    /// Continues the session in a file, or begins one if the file does not exist.
    ///
    /// # Errors
    /// If the file cannot be used or is not a session file.
    pub fn resume(path: &Path, namespace: NamespaceName, client: &Client) -> Result<Session, Failure> {
        let mut session = Session { path: path.to_owned(), namespace, resumed: None };
        let mut document = session.join(&session.open()?, client)?;
        if let Some((_, id)) = place(client, &session.namespace) {
            session.resumed = document.namespaces.remove(&session.namespace).filter(|saved| Some(saved.id) == id);
        }
        Ok(session)
    }

    /// Saves the session for the next command.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn keep(&self, client: &Client) -> Result<(), Failure> {
        let mut file = self.open()?;
        // Another command may have written the file meanwhile.
        let mut document = self.join(&file, client)?;
        if let Some((cluster, Some(id))) = place(client, &self.namespace) {
            let namespace = client.namespace(self.namespace.as_str())?;
            let saved = SavedSession { id, tokens: namespace.tokens(), text: Some(namespace.session_token()) };
            document.cluster = Some(cluster);
            document.namespaces.insert(self.namespace.clone(), saved);
        }
        let text = serde_json::to_vec(&document).map_err(|e| Failure::failed(e.to_string()))?;
        let written =
            file.rewind().and_then(|()| file.write_all(&text)).and_then(|()| file.set_len(text.len() as u64));
        written.map_err(about(&self.path))
    }

    /// Opens and locks the file.
    fn open(&self) -> Result<File, Failure> {
        let open = || {
            let file = crate::files::private_file().open(&self.path)?;
            file.lock().map(|()| file)
        };
        open().map_err(about(&self.path))
    }

    /// Adds the tokens in the file to the client's session. Returns the contents of the file for
    /// this cluster.
    fn join(&self, file: &File, client: &Client) -> Result<Document, Failure> {
        let text = crate::files::read_at_most(file, FILE_BYTES).map_err(about(&self.path))?;
        let document = if text.is_empty() { Ok(Document::default()) } else { serde_json::from_slice(&text) };
        let document: Document = document.map_err(|e| {
            Failure::failed(format!(
                "{} is not a session file: {e}; name another file with --session",
                self.path.display()
            ))
        })?;
        let Some((cluster, id)) = place(client, &self.namespace) else { return Ok(document) };
        if document.cluster.as_ref().is_some_and(|of| *of != cluster) {
            return Ok(Document::default());
        }
        // The answering node may not know the id of a new namespace yet.
        if let Some(kept) = document.namespaces.get(&self.namespace).filter(|kept| id.is_none_or(|id| kept.id == id))
            && self.resumed.as_ref() != Some(kept)
        {
            let namespace = client.namespace(self.namespace.as_str())?;
            namespace.resume(&kept.tokens);
            kept.text.iter().for_each(|text| namespace.resume_session(text));
        }
        Ok(document)
    }
}

/// The name of the cluster and the id of a namespace, as far as the client knows them.
pub fn place(client: &Client, name: &NamespaceName) -> Option<(ClusterName, Option<NamespaceId>)> {
    let topology = client.last_topology()?;
    let info = topology.namespaces.iter().find(|info| info.name == *name);
    Some((topology.cluster.clone(), info.map(|info| info.id)))
}
