//! Tests in which the metadata group moves slots, and the node that proposed the move learns of it late.

use std::pin::pin;

use holdfast_cluster::gossip::view::View;
use holdfast_cluster::{NodeAddress, NodeRecord};
use holdfast_ids::{ClusterId, Epoch, Incarnation, Zone};
use holdfast_net::wire::hello::Identity;
use holdfast_storage::store::{Store, StoreConfig};

use super::*;
use crate::requests::{RequestReceiver, Requests};

pub(crate) fn node(n: u8) -> NodeId {
    NodeId([n; 20])
}

pub(crate) fn shard(n: u8) -> ShardId {
    ShardId([n; 20])
}

fn record(n: u8) -> NodeRecord {
    let address = NodeAddress {
        ip: "127.0.0.1".into(),
        hostname: String::new(),
        port: 1,
        bus_port: 2,
        replica_set: None,
    };
    let (zone, incarnation) = (Zone::default(), Incarnation(1));
    NodeRecord { id: node(n), address, zone, shard: shard(n), incarnation, no_failover: false }
}

pub(crate) fn slots() -> Vec<SlotRange> {
    vec![SlotRange { first: SlotId::new(0).unwrap(), last: SlotId::new(9).unwrap() }]
}

/// Two masters. The first one has the slots.
pub(crate) fn two_masters() -> Registry {
    let mut registry = Registry::default();
    let changes = [
        Change::Found { cluster: ClusterId([9; 20]), node: record(1) },
        Change::AddNode { node: record(2), epoch: Epoch(2), claims: Vec::new() },
        Change::AssignSlots { node: node(1), slots: slots() },
    ];
    for change in changes {
        let outcome = registry.apply(&change);
        assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
    }
    registry
}

fn state(registry: &Arc<Registry>) -> GroupState {
    GroupState { registry: registry.clone(), ..GroupState::default() }
}

/// One node's `MigrationContext` and its inputs. The test plays the driver and the metadata group.
pub(crate) struct Fixture {
    pub(crate) context: MigrationContext,
    /// The requests sent to the driver.
    pub(crate) requested: RequestReceiver,
    pub(crate) mastership: watch::Sender<Option<Mastership>>,
    decisions: watch::Sender<GroupState>,
    _requests: Requests,
    _directory: tempfile::TempDir,
}

impl Fixture {
    /// A fixture for node `me`, which knows `registry` and is not master yet.
    pub(crate) fn of(me: u8, registry: &Arc<Registry>) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::open(directory.path(), StoreConfig::default()).unwrap().0;
        let status = Status::new(Arc::new(View::initial(node(me), registry)));
        let book = AddressBook::default();
        let (requests, requested) = Requests::new();
        let (mastership, of_context) = watch::channel(None);
        let (decisions, group_state) = watch::channel(state(registry));
        let context = MigrationContext {
            me: SharedIdentity::new(Identity::new(node(me), "secret")),
            member: ShardMember::new(store.clone(), 1, u64::MAX),
            replicas: Replicas::new(store, status.clone(), book.clone()),
            status,
            book,
            mastership: of_context,
            group_state,
            requests: requests.downgrade(),
            node_timeout_ms: 1000,
            leaving_slots: Mutex::default(),
            migration_ended: Notify::new(),
            cancellations: watch::Sender::new(0),
            last_decision: Mutex::default(),
        };
        Self { context, requested, mastership, decisions, _requests: requests, _directory: directory }
    }

    /// Publishes `registry` to the node.
    fn publish(&self, registry: &Arc<Registry>) {
        self.decisions.send_replace(state(registry));
        let me = self.context.me.identity().node;
        self.context.status.publish(Arc::new(View::initial(me, registry)));
    }
}

/// Answers every proposal, and publishes nothing.
async fn answer_all(requests: &mut RequestReceiver, with: &Result<Outcome, RequestFailure>) {
    while let Some((_, answer)) = requests.recv().await {
        answer.send(with.clone()).ok();
    }
}

#[tokio::test(flavor = "current_thread")]
async fn only_a_decided_proposal_under_the_same_leader_shows_that_the_group_works() {
    let registry = Arc::new(two_masters());
    let mut fixture = Fixture::of(1, &registry);
    assert!(!fixture.context.has_just_decided(u64::MAX));
    let unknown = Err(RequestFailure::OutcomeUnknown("ERR no leader".into()));
    for answer in [Ok(Outcome::Done), unknown, Ok(Outcome::Done)] {
        tokio::select! {
            _ = fixture.context.group_decides(60_000) => {}
            () = answer_all(&mut fixture.requested, &answer) => panic!("the queue has ended"),
        }
        assert_eq!(fixture.context.has_just_decided(u64::MAX), answer.is_ok());
    }
    fixture.decisions.send_modify(|state| state.leader = Some(node(2)));
    assert!(!fixture.context.has_just_decided(u64::MAX));
}

async fn slots_are_given_away_when_the_registry_says_so(answered: Result<Outcome, RequestFailure>) {
    let before = Arc::new(two_masters());
    let mut fixture = Fixture::of(1, &before);
    let [own, target] = [1, 2].map(|n| before.shards[&shard(n)].expected());
    let (slots, own) = (slots(), (shard(1), own));
    let change =
        Change::MoveSlots { slots: slots.clone(), from: shard(1), source: own.1, to: shard(2), target };
    let mut after = Registry::clone(&before);
    assert_eq!(after.apply(&change), Outcome::Done);
    let after = Arc::new(after);

    let mut giving = pin!(fixture.context.give_slots(change, &slots, shard(2), &own));
    tokio::select! {
        given = &mut giving => panic!("{given:?}: this node would serve slots that another one has"),
        () = answer_all(&mut fixture.requested, &answered) => panic!("the queue has ended"),
        () = platform::sleep_ms(4 * PAUSE_MS) => {}
    }
    fixture.publish(&after);
    tokio::select! {
        given = &mut giving => assert_eq!(given, Ok(())),
        () = answer_all(&mut fixture.requested, &answered) => panic!("the queue has ended"),
        () = platform::sleep_ms(10_000) => panic!("the slots have moved"),
    }
}

#[tokio::test(flavor = "current_thread")]
async fn slots_stay_closed_until_this_node_has_the_registry_that_gives_them_away() {
    slots_are_given_away_when_the_registry_says_so(Ok(Outcome::Done)).await;
}

#[tokio::test(flavor = "current_thread")]
async fn a_refusal_does_not_show_that_slots_have_stayed() {
    let refusal = RequestFailure::Refused("ERR an earlier attempt has moved them".into());
    slots_are_given_away_when_the_registry_says_so(Err(refusal)).await;
}
