//! The parts of a node's processor time that its busiest driver and its busiest thread take.

use std::{collections::BTreeMap, fs, path::Path};

use anyhow::{Context, Result};
use duet_client::{Mode, NewNamespace};
use serde_json::json;

use super::{Bound, Case, Nodes, Options, Samples, System};
use duet_bench::Workload;

/// The numbers of namespaces that are written at the same time.
const LOADS: [(&str, usize); 3] = [("1 namespace", 1), ("4 namespaces", 4), ("16 namespaces", 16)];
const CLIENTS: u32 = 256;
/// The most that one driver may take if 16 namespaces are written, in percent.
const DRIVER: Bound = Bound::AtMost(15.0);

/// The seconds of processor time that a node has used.
#[derive(Debug, Default)]
struct Usage {
    process: f64,
    /// Of each thread and driver.
    parts: BTreeMap<String, f64>,
}

impl Usage {
    /// Returns the largest share since an earlier time, in percent, of the parts that begin with `kind`.
    fn largest(&self, before: &Usage, kind: &str) -> (f64, &str) {
        let whole = (self.process - before.process).max(0.01);
        let share = |(name, used): (&String, &f64)| (used - before.parts.get(name).unwrap_or(&0.0)) / whole * 100.0;
        let parts = self.parts.iter().filter(|(name, _)| name.starts_with(kind));
        parts
            .map(|part| (share(part), part.0.as_str()))
            .max_by(|one, other| one.0.total_cmp(&other.0))
            .unwrap_or_default()
    }
}

/// Writes to 1, 4 and 16 namespaces in both modes, and shows the largest shares on any node.
///
/// # Errors
/// If a load fails, or the result cannot be written.
pub(crate) async fn shares(options: &Options) -> Result<()> {
    let mut nodes = Nodes::start_parallel(options.connections).await?;
    let mut rows = Vec::new();
    for mode in [Mode::Strong, Mode::Eventual] {
        for (name, namespaces) in LOADS {
            let mut targets = Vec::new();
            for number in 0..namespaces {
                let new = NewNamespace { mode, ..NewNamespace::strong() };
                let opened = nodes.namespace(&format!("{mode}-{namespaces}-{number}"), new).await?;
                targets.extend(opened.into_iter().cycle().nth(number));
            }
            let before = usage(&mut nodes)?;
            let sides = vec![(System::new("duet", targets), options.load(Workload::Put, CLIENTS))];
            Samples::default().take(1, &[Case { name, sides }]).await?;
            let after = usage(&mut nodes)?;
            let busiest = |kind| {
                let each = after.iter().zip(&before).map(|(after, before)| after.largest(before, kind));
                each.max_by(|one, other| one.0.total_cmp(&other.0)).unwrap_or_default()
            };
            let ((driver, _), (thread, which)) = (busiest("driver"), busiest("thread"));
            let verdict = match namespaces {
                16 if DRIVER.holds(driver) => format!(", target {DRIVER}: reached"),
                16 => format!(", target {DRIVER}: NOT reached"),
                _ => String::new(),
            };
            println!("{mode}, {name}: busiest driver {driver:.1} %{verdict}; busiest {which} {thread:.1} %");
            rows.push(json!({
                "mode": mode,
                "namespaces": namespaces,
                "driver_percent": driver,
                "thread": which,
                "thread_percent": thread,
            }));
        }
    }
    super::write(options, "shares", &json!({ "bench": "shares", "loads": rows }))
}

fn usage(nodes: &mut Nodes) -> Result<Vec<Usage>> {
    let metrics = nodes.metrics()?;
    nodes.processes()?.into_iter().zip(metrics).map(|(process, metrics)| usage_of(process, &metrics)).collect()
}

fn usage_of(process: u32, metrics: &str) -> Result<Usage> {
    let process = Path::new("/proc").join(process.to_string());
    let mut usage = Usage { process: processor_time(&process)?, parts: BTreeMap::new() };
    for thread in fs::read_dir(process.join("task"))? {
        let thread = thread?.path();
        let name = fs::read_to_string(thread.join("comm"))?;
        let id = thread.file_name().unwrap_or_default().to_string_lossy();
        usage.parts.insert(format!("thread {} ({id})", name.trim()), processor_time(&thread)?);
    }
    for line in metrics.lines() {
        if let Some((labels, seconds)) =
            line.strip_prefix("duet_engine_busy_seconds_total").and_then(|rest| rest.rsplit_once(' '))
        {
            usage.parts.insert(format!("driver {labels}"), seconds.parse()?);
        }
    }
    Ok(usage)
}

/// Returns the seconds of processor time that a process or a thread has used (proc(5): fields 14 and 15 of `stat`,
/// in ticks of 10 ms).
pub(super) fn processor_time(folder: &Path) -> Result<f64> {
    let stat = fs::read_to_string(folder.join("stat"))?;
    // The second field is a name in parentheses and can contain anything.
    let (_, rest) = stat.rsplit_once(')').context("not a stat file")?;
    let ticks = rest.split_whitespace().skip(11).take(2).map(str::parse::<f64>).sum::<Result<f64, _>>()?;
    Ok(ticks / 100.0)
}
