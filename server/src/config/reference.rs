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

const OWN: &str = "holdfast's own.";

/// What differs from Redis, by directive.
const NOTES: &[(&str, &str)] = &[
    (
        "bind",
        "With a secret the bus listens on the same addresses, without one on 127.0.0.1 and ::1. `CONFIG SET` moves the ports for clients; the bus moves at the next start.",
    ),
    (
        "announced-version",
        "holdfast's own. For clients that choose features by the version. It changes no command.",
    ),
    (
        "port",
        "0 with a `tls-port`: none. Otherwise Redis: 0 means no port. `CONFIG SET` leaves the bus where it is, and stores its number in `cluster-port`; `cluster-seeds` keep the old port. A relative `metrics-port` moves at the next start.",
    ),
    (
        "tls-port",
        "`+100` means 100 above `port`, so that several nodes can read the same file. Redis: only a port.",
    ),
    (
        "metrics-port",
        "holdfast's own. HTTP for [metrics, health checks and the page](../operations/monitoring.md); 0 for none. `+2000` means 2000 above `port`.",
    ),
    (
        "metrics-bind",
        "holdfast's own. The addresses of `metrics-port`, as in `bind`. That port asks for no password.",
    ),
    (
        "metrics-hosts",
        "holdfast's own. Addresses, `localhost`, the machine's name and the announced names are always answered. Another `Host` gets 421.",
    ),
    ("login-timeout", OWN),
    (
        "replica-set",
        "holdfast's own. See [replica sets](../concepts/layouts.md#a-replica-set). It needs no `cluster-enabled`.",
    ),
    ("service-port", "holdfast's own. `+100` means 100 above `port`."),
    ("sentinel-port", "holdfast's own. `+100` means 100 above `port`."),
    ("sentinel-auth", OWN),
    ("witness", OWN),
    ("tls-auth-clients-user", "Valkey's: [users.md](users.md#login-by-certificate)."),
    (
        "enable-protected-configs",
        "`local`: clients that come from a loopback address. Redis: `no` by default.",
    ),
    ("requirepass", "Only users who may run `ACL SETUSER` can get or set this and `masterauth`."),
    (
        "tls-cert-file",
        "This and the other TLS files are read again within half a minute after they change; Redis: on CONFIG SET.",
    ),
    (
        "bind-source-addr",
        "A cluster node with a single address in `bind` uses that one if this is empty. Other nodes cannot be reached while the machine lacks the address; Redis: the system chooses one then.",
    ),
    ("tls-protocols", "Older versions are refused."),
    (
        "tls-cluster",
        "Nodes always speak TLS to each other. Without an authority the start warns that their certificates are not checked; Redis does not start. All clients are sent to the same kind of port; Redis: to the kind they use.",
    ),
    (
        "tls-replication",
        "For all connections between nodes, which always speak TLS: [node-certificates.md](../operations/node-certificates.md).",
    ),
    ("maxclients", "Fewer where the process may open fewer files: 512 of them are left to the node itself."),
    (
        "client-query-buffer-limit",
        "Counts what a client has sent and not had run yet: also while it does not read its replies. A transaction's queued commands have the same limit.",
    ),
    (
        "client-output-buffer-limit",
        "With 1 MB of unread replies no more commands of a client are run, so that only larger replies reach larger limits. `slave` limits nothing: replicas read the log.",
    ),
    ("loglevel", "`verbose` says what `notice` says."),
    ("log-format", "Valkey's `legacy` and `logfmt` are taken as `text`, with a line in the log."),
    (
        "io-threads",
        "Redis: default 1, and one thread runs all commands; here every worker reads, runs and writes.",
    ),
    (
        "io-uring",
        "holdfast's own. A worker sends the replies of many clients with one system call, where the system allows io_uring (many containers do not); else, or with `no`, one by one. INFO's `io_uring_workers` says how many workers do.",
    ),
    ("hz", "Shown by INFO; background work has its own pace."),
    (
        "appendfsync",
        "`no` syncs every second, too: no client waits for that, and who may lead after a power cut depends on what is synced. There is no \
         `appendonly no`: everything is logged before it is answered, so that a kill -9 loses nothing.",
    ),
    ("wal-segment-size", OWN),
    ("rdb-format", "holdfast's own."),
    ("wal-retain-size", "holdfast's own; in place of `repl-backlog-size`, on disk."),
    (
        "checkpoint-log-size",
        "holdfast's own; in place of `save` and `auto-aof-rewrite-*`. Where the data take more than twice as much on the disk, half of that: so a checkpoint writes two bytes at most for each byte logged.",
    ),
    (
        "archive",
        "holdfast's own. Where masters copy their log and slot images to, so that any past moment can be restored ([archive.md](../operations/archive.md)). The same on all nodes.",
    ),
    ("archive-delay", "holdfast's own. Seconds that the archive may be behind."),
    (
        "archive-keep",
        "holdfast's own. Days back to which every moment can be restored; 0: nothing is deleted.",
    ),
    (
        "archive-backlog",
        "holdfast's own. The most log that a node keeps while the archive does not answer; percent are of its disk. It is released before writers are slowed.",
    ),
    (
        "standby-backlog",
        "holdfast's own. The most log that a node keeps for a [standby](../operations/standby.md) that is behind; percent are of its disk. It is released before writers are slowed.",
    ),
    (
        "archive-key-file",
        "holdfast's own. One key in a line; the first encrypts, and each decrypts ([archive.md](archive.md#encryption)).",
    ),
    (
        "scrub-rate",
        "holdfast's own. Bytes per second of sealed log and slot images that are read back and verified in the background; 0: off. A pass begins at most as often as if it read 10 GB, or when the rate is changed. Damaged images are made again from memory; a damaged piece of the log is repaired with the same bytes from another member of the shard, verified, see INFO persistence.",
    ),
    (
        "search-indexes",
        "holdfast's own. With `no` the node builds no index and answers no search, but FT.DROPINDEX works. It is for a node that an index keeps from starting.",
    ),
    (
        "activedefrag",
        "A pass begins when resident memory exceeds 1.5 times `used_memory` by 32 MB, and takes up to a fifth of a core. It moves keys, strings and small collections. Redis: `no` by default.",
    ),
    (
        "maxmemory-policy",
        "Five keys are sampled for each one that is evicted. At the start Redis 8's `…-lrm` is taken as `…-lru`, with a line in the log.",
    ),
    (
        "cluster-announce-ip",
        "Members also look the host name up again when a node does not answer: [addresses.md](../operations/addresses.md).",
    ),
    (
        "aclfile",
        "In its place, `user` lines may stand in the configuration. Both count until users are stored: [users.md](users.md#files).",
    ),
    (
        "requirepass-previous",
        "holdfast's own, for the time of a change of the password: [secret.md](../operations/secret.md#change-the-secret-or-the-password).",
    ),
    (
        "users-from-file",
        "holdfast's own, for when [no password is known](../operations/runbook/locked-out.md).",
    ),
    (
        "cluster-seeds",
        "holdfast's own, for nodes that come back with other addresses: [addresses.md](../operations/addresses.md). A name may have several addresses.",
    ),
    (
        "cluster-auto-join",
        "holdfast's own. The node replaces a silent member with its host and port, or is a further member of a replica set: [disk-lost.md](../operations/runbook/disk-lost.md).",
    ),
    (
        "cluster-secret",
        "holdfast's own; in a cluster it takes the place of masterauth. Without it the bus listens on this machine alone, and a node that is to be reached by other machines does not start. [Then](../operations/secret.md) nodes join by the password of `default`.",
    ),
    (
        "cluster-secret-previous",
        "holdfast's own, for the time of a change of the secret: [secret.md](../operations/secret.md#change-the-secret-or-the-password).",
    ),
    ("cluster-zone", "holdfast's own. The nodes that vote on who is master are spread over the zones."),
    (
        "cluster-node-timeout",
        "One value for the cluster: the longest that a node is configured with. A master whose process has ended is replaced after about a second, whatever this is.",
    ),
    (
        "cluster-lease-time",
        "holdfast's own. One value for the cluster: the longest that a node is configured with, and 0.8 node timeouts at most. A killed master's slots are unavailable for a little longer than this; a master that hears no majority of the voters for as long stops serving until it does.",
    ),
    (
        "cluster-allow-reads-when-down",
        "A master that hears no majority of the voters answers no reads, because another one may have replaced it. Replicas then answer clients that said READONLY.",
    ),
    (
        "replica-priority",
        "The member with the freshest log is promoted, whatever its priority above 0 is. Redis: the lowest priority goes first.",
    ),
    (
        "cluster-allow-replica-migration",
        "A replica goes to a master of slots that has had none for ten seconds, if its own master keeps `cluster-migration-barrier` others that are in sync.",
    ),
    (
        "cluster-rebalance-masters",
        "holdfast's own. Once all is well and in sync for three node timeouts, masters are handed back until no machine (`cluster-zone`) has two more than another could take over; the metadata leader's setting counts.",
    ),
    ("cluster-rebalance-slots-delay", OWN),
    (
        "cluster-rebalance-slots",
        "holdfast's own. When a master has more than 10 % above the mean number of slots, it gives some to the master with the fewest, once all has been well and no other slots have moved for `cluster-rebalance-slots-delay`. Masters without slots get none, and neither does a shard with fewer copies than the slots have now. The metadata leader's setting counts: [cluster-nodes.md](../operations/cluster-nodes.md#move-slots-by-hand).",
    ),
    (
        "unclean-failover",
        "holdfast's own. The rule is the shard's and survives its master: as the master was last told. Set it on every node, before it is needed; a shard without a master keeps the rule it had. `no`: only members of the in-sync set are ever promoted. `yes`: when all of the set have failed or lost their data, the freshest replica left is (within `cluster-replica-validity-factor`); what it lacks is lost.",
    ),
    (
        "min-replicas-to-write",
        "With `write-ack in-sync` in a cluster only members of the in-sync set count, and no write is acknowledged that fewer of them have. INFO's min_slaves_good_slaves is how many there are.",
    ),
    (
        "write-ack",
        "holdfast's own. `in-sync`: two machines, or the disk of a master that is alone; a shard without replicas waits for its own log only. A lone node has no replica, so CONFIG GET says `local` there. When it is set to `local`, writes that wait then are still acknowledged as `in-sync`. A master's own counts for its shard, also when another member of the shard is to be promoted.",
    ),
    (
        "shutdown-timeout",
        "How long a stopping master waits for a replica to take over; Redis: for its replicas to catch up.",
    ),
    (
        "at-least-once-keys",
        "holdfast's own. It holds for all nodes: see [job queues](../applications/job-queues.md).",
    ),
    ("at-least-once-confirm-time", "holdfast's own. It holds for all nodes. A replica set adds 750 ms."),
    ("tracking-table-max-keys", "A key counts once more for each KB of its name."),
    (
        "latency-tracking",
        "Times are collected in any case, for LATENCY HISTOGRAM, in powers of two: a percentile is up to twice what it was.",
    ),
    ("script-rollback-threshold", "holdfast's own. A higher `busy-reply-threshold` counts instead."),
    ("script-time-max", "holdfast's own. It never lowers the two thresholds."),
    (
        "replica-lag-max",
        "holdfast's own. A shard's only replica is dropped only if it makes no progress for this long, and [is at fault](guarantees.md#when-a-write-is-on-one-machine-only).",
    ),
    (
        "slow-replica-wait",
        "holdfast's own. A replica also gets two of its round trips, and the time that the other one took.",
    ),
    (
        "last-replica-wait",
        "holdfast's own. A replica in sync gets `replica-lag-max` if that is longer. All replicas must [be at fault](guarantees.md#when-a-write-is-on-one-machine-only), unless the value is 0.",
    ),
];

const HEAD: &str = "\
# Configuration

<!-- Written by server/src/config/reference.rs from the table of directives; change the table, not this file. -->

`holdfast server [FILE] [--NAME VALUE …]`: the file has redis.conf's syntax (`#` comments, quotes, `include`), `-` reads it from standard
input, and an option wins over the file. An unknown or malformed directive is refused with its file and line, and the directive
that was probably meant. Sizes: `1k` is 1000 bytes, `1kb` is 1024, and so on with `m` and `g`. [configs/holdfast.conf](../../configs/holdfast.conf)
is a commented file to start from.

*Run time* says whether `CONFIG SET` may change the directive; *protected* ones only as `enable-protected-configs` allows.
`CONFIG REWRITE` puts what was changed into the file. `CONFIG GET` knows all of them, older names included. Both leave out `cluster-secret`,
`cluster-secret-previous` and `requirepass-previous`.
";

const IGNORED: &str = "
## Accepted without effect

Redis knows these and holdfast does not need them. Each that is given costs one line in the log at the start; `CONFIG GET` and, where
Redis has it, `CONFIG SET` answer as Redis would.

| name | default | why it is not needed |
|---|---|---|
";

const REFUSED: &str = "
## Refused

holdfast cannot do what these ask for, and ignoring them would mislead the operator. Only their defaults are accepted.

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
