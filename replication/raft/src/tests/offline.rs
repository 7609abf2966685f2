//! A group that lost its majority, and the new group that its survivors begin.

use std::path::PathBuf;

use holdfast_cluster::registry::recover::recover;

use super::super::offline::OfflineGroup;
use super::*;

const NEW: ClusterId = ClusterId([8; 20]);

/// Works on the log of a stopped node, on another thread as the tool does.
async fn offline<T: Send + 'static>(
    home: &Home,
    work: impl FnOnce(&mut OfflineGroup) -> T + Send + 'static,
) -> T {
    let directory: PathBuf = home.directory.path().to_owned();
    let opened = move || work(&mut OfflineGroup::open(&directory, BootId::default()).unwrap());
    tokio::task::spawn_blocking(opened).await.unwrap()
}

async fn begin_with_the_first_two(home: &Home) -> Registry {
    offline(home, |group| {
        let known = group.known().registry.clone();
        let kept = voters([1, 2]);
        let registry = recover(&known, id(1), &kept, NEW).registry;
        group.begin_group(id(1), &registry).unwrap();
        registry
    })
    .await
}

#[tokio::test(flavor = "current_thread")]
async fn reading_the_registry_of_a_stopped_node_changes_nothing() {
    let nodes = group_of(3).await;
    nodes[0].bump().await.unwrap();
    wait_until_equal(&nodes.iter().collect::<Vec<_>>()).await;
    let before = nodes[1].registry();
    let mut nodes = nodes.into_iter();
    let (_one, two) = (nodes.next().unwrap(), nodes.next().unwrap());
    let home = two.stop().await;
    let known = offline(&home, |group| group.known().clone()).await;
    assert_eq!(known.registry, *before);
    assert_eq!(known.group.map(|group| (group.cluster, group.founder)), Some((CLUSTER, false)));
    assert!(known.last.is_some() && known.written_ms > 1_600_000_000_000);
    assert_eq!(offline(&home, |group| group.known().registry.clone()).await, known.registry);
}

#[tokio::test(flavor = "current_thread")]
async fn two_survivors_of_five_form_a_new_group_that_the_lost_nodes_do_not_join() {
    let nodes = group_of(5).await;
    wait_until_equal(&nodes.iter().collect::<Vec<_>>()).await;
    let mut homes = Vec::new();
    for node in nodes {
        homes.push(node.stop().await);
    }
    let lost = homes.split_off(2);
    let registry = begin_with_the_first_two(&homes[0]).await;
    offline(&homes[1], |group| group.join_group(NEW).unwrap()).await;

    let mut survivors = Vec::new();
    for home in homes {
        survivors.push(home.open().await);
    }
    wait_until_equal(&[&survivors[0], &survivors[1]]).await;
    assert_eq!(survivors[1].registry().cluster, NEW);
    assert_eq!(survivors[0].registry().nodes, registry.nodes);
    survivors[1].commit_change().await;

    // All three lost nodes come back. They are a majority of the old group, but that does not affect the new
    // one.
    let mut returned = Vec::new();
    for home in lost {
        returned.push(home.open().await);
    }
    survivors[0].commit_change().await;
    // During this time the returned nodes must not disturb the new group.
    platform::sleep_ms(2 * NODE_TIMEOUT_MS).await;
    wait_until_equal(&[&survivors[0], &survivors[1]]).await;
    assert_eq!(members(&survivors[0]), 2);
    assert!(returned.iter().all(|node| node.registry().cluster == CLUSTER));
}

#[tokio::test(flavor = "current_thread")]
async fn a_recovered_group_survives_a_restart_and_can_be_recovered_again() {
    let nodes = group_of(3).await;
    let mut homes = Vec::new();
    for node in nodes {
        homes.push(node.stop().await);
    }
    let home = homes.remove(0);
    begin_with_the_first_two(&home).await;
    let one = home.open().await;
    one.commit_change().await;
    let before = one.registry();
    let home = one.stop().await;
    assert_eq!(offline(&home, |group| group.known().registry.clone()).await, *before);
    let again = offline(&home, |group| {
        let registry = recover(&group.known().registry, id(1), &voters([1]), ClusterId([9; 20])).registry;
        group.begin_group(id(1), &registry).unwrap();
        registry
    })
    .await;
    let one = home.open().await;
    assert_eq!(*one.registry(), again);
    one.commit_change().await;
}
