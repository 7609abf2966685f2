//! FORMAT: what a member tells a proxy, in frames of kind ProxyRoutes. Each frame has one [`RouteReport`].
//! Structs are MessagePack arrays of their fields. A new field goes to the end and has a default.
//!
//! [`RouteReport`]: crate::client::forwarding::route_report::RouteReport

use holdfast_ids::{ClusterId, NodeId};
use holdfast_net::wire::pack;
use serde::{Deserialize, Serialize};

use crate::config::Config;

/// A member sends a report at least this often, ms.
pub const REPORT_PERIOD_MS: u64 = 500;

/// The state of the replica set, as one member sees it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RouteReport {
    /// The replica set. Epochs of different replica sets cannot be compared.
    #[serde(with = "pack")]
    pub cluster: ClusterId,
    /// The newest epoch that the member knows.
    pub epoch: u64,
    /// What the member can do for a proxy's clients.
    pub role: Role,
    /// All members.
    pub members: Vec<ReportedMember>,
    /// Whether a worker of the member runs a long command, and so does not serve its links.
    pub is_busy: bool,
    /// While the member runs a long script: a number that is different for each such script.
    pub long_script: Option<u64>,
    /// The member's settings that apply to forwarding.
    pub settings: ReportedSettings,
}

/// What a member can do for a proxy's clients.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Role {
    /// The member is the master in the reported epoch, and hosts sessions.
    Master,
    /// Another member is the master.
    Follower,
    /// An election is replacing the master of the reported epoch.
    Electing,
    /// The member cannot host sessions, and its view may be stale. The text gives the reason.
    Unavailable(String),
    /// The member's settings or format level do not allow proxies. The text says what to do.
    Refusing(String),
}

/// A member, and the address of its bus.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ReportedMember {
    /// The member's id.
    #[serde(with = "pack")]
    pub id: NodeId,
    /// An IP address or a host name.
    pub host: String,
    /// The port of the bus.
    pub port: u16,
    /// Whether a handover to this member is under way.
    pub is_successor: bool,
}

/// The settings that a proxy takes from the members.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReportedSettings {
    /// `cluster-node-timeout`
    pub node_timeout_ms: u64,
    /// `client-query-buffer-limit`
    pub query_buffer_bytes_max: u64,
    /// `at-least-once-confirm-time`
    pub confirm_ms: u64,
}

impl ReportedSettings {
    /// The values in this configuration.
    pub fn of(config: &Config) -> Self {
        Self {
            node_timeout_ms: config.cluster_node_timeout,
            query_buffer_bytes_max: config.client_query_buffer_limit as u64,
            confirm_ms: config.at_least_once_confirm_time,
        }
    }
}

#[cfg(test)]
mod tests {
    use holdfast_net::wire::body;
    use holdfast_test_support::samples;

    use super::*;

    #[test]
    fn a_report_has_the_bytes_of_the_sample_and_can_grow() {
        let member =
            ReportedMember { id: NodeId([2; 20]), host: "db2".into(), port: 17_000, is_successor: true };
        let report = RouteReport {
            cluster: ClusterId([1; 20]),
            epoch: 7,
            role: Role::Master,
            members: vec![member],
            is_busy: true,
            long_script: Some(3),
            settings: ReportedSettings { node_timeout_ms: 4, query_buffer_bytes_max: 5, confirm_ms: 6 },
        };
        let roles =
            [Role::Follower, Role::Electing, Role::Unavailable("a".into()), Role::Refusing("b".into())];
        let written = [
            samples::of_growing("Report", &report, body::decode),
            samples::of_growing("Roles", &roles, body::decode),
        ];
        samples::check("route-reports", &written);
    }
}
