//! Answers requests of other members.

use std::sync::Arc;

use holdfast_net::links::connect::BusConnection;
use holdfast_net::platform;
use holdfast_net::platform::sabotage::{self, Switch};
use holdfast_net::wire::body;
use holdfast_net::wire::frame::FrameError;
use openraft::raft::AppendEntriesResponse;

use super::run::{Run, WriteOutcome};
use super::{forgotten, proposals};
use crate::messages::sync::Having;
use crate::messages::{Answer, Question, Request};

/// Answers one request after the other until the connection ends. `run` returns this node's running Raft
/// instance, if the node is in a metadata group.
pub async fn serve(run: impl Fn() -> Option<Arc<Run>>, connection: BusConnection) {
    let BusConnection { peer, start, mut reader, mut writer, .. } = connection;
    let talk = async {
        while let Some(question) = reader.next().await? {
            let run = run();
            if run.as_ref().is_some_and(|run| !run.identity.starts.is_present(peer, start)) {
                tracing::warn!(%peer, "a newer process uses the same node id as this peer; the connection \
                    to the older process is closed");
                return Ok(());
            }
            let answer = match body::decode::<Request>(&question) {
                Ok(request) => answer(run, request).await,
                Err(error) => Answer::Failed(error.to_string()),
            };
            match body::encode(&answer) {
                Ok(answer) => writer.send(&answer).await?,
                Err(error) => {
                    tracing::error!(%error, "an answer to a member of the metadata group cannot be encoded");
                    return Ok(());
                }
            }
        }
        Ok::<(), FrameError>(())
    };
    if let Err(error) = talk.await {
        tracing::debug!(%error, %peer, "a connection of the metadata group broke");
    }
}

async fn answer(run: Option<Arc<Run>>, request: Request) -> Answer {
    let Some(run) = run.filter(|run| run.cluster == request.cluster) else { return Answer::OtherCluster };
    let forks = &run.clients.forks;
    // Compare the logs too, and not only the registries. A new leader's first entry does not change the
    // registry, so the registries may still agree although the logs have forked.
    let replaces_committed =
        || matches!(&request.question, Question::Append(append) if run.store.is_contradicted_by(append));
    if (forks.has_forked(&request.side) || replaces_committed()) && !sabotage::is_on(Switch::ForksIgnored) {
        forks.on_fork(&request.side);
        return Answer::Forked(forks.own_side());
    }
    answer_in(&run, request.question).await
}

async fn answer_in(run: &Run, question: Question) -> Answer {
    let failed = |error: String| Answer::Failed(error);
    match question {
        Question::Append(request) => {
            let leader = request.vote.leader_id().voted_for();
            run.note_committed(request.leader_commit);
            let answer = run.raft.append_entries(request).await;
            if answer.as_ref().is_ok_and(|answer| !matches!(answer, AppendEntriesResponse::HigherVote(_))) {
                run.leader_watch.note_message(leader);
            }
            answer.map_or_else(|e| failed(e.to_string()), Answer::Append)
        }
        Question::Vote(request) => {
            let term = request.vote.leader_id().get_term();
            let answer = run.raft.vote(request).await;
            if answer.as_ref().is_ok_and(|answer| answer.vote_granted) {
                run.leader_watch.note_vote();
            } else {
                run.leader_watch.note_refusal(term);
            }
            answer.map_or_else(|e| failed(e.to_string()), Answer::Vote)
        }
        Question::Snapshot(request) => {
            run.leader_watch.note_message(request.vote.leader_id().voted_for());
            run.raft.install_snapshot(request).await.map_or_else(|e| failed(e.to_string()), Answer::Snapshot)
        }
        // Say no, because the asking node's log is too short to get this node's vote. If that node stood for
        // election, its higher term would depose the member that does get the vote.
        Question::MayStand(last) if last < run.store.last_log_id() => Answer::MayStand(false),
        Question::MayStand(_) => {
            let lives = run.leader_watch.may_have_leader(&run.raft.metrics().borrow(), run.settings);
            // While the disk is busy, Raft may be storing a leader's entries or another candidate's vote.
            Answer::MayStand(!lives && !run.store.disk().is_busy() || run.has_hanging_disk())
        }
        Question::MayTakeOver(last) => Answer::MayStand(run.give_way(last)),
        Question::WasForgotten { node, version } => {
            Answer::WasForgotten(forgotten::has_forgotten(&run.registry(), node, version))
        }
        Question::News(having) => news(run, &having).await,
        Question::Propose(change) => match run.write(change.clone()).await {
            WriteOutcome::Done(outcome, index) => Answer::Proposed { outcome, index },
            WriteOutcome::NotLeader => proposals::pass_on(run, &change).await,
            // Leave any retry to the proposer, because the proposer may have abandoned this change by now and
            // made a newer one.
            WriteOutcome::Void => Answer::NotLeader,
            WriteOutcome::Unknown(why) => failed(why),
        },
    }
}

/// Answers a long poll for changes of the registry. The answer is sent when this node's state is newer than
/// `having`, or after a timeout.
async fn news(run: &Run, having: &Having) -> Answer {
    let mut state = run.watch();
    let until_ms = platform::now_ms() + run.settings.sync_pause_ms();
    loop {
        let registry = state.borrow_and_update().registry.clone();
        // In a small cluster, the leader sends the registry to all nodes through Raft. Only a node that the
        // leader cannot reach falls behind.
        let is_behind = having.version > 0 && having.version < registry.version;
        if registry.learners.is_none() && !is_behind {
            return Answer::NoSync;
        }
        // A node that itself gets the registry by registry sync does not report who the leader is. Otherwise
        // two such nodes could keep telling each other about a leader that has failed.
        let leader = run.leader().filter(|_| !run.sync_client.uses_sync() && run.has_leader());
        if let Some(news) = run.sync_client.news_for(having, leader) {
            return Answer::News(Box::new(news));
        }
        let wait_ms = until_ms.saturating_sub(platform::now_ms());
        if !matches!(platform::within_ms(wait_ms, state.changed()).await, Some(Ok(()))) {
            return Answer::News(Box::new(run.sync_client.no_news(leader)));
        }
    }
}
