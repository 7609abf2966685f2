//! The bus's configuration, its callbacks into the server, and its startup errors.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use holdfast_cluster::Registry;
use holdfast_cluster::gossip::view::View;
use holdfast_cluster::interface::Settings;
use holdfast_cluster::interface::requests::ProposalError;
use holdfast_cluster::registry::change::{NodeAddress, Refusal, directive};
use holdfast_ids::{NodeId, Zone};
use holdfast_net::links::connect::BusConnection;
use holdfast_net::platform;
use holdfast_net::wire::certificates::Certificates;
use holdfast_net::wire::secrets::Secrets;

use crate::pubsub::Deliver;
use crate::requests::Announced;
use crate::stream::role::HoldWrites;

/// How a node takes part in its cluster.
#[derive(Debug)]
pub struct BusConfig {
    /// Non-blocking sockets bound to the bus port, one for each listening address.
    pub listeners: Vec<platform::Bound>,
    /// What this node tells others about itself.
    pub announced: Announced,
    /// `cluster-zone`; if empty, the node's address.
    pub zone: Zone,
    /// `cluster-secret`, or the join password that is used without it.
    pub secrets: Secrets,
    /// The certificate that this node shows, and those that it accepts.
    pub certificates: Certificates,
    /// The directives that the cluster core uses.
    pub settings: Settings,
    /// Called with each new view of the cluster. The call comes before the events that led to this view are
    /// logged.
    pub on_view: fn(&View),
}

/// Takes an incoming connection from another node's server: for commands, stats or forwarded clients.
pub type AcceptServer = Arc<dyn Fn(BusConnection) + Send + Sync>;

/// Called with each registry before this node publishes it. When the callback returns, the registry's ACL
/// users and write blocks are in effect.
pub type ApplyRegistry = Arc<dyn Fn(&Registry) + Send + Sync>;

/// The bus's callbacks into this node's server. The calls come from threads of the bus, so they must return
/// at once.
pub struct ServerCallbacks {
    /// Pauses clients' writes during a handover, and resumes them.
    pub hold_writes: HoldWrites,
    /// Delivers what clients of other nodes publish.
    pub deliver: Deliver,
    /// Takes incoming connections from other nodes' servers.
    pub accept_server: AcceptServer,
    /// Applies the cluster's users and write blocks.
    pub apply_registry: ApplyRegistry,
}

/// Why the bus does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The metadata group's log or Raft failed.
    #[error(transparent)]
    Group(#[from] holdfast_raft::GroupError),
    /// The metadata group's log is missing.
    #[error(
        "{path} is empty, but this node has been a member of a cluster; refusing to create a new cluster from \
         its data. Restore the directory; or move the node's whole directory away, start the node empty and add \
         it as a new replica (CLUSTER FORGET its old id); or, if no other node has its data, start it with \
         --cluster-enabled no and copy its keys with `holdfast import`; or, when a majority of the voters is \
         gone for good, see `holdfast cluster recover`",
        path = path.display()
    )]
    MetadataLost {
        /// The directory that should hold the log.
        path: std::path::PathBuf,
    },
    /// The data directory was detached from its cluster.
    #[error(
        "this directory was detached from its cluster by REPLICAOF NO ONE, and no cluster can continue its log. Start this node without \
         cluster-enabled and replica-set, start new members with empty directories, and copy the keys: holdfast import --from HOST:PORT --to HOST:PORT"
    )]
    DetachedDirectory,
    /// A formerly standalone node founded a cluster, but could not record its epoch or its slots in the
    /// registry.
    #[error(
        "this lone node could not become a member of a cluster or replica set ({0}); its data are \
        unchanged. Start it again"
    )]
    NotGrown(ProposalError),
    /// The configured `replica-set` differs from the one that this data directory was used with.
    #[error(
        "this directory belongs to a node with {before}, and the node is started with {now}. Restore the previous setting. \
         To change the setting, start new nodes with empty directories, and move the data with `holdfast standby`; \
         docs/reference/replica-set.md says when that is not needed",
        before = directive(before.as_deref()),
        now = directive(now.as_deref())
    )]
    OtherReplicaSet {
        /// The `replica-set` name that the registry has recorded for this node.
        before: Option<String>,
        /// The name in the configuration.
        now: Option<String>,
    },
    /// `witness yes` on a directory that has keys, or belongs to a member that holds data.
    #[error(
        "this node has `witness yes`, but its directory has keys or belongs to a member with data. Remove `witness yes`; or remove \
         the member with `holdfast cluster remove`, start the witness with an empty directory, and add it with `holdfast cluster add`"
    )]
    WitnessWithData,
    /// The cluster has members on other machines, and there is no secret to tell nodes from strangers.
    #[error(
        "this node's cluster has members on other machines ({ip}), and the node has no cluster-secret. Give \
         every node of the cluster the same secret, generated with `openssl rand -hex 32`, in its configuration \
         file: cluster-secret SECRET. To do that without downtime, see docs/operations/secret.md"
    )]
    NoSecret {
        /// The address of one such member.
        ip: String,
    },
    /// The cluster was founded with `cluster-secret` and so has no member key, but this node has no secret.
    #[error(
        "this node's cluster was founded with a cluster-secret, and the node has none. Give this node the same cluster-secret as the other members"
    )]
    SecretRemoved,
    /// The member key file cannot be read or written.
    #[error("cannot read or write the file member-key in {}: {source}", path.display())]
    MemberKey {
        /// The directory that has the file.
        path: std::path::PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// A joining node could not fetch the member key.
    #[error(
        "this node cannot join, because no member has sent the cluster's key, with which members \
        authenticate each other: {0}"
    )]
    NoMemberKey(String),
    /// The data directory's header cannot be written.
    #[error(transparent)]
    Directory(#[from] holdfast_storage::data_dir::DataDirError),
    /// The bus's thread did not start, or the operating system refused a socket or random numbers.
    #[error("cannot start the bus's thread: {0}")]
    Thread(#[from] io::Error),
}

/// Checks that a node whose cluster has members on other machines has a secret.
///
/// # Errors
/// When it has none.
pub fn check_secret(secrets: &Secrets, registry: &Registry) -> Result<(), StartError> {
    let is_elsewhere = |host: &&String| match host.parse::<IpAddr>() {
        Ok(ip) => !ip.to_canonical().is_loopback(),
        Err(_) => !matches!(host.as_str(), "" | "localhost"),
    };
    let elsewhere = registry.nodes.values().map(|node| &node.address.ip).find(is_elsewhere);
    match elsewhere {
        // A secret derived from a password may be easy to guess, so it is accepted only on one machine.
        Some(ip) if secrets.current.is_none() => Err(StartError::NoSecret { ip: ip.clone() }),
        _ => Ok(()),
    }
}

/// Checks that the registry will accept this node's `replica-set` and `witness` settings. Without this check,
/// a node with rejected settings would keep running but never serve clients.
///
/// # Errors
/// When the registry would reject these settings.
pub fn check_own_part(registry: &Registry, me: NodeId, address: &NodeAddress) -> Result<(), StartError> {
    registry.check_own_part(me, address).map_err(|refusal| match refusal {
        Refusal::OtherReplicaSet { of_node, of_members } => {
            StartError::OtherReplicaSet { before: of_members, now: of_node }
        }
        _ => StartError::WitnessWithData,
    })?;
    if registry.nodes.contains_key(&me) && registry.set_name() != address.set_name() {
        let before = directive(registry.set_name());
        let now = directive(address.set_name());
        tracing::warn!(
            "changing this node's setting from {before} to {now}: the change is allowed because this node knows no other member"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use holdfast_cluster::registry::change::NodeRecord;
    use holdfast_ids::{Incarnation, ShardId};

    use super::*;

    fn cluster_at(ips: &[&str]) -> Registry {
        let mut registry = Registry::default();
        for (number, ip) in ips.iter().enumerate() {
            let id = NodeId([number as u8; 20]);
            let address = NodeAddress {
                ip: (*ip).to_owned(),
                hostname: String::new(),
                port: 7000,
                bus_port: 17000,
                replica_set: None,
            };
            let (zone, shard, incarnation) = (Zone::default(), ShardId([0; 20]), Incarnation(1));
            registry
                .nodes
                .insert(id, NodeRecord { id, address, zone, shard, incarnation, no_failover: false });
        }
        registry
    }

    #[test]
    fn a_member_of_a_cluster_of_several_machines_does_not_start_without_a_secret() {
        for (ips, needs_one) in [
            (&["", "127.0.0.1", "::1", "localhost"][..], false),
            (&["node.example"], true),
            (&["127.0.0.1", "192.0.2.12"], true),
            (&["2001:db8::1"], true),
        ] {
            assert_eq!(check_secret(&Secrets::default(), &cluster_at(ips)).is_err(), needs_one, "{ips:?}");
            assert!(check_secret(&"a secret".into(), &cluster_at(ips)).is_ok());
        }
    }
}
