//! Plots the samples, and judges whether they stay level.
//!
//! The first third of a run fills the namespaces and the caches. The last third is compared with the second.

use anyhow::{Result, ensure};

use super::{
    samples::{Sample, Usage},
    shops::SURVIVING_SHOP,
    testbed::{NODES, SURVIVOR},
};
use crate::chart::{self, Panel, Point};

const COLOURS: [&str; NODES as usize] = ["#1565c0", "#e07b00", "#2e7d32", "#9ca3af"];
const SHOP_COLOUR: &str = "#8e24aa";

/// The allowed growth of a quantity: a level of 100 may reach `100 * factor + slack`.
struct Rule {
    name: &'static str,
    read: fn(&Sample) -> f64,
    /// The percentile of the samples that counts as their level.
    percentile: usize,
    factor: f64,
    slack: f64,
}

const RULES: [Rule; 7] = [
    Rule {
        name: "memory of node 1, MiB",
        read: |sample| sample.nodes[&SURVIVOR].memory_mib,
        percentile: 50,
        factor: 1.1,
        slack: 8.0,
    },
    Rule {
        name: "memory of a site, MiB",
        read: |sample| sample.nodes[&SURVIVING_SHOP].memory_mib,
        percentile: 50,
        factor: 1.1,
        slack: 8.0,
    },
    Rule {
        name: "open files of node 1",
        read: |sample| sample.nodes[&SURVIVOR].open_files,
        percentile: 50,
        factor: 1.1,
        slack: 16.0,
    },
    // Disk space rises and falls with compactions, so its peaks count.
    Rule {
        name: "disk space of node 1, MiB",
        read: |sample| sample.nodes[&SURVIVOR].disk_mib,
        percentile: 90,
        factor: 1.2,
        slack: 32.0,
    },
    Rule {
        name: "disk space of all nodes, MiB",
        read: |sample| sample.nodes.range(..=NODES).map(|(_, usage)| usage.disk_mib).sum(),
        percentile: 90,
        factor: 1.2,
        slack: 128.0,
    },
    // The lower quartile shows the times between the faults.
    Rule { name: "p50 of puts, ms", read: |sample| sample.p50_ms, percentile: 25, factor: 1.5, slack: 1.0 },
    Rule { name: "p99 of puts, ms", read: |sample| sample.p99_ms, percentile: 25, factor: 1.5, slack: 10.0 },
];

/// Prints the levels, and fails if one has grown too much.
pub(super) fn judge(samples: &[Sample]) -> Result<()> {
    let third = samples.len() / 3;
    ensure!(third > 0, "there are too few samples to judge their growth");

    let mut grown = Vec::new();
    for rule in RULES {
        let before = rule.level(&samples[third..2 * third]);
        let after = rule.level(&samples[2 * third..]);
        let limit = before * rule.factor + rule.slack;
        println!("{:<30} from {before:.1} to {after:.1}; the limit is {limit:.1}", rule.name);
        if after > limit {
            grown.push(rule.name);
        }
    }
    ensure!(grown.is_empty(), "these quantities have grown: {}; see endurance.svg", grown.join("; "));
    Ok(())
}

impl Rule {
    fn level(&self, samples: &[Sample]) -> f64 {
        let mut values: Vec<f64> = samples.iter().map(self.read).collect();
        values.sort_by(f64::total_cmp);
        values[values.len() * self.percentile / 100]
    }
}

pub(super) fn plot(samples: &[Sample]) -> String {
    chart::draw(&[
        of_nodes(samples, "resident memory", "MiB", |usage| usage.memory_mib),
        of_nodes(samples, "disk space", "MiB", |usage| usage.disk_mib),
        of_nodes(samples, "open files", "", |usage| usage.open_files),
        of_puts(samples, "puts per second", "", |sample| sample.puts_per_second),
        of_puts(samples, "p50 of puts", "ms", |sample| sample.p50_ms),
        of_puts(samples, "p99 of puts", "ms", |sample| sample.p99_ms),
    ])
}

fn of_nodes(samples: &[Sample], title: &str, unit: &str, read: fn(&Usage) -> f64) -> Panel {
    let highest = samples.iter().flat_map(|sample| sample.nodes.values()).map(read).fold(0.0, f64::max);
    let mut panel = with_minutes(Panel::new(title, unit, highest), samples);
    for (node, colour) in (1..).zip(COLOURS) {
        let remark = if node == SURVIVOR { ", never killed" } else { "" };
        panel.line(&format!("node {node}{remark}"), colour, points(samples, |sample| read(&sample.nodes[&node])));
    }
    panel.line("a site, never killed", SHOP_COLOUR, points(samples, |sample| read(&sample.nodes[&SURVIVING_SHOP])));
    panel
}

fn of_puts(samples: &[Sample], title: &str, unit: &str, read: fn(&Sample) -> f64) -> Panel {
    let highest = samples.iter().map(read).fold(0.0, f64::max);
    let mut panel = with_minutes(Panel::new(title, unit, highest), samples);
    panel.line("all puts of 4 KiB, also failed ones", COLOURS[0], points(samples, read));
    panel
}

fn with_minutes(mut panel: Panel, samples: &[Sample]) -> Panel {
    for third in 0..=3 {
        let across = f64::from(third) / 3.0;
        panel.label(across, &format!("{:.1} min", across * seconds(samples) / 60.0));
    }
    panel
}

fn points(samples: &[Sample], read: impl Fn(&Sample) -> f64) -> impl Iterator<Item = Point> {
    samples.iter().map(move |sample| Point { across: sample.second / seconds(samples), value: read(sample) })
}

fn seconds(samples: &[Sample]) -> f64 {
    samples.last().map_or(0.0, |sample| sample.second)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hour(usage_at: fn(f64) -> Usage) -> Vec<Sample> {
        let sample = |minute| Sample {
            nodes: [SURVIVOR, SURVIVING_SHOP].map(|id| (id, usage_at(minute))).into(),
            ..Sample::default()
        };
        (0..60).map(f64::from).map(sample).collect()
    }

    #[test]
    fn a_cache_that_fills_and_compactions_are_level() {
        let usage = |minute: f64| Usage {
            memory_mib: 20.0 * minute.min(15.0),
            disk_mib: 300.0 + 80.0 * (minute % 7.0),
            open_files: 90.0,
        };
        judge(&hour(usage)).unwrap();
    }

    #[test]
    fn leaks_are_named() {
        let usage =
            |minute| Usage { memory_mib: 200.0 + 2.0 * minute, disk_mib: 300.0, open_files: 90.0 + 2.0 * minute };
        let error = judge(&hour(usage)).unwrap_err().to_string();
        assert!(error.contains("memory") && error.contains("open files") && !error.contains("disk"), "{error}");
    }
}
