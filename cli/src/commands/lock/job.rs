//! The command of `duet lock`, with every process that it starts.
//!
//! ```text
//! duet lock            has the lock
//!   └─ lock-guard      ends the rest if `duet lock` is killed
//!        └─ command ── its processes
//! ```
//!
//! **None of them may outlive the lock.** A shell that gets SIGTERM ends without its children, so
//! signals go to all processes below. Processes whose parent has ended are still below: both
//! `duet lock` and the guard are *subreapers*, to which the kernel gives them.
//!
//! **Either of the two may be killed.** Without `duet lock`, the kernel sends the guard a signal, and the
//! guard ends the processes. Without the guard, they go to `duet lock`, which ends them. The guard
//! has a name of its own and gets the command in variables, so `killall duet` and `pkill -f COMMAND`
//! do not find it.
//!
//! **All stay in the process group of `duet lock`.** So the command can read from the terminal, and
//! Ctrl-C and Ctrl-Z reach it.
//!
//! **That is the design for Linux.** Other systems, such as macOS, have neither subreapers nor a signal for
//! the death of a parent. There, both processes keep track of their [`Descendants`], and the guard polls for
//! its parent. Without a terminal, the guard also leads a process group, by which orphans are recognized.

use std::{
    ffi::OsString, fs::File, io, os::unix::process::ExitStatusExt, path::PathBuf, process::ExitStatus, time::Duration,
};

use duet_command::{
    failure::{Exit, Failure},
    output::Printer,
};
#[cfg(target_os = "linux")]
use nix::sys::{
    prctl,
    signal::Signal,
    wait::{Id, WaitPidFlag, waitid, waitpid},
};
use nix::unistd::{Pid, getppid};
use tokio::{
    process::{Child, Command},
    signal::unix::{SignalKind, signal as caught},
    time::sleep,
};

use super::processes::{Descendants, IS_LINUX};

/// The variables with the words of the command: this name and a number.
const WORD: &str = "DUET_LOCK_COMMAND_";
/// The time between two checks that `duet lock` lives, if the kernel does not report its death.
const PARENT_PAUSE: Duration = Duration::from_millis(50);

/// A command that runs below this process.
pub(super) struct Job {
    guard: Child,
    descendants: Descendants,
}

impl Job {
    /// Starts a command. If this process dies, the command gets SIGTERM and, after `grace`, SIGKILL.
    pub(super) fn start(
        command: &[OsString],
        variable: (&str, String),
        grace: Duration,
        printer: Printer,
    ) -> Result<Job, Failure> {
        let mut descendants = Descendants::of_this_process();
        // Without the list of processes, none of them could be ended later.
        descendants.check()?;
        #[cfg(target_os = "linux")]
        prctl::set_child_subreaper(true).map_err(io::Error::from)?;

        // The path in `/proc` also works after an upgrade has replaced the file.
        let program = if IS_LINUX { PathBuf::from("/proc/self/exe") } else { std::env::current_exe()? };
        let mut guard = Command::new(&program);
        if !IS_LINUX {
            guard.arg0("lock-guard");
            if File::open("/dev/tty").is_err() {
                guard.process_group(0);
            }
        }
        if printer.json() {
            guard.args(["--output", "json"]);
        }
        guard.arg("guard").arg(std::process::id().to_string()).arg(grace.as_millis().to_string());
        for (number, word) in command.iter().enumerate() {
            guard.env(format!("{WORD}{number}"), word);
        }
        let guard = guard.env(variable.0, variable.1).spawn();
        let guard = guard.map_err(|error| Failure::failed(format!("cannot start {}: {error}", program.display())))?;

        if let Some(leader) = id(&guard) {
            descendants.include_group(leader);
        }
        Ok(Job { guard, descendants })
    }

    /// Asks the command and all its processes to end.
    pub(super) fn ask(&mut self) -> Result<(), Failure> {
        self.descendants.ask_all()
    }

    /// Ends the command with all its processes; see [`Descendants::end_all`].
    pub(super) async fn end(&mut self, grace: Duration) -> Result<(), Failure> {
        self.descendants.end_all(grace, id(&self.guard)).await
    }

    /// Waits until the command itself ends.
    pub(super) async fn wait(&mut self) -> io::Result<ExitStatus> {
        loop {
            tokio::select! {
                biased;
                status = self.guard.wait() => return status,
                () = self.descendants.track() => {}
            }
        }
    }
}

/// Runs the command of a lock, on behalf of the process `lock`.
pub(crate) async fn guard(lock: i32, grace: Duration) -> Result<Exit, Failure> {
    // Caught, and not ignored: the command would inherit that.
    let mut child_ended = caught(SignalKind::child())?;
    let mut hangup = caught(SignalKind::hangup())?;
    let mut interrupt = caught(SignalKind::interrupt())?;
    let mut quit = caught(SignalKind::quit())?;
    let mut terminate = caught(SignalKind::terminate())?;
    #[cfg(target_os = "linux")]
    {
        prctl::set_name(c"lock-guard").map_err(io::Error::from)?;
        prctl::set_child_subreaper(true).map_err(io::Error::from)?;
        prctl::set_pdeathsig(Signal::SIGTERM).map_err(io::Error::from)?;
    }
    let is_alone = || getppid().as_raw() != lock;
    // `duet lock` may have died before the call above.
    if is_alone() {
        return Err(Failure::failed("duet lock has ended"));
    }
    let words: Vec<(String, OsString)> = (0..)
        .map(|number| format!("{WORD}{number}"))
        .map_while(|name| Some((name.clone(), std::env::var_os(name)?)))
        .collect();
    let Some(((_, program), arguments)) = words.split_first() else {
        return Err(Failure::usage("duet lock uses this command; it is of no use to others"));
    };
    let mut command = Command::new(program);
    command.args(arguments.iter().map(|(_, word)| word));
    for (name, _) in &words {
        command.env_remove(name);
    }
    // If `ps` fails when the processes must end, at least the command itself is killed.
    command.kill_on_drop(!IS_LINUX);
    let mut child = command
        .spawn()
        .map_err(|error| Failure::failed(format!("cannot start {}: {error}", program.to_string_lossy())))?;
    let first = id(&child);
    let mut descendants = Descendants::of_this_process();
    descendants.include_group(Pid::this());

    let status = loop {
        tokio::select! {
            biased;
            status = child.wait() => break status?,
            _ = child_ended.recv() => reap_orphans(first),
            // The signals of a terminal also reach `duet lock`, which decides what they mean.
            _ = hangup.recv() => {}
            _ = interrupt.recv() => {}
            _ = quit.recv() => {}
            _ = terminate.recv() => {}
            () = descendants.track() => {}
            () = sleep(PARENT_PAUSE), if !IS_LINUX => {}
        }
        if is_alone() {
            descendants.end_all(grace, first).await?;
        }
    };
    // The work of a shell that was killed may still run.
    if status.signal().is_some() || is_alone() {
        descendants.end_all(grace, None).await?;
    }
    Ok(exit(status))
}

/// Returns the id of a process, unless its end was noticed already.
fn id(child: &Child) -> Option<Pid> {
    Some(Pid::from_raw(i32::try_from(child.id()?).ok()?))
}

/// The exit code of the command; 128 and the signal's number if one has ended it, as in a shell.
pub(super) fn exit(status: ExitStatus) -> Exit {
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal)).unwrap_or(1);
    Exit::Of(u8::try_from(code).unwrap_or(u8::MAX))
}

/// Takes note of the ends of processes that this one has adopted. `first` has an owner who does that.
#[cfg(target_os = "linux")]
fn reap_orphans(first: Option<Pid>) {
    let any = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
    while let Some(ended) = waitid(Id::All, any).ok().and_then(|status| status.pid())
        && Some(ended) != first
    {
        let _ = waitpid(ended, None);
    }
}

/// Does nothing, since this system gives orphans to process 1.
#[cfg(not(target_os = "linux"))]
fn reap_orphans(_first: Option<Pid>) {}
