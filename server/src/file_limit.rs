//! How many files the process may have open. Each client needs one.

use crate::config::Config;
use crate::platform;

/// Files that are kept free for the node itself: for the next segment of its log, for images, and for the bus
/// with all connections that may be in their handshake at once. A log that cannot open its next segment has
/// failed for good.
pub const OWN_FILES: u64 = 512;

/// Raises the limit to what `maxclients` needs, as far as the system allows. With less, clients are turned
/// away earlier.
pub fn apply(config: &Config) {
    let wanted = config.maxclients + 2 * OWN_FILES;
    let limit = platform::raise_file_limit(wanted);
    if limit < wanted {
        tracing::warn!(
            wanted,
            limit,
            "fewer file descriptors than maxclients needs; raise LimitNOFILE or ulimit -n"
        );
    }
}
