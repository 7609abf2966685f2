//! Interrupts a thread of this process with a signal, so that it reacts at once. Go preempts its threads with
//! the same signal, SIGURG: nothing else uses it, and it is ignored when there is no handler.

#![expect(
    unsafe_code,
    reason = "a calculation in C looks nowhere whether it should end: 20,000 conversions of a text of 100 MB take an hour and a half"
)]

use std::ffi::c_int;
use std::ptr;

/// The interrupt signal. Interrupted system calls are restarted (`SA_RESTART`).
const SIGNAL: c_int = libc::SIGURG;

thread_local! {
    // SAFETY: `gettid` has no preconditions.
    static CURRENT: ThreadId = ThreadId(unsafe { libc::gettid() });
}

/// A thread of this process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ThreadId(libc::pid_t);

impl ThreadId {
    /// The calling thread.
    pub fn current() -> Self {
        CURRENT.with(|&current| current)
    }

    /// Its number in `/proc/self/task`.
    pub fn number(self) -> i32 {
        self.0
    }

    /// The processor time that the thread has used, ms; 0 if it has ended.
    pub fn processor_ms(self) -> u64 {
        // Linux's id of the thread's CPU-time clock, as `pthread_getcpuclockid` computes it.
        let clock = !self.0 << 3 | 6;
        let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
        // SAFETY: the call writes only to `time`, and refuses a clock that does not exist.
        unsafe { libc::clock_gettime(clock, &raw mut time) };
        time.tv_sec as u64 * 1000 + time.tv_nsec as u64 / 1_000_000
    }

    /// Makes the thread run the interrupt handler. Does nothing if the thread has ended.
    pub fn interrupt(self) {
        // SAFETY: `tgkill` takes a process id, a thread id and a signal number. It touches no memory.
        unsafe { libc::syscall(libc::SYS_tgkill, libc::getpid(), self.0, SIGNAL) };
    }
}

/// Sets the handler that a thread runs when it is interrupted.
///
/// # Safety
/// The handler must be async-signal-safe. For example, it must not allocate memory.
pub unsafe fn set_interrupt_handler(handler: extern "C" fn(c_int)) {
    // SAFETY: all zeros are a valid `sigaction`, which blocks no other signal. The handler has the signature
    // that these flags require.
    let result = unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = handler as *const () as libc::sighandler_t;
        action.sa_flags = libc::SA_RESTART | libc::SA_ONSTACK;
        libc::sigaction(SIGNAL, &raw const action, ptr::null_mut())
    };
    assert_eq!(result, 0, "the system refuses a handler for SIGURG");
}
