//! The results: a ratio for each row, as a table and as JSON.

use std::time::Duration;

use anyhow::Result;
use serde::Serialize;
use serde_json::json;

use super::{
    case::{Quantity, Row, Side},
    job::Sample,
};
use crate::comparison::{Options, Ratio, median, plain_table, thousands, write};

/// The number of characters of a failure that fit into the table. The JSON has the whole text.
const FAILURE_WIDTH: usize = 100;

/// The measurements of one side.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Rounds {
    /// The size that the run has drawn for the load.
    size: u64,
    samples: Vec<Sample>,
    /// The reason why the latest round has no sample. No further round follows it.
    pub(super) failure: Option<String>,
}

impl Rounds {
    /// Adds the outcome of a round, and returns it as text.
    pub(super) fn add(&mut self, side: &Side, outcome: Result<(Sample, u64)>) -> String {
        match outcome {
            Ok((sample, size)) => {
                self.size = size;
                self.samples.push(sample);
                show_rate(rate(&sample, Quantity::Speed), side.load.clients == 1)
            }
            Err(error) => format!("✗ {}", self.failure.insert(format!("{error:#}"))),
        }
    }
}

/// One side in a row.
#[derive(Debug, Serialize)]
struct Figures {
    side: String,
    /// The median of the turns per second, or per second of processor time.
    per_second: Option<f64>,
    #[serde(skip)]
    rates: Vec<f64>,
    #[serde(flatten)]
    rounds: Rounds,
}

/// The result of a row.
#[derive(Debug, Serialize)]
pub(super) struct Line {
    name: String,
    /// The ratio to the best peer. A ratio above 1 means that Duet is better.
    ratio: Option<Spread>,
    goal: Option<f64>,
    reached: Option<bool>,
    duet: Figures,
    /// The best peer is the first.
    peers: Vec<Figures>,
    #[serde(skip)]
    shows_time: bool,
}

#[derive(Clone, Copy, Debug, Serialize)]
struct Spread {
    median: f64,
    min: f64,
    max: f64,
}

impl Line {
    pub(super) fn new(row: &Row, measured: &[(&Side, Rounds)]) -> Line {
        let figures = |side: &Side| {
            let rounds = measured.iter().find(|(other, _)| *other == side).map(|(_, rounds)| rounds.clone());
            let rounds = rounds.unwrap_or_default();
            let rates: Vec<_> = rounds.samples.iter().map(|sample| rate(sample, row.quantity)).collect();
            Figures { side: side.label(), per_second: median(&rates), rates, rounds }
        };
        let duet = figures(&row.ours);
        let mut peers: Vec<_> = row.peers.iter().map(figures).collect();
        peers.sort_by(|a, b| b.per_second.unwrap_or(0.0).total_cmp(&a.per_second.unwrap_or(0.0)));

        let ratio = peers.first().and_then(|best| Ratio::new(&duet.rates, &best.rates));
        let ratio = ratio.map(|ratio| Spread { median: ratio.median, min: ratio.least, max: ratio.most });
        Line {
            name: row.name.clone(),
            ratio,
            goal: row.goal,
            reached: ratio.zip(row.goal).map(|(ratio, goal)| ratio.median >= goal),
            duet,
            peers,
            shows_time: row.ours.load.clients == 1 || row.quantity == Quantity::ClientProcessor,
        }
    }

    /// Returns the position in the table. Rows in which Duet has failed come first, and those without a peer last.
    fn rank(&self) -> f64 {
        match self.ratio {
            _ if self.duet.rounds.failure.is_some() => 0.0,
            Some(ratio) => ratio.median,
            None => f64::INFINITY,
        }
    }

    fn cells(&self) -> [String; 5] {
        let ratio = match self.ratio {
            Some(Spread { median, min, max }) => format!("{} ({} to {})", show(median), show(min), show(max)),
            None => "not measured".to_owned(),
        };
        let goal = match (self.goal, self.reached) {
            (Some(goal), Some(true)) => format!("{goal} yes"),
            (Some(goal), _) => format!("{goal} NO"),
            (None, _) => String::new(),
        };
        let peers: Vec<_> = self.peers.iter().map(|peer| format!("{}: {}", peer.side, self.cell(peer))).collect();
        [ratio, goal, self.name.clone(), self.cell(&self.duet), peers.join("; ")]
    }

    fn cell(&self, figures: &Figures) -> String {
        match figures.per_second {
            Some(rate) if figures.rounds.failure.is_none() => show_rate(rate, self.shows_time),
            _ => "failed".to_owned(),
        }
    }

    /// Returns the beginning of each failure in the row.
    fn failures(&self) -> impl Iterator<Item = String> {
        [&self.duet].into_iter().chain(&self.peers).filter_map(|figures| {
            let first_line = figures.rounds.failure.as_ref()?.lines().next()?;
            let reason: String = first_line.chars().take(FAILURE_WIDTH).collect();
            Some(format!("✗ {}, {}: {reason}", self.name, figures.side))
        })
    }
}

/// Prints the lines with the worst ratio first, and writes them as JSON.
pub(super) fn conclude(options: &Options, seed: u32, duration: Duration, mut lines: Vec<Line>) -> Result<()> {
    lines.sort_by(|a, b| a.rank().total_cmp(&b.rank()));

    println!("\nseed {seed}; a ratio above 1 means that Duet is better than its best peer\n");
    let header = ["ratio (min to max)", "goal", "load", "Duet", "peers"];
    println!("{}", plain_table(header, lines.iter().map(Line::cells)));
    for failure in lines.iter().flat_map(Line::failures) {
        println!("{failure}");
    }

    let document = json!({
        "bench": "wide",
        "cores": std::thread::available_parallelism().map(usize::from).unwrap_or_default(),
        "seed": seed,
        "rounds": options.rounds,
        "seconds": duration.as_secs_f64(),
        "records": options.records,
        "rows": lines,
    });
    write(options, "wide", &document)
}

/// Returns the turns per second, or per second of the client's processor time.
fn rate(sample: &Sample, quantity: Quantity) -> f64 {
    let seconds = match quantity {
        Quantity::Speed => sample.seconds,
        Quantity::ClientProcessor => sample.client_processor_seconds.unwrap_or(f64::NAN),
    };
    sample.turns as f64 / seconds
}

/// Returns a rate as text, or the mean time of one turn.
fn show_rate(per_second: f64, as_time: bool) -> String {
    match 1.0 / per_second {
        _ if !as_time => format!("{}/s", thousands(per_second)),
        seconds @ 1.0.. => format!("{} s", show(seconds)),
        seconds @ 1e-3.. => format!("{} ms", show(seconds * 1e3)),
        seconds => format!("{} µs", show(seconds * 1e6)),
    }
}

/// Returns a positive number with at least two significant digits.
fn show(number: f64) -> String {
    let decimals = match number {
        100.0.. => 0,
        10.0.. => 1,
        0.1.. => 2,
        0.01.. => 3,
        _ => 5,
    };
    format!("{number:.decimals$}")
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;
    use crate::wide::{
        case::Case,
        load::{Load, Op},
        way::Way,
    };

    /// Returns the line of Duet beside two setups of etcd. A side without a rate has failed.
    fn line(rates: [Option<u64>; 3]) -> Line {
        let case = Case::new("put", Load::of(&[Op::Put]).clients(2)).beside_etcd(&[Way::Library]).goal(2.0);
        let mut measured = Vec::new();
        for (side, rate) in case.sides().into_iter().zip(rates) {
            let sample = rate.map(|turns| (Sample { turns, seconds: 1.0, client_processor_seconds: None }, 1));
            let mut rounds = Rounds::default();
            rounds.add(side, sample.ok_or_else(|| anyhow!("refused")));
            measured.push((side, rounds));
        }
        Line::new(&case.rows[0], &measured)
    }

    #[test]
    fn the_best_peer_sets_the_ratio() {
        let cells = line([Some(300), Some(100), Some(200)]).cells();
        let peers = "etcd, 8 connections: 200/s; etcd: 100/s";
        assert_eq!(cells, ["1.50 (1.50 to 1.50)", "2 NO", "put: Rust", "300/s", peers]);
    }

    #[test]
    fn a_failure_of_duet_is_the_worst_gap() {
        let failed = line([None, Some(100), Some(200)]);
        assert!(failed.rank() < line([Some(1), Some(100), Some(200)]).rank());
        assert_eq!(Vec::from_iter(failed.failures()), ["✗ put: Rust, Rust: refused"]);
    }
}
