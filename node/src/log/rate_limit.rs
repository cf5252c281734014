//! A rate limit for lines of the log.
//!
//! Anyone who can open connections can cause a log line for each of them. A log full of one message
//! hides the others, or fills a disk. Each place in the code may therefore write [`MAX_LINES`]
//! lines in [`WINDOW`]. One further line says how many were left out. Metrics count all events.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tracing::{Event, Level, Metadata, Subscriber, callsite::Identifier};
use tracing_subscriber::{Layer, layer::Context};

/// The number of lines that one place in the code may write in a [`WINDOW`].
pub(crate) const MAX_LINES: u64 = 20;
/// The time after which the count begins again.
pub(crate) const WINDOW: Duration = Duration::from_secs(10);

/// Counts lines by their place in the code. Debug lines are not limited, because they are only
/// written on request.
#[derive(Clone, Default)]
pub(super) struct RateLimit(Arc<Mutex<HashMap<Identifier, CallSite>>>);

/// One place in the code.
struct CallSite {
    at: &'static Metadata<'static>,
    since: Instant,
    lines: u64,
    left_out: u64,
}

impl RateLimit {
    fn admits(&self, at: &'static Metadata<'static>, now: Instant) -> bool {
        if *at.level() > Level::INFO {
            return true;
        }
        let mut places = self.0.lock();
        let place = places.entry(at.callsite()).or_insert(CallSite { at, since: now, lines: 0, left_out: 0 });
        if now.saturating_duration_since(place.since) >= WINDOW {
            place.since = now;
            place.lines = 0;
        }
        let admitted = place.lines < MAX_LINES;
        if admitted {
            place.lines += 1;
        } else {
            place.left_out += 1;
        }
        admitted
    }

    /// Logs which lines were left out since the last call.
    pub(super) fn report(&self) {
        // The lock must be free here, because the lines below pass this limit, too.
        for (at, left_out) in self.take() {
            let file = at.file();
            let line = at.line();
            tracing::warn!(left_out, level = %at.level(), file, line, "left out log lines that repeated too often");
        }
    }

    fn take(&self) -> Vec<(&'static Metadata<'static>, u64)> {
        let mut places = self.0.lock();
        let left_out = places.values_mut().filter(|place| place.left_out > 0);
        left_out.map(|place| (place.at, std::mem::take(&mut place.left_out))).collect()
    }
}

impl<S: Subscriber> Layer<S> for RateLimit {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        self.admits(event.metadata(), Instant::now())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{self, Write};

    use tracing_subscriber::{fmt, layer::SubscriberExt};

    use super::*;

    #[derive(Clone, Default)]
    struct Output(Arc<Mutex<Vec<u8>>>);

    impl Write for Output {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    impl Output {
        fn lines_with(&self, what: &str) -> usize {
            String::from_utf8(self.0.lock().clone()).unwrap().lines().filter(|line| line.contains(what)).count()
        }
    }

    fn written(during: impl FnOnce(&RateLimit)) -> Output {
        let page = Output::default();
        let limit = RateLimit::default();
        let writer = page.clone();
        let lines = fmt::layer().with_ansi(false).with_writer(move || writer.clone());
        let log = tracing_subscriber::registry().with(limit.clone()).with(lines);
        tracing::subscriber::with_default(log, || during(&limit));
        page
    }

    #[test]
    fn repeated_lines_are_limited_for_each_place() {
        let page = written(|limit| {
            for attempt in 0..1000 {
                tracing::warn!(attempt, "connection refused");
            }
            tracing::warn!("the disk is full");
            limit.report();
            limit.report();
        });
        assert_eq!(page.lines_with("connection refused"), 20);
        assert_eq!(page.lines_with("the disk is full"), 1);
        assert_eq!(page.lines_with("left_out=980 level=WARN file=\"node/src/log/rate_limit.rs\""), 1, "told once");
    }

    #[test]
    fn debug_lines_are_not_limited() {
        let page = written(|limit| {
            (0..1000).for_each(|attempt| tracing::debug!(attempt, "a frame"));
            limit.report();
        });
        assert_eq!((page.lines_with("a frame"), page.lines_with("left_out")), (1000, 0));
    }

    #[test]
    fn the_limit_ends_with_its_window() {
        let limit = RateLimit::default();
        let begun = Instant::now();
        let metadata = written_metadata();
        let admitted = |at: Duration| (0..100).filter(|_| limit.admits(metadata, begun + at)).count();
        assert_eq!(admitted(Duration::ZERO), 20);
        assert_eq!(admitted(WINDOW - Duration::from_millis(1)), 0);
        assert_eq!(admitted(WINDOW), 20);
        let left_out: Vec<u64> = limit.take().into_iter().map(|(_, left_out)| left_out).collect();
        assert_eq!(left_out, [260]);
    }

    fn written_metadata() -> &'static Metadata<'static> {
        let limit = RateLimit::default();
        let log = tracing_subscriber::registry().with(limit.clone());
        tracing::subscriber::with_default(log, || tracing::info!("a line"));
        limit.0.lock().values().next().unwrap().at
    }
}
