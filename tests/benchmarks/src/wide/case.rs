//! The rows of one load, and the sides that they compare.

use std::iter;

use super::{load::Load, way::Way};

/// A load through one way. A side is measured once in each round, however many rows show it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Side {
    pub(super) way: Way,
    pub(super) load: Load,
    /// The difference from the load of the case, such as "fresh".
    variant: Option<&'static str>,
}

impl Side {
    pub(super) fn label(&self) -> String {
        match self.variant {
            Some(variant) => format!("{}, {variant}", self.way.name()),
            None => self.way.name().to_owned(),
        }
    }
}

/// The quantity that a row compares.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Quantity {
    Speed,
    /// The processor time of the client's process for one turn.
    ClientProcessor,
}

/// One interface of Duet beside the best of some peers.
#[derive(Clone, Debug)]
pub(super) struct Row {
    pub(super) name: String,
    pub(super) ours: Side,
    pub(super) peers: Vec<Side>,
    pub(super) quantity: Quantity,
    /// The ratio that Duet should reach. A ratio above 1 means that Duet is better.
    pub(super) goal: Option<f64>,
}

/// The rows whose sides are measured in turns.
pub(super) struct Case {
    pub(super) name: String,
    pub(super) rows: Vec<Row>,
    load: Load,
    /// The index of the first row that the latest call has added.
    latest: usize,
}

impl Case {
    pub(super) fn new(name: impl Into<String>, load: Load) -> Case {
        Case { name: name.into(), rows: Vec::new(), load, latest: 0 }
    }

    /// Returns a case whose name ends with the number of its clients.
    pub(super) fn with_clients(name: &str, load: Load) -> Case {
        let plural = if load.clients == 1 { "" } else { "s" };
        Case::new(format!("{name}, {} client{plural}", load.clients), load)
    }

    pub(super) fn beside_etcd(self, ways: &[Way]) -> Case {
        let load = self.load;
        self.add_rows(ways, |way| sides(way.peers_in_etcd(load.clients), load, None))
    }

    pub(super) fn beside_nats(self, ways: &[Way]) -> Case {
        let load = self.load;
        self.add_rows(ways, |_| sides(&[Way::Nats], load, None))
    }

    pub(super) fn beside_redis(self, ways: &[Way]) -> Case {
        let load = self.load;
        self.add_rows(ways, |way| sides(&[way.peer_in_redis()], load, None))
    }

    /// Adds rows that compare each way with itself under another load.
    pub(super) fn beside_itself(self, ways: &[Way], variant: &'static str, load: Load) -> Case {
        self.add_rows(ways, |way| sides(&[way], load, Some(variant)))
    }

    /// Adds a row for a feature that the peer lacks. The peer runs its closest load instead.
    pub(super) fn beside_closest(self, way: Way, peer: Way, variant: &'static str, load: Load) -> Case {
        self.add_rows(&[way], |_| sides(&[peer], load, Some(variant)))
    }

    /// Adds rows for the processor time of the packages, beside that of the clients of Redis.
    pub(super) fn processor_beside_redis(self, ways: &[Way]) -> Case {
        let mut case = self.beside_redis(ways);
        for row in &mut case.rows[case.latest..] {
            row.name += ", processor time";
            row.quantity = Quantity::ClientProcessor;
        }
        case
    }

    /// Sets the goal of the rows that the latest call has added.
    pub(super) fn goal(mut self, ratio: impl Into<Option<f64>>) -> Case {
        let ratio = ratio.into();
        for row in &mut self.rows[self.latest..] {
            row.goal = ratio;
        }
        self
    }

    /// Returns the sides of all rows, each once.
    pub(super) fn sides(&self) -> Vec<&Side> {
        let mut sides = Vec::new();
        for side in self.rows.iter().flat_map(|row| iter::once(&row.ours).chain(&row.peers)) {
            if !sides.contains(&side) {
                sides.push(side);
            }
        }
        sides
    }

    fn add_rows(mut self, ways: &[Way], peers: impl Fn(Way) -> Vec<Side>) -> Case {
        self.latest = self.rows.len();
        for &way in ways {
            self.rows.push(Row {
                name: format!("{}: {}", self.name, way.name()),
                ours: Side { way, load: self.load, variant: None },
                peers: peers(way),
                quantity: Quantity::Speed,
                goal: None,
            });
        }
        self
    }
}

fn sides(ways: &[Way], load: Load, variant: Option<&'static str>) -> Vec<Side> {
    ways.iter().map(|&way| Side { way, load, variant }).collect()
}
