//! INFO: Redis's sections and field names, and holdfast's own sections `# Log` and `# Safety`.

use std::cell::LazyCell;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_cluster::gossip::cluster_time;
use holdfast_commands::context::CommandResult;
use holdfast_ids::{DATABASE_COUNT_MAX, DatabaseId};
use holdfast_protocol::command_table::{CommandId, RowNumber};
use holdfast_storage::log::LogHealth;
use holdfast_storage::slots::{ExpiryEstimate, WatcherSurvey};

use super::context::{Next, NodeContext};
use super::info_commands::{commandstats, errorstats, latencystats, line};
use super::memory::MemoryStats;
use super::{info_replication, search};
use crate::client::pause::PauseMode;
use crate::client::pubsub::SubscriptionKind;
use crate::config::AppendFsync;
use crate::health::memory_limit;
use crate::health::report::{BEFORE_REMEDY, PROBLEM_PREFIX};
use crate::node::Node;
use crate::node::readiness;
use crate::node::service_state::{MasterPath, ServiceTarget};
use crate::node::upgrade;
use crate::platform;
use crate::stats::counters::{DurationBucket, Rate};

/// The INFO values that can be computed only by inspecting slots. Each value is computed at most once per
/// INFO, and only if a requested section needs it.
struct LazySurvey<'s> {
    watchers: LazyCell<WatcherSurvey, &'s dyn Fn() -> WatcherSurvey>,
    /// The expiry estimates, indexed by the number of the database.
    expiries: LazyCell<Vec<ExpiryEstimate>, &'s dyn Fn() -> Vec<ExpiryEstimate>>,
}

/// The function that writes a section.
#[derive(Clone, Copy)]
enum Section {
    Plain(fn(&Node, &mut String)),
    Surveyed(fn(&Node, &LazySurvey<'_>, &mut String)),
}

/// Every section in the order of INFO's output: its name, whether plain INFO includes it, and the function
/// that writes it.
const SECTIONS: &[(&str, bool, Section)] = &[
    ("Server", true, Section::Plain(server)),
    ("TLS", false, Section::Plain(tls)),
    ("Clients", true, Section::Surveyed(clients)),
    ("Memory", true, Section::Plain(memory)),
    ("Cold", true, Section::Plain(super::info_cold::cold)),
    ("Persistence", true, Section::Plain(persistence)),
    ("Log", true, Section::Plain(log)),
    ("Safety", false, Section::Plain(safety)),
    ("Stats", true, Section::Surveyed(stats)),
    ("Replication", true, Section::Plain(replication)),
    ("CPU", true, Section::Plain(cpu)),
    ("Modules", true, Section::Plain(search::info_modules)),
    ("Commandstats", false, Section::Plain(commandstats)),
    ("Errorstats", true, Section::Plain(errorstats)),
    ("Latencystats", false, Section::Plain(latencystats)),
    ("Cluster", true, Section::Plain(cluster)),
    ("Keyspace", true, Section::Surveyed(keyspace)),
];

/// `INFO [section …]`
pub fn info(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let wanted: Vec<String> = context.call.arguments[1..]
        .iter()
        .map(|word| String::from_utf8_lossy(word).to_ascii_lowercase())
        .collect();
    let text = describe(context.node, &wanted);
    context.call.reply.verbatim(b"txt", text.as_bytes());
    Ok(Next::Reply)
}

fn describe(node: &Node, wanted: &[String]) -> String {
    let slots = node.store.slots();
    let now_ms = platform::wall_clock_ms();
    let estimate = |number| slots.estimate_expiries(DatabaseId(number as u8), now_ms);
    let survey = || slots.survey_watchers();
    let expiries = || (0..node.databases.count).map(estimate).collect();
    describe_with(
        node,
        wanted,
        &LazySurvey { watchers: LazyCell::new(&survey), expiries: LazyCell::new(&expiries) },
    )
}

/// Returns the default INFO sections and `# Safety` without locking any slot. Fields that require access to
/// the keys are reported as 0.
pub fn without_locks(node: &Node) -> String {
    describe_with(
        node,
        &["default", "safety"].map(str::to_owned),
        &LazySurvey { watchers: LazyCell::new(&WatcherSurvey::default), expiries: LazyCell::new(&Vec::new) },
    )
}

fn describe_with(node: &Node, wanted: &[String], survey: &LazySurvey<'_>) -> String {
    let mut text = String::new();
    for &(name, by_default, section) in SECTIONS {
        let chosen = if wanted.is_empty() {
            by_default
        } else {
            wanted.iter().any(|word| match word.as_str() {
                "default" => by_default,
                "all" | "everything" => true,
                // Redis's search module has sections of its own. Here, its fields are in `# Modules`.
                "search" => name == "Modules",
                word => name.eq_ignore_ascii_case(word),
            })
        };
        if chosen {
            if !text.is_empty() {
                text.push_str("\r\n");
            }
            line(&mut text, format_args!("# {name}"));
            match section {
                Section::Plain(write) => write(node, &mut text),
                Section::Surveyed(write) => write(node, survey, &mut text),
            }
        }
    }
    text
}

macro_rules! fields {
    ($text:expr, $($name:literal: $value:expr),+ $(,)?) => {
        $(line($text, format_args!(concat!($name, ":{}"), $value));)+
    };
}

fn server(node: &Node, text: &mut String) {
    let uptime = platform::monotonic_ms().saturating_sub(node.process.started_monotonic_ms) / 1000;
    let config = node.config.snapshot();
    fields!(text,
        "redis_version": config.announced_version,
        "redis_git_sha1": "00000000",
        "redis_git_dirty": 0,
        "redis_build_id": 0,
        "holdfast_version": env!("CARGO_PKG_VERSION"),
        "redis_mode": if node.is_sharded() { "cluster" } else { "standalone" },
        "os": platform::operating_system(),
        "arch_bits": usize::BITS,
        "monotonic_clock": "POSIX clock_gettime",
        "multiplexing_api": "epoll",
        "process_id": std::process::id(),
        "process_supervised": if node.process.supervised { "systemd" } else { "no" },
        "run_id": node.process.run_id,
        "tcp_port": config.port,
        "server_time_usec": platform::wall_clock_ms() * 1000,
        "uptime_in_seconds": uptime,
        "uptime_in_days": uptime / 86_400,
        "hz": config.hz,
        "configured_hz": config.hz,
        "lru_clock": lru_clock(0),
        "executable": platform::executable(),
        "config_file": node.config.file().map(|path| path.display().to_string()).unwrap_or_default(),
        "availability_zone": holdfast_cluster::AvailabilityZone::named(&config.availability_zone)
            .map_or_else(String::new, |zone| zone.0),
        "io_uring_workers": node.stats.io_uring_workers.get(),
        "io_threads_active": u8::from(node.process.worker_count > 1),
        "tls_certificate_ends_at": node.stats.certificate_ends_at_s.get(),
    );
    if let Some(address) = node.member_address() {
        fields!(text, "member_address": address);
    }
}

/// The time `ago_seconds` before now, on the clock that records the last use of keys. As in Redis, the clock
/// has 24 bits.
pub fn lru_clock(ago_seconds: u64) -> u64 {
    (platform::monotonic_ms() / 1000).wrapping_sub(ago_seconds) % (1 << 24)
}

fn tls(node: &Node, text: &mut String) {
    let left_s = node.stats.certificate_ends_at_s.get().saturating_sub(platform::wall_clock_ms() / 1000);
    fields!(text, "tls_server_cert_expires_in_seconds": left_s);
}

fn clients(node: &Node, survey: &LazySurvey<'_>, text: &mut String) {
    let all = node.clients.all();
    let largest = |of: fn(&crate::client::clients::ClientInfo) -> usize| {
        all.iter().map(|client| of(client)).max().unwrap_or(0)
    };
    let count =
        |is: fn(&crate::client::clients::ClientInfo) -> bool| all.iter().filter(|client| is(client)).count();
    let watching = count(|client| client.transaction.watched.load(Relaxed) > 0);
    let now_ms = platform::wall_clock_ms();
    let pause = node.pause.of_clients(now_ms);
    let nothing = WatcherSurvey::default();
    let keys = if watching + count(|client| client.wait.blocked.lock().is_some()) > 0 {
        &survey.watchers
    } else {
        &nothing
    };
    fields!(text,
        "connected_clients": all.len(),
        "cluster_connections": node.cluster.as_ref().map_or(0, |cluster| cluster.link_count()),
        "maxclients": node.config.snapshot().maxclients,
        "client_recent_max_input_buffer": largest(|client| client.memory.query_buffer_bytes.load(Relaxed)),
        "client_recent_max_output_buffer": largest(|client| client.memory.output_buffer_bytes.load(Relaxed)),
        "blocked_clients": count(|client| client.wait.is_waiting.load(Relaxed)),
        "tracking_clients": node.tracking.sizes().clients,
        "pubsub_clients": count(|client| client.subscription_counts.iter().any(|count| count.load(Relaxed) > 0)),
        "watching_clients": watching,
        "clients_in_timeout_table": node.stats.blocked_with_timeout.get(),
        "total_watched_keys": keys.watched_keys,
        "total_blocking_keys": keys.awaited_keys,
        "total_blocking_keys_on_nokey": keys.keys_with_awaited_deletion,
        "at_least_once_advice": crate::client::delivery::advice(&all, &node.config.snapshot()),
        "paused_actions": match pause.map(|pause| pause.mode) {
            None => "none",
            Some(PauseMode::Writes) => "write",
            Some(PauseMode::All) => "all",
        },
        "paused_reason": if pause.is_some() { "client_pause" } else { "none" },
        "paused_timeout_milliseconds": pause.map_or(0, |pause| pause.until_ms - now_ms),
        "longest_running_script_ms": node.lua.scripts.longest_running_ms(platform::monotonic_ms()),
    );
}

fn memory(node: &Node, text: &mut String) {
    let memory = MemoryStats::of(node);
    let config = node.config.snapshot();
    let (pending, freed) = holdfast_storage::deferred_free_counts();
    let libraries = node.lua.libraries.now();
    let limit = platform::memory_limit_bytes();
    let machine = platform::total_memory_bytes();
    let lua = holdfast_lua::memory::total_bytes() as u64;
    fields!(text,
        "used_memory": memory.used,
        "used_memory_human": human(memory.used),
        "used_memory_rss": memory.resident,
        "used_memory_rss_human": human(memory.resident),
        "used_memory_peak": memory.peak,
        "used_memory_peak_human": human(memory.peak),
        "used_memory_peak_time": node.peak_memory_at_ms() / 1000,
        "used_memory_peak_perc": format_args!("{:.2}%", memory.peak_percent()),
        "used_memory_overhead": memory.overhead(),
        "used_memory_startup": memory.startup,
        "used_memory_dataset": memory.dataset,
        "used_memory_dataset_perc": format_args!("{:.2}%", memory.dataset_percent()),
        "allocator_allocated": memory.used,
        "allocator_active": memory.allocator_resident,
        "allocator_resident": memory.allocator_resident,
        // These compare the two fields above, which are the same number.
        "allocator_rss_ratio": "1.00",
        "allocator_rss_bytes": 0,
        "total_system_memory": machine,
        "total_system_memory_human": human(machine),
        "used_memory_lua": lua,
        "used_memory_vm_eval": lua,
        "used_memory_lua_human": human(lua),
        "used_memory_scripts_eval": memory.scripts,
        "number_of_cached_scripts": node.lua.scripts.size().0,
        "number_of_functions": libraries.function_count(),
        "number_of_libraries": libraries.libraries.len(),
        // Functions share the Lua interpreters of scripts, so they have no memory of their own to report.
        "used_memory_vm_functions": 0,
        "used_memory_vm_total": lua,
        "used_memory_vm_total_human": human(lua),
        "used_memory_functions": memory.functions,
        "used_memory_scripts": memory.scripts + memory.functions,
        "used_memory_scripts_human": human(memory.scripts + memory.functions),
        "maxmemory": config.maxmemory,
        "maxmemory_human": human(config.maxmemory),
        "maxmemory_policy": config.maxmemory_policy,
        "memory_limit": limit,
        "memory_limit_too_low": u8::from(!config.witness && memory_limit::warning(limit, config.maxmemory).is_some()),
    );
    for (name, excess) in [
        ("allocator_frag", memory.allocator_fragmentation()),
        ("rss_overhead", memory.rss_overhead()),
        ("mem_fragmentation", memory.fragmentation()),
    ] {
        line(text, format_args!("{name}_ratio:{:.2}", excess.ratio));
        line(text, format_args!("{name}_bytes:{}", excess.bytes));
    }
    fields!(text,
        // All of `used_memory` counts for `maxmemory`.
        "mem_not_counted_for_evict": 0,
        // There is no replication backlog in memory, because replicas are served from the log on disk.
        "mem_replication_backlog": 0,
        "mem_total_replication_buffers": 0,
        "mem_clients_slaves": 0,
        "mem_clients_normal": memory.clients,
        "mem_cluster_links": memory.links,
        "mem_aof_buffer": memory.log_buffer,
        // A table of keys grows by splitting one small segment, so it never exists in two sizes.
        "mem_overhead_db_hashtable_rehashing": 0,
        "mem_allocator": "mimalloc",
        "active_defrag_running": u8::from(node.stats.is_defragmenting.load(Relaxed)),
        "lazyfree_pending_objects": pending,
        "lazyfreed_objects": freed,
    );
}

/// Writes 0 for each of `names`: Redis's counters for features that holdfast does not have.
fn zeros(text: &mut String, names: &[&str]) {
    names.iter().for_each(|name| line(text, format_args!("{name}:0")));
}

fn human(bytes: u64) -> String {
    let value = bytes as f64;
    match bytes {
        0..1024 => format!("{bytes}B"),
        1024..1_048_576 => format!("{:.2}K", value / 1024.0),
        1_048_576..1_073_741_824 => format!("{:.2}M", value / 1_048_576.0),
        _ => format!("{:.2}G", value / 1_073_741_824.0),
    }
}

fn persistence(node: &Node, text: &mut String) {
    let checkpoint = node.store.checkpoint_stats();
    let health = node.store.log().health();
    let stats = node.store.log().stats();
    let scrub = node.store.scrub_stats();
    let positions = node.store.log().positions();
    let is_sync_due = node.config.snapshot().appendfsync != AppendFsync::No
        && positions.durable_lsn() < positions.written_lsn();
    fields!(text,
        "loading": 0,
        "async_loading": 0,
        "rdb_changes_since_last_save": node.store.changes_since_checkpoint(),
        "rdb_bgsave_in_progress": u8::from(checkpoint.running),
        "rdb_last_save_time": checkpoint.last_at_ms / 1000,
        "rdb_last_bgsave_status": if checkpoint.failed > 0 { "err" } else { "ok" },
        "failed_checkpoints": checkpoint.failed,
        "rdb_last_bgsave_time_sec": checkpoint.last_took_ms / 1000,
        "rdb_current_bgsave_time_sec": checkpoint.running_ms.map_or(-1, |ms| ms as i64 / 1000),
        "rdb_saves": checkpoint.completed,
        "rdb_saves_consecutive_failures": checkpoint.failed,
        // Expired keys are loaded, too, and are deleted afterwards.
        "rdb_last_load_keys_expired": 0,
        "rdb_last_load_keys_loaded": node.store.keys_at_start(),
        "aof_enabled": 1,
        // The log is never rewritten: checkpoints keep it short.
        "aof_rewrite_in_progress": 0,
        "aof_rewrite_scheduled": 0,
        "aof_last_rewrite_time_sec": -1,
        "aof_current_rewrite_time_sec": -1,
        "aof_rewrites": 0,
        "aof_rewrites_consecutive_failures": 0,
        "aof_pending_rewrite": 0,
        "aof_last_bgrewrite_status": "ok",
        "aof_last_write_status": if matches!(health, LogHealth::Good) { "ok" } else { "err" },
        "aof_current_size": stats.bytes,
        "aof_base_size": node.store.manifest().snapshot_bytes(),
        "aof_buffer_length": stats.unwritten_bytes,
        "aof_pending_bio_fsync": u8::from(is_sync_due),
        "aof_delayed_fsync": stats.slow_fsyncs,
        "scrub_in_progress": u8::from(scrub.running),
        "scrub_pass_bytes": scrub.pass_bytes,
        "scrub_pass_bytes_left": scrub.bytes_left,
        "scrub_passes": scrub.passes,
        "scrub_last_pass_time": scrub.last_pass_at_ms / 1000,
        "scrub_last_pass_ms": scrub.last_pass_took_ms,
        "scrub_damage_found": scrub.found,
        "scrub_damage_repaired": scrub.repaired,
        "scrub_damage_unrepaired": scrub.unrepaired,
        "scrub_last_damage": scrub.last_damage,
    );
    archive(node, text);
    // holdfast never forks a child process, so the copy-on-write counters are 0.
    zeros(text, &["current_cow_peak", "current_cow_size", "current_cow_size_age", "rdb_last_cow_size"]);
    zeros(text, &["aof_last_cow_size", "module_fork_in_progress", "module_fork_last_cow_size"]);
    // Omit the disk fields if the operating system cannot report the free space. Such a disk has other
    // problems, too, which the fields about the log's health show.
    if let Ok((free_bytes, needed_bytes)) = node.store.disk_space() {
        fields!(text, "disk_free_bytes": free_bytes, "checkpoint_needs_bytes": needed_bytes);
    }
}

fn archive(node: &Node, text: &mut String) {
    let config = node.config.snapshot();
    let report = node.archive.report(&config);
    let log = node.store.log();
    let (lacks_from, backlog_max) = node.store.kept_for_archive();
    let backlog = lacks_from
        .map_or(0, |from| log.positions().written_lsn().0.saturating_sub(from.max(log.first_lsn()).0));
    let health = report.health(&node.store, &config);
    fields!(text,
        "archive_state": health.name(),
        "archive_url": config.archive,
        "archive_behind_s": report.behind_ms() / 1000,
        "archive_restorable_from_ms": report.progress.timeline.and(report.progress.restorable_from_ms).unwrap_or(0),
        "archive_last_error": report.trouble(health),
        "archive_checked_ms": report.verdict.checked_ms,
        "archive_lost_until_ms": report.verdict.lost_until_ms.unwrap_or(0),
        "archive_delay_s": config.archive_delay,
        "archive_keep_days": config.archive_keep,
        "archive_backlog_setting": config.archive_backlog,
        "archive_backlog_bytes": backlog,
        "archive_backlog_max_bytes": backlog_max,
        "archive_log_bytes": report.progress.log_bytes,
        "archive_uploaded_bytes": report.progress.uploaded_bytes,
        "archive_uploaded_objects": report.progress.uploaded_objects,
    );
}

fn log(node: &Node, text: &mut String) {
    let log = node.store.log();
    let positions = log.positions();
    let stats = log.stats();
    let health = log.health();
    let view = node.cluster.as_ref().map(|cluster| cluster.view());
    let own_report = view.and_then(|view| view.node(view.routes.me)?.liveness.positions);
    let is_outdated = own_report.is_some_and(|report| report.outdated);
    let fork_note = node.store.directory().fork_note();
    let directory = node.store.directory();
    let after_power_cut = match directory.identity() {
        _ if directory.is_log_complete() || directory.is_log_new() || directory.is_same_boot() => "no",
        identity if identity.incomplete || is_outdated || node.store.is_damaged() => "no",
        identity if identity.synced => "synced",
        _ => "unsynced",
    };
    fields!(text,
        "log_health": health.name(),
        "log_failure": if let LogHealth::Poisoned(reason) = &health { reason.as_str() } else { "" },
        "log_may_lack_writes": u8::from(!node.store.directory().is_log_complete() || node.store.is_damaged() || is_outdated),
        "log_after_power_cut": after_power_cut,
        "log_forked": u8::from(fork_note.is_some()),
        "log_fork_note": fork_note.unwrap_or_default().display(),
        "log_epoch": log.epoch(),
        "log_first_lsn": log.first_lsn(),
        "log_written_lsn": positions.written_lsn(),
        "log_durable_lsn": positions.durable_lsn(),
        "log_committed_lsn": positions.committed_lsn(),
        "log_segments": stats.segments,
        "log_bytes": stats.bytes,
        "log_fsyncs": stats.fsyncs,
        "log_last_fsync_us": stats.last_fsync_us,
        "log_running_fsync_ms": log.running_sync_ms(),
        "log_slow_fsync_ms": log.slow_sync_ms(),
        "log_checkpoint_lsn": node.store.checkpoint_stats().covered_lsn,
        "quarantined_folders": node.store.quarantined_folders().map_or_else(|error| error.to_string(), |folders| folders.join(" ")),
        "log_quarantined": node.store.quarantine_count().map_or_else(|error| error.to_string(), |count| count.to_string()),
    );
}

/// Writes `# Safety`: the values that `holdfast status` compares between the nodes, and the problems that a
/// restart or a failover would reveal.
fn safety(node: &Node, text: &mut String) {
    search::info_problems(node, text);
    clock(node, text);
    let passwords = node.users.file_passwords();
    let related = node.relatives.met();
    fields!(text,
        "settings_stored": node.stored_directives().join(" "),
        "settings_edited_in_vain": node.overridden_file_settings().join(" "),
        "passwords_differ": u8::from(passwords.differ),
        "passwords_retired_in_files": u8::from(passwords.are_retired),
        "passwords_being_changed": u8::from(!node.config.snapshot().requirepass_previous.is_empty()),
        "users_were_deleted": u8::from(node.users.has_deleted_users()),
        "users_from_file": u8::from(node.users.prefers_files()),
        "users_in_files_digest": node.users.digest_of_files(),
        "related_nodes": related.len(),
        "related": related.join(" "),
        "recovered_at": node.relatives.superseded_by().unwrap_or_default(),
        "format_level": node.store.slots().format_level(),
        "format_level_of_directory": node.store.directory().identity().format_level,
        "format_level_newest": holdfast_ids::FormatLevel::newest(),
        "needs_newer_program": u8::from(node.cluster.as_ref().is_some_and(|cluster| cluster.needs_newer_program())),
        "missing_file": node.missing_file.lock().clone(),
    );
    let standby = upgrade::unready_standby(node).unwrap_or_default();
    line(text, format_args!("{}:{standby}", upgrade::UNREADY_STANDBY_FIELD));
    let unusable = [
        ("users", node.users.table().unreadable().join(" "), "ACL SETUSER NAME reset RULE …"),
        ("settings", node.refused_settings().join(" "), "holdfast config set NAME VALUE"),
    ];
    for (kind, names, command) in unusable.iter().filter(|(_, names, _)| !names.is_empty()) {
        let what = format!("this node cannot use these stored {kind}: {names}");
        let remedy = format!(
            "the node's log says why the node cannot use these {kind}. Install the version of holdfast that \
             stored these {kind}, or set each of them again with: {command}"
        );
        line(text, format_args!("{PROBLEM_PREFIX}stored_{kind}:{what}{BEFORE_REMEDY}{remedy}"));
    }
    let has_keys = |number: &u16| node.store.slots().counts_of(DatabaseId(*number as u8)).0 > 0;
    if let Some(highest) = (node.databases.count..DATABASE_COUNT_MAX as u16).rfind(has_keys) {
        let directive = if node.databases.in_cluster { "cluster-databases" } else { "databases" };
        let what = format!("this node has keys in database {highest}, which its clients cannot select");
        let remedy = format!("restart the node with {directive} {}", highest + 1);
        line(text, format_args!("{PROBLEM_PREFIX}hidden_keys:{what}{BEFORE_REMEDY}{remedy}"));
    }
    if let Some((what, remedy)) = super::info_replication::slow_writes_problem(node) {
        line(text, format_args!("{PROBLEM_PREFIX}slow_writes:{what}{BEFORE_REMEDY}{remedy}"));
    } else if let Some(percent) = node.diagnostics.long_waits.percent_if_mostly(platform::monotonic_ms()) {
        let what = format!(
            "requests have waited for other clients' commands or scripts for {percent} % of the last 20 s"
        );
        let remedy = "find those commands with SLOWLOG GET and INFO commandstats, and split their work (docs/operations/runbook/slow.md)";
        line(text, format_args!("{PROBLEM_PREFIX}long_waits:{what}{BEFORE_REMEDY}{remedy}"));
    }
    if let Some(why) = readiness::why_not_forwarding(node) {
        let what =
            format!("this node cannot forward its clients' requests to the master, and is not ready: {why}");
        let remedy = "check the network between this node and the master for an outage, packet loss and a wrong MTU (docs/operations/runbook/slow.md)";
        line(text, format_args!("{PROBLEM_PREFIX}forwarding:{what}{BEFORE_REMEDY}{remedy}"));
    }
    for name in crate::health::differences::COMPARED {
        line(text, format_args!("setting_{name}:{}", node.config.value(name).unwrap_or_default()));
    }
}

fn clock(node: &Node, text: &mut String) {
    let ahead_ms = platform::machine_clock_ahead_ms().unwrap_or(0);
    fields!(text, "clock_ahead_ms": ahead_ms,);
    if ahead_ms.unsigned_abs() >= cluster_time::OFF_MS {
        let seconds = ahead_ms.abs() as f64 / 1000.0;
        let side = if ahead_ms > 0 { "ahead of" } else { "behind" };
        let what = format!(
            "this machine's clock is {seconds:.1} s {side} the cluster's time, so the node ignores that clock"
        );
        let remedy = "check NTP on all machines (docs/operations/runbook/wrong-clock.md)";
        line(text, format_args!("{PROBLEM_PREFIX}clock:{what}{BEFORE_REMEDY}{remedy}"));
    } else if node.cluster.as_ref().is_some_and(|cluster| cluster.awaits_third_clock()) {
        let what = "this node does not serve yet, because its clock and another voter's disagree, and no third clock is known";
        let remedy =
            "start the third voter, or correct the wrong clock (docs/operations/runbook/wrong-clock.md)";
        line(text, format_args!("{PROBLEM_PREFIX}clock:{what}{BEFORE_REMEDY}{remedy}"));
    }
}

fn stats(node: &Node, survey: &LazySurvey<'_>, text: &mut String) {
    let stats = &node.stats;
    let tracking = node.tracking.sizes();
    let catch_ups = node.replication().map(|peers| peers.catch_ups()).unwrap_or_default();
    let slots = node.store.slots();
    let rates = &stats.rates;
    let kbps = |rate: &Rate| format!("{:.2}", rate.per_second() as f64 / 1024.0);
    let sum = |of: fn(&ExpiryEstimate) -> u64| survey.expiries.iter().map(of).sum::<u64>();
    let expired_percent = 100.0 * sum(|found| found.expired) as f64 / sum(|found| found.keys).max(1) as f64;
    let restore = RowNumber::of(CommandId::Restore, CommandId::Restore.spec());
    let if_threaded = |count| if node.process.worker_count > 1 { count } else { 0 };
    fields!(text,
        "total_connections_received": stats.connections.get(),
        "total_commands_processed": stats.commands.get(),
        "instantaneous_ops_per_sec": rates.commands.per_second(),
        "instantaneous_p99_usec": rates.p99().map_or(0, DurationBucket::microseconds),
        "total_net_input_bytes": stats.input_bytes.get(),
        "total_net_output_bytes": stats.output_bytes.get(),
        "total_net_repl_input_bytes": node.replication().map_or(0, |peers| peers.stream_received_bytes()),
        "total_net_repl_output_bytes": node.replication().map_or(0, |peers| peers.stream_sent_bytes()),
        "instantaneous_input_kbps": kbps(&rates.input),
        "instantaneous_output_kbps": kbps(&rates.output),
        "instantaneous_input_repl_kbps": kbps(&rates.stream_input),
        "instantaneous_output_repl_kbps": kbps(&rates.stream_output),
        "rejected_connections": stats.rejected_connections.get(),
        "sync_full": catch_ups.full,
        "sync_partial_ok": catch_ups.partial,
        "sync_partial_err": catch_ups.partial_refused,
        "elements_in_flight": crate::client::delivery::count_in_flight(&node.store),
        "elements_redelivered": stats.redelivered_elements.get(),
        "elements_confirmed_by_resets": stats.reset_elements.get(),
        "rollbacks": stats.rollbacks.get(),
        "recent_rollbacks": stats.recent_rollbacks(platform::monotonic_ms()),
        "elements_undone": stats.undone_elements.get(),
        "resumed_sessions": stats.resumed_sessions.get(),
        "unresumed_sessions": stats.unresumed_sessions.get(),
        "expired_keys": stats.expired_keys.get(),
        "expired_keys_active": stats.actively_expired_keys.get(),
        // The same counter under Redis's name and under Valkey's.
        "expired_subkeys": slots.expired_fields(),
        "expired_fields": slots.expired_fields(),
        "expired_stale_perc": format_args!("{expired_percent:.2}"),
        "expired_time_cap_reached_count": stats.expiry_time_outs.get(),
        "expire_cycle_cpu_milliseconds": stats.expiry_us.get() / 1000,
        "active_defrag_hits": stats.defrag_blocks.get(),
        "active_defrag_key_hits": stats.defrag_moves.get(),
        "active_defrag_step_max_usec": stats.defrag_step_max_us.get(),
        "evicted_keys": stats.evicted_keys.get(),
        "evicted_clients": node.clients.evicted.get(),
        "evicted_scripts": node.lua.scripts.evicted.load(Relaxed),
        "total_eviction_exceeded_time": stats.over_memory_total_ms.get(),
        "current_eviction_exceeded_time": stats.over_memory_now_ms.get(),
        "keyspace_hits": stats.keyspace_hits.get(),
        "keyspace_misses": stats.keyspace_misses.get(),
        "pubsub_channels": node.channels.count_of(SubscriptionKind::Channel),
        "pubsub_patterns": node.channels.count_of(SubscriptionKind::Pattern),
        "tracking_total_keys": tracking.keys,
        "tracking_total_items": tracking.items,
        "tracking_total_prefixes": tracking.prefixes,
        "pubsubshard_channels": node.channels.count_of(SubscriptionKind::ShardChannel),
        // MIGRATE opens a new connection for each call, so no sockets are cached.
        "migrate_cached_sockets": 0,
        "total_error_replies": stats.error_replies.get(),
        // Every payload is validated.
        "dump_payload_sanitizations": stats.command(restore).calls(),
        "total_reads_processed": stats.reads.get(),
        "total_writes_processed": stats.writes.get(),
        "io_threaded_reads_processed": if_threaded(stats.reads.get()),
        "io_threaded_writes_processed": if_threaded(stats.writes.get()),
        "client_query_buffer_limit_disconnections": stats.input_limit_disconnections.get(),
        "client_output_buffer_limit_disconnections": stats.output_limit_disconnections.get(),
        "standby_slots_sent": stats.standby_slots_sent.get(),
        "acl_access_denied_auth": stats.wrong_passwords.get(),
        "acl_access_denied_cmd": stats.denied_commands.get(),
        "acl_access_denied_key": stats.denied_keys.get(),
        "acl_access_denied_channel": stats.denied_channels.get(),
        "acl_access_denied_tls_cert": stats.denied_certificates.get(),
        "acl_access_denied_db": stats.denied_databases.get(),
    );
    // holdfast never forks, and its defragmentation moves every key. Its replicas accept no writes, and do
    // not execute their master's commands. So these counters are 0.
    zeros(text, &["latest_fork_usec", "total_forks", "active_defrag_misses", "active_defrag_key_misses"]);
    zeros(text, &["slave_expires_tracked_keys", "unexpected_error_replies"]);
}

fn replication(node: &Node, text: &mut String) {
    info_replication::write(node, |name, value| line(text, format_args!("{name}:{value}")));
}

fn cpu(node: &Node, text: &mut String) {
    // Dashboards expect the CPU time of Redis's main thread to show the load of the thread that runs
    // commands. So report the CPU time of the first worker thread.
    let worker = node.stats.first_worker.get().map(|&thread| platform::cpu_seconds_of(thread));
    let (worker_system, worker_user) = worker.unwrap_or_default();
    let (system, user) = platform::cpu_seconds();
    fields!(text,
        "used_cpu_sys": format_args!("{system:.6}"),
        "used_cpu_user": format_args!("{user:.6}"),
        // holdfast starts no other process.
        "used_cpu_sys_children": "0.000000",
        "used_cpu_user_children": "0.000000",
        "used_cpu_sys_main_thread": format_args!("{worker_system:.6}"),
        "used_cpu_user_main_thread": format_args!("{worker_user:.6}"),
    );
}

fn cluster(node: &Node, text: &mut String) {
    fields!(text, "cluster_enabled": u8::from(node.is_sharded()));
    if node.cluster.is_some() {
        fields!(text, "databases": node.databases.count);
    }
    if node.replica_set().is_some() {
        let clients = node.clients.all();
        fields!(
            text,
            "replica_set": node.config.snapshot().replica_set,
            "service_port_state": match node.service.service_route.borrow().target {
                _ if node.config.snapshot().service_port == 0 => "off",
                ServiceTarget::Closed(_) => "closed",
                _ if node.service.cannot_listen.load(Relaxed) => "failed",
                ServiceTarget::Waiting => "waiting",
                ServiceTarget::To(..) => "open",
            },
            "forwarded_clients": clients.iter().filter(|client| client.service.is_forwarded.load(Relaxed)).count(),
        );
        let works = node.service.master_path.lock().works(platform::monotonic_ms());
        line(text, format_args!("{}:{}", MasterPath::FIELD, u8::from(works)));
    }
}

fn keyspace(node: &Node, survey: &LazySurvey<'_>, text: &mut String) {
    let slots = node.store.slots();
    let of_each = (0..node.databases.count).map(|number| (number, slots.counts_of(DatabaseId(number as u8))));
    for (number, (keys, volatile)) in slots.with_settled_counts(|| Vec::from_iter(of_each)) {
        if keys > 0 {
            let ttl_ms = survey.expiries.get(number as usize).map_or(0, |found| found.average_ttl_ms);
            text.push_str(&format!("db{number}:keys={keys},expires={volatile},avg_ttl={ttl_ms}"));
            // Valkey and Redis have different names for the number of hashes with fields that expire. Both
            // are left out when the number is 0, because many versions of redis_exporter report 0 keys for a
            // line with five fields.
            match slots.with_volatile_fields(DatabaseId(number as u8)) {
                0 => {}
                hashes => text.push_str(&format!(",keys_with_volatile_items={hashes},subexpiry={hashes}")),
            }
            text.push_str("\r\n");
        }
    }
}
