//! Builds a sync source's answers. An answer contains either the whole registry, or what has changed since
//! the version that the asking node holds. This module uses no socket and no clock. `client.rs` and
//! `answers.rs` call it.

use std::cmp::Ordering;
use std::sync::Arc;

use holdfast_cluster::{Registry, RegistryDelta, RegistryHistory};
use holdfast_net::platform::sabotage::{self, Switch};

use crate::messages::sync::{Having, News, digest};
use crate::publisher::{Decided, GroupState};

/// Remembers in which version each record of the registry changed.
#[derive(Default)]
pub struct SyncSource {
    history: RegistryHistory,
    /// Digest of the newest registry in the history.
    digest: u64,
}

impl SyncSource {
    /// The changes for a node whose state is `having`, or `None` while that node is up to date.
    pub fn news_for(&mut self, having: &Having, newest: &Decided) -> Option<News> {
        let GroupState { registry, leader, voting, .. } = &newest.state;
        self.follow(registry);
        let delta = match having.version.cmp(&registry.version) {
            Ordering::Less => Some(self.since(having.version)),
            Ordering::Equal if having.digest != self.digest => Some(RegistryDelta::whole(registry)),
            Ordering::Equal | Ordering::Greater => None,
        };
        let has_other_leader = leader.is_some() && (having.leader != *leader || having.voting != **voting);
        let is_new = delta.is_some() || has_other_leader;
        is_new.then(|| self.news(delta, newest))
    }

    /// The answer when nothing has changed for a while: it shows that this node is still there.
    pub fn no_news(&mut self, newest: &Decided) -> News {
        self.follow(&newest.state.registry);
        self.news(None, newest)
    }

    fn news(&self, delta: Option<RegistryDelta>, newest: &Decided) -> News {
        let GroupState { leader, voting, .. } = &newest.state;
        let entry = newest.entry;
        let voting = voting.as_ref().clone();
        News { delta, digest: self.digest, entry, leader: *leader, voting }
    }

    fn follow(&mut self, registry: &Arc<Registry>) {
        if !Arc::ptr_eq(registry, self.history.newest()) {
            self.history.follow(registry);
            self.digest = digest(registry);
        }
    }

    fn since(&self, version: u64) -> RegistryDelta {
        let mut delta = self.history.since(version);
        if sabotage::is_on(Switch::DeltaLeftOut) && delta.since > 0 {
            delta.changed.shards.pop_first();
        }
        delta
    }
}
