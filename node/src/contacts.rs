//! The last contacts of this node with the sites of its cluster. They stay outside the catalog, so a site costs no write there.

use std::{collections::BTreeMap, time::Duration};

use duet_proto::sites::{Contact, SiteReport};
use duet_store::{Batch, StoreError, View, layout};
use parking_lot::Mutex;
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};

use crate::{Node, notes};

/// The starts of one site that a node remembers. Two show a clone.
const STARTS: usize = 2;
/// The time after an answer in which a connected site asks again.
const GRACE: Duration = Duration::from_secs(5);
const SAVE_EVERY: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct Contacts(Mutex<BTreeMap<String, Vec<Known>>>);

#[derive(Debug)]
struct Known {
    contact: Contact,
    /// The request that the node holds. It ends when this sender is dropped.
    held: Option<oneshot::Sender<()>>,
    answered: Option<Instant>,
}

impl Contacts {
    pub(crate) fn load(store: &dyn View) -> Result<Contacts, StoreError> {
        let mut sites = BTreeMap::<_, Vec<_>>::new();
        for contact in notes::read::<Vec<Contact>>(store, layout::CONTACTS)?.unwrap_or_default() {
            sites.entry(contact.site.clone()).or_default().push(Known { contact, held: None, answered: None });
        }
        Ok(Contacts(sites.into()))
    }

    /// Notes a request to listen. The receiver ends when the same start of the site has sent a later one.
    pub(crate) fn begin(&self, site: &str, report: SiteReport, date_ms: u64) -> oneshot::Receiver<()> {
        let mut sites = self.0.lock();
        let starts = sites.entry(site.into()).or_default();
        let earlier = starts.extract_if(.., |known| known.contact.report.start == report.start).next();
        let first_ms = earlier.map_or(date_ms, |known| known.contact.first_ms);

        let (held, replaced) = oneshot::channel();
        let contact = Contact { site: site.into(), first_ms, last_ms: date_ms, is_connected: true, report };
        starts.insert(0, Known { contact, held: Some(held), answered: None });
        starts.truncate(STARTS);
        replaced
    }

    /// Notes that the node has answered the latest request of a start.
    pub(crate) fn end(&self, site: &str, start: u64) {
        let mut sites = self.0.lock();
        for known in sites.get_mut(site).into_iter().flatten().filter(|known| known.contact.report.start == start) {
            known.answered = Some(Instant::now());
        }
    }

    /// Returns the contacts with the sites that still belong to the cluster, for each site the latest one first.
    pub(crate) fn list(&self, cluster: &duet_router::View) -> Vec<Contact> {
        let mut sites = self.0.lock();
        let enrolled = cluster.sites();
        sites.retain(|site, _| enrolled.contains(site.as_str()) || cluster.enrolled.is_empty());
        let listed = |known: &Known| Contact {
            is_connected: known.held.as_ref().is_some_and(|held| !held.is_closed())
                || known.answered.is_some_and(|answered| answered.elapsed() < GRACE),
            ..known.contact.clone()
        };
        sites.values().flatten().map(listed).collect()
    }

    /// Adds the contacts to a batch, if there are any.
    pub(crate) fn save(&self, cluster: &duet_router::View, batch: &mut Batch) {
        let contacts = self.list(cluster);
        if !contacts.is_empty() {
            notes::put(batch, layout::CONTACTS, &contacts);
        }
    }
}

/// Saves the contacts now and then. After a restart, an operator still sees since when a site is silent. Never ends.
pub(crate) async fn keep(node: Node) -> String {
    loop {
        sleep(SAVE_EVERY).await;
        let mut batch = Batch::new();
        node.contacts().save(&node.router().view(), &mut batch);
        if !batch.is_empty() {
            // A failure of the store stops the node.
            let _ = node.committer().submit(batch).await;
        }
    }
}
