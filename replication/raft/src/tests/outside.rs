//! Nodes outside the group sync the registry from its members.

use holdfast_cluster::Durations;
use holdfast_cluster::registry::recover::recover;

use super::super::offline::OfflineGroup;
use super::*;

async fn done(node: &Node, change: Change) {
    node.group.propose(change.clone()).await.unwrap_or_else(|refusal| panic!("{change:?}: {refusal}"));
}

async fn set_voters(node: &Node, to: BTreeSet<NodeId>) {
    let voters_version = node.registry().voters_version;
    done(node, Change::RetireFormerVoters { voters_version }).await;
    done(node, Change::SetVoters { from: node.registry().voters.clone(), to }).await;
    confirm_voters(node).await;
}

fn is_outside(node: &Node) -> bool {
    node.group.run().unwrap().sync_client.uses_sync()
}

/// Three voters, a learner, and one node outside the group.
async fn group_with_one_outside() -> Vec<Node> {
    let mut nodes = group_of(3).await;
    for number in 4..=5 {
        let node = fresh(number).await;
        node.join(&nodes[0]).await;
        nodes.push(node);
    }
    for node in &nodes {
        // The lease lasts as long as before, so the voters need not change.
        let durations = Durations { node_timeout_ms: NODE_TIMEOUT_MS, lease_ms: NODE_TIMEOUT_MS };
        done(node, Change::ReportDurations { node: node.id(), durations }).await;
    }
    done(&nodes[0], Change::SetLearners { from: None, to: Some(voters([4])) }).await;
    wait_until("the last node is outside", async || members(&nodes[0]) == 4 && is_outside(&nodes[4])).await;
    nodes
}

#[tokio::test(flavor = "current_thread")]
async fn a_node_outside_the_group_is_told_of_every_change_and_can_propose() {
    let nodes = group_with_one_outside().await;
    for node in [&nodes[4], &nodes[0], &nodes[4]] {
        assert!(matches!(node.bump().await, Ok(Outcome::Epoch(_))));
        let own = node.registry();
        assert_eq!(
            own.current_epoch,
            own.shard_of(node.id()).unwrap().1.epoch,
            "who proposed sees it at once"
        );
    }
    wait_until_equal(&nodes.iter().collect::<Vec<_>>()).await;
    assert!(nodes[4].group.has_leader() && !nodes[4].group.was_forgotten().await);
    assert!(!is_outside(&nodes[3]), "the learner gets everything from Raft");
    let refused = nodes[4].group.propose(Change::ForgetNode { node: id(5), by: id(5) }).await.unwrap_err();
    assert!(is_forgetting_oneself(&refused), "{refused}");
}

#[tokio::test(flavor = "current_thread")]
async fn a_node_outside_the_group_follows_the_next_leader() {
    let mut nodes = group_with_one_outside().await;
    let leader = nodes[4].group_state().leader.unwrap();
    let leading = nodes.iter().position(|node| node.id() == leader).unwrap();
    nodes.remove(leading).stop().await;
    nodes.last().unwrap().commit_change().await;
    wait_until_equal(&nodes.iter().collect::<Vec<_>>()).await;
    assert_ne!(nodes[3].group_state().leader, Some(leader));
}

#[tokio::test(flavor = "current_thread")]
async fn a_synced_node_becomes_a_voter_and_a_voter_a_synced_node_and_neither_falls_back() {
    let nodes = group_with_one_outside().await;
    nodes[4].bump().await.unwrap();
    let watched = [0, 4].map(|at: usize| nodes[at].group.watch());
    let mut newest = watched.each_ref().map(|state| state.borrow().registry.version);
    let mut never_back = || {
        for (state, newest) in watched.iter().zip(&mut newest) {
            let version = state.borrow().registry.version;
            assert!(version >= *newest, "version {version} after {newest}");
            *newest = version;
        }
    };
    set_voters(&nodes[1], voters([2, 3, 5])).await;
    wait_until("they have changed places", || {
        never_back();
        let votes_now = nodes[4].group_state().voting.contains(&id(5));
        std::future::ready(votes_now && is_outside(&nodes[0]) && !is_outside(&nodes[4]))
    })
    .await;
    for node in &nodes {
        node.commit_change().await;
        never_back();
    }
    wait_until_equal(&nodes.iter().collect::<Vec<_>>()).await;
    // The group needs the new voter now.
    let mut nodes = nodes;
    nodes.remove(1).stop().await;
    for node in &nodes {
        node.commit_change().await;
    }
    wait_until_equal(&nodes.iter().collect::<Vec<_>>()).await;
}

#[tokio::test(flavor = "current_thread")]
async fn a_small_cluster_takes_all_nodes_into_the_group_again() {
    let nodes = group_with_one_outside().await;
    done(&nodes[4], Change::SetLearners { from: Some(voters([4])), to: None }).await;
    wait_until("all are members", async || members(&nodes[0]) == 5 && !is_outside(&nodes[4])).await;
    nodes[4].bump().await.unwrap();
    wait_until_equal(&nodes.iter().collect::<Vec<_>>()).await;
}

#[tokio::test(flavor = "current_thread")]
async fn a_node_joins_a_large_cluster_through_the_nodes_that_it_was_told_of() {
    let nodes = group_with_one_outside().await;
    let six = fresh(6).await;
    let seeds: Vec<_> = nodes.iter().map(Node::record).collect();
    six.group.join(identity(6), CLUSTER, &seeds).await.unwrap();
    let change = Change::AddNode { node: six.record(), epoch: Epoch::ZERO, claims: Vec::new() };
    done(&nodes[4], change).await;
    wait_until("it knows that it is a member", async || six.registry().nodes.contains_key(&id(6))).await;
    assert!(is_outside(&six) && members(&nodes[0]) == 4);
    six.bump().await.unwrap();
    done(&nodes[0], Change::ForgetNode { node: id(6), by: id(1) }).await;
    wait_until("it knows that it was forgotten", async || !six.registry().nodes.contains_key(&id(6))).await;
}

#[tokio::test(flavor = "current_thread")]
async fn a_node_that_was_killed_while_it_joined_asks_the_nodes_that_it_was_told_of() {
    let nodes = group_with_one_outside().await;
    let six = fresh(6).await;
    let seeds: Vec<_> = nodes.iter().map(Node::record).collect();
    six.group.join(identity(6), CLUSTER, &seeds).await.unwrap();
    let add = Change::AddNode { node: six.record(), epoch: Epoch::ZERO, claims: Vec::new() };
    let home = six.stop().await;
    done(&nodes[0], add).await;
    // The node is not a learner, so the leader sends it nothing.
    let six = home.open().await;
    wait_until("it knows that it is a member", async || six.registry().nodes.contains_key(&id(6))).await;
    six.bump().await.unwrap();
}

#[tokio::test(flavor = "current_thread")]
async fn the_survivor_outside_the_group_knows_enough_to_recover_the_cluster() {
    let mut nodes = group_with_one_outside().await;
    nodes[4].bump().await.unwrap();
    let before = nodes[4].registry();
    let path = nodes[4].home.directory.path().to_owned();
    let five = nodes.remove(4);
    wait_until("it is on disk", async || {
        let kept = five.group.run().unwrap().store.synced();
        kept.is_some_and(|synced| synced.registry == before)
    })
    .await;
    let home = five.stop().await;
    for node in nodes {
        node.stop().await;
    }
    // The node starts with its stored registry, and waits.
    let five = home.open().await;
    assert_eq!(five.registry(), before);
    assert_eq!(five.bump().await, Err(ProposalError::NoLeader));
    let home = five.stop().await;
    let recovered = tokio::task::spawn_blocking(move || {
        let mut group = OfflineGroup::open(&path, BootId::default()).unwrap();
        let known = group.known().clone();
        assert_eq!(known.registry, *before);
        assert!(known.last.is_some_and(|(term, index)| term > 0 && index > 0));
        let registry = recover(&known.registry, id(5), &voters([4, 5]), ClusterId([8; 20])).registry;
        group.begin_group(id(5), &registry).unwrap();
        registry
    })
    .await
    .unwrap();
    let five = home.open().await;
    assert_eq!(*five.registry(), recovered);
    five.commit_change().await;
}
