//! The pace of clients that run in the background of a test.
//!
//! A test waits until the clients have made progress, and then injects its fault. So the clients run at full
//! speed from the start of such a wait until shortly after it, and again when they notice a fault. At other
//! times they slow down to leave the processor to other tests, except in a long run.

use std::time::{Duration, Instant};

use holdfast_test_support::long_run::is_long_run;
use parking_lot::Mutex;

/// How long full speed lasts.
const HURRY: Duration = Duration::from_secs(1);

/// When the clients were last told to hurry. They begin at full speed.
pub(crate) struct Pace(Mutex<Instant>);

impl Pace {
    pub fn new() -> Self {
        Self(Instant::now().into())
    }

    pub fn hurry(&self) {
        *self.0.lock() = Instant::now();
    }

    /// Sleeps for `pause`, unless the clients are in a hurry.
    pub fn rest(&self, pause: Duration) {
        if self.0.lock().elapsed() > HURRY && !is_long_run() {
            std::thread::sleep(pause);
        }
    }
}
