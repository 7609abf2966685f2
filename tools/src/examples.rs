//! The examples at the end of each help text.

use clap::Command;

/// For each command, by the words that name it: command lines without the name of the program.
const EXAMPLES: &[(&str, &[&str])] = &[
    ("", &["up --replica-set --detach", "cli --port 7009 set greeting hello", "status"]),
    ("up", &["up --replica-set", "up --masters 4 --detach -- --maxmemory 1gb"]),
    ("down", &["down --dir data"]),
    ("cli", &["cli --node 10.0.0.1:6379 set greeting hello", "cli --node rediss://app@db.example.com:6379"]),
    (
        "proxy",
        &[
            "proxy --member db1:17000 --member db2:17000 --secret-file secret",
            "proxy --member db1:17000,db2:17000 --unixsocket /run/redis.sock",
        ],
    ),
    ("status", &["status --node 10.0.0.1:7000", "status --wide --watch"]),
    ("config", &["config show --node 10.0.0.1:7000", "config set maxmemory 6gb"]),
    ("config show", &["config show --node 10.0.0.1:7000", "config show 'maxmemory*'"]),
    ("config set", &["config set maxmemory 6gb --node 10.0.0.1:7000"]),
    ("config unset", &["config unset maxmemory --node 10.0.0.1:7000"]),
    (
        "import",
        &[
            "import --follow --from redis://old:6379 --to 10.0.0.1:7000",
            "import --switch --to 10.0.0.1:7000",
            "import --from dump.rdb --to 10.0.0.1:7000",
        ],
    ),
    ("standby", &["standby follow --from east1:7000 --to west1:7000", "standby status --to west1:7000"]),
    ("standby follow", &["standby follow --from east1:7000,east2:7000 --to west1:7000"]),
    ("standby copy-again", &["standby copy-again --from east1:7000 --to west1:7000"]),
    ("standby status", &["standby status --to west1:7000"]),
    ("standby switch", &["standby switch --to west1:7000 --max-pause 5s"]),
    ("standby promote", &["standby promote --to west1:7000 --dry-run"]),
    ("standby end", &["standby end --to west1:7000"]),
    (
        "restore",
        &[
            "restore --until -10m --pattern 'cart:*' --into 10.0.0.1:7000",
            "restore --verify --archive s3://bucket/holdfast",
        ],
    ),
    ("undo", &["wal diff --since -1h", "undo flush PLACE --dry-run"]),
    ("backup", &["backup file:///var/backups/holdfast --node 10.0.0.1:7000"]),
    ("restore-point", &["restore-point before-release-42 --keep 30"]),
    ("archive", &["archive repair --node 10.0.0.1:7000"]),
    ("archive repair", &["archive repair --node 10.0.0.1:7000"]),
    ("feed", &["feed --since -10m --resume feed.position"]),
    ("wal", &["wal diff --since -1h", "wal verify /var/lib/holdfast/7000"]),
    ("wal diff", &["wal diff --since -1h --node 10.0.0.1:7000"]),
    ("wal history", &["wal history cart:42 --node 10.0.0.1:7000", "wal history cart:42 /var/lib/holdfast"]),
    ("wal ls", &["wal ls /var/lib/holdfast/7000", "wal ls s3://bucket/holdfast"]),
    ("wal dump", &["wal dump /var/lib/holdfast/7000 --key cart:42 --since -10m"]),
    ("wal verify", &["wal verify /var/lib/holdfast/7000"]),
    ("wal stat", &["wal stat /var/lib/holdfast/7000"]),
    (
        "cluster",
        &["cluster create 10.0.0.1:7000 10.0.0.2:7000 10.0.0.3:7000", "cluster add db4:7000 --node db1:7000"],
    ),
    ("cluster create", &["cluster create 10.0.0.1:7000 10.0.0.2:7000 10.0.0.3:7000"]),
    ("cluster rebalance", &["cluster rebalance --dry-run --node 10.0.0.1:7000"]),
    (
        "cluster add",
        &[
            "cluster add db4:7000 --node db1:7000",
            "cluster add db5:7000 --replica-of db4:7000 --node db1:7000",
        ],
    ),
    ("cluster remove", &["cluster remove 10.0.0.4:7000 --node 10.0.0.1:7000"]),
    ("cluster shrink", &["cluster shrink 10.0.0.1:7000 10.0.0.2:7000 10.0.0.3:7000"]),
    (
        "cluster drain",
        &[
            "cluster drain 10.0.0.4:7000 --node 10.0.0.1:7000",
            "cluster drain --undo db4:7000 --node db1:7000",
        ],
    ),
    ("cluster check-restart", &["cluster check-restart db1:7000 db2:7000 db3:7000"]),
    ("upgrade", &["upgrade finish --node 10.0.0.1:7000"]),
    ("upgrade finish", &["upgrade finish --node 10.0.0.1:7000"]),
    ("cluster unfence", &["cluster unfence --node 10.0.0.2:7000"]),
    ("cluster accept-loss", &["cluster accept-loss 10.0.0.3:7000"]),
    (
        "cluster recover",
        &[
            "cluster recover /var/lib/holdfast/7000",
            "cluster recover /var/lib/holdfast/7000 --lost db2:7000,db3:7000",
        ],
    ),
    (
        "salvage",
        &["salvage /var/lib/holdfast/7000", "salvage /var/lib/holdfast/7000 --with /mnt/copy-of-db2"],
    ),
];

/// Gives `command`, which `path` names, and all its subcommands their examples.
pub fn add_to(command: Command, path: &str) -> Command {
    let command = command.mut_subcommands(|below| {
        let path = format!("{path} {}", below.get_name());
        add_to(below, path.trim_start())
    });
    let Some((_, lines)) = EXAMPLES.iter().find(|(name, _)| *name == path) else { return command };
    let head = if lines.len() == 1 { "Example:" } else { "Examples:" };
    command.after_help(lines.iter().fold(head.to_owned(), |text, line| text + "\n  holdfast " + line))
}
