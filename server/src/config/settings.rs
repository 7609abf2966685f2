//! The typed configuration that the server reads. Each field stands for the directive of the same name.

use std::net::IpAddr;

use holdfast_storage::log::{AckLevel, FsyncPolicy};
use holdfast_storage::types::{last_use, limits};

use super::key_events::KeyEvents;
use super::setting_types::{
    AllowedFrom, AppendFsync, CertificateUser, EndpointType, LogFormat, LogLevel, MaxmemoryPolicy,
    MemoryShare, OutputLimits, RdbFormat, TlsAuthClients, Value, WriteAck,
};

/// The bus's port is this much above the clients' port (Redis Cluster specification, "The Cluster bus").
pub const BUS_PORT_OFFSET: u16 = 10_000;

macro_rules! settings {
    ($($(#[doc = $meaning:literal])+ $field:ident: $kind:ty = $name:literal,)*) => {
        /// The configuration as it is now.
        #[derive(Clone, PartialEq, Debug)]
        pub struct Config {
            $($(#[doc = $meaning])+ pub $field: $kind,)*
        }

        impl Config {
            /// The directives that have a field.
            pub const FIELDS: &[&str] = &[$($name,)*];

            /// The meaning of each field, for docs/reference/configuration.md.
            pub const MEANINGS: &[&str] = &[$(concat!($($meaning),+),)*];

            /// Reads all fields. `value` gives a directive's text, which was checked against the table.
            ///
            /// # Panics
            /// When the table allows a value that a field cannot hold. A test tries the ends of every range.
            pub fn read<'v>(mut value: impl FnMut(&str) -> &'v str) -> Self {
                Self {
                    $($field: {
                        let text = value($name);
                        <$kind as Value>::read(text)
                            .unwrap_or_else(|| panic!("directives.rs has no row for {}, or lets it be {text:?}", $name))
                    },)*
                }
            }
        }
    };
}

settings! {
    /// Addresses to listen on; one that begins with `-` may be missing.
    bind: Vec<String> = "bind",
    /// Without a password, only this machine's clients are served.
    protected_mode: bool = "protected-mode",
    /// The version of Redis that HELLO, INFO and scripts report.
    announced_version: String = "announced-version",
    /// Port for clients; 0 for any free one.
    port: u16 = "port",
    /// Port for clients that speak TLS; 0 for none.
    tls_port: u16 = "tls-port",
    /// Port for metrics, health checks and the page; 0 for none.
    metrics_port: u16 = "metrics-port",
    /// Addresses on which that port listens.
    metrics_bind: Vec<String> = "metrics-bind",
    /// Further host names by which that port may be asked.
    metrics_hosts: Vec<String> = "metrics-hosts",
    /// The node's certificate and its chain, PEM.
    tls_cert_file: String = "tls-cert-file",
    /// The certificate's private key, PEM.
    tls_key_file: String = "tls-key-file",
    /// Authorities of clients' and nodes' certificates, and their revocation lists, PEM.
    tls_ca_cert_file: String = "tls-ca-cert-file",
    /// Directory with more of them.
    tls_ca_cert_dir: String = "tls-ca-cert-dir",
    /// Which clients on `tls-port` must show a certificate.
    tls_auth_clients: TlsAuthClients = "tls-auth-clients",
    /// The name in a client's certificate that logs it in as the user of that name.
    tls_auth_clients_user: CertificateUser = "tls-auth-clients-user",
    /// Versions of TLS; empty for `TLSv1.2 TLSv1.3`.
    tls_protocols: Vec<String> = "tls-protocols",
    /// Whether the cluster sends clients to `tls-port` instead of `port`. With an authority it includes
    /// `tls-replication yes`.
    tls_cluster: bool = "tls-cluster",
    /// Whether other nodes must show a certificate of the authorities, besides the secret.
    tls_replication: bool = "tls-replication",
    /// Most connections that may wait to be accepted.
    tcp_backlog: u64 = "tcp-backlog",
    /// Seconds after which an idle client is disconnected; 0 for never.
    timeout: u64 = "timeout",
    /// Seconds that a client has for its TLS handshake, and to log in where it must; 0 for no limit.
    login_timeout: u64 = "login-timeout",
    /// Seconds of silence after which the peer is probed; 0 for never.
    tcp_keepalive: u64 = "tcp-keepalive",
    /// Most clients at a time.
    maxclients: u64 = "maxclients",
    /// Longest argument, bytes; more than 896 MiB is never accepted.
    proto_max_bulk_len: usize = "proto-max-bulk-len",
    /// Most bytes that a client may send without completing a command.
    client_query_buffer_limit: usize = "client-query-buffer-limit",
    /// Most bytes of replies that a client may leave unread, by class: hard limit, soft limit, seconds over
    /// the soft one; 0 for any.
    client_output_buffer_limit: OutputLimits = "client-output-buffer-limit",
    /// Most memory for the requests and replies of all clients: the largest clients are disconnected; 0 for
    /// no limit.
    maxmemory_clients: MemoryShare = "maxmemory-clients",
    /// This machine's address that connections to other nodes come from; empty: the system chooses it.
    bind_source_addr: Option<IpAddr> = "bind-source-addr",
    /// File for the process id; empty for none.
    pidfile: String = "pidfile",
    /// How much is logged.
    loglevel: LogLevel = "loglevel",
    /// File to log to; empty for standard output.
    logfile: String = "logfile",
    /// What log lines look like.
    log_format: LogFormat = "log-format",
    /// Which messages about keys are sent.
    notify_keyspace_events: KeyEvents = "notify-keyspace-events",
    /// Patterns of the lists whose elements return if their receipt is not confirmed.
    at_least_once_keys: Vec<String> = "at-least-once-keys",
    /// Milliseconds after which a client that has such an element and stays connected has confirmed it; 0 for
    /// never.
    at_least_once_confirm_time: u64 = "at-least-once-confirm-time",
    /// Most keys in the table for CLIENT TRACKING; 0 for any number.
    tracking_table_max_keys: usize = "tracking-table-max-keys",
    /// Databases without a cluster.
    databases: u16 = "databases",
    /// Databases in a cluster.
    cluster_databases: u16 = "cluster-databases",
    /// Workers; 0 for one per core.
    io_threads: usize = "io-threads",
    /// Replies to many clients are sent with one system call.
    io_uring: bool = "io-uring",
    /// Rounds of background work per second.
    hz: u64 = "hz",
    /// The password of the user `default`, unless that has rules of its own; empty for none.
    requirepass: String = "requirepass",
    /// The password that is being replaced; it is valid beside `requirepass`.
    requirepass_previous: String = "requirepass-previous",
    /// A file with a line for each user.
    aclfile: String = "aclfile",
    /// This node goes by the users in its own files, and not by the stored ones.
    users_from_file: bool = "users-from-file",
    /// Most entries of ACL LOG.
    acllog_max_len: usize = "acllog-max-len",
    /// Whether a new user may use all channels, or none.
    acl_pubsub_default: String = "acl-pubsub-default",
    /// Who may use DEBUG.
    enable_debug_command: AllowedFrom = "enable-debug-command",
    /// Who may change the protected directives, which say where data go and how long they are kept.
    enable_protected_configs: AllowedFrom = "enable-protected-configs",
    /// The data directory.
    dir: String = "dir",
    /// When the log is synced.
    appendfsync: AppendFsync = "appendfsync",
    /// Bytes of a log segment.
    wal_segment_size: u64 = "wal-segment-size",
    /// Bytes of log kept for replicas that are behind, and as much again of what was quarantined.
    wal_retain_size: u64 = "wal-retain-size",
    /// Bytes of log after which a checkpoint is taken.
    checkpoint_log_size: u64 = "checkpoint-log-size",
    /// Bytes per second of log and images that are looked through for damage; 0 for none.
    scrub_rate: u64 = "scrub-rate",
    /// The URL of the archive; empty for none.
    archive: String = "archive",
    /// Seconds that the archive may be behind.
    archive_delay: u64 = "archive-delay",
    /// Days back to which the archive can restore; 0: it deletes nothing.
    archive_keep: u64 = "archive-keep",
    /// The most log that is kept for the archive.
    archive_backlog: MemoryShare = "archive-backlog",
    /// The file with the keys that encrypt the archive; empty for none.
    archive_key_file: String = "archive-key-file",
    /// The most log that is kept for a standby.
    standby_backlog: MemoryShare = "standby-backlog",
    /// Fields of a hash that is kept as one piece of memory, at most.
    hash_max_listpack_entries: i64 = "hash-max-listpack-entries",
    /// Longest field or value of such a hash, bytes.
    hash_max_listpack_value: i64 = "hash-max-listpack-value",
    /// Elements of a piece of a list, or -1 to -5 for 4 to 64 KB.
    list_max_listpack_size: i64 = "list-max-listpack-size",
    /// Members of a set of integers that is kept as one piece of memory, at most.
    set_max_intset_entries: i64 = "set-max-intset-entries",
    /// Members of any other set that is kept as one piece of memory, at most.
    set_max_listpack_entries: i64 = "set-max-listpack-entries",
    /// Longest member of such a set, bytes.
    set_max_listpack_value: i64 = "set-max-listpack-value",
    /// Members of a sorted set that is kept as one piece of memory, at most.
    zset_max_listpack_entries: i64 = "zset-max-listpack-entries",
    /// Longest member of such a sorted set, bytes.
    zset_max_listpack_value: i64 = "zset-max-listpack-value",
    /// Bytes of a HyperLogLog with few elements, at most; larger ones take 12 KB.
    hll_sparse_max_bytes: i64 = "hll-sparse-max-bytes",
    /// Bytes of a piece of a stream; 0 for any.
    stream_node_max_bytes: i64 = "stream-node-max-bytes",
    /// Entries of a piece of a stream; 0 for any.
    stream_node_max_entries: i64 = "stream-node-max-entries",
    /// Seconds for which a stream remembers a message of XADD … IDMP. A stream keeps the value of its first
    /// such message, or of XCFGSET.
    stream_idmp_duration: i64 = "stream-idmp-duration",
    /// Most messages of one producer that a stream remembers. A stream keeps this value in the same way.
    stream_idmp_maxsize: i64 = "stream-idmp-maxsize",
    /// Most memory for data, bytes; 0 for no limit.
    maxmemory: u64 = "maxmemory",
    /// Which keys are evicted when `maxmemory` is exceeded.
    maxmemory_policy: MaxmemoryPolicy = "maxmemory-policy",
    /// Whether keys are moved in the background when the process takes much more memory than they do.
    activedefrag: bool = "activedefrag",
    /// Whether this node builds the indexes that FT.CREATE has defined.
    search_indexes: bool = "search-indexes",
    /// With an `lfu` policy: the greater, the more uses it takes until a key counts as used often.
    lfu_log_factor: i64 = "lfu-log-factor",
    /// With an `lfu` policy: minutes without a use after which a key counts as used less often; 0 for never.
    lfu_decay_time: i64 = "lfu-decay-time",
    /// In a cluster without `cluster-secret` and `requirepass`: the password that lets a node join.
    masterauth: String = "masterauth",
    /// Seconds after which a Redis server that follows this node, and takes nothing, is disconnected.
    repl_timeout: u64 = "repl-timeout",
    /// Which servers can read what `redis-cli --rdb` gets, if fields of hashes expire. Otherwise all can.
    rdb_format: RdbFormat = "rdb-format",
    /// Makes this node a member of the replica set with this name, which Sentinel clients ask for.
    replica_set: String = "replica-set",
    /// In a replica set: port for clients that leads to the master, on every member; 0 for none.
    service_port: u16 = "service-port",
    /// In a replica set: port that answers as a Sentinel; 0 for none.
    sentinel_port: u16 = "sentinel-port",
    /// Questions on `sentinel-port` need a user's login.
    sentinel_auth: bool = "sentinel-auth",
    /// This member of a replica set votes and holds no data.
    witness: bool = "witness",
    /// Whether this is a cluster node.
    cluster_enabled: bool = "cluster-enabled",
    /// Port of the bus; 0 for 10000 above `port`.
    cluster_port: u16 = "cluster-port",
    /// Address told to others, or a host name that they look up; empty for the one that they see.
    cluster_announce_ip: String = "cluster-announce-ip",
    /// Port told to others; 0 for `port`.
    cluster_announce_port: u16 = "cluster-announce-port",
    /// TLS port told to others; 0 for `tls-port`.
    cluster_announce_tls_port: u16 = "cluster-announce-tls-port",
    /// Port of the bus told to others; 0 for the real one.
    cluster_announce_bus_port: u16 = "cluster-announce-bus-port",
    /// Host name told to others; empty for none.
    cluster_announce_hostname: String = "cluster-announce-hostname",
    /// How clients are told an address: IP address, host name, or the one they know.
    cluster_preferred_endpoint_type: EndpointType = "cluster-preferred-endpoint-type",
    /// Hosts, each with a client port if it is not this node's own, that are asked where the members are when
    /// they have other addresses.
    cluster_seeds: Vec<String> = "cluster-seeds",
    /// An empty node joins the cluster of `cluster-seeds` by itself.
    cluster_auto_join: bool = "cluster-auto-join",
    /// The secret with which nodes authenticate each other.
    cluster_secret: String = "cluster-secret",
    /// The secret that is being replaced, `none` where there was none; nodes that still have it are let in.
    cluster_secret_previous: String = "cluster-secret-previous",
    /// The machine or rack of this node; empty for its address.
    cluster_zone: String = "cluster-zone",
    /// Milliseconds of silence after which a node is suspected.
    cluster_node_timeout: u64 = "cluster-node-timeout",
    /// Milliseconds for which the voters let a master serve at a time.
    cluster_lease_time: u64 = "cluster-lease-time",
    /// Whether all slots must have an owner and a living master for any to be served.
    cluster_require_full_coverage: bool = "cluster-require-full-coverage",
    /// Whether reads go on while the cluster is down because slots of other masters are not served.
    cluster_allow_reads_when_down: bool = "cluster-allow-reads-when-down",
    /// Node timeouts after which a replica without its master is too old to be promoted; 0 for never.
    /// Only the time before the master failed counts.
    cluster_replica_validity_factor: u64 = "cluster-replica-validity-factor",
    /// Whether this node is promoted only by `CLUSTER FAILOVER`, or when it alone has writes that were
    /// acknowledged. A change is in force when `CLUSTER NODES` shows `nofailover`.
    cluster_replica_no_failover: bool = "cluster-replica-no-failover",
    /// 0: as `cluster-replica-no-failover yes`.
    replica_priority: u64 = "replica-priority",
    /// Replicas that a master keeps when one migrates away.
    cluster_migration_barrier: u64 = "cluster-migration-barrier",
    /// Whether replicas migrate to masters that have none.
    cluster_allow_replica_migration: bool = "cluster-allow-replica-migration",
    /// Whether masters are spread evenly over the machines again after failovers.
    cluster_rebalance_masters: bool = "cluster-rebalance-masters",
    /// Whether slots move by themselves from masters with too many to masters with few.
    cluster_rebalance_slots: bool = "cluster-rebalance-slots",
    /// Seconds for which all must have been well before slots move by themselves.
    cluster_rebalance_slots_delay: u64 = "cluster-rebalance-slots-delay",
    /// Whether a replica that may lack acknowledged writes is promoted when no other is left.
    unclean_failover: bool = "unclean-failover",
    /// What a write must have reached before it is acknowledged.
    write_ack: WriteAck = "write-ack",
    /// Seconds that a stopping master waits for its handover.
    shutdown_timeout: u64 = "shutdown-timeout",
    /// Milliseconds that a replica may be behind before it is dropped from the in-sync set.
    replica_lag_max: u64 = "replica-lag-max",
    /// Milliseconds that writes wait for a replica while another one in sync keeps up.
    slow_replica_wait: u64 = "slow-replica-wait",
    /// Milliseconds that writes wait for a second copy before a master with several replicas goes on alone.
    last_replica_wait: u64 = "last-replica-wait",
    /// Replicas without which writes are refused.
    min_replicas_to_write: usize = "min-replicas-to-write",
    /// Seconds within which these replicas must have been heard.
    min_replicas_max_lag: u64 = "min-replicas-max-lag",
    /// Microseconds from which a command is slow; negative for none.
    slowlog_log_slower_than: i64 = "slowlog-log-slower-than",
    /// Slow commands remembered.
    slowlog_max_len: u64 = "slowlog-max-len",
    /// Bytes from which a request is large (COMMANDLOG); negative for none.
    commandlog_request_larger_than: i64 = "commandlog-request-larger-than",
    /// Large requests remembered.
    commandlog_large_request_max_len: u64 = "commandlog-large-request-max-len",
    /// Bytes from which a reply is large (COMMANDLOG); negative for none.
    commandlog_reply_larger_than: i64 = "commandlog-reply-larger-than",
    /// Commands with large replies remembered.
    commandlog_large_reply_max_len: u64 = "commandlog-large-reply-max-len",
    /// Whether CLUSTER SLOT-STATS shows memory, time and traffic of each slot, besides its number of keys.
    cluster_slot_stats_enabled: bool = "cluster-slot-stats-enabled",
    /// Milliseconds of processor time after which a script that has not written is ended; 0: no script is.
    busy_reply_threshold: u64 = "busy-reply-threshold",
    /// Milliseconds of processor time after which a script that has written is ended and rolled back.
    script_rollback_threshold: u64 = "script-rollback-threshold",
    /// Milliseconds of processor time up to which a script on a master gets more time for the data that it
    /// touches.
    script_time_max: u64 = "script-time-max",
    /// Milliseconds from which an event's latency is remembered; 0 for none.
    latency_monitor_threshold: u64 = "latency-monitor-threshold",
    /// Whether INFO latencystats tells how long commands take.
    latency_tracking: bool = "latency-tracking",
    /// The percentiles that INFO latencystats shows.
    latency_tracking_info_percentiles: Vec<String> = "latency-tracking-info-percentiles",
}

impl Config {
    /// Whether `acl-pubsub-default` gives a new user all channels.
    pub fn new_users_have_all_channels(&self) -> bool {
        self.acl_pubsub_default == "allchannels"
    }

    /// Whether clients are sent to the port for TLS.
    pub fn announces_tls(&self) -> bool {
        self.tls_port != 0 && (self.tls_cluster || self.port == 0)
    }

    /// Whether this node is a member of a replica set.
    pub fn is_replica_set(&self) -> bool {
        !self.replica_set.is_empty()
    }

    /// Whether this node is promoted only by hand.
    pub fn is_never_promoted(&self) -> bool {
        self.cluster_replica_no_failover || self.replica_priority == 0
    }

    /// `port`, or `tls-port` if that is the only one. The bus's port is derived from it.
    pub fn any_port(&self) -> u16 {
        if self.port == 0 { self.tls_port } else { self.port }
    }

    /// The member's own port that speaks as `service-port` and `sentinel-port` do: with TLS or without.
    pub fn port_beside_service(&self) -> u16 {
        if self.tls_port == 0 { self.port } else { self.tls_port }
    }

    /// Whether clients connect to the same addresses and ports with both configurations.
    pub fn has_same_ports(&self, other: &Self) -> bool {
        (&self.bind, self.port, self.tls_port) == (&other.bind, other.port, other.tls_port)
    }

    /// The port of the bus.
    ///
    /// # Errors
    /// When the client port plus `BUS_PORT_OFFSET` exceeds 65535.
    pub fn bus_port(&self) -> Result<u16, String> {
        match self.cluster_port {
            0 => self.any_port().checked_add(BUS_PORT_OFFSET).ok_or_else(|| {
                format!(
                    "port {} leaves no room for the cluster bus {BUS_PORT_OFFSET} above it: set cluster-port, or a port up to {}",
                    self.any_port(),
                    u16::MAX - BUS_PORT_OFFSET
                )
            }),
            port => Ok(port),
        }
    }

    /// The position of the log that a reply waits for when no other node must have the write.
    pub fn local_ack_level(&self) -> AckLevel {
        match self.appendfsync {
            AppendFsync::Always => AckLevel::Durable,
            AppendFsync::EverySec | AppendFsync::No => AckLevel::Written,
        }
    }

    /// When the log is synced.
    pub fn fsync_policy(&self) -> FsyncPolicy {
        match self.appendfsync {
            AppendFsync::Always => FsyncPolicy::Always,
            AppendFsync::EverySec => FsyncPolicy::EverySecond,
            AppendFsync::No => FsyncPolicy::No,
        }
    }
}

impl Config {
    /// Sets the size limits of the collections' compact encodings, and whether key accesses are counted for
    /// LFU. These settings are global in the process.
    pub fn apply_global_limits(&self) {
        let all = [
            (&limits::MAXMEMORY, i64::try_from(self.maxmemory).unwrap_or(i64::MAX)),
            (&limits::HASH_MAX_LISTPACK_ENTRIES, self.hash_max_listpack_entries),
            (&limits::HASH_MAX_LISTPACK_VALUE, self.hash_max_listpack_value),
            (&limits::LIST_MAX_LISTPACK_SIZE, self.list_max_listpack_size),
            (&limits::SET_MAX_INTSET_ENTRIES, self.set_max_intset_entries),
            (&limits::SET_MAX_LISTPACK_ENTRIES, self.set_max_listpack_entries),
            (&limits::SET_MAX_LISTPACK_VALUE, self.set_max_listpack_value),
            (&limits::ZSET_MAX_LISTPACK_ENTRIES, self.zset_max_listpack_entries),
            (&limits::ZSET_MAX_LISTPACK_VALUE, self.zset_max_listpack_value),
            (&limits::HLL_SPARSE_MAX_BYTES, self.hll_sparse_max_bytes),
            (&limits::STREAM_NODE_MAX_BYTES, self.stream_node_max_bytes),
            (&limits::STREAM_NODE_MAX_ENTRIES, self.stream_node_max_entries),
            (&limits::STREAM_IDMP_DURATION, self.stream_idmp_duration),
            (&limits::STREAM_IDMP_MAXSIZE, self.stream_idmp_maxsize),
            (&last_use::LFU_LOG_FACTOR, self.lfu_log_factor),
            (&last_use::LFU_DECAY_TIME, self.lfu_decay_time),
        ];
        all.into_iter().for_each(|(limit, value)| limit.set(value));
        last_use::count_uses(self.maxmemory_policy.is_lfu());
    }
}

#[cfg(test)]
mod tests {
    use super::super::directives::{DIRECTIVES, Status, find};
    use super::super::value_kind::ValueKind;
    use super::*;

    #[test]
    fn a_directive_has_a_field_if_and_only_if_it_is_used() {
        for directive in DIRECTIVES {
            let has_field = Config::FIELDS.contains(&directive.name);
            assert_eq!(
                has_field,
                directive.status == Status::Used,
                "{}: either it has a field in `settings!`, or its row in directives.rs says `not_needed` or `unsupported`",
                directive.name
            );
        }
        assert!(Config::FIELDS.iter().all(|name| find(name).is_some()));
    }

    #[test]
    fn replies_wait_for_the_disk_only_when_it_is_always_synced() {
        let config = |appendfsync| Config { appendfsync, ..Config::default() };
        assert_eq!(config(AppendFsync::Always).local_ack_level(), AckLevel::Durable);
        assert_eq!(config(AppendFsync::EverySec).local_ack_level(), AckLevel::Written);
    }

    #[test]
    fn a_field_holds_whatever_the_table_allows() {
        let extremes = |kind: ValueKind| match kind {
            ValueKind::Integer { min, max } => vec![min.to_string(), max.to_string()],
            ValueKind::Memory { min, max } => vec![min.to_string(), max.to_string()],
            ValueKind::OneOf(names) => names.iter().map(|&name| name.to_owned()).collect(),
            _ => vec![],
        };
        for directive in DIRECTIVES.iter().filter(|row| row.status == Status::Used) {
            for extreme in extremes(directive.kind) {
                Config::read(|name| {
                    if name == directive.name {
                        &extreme
                    } else {
                        find(name).map_or("", |index| DIRECTIVES[index].default)
                    }
                });
            }
        }
    }
}
