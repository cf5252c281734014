//! Samples of the resources of the nodes, and of the latency of puts.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::MetadataExt,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::Result;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::{task::spawn_blocking, time::sleep};

use super::{
    progress::Progress,
    testbed::{Process, Processes},
};
use crate::benchmarks::figures::resident;

const PERIOD: Duration = Duration::from_secs(3);

#[derive(Clone, Default, Serialize)]
pub(super) struct Sample {
    pub(super) second: f64,
    pub(super) nodes: BTreeMap<u32, Usage>,
    pub(super) puts_per_second: f64,
    pub(super) p50_ms: f64,
    pub(super) p99_ms: f64,
}

/// The resources of one node. A dead node has no memory and no open files.
#[derive(Clone, Default, Serialize)]
pub(super) struct Usage {
    pub(super) memory_mib: f64,
    pub(super) disk_mib: f64,
    pub(super) open_files: f64,
}

/// The samples so far. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Samples(Arc<Mutex<Vec<Sample>>>);

impl Samples {
    /// Takes samples until the load ends.
    pub(super) async fn collect(self, processes: Processes, progress: Arc<Progress>) -> Result<()> {
        let began = Instant::now();
        let mut previous = 0.0;
        loop {
            sleep(PERIOD).await;
            if !progress.is_loading() {
                return Ok(());
            }

            let processes = processes.lock().clone();
            let measure = move || processes.iter().map(|(node, process)| (*node, usage(process))).collect();
            let nodes = spawn_blocking(measure).await?;
            let latencies = progress.take_latencies();
            let second = began.elapsed().as_secs_f64();
            self.0.lock().push(Sample {
                second,
                nodes,
                puts_per_second: latencies.len() as f64 / (second - previous),
                p50_ms: latencies.value_at_quantile(0.5) as f64 / 1e3,
                p99_ms: latencies.value_at_quantile(0.99) as f64 / 1e3,
            });
            previous = second;
        }
    }

    pub(super) fn all(&self) -> Vec<Sample> {
        self.0.lock().clone()
    }
}

fn usage(Process { pid, data }: &Process) -> Usage {
    Usage {
        memory_mib: resident(*pid).unwrap_or_default(),
        disk_mib: allocated_bytes(data) as f64 / f64::from(1 << 20),
        open_files: fs::read_dir(format!("/proc/{pid}/fd")).map_or(0, Iterator::count) as f64,
    }
}

/// Returns the disk space of a file or a folder. The node may delete files meanwhile.
fn allocated_bytes(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| allocated_bytes(&entry.path())).sum(),
        Err(_) => fs::metadata(path).map_or(0, |file| file.blocks() * 512),
    }
}
