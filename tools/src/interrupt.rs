//! Catches Ctrl-C and SIGTERM, so that `holdfast up` can stop its nodes before it exits.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Result, ensure};

/// Ctrl-C or SIGTERM has been received. The nodes do not get these signals; this process asks them to stop.
pub(crate) static INTERRUPTED: AtomicBool = AtomicBool::new(false);

pub(crate) fn handle_interrupt() -> Result<()> {
    extern "C" fn note(_: libc::c_int) {
        INTERRUPTED.store(true, Ordering::Release);
    }
    for signal in [libc::SIGINT, libc::SIGTERM] {
        let action = note as extern "C" fn(libc::c_int) as libc::sighandler_t;
        #[expect(unsafe_code, reason = "the standard library installs no signal handlers")]
        // SAFETY: the handler only stores to an atomic, which is allowed in a signal handler.
        let before = unsafe { libc::signal(signal, action) };
        ensure!(before != libc::SIG_ERR, "cannot handle Ctrl-C: {}", std::io::Error::last_os_error());
    }
    Ok(())
}

pub(crate) fn check_interrupted() -> Result<()> {
    ensure!(!INTERRUPTED.load(Ordering::Acquire), "interrupted");
    Ok(())
}
