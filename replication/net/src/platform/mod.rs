//! The crate's only access to sockets, tasks, timers and clocks, so that a simulation can replace them.
//! Clocks, random numbers and threads come from storage's platform module.

/// Sockets and tasks of the operating system.
#[cfg(not(feature = "simulation"))]
mod real;
/// A task that may be run by the thread that wakes it.
mod shared_task;
/// A connection that is read by a thread that waits for its input.
#[cfg(not(feature = "simulation"))]
mod shared_socket;
/// Sockets and tasks of a simulation.
#[cfg(feature = "simulation")]
mod simulated;

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;

use ring::rand::SystemRandom;
use ring::signature::Ed25519KeyPair;

pub use holdfast_storage::platform::clock::{
    machine_clock_us, monotonic_ns, set_cluster_offset_ms, uptime_us, wall_clock_ms,
};
pub use holdfast_storage::platform::locks::LongMutex;
pub use holdfast_storage::platform::{probe, random, sabotage, threads};
#[cfg(not(feature = "simulation"))]
pub use real::*;
#[cfg(not(feature = "simulation"))]
pub use shared_socket::*;
pub use shared_task::{on_own_thread, run_woken_here, shared};
#[cfg(feature = "simulation")]
pub use simulated::*;

/// Added to the monotonic clock, so that it starts well above 0: the cluster core reads 0 as "never".
const MONOTONIC_START_MS: u64 = 1_000_000;

/// Milliseconds on a clock that never goes back and starts well above 0.
pub fn now_ms() -> u64 {
    ms_of(monotonic_ns())
}

/// Converts a reading of the monotonic clock into the value that [`now_ms`] returned at that time.
pub fn ms_of(monotonic_ns: u64) -> u64 {
    MONOTONIC_START_MS + monotonic_ns / 1_000_000
}

/// A new key in PKCS #8; `None` when the operating system gives no random bytes. Like TLS, it uses real
/// random bytes even in a simulation: they change only the values of encrypted bytes.
pub fn new_ed25519_key() -> Option<Vec<u8>> {
    Some(Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).ok()?.as_ref().to_vec())
}

/// The addresses of a host, which is an IP address or a name. Waits for the name server.
///
/// # Errors
/// When the name is not known, or the name server does not answer.
pub fn look_up(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    Ok((host, port).to_socket_addrs()?.collect())
}

/// A tokio runtime for one thread.
///
/// # Errors
/// When the operating system lacks a resource that the runtime needs.
pub fn runtime() -> io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

/// Runs `work` in a program that has no runtime.
///
/// # Errors
/// As [`runtime`].
pub fn run_alone<T>(work: impl Future<Output = T>) -> io::Result<T> {
    if threads::are_real() { Ok(runtime()?.block_on(work)) } else { block_on(work) }
}

/// Returns after `ms` milliseconds.
pub async fn sleep_ms(ms: u64) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}

/// Calls `is_done` now, and again every `period_ms` milliseconds, until it returns `true`. To limit the wait,
/// wrap it in [`within_ms`], or compare a deadline in `is_done`.
pub async fn wait_until(period_ms: u64, mut is_done: impl FnMut() -> bool) {
    while !is_done() {
        sleep_ms(period_ms).await;
    }
}

/// The result of `work`, or `None` if it is not done within `ms` milliseconds.
pub async fn within_ms<T>(ms: u64, work: impl Future<Output = T>) -> Option<T> {
    tokio::time::timeout(Duration::from_millis(ms), work).await.ok()
}
