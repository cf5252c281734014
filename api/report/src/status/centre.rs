//! The link of a site to its centre.

use duet_proto::{Mode, readable::span, sites::UplinkStatus};
use serde::Serialize;

use super::Report;
use crate::{Reports, text::some_of};

/// The link, as the site sees it.
#[derive(Clone, Debug, Serialize)]
pub struct Centre {
    /// The name of the site at its centre.
    pub site: String,
    pub connected_to: Option<String>,
    /// The reason why it is not connected.
    pub error: Option<String>,
    pub copies: Vec<CopyRow>,
}

/// A namespace of the centre of which the site has a part.
#[derive(Clone, Debug, Serialize)]
pub struct CopyRow {
    pub namespace: String,
    /// The mode at the centre; `None` until the copy is complete.
    pub mode: Option<Mode>,
    /// The time since the centre has last confirmed the copy; `None` if it has not done so since the site's start.
    pub age_ms: Option<u64>,
}

impl Report {
    /// Returns the mode of a namespace. That of a copy is the one at its centre.
    #[must_use]
    pub fn mode_of(&self, row: &super::NamespaceRow) -> Mode {
        let copy = self.centre.iter().flat_map(|centre| &centre.copies).find(|copy| copy.namespace == row.name);
        copy.and_then(|copy| copy.mode).unwrap_or(row.mode)
    }

    /// Adds the link if the cluster is a site.
    pub(super) fn add_centre(&mut self, reports: &Reports) {
        let Some(link) = reports.values().flatten().find_map(|report| report.uplink.clone()) else { return };
        let UplinkStatus { site, connected_to, fault, copies, .. } = link;
        let copies = Vec::from_iter(copies.into_iter().map(|copy| CopyRow {
            namespace: copy.namespace.to_string(),
            mode: copy.mode,
            age_ms: copy.age_ms,
        }));

        if connected_to.is_none() {
            let age = copies.iter().filter_map(|copy| copy.age_ms).max();
            let age = age.map(|age_ms| format!(", which are up to {} old", span(age_ms))).unwrap_or_default();
            let why = fault.as_deref().unwrap_or("it is dialling");
            self.add_problems([format!(
                "this site has no link to its centre ({why}); it serves its copies{age}, and takes eventual and deferred writes"
            )]);
        }
        // The centre saves the copies.
        let is_copy = |name: &String| copies.iter().any(|copy| copy.namespace == *name);
        self.lacks_snapshot &= self.namespaces.iter().any(|row| row.id != 0 && !is_copy(&row.name));
        self.centre = Some(Centre { site, connected_to, error: fault, copies });
    }
}

impl Centre {
    /// Returns one line about the site.
    pub(super) fn line(&self) -> String {
        let describe = |copy: &CopyRow| match copy.mode {
            Some(mode) => format!("{} ({mode})", copy.namespace),
            None => format!("{} (arriving)", copy.namespace),
        };
        let copies = match Vec::from_iter(self.copies.iter().map(describe)) {
            none if none.is_empty() => "the centre has granted it no namespace that exists".into(),
            copies => format!("it has copies of {}", some_of(&copies)),
        };
        let link = self.connected_to.as_ref().map(|address| format!(", connected to {address}")).unwrap_or_default();
        format!("this is the site {}{link}; {copies}", self.site)
    }
}
