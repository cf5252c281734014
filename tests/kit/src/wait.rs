//! Waits for a condition, in tests that need no runtime.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::PATIENCE;

/// Waits until a condition is true. `what` describes the awaited event.
///
/// # Errors
/// The first error of the condition, or the end of [`PATIENCE`].
pub fn until(what: &str, mut is_true: impl FnMut() -> Result<bool>) -> Result<()> {
    until_some(what, || Ok(is_true()?.then_some(())))
}

/// Waits until an attempt has a result, and returns it.
///
/// # Errors
/// The first error of an attempt, or the end of [`PATIENCE`].
pub fn until_some<T>(what: &str, mut attempt: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    let began = Instant::now();
    loop {
        if let Some(result) = attempt()? {
            return Ok(result);
        }
        ensure!(began.elapsed() < PATIENCE, "this did not happen in time: {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}
