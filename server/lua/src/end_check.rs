//! Ends scripts that run for too long, or that a client has killed. The check is made every few thousand
//! instructions of a script, in each of its commands, and by library functions that can take long.

use std::cell::RefCell;
use std::fmt;
use std::sync::Arc;

use mlua::Error;

use crate::scripts::RunningScript;

/// A function that converts many values checks whether the script must end each time it has converted this
/// many.
pub const STEPS_PER_CHECK: usize = 1024;

thread_local! {
    static RUNNING: RefCell<Option<Arc<RunningScript>>> = const { RefCell::new(None) };
}

/// An error that the server raises in a script, as opposed to a Lua error. Its text begins with a code.
#[derive(Debug)]
pub struct Refused(pub String);

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Refused {}

/// Runs `work` with `running` as this thread's script, which `check` consults.
pub fn with<R>(running: &Arc<RunningScript>, work: impl FnOnce() -> R) -> R {
    RUNNING.set(Some(running.clone()));
    let result = work();
    RUNNING.set(None);
    result
}

/// Checks whether this thread's script may continue.
///
/// # Errors
/// When the script must end. A `pcall` in the script cannot suppress this error: see `host` in `vm.rs`.
pub fn check() -> mlua::Result<()> {
    let why = RUNNING.with_borrow(|running| running.as_ref().and_then(|running| running.must_end()));
    why.map_or(Ok(()), |why| Err(Error::external(Refused(why))))
}

/// If this thread's script has already written data, aborts the script with `error`, so that its writes are
/// rolled back.
pub fn abort_if_written(error: String) {
    RUNNING.with_borrow(|running| {
        if let Some(running) = running.as_ref().filter(|running| running.has_written()) {
            running.abort(error);
        }
    });
}
