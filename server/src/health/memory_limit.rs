//! Checks whether `maxmemory` leaves enough room below the memory limit of the process. The kernel kills a
//! process that reaches its limit. All members of a shard have the same data, so all of them would be killed.

use holdfast_storage::types::limits::FIXED_MARGIN_BYTES;

use super::report::human_bytes;

/// The largest safe `maxmemory` for this limit. When the sizes of values change, the allocator's half-empty
/// pages can take as much memory as the data themselves.
fn maxmemory_for(limit_bytes: u64) -> u64 {
    limit_bytes.saturating_sub(FIXED_MARGIN_BYTES as u64) / 2
}

/// The warning for the operator, or `None` if there is no limit (0) or if `maxmemory` fits the limit.
pub fn warning(limit_bytes: u64, maxmemory: u64) -> Option<String> {
    let most = maxmemory_for(limit_bytes);
    let has = match maxmemory {
        _ if limit_bytes == 0 => return None,
        0 => "no maxmemory".to_owned(),
        _ if maxmemory <= most => return None,
        _ => format!("maxmemory {}", human_bytes(maxmemory)),
    };
    let remedy = match most >> 20 {
        0 => "raise the limit".to_owned(),
        most => format!("set maxmemory {most}mb or less, or raise the limit"),
    };
    Some(format!(
        "{has} and a memory limit of {}, at which the kernel kills the process: {remedy}",
        human_bytes(limit_bytes)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advised_maxmemory_ends_the_warning() {
        let limit = 2 << 30;
        assert_eq!([warning(0, 0), warning(limit, 1), warning(limit, 960 << 20)], [None, None, None]);
        for maxmemory in [0, 961 << 20, 4 << 30] {
            assert!(warning(limit, maxmemory).unwrap().contains("set maxmemory 960mb or less"));
        }
        assert!(warning(100 << 20, 1).unwrap().ends_with("kills the process: raise the limit"));
    }
}
