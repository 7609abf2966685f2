//! Routes proposals to the leader of the metadata group, whichever node that is.

use std::time::Duration;

use holdfast_cluster::{Change, Outcome, ProposalError};
use holdfast_ids::NodeId;
use holdfast_net::platform;

use super::network::RequestError;
use super::publisher::GroupState;
use super::run::{Run, WriteOutcome};
use crate::messages::{Answer, LoggedChange, LoggedOutcome, Question, RaftMember};

/// Pause between two attempts.
const PAUSE_MS: u64 = 20;
/// A proposal to forget a node is tried for this many times the usual time limit. The forgotten node may be
/// the leader, so an election is to be expected, and `redis-cli --cluster del-node` stops at the first node
/// that returns an error.
const FORGET_PATIENCE: u64 = 3;

/// The result of one attempt.
enum Attempt {
    /// The change is committed, at this index.
    Done(LoggedOutcome, u64),
    /// The attempt has no effect, now or later. Try again.
    Again,
    /// Like [`Self::Again`], but because the asked member cannot be reached. Other nodes may be able to reach
    /// it.
    Unreached,
    /// Raft has stopped on this node, and there is no other voter.
    Stopped(String),
    /// The outcome is not known.
    Unknown(String),
}

/// Proposes a change. Waits for a leader for at most [`Run::commit_ms`], and as long again for the commit.
/// [`Change::ForgetNode`] is tried for longer.
///
/// # Errors
/// When the change was refused, there is no leader, or the outcome is not known.
pub async fn propose(run: &Run, change: Change) -> Result<Outcome, ProposalError> {
    let change = LoggedChange(change);
    let is_forget = matches!(change.0, Change::ForgetNode { .. });
    let deadline_ms = platform::now_ms() + run.commit_ms() * if is_forget { FORGET_PATIENCE } else { 1 };
    // An attempt whose outcome is not known may still take effect, whatever later attempts find.
    let mut failure = ProposalError::NoLeader;
    loop {
        match attempt(run, &change).await {
            Attempt::Done(outcome, index) => {
                // Wait briefly until this node has applied the change, so that the requesting client sees it.
                // A node that lags further behind answers anyway.
                let soon = Duration::from_millis(run.settings.append_ms(run.store.disk()));
                let has_effect = !matches!(outcome, LoggedOutcome::Unchanged | LoggedOutcome::Refused(_));
                run.wait_for_entry(index, has_effect, soon).await;
                return outcome.into_result().map_err(ProposalError::Refused);
            }
            Attempt::Stopped(why) => return Err(ProposalError::Stopped(why)),
            // Retry: a repeated ForgetNode changes nothing, and `redis-cli --cluster del-node` sends it to
            // every node while the leader that it removes steps down.
            Attempt::Unknown(why) if is_forget && platform::now_ms() < deadline_ms => {
                failure = ProposalError::OutcomeUnknown(why);
                platform::sleep_ms(PAUSE_MS).await;
            }
            Attempt::Unknown(why) => return Err(ProposalError::OutcomeUnknown(why)),
            Attempt::Again | Attempt::Unreached if platform::now_ms() >= deadline_ms => return Err(failure),
            // Pause before retrying, because each attempt connects to every voter, and on slow disks an
            // election takes many seconds.
            Attempt::Again | Attempt::Unreached => {
                platform::sleep_ms(PAUSE_MS + run.store.disk().sync_ms() / 4).await;
            }
        }
    }
}

/// Returns shortly after another node has replaced `leader`. This ends the wait for a leader that hangs, for
/// example on its disk, and would never answer.
async fn wait_until_replaced(run: &Run, leader: NodeId) {
    let is_another = |state: &GroupState| state.leader.is_some_and(|now| now != leader);
    if run.watch().wait_for(is_another).await.is_err() {
        std::future::pending::<()>().await;
    }
    platform::sleep_ms(run.settings.lease_ms()).await;
}

async fn attempt(run: &Run, change: &LoggedChange) -> Attempt {
    let state = run.raft.metrics().borrow().running_state.clone();
    if let Err(error) = state {
        let is_alone = run.registry().other_voters(run.identity.node).next().is_none();
        return if is_alone {
            Attempt::Stopped(error.to_string())
        } else {
            ask_voters(run, change, None).await
        };
    }
    if run.has_hanging_disk() {
        return ask_voters(run, change, None).await;
    }
    let leader = run.leader().filter(|leader| !run.has_fallen_silent(*leader));
    let Some(leader) = leader else { return ask_voters(run, change, None).await };
    if leader == run.identity.node {
        return match run.write(change.clone()).await {
            WriteOutcome::Done(outcome, index) => Attempt::Done(outcome, index),
            // This node has stepped down. The new leader may be unable to connect to it and tell it so.
            WriteOutcome::NotLeader if !run.leader_watch.may_lead() => ask_voters(run, change, None).await,
            WriteOutcome::NotLeader | WriteOutcome::Void => Attempt::Again,
            WriteOutcome::Unknown(why) => Attempt::Unknown(why),
        };
    }
    let asking = async {
        match ask(run, leader, change).await {
            Attempt::Unreached => ask_voters(run, change, Some(leader)).await,
            tried => tried,
        }
    };
    tokio::select! {
        tried = asking => tried,
        () = wait_until_replaced(run, leader) => Attempt::Unknown("the metadata group's leader changed during the request".into()),
    }
}

/// Sends the change to each voter in turn, except `unreached`. A voter that is not the leader forwards the
/// change to the leader. This lets a master hand over although its disk hangs and its Raft does not know the
/// leader. It also lets a master drop a replica although its network path to the leader is cut.
async fn ask_voters(run: &Run, change: &LoggedChange, unreached: Option<NodeId>) -> Attempt {
    let registry = run.registry();
    let is_other = |voter: &&NodeId| **voter != run.identity.node && Some(**voter) != unreached;
    let mut others: Vec<_> = registry.voters.iter().filter(is_other).collect();
    // A voter that does not answer may still have received the change, so the attempt stops at that voter.
    // The order is random, so that the next attempt may start with another voter.
    fastrand::shuffle(&mut others);
    // Voters that have fallen silent come last.
    others.sort_by_key(|voter| run.has_fallen_silent(**voter));
    for &voter in others {
        match ask(run, voter, change).await {
            Attempt::Again | Attempt::Unreached => {}
            tried => return tried,
        }
    }
    Attempt::Again
}

/// Asks another member to propose the change if it leads.
async fn ask(run: &Run, member: NodeId, change: &LoggedChange) -> Attempt {
    // Use a new connection each time: an old one may be dead without this node knowing it.
    let mut client = run.clients.client_for(&RaftMember::new(member));
    // Also give up when the member's gossip stops. The host of a paused process still accepts connections,
    // but the handshake never completes.
    let falls_silent = async {
        platform::sleep_ms(run.settings.timeout_ms()).await;
        while !run.has_fallen_silent(member) {
            platform::sleep_ms(PAUSE_MS).await;
        }
        platform::sleep_ms(run.settings.lease_ms()).await;
    };
    // After any failure, ask the voters, even if the leader's process has ended. Waiting for the next leader
    // would not work: it may not know this node's new address, so this node might never hear from it.
    tokio::select! {
        connected = client.connect() => if connected.is_err() { return Attempt::Unreached },
        () = falls_silent => return Attempt::Unreached,
    }
    match client.ask(Question::Propose(change.clone()), Duration::from_millis(2 * run.commit_ms())).await {
        Ok(Answer::Proposed { outcome, index }) => Attempt::Done(outcome, index),
        // The member has just left the cluster, perhaps as its leader.
        Err(RequestError::OtherCluster) => Attempt::Unreached,
        Ok(Answer::NotLeader) => Attempt::Again,
        Ok(other) => Attempt::Unknown(format!("the reply does not match the request: {other:?}")),
        Err(error) => Attempt::Unknown(error.to_string()),
    }
}

/// Forwards another node's proposal to the leader, if this node has heard from one lately.
pub async fn pass_on(run: &Run, change: &LoggedChange) -> Answer {
    let leader = run.leader().filter(|leader| *leader != run.identity.node && run.has_leader());
    let Some(leader) = leader.filter(|leader| !run.has_fallen_silent(*leader)) else {
        return Answer::NotLeader;
    };
    match ask(run, leader, change).await {
        Attempt::Done(outcome, index) => Answer::Proposed { outcome, index },
        Attempt::Again | Attempt::Unreached => Answer::NotLeader,
        Attempt::Stopped(why) | Attempt::Unknown(why) => Answer::Failed(why),
    }
}
