//! The budget of memory, `limits.memory_bytes`.
//!
//! Caches, memtables, queues and answers each get a part of it, and keep to that themselves. The rest belongs to connections and to
//! the requests under way. No count of those could be complete, so the node looks at the size of its process instead.

use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};

use duet_proto::readable::size;
use parking_lot::Mutex;
use sysinfo::System;

/// The smallest budget, in bytes. It also applies if the amount of memory is unknown.
pub(crate) const LEAST: usize = 256 << 20;
/// The default cache of a site, in bytes.
pub(crate) const SITE_CACHE: usize = 8 << 20;
/// The part of the budget from which requests are refused, in percent. Those under way still need memory.
const SHORT_PERCENT: usize = 80;
/// The size of the process is read again after this time.
const VALID: Duration = Duration::from_millis(20);

/// A budget, and its parts in bytes.
#[derive(Debug)]
pub(crate) struct Budget {
    bytes: usize,
    /// The size of the process, and when it was read.
    used: Mutex<Option<(usize, Instant)>>,
}

impl Budget {
    pub(crate) fn new(bytes: usize) -> Budget {
        Budget { bytes, used: Mutex::default() }
    }

    /// Returns the part for recently used records and blocks. A small budget needs more of itself for the rest.
    pub(crate) fn cache(&self) -> usize {
        self.bytes / if self.bytes < 1 << 30 { 8 } else { 4 }
    }

    /// Returns the size from which memtables are flushed. While flushes are behind, they take several times as much.
    pub(crate) fn memtables(&self) -> usize {
        (self.bytes / 32).min(64 << 20)
    }

    /// Returns the part for large requests that are arriving or running.
    pub(crate) fn large_requests(&self) -> usize {
        (self.bytes / 8).min(512 << 20)
    }

    /// Returns the part for each of these:
    /// the changes for watchers, the ends of the Raft logs, waiting appends, and the queue of an engine.
    pub(crate) fn queue(&self) -> usize {
        (self.bytes / 32).min(64 << 20)
    }
}

impl duet_gate::Memory for Budget {
    fn write_bytes(&self) -> usize {
        self.queue() / 2
    }

    fn answer_bytes(&self) -> usize {
        // While an answer is encoded, it is in memory twice.
        self.bytes / 5
    }

    fn shortage(&self) -> Option<String> {
        let mut last = self.used.lock();
        let (used, at) =
            last.filter(|(_, at)| at.elapsed() < VALID).unwrap_or_else(|| (allocated().unwrap_or(0), Instant::now()));
        *last = Some((used, at));
        (used >= self.bytes / 100 * SHORT_PERCENT).then(|| {
            let [used, budget] = [used, self.bytes].map(|bytes| size(bytes as u64));
            format!("the node uses {used} of its {budget} of memory (`limits.memory_bytes`), so it refuses requests of busy namespaces")
        })
    }
}

/// Returns the memory of this process that the kernel cannot drop, in bytes.
fn allocated() -> Option<usize> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let kib = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?.split_whitespace().next()?;
    Some(kib.parse::<usize>().ok()? << 10)
}

/// Returns the memory of the machine, or of the control group of this process.
pub(crate) fn available() -> usize {
    let memory = installed().unwrap_or(0);
    if memory == 0 {
        tracing::warn!(
            "the amount of memory cannot be determined, so the node uses little; set `limits.memory_bytes`"
        );
    }
    usize::try_from(memory).unwrap_or(usize::MAX).max(LEAST)
}

fn installed() -> Result<u64, sysinfo::Error> {
    let mut system = System::new()?;
    system.refresh_memory();
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    Ok(lowest_limit(Path::new("/sys/fs/cgroup"), &groups).unwrap_or(u64::MAX).min(system.total_memory()))
}

/// Returns the lowest limit of the process's control groups and their parents. `groups` is the content of `/proc/self/cgroup`.
/// Above `memory.high` (systemd's `MemoryHigh`), the kernel slows a process down until its peers take it for dead.
fn lowest_limit(root: &Path, groups: &str) -> Option<u64> {
    let mut files = Vec::new();
    for line in groups.lines() {
        let (mount, group, names) = match Vec::from_iter(line.splitn(3, ':'))[..] {
            ["0", "", group] => (root.to_owned(), group, &["memory.high", "memory.max"][..]),
            [_, "memory", group] => (root.join("memory"), group, &["memory.limit_in_bytes"][..]),
            _ => continue,
        };
        for folder in Path::new(group.trim_start_matches('/')).ancestors() {
            files.extend(names.iter().map(|name| mount.join(folder).join(name)));
        }
    }
    files.iter().filter_map(|file| fs::read_to_string(file).ok()?.trim().parse().ok()).min()
}

#[cfg(test)]
mod tests {
    use duet_gate::Memory;

    use super::*;

    #[test]
    fn the_lowest_limit_of_any_enclosing_group_counts() {
        let root = tempfile::tempdir().unwrap();
        for (file, limit) in [
            ("system.slice/memory.high", "700\n"),
            ("system.slice/duetd.service/memory.high", "max\n"),
            ("system.slice/duetd.service/memory.max", "900\n"),
            ("memory/pod/memory.limit_in_bytes", "500\n"),
        ] {
            let file = root.path().join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, limit).unwrap();
        }
        let groups = ["0::/system.slice/duetd.service\n", "4:memory:/pod/duetd\n0::/\n", "0::/user.slice\n"];
        assert_eq!(groups.map(|groups| lowest_limit(root.path(), groups)), [Some(700), Some(500), None]);
    }

    #[test]
    fn the_size_of_the_process_decides_whether_memory_is_short() {
        let _used = std::hint::black_box(vec![1u8; 10 << 20]);
        assert!(Budget::new(10 << 20).shortage().unwrap().contains("of its 10 MiB of memory"));
        assert_eq!(Budget::new(100 << 30).shortage(), None);
    }
}
