//! The directives for the process, its log and its threads.

use holdfast_ids::DATABASE_COUNT_MAX;

use super::declaration::{count, directives, flag, integer, row, text};
use crate::config::setting_types::{LogFormat, LogLevel};
use crate::config::value_kind::ValueKind;

const SYSTEMD: &str = "systemd supervises the process, and is notified when NOTIFY_SOCKET is set";
const THREADS: &str = "set the CPU affinity with systemd (CPUAffinity=) or taskset";
const COPIES: &str = "holdfast decides by itself which values it copies into a reply";
const PREFETCH: &str = "holdfast always prefetches the keys of up to 16 requests";

directives! {
    flag("daemonize", "no").fixed()
        .not_needed("holdfast stays in the foreground, under systemd or `holdfast up --detach`"),
    row("supervised", ValueKind::OneOf(&["upstart", "systemd", "auto", "no"]), "no").fixed()
        .not_needed(SYSTEMD),
    /// The file to which the process id is written. An empty value means no file.
    pidfile: String = text("pidfile", "").fixed(),
    /// How much is logged.
    loglevel: LogLevel = row("loglevel", ValueKind::OneOf(LogLevel::NAMES), "notice")
        .note("`verbose` logs the same as `notice`."),
    /// The file to log to. An empty value means standard output.
    logfile: String = text("logfile", "").fixed(),
    /// What log lines look like.
    log_format: LogFormat = row("log-format", ValueKind::OneOf(LogFormat::NAMES), "text")
        .note("Valkey's `legacy` and `logfmt` are treated as `text`, and the node logs a line about it."),
    row("log-timestamp-format", ValueKind::OneOf(&["legacy", "iso8601", "milliseconds"]), "legacy")
        .not_needed("the log always uses the same timestamp format"),
    flag("hide-user-data-from-log", "no")
        .not_needed("the log never contains keys or values, unless a script writes them with redis.log"),
    flag("syslog-enabled", "no")
        .unsupported("holdfast logs to standard output, which systemd's journal collects, or to a logfile"),
    text("syslog-ident", "redis").fixed().not_needed("there is no syslog output"),
    text("syslog-facility", "local0").fixed().not_needed("there is no syslog output"),
    flag("crash-log-enabled", "yes").not_needed("a panic is always logged"),
    flag("crash-memcheck-enabled", "yes").not_needed("a panic is always logged"),
    flag("use-exit-on-panic", "no").not_needed("a panic always ends the process in the same way"),
    flag("enable-debug-assert", "no").not_needed("assertions are chosen when holdfast is built"),
    text("debug-context", "").not_needed("the report of a panic has no field for it"),
    flag("always-show-logo", "no").fixed().not_needed("there is no logo"),
    flag("set-proc-title", "yes").fixed().not_needed("the command line already identifies the process"),
    text("proc-title-template", "{title} {listen-addr} {server-mode}")
        .not_needed("the command line already identifies the process"),
    text("locale-collate", "").not_needed("strings are always compared byte by byte"),
    /// The version of Redis that HELLO, INFO and scripts report.
    announced_version: String = row("announced-version", ValueKind::Version, crate::REDIS_VERSION).fixed()
        .note("Only in holdfast. Use it for clients that choose features by the server's version. It does \
            not change how any command behaves."),
    flag("extended-redis-compatibility", "no").not_needed("holdfast always answers as Redis does"),
    flag("import-mode", "no").unsupported("a master always expires and evicts keys"),
    /// The number of databases when the node is not in a sharded cluster.
    databases: u16 = integer("databases", 1, DATABASE_COUNT_MAX as i64, "16").fixed(),
    /// The number of databases in a sharded cluster.
    cluster_databases: u16 = integer("cluster-databases", 1, DATABASE_COUNT_MAX as i64, "1").fixed(),
    /// The number of worker threads. 0 means one per core.
    io_threads: usize = integer("io-threads", 0, 512, "0").fixed()
        .note("In holdfast, every worker thread reads requests, runs them and writes the replies. In Redis, \
            the default is 1, and one thread runs all commands."),
    /// Whether `io_uring` is used to send the replies to many clients with one system call.
    io_uring: bool = flag("io-uring", "yes").fixed()
        .note("Only in holdfast. If the system allows io_uring (many containers do not), a worker sends the \
            replies for many clients with one system call. Otherwise, or with `no`, it sends them one by \
            one. `io_uring_workers` in INFO shows how many workers use io_uring."),
    flag("io-threads-do-reads", "no").fixed().not_needed("every worker thread reads requests, runs them and writes the replies"),
    flag("io-threads-always-active", "no").not_needed("every worker thread serves its own clients"),
    count("min-io-threads-avoid-copy-reply", "7").not_needed(COPIES),
    count("min-string-size-avoid-copy-reply", "16384").not_needed(COPIES),
    count("min-string-size-avoid-copy-reply-threaded", "65536").not_needed(COPIES),
    count("prefetch-batch-max-size", "16").not_needed(PREFETCH),
    count("lookahead", "16").not_needed(PREFETCH),
    text("server_cpulist", "").alias("server-cpulist").fixed().not_needed(THREADS),
    text("bio_cpulist", "").alias("bio-cpulist").fixed().not_needed(THREADS),
    text("aof_rewrite_cpulist", "").alias("aof-rewrite-cpulist").fixed().not_needed(THREADS),
    text("bgsave_cpulist", "").alias("bgsave-cpulist").fixed().not_needed(THREADS),
    row("oom-score-adj", ValueKind::OneOf(&["no", "yes", "relative", "absolute"]), "no")
        .not_needed("systemd's OOMScoreAdjust= sets it"),
    row("oom-score-adj-values", ValueKind::Words, "0 200 800")
        .not_needed("systemd's OOMScoreAdjust= sets it"),
    flag("disable-thp", "yes").fixed().not_needed("holdfast never forks; it uses huge pages once its memory reaches 256 MB, until it first has to defragment"),
    text("ignore-warnings", "").not_needed("there are no start-up warnings to ignore"),
    /// Rounds of background work per second.
    hz: u64 = integer("hz", 0, i32::MAX as i64, "10")
        .note("INFO shows the value, but background work runs on its own schedule."),
    flag("dynamic-hz", "yes").not_needed("background work adapts to the load automatically"),
    /// Seconds that a stopping master waits for its handover.
    shutdown_timeout: u64 = count("shutdown-timeout", "10")
        .note("It limits how long a stopping master waits for a replica to take over. In Redis, it limits \
            the wait for the replicas to catch up."),
    row("shutdown-on-sigint", ValueKind::Words, "default")
        .not_needed("on SIGINT and SIGTERM the node always hands over its role, takes a checkpoint and stops"),
    row("shutdown-on-sigterm", ValueKind::Words, "default")
        .not_needed("on SIGINT and SIGTERM the node always hands over its role, takes a checkpoint and stops"),
}
