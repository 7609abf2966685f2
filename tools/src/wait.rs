//! Waits for a condition, or for an attempt to succeed. Both functions use the clock of [`crate::runtime`],
//! so they also work in a simulation.

use std::time::Duration;

use anyhow::Result;

use crate::runtime::{Instant, sleep};

/// The timeout of a wait that only its own condition ends.
pub(crate) const NO_TIMEOUT: Duration = Duration::MAX;

/// Calls `is_done` at least once, and again after each `pause`, until it returns `true` or fails. Returns
/// `false` if the timeout expires first.
pub(crate) fn wait_until(
    timeout: Duration,
    pause: Duration,
    mut is_done: impl FnMut() -> Result<bool>,
) -> Result<bool> {
    let began = Instant::now();
    while !is_done()? {
        if began.elapsed() >= timeout {
            return Ok(false);
        }
        sleep(pause);
    }
    Ok(true)
}

/// Repeats `attempt` while it fails with an error that `may_retry` accepts, until the timeout expires.
/// Returns the result of the last attempt.
pub(crate) fn retry<T>(
    timeout: Duration,
    pause: Duration,
    may_retry: impl Fn(&anyhow::Error) -> bool,
    mut attempt: impl FnMut() -> Result<T>,
) -> Result<T> {
    let began = Instant::now();
    loop {
        match attempt() {
            Err(error) if may_retry(&error) && began.elapsed() < timeout => sleep(pause),
            result => return result,
        }
    }
}
