//! The processor time of a task that works in turns.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use nix::time::{ClockId, clock_gettime};

/// One of so many turns is measured, because that takes two system calls.
const MEASURED: u32 = 16;

/// Estimates the processor time of a task. Other tasks of its thread do not count.
#[derive(Debug, Default)]
pub struct Busy {
    turns: u32,
    began: Option<Duration>,
    used: BusyTime,
}

/// The processor time of a task, for others to read.
#[derive(Clone, Debug, Default)]
pub struct BusyTime(Arc<AtomicU64>);

impl BusyTime {
    /// Returns the time in microseconds.
    #[must_use]
    pub fn micros(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

impl Busy {
    /// Returns the time, which continues to rise.
    #[must_use]
    pub fn time(&self) -> BusyTime {
        self.used.clone()
    }

    /// A turn begins. The task must not change its thread until the end of the turn.
    pub fn begin(&mut self) {
        self.began = self.turns.is_multiple_of(MEASURED).then(thread_time);
        self.turns = self.turns.wrapping_add(1);
    }

    /// The turn ends.
    pub fn end(&mut self) {
        if let Some(began) = self.began.take() {
            let used = thread_time().saturating_sub(began) * MEASURED;
            self.used.0.fetch_add(used.as_micros() as u64, Relaxed);
        }
    }
}

fn thread_time() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map(Duration::from).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;

    use super::*;

    #[test]
    fn only_the_time_within_turns_counts() {
        let mut busy = Busy::default();
        let began = thread_time();
        let work = || black_box((0..200_000_u64).fold(7, |sum, next| black_box(sum ^ next)));
        for _ in 0..4 * MEASURED {
            busy.begin();
            work();
            busy.end();
        }
        for _ in 0..8 * MEASURED {
            work();
        }
        let all = (thread_time() - began).as_micros() as u64;
        let used = busy.time().micros();
        assert!(used > 0 && used < all, "{used} of {all} µs");
    }
}
