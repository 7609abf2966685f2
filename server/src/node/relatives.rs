//! Finds other clusters with the same data: a cluster that `holdfast cluster recover` has made from this one,
//! the cluster from which this one was made, or the other side of a fork. Such clusters ignore each other's
//! gossip. So nodes probe the addresses of unresponsive and lost members to find out which cluster answers
//! there.
//!
//! Both clusters raise an alarm. The older cluster is superseded (rejects writes) only if the recovered
//! cluster answers *in place of* a survivor, and no survivor is still a member of the older cluster. So a
//! recovery drill on a copy of a directory does not stop any writes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use holdfast_cluster::gossip::view::{DownReason, Health, View};
use holdfast_cluster::registry::relatives::Successor;
use holdfast_cluster::{Change, Registry};
use holdfast_ids::NodeId;
use holdfast_net::links::connect::BusConnection;
use holdfast_net::links::peer_error::next_body;
use holdfast_net::wire::body;
use holdfast_net::wire::registry::Introduction;
use holdfast_replication::Handle;
use tokio::task::JoinSet;

use super::Node;
use crate::platform;

/// The pause between two rounds of probes, and the maximum number of addresses in one round.
const ROUND_MS: u64 = 1000;
const ASKED_MAX: usize = 8;
/// How long an exchange of introductions with another node may take, and how long its result stays valid.
const ANSWER_MS: u64 = 5000;
const KNOWN_MS: u64 = 10_000;
/// For this long after its start, a voter or a master of slots also probes the members that have not answered
/// yet, even if they are not suspected to have failed.
const EARLY_MS: u64 = 5000;
/// For this long after its start, a node probes the addresses of members that were lost in a recovery. Lost
/// members that come back later probe the survivor's address themselves.
const SEARCH_MS: u64 = 600_000;

/// The relation of another cluster to this one, as INFO names it. Returns `None` for an unrelated cluster,
/// and for this cluster itself.
fn relation(own: &Introduction, other: &Introduction) -> Option<&'static str> {
    let descends = |one: &Introduction, from| one.ancestors.iter().any(|ancestor| ancestor.cluster == from);
    // Whether `one` runs on a copy of the founder's directory from before the other nodes joined.
    let is_founder =
        |one: &Introduction, of: &Introduction| one.is_alone && !of.is_alone && one.version < of.version;
    if own.cluster == other.cluster {
        let has_forked = own.lineage.has_forked(own.version, &other.lineage, other.version);
        (has_forked || is_founder(own, other) || is_founder(other, own)).then_some("fork")
    } else if descends(other, own.cluster) {
        Some("recovered")
    } else if descends(own, other.cluster) {
        Some(if other.is_superseded { "fenced" } else { "original" })
    } else {
        own.ancestors.iter().any(|ancestor| descends(other, ancestor.cluster)).then_some("fork")
    }
}

/// Returns the cluster of `other` if that cluster has replaced this one. `other` has answered at the address
/// of `member`.
fn successor(
    registry: &Registry,
    other: &Introduction,
    member: NodeId,
    is_alive: impl Fn(&NodeId) -> bool,
) -> Option<Successor> {
    let survivors =
        other.ancestors.iter().find(|ancestor| ancestor.cluster == registry.cluster)?.survivors.clone();
    let is_overruled =
        registry.successor.as_ref().is_some_and(|known| known.cluster == other.cluster && known.is_overruled);
    (survivors.contains(&member) && !survivors.iter().any(is_alive) && !is_overruled).then(|| Successor {
        cluster: other.cluster,
        survivors,
        address: other.address.clone(),
        is_overruled,
    })
}

fn is_alive(view: &View, member: &NodeId) -> bool {
    view.node(*member).is_some_and(|member| {
        member.myself || member.liveness.health == Health::Fine && member.liveness.pong_received_ms > 0
    })
}

/// Exchanges introductions with another node. Returns the other node's introduction if that node belongs to a
/// related cluster.
pub async fn meet(node: &Node, mut connection: BusConnection) -> Option<Introduction> {
    let view = node.cluster.as_ref()?.view();
    let config = node.config.snapshot().clone();
    let registry = Some(&view.registry).filter(|registry| registry.is_founded())?;
    let own = Introduction {
        cluster: registry.cluster,
        address: match view.routes.why_not_serving() {
            // This node runs on a copy of a directory, so its record in the registry has the address of the
            // original node.
            Some(DownReason::Copy) => {
                format!("{}:{}", platform::machine_name(), config.port.max(config.tls_port))
            }
            _ => view.myself()?.record.address.shown(),
        },
        version: registry.version,
        lineage: registry.lineage.clone(),
        ancestors: registry.ancestors.clone(),
        is_alone: registry.nodes.len() == 1,
        is_superseded: node.relatives.superseded_by().is_some(),
    };
    platform::within_ms(ANSWER_MS, connection.writer.send(&body::encode(&own).ok()?)).await?.ok()?;
    let other: Introduction = body::decode(&next_body(&mut connection.reader, ANSWER_MS).await.ok()?).ok()?;
    let met = &mut node.relatives.state.lock().met;
    let before = met.remove(&other.address);
    let relation = relation(&own, &other)?;
    if before.is_none_or(|(known, _)| known != relation) {
        tracing::warn!(
            address = other.address,
            relation,
            "another cluster has the same data, after holdfast cluster recover or a fork; holdfast status says what to do"
        );
    }
    met.insert(other.address.clone(), (relation, platform::monotonic_ms() + KNOWN_MS));
    Some(other)
}

/// The addresses at which a node of a related cluster may be, each with the member that should be at that
/// address.
fn addresses(
    cluster: &Handle,
    ran_ms: u64,
    known: &BTreeSet<SocketAddr>,
) -> Vec<(SocketAddr, Option<NodeId>)> {
    let view = cluster.view();
    let registry = &view.registry;
    let me = view.routes.me;
    let mut all = BTreeMap::from_iter(known.iter().map(|address| (*address, None)));
    let votes = registry.voters.contains(&me);
    let lost = registry
        .ancestors
        .last()
        .into_iter()
        .flat_map(|ancestor| &ancestor.lost)
        .filter(|_| votes && ran_ms < SEARCH_MS);
    let is_taken = |(ip, port): &&(String, u16)| {
        registry.nodes.values().any(|record| record.address.ip == *ip && record.address.bus_port == *port)
    };
    let lost = lost.filter(|address| !is_taken(address));
    all.extend(lost.filter_map(|(ip, port)| Some((SocketAddr::new(ip.parse().ok()?, *port), None))));
    let is_early = ran_ms < EARLY_MS && (votes || registry.serves_slots(me));
    let silent =
        view.nodes.iter().filter(|member| is_early || votes && member.liveness.health != Health::Fine);
    let silent = silent.map(|member| member.record.id).filter(|id| !is_alive(&view, id));
    all.extend(silent.filter_map(|id| Some((cluster.bus_of(id)?, Some(id)))));
    all.into_iter().collect()
}

/// Probes one address, and marks this cluster as superseded if its successor answers. Returns the address if
/// a node of a related cluster answers.
async fn ask(node: Arc<Node>, address: SocketAddr, member: Option<NodeId>) -> Option<SocketAddr> {
    let cluster = node.cluster.as_ref()?;
    let other = meet(&node, cluster.dial_relative(address).await?).await?;
    let view = cluster.view();
    let to = member.and_then(|member| successor(&view.registry, &other, member, |id| is_alive(&view, id)));
    if to.is_some() && view.registry.superseded_by().is_none() {
        // Mark this node at once, without waiting for the registry, because the metadata group may still be
        // electing its leader.
        node.relatives.change(|state| state.successors[1] = Some(other.address));
        let from = view.registry.successor.clone();
        // After a failure the next round proposes it again.
        platform::within_ms(ROUND_MS, cluster.propose(Change::SetSuccessor { from, to })).await;
    }
    Some(address)
}

/// Looks for related clusters for as long as the node runs. Nothing is sent while all members answer.
pub async fn watch(node: Arc<Node>) {
    let Some(cluster) = &node.cluster else { return };
    let mut views = cluster.view_changes();
    let began_ms = platform::monotonic_ms();
    let mut known = BTreeSet::new();
    let mut asked = 0;
    loop {
        let view = cluster.view();
        if let Some(from) = view.registry.superseded_by().cloned()
            && from.survivors.iter().any(|id| is_alive(&view, id))
            && cluster.propose(Change::SetSuccessor { from: Some(from), to: None }).await.is_ok()
        {
            tracing::warn!(
                "this cluster accepts writes again: holdfast cluster recover was run only on a copy of a \
                 member's directory, and the original member is back"
            );
        }
        let all = addresses(cluster, platform::monotonic_ms() - began_ms, &known);
        let mut asking = JoinSet::new();
        for &(address, member) in
            all.iter().cycle().skip(asked % all.len().max(1)).take(ASKED_MAX.min(all.len()))
        {
            known.remove(&address);
            asking.spawn(platform::within_ms(ANSWER_MS, ask(node.clone(), address, member)));
            asked += 1;
        }
        known.extend(asking.join_all().await.into_iter().flatten().flatten());
        if known.is_empty() || cluster.view().registry.successor.is_some() {
            node.relatives.change(|state| state.successors[1] = None);
        }
        if !all.is_empty() {
            platform::sleep_ms(ROUND_MS).await;
        } else if views.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use holdfast_cluster::registry::lineage::Lineage;
    use holdfast_cluster::registry::relatives::Ancestor;
    use holdfast_ids::ClusterId;

    use super::*;

    /// The last of these clusters, each of which was recovered from the one before by the nodes 1 and 2.
    fn of(line: &[u8]) -> Introduction {
        let (survivors, ids) =
            ([NodeId([1; 20]), NodeId([2; 20])], line.iter().map(|byte| ClusterId([*byte; 20])));
        let mut ancestors = Vec::from_iter(ids.map(|cluster| Ancestor {
            cluster,
            survivors: survivors.into(),
            lost: Vec::new(),
        }));
        Introduction {
            cluster: ancestors.pop().unwrap().cluster,
            ancestors,
            version: 9,
            ..Default::default()
        }
    }

    #[test]
    fn both_sides_know_how_they_are_related() {
        let led_by = |leader| Introduction { lineage: Lineage(vec![(1, leader)]), ..of(&[1]) };
        let alone = |version| Introduction { is_alone: true, version, ..of(&[1]) };
        for (one, other, expected) in [
            (of(&[1]), of(&[1]), [None; 2]),
            (of(&[1]), of(&[2, 3]), [None; 2]),
            (of(&[1]), alone(10), [None; 2]),
            (of(&[1]), of(&[1, 2, 3]), [Some("recovered"), Some("original")]),
            (of(&[1, 2]), of(&[1, 3]), [Some("fork"); 2]),
            (led_by(1), led_by(2), [Some("fork"); 2]),
            (of(&[1]), alone(2), [Some("fork"); 2]),
        ] {
            assert_eq!([relation(&one, &other), relation(&other, &one)], expected, "{one:?} {other:?}");
        }
    }

    #[test]
    fn only_a_recovered_cluster_in_the_place_of_all_its_survivors_supersedes() {
        let mut registry = Registry { cluster: ClusterId([1; 20]), ..Registry::default() };
        let found = |registry: &Registry, line: &[u8], at, alive| {
            successor(registry, &of(line), NodeId([at; 20]), |id| id.0[0] == alive)
        };
        assert_eq!(found(&registry, &[1, 2], 3, 0), None, "at the address of another member");
        assert_eq!(found(&registry, &[1, 2], 1, 2), None, "a survivor is still a member");
        assert_eq!(found(&registry, &[4, 2], 1, 3), None);
        registry.successor =
            Some(Successor { is_overruled: true, ..found(&registry, &[1, 2], 1, 3).unwrap() });
        assert!(found(&registry, &[1, 2], 1, 3).is_none() && found(&registry, &[1, 5], 1, 3).is_some());
    }
}
