//! Writes docs/reference/configuration.md from the table of directives, so that the document always agrees
//! with the code. After a change write it again with `HOLDFAST_WRITE_DOCS=1 cargo test -p holdfast-server
//! --lib config::reference`.

use std::fmt::Write as _;
use std::path::Path;

use super::directives::{DIRECTIVES, Directive, Status, find};
use super::settings::Config;
use super::value_kind::ValueKind;

/// The chapters, each with its first directive.
const CHAPTERS: &[(&str, &str)] = &[
    ("Network", "bind"),
    ("The process", "daemonize"),
    ("Who may do what", "requirepass"),
    ("Data on disk", "dir"),
    ("Memory", "maxmemory"),
    ("A replica set", "replica-set"),
    ("The cluster", "cluster-enabled"),
    ("Replicas", "write-ack"),
    ("Seeing what happens", "slowlog-log-slower-than"),
];

const OWN: &str = "Only in holdfast.";

/// What differs from Redis, by directive.
const NOTES: &[(&str, &str)] = &[
    (
        "bind",
        "With a `cluster-secret`, the bus listens on the same addresses. Without one, the bus listens only on 127.0.0.1 and ::1. `CONFIG SET` changes the addresses of the client ports immediately, but the bus changes only at the next start.",
    ),
    (
        "announced-version",
        "Only in holdfast. Use it for clients that choose features by the server's version. It does not change how any command behaves.",
    ),
    (
        "port",
        "If a `tls-port` is set, 0 disables this port. In Redis, 0 always disables it. `CONFIG SET` does not move the bus, and stores the bus's current port in `cluster-port`; `cluster-seeds` keep the old port. A relative `metrics-port` changes at the next start.",
    ),
    (
        "tls-port",
        "`+100` means 100 above `port`, so that several nodes can read the same file. Redis accepts only a port number.",
    ),
    (
        "metrics-port",
        "Only in holdfast. It serves [metrics, health checks and the live page](../operations/monitoring.md) over HTTP. 0 disables the port. `+2000` means 2000 above `port`.",
    ),
    (
        "metrics-bind",
        "Only in holdfast. The addresses for `metrics-port` are written as in `bind`. The metrics port does not ask for a password.",
    ),
    (
        "metrics-hosts",
        "Only in holdfast. Requests for an IP address, `localhost`, the machine's name or an announced name are always answered. A request with any other `Host` that is not listed here gets status 421.",
    ),
    ("login-timeout", OWN),
    (
        "replica-set",
        "Only in holdfast. See [replica sets](../concepts/layouts.md#a-replica-set). You do not need to set `cluster-enabled` as well.",
    ),
    ("service-port", "Only in holdfast. `+100` means 100 above `port`."),
    ("sentinel-port", "Only in holdfast. `+100` means 100 above `port`."),
    ("sentinel-auth", OWN),
    ("witness", OWN),
    (
        "tls-auth-clients-user",
        "This directive comes from Valkey. See [users.md](users.md#login-by-certificate).",
    ),
    (
        "enable-protected-configs",
        "`local` allows clients that connect from a loopback address. Redis's default is `no`.",
    ),
    ("requirepass", "Only users who may run `ACL SETUSER` can get or set this directive and `masterauth`."),
    (
        "tls-cert-file",
        "This file and the other TLS files are reloaded automatically within half a minute after they change. Redis reloads them on CONFIG SET.",
    ),
    (
        "bind-source-addr",
        "If this is empty and `bind` contains a single address, a cluster node uses that address. While the machine lacks the address, the node cannot reach other nodes; Redis lets the system choose another address in that case.",
    ),
    ("tls-protocols", "Older versions of TLS are rejected."),
    (
        "tls-cluster",
        "Nodes always use TLS between each other. Without a certificate authority, a node warns at startup that the certificates of nodes are not checked; Redis does not start in that case. All clients are redirected to the same kind of port (TLS or plain), whereas Redis redirects each client to the kind that it uses.",
    ),
    (
        "tls-replication",
        "It applies to all connections between nodes, which always use TLS. See [node-certificates.md](../operations/node-certificates.md).",
    ),
    (
        "maxclients",
        "The limit is lowered if the process may not open enough files, because 512 file descriptors are reserved for the node itself.",
    ),
    (
        "client-query-buffer-limit",
        "The limit counts all bytes that a client has sent and that have not been run yet, including those that pile up while the client does not read its replies. The same limit applies to a transaction's queued commands.",
    ),
    (
        "client-output-buffer-limit",
        "Once a client has 1 MB of unread replies, no more of its commands are run, so a higher limit can be reached only by larger replies. The class `slave` has no effect, because replicas are served from the log.",
    ),
    ("loglevel", "`verbose` logs the same as `notice`."),
    (
        "log-format",
        "Valkey's `legacy` and `logfmt` are treated as `text`, and the node logs a line about it.",
    ),
    (
        "io-threads",
        "In holdfast, every worker thread reads requests, runs them and writes the replies. In Redis, the default is 1, and one thread runs all commands.",
    ),
    (
        "io-uring",
        "Only in holdfast. If the system allows io_uring (many containers do not), a worker sends the replies for many clients with one system call. Otherwise, or with `no`, it sends them one by one. `io_uring_workers` in INFO shows how many workers use io_uring.",
    ),
    ("hz", "INFO shows the value, but background work runs on its own schedule."),
    (
        "appendfsync",
        "`no` also syncs every second, because no client waits for that sync, and because what has been synced decides which node may become master after a power cut. There is no `appendonly no`: every write is logged before its reply is sent, so that a kill -9 loses nothing.",
    ),
    ("wal-segment-size", OWN),
    ("rdb-format", "Only in holdfast."),
    (
        "wal-retain-size",
        "Only in holdfast. It replaces `repl-backlog-size`, and the backlog is kept on disk.",
    ),
    (
        "checkpoint-log-size",
        "Only in holdfast. It replaces `save` and `auto-aof-rewrite-*`. If the data on disk are more than twice this size, the threshold is half the size of the data instead. A checkpoint therefore writes at most two bytes for each byte logged.",
    ),
    (
        "archive",
        "Only in holdfast. Masters copy their log and slot images to this location, so that you can restore any past point in time ([archive.md](../operations/archive.md)). Use the same value on all nodes.",
    ),
    ("archive-delay", "Only in holdfast. It is the number of seconds by which the archive may lag behind."),
    (
        "archive-keep",
        "Only in holdfast. Every point in time within this number of days can be restored. 0 means that nothing is deleted.",
    ),
    (
        "archive-backlog",
        "Only in holdfast. It is the maximum amount of log that a node keeps while the archive is not responding. A percentage refers to the node's disk. The node discards this log before it would have to slow writers down.",
    ),
    (
        "standby-backlog",
        "Only in holdfast. It is the maximum amount of log that a node keeps for a [standby](../operations/standby.md) that is lagging. A percentage refers to the node's disk. The node discards this log before it would have to slow writers down.",
    ),
    (
        "archive-key-file",
        "Only in holdfast. The file contains one key per line. The first key is used to encrypt, and all keys are used to decrypt ([archive.md](archive.md#encryption)).",
    ),
    (
        "scrub-rate",
        "Only in holdfast. Sealed log segments and slot images are read back and verified in the background at this many bytes per second. 0 disables the scrub. Passes begin no more often than if each had 10 GB to read, but changing the rate also begins a pass. Damaged slot images are rewritten from memory. A damaged part of the log is repaired with a verified copy of the same bytes from another member of the shard. See INFO persistence.",
    ),
    (
        "search-indexes",
        "Only in holdfast. With `no`, the node builds no indexes and answers no searches, but FT.DROPINDEX still works. Use it if an index prevents a node from starting.",
    ),
    (
        "activedefrag",
        "A pass begins when resident memory exceeds 1.5 times `used_memory` by 32 MB, and uses up to a fifth of a core. It moves keys, strings and small collections. Redis's default is `no`.",
    ),
    (
        "maxmemory-policy",
        "Five keys are sampled for each key that is evicted. At startup, Redis 8's `…-lrm` is treated as `…-lru`, and the node logs a line about it.",
    ),
    (
        "cluster-announce-ip",
        "When a node does not answer, the other members resolve its host name again. See [addresses.md](../operations/addresses.md).",
    ),
    (
        "aclfile",
        "You can put `user` lines in the configuration file instead. Both apply only until users are stored in the cluster. See [users.md](users.md#files).",
    ),
    (
        "requirepass-previous",
        "Only in holdfast. Set it while you change the password. See [secret.md](../operations/secret.md#change-the-secret-or-the-password).",
    ),
    (
        "users-from-file",
        "Only in holdfast. Use it when [no password is known](../operations/runbook/locked-out.md).",
    ),
    (
        "cluster-seeds",
        "Only in holdfast. It lets nodes find each other after they restart with different addresses. See [addresses.md](../operations/addresses.md). A host name may resolve to several addresses.",
    ),
    (
        "cluster-auto-join",
        "Only in holdfast. The empty node replaces an unresponsive member that has the same host and port, or it joins a replica set as an additional member. See [disk-lost.md](../operations/runbook/disk-lost.md).",
    ),
    (
        "cluster-secret",
        "Only in holdfast. In a cluster, it replaces masterauth. Without a secret, the bus listens only on this machine, and a node that is configured to be reached from other machines does not start. [Without a secret](../operations/secret.md), nodes join by using the password of `default`.",
    ),
    (
        "cluster-secret-previous",
        "Only in holdfast. Set it while you change the secret. See [secret.md](../operations/secret.md#change-the-secret-or-the-password).",
    ),
    (
        "cluster-zone",
        "Only in holdfast. The voters, which are the nodes that decide who is master, are spread over the zones.",
    ),
    (
        "cluster-node-timeout",
        "The whole cluster uses one value: the longest that any node is configured with. A master whose process has exited is replaced after about a second, regardless of this timeout.",
    ),
    (
        "cluster-lease-time",
        "Only in holdfast. The whole cluster uses one value: the longest that any node is configured with, but at most 0.8 times the node timeout. A killed master's slots are unavailable for a little longer than this time. A master that has not heard from a majority of the voters for this long stops serving until it hears from them again.",
    ),
    (
        "cluster-allow-reads-when-down",
        "A master that cannot reach a majority of the voters does not answer reads, because another master may have replaced it. Replicas in that situation do answer clients that have sent READONLY.",
    ),
    (
        "replica-priority",
        "The member with the most recent log is promoted, and all priorities above 0 are treated alike. Redis prefers the replica with the lowest priority value.",
    ),
    (
        "cluster-allow-replica-migration",
        "A replica migrates to a master that owns slots and has had no replica for ten seconds, provided that its current master keeps `cluster-migration-barrier` other in-sync replicas.",
    ),
    (
        "cluster-rebalance-masters",
        "Only in holdfast. Once the cluster has been healthy and in sync for three node timeouts, masters are handed over until no machine (`cluster-zone`) has two more masters than another machine that could take over. The setting on the leader of the metadata group applies.",
    ),
    ("cluster-rebalance-slots-delay", OWN),
    (
        "cluster-rebalance-slots",
        "Only in holdfast. When a master has more than 10 % above the mean number of slots, it gives some to the master with the fewest. This happens only after the cluster has been healthy, and no other slots have moved, for `cluster-rebalance-slots-delay`. Masters without slots receive none, and neither does a shard with fewer copies than the slots' current shard. The setting on the leader of the metadata group applies. See [cluster-nodes.md](../operations/cluster-nodes.md#move-slots-by-hand).",
    ),
    (
        "unclean-failover",
        "Only in holdfast. With `no`, only members of the in-sync set are ever promoted. With `yes`, if all members of that set have failed or lost their data, the remaining replica with the most recent log is promoted (within `cluster-replica-validity-factor`), and the writes that it lacks are lost. Each shard uses the value that its master was last given, and keeps that value while it has no master. So set it on every node before it is needed.",
    ),
    (
        "min-replicas-to-write",
        "With `write-ack in-sync` in a cluster, only replicas in the in-sync set count, and a write is not acknowledged until at least this many of them have received it. min_slaves_good_slaves in INFO shows the current number of such replicas.",
    ),
    (
        "write-ack",
        "Only in holdfast. With `in-sync`, a write must reach two machines, or the master's disk if the master is the only in-sync member. A shard without replicas waits only for its own log. A lone node has no replica, so CONFIG GET returns `local` on it. If you change the value to `local`, writes that are already waiting are still acknowledged according to `in-sync`. The master's value applies to its whole shard, including when another member of the shard is to be promoted.",
    ),
    (
        "shutdown-timeout",
        "It limits how long a stopping master waits for a replica to take over. In Redis, it limits the wait for the replicas to catch up.",
    ),
    (
        "at-least-once-keys",
        "Only in holdfast. One value applies to all nodes. See [job queues](../applications/job-queues.md).",
    ),
    (
        "at-least-once-confirm-time",
        "Only in holdfast. One value applies to all nodes. A replica set adds 750 ms to it.",
    ),
    (
        "tracking-table-max-keys",
        "A key with a long name counts as one additional key for each KB of its name.",
    ),
    (
        "latency-tracking",
        "Times are always collected, because LATENCY HISTOGRAM uses them. They are grouped in powers of two, so a reported percentile can be up to twice the true value.",
    ),
    (
        "script-rollback-threshold",
        "Only in holdfast. If `busy-reply-threshold` is higher, that value applies instead.",
    ),
    (
        "script-time-max",
        "Only in holdfast. It never lowers `busy-reply-threshold` or `script-rollback-threshold`.",
    ),
    (
        "replica-lag-max",
        "Only in holdfast. A shard's only replica is dropped from the in-sync set only if it makes no progress for this long and [is at fault](guarantees.md#when-a-write-is-on-one-machine-only).",
    ),
    (
        "slow-replica-wait",
        "Only in holdfast. In addition to this time, the slow replica is allowed two of its round trips, plus the time that the other replica took.",
    ),
    (
        "last-replica-wait",
        "Only in holdfast. An in-sync replica is allowed `replica-lag-max` instead if that is longer. The master continues alone only if all replicas [are at fault](guarantees.md#when-a-write-is-on-one-machine-only), unless the value is 0.",
    ),
];

const HEAD: &str = "\
# Configuration

<!-- Written by server/src/config/reference.rs from the table of directives; change the table, not this file. -->

`holdfast server [FILE] [--NAME VALUE …]` starts a node. The file uses redis.conf's syntax (`#` comments, quotes, `include`), and `-` reads it from
standard input. A command-line option overrides the file. An unknown or malformed directive is rejected, and the error names the file, the line and the directive
that was probably meant. In sizes, `1k` is 1000 bytes and `1kb` is 1024 bytes; `m` and `g` work the same way. [configs/holdfast.conf](../../configs/holdfast.conf)
is a commented file to start from.

The column *run time* says whether `CONFIG SET` may change the directive. *Protected* directives can be changed only as `enable-protected-configs` allows.
`CONFIG REWRITE` writes the changed values into the file. `CONFIG GET` supports all directives, including their older names. Both commands omit `cluster-secret`,
`cluster-secret-previous` and `requirepass-previous`.
";

const IGNORED: &str = "
## Accepted without effect

Redis supports these directives, but holdfast does not need them. At startup, the node logs one line for each of them that is set. `CONFIG GET` answers as Redis
would, and so does `CONFIG SET` for the directives that Redis lets you change.

| name | default | why it is not needed |
|---|---|---|
";

const REFUSED: &str = "
## Refused

holdfast cannot do what these directives ask for, and ignoring them would mislead the operator. Only their defaults are accepted.

| name | default | why |
|---|---|---|
";

fn document() -> String {
    let mut text = HEAD.to_owned();
    for (index, directive) in DIRECTIVES.iter().enumerate() {
        if let Some((title, _)) = CHAPTERS.iter().find(|(_, first)| *first == directive.name) {
            text.push_str("\n## ");
            text.push_str(title);
            text.push_str("\n\n| name | default | may be | run time | meaning | differs from Redis |\n|---|---|---|---|---|---|\n");
        }
        assert!(index > 0 || directive.name == CHAPTERS[0].1, "a directive stands before the first chapter");
        if directive.status == Status::Used {
            text.push_str(&used_row(directive));
        }
    }
    text.push_str(IGNORED);
    for directive in DIRECTIVES {
        if let Status::NotNeeded(why) = directive.status {
            text.push_str(&other_row(directive, why));
        }
    }
    text.push_str(REFUSED);
    for directive in DIRECTIVES {
        if let Status::Unsupported(why) = directive.status {
            text.push_str(&other_row(directive, why));
        }
    }
    text
}

fn used_row(directive: &Directive) -> String {
    let index = Config::FIELDS.iter().position(|name| *name == directive.name);
    let index =
        index.unwrap_or_else(|| panic!("{} has no field in `settings!` (settings.rs)", directive.name));
    let note = NOTES.iter().find(|(name, _)| *name == directive.name).map_or("", |(_, note)| note);
    let run_time = match directive.changes_at_run_time {
        true if directive.is_protected => "protected",
        true => "yes",
        false => "no",
    };
    format!(
        "| {} | {} | {} | {run_time} | {} | {note} |\n",
        names(directive),
        value(directive),
        allowed(directive.kind),
        Config::MEANINGS[index].trim(),
    )
}

fn other_row(directive: &Directive, why: &str) -> String {
    format!("| {} | {} | {why} |\n", names(directive), value(directive))
}

fn names(directive: &Directive) -> String {
    let mut text = format!("`{}`", directive.name);
    if let Some(alias) = directive.alias {
        write!(text, " (`{alias}`)").expect("writing to a String cannot fail");
    }
    text
}

fn value(directive: &Directive) -> String {
    match directive.kind {
        _ if directive.default.is_empty() => "(empty)".to_owned(),
        ValueKind::Memory { .. } => {
            format!("`{}`", size(directive.default.parse().expect("checked by a test")))
        }
        _ => format!("`{}`", directive.default),
    }
}

fn allowed(kind: ValueKind) -> String {
    const MANY: i64 = i32::MAX as i64;
    match kind {
        ValueKind::Bool => "`yes`, `no`".to_owned(),
        ValueKind::Integer { min, max: MANY.. } => format!("{min} and up"),
        ValueKind::Integer { min, max } => format!("{min} to {max}"),
        ValueKind::Version => "such as `8.0.0`".to_owned(),
        ValueKind::PortOrDistance => "0 to 65535, or `+100`".to_owned(),
        ValueKind::Memory { min: 0, .. } | ValueKind::MemoryOrPercent => "a size".to_owned(),
        ValueKind::Memory { min, max } if max >= i64::MAX as u64 => format!("`{}` and up", size(min)),
        ValueKind::Memory { min, max } => format!("`{}` to `{}`", size(min), size(max)),
        ValueKind::OneOf(names) => {
            names.iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ")
        }
        ValueKind::Words | ValueKind::Percentiles | ValueKind::SavePoints | ValueKind::OutputLimits => {
            "words".to_owned()
        }
        ValueKind::ArchiveUrl => "`s3://bucket/path` or `file:///path`".to_owned(),
        ValueKind::Host => "a host name or an IP address".to_owned(),
        ValueKind::Hosts => "hosts, `HOST` or `HOST:PORT`".to_owned(),
        ValueKind::IpAddress => "an IP address".to_owned(),
        ValueKind::Text => "text".to_owned(),
        ValueKind::KeyEvents => "letters of `Ag$lshzxeKEtmdn`".to_owned(),
    }
}

fn size(bytes: u64) -> String {
    let units = [(1 << 30, "gb"), (1 << 20, "mb"), (1 << 10, "kb")];
    match units.iter().find(|(unit, _)| bytes >= *unit && bytes.is_multiple_of(*unit)) {
        Some((unit, name)) => format!("{}{name}", bytes / unit),
        None => bytes.to_string(),
    }
}

#[test]
fn the_document_says_what_the_table_says() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/configuration.md");
    let wanted = document();
    if std::env::var_os("HOLDFAST_WRITE_DOCS").is_some() {
        std::fs::write(&path, &wanted).unwrap();
    }
    let found = std::fs::read_to_string(&path).unwrap_or_default();
    let different = found.lines().zip(wanted.lines()).find(|(found, wanted)| found != wanted);
    assert!(
        found == wanted,
        "docs/reference/configuration.md is not what the table says; first difference: {different:?}. Write it anew: \
         HOLDFAST_WRITE_DOCS=1 cargo test -p holdfast-server --lib config::reference"
    );
}

#[test]
fn every_directive_is_in_the_document_once_and_every_note_and_chapter_is_used() {
    let text = document();
    for directive in DIRECTIVES {
        let row = format!("\n| `{}`", directive.name);
        let count =
            text.match_indices(&row).filter(|(at, _)| !text[at + row.len()..].starts_with('-')).count();
        assert_eq!(count, 1, "{}", directive.name);
    }
    for (name, note) in NOTES {
        let index = find(name).unwrap_or_else(|| panic!("no directive {name}"));
        assert_eq!(DIRECTIVES[index].status, Status::Used, "{name}");
        assert!(text.contains(note), "{name}");
    }
    for (title, first) in CHAPTERS {
        assert!(text.contains(&format!("\n## {title}\n")), "{first}");
    }
}
