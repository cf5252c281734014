//! Finds and ends the processes that a command has started.
//!
//! The hard case is an *orphan*, a process whose parent has ended. Linux gives orphans to an ancestor
//! that has asked for them, so the tree of processes stays complete. Other systems give orphans to
//! process 1. There, a [`Tracker`] recognizes an orphan by its process group, or from an earlier list.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    future::pending,
    io,
    os::unix::process::{CommandExt, ExitStatusExt},
    process::{Command, Stdio},
    time::Duration,
};

use duet_command::failure::Failure;
use nix::{
    errno::Errno,
    sys::{
        signal::{self, Signal},
        wait::{WaitPidFlag, waitpid},
    },
    unistd::Pid,
};
use tokio::time::{Instant, sleep, sleep_until};

/// Whether the system has `/proc` and `prctl`. A constant lets each system compile and test the code of both kinds.
pub(super) const IS_LINUX: bool = cfg!(target_os = "linux");
/// The time between two looks at processes that are ending.
const PAUSE: Duration = Duration::from_millis(20);
/// The time between two lists of a [`Tracker`].
const TRACKING_PAUSE: Duration = Duration::from_millis(500);
/// The number of times that `ps` is started for one list.
const PS_ATTEMPTS: usize = 5;

/// A function that lists all processes of the machine.
type List = fn() -> io::Result<Vec<Process>>;

/// The processes that one process has started, directly or through others.
pub(super) struct Descendants {
    root: Pid,
    list: List,
    /// `None` if the root adopts orphans.
    tracker: Option<Tracker>,
}

/// The marks by which orphans are recognized.
struct Tracker {
    /// A process group that only the command uses.
    group: Option<Pid>,
    /// The descendants in the last list, with their start times, since a later process can get the same id.
    known: BTreeMap<Pid, String>,
    next_list: Instant,
}

/// A row in the system's list of processes.
#[derive(Debug, PartialEq, Eq)]
struct Process {
    id: Pid,
    parent: Pid,
    group: Pid,
    lives: bool,
    /// The start time, in the notation of the list.
    started: String,
}

impl Descendants {
    /// Returns the descendants of this process.
    pub(super) fn of_this_process() -> Descendants {
        if IS_LINUX {
            Descendants { root: Pid::this(), list: list_from_proc, tracker: None }
        } else {
            Descendants::tracked(Pid::this(), list_from_ps)
        }
    }

    fn tracked(root: Pid, list: List) -> Descendants {
        let tracker = Tracker { group: None, known: BTreeMap::new(), next_list: Instant::now() };
        Descendants { root, list, tracker: Some(tracker) }
    }

    /// Fails if the system does not list its processes.
    pub(super) fn check(&self) -> Result<(), Failure> {
        let source = if IS_LINUX { "in /proc" } else { "with /bin/ps" };
        match (self.list)() {
            Ok(_) => Ok(()),
            Err(error) => Err(Failure::failed(format!("cannot list the processes {source}: {error}"))),
        }
    }

    /// Counts orphans in the process group of `leader` as descendants, if that process leads a group.
    pub(super) fn include_group(&mut self, leader: Pid) {
        if let Some(tracker) = &mut self.tracker {
            tracker.group = Some(leader);
        }
    }

    /// Waits until the next list is due, and notes new descendants. Waits for ever if the root adopts orphans.
    pub(super) async fn track(&mut self) {
        let Some(tracker) = &mut self.tracker else { return pending().await };
        sleep_until(tracker.next_list).await;

        // After a failure, the last list stays valid, and the next call tries again.
        let _ = self.find();
        if let Some(tracker) = &mut self.tracker {
            tracker.next_list = Instant::now() + TRACKING_PAUSE;
        }
    }

    /// Asks all descendants to end.
    pub(super) fn ask_all(&mut self) -> Result<(), Failure> {
        for process in self.find()?.iter().filter(|process| process.lives) {
            // It may have ended already.
            let _ = signal::kill(process.id, Signal::SIGTERM);
        }
        Ok(())
    }

    /// Ends all descendants: with SIGTERM, and after `grace` with SIGKILL. Waits until they are gone.
    /// `child` has an owner who notices its end.
    pub(super) async fn end_all(&mut self, grace: Duration, child: Option<Pid>) -> Result<(), Failure> {
        let kill_at = Instant::now() + grace;
        let mut asked = BTreeSet::new();
        loop {
            let mut living = Vec::new();
            for process in self.find()? {
                if process.lives {
                    living.push(process.id);
                } else if process.parent == self.root && Some(process.id) != child {
                    // This process has adopted it.
                    let _ = waitpid(process.id, Some(WaitPidFlag::WNOHANG));
                }
            }
            if living.is_empty() {
                return Ok(());
            }

            let late = Instant::now() >= kill_at;
            for process in living {
                let signal = if late { Signal::SIGKILL } else { Signal::SIGTERM };
                if !late && !asked.insert(process) {
                    continue;
                }
                if signal::kill(process, signal) == Err(Errno::EPERM) && late {
                    let why = format!("process {process} of the command runs on: it belongs to another user");
                    return Err(Failure::failed(why));
                }
            }
            sleep(PAUSE).await;
        }
    }

    fn find(&mut self) -> io::Result<Vec<Process>> {
        let all = (self.list)()?;
        Ok(self.select(all))
    }

    /// Returns the descendants among all processes, parents before their children. Otherwise, a shell could see
    /// the end of its child and start the next command before its own signal arrives.
    fn select(&mut self, all: Vec<Process>) -> Vec<Process> {
        let is_marked = |process: &&Process| self.tracker.as_ref().is_some_and(|tracker| tracker.knows(process));
        let marked: BTreeSet<Pid> = all.iter().filter(is_marked).map(|process| process.id).collect();

        let mut children = BTreeMap::<Pid, Vec<Process>>::new();
        for process in all.into_iter().filter(|process| process.id != self.root) {
            let is_orphan = marked.contains(&process.id) && !marked.contains(&process.parent);
            let parent = if is_orphan { self.root } else { process.parent };
            children.entry(parent).or_default().push(process);
        }

        let mut found = Vec::new();
        let mut next = vec![self.root];
        while let Some(parent) = next.pop() {
            for process in children.remove(&parent).unwrap_or_default() {
                next.push(process.id);
                found.push(process);
            }
        }

        if let Some(tracker) = &mut self.tracker {
            tracker.known = found.iter().map(|process| (process.id, process.started.clone())).collect();
        }
        found
    }
}

impl Tracker {
    fn knows(&self, process: &Process) -> bool {
        self.group == Some(process.group) || self.known.get(&process.id) == Some(&process.started)
    }
}

fn list_from_proc() -> io::Result<Vec<Process>> {
    let mut all = Vec::new();
    for entry in fs::read_dir("/proc")? {
        let Some(id) = entry?.file_name().to_str().and_then(parse_id) else { continue };
        // It may have ended since it was listed.
        let Ok(text) = fs::read_to_string(format!("/proc/{id}/stat")) else { continue };
        all.extend(parse_stat(id, &text));
    }
    Ok(all)
}

/// Reads the file `stat` of a process. The name in that file can contain anything.
fn parse_stat(id: Pid, text: &str) -> Option<Process> {
    let (_, rest) = text.rsplit_once(')')?;
    let fields: Vec<&str> = rest.split_ascii_whitespace().collect();
    let [state, parent, group, ..] = fields[..] else { return None };
    let started = fields.get(19).copied().unwrap_or_default().to_owned();
    Some(Process { id, parent: parse_id(parent)?, group: parse_id(group)?, lives: lives(state), started })
}

fn list_from_ps() -> io::Result<Vec<Process>> {
    let mut command = Command::new("/bin/ps");
    command.args(["-A", "-o", "pid=", "-o", "ppid=", "-o", "pgid=", "-o", "stat=", "-o", "lstart="]);
    // Start times must keep their text when a laptop changes its time zone.
    command.env_clear().env("TZ", "UTC0");
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());

    for _ in 0..PS_ATTEMPTS {
        // In a group of its own, `ps` does not get the signals of the terminal.
        let ps = command.process_group(0).spawn()?;
        let ps_id = Pid::from_raw(ps.id().cast_signed());
        let output = ps.wait_with_output()?;
        // The guard's `ps` is a descendant of `duet lock`, and gets the signals for the command.
        if output.status.signal().is_some() {
            continue;
        }

        let text = String::from_utf8_lossy(&output.stdout);
        let all: Vec<Process> = text.lines().filter_map(parse_ps).filter(|process| process.id != ps_id).collect();
        if !output.status.success() || !all.iter().any(|process| process.id == Pid::this()) {
            return Err(io::Error::other(format!("ps has printed no complete list ({})", output.status)));
        }
        return Ok(all);
    }
    Err(io::Error::other("ps was ended by a signal"))
}

fn parse_ps(line: &str) -> Option<Process> {
    let fields: Vec<&str> = line.split_ascii_whitespace().collect();
    let [id, parent, group, state, ..] = fields[..] else { return None };
    Some(Process {
        id: parse_id(id)?,
        parent: parse_id(parent)?,
        group: parse_id(group)?,
        lives: lives(state),
        started: fields[4..].join(" "),
    })
}

fn parse_id(text: &str) -> Option<Pid> {
    text.parse().ok().map(Pid::from_raw)
}

fn lives(state: &str) -> bool {
    !state.starts_with(['Z', 'X'])
}

#[cfg(test)]
mod tests {
    use std::{io::Read, process::Child};

    use tokio::time::timeout;

    use super::*;

    /// Returns the ids of the descendants among these lines of `ps`.
    fn select(descendants: &mut Descendants, lines: &[&str]) -> Vec<i32> {
        let all = lines.iter().map(|line| parse_ps(line).unwrap()).collect();
        descendants.select(all).iter().map(|process| process.id.as_raw()).collect()
    }

    /// Starts a script in a process group of its own, and waits until it prints an empty line.
    fn start(script: &str) -> (Child, Pid) {
        let mut shell =
            Command::new("sh").args(["-c", script]).process_group(0).stdout(Stdio::piped()).spawn().unwrap();
        shell.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        let id = Pid::from_raw(shell.id().cast_signed());
        (shell, id)
    }

    /// Ends the only descendant, and checks the result in the list of all processes.
    async fn end_orphan(mut descendants: Descendants) {
        let orphans = descendants.find().unwrap();
        assert_eq!(orphans.len(), 1, "{orphans:?}");

        timeout(Duration::from_secs(60), descendants.end_all(PAUSE, None)).await.unwrap().unwrap();
        let all = (descendants.list)().unwrap();
        assert!(!all.iter().any(|process| process.id == orphans[0].id && process.lives));
    }

    async fn orphans_are_ended(list: List) {
        // This process is listed while its parent lives. It ignores SIGTERM.
        let (mut shell, id) = start("trap '' TERM; sleep 120 & echo; wait");
        let mut descendants = Descendants::tracked(id, list);
        descendants.track().await;
        shell.kill().unwrap();
        shell.wait().unwrap();
        end_orphan(descendants).await;

        // This process is an orphan before the first list.
        let (mut shell, id) = start("sleep 120 & echo");
        shell.wait().unwrap();
        let mut descendants = Descendants::tracked(id, list);
        descendants.include_group(id);
        end_orphan(descendants).await;
    }

    #[tokio::test]
    async fn orphans_are_ended_without_adoption() {
        orphans_are_ended(Descendants::of_this_process().list).await;
    }

    #[tokio::test]
    #[ignore = "make test-all: needs other programs"]
    async fn orphans_are_ended_with_the_lists_of_ps() {
        orphans_are_ended(list_from_ps).await;
    }

    #[test]
    fn processes_are_found_below_their_ancestors() {
        let (mut shell, id) = start("sleep 60 & echo; wait");
        let found = Descendants::of_this_process().find().unwrap();
        let sleeper = found.iter().find(|process| process.parent == id).unwrap();
        signal::kill(sleeper.id, Signal::SIGKILL).unwrap();
        shell.wait().unwrap();
        assert!(found.iter().any(|process| process.id == id));
    }

    #[test]
    fn a_tracker_takes_no_other_process_for_an_orphan() {
        let mut descendants = Descendants::tracked(Pid::from_raw(10), list_from_ps);

        // Process 11 is the other end of a pipeline.
        let lines = ["10 5 10 S 8:00", "11 5 10 S 8:00", "20 10 10 S 8:01", "30 20 10 S 8:02"];
        assert_eq!(select(&mut descendants, &lines), [20, 30]);

        // Process 20 has ended, and another process has its id. The orphan has a new group and a child.
        let lines = ["7 30 30 S 9:01", "10 5 10 S 8:00", "20 1 20 S 9:00", "30 1 30 S 8:02"];
        assert_eq!(select(&mut descendants, &lines), [30, 7]);
        assert_eq!(select(&mut descendants, &lines), [30, 7], "a known parent still comes first");
    }

    #[test]
    fn a_line_of_ps_has_flags_and_a_date() {
        let process = parse_ps("  412     1   410 SXs+ Mon Mar  2 09:15:07 2026  ").unwrap();
        assert_eq!([process.id, process.parent, process.group].map(Pid::as_raw), [412, 1, 410]);
        assert_eq!(process.started, "Mon Mar 2 09:15:07 2026");
        assert!(process.lives);
        assert!(!parse_ps("413 412 410 Z+").unwrap().lives);
        assert_eq!(parse_ps("PID PPID PGID STAT STARTED"), None);
    }

    #[test]
    fn the_name_of_a_process_does_not_confuse() {
        let of = |text| parse_stat(Pid::from_raw(7), text).map(|process| (process.parent.as_raw(), process.lives));
        assert_eq!(of("7 (sh) S 3 7 7 0"), Some((3, true)));
        assert_eq!(of("7 (a) Z 9 (b) R) Z 3 7 7 0"), Some((3, false)));
        assert_eq!(of("7 (sh"), None);
    }
}
