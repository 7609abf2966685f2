//! Tests wait for a condition, never for a time, so a busy machine only makes them slower.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// How long a test waits for something that must happen. Only a failing test waits this long.
pub const TIMEOUT: Duration = Duration::from_secs(120);

/// Waits until `complaint` returns `None`. Until then, `complaint` returns a text that says what is missing.
///
/// # Panics
/// When it still returns a complaint after `timeout`.
#[track_caller]
pub fn wait_for(what: &str, timeout: Duration, complaint: impl FnMut() -> Option<String>) {
    if let Some(missing) = last_complaint(timeout, complaint) {
        panic!("waited {timeout:?} for {what}: {missing}");
    }
}

/// As [`wait_for`], but returns the complaint that is left after `timeout`.
pub fn last_complaint(timeout: Duration, mut complaint: impl FnMut() -> Option<String>) -> Option<String> {
    let (began, mut pause) = (Instant::now(), Duration::from_millis(1));
    loop {
        let asked = Instant::now();
        let missing = complaint()?;
        if began.elapsed() >= timeout {
            return Some(missing);
        }
        // A costly question, such as one that starts a program, is asked less often in a long wait.
        let for_cost = (3 * asked.elapsed()).min(began.elapsed() / 8).min(Duration::from_millis(400));
        std::thread::sleep(pause.max(for_cost));
        pause = (2 * pause).min(Duration::from_millis(30));
    }
}

/// Waits until `holds` returns `true`.
///
/// # Panics
/// When it still returns `false` after [`TIMEOUT`].
#[track_caller]
pub fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    wait_for(what, TIMEOUT, || (!holds()).then(|| "it did not happen".to_owned()));
}

/// Waits until other threads have raised `counter` by `more`.
///
/// # Panics
/// When they have not after [`TIMEOUT`].
#[track_caller]
pub fn wait_for_more(counter: &AtomicU64, more: u64) {
    let wanted = counter.load(Ordering::Relaxed) + more;
    wait_until(&format!("{more} more operations"), || counter.load(Ordering::Relaxed) >= wanted);
}
