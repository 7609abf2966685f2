//! The fields of a node's INFO and CLUSTER INFO that describe the node, parsed once. A field that is missing,
//! for example because the node runs another version, gets the value that raises no alarm.

use std::collections::BTreeMap;

use holdfast_protocol::node_line::{Fields, parse_parts};

use super::stats::keys_of_database;
use crate::health::node_state::{Absence, NodeState, ReportedCause, WriteStop};
use crate::health::report::{AfterPowerCut, HANGS_FIELD};
use crate::health::waits;

/// What a node reports about itself and about its replicas.
pub(super) struct Info {
    /// The node could not collect its report, so all other fields are empty.
    pub hangs: bool,
    /// Why its log accepts no records.
    pub log_fault: Option<ReportedCause>,
    /// The node's log may lack writes that its shard has acknowledged.
    pub may_lack_writes: bool,
    pub after_power_cut: Option<AfterPowerCut>,
    /// Why the node does not serve.
    pub down_reason: Option<ReportedCause>,
    /// The node rejects other nodes on the bus, or other nodes reject this node.
    pub is_refused_on_bus: bool,
    pub can_vote: bool,
    /// The ID of the node that this node believes to be the metadata leader.
    pub metadata_leader: Option<String>,
    /// The state that results from `CLIENT PAUSE`, if the node is paused.
    pub pause: Option<NodeState>,
    pub longest_script_ms: u64,
    /// It has fewer replicas than `min-replicas-to-write`.
    pub lacks_replicas: bool,
    /// The address of the source, while it is the target of a live import.
    pub import_source: Option<String>,
    /// The state that results from the role of the node's cluster in a source/standby pair.
    pub pair_state: Option<NodeState>,
    /// It has `write-ack local`, so its shard keeps no in-sync set.
    pub acknowledges_locally: bool,
    /// On a replica: whether the registry has it in the in-sync set.
    pub is_in_sync: bool,
    /// On a replica: whether it is connected to its master.
    pub is_link_up: Option<bool>,
    /// On a master: its own process, disk or link delays its writes.
    pub is_slow_by_own_fault: bool,
    /// The node's new connections fail, so it does not take over automatically.
    pub lacks_new_connections: bool,
    /// On a master: how each replica relates to the in-sync set, by the replica's ID.
    pub replicas: BTreeMap<String, Membership>,
    pub machine: Option<String>,
    pub zone: Option<String>,
    /// The address of its `service-port`, while that port is open.
    pub open_service_address: Option<String>,
    pub keys: u64,
    pub written_lsn: Option<u64>,
    pub durable_lsn: Option<u64>,
    pub applied_lsn: Option<u64>,
    pub log_bytes: Option<u64>,
    pub writes_wait_for: Option<String>,
    pub present_wait: Option<String>,
    pub past_waits: Option<String>,
}

/// How a replica relates to the in-sync set, as its master reports it.
pub(super) enum Membership {
    InSync,
    Joining,
    Out(Absence),
}

impl Info {
    pub fn parse(fields: &Fields) -> Self {
        let text = |name: &str| fields.get(name).map(String::as_str);
        let number = |name: &str| text(name)?.parse::<u64>().ok();
        let now_s = number("server_time_usec").unwrap_or(0) / 1_000_000;
        let replicas = fields.iter().filter(|(name, _)| name.starts_with("sync_replica"));
        Self {
            hangs: fields.contains_key(HANGS_FIELD),
            log_fault: text("log_health").filter(|health| *health != "good").map(ReportedCause::named),
            may_lack_writes: number("log_may_lack_writes") == Some(1),
            after_power_cut: match text("log_after_power_cut") {
                // Only a replica has the field `in_sync`.
                _ if number("in_sync") == Some(0) => None,
                Some("synced") => Some(AfterPowerCut::Synced),
                Some("unsynced") => Some(AfterPowerCut::Unsynced),
                _ => None,
            },
            down_reason: text("cluster_down_reason").map(ReportedCause::named),
            is_refused_on_bus: number("cluster_refused_nodes") > Some(0),
            can_vote: number("cluster_can_vote") != Some(0),
            metadata_leader: text("cluster_metadata_leader").map(str::to_owned),
            pause: match text("paused_actions") {
                None | Some("none") => None,
                Some("all") => Some(NodeState::AllPaused),
                Some(_) => Some(NodeState::WritesPaused),
            },
            longest_script_ms: number("longest_running_script_ms").unwrap_or(0),
            lacks_replicas: number("min_replicas_missing") > Some(0),
            import_source: text("import_source").map(str::to_owned),
            pair_state: text("standby_role").map(state_of_pair_role),
            acknowledges_locally: text("write_ack") == Some("local"),
            is_in_sync: number("in_sync") == Some(1),
            is_link_up: text("master_link_status").map(|status| status == "up"),
            is_slow_by_own_fault: waits::are_own_fault(fields),
            lacks_new_connections: text("slow_writes_cause") == Some("new_connections"),
            replicas: replicas.filter_map(|(_, parts)| parse_replica(&parse_parts(parts), now_s)).collect(),
            machine: text("cluster_my_zone").map(str::to_owned),
            zone: text("availability_zone").filter(|zone| !zone.is_empty()).map(str::to_owned),
            open_service_address: text("cluster_my_service_address")
                .filter(|_| text("service_port_state") == Some("open"))
                .map(str::to_owned),
            keys: fields.iter().filter_map(|(name, value)| keys_of_database(name, value)).sum(),
            written_lsn: number("log_written_lsn"),
            durable_lsn: number("log_durable_lsn"),
            applied_lsn: number("slave_repl_offset").or(number("log_written_lsn")),
            log_bytes: number("log_bytes"),
            writes_wait_for: text("write_waits_for").map(str::to_owned),
            present_wait: waits::present(fields),
            past_waits: waits::past(fields),
        }
    }
}

fn state_of_pair_role(role: &str) -> NodeState {
    NodeState::TakesNoWrites(match role {
        "standby" => return NodeState::Standby,
        "switching" => WriteStop::Switching,
        "fenced" => WriteStop::Superseded,
        unknown => WriteStop::UnknownRole(unknown.to_owned()),
    })
}

/// The replica's ID and membership in a field `sync_replicaN`. `now_s` is the master's time, in seconds since
/// 1970.
fn parse_replica(parts: &Fields, now_s: u64) -> Option<(String, Membership)> {
    let since_s = parts.get("since").and_then(|since| since.parse::<u64>().ok());
    let membership = match parts.get("in_sync")?.as_str() {
        "yes" => Membership::InSync,
        "joining" => Membership::Joining,
        _ => Membership::Out(Absence {
            cause: ReportedCause::named(parts.get("why").map_or("?", String::as_str)),
            seconds: since_s.map(|since_s| now_s.saturating_sub(since_s)),
        }),
    };
    Some((parts.get("id")?.clone(), membership))
}
