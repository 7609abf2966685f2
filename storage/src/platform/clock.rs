//! Clocks. The wall clock may jump; the monotonic one never goes back. On a member of a cluster the wall
//! clock shows the cluster's time, which need not be the time of the machine's own clock.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicI64, AtomicU32, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

#[cfg(feature = "simulation")]
use super::simulation;

/// The machine's clock is used as it is while it is at most this far from the cluster's time.
const TOLERANCE_US: i64 = 100_000;
/// The value of [`CLUSTER_OFFSET_MS`] while the cluster's time is not known.
const NO_OFFSET: i64 = i64::MIN;

/// See [`set_cluster_offset_ms`].
static CLUSTER_OFFSET_MS: AtomicI64 = AtomicI64::new(NO_OFFSET);

/// Sets how far the cluster's time is ahead of [`uptime_us`]. The offset does not refer to the machine's
/// clock, so that a jump of that clock has no effect even for a moment. With `None` the machine's clock
/// is used.
pub fn set_cluster_offset_ms(offset_ms: Option<i64>) {
    #[cfg(feature = "simulation")]
    if let Some(world) = simulation::world() {
        return world.set_cluster_offset_ms(offset_ms);
    }
    CLUSTER_OFFSET_MS.store(offset_ms.unwrap_or(NO_OFFSET), Ordering::Relaxed);
}

fn cluster_offset_ms() -> Option<i64> {
    #[cfg(feature = "simulation")]
    if let Some(world) = simulation::world() {
        return world.cluster_offset_ms();
    }
    Some(CLUSTER_OFFSET_MS.load(Ordering::Relaxed)).filter(|offset_ms| *offset_ms != NO_OFFSET)
}

fn cluster_time_us() -> Option<u64> {
    let offset_us = cluster_offset_ms()?.saturating_mul(1000);
    Some(uptime_us().saturating_add_signed(offset_us))
}

/// Microseconds since 1970 by the wall clock.
pub fn wall_clock_us() -> u64 {
    let machine_us = machine_clock_us();
    cluster_time_us().map_or(machine_us, |cluster_us| corrected_us(machine_us, cluster_us))
}

/// The machine's time within the tolerance, and the cluster's time beyond twice the tolerance. In between the
/// result moves gradually, so that a clock at the edge of the tolerance does not make the time jump back and
/// forth.
fn corrected_us(machine_us: u64, cluster_us: u64) -> u64 {
    let error_us = machine_us.wrapping_sub(cluster_us).cast_signed();
    let kept_us = (2 * TOLERANCE_US - error_us.saturating_abs()).max(0);
    cluster_us.saturating_add_signed(error_us.clamp(-kept_us, kept_us))
}

/// How far the machine's clock is ahead of the cluster's time; `None` while no cluster time is set and the
/// machine's clock is used.
pub fn machine_clock_ahead_ms() -> Option<i64> {
    Some(machine_clock_us().wrapping_sub(cluster_time_us()?).cast_signed() / 1000)
}

/// Microseconds since the machine booted. Unlike the monotonic clock, this clock keeps running while the
/// machine is suspended.
pub fn uptime_us() -> u64 {
    #[cfg(feature = "simulation")]
    if let Some(world) = simulation::world() {
        return world.monotonic_us();
    }
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    time.tv_sec as u64 * 1_000_000 + time.tv_nsec as u64 / 1000
}

/// Microseconds since 1970 by the machine's own clock.
pub fn machine_clock_us() -> u64 {
    #[cfg(feature = "simulation")]
    if let Some(world) = simulation::world() {
        return world.wall_clock_us();
    }
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_micros() as u64)
}

/// Milliseconds since 1970 by the wall clock.
pub fn wall_clock_ms() -> u64 {
    wall_clock_us() / 1000
}

/// Microseconds since a fixed moment of this process; never goes back.
pub fn monotonic_us() -> u64 {
    monotonic_ns() / 1000
}

/// Nanoseconds since a fixed moment of this process; never goes back.
pub fn monotonic_ns() -> u64 {
    let ns = read_monotonic_ns();
    let seconds = (ns / 1_000_000_000) as u32;
    if COARSE_SECONDS.load(Ordering::Relaxed) != seconds {
        COARSE_SECONDS.store(seconds, Ordering::Relaxed);
    }
    ns
}

fn read_monotonic_ns() -> u64 {
    #[cfg(feature = "simulation")]
    if let Some(world) = simulation::world() {
        return world.monotonic_us() * 1000;
    }
    static START_NS: LazyLock<u64> = LazyLock::new(kernel_monotonic_ns);
    let start_ns = *START_NS;
    kernel_monotonic_ns() - start_ns
}

/// The clock of `std::time::Instant`. Every request reads it, and `Instant::elapsed` would add about 60
/// instructions for checked arithmetic.
fn kernel_monotonic_ns() -> u64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

/// Processor time that the calling thread has used, in microseconds. Always 0 in a simulated world.
pub fn thread_cpu_us() -> u64 {
    #[cfg(feature = "simulation")]
    if simulation::world().is_some() {
        return 0;
    }
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    time.tv_sec as u64 * 1_000_000 + time.tv_nsec as u64 / 1000
}

/// Milliseconds since a fixed moment of this process; never goes back.
pub fn monotonic_ms() -> u64 {
    monotonic_us() / 1000
}

/// The last value that [`monotonic_ns`] read, in whole seconds. Wraps around after 136 years.
static COARSE_SECONDS: AtomicU32 = AtomicU32::new(0);

/// Seconds on the monotonic clock at the last time that any thread of this process read that clock. This
/// function costs almost nothing. The value is up to date wherever commands are timed, because timing a
/// command reads the clock.
pub fn coarse_seconds() -> u32 {
    #[cfg(feature = "simulation")]
    if let Some(world) = simulation::world() {
        return (world.monotonic_us() / 1_000_000) as u32;
    }
    COARSE_SECONDS.load(Ordering::Relaxed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_machines_clock_counts_only_near_the_clusters_time() {
        const CLUSTER_US: u64 = 1_800_000_000_000_000;
        for (error_ms, kept_ms) in
            [(0, 0), (7, 7), (100, 100), (101, 99), (199, 1), (200, 0), (86_400_000, 0)]
        {
            for us_per_ms in [1000, -1000] {
                let [machine_us, expected_us] =
                    [error_ms, kept_ms].map(|ms| CLUSTER_US.saturating_add_signed(ms * us_per_ms));
                assert_eq!(corrected_us(machine_us, CLUSTER_US), expected_us);
            }
        }
        assert_eq!(corrected_us(0, CLUSTER_US), CLUSTER_US);
    }
}
