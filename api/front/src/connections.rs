//! The open connections of a service. At their limit, a new one replaces another, so a health check always gets in.
//!
//! Each connection belongs to the namespace that it may use. Until it has shown a right to any, it is *unknown*.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use duet_proto::NamespaceName;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Unknown connections may displace others until they have this part of the limit: a sixteenth.
const UNKNOWN_SHARE: usize = 16;

/// The namespace of a connection, or `None` if it is unknown.
type Owner = Option<NamespaceName>;

/// The open connections. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct Connections {
    limit: usize,
    table: Arc<Mutex<Table>>,
}

#[derive(Debug, Default)]
struct Table {
    last: u64,
    /// The connections by their order of arrival. One ends when its sender is dropped.
    open: BTreeMap<u64, (Owner, oneshot::Sender<()>)>,
    by_owner: BTreeMap<Owner, BTreeSet<u64>>,
}

/// The place of one connection.
#[derive(Debug)]
pub(crate) struct Slot {
    table: Arc<Mutex<Table>>,
    number: u64,
    is_known: AtomicBool,
}

impl Connections {
    pub(crate) fn new(limit: usize) -> Connections {
        Connections { limit, table: Arc::default() }
    }

    /// Adds a connection. The receiver ends if the connection must make room for another one.
    pub(crate) fn add(&self) -> (Slot, oneshot::Receiver<()>) {
        let mut table = self.table.lock();
        if table.open.len() >= self.limit {
            let unknown = table.by_owner.get(&None).filter(|unknown| unknown.len() > self.limit / UNKNOWN_SHARE);
            let largest = || table.by_owner.values().max_by_key(|numbers| numbers.len())?.last();
            if let Some(number) = unknown.map_or_else(largest, BTreeSet::first).copied() {
                table.remove(number);
            }
        }
        table.last += 1;
        let number = table.last;
        let (stay, displaced) = oneshot::channel();
        table.insert(number, None, stay);
        (Slot { table: self.table.clone(), number, is_known: false.into() }, displaced)
    }
}

impl Table {
    fn insert(&mut self, number: u64, owner: Owner, stay: oneshot::Sender<()>) {
        self.by_owner.entry(owner.clone()).or_default().insert(number);
        self.open.insert(number, (owner, stay));
    }

    fn remove(&mut self, number: u64) -> Option<oneshot::Sender<()>> {
        let (owner, stay) = self.open.remove(&number)?;
        if self.by_owner.get_mut(&owner).is_some_and(|numbers| numbers.remove(&number) && numbers.is_empty()) {
            self.by_owner.remove(&owner);
        }
        Some(stay)
    }
}

impl Slot {
    pub(crate) fn is_known(&self) -> bool {
        self.is_known.load(Relaxed)
    }

    /// Notes that the connection may use a namespace.
    pub(crate) fn belongs_to(&self, namespace: NamespaceName) {
        self.is_known.store(true, Relaxed);
        let mut table = self.table.lock();
        if let Some(stay) = table.remove(self.number) {
            table.insert(self.number, Some(namespace), stay);
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.table.lock().remove(self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_displaces_itself_and_a_little_of_the_largest_team() {
        let connections = Connections::new(64);
        let open = |count, owner: Option<&str>| {
            let one = |_| {
                let (slot, displaced) = connections.add();
                owner.inspect(|name| slot.belongs_to(name.parse().unwrap()));
                (slot, displaced)
            };
            Vec::from_iter((0..count).map(one))
        };
        let all = [open(4, Some("early")), open(200, Some("greedy")), open(1000, None), open(1, Some("late"))];
        let stays = |(_, displaced): &mut (Slot, oneshot::Receiver<()>)| {
            displaced.try_recv() == Err(oneshot::error::TryRecvError::Empty)
        };
        assert_eq!(all.map(|mut group| group.iter_mut().map(stays).filter(|stays| *stays).count()), [4, 55, 4, 1]);
    }
}
