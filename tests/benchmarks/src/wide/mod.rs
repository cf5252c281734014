//! `make bench NAME=wide`: times Duet's features through each interface, beside the best peer in its best setup.
//!
//! ```text
//! catalog ─▶ Case: rows that share their measurements
//!             └─ Row: a Side of Duet, and the Sides of its peers ──────────────────────────▶ table
//!                      └─ Side: a Load through a Way ─▶ Testbed ─▶ Job ─▶ Store ─▶ Sample ──┘
//! ```
//!
//! **A load is data**: a list of operations, which each client repeats. Every interface and every peer implements
//! the operations once, as a [`stores::Store`]. The programs for Python and JavaScript get the same list as JSON.
//! A new load is therefore one entry in [`catalog`].
//!
//! **Nothing is set up in advance.** A server starts, and data is written, when the first measurement needs it.
//!
//! **A failure ends only its own side.** The table shows it in the rows of that side.

mod case;
mod catalog;
mod data;
mod draw;
mod job;
mod load;
mod measure;
mod servers;
mod stores;
mod table;
mod testbed;
mod way;

use std::time::Duration;

use anyhow::{Result, ensure};

use self::{
    case::{Case, Side},
    draw::Draw,
    table::{Line, Rounds},
    testbed::Testbed,
};
use crate::comparison::Options;

/// The duration of a measurement, and the largest number of records, with `--short`.
const SHORT_DURATION: Duration = Duration::from_millis(40);
const SHORT_RECORDS: u64 = 5_000;

/// The meaning that the option `--records` has here.
pub(crate) const RECORDS_HELP: &str =
    "Number of records in the largest import, and of deletes; other loads have a tenth or a hundredth";

/// The options of the benchmark.
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    options: Options,
    /// Seed for the sizes and the keys [default: a new one]
    #[arg(long)]
    seed: Option<u32>,
}

pub(crate) async fn run(Args { options, seed }: Args) -> Result<()> {
    let mut options = options.resolved();
    let mut duration = Duration::from_secs(options.seconds);
    if options.short {
        options.records = options.records.min(SHORT_RECORDS);
        duration = SHORT_DURATION;
    }
    let seed = seed.unwrap_or_else(rand::random);
    println!("seed {seed}");

    let mut testbed = Testbed::new(Draw::new(seed), duration);
    let mut lines = Vec::new();
    for group in catalog::groups(options.records, options.short) {
        for mut case in group {
            case.rows.retain(|row| options.wants(&row.name));
            lines.extend(measure_in_turns(&mut testbed, &case, options.rounds).await);
        }
        // The data and the compactions of one group must not slow the next group.
        if !options.short {
            testbed.stop_servers();
        }
    }
    ensure!(!lines.is_empty(), "no row has {:?} in its name", options.only.unwrap_or_default());
    table::conclude(&options, seed, duration, lines)
}

/// Measures each side of a case once in each round. Returns a line for each row.
async fn measure_in_turns(testbed: &mut Testbed, case: &Case, rounds: u32) -> Vec<Line> {
    let mut sides: Vec<(&Side, Rounds)> = case.sides().into_iter().map(|side| (side, Rounds::default())).collect();
    if sides.is_empty() {
        return Vec::new();
    }

    for round in 1..=rounds {
        for (side, measured) in sides.iter_mut().filter(|(_, measured)| measured.failure.is_none()) {
            let outcome = measured.add(side, testbed.measure(side).await);
            println!("round {round} of {rounds}  {:<58} {:<22} {outcome}", case.name, side.label());
        }
        // The sides take turns to be first, because each may leave work that delays the next one.
        sides.rotate_left(1);
    }
    case.rows.iter().map(|row| Line::new(row, &sides)).collect()
}
