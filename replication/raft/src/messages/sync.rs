//! FORMAT: how a node outside the metadata group gets the registry from a member of the group. The node sends
//! its current state ([`Having`]) and gets the changes since then ([`News`]). These are a request and an
//! answer of [`crate::messages`]. Such a node stores the same deltas in its metadata log.
//!
//! Registries are compared by their digest: XXH3 (64 bits) of their snapshot encoding. Under the same rules
//! ([`Registry::rules`]) all holdfast versions write the same bytes. If the bytes differ anyway, a node gets
//! the whole registry at each change.

use std::collections::BTreeSet;

use holdfast_cluster::{Registry, RegistryDelta};
use holdfast_ids::NodeId;
use holdfast_net::wire::body;
use holdfast_net::wire::pack::Pack;
use openraft::LogId;
use serde::{Deserialize, Serialize, Serializer};
use xxhash_rust::xxh3::xxh3_64;

/// The asking node's current state.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Having {
    /// The version of the asking node's registry. 0 means that the node needs the whole registry.
    pub version: u64,
    /// The digest of the asking node's registry.
    pub digest: u64,
    /// The leader of the metadata group, according to the last answer.
    #[serde(with = "holdfast_net::wire::pack")]
    pub leader: Option<NodeId>,
    /// The group's current voters, according to the last answer.
    #[serde(with = "holdfast_net::wire::pack")]
    pub voting: BTreeSet<NodeId>,
}

/// What is new for the asking node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct News {
    /// What has changed in the registry; `None`: nothing.
    #[serde(with = "holdfast_net::wire::pack")]
    pub delta: Option<RegistryDelta>,
    /// The digest of the newest registry.
    pub digest: u64,
    /// The newest entry of the group's log that is in the registry.
    pub entry: Option<LogId<u64>>,
    /// The leader of the group; `None` if the answering node has not heard from one lately. Then `voting` is
    /// meaningless too.
    #[serde(with = "holdfast_net::wire::pack")]
    pub leader: Option<NodeId>,
    /// The group's current voters.
    #[serde(with = "holdfast_net::wire::pack")]
    pub voting: BTreeSet<NodeId>,
}

struct AsInSnapshots<'a>(&'a Registry);

impl Serialize for AsInSnapshots<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.0.pack(to)
    }
}

/// The digest of a registry.
pub fn digest(registry: &Registry) -> u64 {
    // Encoding never fails in practice: the encoder writes into memory.
    body::encode(&AsInSnapshots(registry)).map_or(0, |bytes| xxh3_64(&bytes))
}

#[cfg(test)]
mod tests {
    use holdfast_cluster::Change;
    use holdfast_ids::{ClusterId, Epoch, ShardId, SlotId, SlotRange};
    use openraft::CommittedLeaderId;

    use super::*;
    use crate::messages::PackedRegistry;
    use crate::messages::tests::record;
    use crate::messages::{Answer, Question};
    use holdfast_test_support::samples;

    #[test]
    fn news_are_decoded_as_they_were_encoded_and_a_digest_is_that_of_the_snapshots_bytes() {
        let mut registry = Registry::default();
        registry.apply(&Change::Found { cluster: ClusterId([9; 20]), node: record(1) });
        registry.apply(&Change::AddNode { node: record(2), epoch: Epoch(0), claims: vec![] });
        let bytes = body::encode(&PackedRegistry(registry.clone())).unwrap();
        assert_eq!(digest(&registry), xxh3_64(&bytes));
        let slot = SlotId::new(7).unwrap();
        let delta = RegistryDelta {
            since: 4,
            changed: registry,
            removed_nodes: BTreeSet::from([NodeId([3; 20])]),
            removed_shards: BTreeSet::from([ShardId([3; 20])]),
            freed_slots: vec![SlotRange { first: slot, last: slot }],
        };
        let news = News {
            delta: Some(delta),
            digest: u64::MAX,
            entry: Some(LogId::new(CommittedLeaderId::new(3, 4), 5)),
            leader: Some(NodeId([1; 20])),
            voting: BTreeSet::from([NodeId([1; 20])]),
        };
        let bytes = body::encode(&news).unwrap();
        assert_eq!(body::decode::<News>(&bytes).unwrap(), news);
        assert!((0..bytes.len()).all(|length| body::decode::<News>(&bytes[..length]).is_err()));
        let mut both = (Question::News(Having::default()), Answer::News(Box::new(news)));
        samples::check("metadata-news", &[("question and answer".to_owned(), body::encode(&both).unwrap())]);
        if let Answer::News(news) = &mut both.1
            && let Some(delta) = &mut news.delta
        {
            delta.changed = crate::messages::tests::with_drained_shards(delta.changed.clone());
            delta.changed.placements.insert(NodeId([1; 20]), crate::messages::tests::placement());
        }
        samples::check_growth(&both, body::decode);
    }
}
