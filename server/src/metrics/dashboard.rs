//! `/state.json`: the dashboard's data. It contains the verdict of `holdfast status`, and this node's latest
//! events.

use std::sync::Arc;

use holdfast_cluster::gossip::view::View;
use holdfast_cluster::interface::events::Event;
use holdfast_ids::NodeId;
use holdfast_protocol::node_line::{Fields, parse_fields, parse_nodes};
use serde::Serialize;

use super::others::Others;
use super::own::Own;
use crate::admin::cluster::show;
use crate::health::state::{ClusterState, NoAnswer};
use crate::health::summary;
use crate::logging::names::with_names;
use crate::node::Node;
use crate::platform;

/// Number of events shown.
const EVENTS_SHOWN: usize = 30;

#[derive(Serialize)]
struct State {
    version: &'static str,
    /// The id of the node that answers; empty without a cluster.
    seen_by: String,
    verdict: &'static str,
    headline: String,
    copies: String,
    archive: Option<String>,
    standby: Option<String>,
    cluster: ClusterState,
    events: Vec<ShownEvent>,
}

#[derive(Serialize)]
struct ShownEvent {
    at_ms: u64,
    is_warning: bool,
    text: String,
}

/// The state as JSON.
pub async fn state(node: Arc<Node>, own: Arc<Own>, others: Arc<Others>) -> Option<String> {
    let Some(handle) = &node.cluster else {
        return of_lone_node(&node, parse_fields(&own.text(&node).await));
    };
    let (mut answers, silent_ms) = others.ask(handle).await;
    let own = parse_fields(&own.text(&node).await);
    // Read the cluster view only after the other nodes have answered, which may have taken a while, so that
    // the roles are as current as possible.
    let view = handle.view();
    answers.insert(view.routes.me, own.clone());
    let lines = parse_nodes(&show::nodes(&view, platform::wall_clock_ms(), &[]));
    let timeout_ms = node.config.snapshot().cluster_node_timeout;
    let is_cut_off = |id: NodeId| {
        let mut replicas = view.replicas_of(id).filter_map(|replica| answers.get(&replica.record.id));
        silent_ms
            .get(&id)
            .is_some_and(|&ms| replicas.any(|replica| hears_its_master(replica, ms, timeout_ms)))
    };
    let answer_of = |id: NodeId| match answers.get(&id) {
        Some(fields) => Ok(fields.clone()),
        None if is_cut_off(id) => Err(NoAnswer::CutOff),
        None => Err(NoAnswer::Silent),
    };
    let answers = lines.iter().map(|line| line.id.parse().map_or(Err(NoAnswer::Silent), answer_of)).collect();
    let mut cluster = ClusterState::of(&own, lines, answers);
    // Take each node's machine from the view, so that it is also known for a node that does not answer.
    for shown in &mut cluster.nodes {
        if let Some(known) = shown.id.parse().ok().and_then(|id| view.node(id)) {
            shown.machine.clone_from(&known.record.zone.0);
        }
    }
    let shown = |(at_ms, event): (u64, Event)| {
        let text =
            with_names(&in_plain_words(&event, &view)?).replace(&view.routes.me.to_string(), "This node");
        Some(ShownEvent { at_ms, is_warning: event.is_warning(), text })
    };
    let events = handle.events().into_iter().filter_map(shown).take(EVENTS_SHOWN).collect();
    let copies = copies(&cluster);
    json(cluster, copies, view.routes.me.to_string(), events)
}

/// Whether a replica still receives messages from a master that has not answered this node for `silent_ms`.
/// The replica's last message from the master must be recent, and less than `silent_ms` old. An idle master
/// sends five heartbeats per node timeout.
fn hears_its_master(replica: &Fields, silent_ms: u64, timeout_ms: u64) -> bool {
    let heard_s = replica.get("master_last_io_seconds_ago").and_then(|seconds| seconds.parse::<u64>().ok());
    heard_s.is_some_and(|seconds| (seconds + 1) * 1000 <= silent_ms && seconds * 1000 <= timeout_ms / 4)
}

/// Describes in sentences how many failures the cluster can survive.
fn copies(cluster: &ClusterState) -> String {
    let Some(poorest) = cluster.shards.iter().min_by_key(|shard| shard.copies) else { return String::new() };
    let copies = match poorest.copies {
        0 => "no living copy".to_owned(),
        1 => "only 1 copy".to_owned(),
        count => format!("{count} copies"),
    };
    let which = match cluster.shards.iter().all(|shard| shard.copies == poorest.copies) {
        true if cluster.replica_set.is_some() => "The replica set".to_owned(),
        true => "Every shard".to_owned(),
        false => format!("Shard {}", poorest.slots.first().map_or("", String::as_str)),
    };
    let whole = if cluster.replica_set.is_some() { "replica set" } else { "cluster" };
    let spare = match cluster.machines_that_may_fail {
        _ if cluster.down_reason.is_some() => String::new(),
        0 => format!(" The loss of one more machine could stop the {whole}."),
        1 => format!(" The {whole} survives the loss of any one machine."),
        count => format!(" The {whole} survives the loss of any {count} machines."),
    };
    format!("{which} has {copies}.{spare}")
}

fn of_lone_node(node: &Node, own: Fields) -> Option<String> {
    let text = |name: &str| own.get(name).map_or("?", String::as_str);
    let copies = match text("role") {
        "slave" => format!(
            "There is no cluster. This node's master is {}:{}.",
            text("master_host"),
            text("master_port")
        ),
        _ => {
            format!("There is no cluster, and no failover. Connected replicas: {}.", text("connected_slaves"))
        }
    };
    json(
        ClusterState::for_lone_node("", node.config.snapshot().any_port(), own),
        copies,
        String::new(),
        Vec::new(),
    )
}

fn json(cluster: ClusterState, copies: String, seen_by: String, events: Vec<ShownEvent>) -> Option<String> {
    let (verdict, headline) = summary::headline(&cluster);
    let version = env!("CARGO_PKG_VERSION");
    let archive = summary::archive(&cluster.nodes);
    let standby = crate::health::standby::summary(&cluster.nodes);
    serde_json::to_string(&State {
        version,
        seen_by,
        verdict,
        headline,
        copies,
        archive,
        standby,
        cluster,
        events,
    })
    .ok()
}

/// Describes an event for the dashboard; `None` for events that it leaves out. The log keeps Redis's wording,
/// because operators search for it.
fn in_plain_words(event: &Event, view: &View) -> Option<String> {
    let me = view.routes.me;
    Some(match event {
        Event::Durations(_) | Event::Met { .. } | Event::Recovered(_) | Event::Voters(_) => return None,
        Event::Suspected(node) => format!("{node} does not answer"),
        Event::ConnectionRefused(node) => format!("The process of {node} has ended"),
        Event::Failed { node, .. } => format!("Most voters agree that {node} has failed"),
        Event::AnswersAgain(node) => format!("{node} answers again"),
        Event::ElectionBegan { shard, .. } => format!("A master is being chosen for shard {shard}"),
        Event::MasterChanged { shard, master, was, .. } => {
            format!("{master} has taken over shard {shard} from {was}")
        }
        Event::ReplicaLeavesSet { node, why } => {
            format!("Writes no longer wait for replica {node} ({})", why.name().replace('_', " "))
        }
        Event::ReplicaJoinsSet(node) => format!("Replica {node} has caught up"),
        Event::Serving(None) => format!("{me} serves clients"),
        Event::Serving(Some(why)) | Event::NotServingYet(why) => {
            format!("{me} does not serve clients: {}", why.name().replace('_', " "))
        }
        other => other.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_master_that_was_heard_after_it_fell_silent_here_is_cut_off() {
        let hears = |seconds: i64, silent_ms| {
            hears_its_master(
                &parse_fields(&format!("master_last_io_seconds_ago:{seconds}")),
                silent_ms,
                15_000,
            )
        };
        assert!(hears(0, 1200) && hears(2, 60_000));
        assert!(!hears(0, 400) && !hears(2, 2400), "it may have stopped");
        assert!(!hears(5, 60_000) && !hears(-1, 60_000), "it has stopped since");
    }
}
