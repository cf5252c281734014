//! The log of the simulated nodes, for a seed that fails: `DUET_SIM_LOG=debug make sim FROM=71 SEEDS=1`.

use std::{fmt, sync::OnceLock};

use tokio::{runtime::Handle, time::Instant};
use tracing_subscriber::{
    EnvFilter,
    fmt::{format::Writer, time::FormatTime},
};

/// Writes the simulated time since the first line.
struct SimulatedTime(OnceLock<Instant>);

impl FormatTime for SimulatedTime {
    fn format_time(&self, writer: &mut Writer<'_>) -> fmt::Result {
        if Handle::try_current().is_err() {
            return Ok(());
        }
        write!(writer, "{:>9.3} s", self.0.get_or_init(Instant::now).elapsed().as_secs_f64())
    }
}

/// Prints the log to standard error if `DUET_SIM_LOG` has a filter.
pub(super) fn start() {
    let Ok(filter) = EnvFilter::try_from_env("DUET_SIM_LOG") else { return };
    let time = SimulatedTime(OnceLock::new());
    // An earlier run in this process may have started it.
    let _ = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_timer(time)
        .with_ansi(false)
        .with_writer(std::io::stderr)
        .try_init();
}
