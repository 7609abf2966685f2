//! The directives for replica sets, the cluster and replication.

use super::declaration::{count, directives, flag, integer, memory, row, text};
use crate::config::setting_types::{EndpointType, WriteAck};
use crate::config::value_kind::ValueKind;

const STREAMED: &str =
    "replicas are served from the shard's log, so there is no replication backlog and no RDB transfer";
const ONE_ADDRESS: &str = "clients and nodes use the same announced address, which is set with cluster-announce-ip, -port and -hostname";
const OWN_GOSSIP: &str = "holdfast has its own gossip, which needs no tuning";
const OWN_MIGRATION: &str = "holdfast has its own slot migration, which needs no tuning";

directives! {
    // A replica set.

    /// Makes this node a member of the replica set with this name, which Sentinel clients ask for.
    replica_set: String = row("replica-set", ValueKind::Text, "").fixed()
        .note("Only in holdfast. See [replica sets](../concepts/layouts.md#a-replica-set). You do not need \
            to set `cluster-enabled` as well."),
    /// In a replica set, the client port that forwards to the master from every member. 0 disables the port.
    service_port: u16 = row("service-port", ValueKind::PortOrDistance, "0").fixed()
        .note("Only in holdfast. `+100` means 100 above `port`."),
    /// In a replica set, the port that answers as a Sentinel. 0 disables the port.
    sentinel_port: u16 = row("sentinel-port", ValueKind::PortOrDistance, "0").fixed()
        .note("Only in holdfast. `+100` means 100 above `port`."),
    /// Whether clients of `sentinel-port` must log in as a user.
    sentinel_auth: bool = flag("sentinel-auth", "no").note("Only in holdfast."),
    /// This member of a replica set votes and holds no data.
    witness: bool = flag("witness", "no").fixed().note("Only in holdfast."),

    // The cluster.

    /// Whether this is a cluster node.
    cluster_enabled: bool = flag("cluster-enabled", "no").fixed(),
    /// The port of the cluster bus. 0 means `port` plus 10000.
    cluster_port: u16 = integer("cluster-port", 0, 65535, "0").fixed(),
    /// The IP address or host name that this node announces to others. If it is empty, other nodes use the
    /// address that they see this node connect from.
    cluster_announce_ip: String = row("cluster-announce-ip", ValueKind::Host, "")
        .note("When a node does not answer, the other members resolve its host name again. See \
            [addresses.md](../operations/addresses.md)."),
    /// The client port that this node announces to others. 0 means `port`.
    cluster_announce_port: u16 = integer("cluster-announce-port", 0, 65535, "0"),
    /// The bus port that this node announces to others. 0 means the port that the bus listens on.
    cluster_announce_bus_port: u16 = integer("cluster-announce-bus-port", 0, 65535, "0"),
    /// The TLS port that this node announces to others. 0 means `tls-port`.
    cluster_announce_tls_port: u16 = integer("cluster-announce-tls-port", 0, 65535, "0"),
    /// The host name that this node announces to others. An empty value announces none.
    cluster_announce_hostname: String = row("cluster-announce-hostname", ValueKind::Host, ""),
    text("cluster-announce-client-ipv4", "").unsupported(ONE_ADDRESS),
    text("cluster-announce-client-ipv6", "").unsupported(ONE_ADDRESS),
    integer("cluster-announce-client-port", 0, 65535, "0").unsupported(ONE_ADDRESS),
    integer("cluster-announce-client-tls-port", 0, 65535, "0").unsupported(ONE_ADDRESS),
    text("cluster-announce-human-nodename", "").not_needed("log messages always identify nodes by id and address"),
    /// How a node's address is given to clients: as an IP address, as a host name, or not at all, so that
    /// clients use the host that they already know.
    cluster_preferred_endpoint_type: EndpointType =
        row("cluster-preferred-endpoint-type", ValueKind::OneOf(EndpointType::NAMES), "ip"),
    /// Hosts that this node asks for the members' addresses when those addresses have changed. Add the client
    /// port to a host if it differs from this node's own port.
    cluster_seeds: Vec<String> = row("cluster-seeds", ValueKind::Hosts, "")
        .note("Only in holdfast. It lets nodes find each other after they restart with different addresses. \
            See [addresses.md](../operations/addresses.md). A host name may resolve to several addresses."),
    /// An empty node joins the cluster of `cluster-seeds` by itself.
    cluster_auto_join: bool = flag("cluster-auto-join", "no")
        .note("Only in holdfast. The empty node replaces an unresponsive member that has the same host and \
            port, or it joins a replica set as an additional member. See \
            [disk-lost.md](../operations/runbook/disk-lost.md)."),
    /// The secret with which nodes authenticate each other.
    cluster_secret: String = text("cluster-secret", "").hidden()
        .note("Only in holdfast. In a cluster, it replaces masterauth. Without a secret, the bus listens \
            only on this machine, and a node that is configured to be reached from other machines does not \
            start. [Without a secret](../operations/secret.md), nodes join by using the password of \
            `default`."),
    /// The secret that is being replaced, or `none` if there was no secret. Nodes that still use the previous
    /// secret are accepted.
    cluster_secret_previous: String = text("cluster-secret-previous", "").hidden()
        .note("Only in holdfast. Set it while you change the secret. See \
            [secret.md](../operations/secret.md#change-the-secret-or-the-password)."),
    /// The secret with which proxies and the members of a replica set authenticate each other. Without it, no
    /// proxy is accepted.
    proxy_secret: String = text("proxy-secret", "").hidden()
        .note("Only in holdfast. It needs `cluster-secret`, and must differ from it. See \
            [proxy.md](proxy.md)."),
    /// The `proxy-secret` that is being replaced. Proxies that still use it are accepted.
    proxy_secret_previous: String = text("proxy-secret-previous", "").hidden()
        .note("Only in holdfast. Set it while you change the secret. See \
            [proxy.md](proxy.md#change-the-secret)."),
    /// The machine or rack of this node. If it is empty, the node's address is used.
    cluster_zone: String = text("cluster-zone", "").fixed()
        .note("Only in holdfast. The voters, which are the nodes that decide who is master, are spread over \
            the machines. To describe groups of machines, add `availability-zone`."),
    /// The availability zone or region of this node's machine. Voters and replicas are spread over the zones.
    availability_zone: String = text("availability-zone", "")
        .note("Valkey only reports the zone to clients. holdfast shows it in INFO, but not in HELLO. See \
            [zones.md](../operations/zones.md)."),
    /// The `availability-zone` in which masters should run. If it is empty, no zone is preferred.
    cluster_preferred_zone: String = text("cluster-preferred-zone", "")
        .note("Only in holdfast. It needs `cluster-rebalance-masters yes`. A failover may still promote a \
            replica in another zone. The master returns when a replica in the preferred zone is in sync."),
    // Voters ping each other four times a second, and a new leader of the metadata group needs up to half a
    // second.
    /// Milliseconds of silence after which a node is suspected.
    cluster_node_timeout: u64 = integer("cluster-node-timeout", 1000, i32::MAX as i64, "4000")
        .note("The whole cluster uses one value: the longest that any node is configured with. A master \
            whose process has exited is replaced after about a second, regardless of this timeout."),
    /// The length in milliseconds of a lease, during which the voters allow a master to serve.
    cluster_lease_time: u64 = integer("cluster-lease-time", 100, 60_000, "900")
        .note("Only in holdfast. The whole cluster uses one value: the longest that any node is configured \
            with, but at most 0.8 times the node timeout. A killed master's slots are unavailable for a \
            little longer than this time. A master that has not heard from a majority of the voters for this \
            long stops serving until it hears from them again."),
    /// Whether the cluster stops serving all slots when any slot has no owner or no live master.
    cluster_require_full_coverage: bool = flag("cluster-require-full-coverage", "yes"),
    /// Whether this node still answers reads when the cluster is down because other slots are not served.
    cluster_allow_reads_when_down: bool = flag("cluster-allow-reads-when-down", "no")
        .note("A master that cannot reach a majority of the voters does not answer reads, because another \
            master may have replaced it. Replicas in that situation do answer clients that have sent \
            READONLY."),
    /// A replica that has been without its master for more than this many node timeouts is too stale to be
    /// promoted. 0 means no limit. Only the time before the master failed counts. A replica that is known to
    /// have every acknowledged write is never too stale.
    cluster_replica_validity_factor: u64 = count("cluster-replica-validity-factor", "10")
        .alias("cluster-slave-validity-factor"),
    /// Whether this node is promoted only by `CLUSTER FAILOVER`, or when no other node has all acknowledged
    /// writes. A change has taken effect when `CLUSTER NODES` shows `nofailover`.
    cluster_replica_no_failover: bool = flag("cluster-replica-no-failover", "no")
        .alias("cluster-slave-no-failover"),
    /// The minimum number of replicas that a master must keep when one of its replicas migrates to another
    /// master.
    cluster_migration_barrier: u64 = count("cluster-migration-barrier", "1"),
    /// Whether replicas migrate to masters that have none.
    cluster_allow_replica_migration: bool = flag("cluster-allow-replica-migration", "yes")
        .note("A replica migrates to a master that owns slots and has had no replica for ten seconds, \
            provided that its current master keeps `cluster-migration-barrier` other in-sync replicas."),
    /// Whether masters are spread evenly over the machines again after failovers.
    cluster_rebalance_masters: bool = flag("cluster-rebalance-masters", "yes")
        .note("Only in holdfast. Masters hand their role over to replicas, up to eight at once, until no \
            machine (`cluster-zone`) runs two masters more than another machine that has a suitable replica. \
            The shard and the replica's machine must have been healthy and in sync for three node timeouts. \
            The setting on the leader of the metadata group applies."),
    /// Whether slots move by themselves from masters with too many to masters with few.
    cluster_rebalance_slots: bool = flag("cluster-rebalance-slots", "no")
        .note("Only in holdfast. When a master has more than 10 % above the mean number of slots, it gives \
            some to the master with the fewest. This happens only after the cluster has been healthy, and no \
            other slots have moved, for `cluster-rebalance-slots-delay`. Masters without slots receive none, \
            and neither does a shard with fewer copies than the slots' current shard. The setting on the \
            leader of the metadata group applies. See \
            [cluster-nodes.md](../operations/cluster-nodes.md#move-slots-by-hand)."),
    /// The number of seconds for which the cluster must have been healthy before slots are rebalanced
    /// automatically.
    cluster_rebalance_slots_delay: u64 = integer("cluster-rebalance-slots-delay", 1, i32::MAX as i64, "600")
        .note("Only in holdfast."),
    /// Whether a replica that may lack acknowledged writes is promoted when no other is left.
    unclean_failover: bool = flag("unclean-failover", "no")
        .note("Only in holdfast. With `no`, only members of the in-sync set are ever promoted. With `yes`, \
            if all members of that set have failed or lost their data, the remaining replica with the most \
            recent log is promoted (within `cluster-replica-validity-factor`), and the writes that it lacks \
            are lost. Each shard uses the value that its master was last given, and keeps that value while \
            it has no master. So set it on every node before it is needed."),
    text("cluster-config-file", "nodes.conf").fixed()
        .not_needed("the cluster's state is stored in the data directory"),
    row("cluster-config-save-behavior", ValueKind::OneOf(&["sync", "best-effort"]), "sync")
        .not_needed("the cluster's state is stored in the data directory"),
    integer("cluster-blacklist-ttl", 0, i64::MAX, "60")
        .not_needed("CLUSTER FORGET removes a node from all members at once, so no temporary ban list is \
            needed"),
    count("cluster-manual-failover-timeout", "5000").not_needed("CLUSTER FAILOVER times out after 5 s"),
    integer("cluster-compatibility-sample-ratio", 0, 100, "0").not_needed("commands are not sampled"),
    memory("cluster-slot-migration-handoff-max-lag-bytes", "1048576").not_needed(OWN_MIGRATION),
    integer("cluster-slot-migration-write-pause-timeout", 0, i64::MAX, "10000").not_needed(OWN_MIGRATION),
    count("cluster-slot-migration-log-max-len", "1000").not_needed(OWN_MIGRATION),
    count("cluster-slot-migration-max-archived-tasks", "32").not_needed(OWN_MIGRATION),
    count("cluster-slot-migration-sync-buffer-drain-timeout", "60000").not_needed(OWN_MIGRATION),
    text("slot-migration-max-failover-repl-bytes", "0").not_needed(OWN_MIGRATION),
    count("cluster-ping-interval", "0").not_needed(OWN_GOSSIP),
    integer("cluster-message-gossip-perc", 1, 100, "10").not_needed(OWN_GOSSIP),
    memory("cluster-link-sendbuf-limit", "0").not_needed("the cluster bus limits its buffers automatically"),
    flag("cluster-allow-pubsubshard-when-down", "yes")
        .not_needed("requests for shard channels are refused with CLUSTERDOWN while the cluster is down"),

    // Replicas.

    /// Which logs must contain a write before the write is acknowledged.
    write_ack: WriteAck = row("write-ack", ValueKind::OneOf(WriteAck::NAMES), "in-sync")
        .note("Only in holdfast. With `in-sync`, a write must reach two machines, or the master's disk if \
            the master is the only in-sync member. A shard without replicas waits only for its own log. A \
            lone node has no replica, so CONFIG GET returns `local` on it. If you change the value to \
            `local`, writes that are already waiting are still acknowledged according to `in-sync`. The \
            master's value applies to its whole shard, including when another member of the shard is to be \
            promoted."),
    /// Milliseconds that a replica may be behind before it is dropped from the in-sync set.
    replica_lag_max: u64 = count("replica-lag-max", "2000")
        .note("Only in holdfast. A shard's only replica is dropped from the in-sync set only if it makes no \
            progress for this long and [is at fault](guarantees.md#when-a-write-is-on-one-machine-only)."),
    /// The number of milliseconds for which writes wait for a slow replica while another in-sync replica
    /// keeps up.
    slow_replica_wait: u64 = count("slow-replica-wait", "50")
        .note("Only in holdfast. In addition to this time, the slow replica is allowed two of its round \
            trips, plus the time that the other replica took."),
    /// The number of milliseconds for which writes wait for a second copy before a master with several
    /// replicas continues without any replica.
    last_replica_wait: u64 = count("last-replica-wait", "10000")
        .note("Only in holdfast. An in-sync replica is allowed `replica-lag-max` instead if that is longer. \
            Unless the value is 0, the master continues without any replica only if all replicas [are at \
            fault](guarantees.md#when-a-write-is-on-one-machine-only)."),
    /// The minimum number of replicas. With fewer replicas, writes are refused.
    min_replicas_to_write: usize = count("min-replicas-to-write", "0").alias("min-slaves-to-write")
        .note("With `write-ack in-sync` in a cluster, only replicas in the in-sync set count, and a write is \
            not acknowledged until at least this many of them have received it. min_slaves_good_slaves in \
            INFO shows the current number of such replicas."),
    /// A replica counts for `min-replicas-to-write` only if the master has heard from it within this many
    /// seconds.
    min_replicas_max_lag: u64 = count("min-replicas-max-lag", "10").alias("min-slaves-max-lag"),
    row("replicaof", ValueKind::Words, "").alias("slaveof")
        .unsupported("for copies and failover use a replica set (docs/start/replica-set.md); to follow a Redis or Valkey \
            server, run holdfast import --follow"),
    flag("replica-serve-stale-data", "yes").alias("slave-serve-stale-data")
        .not_needed("a replica answers READONLY clients from its current data, whether committed or not; see \
            cluster-allow-reads-when-down"),
    flag("replica-read-only", "yes").alias("slave-read-only").not_needed("a replica is always read-only"),
    flag("replica-lazy-flush", "no").alias("slave-lazy-flush").not_needed(STREAMED),
    /// The value 0 has the same effect as `cluster-replica-no-failover yes`.
    replica_priority: u64 = count("replica-priority", "100").alias("slave-priority")
        .note("The member with the most recent log is promoted, and all priorities above 0 are treated \
            alike. Redis prefers the replica with the lowest priority value."),
    text("replica-announce-ip", "").alias("slave-announce-ip")
        .not_needed("the announced address is set with cluster-announce-ip"),
    integer("replica-announce-port", 0, 65535, "0").alias("slave-announce-port")
        .not_needed("the announced port is set with cluster-announce-port"),
    flag("replica-announced", "yes").not_needed("every member is announced"),
    flag("replica-ignore-maxmemory", "yes").alias("slave-ignore-maxmemory")
        .not_needed("a replica always has the same keys as its master, so only the master evicts"),
    flag("replica-ignore-disk-write-errors", "no")
        .not_needed("a replica that cannot write its log leaves the in-sync set"),
    row("propagation-error-behavior", ValueKind::OneOf(&["ignore", "panic", "panic-on-replicas"]), "ignore")
        .not_needed(STREAMED),
    memory("repl-backlog-size", "1048576").not_needed(STREAMED),
    memory("replica-full-sync-buffer-limit", "0").not_needed(STREAMED),
    flag("dual-channel-replication-enabled", "no").not_needed(STREAMED),
    flag("repl-rdb-channel", "yes").not_needed(STREAMED),
    integer("repl-backlog-ttl", 0, i64::MAX, "3600").not_needed(STREAMED),
    flag("repl-disable-tcp-nodelay", "no").not_needed(STREAMED),
    flag("repl-diskless-sync", "yes").not_needed(STREAMED),
    count("repl-diskless-sync-delay", "5").not_needed(STREAMED),
    count("repl-diskless-sync-max-replicas", "0").not_needed(STREAMED),
    row("repl-diskless-load",
        ValueKind::OneOf(&["disabled", "on-empty-db", "swapdb", "flushdb", "flush-before-load"]),
        "disabled").not_needed(STREAMED),
    integer("repl-ping-replica-period", 1, i32::MAX as i64, "10").alias("repl-ping-slave-period")
        .not_needed(STREAMED),
    /// A Redis server that replicates this node is disconnected when it has accepted no data for this many
    /// seconds.
    repl_timeout: u64 = integer("repl-timeout", 1, i32::MAX as i64, "60"),
}
