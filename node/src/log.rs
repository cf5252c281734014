//! The log: lines on standard error, as text or JSON.
//!
//! If standard error leads to systemd's journal, each line begins with its priority (sd-daemon(3)),
//! so that `journalctl -p warning` finds it. The line then has no time, because the journal adds
//! one.

use std::{
    env, fs,
    io::{self, IsTerminal},
    os::unix::fs::MetadataExt,
};

use tracing::{Event, Subscriber};
use tracing_subscriber::{
    EnvFilter, Layer, Registry,
    fmt::{
        self, FmtContext, FormatEvent, FormatFields,
        format::{JsonFields, Writer},
    },
    layer::SubscriberExt,
    registry::LookupSpan,
    reload,
    util::SubscriberInitExt,
};

use crate::config::Log;

pub(crate) mod rate_limit;

/// Changes the log level while the process runs.
pub struct Level {
    filter: reload::Handle<EnvFilter, Registry>,
    limit: rate_limit::RateLimit,
}

impl Level {
    /// Uses these directives from now on.
    pub fn set(&self, directives: &str) {
        if let Err(error) = self.filter.reload(EnvFilter::new(directives)) {
            tracing::error!(%error, "cannot change the log level");
        }
    }

    /// Logs which lines the rate limit has left out since the last call, and how many.
    pub fn report_left_out(&self) {
        self.limit.report();
    }
}

/// Directs the `tracing` events of this process to standard error. Only the first call has an
/// effect.
pub fn install(config: &Log) -> Level {
    let limit = rate_limit::RateLimit::default();
    let (filter, handle) = reload::Layer::new(EnvFilter::new(&config.level));
    let layer = fmt::layer().with_writer(io::stderr);
    let lines = match (config.json, to_journal()) {
        (false, false) => layer.with_ansi(io::stderr().is_terminal()).boxed(),
        (true, false) => layer.json().flatten_event(true).boxed(),
        (false, true) => layer.with_ansi(false).event_format(WithPriority(fmt::format().without_time())).boxed(),
        (true, true) => {
            let format = fmt::format().json().flatten_event(true).without_time();
            layer.fmt_fields(JsonFields::new()).event_format(WithPriority(format)).boxed()
        }
    };
    if tracing_subscriber::registry().with(filter).with(limit.clone()).with(lines).try_init().is_err() {
        tracing::debug!("a tracing subscriber is already installed");
    }
    Level { filter: handle, limit }
}

/// Returns the priority mark for an error that is printed before the log is open. Empty outside the
/// journal.
#[must_use]
pub fn error_mark() -> &'static str {
    if to_journal() { priority(tracing::Level::ERROR) } else { "" }
}

/// Returns whether standard error leads to the journal. systemd names the socket in
/// `JOURNAL_STREAM`. A process whose standard error was redirected inherits this variable too, so
/// the socket is compared.
fn to_journal() -> bool {
    let Some(journal) = env::var("JOURNAL_STREAM").ok() else { return false };
    fs::metadata("/proc/self/fd/2").is_ok_and(|stderr| journal == format!("{}:{}", stderr.dev(), stderr.ino()))
}

fn priority(level: tracing::Level) -> &'static str {
    match level {
        tracing::Level::ERROR => "<3>",
        tracing::Level::WARN => "<4>",
        tracing::Level::INFO => "<6>",
        _ => "<7>",
    }
}

/// Writes the priority at the beginning of each line.
struct WithPriority<F>(F);

impl<S, N, F> FormatEvent<S, N> for WithPriority<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut to: Writer<'_>,
        event: &Event<'_>,
    ) -> std::fmt::Result {
        to.write_str(priority(*event.metadata().level()))?;
        self.0.format_event(context, to, event)
    }
}
