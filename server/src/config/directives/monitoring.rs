//! The directives for metrics, the slow log, notifications and the time limits of scripts.

use super::declaration::{count, directives, flag, integer, memory, row};
use crate::config::value_kind::ValueKind;

const SLOWLOG_ENTRY: &str = "a log entry always has at most 32 arguments of 128 bytes";

directives! {
    /// A command that takes at least this many microseconds is logged as slow. A negative value disables the
    /// slow log.
    slowlog_log_slower_than: i64 = integer("slowlog-log-slower-than", -1, i64::MAX, "10000")
        .alias("commandlog-execution-slower-than"),
    /// Maximum number of entries in the slow log.
    slowlog_max_len: u64 = integer("slowlog-max-len", 0, i64::MAX, "128")
        .alias("commandlog-slow-execution-max-len"),
    /// The port for metrics, health checks and the status page. 0 disables the port.
    metrics_port: u16 = row("metrics-port", ValueKind::PortOrDistance, "0").fixed()
        .note("Only in holdfast. It serves [metrics, health checks and the live \
            page](../operations/monitoring.md) over HTTP. 0 disables the port. `+2000` means 2000 above \
            `port`."),
    /// The addresses on which `metrics-port` listens.
    metrics_bind: Vec<String> = row("metrics-bind", ValueKind::Words, "127.0.0.1").fixed()
        .note("Only in holdfast. The addresses for `metrics-port` are written as in `bind`. The metrics port \
            does not ask for a password."),
    /// Additional host names that requests to `metrics-port` may use.
    metrics_hosts: Vec<String> = row("metrics-hosts", ValueKind::Hosts, "").fixed()
        .note("Only in holdfast. Requests for an IP address, `localhost`, the machine's name or an announced \
            name are always answered. A request with any other `Host` that is not listed here gets status \
            421."),
    /// The size in bytes from which a request is logged as large (COMMANDLOG). A negative value disables this
    /// log.
    commandlog_request_larger_than: i64 = integer("commandlog-request-larger-than", -1, i64::MAX, "1048576"),
    /// Maximum number of entries in the log of commands with large requests.
    commandlog_large_request_max_len: u64 = integer("commandlog-large-request-max-len", 0, i64::MAX, "128"),
    /// The size in bytes from which a reply is logged as large (COMMANDLOG). A negative value disables this
    /// log.
    commandlog_reply_larger_than: i64 = integer("commandlog-reply-larger-than", -1, i64::MAX, "1048576"),
    /// Maximum number of entries in the log of commands with large replies.
    commandlog_large_reply_max_len: u64 = integer("commandlog-large-reply-max-len", 0, i64::MAX, "128"),
    /// Whether CLUSTER SLOT-STATS shows memory, time and traffic of each slot, besides its number of keys.
    cluster_slot_stats_enabled: bool = flag("cluster-slot-stats-enabled", "no")
        .note("Redis's values `cpu`, `net` and `mem` are treated as `yes`."),
    count("slowlog-entry-max-argc", "32").not_needed(SLOWLOG_ENTRY),
    memory("slowlog-entry-max-string-len", "128").not_needed(SLOWLOG_ENTRY),
    /// An event is recorded if its latency is at least this many milliseconds. 0 disables the recording.
    latency_monitor_threshold: u64 = integer("latency-monitor-threshold", 0, i64::MAX, "0"),
    /// Whether INFO latencystats tells how long commands take.
    latency_tracking: bool = flag("latency-tracking", "yes")
        .note("Times are always collected, because LATENCY HISTOGRAM uses them. They are grouped in powers \
            of two, so a reported percentile can be up to twice the true value."),
    /// The percentiles that INFO latencystats shows.
    latency_tracking_info_percentiles: Vec<String> =
        row("latency-tracking-info-percentiles", ValueKind::Percentiles, "50 99 99.9"),
    /// Which keyspace notifications are sent.
    notify_keyspace_events: KeyEvents = row("notify-keyspace-events", ValueKind::KeyEvents, ""),
    /// Maximum number of keys in the table for CLIENT TRACKING. 0 means no limit.
    tracking_table_max_keys: usize = integer("tracking-table-max-keys", 0, i64::MAX, "1000000")
        .note("A key with a long name counts as one additional key for each KB of its name."),
    /// A script that has not written is ended after this many milliseconds of CPU time. 0 means that no
    /// script is ended.
    busy_reply_threshold: u64 = integer("busy-reply-threshold", 0, i64::MAX, "5000").alias("lua-time-limit"),
    /// Milliseconds of processor time after which a script that has written is ended and rolled back.
    script_rollback_threshold: u64 = integer("script-rollback-threshold", 1, i64::MAX, "5000")
        .note("Only in holdfast. If `busy-reply-threshold` is higher, that value applies instead."),
    /// A script on a master gets extra time for the data that it touches, up to this many milliseconds of CPU
    /// time.
    script_time_max: u64 = integer("script-time-max", 0, i64::MAX, "120000")
        .note("Only in holdfast. It never lowers `busy-reply-threshold` or `script-rollback-threshold`."),
    flag("lua-enable-deprecated-api", "no").alias("lua-enable-insecure-api").fixed()
        .not_needed("scripts never have getfenv, setfenv and newproxy"),
}
