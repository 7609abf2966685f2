//! The table of all directives that holdfast, Redis 8 or Valkey 9 knows: what each may hold, its default,
//! whether it can change while the server runs, and whether holdfast needs it.

use holdfast_ids::DATABASE_COUNT_MAX;
use holdfast_storage::types::stream::Retention;

use super::setting_types::{
    AllowedFrom, AppendFsync, CertificateUser, EndpointType, LogFormat, LogLevel, MaxmemoryPolicy, RdbFormat,
    TlsAuthClients, WriteAck,
};
use super::settings::Config;
use super::value_kind::ValueKind;

/// What holdfast does with a directive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Status {
    /// It controls holdfast.
    Used,
    /// Redis has it, but holdfast does not need it, for this reason. It is accepted, logged once and has no
    /// effect.
    NotNeeded(&'static str),
    /// Redis has it, but holdfast cannot do what it asks for, for this reason. Only its default is accepted:
    /// with any other value the operator would rely on something that does not happen.
    Unsupported(&'static str),
}

/// Who may see a directive's value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Secrecy {
    /// Every client that may run CONFIG GET, and the log.
    Public,
    /// A password, or the name that goes with one. It gives all permissions, so only users who may run ACL
    /// SETUSER see it and set it.
    Password,
    /// No command shows it, tests it, or writes it to a file.
    Hidden,
}

/// A row of the table: one directive.
#[derive(Debug)]
pub struct Directive {
    /// Its name in lower case.
    pub name: &'static str,
    /// Another name of it, if Redis or Valkey has one.
    pub alias: Option<&'static str>,
    /// What it holds.
    pub kind: ValueKind,
    /// Its default, as CONFIG GET shows it.
    pub default: &'static str,
    /// Whether CONFIG SET may change it.
    pub changes_at_run_time: bool,
    /// Who may see it.
    pub secrecy: Secrecy,
    /// The directive says where data are stored, can shorten their retention, or says who can connect.
    /// `enable-protected-configs` says who may change it.
    pub is_protected: bool,
    /// What holdfast does with it.
    pub status: Status,
}

impl Directive {
    const fn fixed(mut self) -> Self {
        self.changes_at_run_time = false;
        self
    }

    const fn secret(mut self) -> Self {
        self.secrecy = Secrecy::Password;
        self
    }

    const fn hidden(mut self) -> Self {
        self.secrecy = Secrecy::Hidden;
        self.fixed()
    }

    const fn protected(mut self) -> Self {
        self.is_protected = true;
        self
    }

    const fn alias(mut self, alias: &'static str) -> Self {
        self.alias = Some(alias);
        self
    }

    const fn not_needed(mut self, why: &'static str) -> Self {
        self.status = Status::NotNeeded(why);
        self
    }

    const fn unsupported(mut self, why: &'static str) -> Self {
        self.status = Status::Unsupported(why);
        self.changes_at_run_time = false;
        self
    }

    /// Whether one value can be stored for all nodes. Addresses, files, secrets and a node's part in
    /// elections are its own. So are protected directives, which each machine guards by itself.
    pub fn can_be_stored(&self) -> bool {
        const OWN: [&str; 6] =
            ["bind", "tls-", "cluster-announce", "cluster-seeds", "replica-priority", "cluster-replica-no-"];
        self.changes_at_run_time
            && (self.status, self.secrecy, self.is_protected) == (Status::Used, Secrecy::Public, false)
            && !OWN.iter().any(|start| self.name.starts_with(start))
    }

    /// Whether this is the directive's name or older name, in upper or lower case.
    pub fn has_name(&self, name: &str) -> bool {
        self.name.eq_ignore_ascii_case(name)
            || self.alias.is_some_and(|alias| alias.eq_ignore_ascii_case(name))
    }
}

/// The position in [`DIRECTIVES`] of the directive with this name, in upper or lower case.
pub fn find(name: &str) -> Option<usize> {
    DIRECTIVES.iter().position(|directive| directive.has_name(name))
}

/// The main name of the directive that has this name or alias.
pub fn main_name(name: &str) -> Option<&'static str> {
    find(name).map(|index| DIRECTIVES[index].name)
}

/// Whether the directive of this name holds a password. Also true for an unknown name that could be a
/// misspelling of such a directive, or a tool's password option.
pub fn is_secret(name: &str) -> bool {
    match find(name) {
        Some(index) => DIRECTIVES[index].secrecy != Secrecy::Public,
        None => {
            let name = name.to_ascii_lowercase();
            is_user(&name) || ["pas", "secr", "auth", "requ"].iter().any(|part| name.contains(part))
        }
    }
}

/// Whether this could be a URL with a password: before its host, or among its options.
pub fn has_credentials(word: &str) -> bool {
    let has_user = word.rsplit_once('@').is_some_and(|(user, _)| user.contains(':'));
    has_user || word.split_once("://").is_some_and(|(_, rest)| rest.contains(['?', '=']))
}

/// Whether a line that begins with `name` defines a user. Like `include`, such a line is not a directive in
/// the table.
pub fn is_user(name: &str) -> bool {
    name.eq_ignore_ascii_case("user")
}

impl Default for Config {
    fn default() -> Self {
        Self::read(|name| find(name).map_or("", |index| DIRECTIVES[index].default))
    }
}

const fn row(name: &'static str, kind: ValueKind, default: &'static str) -> Directive {
    Directive {
        name,
        alias: None,
        kind,
        default,
        changes_at_run_time: true,
        secrecy: Secrecy::Public,
        is_protected: false,
        status: Status::Used,
    }
}

const fn flag(name: &'static str, default: &'static str) -> Directive {
    row(name, ValueKind::Bool, default)
}

const fn integer(name: &'static str, min: i64, max: i64, default: &'static str) -> Directive {
    row(name, ValueKind::Integer { min, max }, default)
}

const fn count(name: &'static str, default: &'static str) -> Directive {
    integer(name, 0, i32::MAX as i64, default)
}

const fn memory(name: &'static str, default: &'static str) -> Directive {
    row(name, ValueKind::Memory { min: 0, max: u64::MAX }, default)
}

const fn text(name: &'static str, default: &'static str) -> Directive {
    row(name, ValueKind::Text, default)
}

const LOG_INSTEAD: &str = "the write-ahead log and checkpoints take the place of RDB and AOF files";
const OWN_LAYOUT: &str = "holdfast chooses its memory layouts itself";
const NO_LAZY: &str = "huge collections are always freed by a thread of their own, all else at once";
const STREAMED: &str = "the shard's log is streamed: no backlog, no RDB transfer";
const CLUSTER_SECRET: &str = "nodes authenticate with cluster-secret";
const ONE_CERTIFICATE: &str = "a node shows tls-cert-file to other nodes, also when it dials them";
const CIPHERS: &str = "holdfast offers only safe ciphers";
const NO_RESUMPTION: &str = "no session is resumed, so every connection's certificate is checked";
const EVICTION: &str = "eviction samples five keys and needs no tuning";
const MODULES: &str = "no module can be loaded; JSON and search are built in";
const SYSTEMD: &str = "systemd places and restarts the process; it is notified when NOTIFY_SOCKET is set";
const THREADS: &str = "systemd (CPUAffinity=) or taskset places the process";
const TCP: &str = "clients connect by TCP";
const ONE_ADDRESS: &str =
    "clients and nodes are told the same address: cluster-announce-ip, -port and -hostname";
const ACCEPTS: &str = "connections are accepted as they come";
const ARRAYS: &str = "there are no arrays";
const OWN_MIGRATION: &str = "slots move in holdfast's own way, which needs no tuning";
const PREFETCH: &str = "the keys of up to 16 requests are prefetched";
const SLOWLOG_ENTRY: &str = "an entry has at most 32 arguments of 128 bytes";

/// Values of Valkey or Redis that holdfast lacks: the directive, the value, and what is used instead.
const STAND_INS: [[&str; 3]; 4] = [
    ["log-format", "legacy", "text"],
    ["log-format", "logfmt", "text"],
    ["maxmemory-policy", "allkeys-lrm", "allkeys-lru"],
    ["maxmemory-policy", "volatile-lrm", "volatile-lru"],
];

/// The substitute for the value in `line`, if holdfast does not support that value.
pub fn stand_in(line: &[String]) -> Option<&'static str> {
    let [name, value] = line else { return None };
    let fits = |row: &&[&str; 3]| name.eq_ignore_ascii_case(row[0]) && value.eq_ignore_ascii_case(row[1]);
    STAND_INS.iter().find(fits).map(|row| row[2])
}

/// Every directive, in the order of a configuration file.
pub static DIRECTIVES: &[Directive] = &[
    // Network.
    row("bind", ValueKind::Words, "* -::*").protected(),
    flag("protected-mode", "yes"),
    integer("port", 0, 65535, "6379").protected(),
    count("tcp-backlog", "511").fixed(),
    count("timeout", "0"),
    count("login-timeout", "30"),
    count("tcp-keepalive", "300"),
    integer("maxclients", 1, u32::MAX as i64, "10000"),
    row("proto-max-bulk-len", ValueKind::Memory { min: 1 << 20, max: i64::MAX as u64 }, "536870912"),
    row("client-query-buffer-limit", ValueKind::Memory { min: 1 << 20, max: i64::MAX as u64 }, "1073741824"),
    row(
        "client-output-buffer-limit",
        ValueKind::OutputLimits,
        "normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60",
    ),
    row("maxmemory-clients", ValueKind::MemoryOrPercent, "0"),
    text("unixsocket", "").unsupported(TCP),
    text("unixsocketperm", "0").unsupported(TCP),
    text("unixsocketgroup", "").unsupported(TCP),
    count("rdma-port", "0").unsupported(TCP),
    row("rdma-bind", ValueKind::Words, "").fixed().not_needed(TCP),
    memory("rdma-rx-size", "1048576").not_needed(TCP),
    integer("rdma-completion-vector", -1, 1024, "-1").not_needed(TCP),
    flag("mptcp", "no").fixed().not_needed("connections use plain TCP"),
    flag("repl-mptcp", "no").fixed().not_needed("connections use plain TCP"),
    count("max-new-connections-per-cycle", "10").not_needed(ACCEPTS),
    count("max-new-tls-connections-per-cycle", "1").not_needed(ACCEPTS),
    row("bind-source-addr", ValueKind::IpAddress, ""),
    integer("socket-mark-id", 0, u32::MAX as i64, "0").unsupported("connections are not marked"),
    row("tls-port", ValueKind::PortOrDistance, "0").protected(),
    flag("tls-cluster", "no").protected(),
    flag("tls-replication", "no").protected(),
    text("tls-cert-file", ""),
    text("tls-key-file", ""),
    text("tls-key-file-pass", "")
        .secret()
        .unsupported("the key file must have no passphrase; only the node may read it"),
    text("tls-client-cert-file", "").unsupported(ONE_CERTIFICATE),
    text("tls-client-key-file", "").unsupported(ONE_CERTIFICATE),
    text("tls-client-key-file-pass", "").secret().unsupported(ONE_CERTIFICATE),
    text("tls-dh-params-file", "").fixed().not_needed("keys are agreed on over elliptic curves"),
    text("tls-ca-cert-file", "").protected(),
    text("tls-ca-cert-dir", "").protected(),
    row("tls-auth-clients", ValueKind::OneOf(TlsAuthClients::NAMES), "yes").protected(),
    row("tls-auth-clients-user", ValueKind::OneOf(CertificateUser::NAMES), "off").protected(),
    count("tls-auto-reload-interval", "0")
        .not_needed("TLS files are read again within half a minute after they change"),
    row("tls-protocols", ValueKind::Words, ""),
    text("tls-ciphers", "").unsupported(CIPHERS),
    text("tls-ciphersuites", "").unsupported(CIPHERS),
    flag("tls-prefer-server-ciphers", "no").unsupported(CIPHERS),
    flag("tls-session-caching", "yes").not_needed(NO_RESUMPTION),
    count("tls-session-cache-size", "20480").not_needed(NO_RESUMPTION),
    count("tls-session-cache-timeout", "300").not_needed(NO_RESUMPTION),
    // The process.
    flag("daemonize", "no")
        .fixed()
        .not_needed("holdfast stays in the foreground, under systemd or `holdfast up --detach`"),
    row("supervised", ValueKind::OneOf(&["upstart", "systemd", "auto", "no"]), "no")
        .fixed()
        .not_needed(SYSTEMD),
    text("pidfile", "").fixed(),
    row("loglevel", ValueKind::OneOf(LogLevel::NAMES), "notice"),
    text("logfile", "").fixed(),
    row("log-format", ValueKind::OneOf(LogFormat::NAMES), "text"),
    row("log-timestamp-format", ValueKind::OneOf(&["legacy", "iso8601", "milliseconds"]), "legacy")
        .not_needed("the log has one format of times"),
    flag("hide-user-data-from-log", "no")
        .not_needed("the log has no keys and no values, unless a script writes them with redis.log"),
    flag("syslog-enabled", "no")
        .unsupported("log to standard output, which systemd's journal takes, or to a logfile"),
    text("syslog-ident", "redis").fixed().not_needed("there is no syslog output"),
    text("syslog-facility", "local0").fixed().not_needed("there is no syslog output"),
    flag("crash-log-enabled", "yes").not_needed("a panic is always logged"),
    flag("crash-memcheck-enabled", "yes").not_needed("a panic is always logged"),
    flag("always-show-logo", "no").fixed().not_needed("there is no logo"),
    flag("set-proc-title", "yes").fixed().not_needed("the command line says what runs"),
    text("proc-title-template", "{title} {listen-addr} {server-mode}")
        .not_needed("the command line says what runs"),
    text("locale-collate", "").not_needed("texts are ordered by their bytes"),
    row("announced-version", ValueKind::Version, crate::REDIS_VERSION).fixed(),
    flag("extended-redis-compatibility", "no").not_needed("holdfast always answers as Redis does"),
    text("availability-zone", "").not_needed("clients are not told a zone; cluster-zone spreads the voters"),
    flag("import-mode", "no").unsupported("a master always expires and evicts keys"),
    integer("databases", 1, DATABASE_COUNT_MAX as i64, "16").fixed(),
    integer("cluster-databases", 1, DATABASE_COUNT_MAX as i64, "1").fixed(),
    integer("io-threads", 0, 512, "0").fixed(),
    flag("io-uring", "yes").fixed(),
    flag("io-threads-do-reads", "no").fixed().not_needed("every worker reads, runs and writes"),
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
    flag("disable-thp", "yes").fixed().not_needed("holdfast never forks; it uses huge pages from 256 MB on"),
    text("ignore-warnings", "").not_needed("there are no start-up warnings to ignore"),
    integer("hz", 0, i32::MAX as i64, "10"),
    flag("dynamic-hz", "yes").not_needed("background work adapts itself"),
    count("shutdown-timeout", "10"),
    row("shutdown-on-sigint", ValueKind::Words, "default")
        .not_needed("SIGINT and SIGTERM hand over, take a checkpoint and stop"),
    row("shutdown-on-sigterm", ValueKind::Words, "default")
        .not_needed("SIGINT and SIGTERM hand over, take a checkpoint and stop"),
    // Access control.
    text("requirepass", "").secret(),
    text("requirepass-previous", "").hidden(),
    text("masterauth", "").alias("primaryauth").secret(),
    text("masteruser", "").alias("primaryuser").secret().not_needed(CLUSTER_SECRET),
    text("aclfile", "").fixed(),
    flag("users-from-file", "no").fixed(),
    integer("acllog-max-len", 0, i64::MAX, "128"),
    row("acl-pubsub-default", ValueKind::OneOf(&["allchannels", "resetchannels"]), "resetchannels"),
    row("rename-command", ValueKind::Words, "").unsupported("commands keep their names"),
    row("enable-debug-command", ValueKind::OneOf(AllowedFrom::NAMES), "no").fixed(),
    row("enable-protected-configs", ValueKind::OneOf(AllowedFrom::NAMES), "local").fixed(),
    row("enable-module-command", ValueKind::OneOf(&["no", "yes", "local"]), "no").fixed().not_needed(MODULES),
    row("loadmodule", ValueKind::Words, "").unsupported(MODULES),
    flag("vset-force-single-threaded-execution", "no").not_needed("there are no vector sets"),
    // Data on disk.
    text("dir", ".").fixed(),
    row("appendfsync", ValueKind::OneOf(AppendFsync::NAMES), "everysec"),
    row("wal-segment-size", ValueKind::Memory { min: 1 << 20, max: 4 << 30 }, "67108864"),
    memory("wal-retain-size", "1073741824").protected(),
    row("checkpoint-log-size", ValueKind::Memory { min: 1 << 20, max: u64::MAX }, "268435456"),
    memory("scrub-rate", "10485760"),
    row("archive", ValueKind::ArchiveUrl, "").protected(),
    row("archive-delay", ValueKind::Integer { min: 1, max: 3600 }, "10").protected(),
    row("archive-keep", ValueKind::Integer { min: 0, max: 36_500 }, "14").protected(),
    row("archive-backlog", ValueKind::MemoryOrPercent, "25%").protected(),
    text("archive-key-file", "").protected(),
    row("standby-backlog", ValueKind::MemoryOrPercent, "25%"),
    flag("appendonly", "no").not_needed("everything is logged, always"),
    text("appendfilename", "appendonly.aof").fixed().not_needed(LOG_INSTEAD),
    text("appenddirname", "appendonlydir").fixed().not_needed(LOG_INSTEAD),
    flag("no-appendfsync-on-rewrite", "no").not_needed(LOG_INSTEAD),
    count("auto-aof-rewrite-percentage", "100").not_needed(LOG_INSTEAD),
    memory("auto-aof-rewrite-min-size", "67108864").not_needed(LOG_INSTEAD),
    flag("aof-load-truncated", "yes").not_needed(LOG_INSTEAD),
    memory("aof-load-corrupt-tail-max-size", "0").not_needed(LOG_INSTEAD),
    flag("aof-use-rdb-preamble", "yes").not_needed(LOG_INSTEAD),
    flag("aof-timestamp-enabled", "no").not_needed(LOG_INSTEAD),
    flag("aof-disable-auto-gc", "no").not_needed(LOG_INSTEAD),
    flag("aof-rewrite-incremental-fsync", "yes").not_needed(LOG_INSTEAD),
    row("save", ValueKind::SavePoints, "3600 1 300 100 60 10000")
        .not_needed("a checkpoint is taken when the log has grown by checkpoint-log-size"),
    text("dbfilename", "dump.rdb").fixed().not_needed(LOG_INSTEAD),
    flag("stop-writes-on-bgsave-error", "yes").not_needed("writes stop when they cannot be logged"),
    row("at-least-once-keys", ValueKind::Words, ""),
    count("at-least-once-confirm-time", "250"),
    row("rdb-format", ValueKind::OneOf(RdbFormat::NAMES), "redis"),
    flag("rdbcompression", "yes").not_needed(LOG_INSTEAD),
    flag("rdbchecksum", "yes").fixed().not_needed(LOG_INSTEAD),
    row("rdb-version-check", ValueKind::OneOf(&["strict", "relaxed"]), "strict").not_needed(LOG_INSTEAD),
    flag("rdb-del-sync-files", "no").not_needed(LOG_INSTEAD),
    flag("rdb-save-incremental-fsync", "yes").not_needed(LOG_INSTEAD),
    row("sanitize-dump-payload", ValueKind::OneOf(&["no", "yes", "clients"]), "no")
        .not_needed("what comes in is always checked"),
    // Memory.
    memory("maxmemory", "0"),
    row("maxmemory-policy", ValueKind::OneOf(MaxmemoryPolicy::NAMES), "noeviction"),
    integer("maxmemory-samples", 1, i32::MAX as i64, "5").not_needed(EVICTION),
    integer("maxmemory-eviction-tenacity", 0, 100, "10").not_needed(EVICTION),
    count("lfu-log-factor", "10"),
    count("lfu-decay-time", "1"),
    integer("active-expire-effort", 1, 10, "1").not_needed("expiry adapts itself"),
    flag("lazyfree-lazy-eviction", "no").not_needed(NO_LAZY),
    flag("lazyfree-lazy-expire", "no").not_needed(NO_LAZY),
    flag("lazyfree-lazy-server-del", "no").not_needed(NO_LAZY),
    flag("lazyfree-lazy-user-del", "no").not_needed(NO_LAZY),
    flag("lazyfree-lazy-user-flush", "no").not_needed(NO_LAZY),
    integer("hash-max-listpack-entries", 0, i64::MAX, "512").alias("hash-max-ziplist-entries"),
    row("hash-max-listpack-value", ValueKind::Memory { min: 0, max: i64::MAX as u64 }, "64")
        .alias("hash-max-ziplist-value"),
    integer("list-max-listpack-size", i32::MIN as i64, i32::MAX as i64, "-2").alias("list-max-ziplist-size"),
    count("list-compress-depth", "0").not_needed(OWN_LAYOUT),
    integer("set-max-intset-entries", 0, i64::MAX, "512"),
    integer("set-max-listpack-entries", 0, i64::MAX, "128"),
    row("set-max-listpack-value", ValueKind::Memory { min: 0, max: i64::MAX as u64 }, "64"),
    integer("zset-max-listpack-entries", 0, i64::MAX, "128").alias("zset-max-ziplist-entries"),
    row("zset-max-listpack-value", ValueKind::Memory { min: 0, max: i64::MAX as u64 }, "64")
        .alias("zset-max-ziplist-value"),
    row("hll-sparse-max-bytes", ValueKind::Memory { min: 0, max: i64::MAX as u64 }, "3000"),
    row("stream-node-max-bytes", ValueKind::Memory { min: 0, max: i64::MAX as u64 }, "4096"),
    integer("stream-node-max-entries", 0, i64::MAX, "100"),
    integer("stream-idmp-duration", 1, Retention::MAX.duration_s as i64, "100"),
    integer("stream-idmp-maxsize", 1, Retention::MAX.names_max as i64, "100"),
    count("array-slice-size", "4096").not_needed(ARRAYS),
    count("array-sparse-kmax", "10").not_needed(ARRAYS),
    count("array-sparse-kmin", "5").not_needed(ARRAYS),
    text("hash-seed", "").fixed().not_needed(OWN_LAYOUT),
    flag("key-memory-histograms", "no").not_needed("INFO has no histograms of keys"),
    flag("activerehashing", "yes").not_needed(OWN_LAYOUT),
    flag("activedefrag", "yes"),
    flag("search-indexes", "yes").fixed(),
    memory("active-defrag-ignore-bytes", "104857600").not_needed(OWN_LAYOUT),
    integer("active-defrag-threshold-lower", 0, 1000, "10").not_needed(OWN_LAYOUT),
    integer("active-defrag-threshold-upper", 0, 1000, "100").not_needed(OWN_LAYOUT),
    integer("active-defrag-cycle-min", 1, 99, "1").not_needed(OWN_LAYOUT),
    integer("active-defrag-cycle-max", 1, 99, "25").not_needed(OWN_LAYOUT),
    count("active-defrag-cycle-us", "500").not_needed(OWN_LAYOUT),
    integer("active-defrag-max-scan-fields", 1, i64::MAX, "1000").not_needed(OWN_LAYOUT),
    flag("jemalloc-bg-thread", "yes").not_needed(OWN_LAYOUT),
    // A replica set.
    row("replica-set", ValueKind::Text, "").fixed(),
    row("service-port", ValueKind::PortOrDistance, "0").fixed(),
    row("sentinel-port", ValueKind::PortOrDistance, "0").fixed(),
    flag("sentinel-auth", "no"),
    flag("witness", "no").fixed(),
    // The cluster.
    flag("cluster-enabled", "no").fixed(),
    integer("cluster-port", 0, 65535, "0").fixed(),
    row("cluster-announce-ip", ValueKind::Host, ""),
    integer("cluster-announce-port", 0, 65535, "0"),
    integer("cluster-announce-bus-port", 0, 65535, "0"),
    integer("cluster-announce-tls-port", 0, 65535, "0"),
    row("cluster-announce-hostname", ValueKind::Host, ""),
    text("cluster-announce-client-ipv4", "").unsupported(ONE_ADDRESS),
    text("cluster-announce-client-ipv6", "").unsupported(ONE_ADDRESS),
    integer("cluster-announce-client-port", 0, 65535, "0").unsupported(ONE_ADDRESS),
    integer("cluster-announce-client-tls-port", 0, 65535, "0").unsupported(ONE_ADDRESS),
    text("cluster-announce-human-nodename", "").not_needed("the log names nodes by id and address"),
    row("cluster-preferred-endpoint-type", ValueKind::OneOf(EndpointType::NAMES), "ip"),
    row("cluster-seeds", ValueKind::Hosts, ""),
    flag("cluster-auto-join", "no"),
    text("cluster-secret", "").hidden(),
    text("cluster-secret-previous", "").hidden(),
    text("cluster-zone", "").fixed(),
    // Voters ping each other four times a second, and a new leader of the metadata group needs up to half a
    // second.
    integer("cluster-node-timeout", 1000, i32::MAX as i64, "4000"),
    integer("cluster-lease-time", 100, 60_000, "900"),
    flag("cluster-require-full-coverage", "yes"),
    flag("cluster-allow-reads-when-down", "no"),
    count("cluster-replica-validity-factor", "10").alias("cluster-slave-validity-factor"),
    flag("cluster-replica-no-failover", "no").alias("cluster-slave-no-failover"),
    count("cluster-migration-barrier", "1"),
    flag("cluster-allow-replica-migration", "yes"),
    flag("cluster-rebalance-masters", "yes"),
    flag("cluster-rebalance-slots", "no"),
    integer("cluster-rebalance-slots-delay", 1, i32::MAX as i64, "600"),
    flag("unclean-failover", "no"),
    text("cluster-config-file", "nodes.conf")
        .fixed()
        .not_needed("the cluster's state lies in the data directory"),
    row("cluster-config-save-behavior", ValueKind::OneOf(&["sync", "best-effort"]), "sync")
        .not_needed("the cluster's state lies in the data directory"),
    integer("cluster-blacklist-ttl", 0, i64::MAX, "60")
        .not_needed("the metadata group forgets a node for all members at once"),
    count("cluster-manual-failover-timeout", "5000").not_needed("CLUSTER FAILOVER gives up after 5 s"),
    integer("cluster-compatibility-sample-ratio", 0, 100, "0").not_needed("commands are not sampled"),
    memory("cluster-slot-migration-handoff-max-lag-bytes", "1048576").not_needed(OWN_MIGRATION),
    integer("cluster-slot-migration-write-pause-timeout", 0, i64::MAX, "10000").not_needed(OWN_MIGRATION),
    count("cluster-slot-migration-log-max-len", "1000").not_needed(OWN_MIGRATION),
    text("slot-migration-max-failover-repl-bytes", "0").not_needed(OWN_MIGRATION),
    memory("cluster-link-sendbuf-limit", "0").not_needed("the bus bounds its buffers itself"),
    flag("cluster-allow-pubsubshard-when-down", "yes")
        .not_needed("requests for shard channels are refused with CLUSTERDOWN while the cluster is down"),
    // Replicas.
    row("write-ack", ValueKind::OneOf(WriteAck::NAMES), "in-sync"),
    count("replica-lag-max", "2000"),
    count("slow-replica-wait", "50"),
    count("last-replica-wait", "10000"),
    count("min-replicas-to-write", "0").alias("min-slaves-to-write"),
    count("min-replicas-max-lag", "10").alias("min-slaves-max-lag"),
    row("replicaof", ValueKind::Words, "").alias("slaveof").unsupported(
        "for copies and failover use a replica set (docs/start/replica-set.md); to follow a Redis or Valkey server, holdfast import --follow",
    ),
    flag("replica-serve-stale-data", "yes")
        .alias("slave-serve-stale-data")
        .not_needed("a replica answers READONLY clients with what it has, committed or not; see cluster-allow-reads-when-down"),
    flag("replica-read-only", "yes").alias("slave-read-only").not_needed("a replica is always read-only"),
    flag("replica-lazy-flush", "no").alias("slave-lazy-flush").not_needed(STREAMED),
    count("replica-priority", "100").alias("slave-priority"),
    text("replica-announce-ip", "")
        .alias("slave-announce-ip")
        .not_needed("cluster-announce-ip is the one announced"),
    integer("replica-announce-port", 0, 65535, "0")
        .alias("slave-announce-port")
        .not_needed("cluster-announce-port is the one announced"),
    flag("replica-announced", "yes").not_needed("every member is announced"),
    flag("replica-ignore-maxmemory", "yes").alias("slave-ignore-maxmemory").not_needed(EVICTION),
    flag("replica-ignore-disk-write-errors", "no").not_needed("a replica that cannot write its log leaves the in-sync set"),
    row("propagation-error-behavior", ValueKind::OneOf(&["ignore", "panic", "panic-on-replicas"]), "ignore")
        .not_needed(STREAMED),
    memory("repl-backlog-size", "1048576").not_needed(STREAMED),
    memory("replica-full-sync-buffer-limit", "0").not_needed(STREAMED),
    flag("dual-channel-replication-enabled", "no").not_needed(STREAMED),
    integer("repl-backlog-ttl", 0, i64::MAX, "3600").not_needed(STREAMED),
    flag("repl-disable-tcp-nodelay", "no").not_needed(STREAMED),
    flag("repl-diskless-sync", "yes").not_needed(STREAMED),
    count("repl-diskless-sync-delay", "5").not_needed(STREAMED),
    count("repl-diskless-sync-max-replicas", "0").not_needed(STREAMED),
    row(
        "repl-diskless-load",
        ValueKind::OneOf(&["disabled", "on-empty-db", "swapdb", "flushdb", "flush-before-load"]),
        "disabled",
    )
    .not_needed(STREAMED),
    integer("repl-ping-replica-period", 1, i32::MAX as i64, "10")
        .alias("repl-ping-slave-period")
        .not_needed(STREAMED),
    integer("repl-timeout", 1, i32::MAX as i64, "60"),
    // Monitoring.
    integer("slowlog-log-slower-than", -1, i64::MAX, "10000").alias("commandlog-execution-slower-than"),
    integer("slowlog-max-len", 0, i64::MAX, "128").alias("commandlog-slow-execution-max-len"),
    row("metrics-port", ValueKind::PortOrDistance, "0").fixed(),
    row("metrics-bind", ValueKind::Words, "127.0.0.1").fixed(),
    row("metrics-hosts", ValueKind::Hosts, "").fixed(),
    integer("commandlog-request-larger-than", -1, i64::MAX, "1048576"),
    integer("commandlog-large-request-max-len", 0, i64::MAX, "128"),
    integer("commandlog-reply-larger-than", -1, i64::MAX, "1048576"),
    integer("commandlog-large-reply-max-len", 0, i64::MAX, "128"),
    flag("cluster-slot-stats-enabled", "no"),
    count("slowlog-entry-max-argc", "32").not_needed(SLOWLOG_ENTRY),
    memory("slowlog-entry-max-string-len", "128").not_needed(SLOWLOG_ENTRY),
    integer("latency-monitor-threshold", 0, i64::MAX, "0"),
    flag("latency-tracking", "yes"),
    row("latency-tracking-info-percentiles", ValueKind::Percentiles, "50 99 99.9"),
    row("notify-keyspace-events", ValueKind::KeyEvents, ""),
    integer("tracking-table-max-keys", 0, i64::MAX, "1000000"),
    integer("busy-reply-threshold", 0, i64::MAX, "5000").alias("lua-time-limit"),
    integer("script-rollback-threshold", 1, i64::MAX, "5000"),
    integer("script-time-max", 0, i64::MAX, "120000"),
    flag("lua-enable-deprecated-api", "no")
        .alias("lua-enable-insecure-api")
        .fixed()
        .not_needed("scripts never have getfenv, setfenv and newproxy"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_default_is_valid_and_in_normal_form() {
        for directive in DIRECTIVES {
            let words = directive.kind.split(directive.default);
            assert_eq!(
                directive.kind.normalize(&words, directive.default).as_deref(),
                Ok(directive.default),
                "{}",
                directive.name
            );
        }
    }

    #[test]
    fn no_directive_that_keeps_strangers_out_is_ignored() {
        let guards = "bind protected-mode requirepass masterauth aclfile acl-pubsub-default rename-command unixsocketperm \
            enable-debug-command enable-protected-configs tls-port tls-cluster tls-replication tls-client-cert-file tls-auth-clients \
            tls-auth-clients-user tls-ca-cert-file tls-ca-cert-dir tls-protocols tls-ciphers tls-ciphersuites maxclients timeout \
            proto-max-bulk-len client-query-buffer-limit client-output-buffer-limit syslog-enabled socket-mark-id";
        for name in guards.split(' ') {
            assert!(!matches!(DIRECTIVES[find(name).unwrap()].status, Status::NotNeeded(_)), "{name}");
        }
    }

    #[test]
    fn no_name_stands_for_two_directives() {
        let mut names: Vec<&str> =
            DIRECTIVES.iter().flat_map(|row| [Some(row.name), row.alias]).flatten().collect();
        let count = names.len();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), count);
    }

    #[test]
    fn names_are_found_in_any_case_and_by_their_older_name() {
        assert_eq!(find("MaxMemory").map(|index| DIRECTIVES[index].name), Some("maxmemory"));
        assert_eq!(
            find("min-slaves-to-write").map(|index| DIRECTIVES[index].name),
            Some("min-replicas-to-write")
        );
        assert_eq!(find("maxmemory "), None);
    }
}
