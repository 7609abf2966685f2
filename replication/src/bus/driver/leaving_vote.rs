//! A voter of the metadata group leaves the cluster for good. If too few other voters are left that answer,
//! the rest could never elect a leader again: a cluster of two nodes has one voter. So other nodes vote in
//! its place before it leaves. A node that only stops passes its vote on, too, if another node can take it.

use std::sync::Arc;

use holdfast_cluster::change::{Change, Outcome};
use holdfast_cluster::interface::Input;
use holdfast_cluster::registry::Registry;
use holdfast_cluster::view::{Health, View};
use holdfast_cluster::voters::{is_vote_needed, voters_without};
use holdfast_ids::NodeId;

use super::{Driver, TaskResult};
use crate::metadata_group::{GroupState, MetadataGroup, ProposalError};
use crate::platform;
use crate::requests::{Answer, RequestFailure};
use crate::status::Status;

/// Pause between two looks at who votes.
const PAUSE_MS: u64 = 50;

/// The vote of a node that is about to leave the cluster.
pub(super) struct LeavingVote {
    of: NodeId,
    group: MetadataGroup,
    status: Arc<Status>,
    patience_ms: u64,
}

impl Driver {
    /// The vote of this node or another one that is about to leave the cluster.
    pub(super) fn leaving_vote(&self, of: NodeId) -> LeavingVote {
        // A node that fails meanwhile is noticed within the node timeout, and is then no longer waited for.
        let patience_ms = 2 * self.config.settings.node_timeout_ms;
        LeavingVote { of, group: self.group.clone(), status: self.status.clone(), patience_ms }
    }

    /// Whether this node can use a vote. Raft waits for the disk, and a disk that hangs for the shard's log
    /// hangs for Raft's, too, as soon as Raft writes.
    pub(super) fn can_vote(&self) -> bool {
        let disk_hangs = self.group.has_hanging_disk() || self.stream.member.has_hanging_disk();
        !disk_hangs && !self.is_stopping && !self.group_state.borrow().has_stopped
    }

    /// This node is about to stop. Answers when another node has its vote, or when none can take it.
    pub(super) async fn pass_vote_on(&mut self, answer: Answer) {
        self.is_stopping = true;
        self.feed(Input::CanVote(false)).await;
        let me = self.me.identity().node;
        let is_kept = self.cluster.desired_voters(platform::now_ms()).contains(&me);
        let (mut group_state, patience_ms) = (self.group.watch(), self.config.settings.node_timeout_ms);
        platform::spawn(async move {
            let has_passed =
                |state: &GroupState| !state.registry.voters.contains(&me) && !state.voting.contains(&me);
            if !is_kept {
                platform::within_ms(patience_ms, group_state.wait_for(has_passed)).await;
            }
            answer.send(Ok(Outcome::Done)).ok();
        });
    }

    /// CLUSTER FORGET.
    pub(super) fn forget(&self, node: NodeId, change: Change, answer: Answer) {
        let registry = self.group_state.borrow().registry.clone();
        // A node that stays a member keeps its vote.
        if let Outcome::Refused(_) = Registry::clone(&registry).apply(&change) {
            return self.propose_for_client(change, answer);
        }
        let (group, result_sender) = (self.group.clone(), self.result_sender.clone());
        let (copy, vote) = (self.leaving_copy(node), self.leaving_vote(node));
        platform::spawn(async move {
            let is_ready = async {
                copy.check_others().await?;
                vote.hand_over().await?;
                // That may have taken a while.
                copy.check_others().await
            };
            let result = match is_ready.await {
                Ok(()) => group.propose(change).await.map_err(RequestFailure::from),
                Err(failure) => Err(failure),
            };
            result_sender.send(TaskResult::Proposed(answer, result)).ok();
        });
    }
}

impl LeavingVote {
    /// Returns when the metadata group does not need this vote, or when no other node is there that could go
    /// on without this one.
    ///
    /// # Errors
    /// When no other node votes in time, or that is not known.
    pub(super) async fn hand_over(self) -> Result<(), RequestFailure> {
        let group_state = self.group.watch();
        let give_up_ms = platform::now_ms() + self.patience_ms;
        loop {
            let GroupState { registry, voting, .. } = group_state.borrow().clone();
            let others = others_that_live(&self.status.view(), self.of);
            let answers = |node| others.contains(&(node, true));
            // Raft follows the registry a moment later.
            let is_needed = [&registry.voters, &*voting]
                .into_iter()
                .any(|voters| is_vote_needed(&registry, voters, self.of, answers));
            // If a voter left during a change of voters, that change might never end.
            let is_changing = registry.voters.contains(&self.of) && !registry.former_voters.is_empty();
            if others.is_empty() || !(is_needed || is_changing) {
                return Ok(());
            }
            if platform::now_ms() >= give_up_ms {
                return Err(RequestFailure::Refused(refusal(&registry, self.of, answers)));
            }
            if let Some(to) = voters_without(&registry, self.of, answers) {
                let from = registry.voters.clone();
                match self.group.propose(Change::SetVoters { from, to }).await {
                    Ok(_) | Err(ProposalError::Refused(_)) => {}
                    Err(error) => return Err(error.into()),
                }
            }
            platform::sleep_ms(PAUSE_MS).await;
        }
    }
}

/// Says why `leaving` cannot leave, and what the operator can do.
fn refusal(registry: &Registry, leaving: NodeId, answers: impl Fn(NodeId) -> bool) -> String {
    let silent = registry.voters.iter().filter(|voter| **voter != leaving && !answers(**voter));
    let silent: Vec<String> = silent.map(NodeId::to_string).collect();
    let why = if silent.is_empty() {
        "no other node can vote yet".to_owned()
    } else {
        let ids = silent.join(", ");
        format!(
            "other voters do not answer. Start them again, or first remove them with CLUSTER FORGET: {ids}"
        )
    };
    format!("ERR The metadata group needs the vote of node {leaving}: {why}")
}

/// The other nodes that are under no suspicion, each with whether there is a connection to it.
fn others_that_live(view: &View, than: NodeId) -> Vec<(NodeId, bool)> {
    let others = view.nodes.iter().filter(|node| node.record.id != than);
    let living = others.filter(|node| node.liveness.health == Health::Fine);
    living.map(|node| (node.record.id, node.liveness.connected)).collect()
}
