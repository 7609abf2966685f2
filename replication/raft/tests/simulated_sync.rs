//! A node outside the metadata group notices when registry sync has left out a change. `cargo test -p
//! holdfast-raft --features simulation --test simulated_sync`

use std::sync::Arc;

use holdfast_cluster::{Change, NodeAddress, NodeRecord, Registry};
use holdfast_ids::{ClusterId, Epoch, Incarnation, NodeId, ShardId, Zone};
use holdfast_net::platform::sabotage::{self, Switch};
use holdfast_raft::GroupState;
use holdfast_raft::publisher::Decided;
use holdfast_raft::registry_sync::schedule::SyncSchedule;
use holdfast_raft::registry_sync::source::SyncSource;
use holdfast_raft::settings::Settings;

fn id(n: u8) -> NodeId {
    NodeId([n; 20])
}

fn record(n: u8) -> NodeRecord {
    let address = NodeAddress {
        ip: "10.0.0.1".into(),
        hostname: String::new(),
        port: 1,
        bus_port: 2,
        replica_set: None,
    };
    let (shard, incarnation) = (ShardId([n; 20]), Incarnation(1));
    NodeRecord { id: id(n), address, zone: Zone::default(), shard, incarnation, no_failover: false }
}

fn decided(registry: &Registry) -> Decided {
    let state = GroupState { registry: Arc::new(registry.clone()), ..GroupState::default() };
    Decided { state, entry: None }
}

/// Tells a node of ten changes, one after the other. Returns how often it noticed that something was missing.
fn times_noticed() -> u64 {
    let mut registry = Registry::default();
    registry.apply(&Change::Found { cluster: ClusterId([7; 20]), node: record(1) });
    registry.apply(&Change::AddNode { node: record(2), epoch: Epoch::ZERO, claims: Vec::new() });
    let (mut sync_source, mut known) = (SyncSource::default(), Decided::default());
    let mut node = SyncSchedule::new(id(3), Settings::new(5000), 1);
    for round in 0..10 {
        registry.apply(&Change::BumpEpoch { node: id(1 + round % 2) });
        let newest = decided(&registry);
        while known.state.registry.version < registry.version {
            let having = node.having(&known.state.registry);
            let news = sync_source.news_for(&having, &newest).expect("the node lacks something");
            known = node.on_news(id(1), &known, news).unwrap_or(known);
        }
        assert_eq!(*known.state.registry, registry);
    }
    node.times_wrong()
}

#[test]
fn a_change_that_is_left_out_is_noticed_every_time() {
    assert_eq!(times_noticed(), 0);
    sabotage::set(Switch::DeltaLeftOut, true);
    let noticed = times_noticed();
    sabotage::clear();
    // The node is told of the first change as part of the whole registry.
    assert_eq!(noticed, 9);
}
