//! Decides which member of the metadata group a node outside the group asks for updates, and checks the
//! answers. The node repeatedly asks one member, called its *sync source*. The sync source answers as soon as
//! something has changed. Gossip shows whether other nodes hold a newer registry. A node that stays behind
//! asks the node that holds the newer registry, and changes its sync source.
//!
//! This module uses no socket and no clock. A node in the group also uses this module, but asks no other node
//! while Raft keeps its registry current.

use std::sync::Arc;

use holdfast_cluster::Registry;
use holdfast_cluster::gossip::random::Random;
use holdfast_cluster::registry::voters::GROUP_MEMBERS_MAX;
use holdfast_ids::NodeId;

use crate::messages::sync::{Having, News, digest};
use crate::publisher::{Decided, GroupState};
use crate::settings::Settings;

/// A node counts as behind when another node has had a newer registry for this long. Normally, the member
/// that the node polls (its sync source) delivers a change within a few milliseconds.
const BEHIND_MS: u64 = 200;
/// Pause after a question that was not answered.
const RETRY_MS: u64 = 100;
/// While no request is pending, the next decision is made after this time at the latest.
const IDLE_MS: u64 = 60_000;

/// What this node knows when it decides.
pub struct Situation<'a> {
    /// The newest decisions of the metadata group that this node has.
    pub newest: &'a Decided,
    /// The version of the registry that Raft has delivered.
    pub version_of_raft: u64,
    /// The nodes whose addresses are known. They are used for as long as this node has no registry.
    pub seeds: &'a [NodeId],
}

/// What to do next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Next {
    /// Ask the given node for changes of the registry, and abandon any pending request.
    Ask(NodeId),
    /// Wait for the answer to the present question, for at most this time.
    Await {
        /// Milliseconds.
        ms: u64,
    },
    /// Ask no node now. Decide again after this time at the latest.
    Rest {
        /// Milliseconds.
        ms: u64,
    },
}

/// A node with a newer registry than this one.
#[derive(Clone, Copy, Debug)]
struct Ahead {
    node: NodeId,
    version: u64,
    since_ms: u64,
}

#[derive(Clone, Copy, Debug)]
struct Asked {
    node: NodeId,
    at_ms: u64,
    /// The asked node is known to have a newer registry, so asking another one would not be faster.
    has_news: bool,
}

/// The schedule of one node's registry sync.
pub struct SyncSchedule {
    me: NodeId,
    settings: Settings,
    random: Random,
    started_ms: Option<u64>,
    asked: Option<Asked>,
    /// The node that answered last, if it is a member of the group.
    sync_source: Option<NodeId>,
    /// The last node that failed to answer, or answered too late.
    avoided: Option<NodeId>,
    ahead: Option<Ahead>,
    not_before_ms: u64,
    /// This node's Raft has stopped.
    raft_has_stopped: bool,
    /// What the last answer said about leader and voters.
    told: Having,
    /// The last delta did not reproduce the sync source's registry, so the whole registry is requested.
    is_wrong: bool,
    /// How often `is_wrong` was set.
    times_wrong: u64,
}

impl SyncSchedule {
    /// Creates the schedule for the node `me`. `seed` initializes the random number generator.
    pub fn new(me: NodeId, settings: Settings, seed: u64) -> Self {
        Self {
            me,
            settings,
            random: Random::new(seed),
            started_ms: None,
            asked: None,
            sync_source: None,
            avoided: None,
            ahead: None,
            not_before_ms: 0,
            raft_has_stopped: false,
            told: Having::default(),
            is_wrong: false,
            times_wrong: 0,
        }
    }

    /// How often applying an answer did not reproduce the registry of the member that sent it.
    pub fn times_wrong(&self) -> u64 {
        self.times_wrong
    }

    /// Notes from gossip that `node` has registry version `version`.
    pub fn on_gossip(&mut self, now_ms: u64, node: NodeId, version: u64) {
        self.ahead.get_or_insert(Ahead { node, version, since_ms: now_ms });
    }

    /// Decides what to do now.
    pub fn next(&mut self, now_ms: u64, situation: &Situation<'_>) -> Next {
        let started_ms = *self.started_ms.get_or_insert(now_ms);
        let GroupState { registry, leader, has_stopped, .. } = &situation.newest.state;
        self.raft_has_stopped = *has_stopped;
        self.ahead = self.ahead.filter(|ahead| ahead.version > registry.version);
        let is_due = |at_ms: u64| if now_ms >= at_ms { Ok(()) } else { Err(at_ms - now_ms) };
        let needs_sync = if !registry.is_founded() {
            // In a small cluster, the leader sends the registry to every node through Raft, so there is no
            // need to ask at once.
            let is_large = situation.seeds.len() > GROUP_MEMBERS_MAX;
            if is_large { Ok(()) } else { is_due(started_ms + BEHIND_MS) }
        } else if !registry.is_in_group(self.me) || situation.version_of_raft < registry.version {
            Ok(())
        } else {
            // The group may have removed this node while it was away.
            let timeout_ms = self.timeout_ms();
            self.ahead.map_or(Err(IDLE_MS), |ahead| is_due(ahead.since_ms + timeout_ms))
        };
        if let Err(ms) = needs_sync {
            self.asked = None;
            self.sync_source = None;
            return Next::Rest { ms };
        }
        let late = self.ahead.filter(|ahead| now_ms >= ahead.since_ms + BEHIND_MS);
        if let Some(asked) = self.asked {
            let deadline_ms = asked.at_ms + self.settings.sync_timeout_ms();
            if now_ms < deadline_ms && (late.is_none() || asked.has_news) {
                let behind_ms = self.ahead.map_or(deadline_ms, |ahead| ahead.since_ms + BEHIND_MS);
                let until_ms = if asked.has_news { deadline_ms } else { deadline_ms.min(behind_ms) };
                return Next::Await { ms: until_ms - now_ms };
            }
            self.abandon(asked);
        } else if let Err(ms) = is_due(self.not_before_ms) {
            return Next::Rest { ms };
        }
        let late = late.filter(|ahead| Some(ahead.node) != self.avoided);
        let Some(node) =
            late.map(|ahead| ahead.node).or(self.sync_source).or_else(|| self.choose(situation, *leader))
        else {
            return Next::Rest { ms: BEHIND_MS };
        };
        self.asked = Some(Asked { node, at_ms: now_ms, has_news: late.is_some() || !registry.is_founded() });
        Next::Ask(node)
    }

    /// What to tell the sync source about the registry that this node has.
    pub fn having(&mut self, registry: &Registry) -> Having {
        if self.is_wrong {
            return Having { version: 0, ..self.told.clone() };
        }
        if self.told.version != registry.version {
            // This registry came from Raft or from the disk, so its digest is not known yet.
            self.told.version = registry.version;
            self.told.digest = digest(registry);
        }
        self.told.clone()
    }

    /// Applies the answer of `node`. Returns the new state; `None` if the result has the wrong digest.
    pub fn on_news(&mut self, node: NodeId, newest: &Decided, news: News) -> Option<Decided> {
        self.asked = None;
        let News { delta, digest: wanted, entry, leader, voting } = news;
        let mut now = newest.clone();
        // A duplicate or late delta does not apply, and is ignored.
        let is_whole = delta.as_ref().is_some_and(|delta| delta.since == 0);
        let registry = delta.and_then(|delta| delta.apply_to(&newest.state.registry));
        let is_older = |registry: &Registry| registry.version < newest.state.registry.version;
        if let Some(registry) = registry.filter(|registry| !is_older(registry)) {
            // A whole registry needs no check. Its digest may differ if the sender runs another holdfast
            // version.
            self.is_wrong = !is_whole && digest(&registry) != wanted;
            if self.is_wrong {
                self.times_wrong += 1;
                return None;
            }
            self.told.version = registry.version;
            self.told.digest = wanted;
            now.state.registry = Arc::new(registry);
            now.entry = entry;
        }
        self.sync_source = now.state.registry.is_in_group(node).then_some(node);
        self.avoided = None;
        if leader.is_some() {
            self.told.leader = leader;
            self.told.voting = voting.clone();
            now.state.leader = leader;
            now.state.voting = Arc::new(voting);
        }
        Some(now)
    }

    /// Notes that the question failed.
    pub fn on_failure(&mut self, now_ms: u64) {
        if let Some(asked) = self.asked {
            self.abandon(asked);
        }
        self.not_before_ms = now_ms + RETRY_MS + self.random.below(RETRY_MS as usize) as u64;
    }

    /// Notes that the asked node does not serve registry sync, because the leader sends the registry to all
    /// nodes through Raft.
    pub fn on_refusal(&mut self, now_ms: u64) {
        self.asked = None;
        self.sync_source = None;
        self.ahead = None;
        self.not_before_ms = now_ms + self.timeout_ms();
    }

    /// How long this node's Raft may lag behind other nodes before this node fetches the registry from
    /// another member instead.
    fn timeout_ms(&self) -> u64 {
        if self.raft_has_stopped { BEHIND_MS } else { self.settings.timeout_ms() }
    }

    fn abandon(&mut self, asked: Asked) {
        self.asked = None;
        self.sync_source = None;
        self.avoided = Some(asked.node);
        if self.ahead.is_some_and(|ahead| ahead.node == asked.node) {
            self.ahead = None; // Gossip shows it again, perhaps with another node.
        }
    }

    /// Chooses a random member of the metadata group to ask. The leader is avoided if possible, to reduce its
    /// load.
    fn choose(&mut self, situation: &Situation<'_>, leader: Option<NodeId>) -> Option<NodeId> {
        let registry = &situation.newest.state.registry;
        let members = registry.voters.iter().chain(registry.learners.iter().flatten());
        let others: Vec<NodeId> = if registry.is_founded() {
            members.copied().filter(|node| *node != self.me).collect()
        } else {
            situation.seeds.iter().copied().filter(|node| *node != self.me).collect()
        };
        let is_better = |node: &NodeId| Some(*node) != leader && Some(*node) != self.avoided;
        let better: Vec<NodeId> = others.iter().copied().filter(is_better).collect();
        let from = if better.is_empty() { others } else { better };
        from.get(self.random.below(from.len())).copied()
    }
}
