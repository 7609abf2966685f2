//! Parses a node's resources, load and settings from its INFO.

use holdfast_protocol::node_line::{Fields, parse_parts};

use crate::health::report::{Archive, BEFORE_REMEDY, Data, NodeStats, PROBLEM_PREFIX, Safety, Standby};

/// A node's resources and load.
pub fn stats(own: &Fields) -> NodeStats {
    let number = |name: &str| own.get(name).and_then(|value| value.parse().ok());
    let text = |name: &str| own.get(name).cloned().unwrap_or_default();
    let has_expiring_keys = own.iter().any(|(name, value)| {
        keys_of_database(name, value).is_some()
            && parse_parts(value).get("expires").is_some_and(|count| count != "0")
    });
    let evicts = |policy: &String| {
        policy.starts_with("allkeys") || policy.starts_with("volatile") && has_expiring_keys
    };
    let words = |name: &str| text(name).split_whitespace().map(str::to_owned).collect();
    let setting =
        |(name, value): (&String, &String)| Some((name.strip_prefix("setting_")?.to_owned(), value.clone()));
    let problem = |(_, text): (_, &String)| {
        let (what, remedy) =
            text.rsplit_once(BEFORE_REMEDY).unwrap_or((text, "see the node's log for details"));
        (what.to_owned(), remedy.to_owned())
    };
    NodeStats {
        safety: Safety {
            problems: own.iter().filter(|(name, _)| name.starts_with(PROBLEM_PREFIX)).map(problem).collect(),
            settings: own.iter().filter_map(setting).collect(),
            stored: words("settings_stored"),
            overridden_file_settings: words("settings_edited_in_vain"),
            passwords_differ: text("passwords_differ") == "1",
            has_retired_password: text("passwords_retired_in_files") == "1",
            has_previous_password: text("passwords_being_changed") == "1",
            permissions: text("users_in_files_digest"),
            prefers_files: text("users_from_file") == "1",
            index_built_percent: number("index_built_percent"),
            is_restoring_indexes: text("indexes_restoring") == "1",
            cannot_search: !text(&format!("{PROBLEM_PREFIX}index")).is_empty(),
            version: text("holdfast_version"),
            format_level: number("format_level").unwrap_or_default(),
            directory_format_level: number("format_level_of_directory").unwrap_or_default(),
            newest_format_level: number("format_level_newest").unwrap_or_default(),
            needs_newer_program: text("needs_newer_program") == "1",
            related: words("related"),
            recovered_at: text("recovered_at"),
            damage: text(if number("scrub_damage_unrepaired") > Some(0) {
                "scrub_last_damage"
            } else {
                "missing_file"
            }),
        },
        used_memory: number("used_memory").unwrap_or(0),
        maxmemory: number("maxmemory").unwrap_or(0),
        memory_limit: number("memory_limit").unwrap_or(0),
        data: Data {
            maxdata: number("maxdata").unwrap_or(0),
            fixed_bytes: number("used_data_fixed").unwrap_or(0),
            movable_bytes: number("used_data_movable").unwrap_or(0),
            cold_bytes: number("used_data_cold").unwrap_or(0),
            are_cold_writes_failing: text("cold_writes_failing") == "1",
        },
        cannot_open_service_port: text("service_port_state") == "failed",
        databases: number("databases"),
        acknowledges_locally: own.get("write_ack").map(|ack| ack == "local"),
        evicts_keys: own.get("maxmemory_policy").is_some_and(evicts),
        disk_free_bytes: number("disk_free_bytes"),
        checkpoint_needs_bytes: number("checkpoint_needs_bytes"),
        failed_checkpoints: number("failed_checkpoints").unwrap_or(0),
        certificate_ends_at: number("tls_certificate_ends_at").filter(|seconds| *seconds > 0),
        refused_nodes: number("cluster_refused_nodes").unwrap_or(0),
        nodes_with_old_secret: number("cluster_nodes_with_old_secret").unwrap_or(0),
        disk_used_bytes: number("log_bytes").unwrap_or(0)
            + number("aof_base_size").unwrap_or(0)
            + number("cold_file_bytes").unwrap_or(0),
        clients: number("connected_clients").unwrap_or(0),
        commands_per_second: number("instantaneous_ops_per_sec").unwrap_or(0),
        command_p99_us: number("instantaneous_p99_usec").unwrap_or(0),
        last_fsync_us: number("log_last_fsync_us").unwrap_or(0),
        quarantine: text("quarantined_folders"),
        at_least_once_advice: text("at_least_once_advice"),
        fork_note: text("log_fork_note"),
        slow_fsync_ms: number("log_slow_fsync_ms").unwrap_or(0),
        recent_rollbacks: number("recent_rollbacks").unwrap_or(0),
        archive: Archive {
            url: text("archive_url"),
            state: text("archive_state"),
            behind_s: number("archive_behind_s").unwrap_or(0),
            restorable_from_ms: number("archive_restorable_from_ms").filter(|ms| *ms > 0),
            lost_until_ms: number("archive_lost_until_ms").filter(|ms| *ms > 0),
            delay_s: number("archive_delay_s").unwrap_or(0),
            keep_days: number("archive_keep_days").unwrap_or(0),
            backlog_setting: text("archive_backlog_setting"),
            error: text("archive_last_error"),
            backlog_bytes: number("archive_backlog_bytes").unwrap_or(0),
            backlog_max_bytes: number("archive_backlog_max_bytes").unwrap_or(0),
        },
        standby: Standby {
            role: text("standby_role"),
            peer: text("standby_peer"),
            behind_ms: number("standby_behind_ms"),
            behind_bytes: number("standby_behind_bytes").unwrap_or(0),
            trouble: text("standby_trouble"),
            unsent_writes: own.get("standby_unsent_writes").cloned(),
            unfenced_source: text("standby_unfenced_source"),
            slowest: text("standby_slowest"),
            silent_s: number("standby_silent_s").unwrap_or(0),
            backlog_bytes: number("standby_backlog_bytes").unwrap_or(0),
            backlog_max_bytes: number("standby_backlog_max_bytes").unwrap_or(0),
        },
    }
}

/// The number of keys in a line of INFO keyspace: `db0:keys=5,expires=0`.
pub(super) fn keys_of_database(name: &str, value: &str) -> Option<u64> {
    name.strip_prefix("db")?.parse::<u8>().ok()?;
    value.split(',').next()?.strip_prefix("keys=")?.parse().ok()
}
