//! The ratios between two systems in each round.

use comfy_table::{Table, presets};
use indicatif::HumanCount;
use serde_json::{Value, json};

use super::{Sample, Samples};

/// The measured quantity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Of {
    /// Successful requests per second.
    PerSecond,
    /// Median latency.
    P50,
    /// The 99th percentile of the latency.
    P99,
    /// The processor time of all nodes for one request.
    Processor,
}

impl Of {
    pub(super) fn read(self, Sample { report, processor_us }: &Sample) -> f64 {
        match self {
            Of::Processor => processor_us.unwrap_or(f64::NAN),
            Of::PerSecond => report.all.per_second,
            Of::P50 => report.all.latency_us.p50 as f64,
            Of::P99 => report.all.latency_us.p99 as f64,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Of::PerSecond => "op/s",
            Of::P50 => "p50",
            Of::P99 => "p99",
            Of::Processor => "cpu",
        }
    }

    fn show(self, value: f64) -> String {
        match self {
            Of::PerSecond => format!("{}/s", thousands(value)),
            Of::Processor if value < 100.0 => format!("{value:.1} µs"),
            Of::P50 | Of::P99 | Of::Processor => format!("{} µs", thousands(value)),
        }
    }
}

/// The expected range of a ratio.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Bound {
    /// At least this ratio.
    AtLeast(f64),
    /// At most this ratio.
    AtMost(f64),
    /// At most so many milliseconds more, whatever the ratio.
    MillisMore(f64),
}

impl Bound {
    pub(super) fn holds(self, ratio: f64) -> bool {
        match self {
            Bound::AtLeast(bound) => ratio >= bound,
            Bound::AtMost(bound) | Bound::MillisMore(bound) => ratio <= bound,
        }
    }
}

impl std::fmt::Display for Bound {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Bound::AtLeast(bound) => write!(f, "at least {bound}"),
            Bound::MillisMore(bound) => write!(f, "at most {bound} ms more"),
            Bound::AtMost(bound) => write!(f, "at most {bound}"),
        }
    }
}

/// The ratio of a quantity between two systems.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Figure {
    /// The case.
    pub(crate) case: &'static str,
    /// The quantity.
    pub(crate) of: Of,
    /// The system in the numerator.
    pub(crate) ours: &'static str,
    /// The system in the denominator.
    pub(crate) theirs: &'static str,
    /// The expected range.
    pub(crate) bound: Bound,
}

/// The ratios of all rounds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Ratio {
    ours: f64,
    theirs: f64,
    pub(crate) median: f64,
    pub(crate) least: f64,
    pub(crate) most: f64,
}

impl Figure {
    fn is_reached(&self, ratio: Ratio) -> bool {
        let is_difference = matches!(self.bound, Bound::MillisMore(_));
        self.bound.holds(if is_difference { (ratio.ours - ratio.theirs) / 1000.0 } else { ratio.median })
    }

    fn ratio(&self, samples: &Samples) -> Option<Ratio> {
        let (ours, theirs) = (samples.of(self.case, self.ours, self.of), samples.of(self.case, self.theirs, self.of));
        Ratio::new(&ours, &theirs)
    }

    pub(super) fn document(&self, samples: &Samples) -> Value {
        let ratio = self.ratio(samples);
        let (kind, bound) = match self.bound {
            Bound::AtLeast(bound) => ("at_least", bound),
            Bound::MillisMore(bound) => ("at_most_ms_more", bound),
            Bound::AtMost(bound) => ("at_most", bound),
        };
        json!({
            "load": self.case,
            "of": self.of.name(),
            "ours": { "system": self.ours, "median": ratio.map(|r| r.ours) },
            "theirs": { "system": self.theirs, "median": ratio.map(|r| r.theirs) },
            "ratio": ratio.map(|r| json!({ "median": r.median, "min": r.least, "max": r.most })),
            "target": { kind: bound },
            "reached": ratio.map(|r| self.is_reached(r)),
        })
    }
}

impl Ratio {
    /// `None` without a successful measurement.
    pub(crate) fn new(ours: &[f64], theirs: &[f64]) -> Option<Ratio> {
        let mut ratios: Vec<f64> = ours.iter().zip(theirs).map(|(ours, theirs)| ours / theirs).collect();
        ratios.retain(|ratio| ratio.is_finite());
        ratios.sort_by(f64::total_cmp);
        Some(Ratio {
            ours: median(ours)?,
            theirs: median(theirs)?,
            median: median(&ratios)?,
            least: *ratios.first()?,
            most: *ratios.last()?,
        })
    }
}

pub(crate) fn median(values: &[f64]) -> Option<f64> {
    let mut values = values.to_vec();
    values.sort_by(f64::total_cmp);
    let (low, high) = (values.get(values.len().checked_sub(1)? / 2)?, values.get(values.len() / 2)?);
    Some((low + high) / 2.0)
}

/// A table of the figures.
pub(super) fn table(samples: &Samples, figures: &[Figure]) -> String {
    let mut rows = Vec::new();
    for figure in figures {
        let head = [figure.case.to_owned(), figure.of.name().to_owned()];
        let cells = match figure.ratio(samples) {
            None => ["-", "-", "not measured"].map(str::to_owned),
            Some(ratio) => [
                format!("{} {}", figure.ours, figure.of.show(ratio.ours)),
                format!("{} {}", figure.theirs, figure.of.show(ratio.theirs)),
                format!("{:.2} ({:.2} to {:.2})", ratio.median, ratio.least, ratio.most),
            ],
        };
        let reached = figure.ratio(samples).map_or("-", |r| if figure.is_reached(r) { "yes" } else { "NO" });
        let [load, of] = head;
        let [ours, theirs, ratio] = cells;
        rows.push([load, of, ours, theirs, ratio, figure.bound.to_string(), reached.into()]);
    }
    plain_table(["load", "of", "ours", "theirs", "ratio (min to max)", "target", "reached"], rows)
}

/// Returns rows in aligned columns, without borders.
pub(crate) fn plain_table<const N: usize>(header: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_header(header);
    table.add_rows(rows);
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table.lines().map(|line| line.trim_end().to_owned() + "\n").collect()
}

/// Rounds a count and separates its thousands: `34924.2` becomes `34,924`.
#[must_use]
pub(crate) fn thousands(value: f64) -> String {
    HumanCount(value.abs().round_ties_even() as u64).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ratio_is_taken_round_by_round() {
        let ratio = Ratio::new(&[400.0, 100.0, 300.0], &[100.0, 50.0, 100.0]).unwrap();
        assert_eq!(ratio, Ratio { ours: 300.0, theirs: 100.0, median: 3.0, least: 2.0, most: 4.0 });
        assert_eq!(Ratio::new(&[1.0, 4.0], &[1.0, 1.0]).unwrap().median, 2.5);
    }

    #[test]
    fn nothing_measured_is_no_ratio() {
        assert_eq!(Ratio::new(&[], &[]), None);
        assert_eq!(Ratio::new(&[0.0], &[0.0]), None);
        let figure = Figure { case: "put", of: Of::P99, ours: "a", theirs: "b", bound: Bound::AtMost(0.5) };
        assert!(table(&Samples::default(), &[figure]).contains("not measured"));
        assert_eq!(figure.document(&Samples::default())["reached"], Value::Null);
    }

    #[test]
    fn bounds_hold_on_their_side() {
        assert!(Bound::AtLeast(4.0).holds(4.0) && !Bound::AtLeast(4.0).holds(3.99));
        assert!(Bound::AtMost(0.5).holds(0.5) && !Bound::AtMost(0.5).holds(0.51));
    }

    #[test]
    fn counts_are_readable() {
        assert_eq!([0.4, 999.0, 34_924.2, 1e6].map(thousands), ["0", "999", "34,924", "1,000,000"]);
    }
}
