//! Leaders that die, and nodes that come back, lose their logs, are cut off, or belong to another cluster.

use std::time::Duration;

use holdfast_cluster::Header;
use holdfast_net::links::address_book::NodeAddresses;
use openraft::raft::AppendEntriesRequest;
use openraft::{ChangeMembers, Entry, EntryPayload, LogId, Vote};

use super::super::log_store::Group;
use super::super::member_progress::MemberProgress;
use super::super::network::{MemberClients, RequestError};
use super::super::run::WriteOutcome;
use super::*;
use crate::messages::{Answer, LoggedChange, Question, RaftMember, TypeConfig, raft_id};

fn term(node: &Node) -> u64 {
    node.group.run().unwrap().raft.metrics().borrow().current_term
}

fn applied(node: &Node) -> u64 {
    node.group.run().unwrap().raft.metrics().borrow().last_applied.map_or(0, |last| last.index)
}

fn leads(node: &Node) -> bool {
    node.group_state().leader == Some(node.id())
}

/// The leader, and the others.
fn split(mut nodes: Vec<Node>) -> (Node, Vec<Node>) {
    let leader = nodes.iter().position(leads).unwrap();
    (nodes.remove(leader), nodes)
}

fn all(nodes: &[Node]) -> Vec<&Node> {
    nodes.iter().collect()
}

#[tokio::test(flavor = "current_thread")]
async fn a_dead_leader_is_replaced_and_does_not_unseat_the_new_one_when_it_returns() {
    let (dying, others) = split(group_of(3).await);
    let mut home = Some(dying.stop().await);
    others[0].commit_change().await;
    others[1].commit_change().await;
    wait_until_equal(&all(&others)).await;
    for _ in 0..3 {
        let (before, leader) = (term(&others[0]), others[0].group_state().leader);
        let back = home.take().unwrap().open().await;
        wait_until_equal(&[&back, &others[0], &others[1]]).await;
        platform::sleep_ms(NODE_TIMEOUT_MS).await;
        back.commit_change().await;
        if (term(&others[0]), others[0].group_state().leader) == (before, leader) {
            return;
        }
        // A busy machine can unseat the leader as well, so repeat the attempt.
        home = Some(back.stop().await);
        others[0].commit_change().await;
    }
    panic!("it unseated the leader");
}

#[tokio::test(flavor = "current_thread")]
async fn all_members_have_the_same_registry_after_a_restart() {
    let nodes = group_of(3).await;
    nodes[1].bump().await.unwrap();
    wait_until_equal(&all(&nodes)).await;
    let before = nodes[0].registry();
    let mut homes = Vec::new();
    for node in nodes {
        homes.push(node.stop().await);
    }
    let mut nodes = Vec::new();
    for home in homes {
        nodes.push(home.open().await);
    }
    for node in &nodes {
        assert_eq!(node.group.cluster(), Some(CLUSTER));
        assert_eq!(node.registry(), before, "from its own disk, before any node leads");
    }
    nodes[2].commit_change().await;
    wait_until_equal(&all(&nodes)).await;
}

#[tokio::test(flavor = "current_thread")]
async fn a_voter_that_started_early_waits_for_its_turn_when_a_majority_is_back() {
    let (settings, mut homes) = (Settings::new(5 * NODE_TIMEOUT_MS), Vec::new());
    for node in group_of(3).await {
        homes.push(Home { settings, ..node.stop().await });
    }
    let third = homes.pop().unwrap().open().await;
    let run = third.group.run().unwrap();
    let vote = run.store.vote();
    platform::sleep_ms(4 * settings.turn_ms()).await;
    // The first voter stays away, so nothing may happen in its turn.
    let second_turn_ms = platform::now_ms() + settings.timeout_ms() + settings.turn_ms();
    let _second = homes.pop().unwrap().open().await;
    let term = |vote: Option<Vote<u64>>| vote.map(|vote| vote.leader_id.term);
    wait_until("an election", async || term(run.store.vote()) > term(vote)).await;
    assert!(platform::now_ms() >= second_turn_ms);
    third.commit_change().await;
}

#[tokio::test(flavor = "current_thread")]
async fn a_member_whose_log_is_too_short_to_win_may_not_stand() {
    let (leader, mut others) = split(group_of(3).await);
    let clients = leader.group.run().unwrap().clients.clone();
    let _homes = [others.pop().unwrap().stop().await, leader.stop().await];
    let store = others[0].group.run().unwrap().store.clone();
    let may_stand = async |lacking: u64| {
        let mut client = clients.client_for(&RaftMember::new(others[0].id()));
        let last = store.last_log_id().map(|last| LogId { index: last.index - lacking, ..last });
        let answer = client.ask(Question::MayStand(last), Duration::from_millis(TIMEOUT_MS)).await;
        matches!(answer.unwrap(), Answer::MayStand(true))
    };
    wait_until("the leader is missed", async || may_stand(0).await).await;
    assert!(!may_stand(1).await);
}

#[tokio::test(flavor = "current_thread")]
async fn a_minority_commits_nothing_and_returns_an_error() {
    let (leader, mut others) = split(group_of(3).await);
    let mut homes = Vec::new();
    while let Some(node) = others.pop() {
        homes.push(node.stop().await);
    }
    let before = leader.registry();
    let begun_ms = platform::now_ms();
    let refused = leader.bump().await.unwrap_err();
    assert!(matches!(refused, ProposalError::OutcomeUnknown(_)), "{refused}");
    assert!(platform::now_ms() - begun_ms < 3 * NODE_TIMEOUT_MS, "an error, not for ever");
    assert_eq!(leader.registry(), before);
    let home = leader.stop().await;
    let follower = homes.pop().unwrap().open().await;
    assert_eq!(follower.bump().await, Err(ProposalError::NoLeader));
    let back = home.open().await;
    follower.commit_change().await;
    wait_until_equal(&[&follower, &back]).await;
}

#[tokio::test(flavor = "current_thread")]
async fn forgetting_a_node_is_tried_for_longer_and_an_unknown_outcome_stays_unknown() {
    let (leader, others) = split(group_of(3).await);
    let forget = Change::ForgetNode { node: others[0].id(), by: leader.id() };
    let mut homes = Vec::new();
    for node in others {
        homes.push(node.stop().await);
    }
    let begun_ms = platform::now_ms();
    let refused = leader.group.propose(forget).await.unwrap_err();
    assert!(platform::now_ms() - begun_ms >= 3 * NODE_TIMEOUT_MS, "it gave up early: {refused}");
    assert!(matches!(refused, ProposalError::OutcomeUnknown(_)), "it is in the leader's log: {refused}");
}

#[tokio::test(flavor = "current_thread")]
async fn an_overwritten_change_is_void_only_when_a_newer_leader_has_committed_a_log_without_it() {
    for (commits, brings_it_back) in [(true, false), (true, true), (false, false)] {
        // No timer may end the wait for a commit that does come.
        let settings = Settings::new(if commits { TIMEOUT_MS } else { NODE_TIMEOUT_MS });
        let node = fresh_with(1, settings).await;
        node.found_cluster().await;
        let run = node.group.run().unwrap();
        // The test plays two more voters. They acknowledge nothing, so what this node writes stays open.
        let others = [2, 3].map(|number| (raft_id(id(number)), RaftMember::new(id(number))));
        let last = || run.store.entries().pop().unwrap();
        tokio::select! {
            done = run.raft.change_membership(ChangeMembers::AddVoters(others.into()), true) => panic!("{done:?}"),
            () = wait_until("more voters", async || matches!(last().payload, EntryPayload::Membership(_))) => {}
        }
        let shared = last().log_id;
        // A leader of a later term sends `entries`, and then its own first entry.
        let lead = async |terms_later: u64, mut entries: Vec<Entry<TypeConfig>>, commits: bool| {
            let vote = Vote::new_committed(shared.leader_id.term + terms_later, raft_id(id(2)));
            let log_id = LogId::new(vote.leader_id, shared.index + 1 + entries.len() as u64);
            entries.push(Entry { log_id, payload: EntryPayload::Blank });
            let leader_commit = Some(if commits { log_id } else { shared });
            let request = AppendEntriesRequest { vote, prev_log_id: Some(shared), entries, leader_commit };
            assert!(run.raft.append_entries(request).await.unwrap().is_success());
        };
        let elections = async {
            wait_until("the change is in the log", async || last().log_id > shared).await;
            let change = last();
            lead(1, Vec::new(), false).await;
            lead(100, brings_it_back.then_some(change).into_iter().collect(), commits).await;
        };
        let (outcome, ()) =
            tokio::join!(run.write(LoggedChange(Change::BumpEpoch { node: node.id() })), elections);
        if commits && !brings_it_back {
            assert!(matches!(outcome, WriteOutcome::Void), "{outcome:?}")
        } else {
            assert!(matches!(outcome, WriteOutcome::Unknown(_)), "{commits}: {outcome:?}")
        }
        assert!(run.wait(Duration::from_millis(TIMEOUT_MS), |now| now.current_term > 100).await);
        let later = run.write(LoggedChange(Change::BumpEpoch { node: node.id() })).await;
        assert!(matches!(later, WriteOutcome::NotLeader), "it never had this change: {later:?}");
    }
}

#[tokio::test(flavor = "current_thread")]
async fn a_member_that_joins_late_gets_a_snapshot_and_keeps_it() {
    let settings = Settings { snapshot_after: 20, keep: 5, ..Settings::new(NODE_TIMEOUT_MS) };
    let (one, two) = (fresh_with(1, settings).await, fresh_with(2, settings).await);
    one.found_cluster().await;
    for _ in 0..100 {
        one.bump().await.unwrap();
    }
    let purged = |node: &Node| node.group.run().unwrap().raft.metrics().borrow().purged;
    wait_until("the founder has given entries up", async || purged(&one).is_some_and(|upto| upto.index > 50))
        .await;
    two.join(&one).await;
    wait_until_equal(&[&one, &two]).await;
    let has_none = two.group.run().unwrap().store.snapshot().is_none();
    assert!(!has_none, "the entries are gone at the founder, so it came as a snapshot");
    one.bump().await.unwrap();
    wait_until_equal(&[&one, &two]).await;
    let before = one.registry();
    let (one, two) = (one.stop().await, two.stop().await);
    let (one, two) = (one.open().await, two.open().await);
    assert_eq!((one.registry(), two.registry()), (before.clone(), before));
    one.commit_change().await;
    wait_until_equal(&[&one, &two]).await;
}

/// The addresses and starts in an old registry would make the member refuse the leader.
#[tokio::test(flavor = "current_thread")]
async fn a_member_that_joins_late_publishes_no_registry_of_the_past() {
    let (one, two) = (fresh(1).await, fresh(2).await);
    one.found_cluster().await;
    for _ in 0..150 {
        one.bump().await.unwrap();
    }
    let mut state = two.group.watch();
    let first = async { state.wait_for(|state| state.registry.is_founded()).await.unwrap().registry.clone() };
    let (first, ()) = tokio::join!(first, two.join(&one));
    assert!(first.nodes.contains_key(&two.id()), "it has published version {}", first.version);
}

/// An old registry lacks the joining node, so the node would conclude that it was forgotten.
#[tokio::test(flavor = "current_thread")]
async fn a_member_that_is_stopped_while_it_joins_starts_with_no_registry_of_the_past() {
    let (one, two) = (fresh(1).await, fresh(2).await);
    one.found_cluster().await;
    for _ in 0..100 {
        one.bump().await.unwrap();
    }
    two.group.join(identity(2), CLUSTER, &[]).await.unwrap();
    let (leader, run) = (one.group.run().unwrap(), two.group.run().unwrap());
    let (mut entries, vote) = (leader.store.entries(), leader.store.vote().unwrap());
    let leader_commit = entries.last().map(|entry| entry.log_id);
    entries.truncate(64);
    run.note_committed(leader_commit);
    let request = openraft::raft::AppendEntriesRequest { vote, prev_log_id: None, entries, leader_commit };
    run.raft.append_entries(request).await.unwrap();
    wait_until("it has applied the first entries", async || applied(&two) == 63).await;
    drop(run);
    let two = two.stop().await.open().await;
    assert!(!two.registry().is_founded(), "it goes by version {}", two.registry().version);
}

#[tokio::test(flavor = "current_thread")]
async fn two_nodes_go_on_after_the_voter_was_stopped_while_it_gave_its_vote_to_the_other() {
    use openraft::storage::RaftLogStorageExt;

    let (one, two) = (fresh(1).await, fresh(2).await);
    one.found_cluster().await;
    two.join(&one).await;
    let mut store = one.group.run().unwrap().store.clone();
    one.group.stop().await;
    let [from, to] = [&one, &two].map(|node| crate::messages::raft_id(node.id()));
    let members = [(from, RaftMember::new(one.id())), (to, RaftMember::new(two.id()))];
    for voters in [vec![[from].into(), [to].into()], vec![[to].into()]] {
        let mut log_id = store.entries().last().unwrap().log_id;
        log_id.index += 1;
        let membership = openraft::Membership::new(voters, std::collections::BTreeMap::from(members.clone()));
        let payload = openraft::EntryPayload::Membership(membership);
        store.blocking_append([openraft::Entry { log_id, payload }]).await.unwrap();
    }
    drop(store);
    let one = one.stop().await.open().await;
    one.commit_change().await;
    wait_until_equal(&[&one, &two]).await;
}

#[tokio::test(flavor = "current_thread")]
async fn a_change_that_is_proposed_again_while_it_is_under_way_gets_one_entry() {
    let one = fresh(1).await;
    one.found_cluster().await;
    let run = one.group.run().unwrap();
    let before = run.store.entries().len();
    let durations = holdfast_cluster::registry::durations::Durations { node_timeout_ms: 5000, lease_ms: 900 };
    let propose = || one.group.propose(Change::ReportDurations { node: one.id(), durations });
    let outcomes = tokio::join!(propose(), propose(), propose());
    assert_eq!(outcomes, (Ok(Outcome::Done), Ok(Outcome::Unchanged), Ok(Outcome::Unchanged)));
    assert_eq!(run.store.entries().len(), before + 1);
}

#[tokio::test(flavor = "current_thread")]
async fn a_change_is_proposed_elsewhere_when_the_leader_has_left_the_cluster() {
    let (leader, others) = split(group_of(3).await);
    let directory = tempfile::tempdir().unwrap();
    let _reset = Home { directory, ..leader.stop().await }.open().await;
    let outcome = others[0].bump().await;
    assert!(!format!("{outcome:?}").contains("another cluster"), "{outcome:?}");
    others[0].commit_change().await;
}

#[tokio::test(flavor = "current_thread")]
async fn requests_of_another_clusters_member_are_refused() {
    let one = fresh(1).await;
    let asked = |cluster| {
        let book = AddressBook::default();
        book.learn([&one.record()]);
        let (settings, progress) = (Settings::new(NODE_TIMEOUT_MS), MemberProgress::default());
        let publisher = crate::publisher::Publisher::begin(id(2), Default::default(), book.clone());
        let clients = MemberClients {
            identity: identity(2),
            book,
            cluster,
            settings,
            disk: Default::default(),
            progress,
            forks: crate::forks::Forks::new(publisher),
        };
        async move {
            clients
                .client_for(&RaftMember::new(id(1)))
                .ask(Question::MayStand(None), Duration::from_secs(5))
                .await
        }
    };
    let refused = asked(CLUSTER).await.unwrap_err();
    assert!(matches!(&refused, RequestError::OtherCluster), "{refused}");
    one.found_cluster().await;
    let refused = asked(ClusterId([8; 20])).await.unwrap_err();
    assert!(matches!(&refused, RequestError::OtherCluster), "{refused}");
    assert!(matches!(asked(CLUSTER).await, Ok(Answer::MayStand(_))));
}

#[tokio::test(flavor = "current_thread")]
async fn joining_a_group_drops_the_former_one_durably() {
    let one = fresh(1).await;
    one.found_cluster().await;
    let other = ClusterId([8; 20]);
    one.group.join(identity(1), other, &[]).await.unwrap();
    let forgotten = |node: &Node| {
        assert_eq!(node.group.cluster(), Some(other));
        assert_eq!(node.group_state(), GroupState::default());
        assert_eq!(node.group.run().unwrap().raft.metrics().borrow().last_log_index, None);
    };
    forgotten(&one);
    let one = one.stop().await.open().await;
    forgotten(&one);
    assert_eq!(one.bump().await, Err(ProposalError::NoLeader));
    one.found_cluster().await;
    one.bump().await.unwrap();
}

#[tokio::test(flavor = "current_thread")]
async fn a_node_removed_from_the_registry_leaves_raft_and_can_join_again_empty() {
    let (leader, others) = split(group_of(3).await);
    let gone = others[0].id();
    leader.group.propose(Change::ForgetNode { node: gone, by: leader.id() }).await.unwrap();
    confirm_voters(&leader).await;
    wait_until("it hears of it", async || !others[0].registry().nodes.contains_key(&gone)).await;
    wait_until("it is out", async || members(&leader) == 2 && votes(&leader) == 2).await;
    others[0].join(&leader).await;
    wait_until("it is in", async || members(&leader) == 3).await;
    wait_until_equal(&[&leader, &others[0], &others[1]]).await;
}

#[tokio::test(flavor = "current_thread")]
async fn a_node_forgotten_while_it_was_away_learns_it_from_the_leader() {
    let (leader, mut others) = split(group_of(3).await);
    let gone = others[0].id();
    let home = others.remove(0).stop().await;
    leader.group.propose(Change::ForgetNode { node: gone, by: leader.id() }).await.unwrap();
    confirm_voters(&leader).await;
    wait_until("the others heard of it", async || !others[0].registry().nodes.contains_key(&gone)).await;
    let back = home.open().await;
    wait_until("it hears of it", async || back.registry().forgotten.contains(&gone)).await;
}

#[tokio::test(flavor = "current_thread")]
#[ignore = "waits ten seconds: .ci/run runs it"]
async fn a_node_removed_from_raft_while_it_was_away_learns_it_by_asking() {
    let (leader, mut others) = split(group_of(3).await);
    let gone = others[0].id();
    let home = others.remove(0).stop().await;
    assert!(!others[0].group.was_forgotten().await);
    leader.group.propose(Change::ForgetNode { node: gone, by: leader.id() }).await.unwrap();
    confirm_voters(&leader).await;
    wait_until("Raft has let it go", async || members(&leader) == 2 && votes(&leader) == 2).await;
    let back = home.open().await;
    wait_until("it has asked", async || back.group.was_forgotten().await).await;
    assert!(back.registry().nodes.contains_key(&gone), "no node has told it");
    assert!(!others[0].group.was_forgotten().await && !leader.group.was_forgotten().await);
}

#[tokio::test(flavor = "current_thread")]
async fn a_voter_that_lost_its_log_joins_again_and_the_group_goes_on() {
    let (leader, others) = split(group_of(3).await);
    for _ in 0..5 {
        leader.bump().await.unwrap();
    }
    wait_until_equal(&[&leader, &others[0], &others[1]]).await;
    let last = applied(&leader);
    others[0].group.join(identity(others[0].home.number), CLUSTER, &[]).await.unwrap();
    wait_until("it has everything again", async || applied(&others[0]) > last).await;
    wait_until("it votes again", async || votes(&leader) == 3 && members(&leader) == 3).await;
    leader.commit_change().await;
    wait_until_equal(&[&leader, &others[0], &others[1]]).await;
    others[0].commit_change().await;
}

#[tokio::test(flavor = "current_thread")]
async fn a_voter_that_receives_nothing_does_not_unseat_the_leader_of_the_others() {
    let (leader, mut others) = split(group_of(3).await);
    // Its own requests still arrive at the others.
    others[0].serving.shutdown().await;
    let mut quiet = false;
    for _ in 0..4 {
        let before = (term(&others[1]), others[1].group_state().leader);
        platform::sleep_ms(2 * NODE_TIMEOUT_MS).await;
        quiet |= (term(&others[1]), others[1].group_state().leader) == before;
        if quiet {
            break;
        }
    }
    assert!(quiet, "elections all the time");
    others[1].commit_change().await;
    leader.commit_change().await;
}

/// The path between the node and the leader is cut, but both reach the third voter.
#[tokio::test(flavor = "current_thread")]
async fn a_node_that_does_not_reach_the_leader_proposes_and_learns_through_another_voter() {
    let (leader, mut others) = split(group_of(3).await);
    // Nothing arrives at this node any more. Its own requests still arrive at the third one.
    others[0].serving.shutdown().await;
    let nowhere: SocketAddr = "255.255.255.255:1".parse().unwrap();
    let (cut_off, third) = (&others[0], &others[1]);
    let book = cut_off.group.run().unwrap().clients.book.clone();
    book.learn_at(leader.id(), NodeAddresses { bus: nowhere, data: nowhere });
    assert!(matches!(cut_off.bump().await, Ok(Outcome::Epoch(_))));
    wait_until("it has its own change", async || {
        let (sender, registry_version) = (third.id(), third.registry().version);
        cut_off.group.on_gossip(&Header { cluster: CLUSTER, sender, registry_version, ..Header::default() });
        cut_off.registry().version == registry_version
    })
    .await;
}

#[tokio::test(flavor = "current_thread")]
async fn raft_stops_when_its_log_cannot_be_written() {
    let one = fresh(1).await;
    one.found_cluster().await;
    // This has the effect of a failing disk: everything that Raft writes from now on is refused.
    let mut store = one.group.run().unwrap().store.clone();
    store.begin(Group { cluster: CLUSTER, founder: true }).await.unwrap();
    let before = one.registry();
    let first = one.bump().await.unwrap_err();
    assert!(matches!(first, ProposalError::OutcomeUnknown(_)), "{first}");
    wait_until("no node leads", async || one.group_state().leader.is_none()).await;
    let second = one.bump().await.unwrap_err();
    assert!(matches!(second, ProposalError::Stopped(_)), "{second}");
    assert_eq!(one.registry(), before);
}

#[tokio::test(flavor = "current_thread")]
async fn a_node_whose_raft_has_stopped_says_so_and_goes_on_through_other_members() {
    let (leader, others) = split(group_of(3).await);
    let broken = &others[0];
    let mut store = broken.group.run().unwrap().store.clone();
    store.begin(Group { cluster: CLUSTER, founder: false }).await.unwrap();
    leader.commit_change().await;
    wait_until("its Raft has stopped", async || broken.group_state().has_stopped).await;
    assert!(matches!(broken.bump().await, Ok(Outcome::Epoch(_))));
    wait_until("it is told what was decided", async || {
        let (sender, registry_version) = (leader.id(), leader.registry().version);
        broken.group.on_gossip(&Header { cluster: CLUSTER, sender, registry_version, ..Header::default() });
        broken.registry().version == registry_version
    })
    .await;
}

/// The node has moved to another address, which no other node knows yet.
#[tokio::test(flavor = "current_thread")]
async fn a_node_that_no_member_reaches_can_propose_although_the_leader_that_it_knew_is_gone() {
    let voting = group_of(3).await;
    let mut moved = fresh(4).await;
    moved.join(&voting[0]).await;
    wait_until_equal(&[&voting[0], &moved]).await;
    moved.serving.shutdown().await;
    let (leader, others) = split(voting);
    leader.stop().await;
    others[0].commit_change().await;
    assert!(matches!(moved.bump().await, Ok(Outcome::Epoch(_))));
}
