//! The verdict on a cluster: the first line of `duet status`, and of each page of the console.

use std::collections::BTreeMap;

use duet_proto::{NamespaceId, NamespaceName, readable::counted};
use serde::Serialize;

use super::{
    Report,
    troubles::{Trouble, troubles},
};
use crate::{text::some_of, traffic::Traffic};

/// The state of a cluster in one or two sentences.
#[derive(Debug, Serialize)]
pub struct Verdict {
    pub level: Level,
    pub text: String,
    /// The reasons, and the commands that help.
    pub troubles: Vec<Trouble>,
}

/// How much a verdict demands an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    Good,
    Warning,
    /// Requests fail.
    Bad,
}

impl Report {
    /// Returns the verdict. Only the `traffic` between two reports shows that a quota of requests is reached.
    #[must_use]
    pub fn verdict(&self, traffic: Option<&BTreeMap<String, Traffic>>) -> Verdict {
        let troubles = troubles(self, traffic);
        let (level, text) = match &troubles[..] {
            [worst, ..] => (if worst.failing { Level::Bad } else { Level::Warning }, name_troubles(&troubles)),
            [] if self.centre.as_ref().is_some_and(|centre| centre.connected_to.is_none()) => {
                (Level::Warning, "This site has no link to its centre.".into())
            }
            [] if !self.healthy => {
                let problems = counted(self.problems.len() as u64, "problem");
                (Level::Warning, format!("No namespace is affected, but the cluster has {problems}."))
            }
            [] => {
                let served = self.namespaces.iter().filter(|row| row.id != NamespaceId::SYSTEM.0).count();
                let served = counted(served as u64, "namespace");
                let nodes = counted(self.nodes.len() as u64, "node");
                (Level::Good, format!("Healthy. {served} on {nodes}."))
            }
        };
        Verdict { level, text, troubles }
    }
}

/// Returns the name by which an operator knows a namespace.
pub(super) fn title(name: &impl AsRef<str>) -> &str {
    if name.as_ref() == NamespaceName::SYSTEM { "the catalog" } else { name.as_ref() }
}

/// Returns one sentence for each kind of trouble, whatever its causes.
fn name_troubles(troubles: &[Trouble]) -> String {
    let sentence = |same: &[Trouble]| {
        let names = Vec::from_iter(same.iter().flat_map(|trouble| &trouble.namespaces).map(title));
        format!("{}: {}.", same[0].trouble, some_of(&names))
    };
    Vec::from_iter(troubles.chunk_by(|one, next| one.trouble == next.trouble).map(sentence)).join(" ")
}
