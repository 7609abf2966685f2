//! Decides when this node stands for election as Raft leader. It does so only if a majority of the voters has
//! not heard from a leader recently either. So a node that was cut off for a while, or has a bad connection,
//! does not unseat a leader that all other nodes can hear. Nor does a node whose log is too short to win.
//! (This is the pre-vote of Ongaro's dissertation, section 9.6. openraft 0.9 does not support pre-vote, so
//! its own elections are disabled.)
//!
//! A leader counts as gone when it has been silent for a while. It counts as gone at once when its host
//! refuses connections. In that case the leader's process has ended, and a shard whose master ran in the same
//! process is waiting for the next leader.
//!
//! A member can also take over from a live leader, with that leader's consent (section 3.10 of the
//! dissertation).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use holdfast_net::platform;
use holdfast_storage::platform::locks::Mutex;
use openraft::{LogId, Raft};
use tokio::task::JoinSet;

use super::disk_time::DiskTime;
use super::log_store::LogStore;
use super::network::{MemberClient, MemberClients};
use super::raft_state::Metrics;
use super::settings::Settings;
use crate::messages::{Answer, Question, TypeConfig};

/// Longest pause between two checks whether there is a leader.
const LOOK_MS_MAX: u64 = 100;
/// After the leader's process has ended, members stand for election one after the other, each this much later
/// than the one before it, to avoid split votes.
const TURN_MS: u64 = 150;
/// Pause between two checks whether it is this node's turn.
const TURN_LOOK_MS: u64 = 20;
/// A leader's last messages may still be read for this long after its process is known to have ended.
const LATE_MESSAGES_MS: u64 = 500;
/// The time that a candidate gets to win an election. It must allow for syncing the votes to disk. The time
/// doubles after each failure, up to a limit.
const CANDIDATE_MS: u64 = 300;
const CANDIDATE_MS_MAX: u64 = 3000;
/// A candidate gets extra time for this many disk syncs: one for the voter's vote, one for the candidate's
/// own first entry, and one in reserve.
const CANDIDATE_SYNCS: u64 = 3;
/// A member asks to become the leader only after it has wanted to lead for this long. This lets the changes
/// of a node that has just become master be committed first.
const TAKE_OVER_AFTER_MS: u64 = 500;
/// Pause after an attempt to take over.
const TAKE_OVER_AGAIN_MS: u64 = 3000;

/// When this node last heard from a leader, and whether that leader's process has ended.
#[derive(Clone, Default)]
pub struct LeaderWatch {
    last: Arc<Mutex<LastLeader>>,
    /// The cluster core has found that this node is unfit to lead, for example because it is cut off.
    must_not_lead: Arc<AtomicBool>,
    wants_lead: Arc<AtomicBool>,
    /// Until this time, this leader expects another member to take over.
    gives_way_until_ms: Arc<AtomicU64>,
    disk: DiskTime,
}

#[derive(Default)]
struct LastLeader {
    heard_ms: u64,
    id: Option<u64>,
    has_ended: bool,
    /// When `has_ended` was set.
    ended_ms: u64,
    /// This node has voted for another member, and gives that member until this time to win.
    voted_until_ms: u64,
    /// The highest term in which this node has refused its vote.
    refused_term: u64,
}

impl LeaderWatch {
    /// The state after a start. The leader's silence is counted from now, so that a leader has time to make
    /// itself heard.
    pub fn now(disk: DiskTime) -> Self {
        let leader_watch = Self { disk, ..Self::default() };
        leader_watch.last.lock().heard_ms = platform::now_ms();
        leader_watch
    }

    /// Notes a message from `leader`.
    pub fn note_message(&self, leader: Option<u64>) {
        let (mut last, now_ms) = (self.last.lock(), platform::now_ms());
        if last.has_ended && last.id == leader && now_ms < last.ended_ms + LATE_MESSAGES_MS {
            return;
        }
        *last = LastLeader { heard_ms: now_ms, id: leader, ..LastLeader::default() };
    }

    /// Notes that the host of `member` refuses connections.
    pub fn note_ended(&self, member: u64) {
        let mut last = self.last.lock();
        if last.id == Some(member) && !last.has_ended {
            last.has_ended = true;
            last.ended_ms = platform::now_ms();
        }
    }

    /// Notes whether this node is unfit to lead, for example because most voters do not answer its gossip.
    pub fn set_must_not_lead(&self, must_not_lead: bool) {
        self.must_not_lead.store(must_not_lead, Ordering::Relaxed);
    }

    /// Notes whether this node should take over from a living leader.
    pub fn set_wants_lead(&self, wants_lead: bool) {
        self.wants_lead.store(wants_lead, Ordering::Relaxed);
    }

    /// Notes that another member is about to take over from this leader.
    pub fn give_way(&self) {
        self.gives_way_until_ms.store(platform::now_ms() + CANDIDATE_MS, Ordering::Relaxed);
    }

    /// Whether another member is about to take over.
    pub fn gives_way(&self) -> bool {
        platform::now_ms() < self.gives_way_until_ms.load(Ordering::Relaxed)
    }

    /// Whether this node may lead.
    pub fn may_lead(&self) -> bool {
        !self.must_not_lead.load(Ordering::Relaxed)
    }

    /// Notes that this node has voted for a candidate.
    pub fn note_vote(&self) {
        self.last.lock().voted_until_ms =
            platform::now_ms() + CANDIDATE_MS + CANDIDATE_SYNCS * self.disk.sync_ms();
    }

    /// Notes that this node stands for election, and allows time for the syncs that the vote needs.
    fn note_own_vote(&self) {
        let mut last = self.last.lock();
        last.voted_until_ms =
            last.voted_until_ms.max(platform::now_ms() + CANDIDATE_SYNCS * self.disk.sync_ms());
    }

    /// Notes that this node has refused a candidate its vote.
    pub fn note_refusal(&self, term: u64) {
        let mut last = self.last.lock();
        last.refused_term = last.refused_term.max(term);
    }

    /// By how many terms this node advances from `term` when it stands for election. openraft rejects a
    /// candidate whose log is too short, but does not adopt that candidate's term. If this node advanced by
    /// only one term, it would tie with that candidate, and would lose if the candidate has the higher id.
    /// That could repeat for ever without a winner.
    fn terms_to_advance(&self, term: u64) -> u64 {
        if self.last.lock().refused_term > term { 2 } else { 1 }
    }

    /// The last leader, if its process has ended.
    fn ended_leader(&self) -> Option<u64> {
        let last = self.last.lock();
        last.id.filter(|_| last.has_ended)
    }

    /// Whether the last leader has been silent for `silent_ms`, and this node is not waiting for a candidate
    /// that it voted for.
    fn is_vacant_since(&self, silent_ms: u64) -> bool {
        let (last, now_ms) = (self.last.lock(), platform::now_ms());
        now_ms >= last.voted_until_ms && now_ms.saturating_sub(last.heard_ms) >= silent_ms
    }

    /// Whether there may be a leader, as far as this node knows. That is the case if this node is the leader
    /// and has a majority, or if it has heard from a leader recently.
    pub fn may_have_leader(&self, metrics: &Metrics, settings: Settings) -> bool {
        let slow_ms = Settings::slow_silence_ms(&self.disk);
        if metrics.current_leader == Some(metrics.id) {
            return metrics.millis_since_quorum_ack.is_some_and(|ms| ms < settings.lease_ms() + slow_ms);
        }
        let last = self.last.lock();
        !last.has_ended && platform::now_ms() < last.heard_ms + settings.timeout_ms() + slow_ms
    }
}

/// Makes this node stand for election when it should.
pub async fn follow(
    raft: Raft<TypeConfig>,
    store: LogStore,
    leader_watch: LeaderWatch,
    clients: MemberClients,
    settings: Settings,
) {
    let metrics = raft.metrics();
    let mut candidate_ms = CANDIDATE_MS;
    loop {
        let now = metrics.borrow().clone();
        if now.running_state.is_err() {
            return;
        }
        let leads = now.current_leader == Some(now.id);
        let may_lead = leader_watch.may_lead();
        // If this node sends no heartbeats, the other members elect another leader.
        raft.runtime_config().heartbeat(may_lead);
        // Raft's own elections are disabled while this node is not the leader, because they repeat at once:
        // on slow disks a candidate would stand again before it has collected the votes. On slow disks they
        // are also disabled for a leader. The leader would stand for election as soon as it has stored its
        // vote for its successor, the successor would do the same, and so on.
        raft.runtime_config().elect(leads && may_lead && !leader_watch.disk.is_slow());
        let may_have_leader = leader_watch.may_have_leader(&now, settings);
        // After a start, this node only assumes that there is a leader, until it hears from one.
        clients.forks.set_has_leader(may_have_leader && (leads || leader_watch.last.lock().id.is_some()));
        if may_have_leader {
            candidate_ms = CANDIDATE_MS;
        }
        let votes = now.membership_config.membership().voter_ids().any(|id| id == now.id);
        if votes
            && may_lead
            && is_due(&leader_watch, &now, settings)
            && majority_agrees(
                &now,
                store.last_log_id(),
                &clients,
                until_turn_ms(&leader_watch, &now, settings),
                || leader_watch.may_lead() && is_due(&leader_watch, &metrics.borrow(), settings),
            )
            .await
        {
            for _ in 0..leader_watch.terms_to_advance(now.current_term) {
                if raft.trigger().elect().await.is_err() {
                    return;
                }
            }
            platform::sleep_ms(candidate_ms + fastrand::u64(..candidate_ms)).await;
            // Raft requests votes only once its own vote is on the disk.
            let disk = &leader_watch.disk;
            while disk.is_busy() {
                platform::sleep_ms(TURN_LOOK_MS).await;
            }
            leader_watch.note_own_vote();
            candidate_ms = (candidate_ms * 2).min(CANDIDATE_MS_MAX);
        } else {
            let look_ms = (settings.heartbeat_ms() / 2).min(LOOK_MS_MAX);
            platform::sleep_ms(if leader_watch.ended_leader().is_some() { TURN_LOOK_MS } else { look_ms })
                .await;
        }
    }
}

/// Makes this node the Raft leader whenever it wants to lead and the current leader agrees.
pub async fn take_over(
    raft: Raft<TypeConfig>,
    store: LogStore,
    leader_watch: LeaderWatch,
    clients: MemberClients,
) {
    let metrics = raft.metrics();
    let settings = clients.settings;
    // Do not take over on a slow disk, because the election would stop the metadata group for seconds.
    let is_wanted = || {
        leader_watch.wants_lead.load(Ordering::Relaxed)
            && leader_watch.may_lead()
            && !leader_watch.disk.is_slow()
    };
    loop {
        let was_wanted = is_wanted();
        platform::sleep_ms(TAKE_OVER_AFTER_MS).await;
        if !was_wanted || !is_wanted() {
            continue;
        }
        let before = metrics.borrow().clone();
        let leader = before.current_leader.filter(|_| before.state.is_follower());
        let Some(leader) = leader.and_then(|id| before.membership_config.membership().get_node(&id)) else {
            continue;
        };
        let last = store.last_log_id();
        let within = Duration::from_millis(settings.timeout_ms());
        let answer = clients.client_for(leader).ask(Question::MayTakeOver(last), within).await;
        let is_unchanged = metrics.borrow().vote == before.vote && store.last_log_id() == last;
        if !matches!(answer, Ok(Answer::MayStand(true))) || !is_unchanged || !is_wanted() {
            continue;
        }
        // The old leader votes at once, which gives a majority among three voters. The other voters refuse
        // until the old leader's lease has ended, and have to be asked again.
        for _ in 0..2 {
            if raft.trigger().elect().await.is_err() {
                return;
            }
            platform::sleep_ms(settings.raft_lease_ms() + LOOK_MS_MAX).await;
            if !metrics.borrow().state.is_candidate() || leader_watch.disk.is_busy() {
                break;
            }
        }
        platform::sleep_ms(TAKE_OVER_AGAIN_MS).await;
    }
}

/// Whether the last leader has been silent for so long that it is this node's turn to stand for election.
fn is_due(leader_watch: &LeaderWatch, metrics: &Metrics, settings: Settings) -> bool {
    // Do not stand for election while the disk is busy, because Raft may be storing a leader's entries, or a
    // vote.
    if metrics.current_leader == Some(metrics.id) || leader_watch.disk.is_busy() {
        return false;
    }
    let silent_ms = match leader_watch.ended_leader() {
        // Raft's members grant no vote before the old leader's lease has expired.
        Some(_) => settings.raft_lease_ms(),
        None => settings.timeout_ms() + Settings::slow_silence_ms(&leader_watch.disk),
    };
    leader_watch.is_vacant_since(silent_ms + until_turn_ms(leader_watch, metrics, settings))
}

/// How long this node waits for the voters that are to stand for election before it, ms.
fn until_turn_ms(leader_watch: &LeaderWatch, metrics: &Metrics, settings: Settings) -> u64 {
    let voters = metrics.membership_config.membership().voter_ids();
    let ended_leader = leader_watch.ended_leader();
    let earlier = voters.filter(|id| Some(*id) != ended_leader && *id < metrics.id).count() as u64;
    earlier * if ended_leader.is_some() { TURN_MS } else { settings.turn_ms() }
}

/// Whether a majority of the voters, including this node, has not heard from a leader recently. Asks each
/// voter until it agrees, for as long as this node is due to stand for election. So a voter that cannot be
/// reached causes no delay.
///
/// A voter that changes its answer does so for all candidates at once, for example after the nodes have
/// started one by one. The candidates would then stand together and depose each other, so each one waits
/// `until_turn_ms` from that moment.
async fn majority_agrees(
    metrics: &Metrics,
    last: Option<LogId<u64>>,
    clients: &MemberClients,
    until_turn_ms: u64,
    is_due: impl Fn() -> bool,
) -> bool {
    let settings = clients.settings;
    let membership = metrics.membership_config.membership();
    let configs = membership.get_joint_config();
    let mut agreeing = BTreeSet::from([metrics.id]);
    let within = Duration::from_millis(settings.lease_ms());
    let mut asking = JoinSet::new();
    for voter in membership.voter_ids().filter(|id| *id != metrics.id) {
        let Some(member) = membership.get_node(&voter) else { continue };
        let mut client: MemberClient = clients.client_for(member);
        platform::spawn_in(&mut asking, async move {
            let mut has_refused = false;
            loop {
                match client.ask(Question::MayStand(last), within).await {
                    Ok(Answer::MayStand(true)) => {
                        if has_refused {
                            platform::sleep_ms(until_turn_ms).await;
                        }
                        return voter;
                    }
                    Ok(_) => {
                        has_refused = true;
                        platform::sleep_ms(TURN_LOOK_MS).await;
                    }
                    Err(_) => platform::sleep_ms(LOOK_MS_MAX).await,
                }
            }
        });
    }
    let is_majority = |agreeing: &BTreeSet<u64>| {
        !configs.is_empty()
            && configs.iter().all(|voters| voters.intersection(agreeing).count() * 2 > voters.len())
    };
    // Limit the wait, because a voter's agreement that there is no leader becomes outdated.
    let until_ms = platform::now_ms() + settings.connect_ms() + settings.lease_ms();
    while is_due() && platform::now_ms() < until_ms {
        if is_majority(&agreeing) {
            return true;
        }
        match platform::within_ms(TURN_LOOK_MS, asking.join_next()).await {
            Some(Some(agrees)) => agreeing.extend(agrees.ok()),
            Some(None) => break,
            None => {}
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_candidate_overtakes_one_that_it_has_refused() {
        let leader_watch = LeaderWatch::now(DiskTime::default());
        leader_watch.note_refusal(8);
        assert_eq!([7, 8].map(|term| leader_watch.terms_to_advance(term)), [2, 1]);
    }

    #[test]
    fn late_messages_of_an_ended_leader_are_ignored_and_a_new_leader_counts_at_once() {
        let leader_watch = LeaderWatch::now(DiskTime::default());
        leader_watch.note_message(Some(1));
        leader_watch.note_ended(1);
        leader_watch.note_message(Some(1));
        assert_eq!(leader_watch.ended_leader(), Some(1));
        leader_watch.note_message(Some(2));
        assert_eq!(leader_watch.ended_leader(), None);
    }
}
