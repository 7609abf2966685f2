//! `/state.json`: what the page shows. It is the judgement of `holdfast status`, and this node's last events.

use std::sync::Arc;

use holdfast_cluster::events::Event;
use holdfast_cluster::view::View;
use serde::Serialize;

use super::others::Others;
use super::own;
use crate::commands::cluster::show;
use crate::health::node_line::{parse_fields, parse_nodes};
use crate::health::state::{ClusterState, NoAnswer};
use crate::health::summary;
use crate::logging::names::with_names;
use crate::node::Node;
use crate::platform;

/// So many events are shown.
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
pub async fn state(node: Arc<Node>, others: Arc<Others>) -> Option<String> {
    let mut answers = match &node.cluster {
        Some(cluster) => others.ask(cluster).await,
        None => Default::default(),
    };
    let make = move || {
        // After the answers, which may have taken a while: who leads is as new as it can be.
        let view = node.cluster.as_ref().map(|cluster| cluster.view());
        let own = own::fields(&node, view.as_deref());
        let Some((handle, view)) = node.cluster.as_ref().zip(view) else {
            let port = node.config.snapshot().any_port();
            return json(ClusterState::of_lone_node("", port, own), String::new(), Vec::new());
        };
        answers.insert(view.routes.me, own);
        let lines = parse_nodes(&show::nodes(&view, platform::wall_clock_ms(), &[]));
        let mut answer_of =
            |id: &str| id.parse().ok().and_then(|id| answers.remove(&id)).ok_or(NoAnswer::Silent);
        let answers = lines.iter().map(|line| answer_of(&line.id)).collect();
        let mut cluster = ClusterState::of(&parse_fields(&show::info(&view, handle)), lines, answers);
        // A node that does not answer stays on its machine.
        for shown in &mut cluster.nodes {
            if let Some(known) = shown.id.parse().ok().and_then(|id| view.node(id)) {
                shown.machine.clone_from(&known.record.zone.0);
            }
        }
        let shown = |(at_ms, event): (u64, Event)| {
            let text = with_names(&in_plain_words(&event, &view)?).into_owned();
            Some(ShownEvent { at_ms, is_warning: event.is_warning(), text })
        };
        let events = handle.events().into_iter().filter_map(shown).take(EVENTS_SHOWN).collect();
        json(cluster, view.routes.me.to_string(), events)
    };
    platform::spawn_blocking(make).await.ok()?
}

fn json(cluster: ClusterState, seen_by: String, events: Vec<ShownEvent>) -> Option<String> {
    let (verdict, headline) = summary::headline(&cluster);
    let (copies, archive) = (summary::copies(&cluster), summary::archive(&cluster.nodes));
    let version = env!("CARGO_PKG_VERSION");
    serde_json::to_string(&State { version, seen_by, verdict, headline, copies, archive, cluster, events })
        .ok()
}

/// An event for somebody who does not know the protocol; `None` for one that tells them nothing. The log
/// keeps Redis's words, which people search for.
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
