//! How many files the process may have open. Each client needs one.

use crate::config::Config;
use crate::platform;

/// The number of file descriptors that are reserved for the node itself: for the next segment of its log, for
/// slot snapshots, and for the cluster bus, including all connections that may be in their handshake at once.
/// The reserve matters because the log fails permanently if it cannot open its next segment.
pub const OWN_FILES: u64 = 512;

/// File descriptors for `sentinel-port`: half of `maxclients`, on top of those for clients.
fn sentinel_files(config: &Config) -> u64 {
    if config.sentinel_port == 0 { 0 } else { config.maxclients.div_ceil(2) }
}

fn wanted(config: &Config) -> u64 {
    config.maxclients + sentinel_files(config) + 2 * OWN_FILES
}

/// The most connections to `sentinel-port`. If the system's file limit is too low, these connections get a
/// third of the available descriptors.
pub fn sentinel_connections_max(config: &Config) -> u64 {
    sentinel_files(config).min(platform::raise_file_limit(wanted(config)).saturating_sub(OWN_FILES) / 3)
}

/// Raises the limit to what `maxclients` needs, as far as the system allows. With a lower limit, clients are
/// turned away earlier.
pub fn apply(config: &Config) {
    let wanted = wanted(config);
    let limit = platform::raise_file_limit(wanted);
    if limit < wanted {
        tracing::warn!(
            wanted,
            limit,
            "the process has fewer file descriptors than maxclients needs; raise LimitNOFILE or ulimit -n"
        );
    }
}
