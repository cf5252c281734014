//! The history of one key, and the program in `tests/benchmarks/porcupine` that judges it.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Instant,
};

use anyhow::{Result, bail};
use duet_kit::go_program;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::task::spawn_blocking;

/// The number of operations at which a history is full.
const OPERATIONS: usize = 500;
/// The same for unknown outcomes. Each of them can double the time of the checker.
const UNKNOWN_OUTCOMES: usize = 4;

/// A request and its answer, with the numbers of the values.
#[derive(Serialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub(super) enum Action {
    Get { value: u64 },
    Put { value: u64 },
    Swap { expected: u64, value: u64, held: Option<bool> },
}

/// An action with its times, in nanoseconds.
#[derive(Serialize)]
struct Operation {
    client: usize,
    #[serde(flatten)]
    action: Action,
    called: u64,
    returned: Option<u64>,
}

/// The operations on a key that was absent at first.
pub(super) struct History {
    began: Instant,
    operations: Mutex<Vec<Operation>>,
}

impl History {
    pub(super) fn new() -> History {
        History { began: Instant::now(), operations: Mutex::default() }
    }

    pub(super) fn now(&self) -> u64 {
        self.began.elapsed().as_nanos() as u64
    }

    /// Adds an operation whose answer has just arrived.
    pub(super) fn answered(&self, client: usize, called: u64, action: Action) {
        self.operations.lock().push(Operation { client, action, called, returned: Some(self.now()) });
    }

    /// Adds a write that may take effect at any time after its call, or never.
    pub(super) fn unknown(&self, client: usize, called: u64, action: Action) {
        self.operations.lock().push(Operation { client, action, called, returned: None });
    }

    pub(super) fn is_full(&self) -> bool {
        let operations = self.operations.lock();
        let unknown = operations.iter().filter(|operation| operation.returned.is_none()).count();
        operations.len() >= OPERATIONS || unknown >= UNKNOWN_OUTCOMES
    }
}

/// The checker.
pub(super) struct Porcupine {
    program: PathBuf,
    folder: PathBuf,
}

impl Porcupine {
    pub(super) fn build(folder: &Path) -> Result<Porcupine> {
        Ok(Porcupine { program: go_program("porcupine")?, folder: folder.to_owned() })
    }

    /// Returns whether a history is linearizable. If it is not, `NAME.json` and `NAME.html` stay in the folder.
    pub(super) async fn accepts(&self, name: &str, history: &History) -> Result<bool> {
        let file = self.folder.join(format!("{name}.json"));
        fs::write(&file, serde_json::to_vec(&*history.operations.lock())?)?;

        let mut command = Command::new(&self.program);
        command.arg(&file).arg(file.with_extension("html"));
        let output = spawn_blocking(move || command.output()).await??;
        match output.stdout.trim_ascii() {
            b"Ok" => Ok(fs::remove_file(file).map(|()| true)?),
            b"Illegal" => Ok(false),
            _ => bail!("Porcupine could not decide on {}: {output:?}", file.display()),
        }
    }
}
