//! Writes the table, the JSON document and the plot.

use std::{fs, path::Path, time::Duration};

use anyhow::Result;
use duet_client::Mode;
use serde_json::json;

use crate::chart::{self, Panel, Point};

/// The measurements of one switch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Seen {
    /// The longest time in which a client got no answer to a write.
    pub(super) writes: Duration,
    /// The longest time in which a client got no answer to a read.
    pub(super) reads: Duration,
    /// The longest time without an answer to a write shortly before the switch.
    pub(super) calm: Duration,
    /// The time from the request until the next epoch began.
    pub(super) done: Duration,
    /// The time from the request until writes stopped, according to the catalog.
    pub(super) gathering_ms: u64,
    /// The time in which writes were stopped, according to the catalog.
    pub(super) sealed_ms: u64,
    /// The number of attempts.
    pub(super) attempts: u64,
}

/// The switches of one setting in one direction.
#[derive(Clone, Debug)]
pub(super) struct Row {
    pub(super) records: u64,
    pub(super) divergence: u64,
    /// Whether the nodes ran in network namespaces. These rows differ in divergence, the others in
    /// size.
    pub(super) of_link: bool,
    pub(super) to: Mode,
    pub(super) seen: Vec<Seen>,
}

impl Row {
    /// Returns a percentile, in milliseconds. Of 20 values, the 99th percentile is the largest.
    fn at(&self, percent: usize, of: impl Fn(&Seen) -> f64) -> f64 {
        let mut values: Vec<f64> = self.seen.iter().map(of).collect();
        values.sort_by(f64::total_cmp);
        values.get((values.len() * percent).div_ceil(100).saturating_sub(1)).copied().unwrap_or_default()
    }
}

fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

/// Writes all results.
pub(super) fn write(folder: &Path, rows: &[Row]) -> Result<()> {
    print_table(rows);
    let all: Vec<_> = rows.iter().map(document).collect();
    fs::write(folder.join("switch.json"), serde_json::to_string_pretty(&json!({ "switches": all }))? + "\n")?;
    fs::write(folder.join("switch.svg"), plot(rows))?;
    println!("\nwritten: {0}/switch.json, {0}/switch.svg", folder.display());
    Ok(())
}

fn print_table(rows: &[Row]) {
    println!();
    println!("                                        longest gap of a client, ms        by the catalog, ms");
    println!("   records  differing  to        writes p50    p99  reads p99  before   gathering  stopped   done p99");
    for row in rows {
        println!(
            "{:>10} {:>10}  {:<9} {:>10.0} {:>6.0} {:>10.0} {:>7.0} {:>11.0} {:>8.0} {:>10.0}",
            row.records,
            row.divergence,
            row.to.to_string(),
            row.at(50, |seen| ms(seen.writes)),
            row.at(99, |seen| ms(seen.writes)),
            row.at(99, |seen| ms(seen.reads)),
            row.at(50, |seen| ms(seen.calm)),
            row.at(50, |seen| seen.gathering_ms as f64),
            row.at(50, |seen| seen.sealed_ms as f64),
            row.at(99, |seen| ms(seen.done)),
        );
    }
}

fn document(row: &Row) -> serde_json::Value {
    let seen = row.seen.iter().map(|seen| {
        json!({
            "write_gap_ms": ms(seen.writes),
            "read_gap_ms": ms(seen.reads),
            "write_gap_before_ms": ms(seen.calm),
            "done_ms": ms(seen.done),
            "gathering_ms": seen.gathering_ms,
            "stopped_ms": seen.sealed_ms,
            "attempts": seen.attempts,
        })
    });
    json!({
        "records": row.records,
        "differing": row.divergence,
        "to": row.to.to_string(),
        "write_gap_p99_ms": row.at(99, |seen| ms(seen.writes)),
        "read_gap_p99_ms": row.at(99, |seen| ms(seen.reads)),
        "switches": seen.collect::<Vec<_>>(),
    })
}

/// The limit that the plot shows, in milliseconds.
const PROMISE: f64 = 250.0;

/// Draws two plots side by side: the longest waits of writes by size, and by divergence.
fn plot(rows: &[Row]) -> String {
    let highest = rows.iter().map(|row| row.at(99, |seen| ms(seen.writes))).fold(PROMISE, f64::max);
    let sizes: Vec<&Row> = rows.iter().filter(|row| !row.of_link).collect();
    let differing: Vec<&Row> = rows.iter().filter(|row| row.of_link).collect();
    chart::draw(&[
        panel("longest wait for a write by records, with equal members", &sizes, highest, |row| row.records),
        panel("by records that only one member has", &differing, highest, |row| row.divergence),
    ])
}

/// Draws one plot. Each setting has a place on the x axis, each direction a line, and each switch a
/// dot.
fn panel(title: &str, rows: &[&Row], highest: f64, of: impl Fn(&Row) -> u64) -> Panel {
    let mut places: Vec<u64> = rows.iter().map(|row| of(row)).collect();
    places.sort_unstable();
    places.dedup();
    let across = |value: u64| {
        let at = places.iter().position(|place| *place == value).unwrap_or_default();
        (at as f64 + 0.5) / places.len().max(1) as f64
    };

    let mut panel = Panel::new(title, "ms", highest);
    panel.limit(PROMISE);
    for place in &places {
        panel.label(across(*place), &place.to_string());
    }

    for (mode, colour, aside) in [(Mode::Strong, "#1565c0", -0.017), (Mode::Eventual, "#e07b00", 0.017)] {
        let rows = rows.iter().filter(|row| row.to == mode);
        let point = |row: &Row, value| Point { across: across(of(row)) + aside, value };
        let line = rows.clone().map(|row| point(row, row.at(99, |seen| ms(seen.writes))));
        panel.line(&format!("to {mode}: each switch, and the p99"), colour, line);
        for row in rows {
            for seen in &row.seen {
                panel.dot(colour, point(row, ms(seen.writes)));
            }
        }
    }
    panel
}
