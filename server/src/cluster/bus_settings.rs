//! The configuration of replication and the cluster core: settings that can change at run time, and secrets.

use std::net::IpAddr;
use std::sync::Arc;

use holdfast_cluster::registry::change::{NodeAddress, SetMember};
use holdfast_cluster::{AvailabilityZone, Placement, Settings};
use holdfast_net::wire::secrets::{JoinPassword, Secrets};
use holdfast_replication::Announced;

use crate::acl::{Users, hash_of};
use crate::config::{BUS_PORT_OFFSET, Config, SharedConfig, WriteAck, host_and_port};
use crate::platform::sabotage::{self, Switch};

/// The value of `cluster-secret-previous` that means there was no secret.
const NO_SECRET: &str = "none";

/// The address from which this node connects to others. Peers use it to distinguish a node from a clone of
/// it, so a cluster node that binds a single address also connects from that address.
pub fn source_address(config: &Config) -> Option<IpAddr> {
    let listens_on = match &config.bind[..] {
        [only] if config.cluster_enabled => only.parse().ok().filter(|ip: &IpAddr| !ip.is_unspecified()),
        _ => None,
    };
    config.bind_source_addr.or(listens_on)
}

/// Returns the addresses and other details that this node announces to the other nodes. `bus_port` is the
/// port on which its bus listens.
pub fn announced(config: &Config, bus_port: u16) -> Announced {
    let or_own = |announced: u16, own: u16| if announced == 0 { own } else { announced };
    let seeds = config.cluster_seeds.iter().filter_map(|seed| host_and_port(seed));
    Announced {
        address: NodeAddress {
            ip: config.cluster_announce_ip.clone(),
            hostname: config.cluster_announce_hostname.clone(),
            port: if config.announces_tls() {
                or_own(config.cluster_announce_tls_port, config.tls_port)
            } else {
                or_own(config.cluster_announce_port, config.port)
            },
            bus_port: or_own(config.cluster_announce_bus_port, bus_port),
            replica_set: config.is_replica_set().then(|| SetMember {
                name: config.replica_set.clone(),
                service_port: config.service_port,
                sentinel_port: config.sentinel_port,
                is_witness: config.witness && !sabotage::is_on(Switch::WitnessUnmarked),
            }),
        },
        no_failover: config.is_never_promoted(),
        placement: AvailabilityZone::named(&config.availability_zone).map(|zone| Placement {
            is_preferred: AvailabilityZone::named(&config.cluster_preferred_zone).as_ref() == Some(&zone),
            zone,
        }),
        seeds: seeds
            .map(|(host, port)| {
                (host.to_owned(), port.map_or(bus_port, |port| port.saturating_add(BUS_PORT_OFFSET)))
            })
            .collect(),
    }
}

/// The settings of the cluster's core.
pub fn core_settings(config: &Config) -> Settings {
    Settings {
        node_timeout_ms: config.cluster_node_timeout,
        lease_ms: config.cluster_lease_time,
        require_full_coverage: config.cluster_require_full_coverage,
        replica_validity_factor: config.cluster_replica_validity_factor,
        write_ack: match config.write_ack {
            WriteAck::Local => holdfast_cluster::WriteAck::Local,
            WriteAck::InSync => holdfast_cluster::WriteAck::InSync,
        },
        replica_lag_max_ms: config.replica_lag_max,
        slow_replica_wait_ms: config.slow_replica_wait,
        last_replica_wait_ms: if sabotage::is_on(Switch::LastReplicaDropped) {
            0
        } else {
            config.last_replica_wait
        },
        // As in Redis, `min-replicas-max-lag 0` switches the rule off.
        replicas_min: if config.min_replicas_max_lag == 0 || sabotage::is_on(Switch::MinimumOnlyAtAdmission) {
            0
        } else {
            config.min_replicas_to_write
        },
        keeps_last_copy: !sabotage::is_on(Switch::LastCopyLeaves),
        needs_evidence: !sabotage::is_on(Switch::AloneWithoutEvidence),
        compares_logs: ![
            Switch::BootIdIgnored,
            Switch::IncarnationIgnored,
            Switch::IncompleteCopyTrusted,
            Switch::OlderLogBecomesMaster,
        ]
        .into_iter()
        .any(sabotage::is_on),
        rebalance_masters: config.cluster_rebalance_masters,
        rebalance_slots_after_ms: config
            .cluster_rebalance_slots
            .then(|| config.cluster_rebalance_slots_delay.saturating_mul(1000)),
        migration_barrier: config.cluster_allow_replica_migration.then(|| {
            if sabotage::is_on(Switch::BarrierIgnored) {
                0
            } else {
                usize::try_from(config.cluster_migration_barrier).unwrap_or(usize::MAX)
            }
        }),
        unclean_failover: config.unclean_failover,
        auto_join: config.cluster_auto_join,
        // The real value is set once, at startup, by `bus_config`.
        is_open: false,
    }
}

/// The secrets with which cluster nodes prove to each other that they belong together.
pub fn bus_secrets(config: &SharedConfig, users: &Arc<Users>) -> Secrets {
    let snapshot = config.snapshot().clone();
    let config = config.shared();
    let users = users.clone();
    let join_password: JoinPassword = Arc::new(move || join_password(&config.load(), &users));
    let is_or_was_without =
        snapshot.cluster_secret.is_empty() || snapshot.cluster_secret_previous == NO_SECRET;
    Secrets { join_password: is_or_was_without.then_some(join_password), ..configured_secrets(&snapshot) }
}

/// `cluster-secret` and `proxy-secret`, and the secrets that they replace.
pub fn configured_secrets(config: &Config) -> Secrets {
    let secret = |text: &String| (!text.is_empty()).then(|| text.as_bytes().to_vec());
    let previous =
        secret(&config.cluster_secret_previous).filter(|previous| previous != NO_SECRET.as_bytes());
    let of_proxies = config.proxy_secrets().filter_map(secret).collect();
    Secrets { current: secret(&config.cluster_secret), previous, join_password: None, of_proxies }
}

/// Returns the password that lets a node join a cluster that has no `cluster-secret`. A node has unlimited
/// access, so the password is accepted only while it would also give a client all permissions.
fn join_password(config: &Config, users: &Users) -> Option<String> {
    // Redis configurations set both directives. Prefer `requirepass`, so that an old password left in
    // `masterauth` does not open the bus.
    let password = if config.requirepass.is_empty() { &config.masterauth } else { &config.requirepass };
    let user = users.table().default_user().clone();
    (user.has_all_permissions() && user.accepts(&hash_of(password.as_bytes()))).then(|| password.clone())
}
