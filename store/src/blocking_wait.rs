//! Blocking waits on a thread of the async runtime.

use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    task::block_in_place,
};

/// A write without a delay takes less time than this, even if its thread must wait for a core.
const SHORT_WAIT: Duration = Duration::from_millis(20);

/// Takes a lock whose holder writes to the store. If the store stalls that write, the other tasks of the
/// current thread continue on another one.
pub fn lock_across_writes<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.try_lock_for(SHORT_WAIT).unwrap_or_else(|| blocking_wait(|| mutex.lock()))
}

/// Waits for a blocking function. If the current thread serves async tasks, another thread takes
/// them over. Do not hold a lock here that async code may need, unless that code also waits through
/// this function.
pub(crate) fn blocking_wait<T>(wait: impl FnOnce() -> T) -> T {
    let serves_tasks =
        Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread);
    if serves_tasks { block_in_place(wait) } else { wait() }
}
