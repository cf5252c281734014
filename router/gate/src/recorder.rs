//! The record of requests: a file of JSON lines for each namespace. A thread of its own writes them, so that no request
//! waits for this disk.

use std::{
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::Arc,
    thread::{self, JoinHandle},
    time::Duration,
};

use duet_proto::{
    NamespaceName, WhenFull,
    audit::{AuditEvent, Chain},
};
use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::event::json;

/// The time for which events gather before they are written and synced.
const GATHER: Duration = Duration::from_millis(100);
/// The memory for the waiting events of one namespace, in bytes.
const WAITING_BYTES: usize = 16 << 20;
/// No line is longer, in bytes.
const LINE_BYTES: u64 = 32 << 20;

/// The place of the files.
#[derive(Clone, Debug)]
pub struct Files {
    /// The folder.
    pub folder: PathBuf,
    /// The size from which a namespace begins another file, in bytes.
    pub bytes: u64,
    /// The number of files that each namespace keeps.
    pub count: u32,
}

/// Takes events, and writes them soon.
#[derive(Debug)]
pub(crate) struct Recorder {
    /// `None` in a simulation.
    files: Option<Files>,
    shared: Arc<(Mutex<State>, Condvar)>,
}

#[derive(Debug, Default)]
struct State {
    queues: BTreeMap<NamespaceName, Queue>,
    lost: u64,
    thread: Option<JoinHandle<()>>,
    closed: bool,
}

/// The events of a namespace that are not written yet.
#[derive(Debug, Default)]
struct Queue {
    events: Vec<Vec<u8>>,
    bytes: usize,
    when_full: WhenFull,
    /// The first event that was lost since the last line, with the count of all.
    lost: Option<AuditEvent>,
    /// The latest event without its request, for the entry about lost ones.
    blank: AuditEvent,
    /// The reason why the last write has failed.
    fault: Option<String>,
}

impl Queue {
    fn lose(&mut self, events: u64) {
        let lost = self.lost.get_or_insert_with(|| self.blank.clone());
        lost.count = Some(lost.count.unwrap_or_default() + events);
    }

    fn is_empty(&self) -> bool {
        self.events.is_empty() && self.lost.is_none()
    }
}

impl Recorder {
    pub(crate) fn new(files: Option<Files>) -> Recorder {
        Recorder { files, shared: Arc::default() }
    }

    /// Returns why the events of a namespace cannot be recorded now.
    pub(crate) fn fault(&self, name: &NamespaceName) -> Option<String> {
        let state = self.shared.0.lock();
        let queue = state.queues.get(name)?;
        queue.fault.clone().or_else(|| (queue.bytes >= WAITING_BYTES).then(|| "the disk is too slow".into()))
    }

    /// Returns the number of events that were lost since the start.
    pub(crate) fn lost(&self) -> u64 {
        self.shared.0.lock().lost
    }

    pub(crate) fn add(&self, name: &NamespaceName, event: &AuditEvent, when_full: WhenFull) {
        let Some(files) = &self.files else { return };
        let line = json(event);
        let state = &mut *self.shared.0.lock();
        let queue = state.queues.entry(name.clone()).or_default();
        if queue.is_empty() {
            let action = "lost entries".into();
            let outcome = "disk_full".into();
            let AuditEvent { time_ms, node, .. } = *event;
            queue.blank =
                AuditEvent { time_ms, node, namespace: Some(name.clone()), action, outcome, ..AuditEvent::default() };
            self.shared.1.notify_one();
        }
        queue.when_full = when_full;
        if when_full == WhenFull::Count && queue.bytes >= WAITING_BYTES {
            queue.lose(1);
            state.lost += 1;
        } else {
            queue.bytes += line.len();
            queue.events.push(line);
        }
        if state.thread.is_none() && !state.closed {
            let files = files.clone();
            let shared = self.shared.clone();
            let started = thread::Builder::new().name("audit".into()).spawn(move || run(&files, &shared));
            state.thread = started.inspect_err(|error| queue.fault = Some(error.to_string())).ok();
        }
    }

    /// Writes the waiting events, and ends the thread.
    pub(crate) fn close(&self) {
        let thread = {
            let mut state = self.shared.0.lock();
            state.closed = true;
            state.thread.take()
        };
        self.shared.1.notify_one();
        thread.map(JoinHandle::join);
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        self.close();
    }
}

fn run(files: &Files, (state, news): &(Mutex<State>, Condvar)) {
    let mut chains = BTreeMap::new();
    let mut state = state.lock();
    loop {
        news.wait_while(&mut state, |state| !state.closed && state.queues.values().all(Queue::is_empty));
        news.wait_while_for(&mut state, |state| !state.closed, GATHER);
        let last = state.closed;
        let names: Vec<NamespaceName> =
            state.queues.iter().filter(|(_, queue)| !queue.is_empty()).map(|(name, _)| name.clone()).collect();
        for name in names {
            write_queue(files, &name, chains.entry(name.clone()).or_default(), &mut state);
        }
        if last {
            return;
        }
    }
}

fn write_queue(files: &Files, name: &NamespaceName, chain: &mut Option<Chain>, state: &mut MutexGuard<'_, State>) {
    let queue = state.queues.entry(name.clone()).or_default();
    let mut events = std::mem::take(&mut queue.events);
    let lost = queue.lost.take();
    let note = lost.as_ref().map(json);
    let bytes = events.iter().map(Vec::len).sum::<usize>();
    let written = MutexGuard::unlocked(state, || append(files, name, chain, note.iter().chain(&events)));
    let State { queues, lost: all_lost, .. } = &mut **state;
    let queue = queues.entry(name.clone()).or_default();
    let Err(error) = written else {
        queue.bytes -= bytes;
        queue.fault.take().inspect(|_| tracing::info!(namespace = %name, "requests are recorded again"));
        return;
    };
    if queue.fault.replace(error.to_string()).is_none() {
        tracing::error!(namespace = %name, folder = %files.folder.display(), %error, "cannot record requests");
    }
    if let Some(earlier) = lost {
        let since = queue.lost.replace(earlier).and_then(|since| since.count);
        queue.lose(since.unwrap_or_default());
    }
    if queue.when_full == WhenFull::Refuse {
        events.append(&mut queue.events);
        queue.events = events;
    } else if !events.is_empty() {
        queue.bytes -= bytes;
        queue.lose(events.len() as u64);
        *all_lost += events.len() as u64;
    }
}

/// Appends all events to the file of a namespace, or none.
fn append<'a>(
    files: &Files,
    name: &NamespaceName,
    chain: &mut Option<Chain>,
    events: impl Iterator<Item = &'a Vec<u8>>,
) -> io::Result<()> {
    let path =
        |age: u32| files.folder.join(if age == 0 { format!("{name}.jsonl") } else { format!("{name}.jsonl.{age}") });
    fs::create_dir_all(&files.folder)?;
    // After a failure, the end of the file is read again.
    let mut end = match chain.take() {
        Some(end) => end,
        None => last_entry(&path(0))?.or(last_entry(&path(1))?).unwrap_or_default(),
    };
    if path(0).metadata().is_ok_and(|file| file.len() >= files.bytes) {
        for age in (1..files.count.max(2)).rev().filter(|age| path(age - 1).exists()) {
            fs::rename(path(age - 1), path(age))?;
        }
    }
    let mut file = OpenOptions::new().append(true).create(true).mode(0o640).open(path(0))?;
    let length = file.metadata()?.len();
    let mut text = Vec::new();
    for event in events {
        text.extend(end.append(event));
        text.push(b'\n');
    }
    file.write_all(&text).and_then(|()| file.sync_data()).inspect_err(|_| _ = file.set_len(length))?;
    *chain = Some(end);
    Ok(())
}

/// Returns the end of the chain in a file. Removes a last line that a crash has left incomplete.
fn last_entry(path: &Path) -> io::Result<Option<Chain>> {
    let file = match File::options().read(true).write(true).open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    let length = file.metadata()?.len();
    let mut wanted = 64 << 10;
    loop {
        let from = length.saturating_sub(wanted);
        let mut tail = vec![0; (length - from) as usize];
        file.read_exact_at(&mut tail, from)?;
        let mut lines = tail.rsplitn(3, |byte| *byte == b'\n');
        let torn = lines.next().unwrap_or_default();
        let last = lines.next().unwrap_or_default();
        if lines.next().is_some() || from == 0 || wanted > 2 * LINE_BYTES {
            if !torn.is_empty() {
                file.set_len(length - torn.len() as u64)?;
            }
            return Ok(Chain::before(last).map(|before| Chain::after(before.number + 1, last)));
        }
        wanted *= 8;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shop() -> NamespaceName {
        "shop".parse().unwrap()
    }

    fn put(key: usize) -> AuditEvent {
        AuditEvent { action: "put".into(), key: Some(key.to_string()), ..AuditEvent::default() }
    }

    /// Returns the events in some files, and checks their chain.
    fn read(folder: &Path, names: &[&str]) -> Vec<AuditEvent> {
        let text: String = names.iter().map(|name| fs::read_to_string(folder.join(name)).unwrap()).collect();
        let lines: Vec<&[u8]> = text.lines().map(str::as_bytes).collect();
        for pair in lines.windows(2) {
            let number = Chain::before(pair[0]).unwrap().number + 1;
            assert_eq!(Chain::before(pair[1]), Some(Chain::after(number, pair[0])));
        }
        lines.iter().map(|line| serde_json::from_slice(line).unwrap()).collect()
    }

    fn until(holds: impl Fn() -> bool) {
        while !holds() {
            thread::sleep(Duration::from_millis(5));
        }
    }

    #[test]
    fn the_chain_continues_through_restarts_torn_lines_and_new_files() {
        let folder = tempfile::tempdir().unwrap();
        for key in 0..9 {
            let recorder = Recorder::new(Some(Files { folder: folder.path().into(), bytes: 300, count: 3 }));
            recorder.add(&shop(), &put(key), WhenFull::Count);
            recorder.close();
            if key < 8 {
                File::options()
                    .append(true)
                    .open(folder.path().join("shop.jsonl"))
                    .unwrap()
                    .write_all(b"{\"numb")
                    .unwrap();
            }
        }
        assert_eq!(
            read(folder.path(), &["shop.jsonl.2", "shop.jsonl.1", "shop.jsonl"]),
            Vec::from_iter((4..9).map(put))
        );
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 3);
    }

    #[test]
    fn a_full_disk_keeps_or_counts_the_events() {
        for when_full in [WhenFull::Refuse, WhenFull::Count] {
            let folder = tempfile::tempdir().unwrap();
            let path = folder.path().join("shop.jsonl");
            std::os::unix::fs::symlink("/dev/full", &path).unwrap();
            let recorder = Recorder::new(Some(Files { folder: folder.path().into(), bytes: 1 << 20, count: 2 }));
            (0..3).for_each(|key| recorder.add(&shop(), &put(key), when_full));
            until(|| recorder.fault(&shop()).is_some() && (when_full == WhenFull::Refuse || recorder.lost() == 3));
            fs::remove_file(&path).unwrap();
            until(|| recorder.fault(&shop()).is_none());
            recorder.add(&shop(), &put(3), when_full);
            recorder.close();
            let events = read(folder.path(), &["shop.jsonl"]);
            match when_full {
                WhenFull::Refuse => assert_eq!((events, recorder.lost()), (Vec::from_iter((0..4).map(put)), 0)),
                WhenFull::Count => assert_eq!(
                    (&*events[0].action, events[0].count, &events[1..]),
                    ("lost entries", Some(3), &[put(3)][..])
                ),
            }
        }
    }
}
