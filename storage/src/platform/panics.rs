//! Ends a node's process when one of its threads panics. The thread may have left data in memory half
//! changed, and such data must not be read any more. A replica then takes over. The process survives only
//! panics in sled, because sled holds nothing but an index. Tests and simulations run many nodes in one
//! process, so they keep Rust's default, in which a panic ends only its own thread.

use std::cell::Cell;
use std::panic::PanicHookInfo;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

thread_local! {
    static IS_SURVIVED: Cell<bool> = const { Cell::new(false) };
}

/// Prefixes of the names of threads that sled starts by itself.
const THREADS_OF_SLED: [&str; 2] = ["sled-io-", "log flusher"];

/// Lets the process survive panics of the calling thread from now on.
pub fn survive_on_this_thread() {
    IS_SURVIVED.set(true);
}

fn is_survived() -> bool {
    let thread = std::thread::current();
    let name = thread.name().unwrap_or_default();
    IS_SURVIVED.get() || THREADS_OF_SLED.iter().any(|start| name.starts_with(start))
}

/// Makes every later panic end the process at once, after the node has logged the panic's message.
pub fn end_process_on_panic() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        // Standard error comes first: it works even when the rest of the process is broken.
        print(info);
        if !is_survived() {
            end_process(info);
        }
    }));
}

fn end_process(info: &PanicHookInfo<'_>) -> ! {
    let thread = std::thread::current();
    let place = info.location().map(ToString::to_string).unwrap_or_default();
    tracing::error!(
        thread = thread.name().unwrap_or_default(),
        place,
        message = info.payload_as_str().unwrap_or_default(),
        "a thread panicked: the node stops at once, because its memory may be wrong; its log on disk is intact"
    );
    // A core file would contain all data. While it is written, this node's connections stay open, and no
    // replica would take over. The limit is 1, not 0, because 1 also keeps the kernel from piping the core to
    // a program.
    let limit = Rlimit { current: Some(1), ..getrlimit(Resource::Core) };
    if let Err(error) = setrlimit(Resource::Core, limit) {
        tracing::warn!(%error, "core files could not be switched off; one may be written now");
    }
    std::process::abort()
}
