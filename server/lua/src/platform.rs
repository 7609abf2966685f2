//! Interrupts a thread of this process in the middle of whatever it does, so that it notices something at
//! once. Go interrupts its threads in the same way, with the same signal: nothing else uses it, and without a
//! handler it does nothing.

#![expect(
    unsafe_code,
    reason = "a calculation in C looks nowhere whether it should end: 20,000 conversions of a text of 100 MB take an hour and a half"
)]

use std::ffi::c_int;
use std::ptr;

/// The signal. A thread that gets it goes on with its system calls.
const SIGNAL: c_int = libc::SIGURG;

thread_local! {
    // SAFETY: it has no conditions.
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
        // How Linux names a thread's clock; `pthread_getcpuclockid` computes the same.
        let clock = !self.0 << 3 | 6;
        let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
        // SAFETY: the call writes only to `time`, and refuses a clock that does not exist.
        unsafe { libc::clock_gettime(clock, &raw mut time) };
        time.tv_sec as u64 * 1000 + time.tv_nsec as u64 / 1_000_000
    }

    /// Has the thread run the handler. Nothing happens if it has ended.
    pub fn interrupt(self) {
        // SAFETY: the numbers of a process, of a thread and of a signal, as the call wants them. It touches
        // no memory.
        unsafe { libc::syscall(libc::SYS_tgkill, libc::getpid(), self.0, SIGNAL) };
    }
}

/// Sets what each thread does when it is interrupted.
///
/// # Safety
/// The handler does only what is allowed in the middle of anything else that the thread may do. For example,
/// it does not allocate memory.
pub unsafe fn set_interrupt_handler(handler: extern "C" fn(c_int)) {
    // SAFETY: zeros are a valid `sigaction`, with no other signal blocked. The handler has the type that
    // belongs to these flags.
    let result = unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = handler as *const () as libc::sighandler_t;
        action.sa_flags = libc::SA_RESTART | libc::SA_ONSTACK;
        libc::sigaction(SIGNAL, &raw const action, ptr::null_mut())
    };
    assert_eq!(result, 0, "the system refuses a handler for SIGURG");
}
