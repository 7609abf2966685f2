//! CLUSTER RESET: has the cluster remove this node, which throws its data away then. So its slots are closed
//! first. It also has no lease from then on, because its successor does not wait for the end of it. If the
//! reset fails, the slots open again, but not before it is certain that no proposal can remove the node any
//! more: the leader of the metadata group may have died before it answered, and the next one commits the
//! change.

use std::sync::Arc;

use holdfast_cluster::change::{Change, Outcome};
use holdfast_cluster::registry::Registry;
use holdfast_ids::{NodeId, SlotId};
use holdfast_storage::slots::{MoveState, Slot};
use holdfast_storage::store::Store;
use tokio::sync::{oneshot, watch};

use super::last_copy::LeavingCopy;
use super::membership::ended;
use super::{Driver, TaskResult};
use crate::metadata_group::{GroupState, MetadataGroup, ProposalError};
use crate::platform;
use crate::requests::{Answer, RequestFailure};
use crate::stream::role::Order;

/// Pause between two proposals.
const PAUSE_MS: u64 = 50;

impl Driver {
    /// CLUSTER RESET.
    pub(super) fn reset(&mut self, hard: bool, answer: Answer) {
        if std::mem::replace(&mut self.is_resetting, true) {
            let why = "ERR CLUSTER RESET is under way already";
            answer.send(Err(RequestFailure::Refused(why.into()))).ok();
            return;
        }
        self.status.set_lease_until(0);
        let (closed, are_closed) = oneshot::channel();
        // If the task that carries out orders has ended, `are_closed` ends with an error.
        self.stream.orders.send(Order::CloseForReset { done: closed }).ok();
        let leaving = LeavingNode {
            me: self.me.identity().node,
            group: Cluster { group: self.group.clone(), copy: self.leaving_copy(self.me.identity().node) },
            group_state: self.group_state.clone(),
            store: self.store.clone(),
            patience_ms: self.config.settings.node_timeout_ms,
        };
        let vote = self.leaving_vote(leaving.me);
        let result_sender = self.result_sender.clone();
        platform::spawn(async move {
            let is_ready = match are_closed.await {
                Ok(()) => match leaving.group.copy.check_others().await {
                    Ok(()) => vote.hand_over().await,
                    // A node that was forgotten may not know it yet.
                    Err(failure) => {
                        if leaving.group.was_forgotten().await {
                            Ok(())
                        } else {
                            Err(failure)
                        }
                    }
                },
                Err(_) => Err(RequestFailure::Refused(format!("ERR {}", ended()))),
            };
            let left = match is_ready {
                Ok(()) => leaving.leave().await,
                failed => failed,
            };
            let result = match left {
                Ok(()) => TaskResult::Released { hard, answer },
                Err(failure) => TaskResult::NotReleased { failure, answer },
            };
            result_sender.send(result).ok();
        });
    }
}

/// What a reset needs of the metadata group. The tests have one that answers as they want.
trait Group {
    fn propose(&self, change: Change) -> impl Future<Output = Result<Outcome, ProposalError>> + Send;

    fn was_forgotten(&self) -> impl Future<Output = bool> + Send;

    /// Returns when another member has the data of this node, or when nobody needs them.
    fn check_others(&self) -> impl Future<Output = Result<(), RequestFailure>> + Send;
}

/// The cluster that this node leaves, and its copy of the data.
struct Cluster {
    group: MetadataGroup,
    copy: LeavingCopy,
}

impl Group for Cluster {
    async fn propose(&self, change: Change) -> Result<Outcome, ProposalError> {
        self.group.propose(change).await
    }

    async fn was_forgotten(&self) -> bool {
        self.group.was_forgotten().await
    }

    async fn check_others(&self) -> Result<(), RequestFailure> {
        match self.copy.check_others().await {
            // A node that was forgotten may not know it yet.
            Err(_) if self.was_forgotten().await => Ok(()),
            checked => checked,
        }
    }
}

/// A node that is to leave its cluster. Its slots are closed.
struct LeavingNode<G> {
    me: NodeId,
    group: G,
    group_state: watch::Receiver<GroupState>,
    store: Arc<Store>,
    /// For how long a change that is refused is proposed again.
    patience_ms: u64,
}

impl<G: Group> LeavingNode<G> {
    /// Has the cluster remove this node. Returns when that is decided: after an error no proposal can remove
    /// the node any more.
    async fn leave(&self) -> Result<(), RequestFailure> {
        let give_up_ms = platform::now_ms() + self.patience_ms;
        let mut was_member = false;
        // A change that was proposed and may still be made.
        let mut open: Option<Change> = None;
        loop {
            let registry = self.group_state.borrow().registry.clone();
            let is_member = registry.nodes.contains_key(&self.me);
            if was_member && !is_member && registry.is_founded() {
                return Ok(());
            }
            was_member |= is_member;
            open = open.filter(|change| can_be_made(change, &registry));
            let change = match &open {
                Some(change) => change.clone(),
                None => {
                    self.check_is_empty(registry.is_master(self.me)).await?;
                    if registry.nodes.keys().all(|node| *node == self.me) {
                        return Ok(());
                    }
                    // Checked again whenever the shard has changed: a member that has started again may have
                    // lost the end of its log.
                    self.group.check_others().await?;
                    removal(&registry, self.me)
                }
            };
            let error = match self.group.propose(change.clone()).await {
                Ok(_) => return Ok(()),
                Err(_) if self.group.was_forgotten().await => return Ok(()),
                Err(error) => error,
            };
            // A refusal means that the shard's register has changed. This node knows that in a moment, and
            // proposes the change anew.
            let is_outdated = matches!(error, ProposalError::Refused(_)) && platform::now_ms() < give_up_ms;
            if matches!(error, ProposalError::OutcomeUnknown(_)) {
                open = Some(change);
            }
            if open.is_none() && !is_outdated {
                return Err(error.into());
            }
            platform::sleep_ms(PAUSE_MS).await;
        }
    }

    /// Checks that the reset throws away nothing that only this node has. What a replica has is at its
    /// master, too.
    async fn check_is_empty(&self, is_master: bool) -> Result<(), RequestFailure> {
        let store = self.store.clone();
        let looked = platform::spawn_blocking(move || {
            if is_master && store.is_damaged() {
                return (false, true); // The keys are in the directory and not in memory.
            }
            let any =
                |is_so: fn(&Slot) -> bool| SlotId::all().any(|id| store.slots().with(id, |slot| is_so(slot)));
            // No move begins while the slots are closed. The total of all keys lacks those of slots that have
            // only just arrived.
            (any(|slot| slot.move_state() != MoveState::None), any(Slot::holds_keys))
        });
        let why = match looked.await {
            Ok((true, _)) => {
                "ERR CLUSTER RESET can't be called while slots move to or from this node".to_owned()
            }
            Ok((false, true)) if is_master => {
                "ERR CLUSTER RESET can't be called with master nodes containing keys".to_owned()
            }
            Ok(_) => return Ok(()),
            Err(error) => format!("ERR {error}"),
        };
        Err(RequestFailure::Refused(why))
    }
}

/// The change with which a node leaves now.
fn removal(registry: &Registry, node: NodeId) -> Change {
    match registry.shard_of(node) {
        Some((shard, register)) => Change::LeaveCluster { node, shard, expected: register.expected() },
        None => Change::ResetNode { node },
    }
}

/// Whether a change that [`removal`] returned earlier can still be made.
fn can_be_made(change: &Change, registry: &Registry) -> bool {
    match change {
        Change::LeaveCluster { shard, expected, .. } if registry.is_founded() => {
            registry.shards.get(shard).is_some_and(|register| register.expected() == *expected)
        }
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use holdfast_cluster::slot_move::voiding_change;
    use holdfast_cluster::{NodeAddress, NodeRecord};
    use holdfast_ids::{ClusterId, Epoch, Incarnation, ShardId, Zone};
    use holdfast_storage::mutation::Mutation;
    use holdfast_storage::slots::Scratch;
    use holdfast_storage::store::StoreConfig;
    use holdfast_storage::transfer::IncomingSlots;
    use parking_lot::Mutex;

    use super::*;

    const SHARD: ShardId = ShardId([1; 20]);

    /// Answers every proposal in the same way.
    struct FakeGroup {
        answer: Mutex<ProposalError>,
        proposed: Mutex<Option<Change>>,
    }

    impl Group for FakeGroup {
        async fn propose(&self, change: Change) -> Result<Outcome, ProposalError> {
            *self.proposed.lock() = Some(change);
            Err(self.answer.lock().clone())
        }

        async fn was_forgotten(&self) -> bool {
            false
        }

        async fn check_others(&self) -> Result<(), RequestFailure> {
            Ok(())
        }
    }

    fn node(n: u8) -> NodeId {
        NodeId([n; 20])
    }

    /// Two masters.
    fn two_masters() -> Registry {
        let record = |n| {
            let address =
                NodeAddress { ip: "127.0.0.1".into(), hostname: String::new(), port: 1, bus_port: 2 };
            let (zone, incarnation) = (Zone::default(), Incarnation(1));
            NodeRecord {
                id: node(n),
                address,
                zone,
                shard: ShardId([n; 20]),
                incarnation,
                no_failover: false,
            }
        };
        let mut registry = Registry::default();
        registry.apply(&Change::Found { cluster: ClusterId([9; 20]), node: record(1) });
        registry.apply(&Change::AddNode { node: record(2), epoch: Epoch(2), claims: Vec::new() });
        assert_eq!(registry.nodes.len(), 2);
        registry
    }

    struct Scene {
        leaving: LeavingNode<FakeGroup>,
        decisions: watch::Sender<GroupState>,
        _directory: tempfile::TempDir,
    }

    impl Scene {
        /// The first master leaves. The outcome of each proposal is not known.
        fn begin(registry: &Registry) -> Self {
            let directory = tempfile::tempdir().unwrap();
            let store = Store::open(directory.path(), StoreConfig::default()).unwrap().0;
            let answer = ProposalError::OutcomeUnknown("its leader has died".to_owned());
            let group = FakeGroup { answer: Mutex::new(answer), proposed: Mutex::default() };
            let (decisions, group_state) = watch::channel(GroupState::default());
            let leaving = LeavingNode { me: node(1), group, group_state, store, patience_ms: 1000 };
            let scene = Self { leaving, decisions, _directory: directory };
            scene.publish(registry);
            scene
        }

        fn publish(&self, registry: &Registry) {
            let registry = Arc::new(registry.clone());
            self.decisions.send_replace(GroupState { registry, ..GroupState::default() });
        }

        fn proposed(&self) -> Change {
            self.leaving.group.proposed.lock().clone().expect("a change was proposed")
        }
    }

    #[tokio::test(flavor = "current_thread")]
    async fn slots_stay_closed_until_no_proposal_can_remove_the_node_any_more() {
        let mut registry = two_masters();
        let scene = Scene::begin(&registry);
        let mut leaving = pin!(scene.leaving.leave());
        let too_early = platform::within_ms(4 * PAUSE_MS, leaving.as_mut()).await;
        assert_eq!(too_early, None, "the next leader may have the change in its log");
        *scene.leaving.group.answer.lock() = ProposalError::NoLeader;
        let too_early = platform::within_ms(4 * PAUSE_MS, leaving.as_mut()).await;
        assert_eq!(too_early, None, "this shows nothing about the first proposal");
        let first = scene.proposed();
        let voiding = voiding_change(&registry, SHARD).unwrap();
        registry.apply(&voiding);
        assert!(matches!(registry.apply(&first), Outcome::Refused(_)));
        scene.publish(&registry);
        let given_up = platform::within_ms(10_000, leaving).await;
        assert_eq!(given_up, Some(Err(ProposalError::NoLeader.into())));
        assert_ne!(scene.proposed(), first, "it was proposed anew");
    }

    #[tokio::test(flavor = "current_thread")]
    async fn a_reset_fails_while_the_metadata_group_has_no_leader() {
        let scene = Scene::begin(&two_masters());
        *scene.leaving.group.answer.lock() = ProposalError::NoLeader;
        let ended = platform::within_ms(10_000, scene.leaving.leave()).await;
        assert_eq!(ended, Some(Err(RequestFailure::from(ProposalError::NoLeader))));
    }

    #[tokio::test(flavor = "current_thread")]
    async fn a_node_has_left_when_a_later_leader_commits_the_change() {
        let mut registry = two_masters();
        let scene = Scene::begin(&registry);
        let mut leaving = pin!(scene.leaving.leave());
        assert_eq!(platform::within_ms(4 * PAUSE_MS, leaving.as_mut()).await, None);
        assert_eq!(registry.apply(&scene.proposed()), Outcome::Done);
        scene.publish(&registry);
        assert_eq!(platform::within_ms(10_000, leaving).await, Some(Ok(())));
    }

    #[tokio::test(flavor = "current_thread")]
    async fn a_node_to_which_slots_are_moving_does_not_leave() {
        let scene = Scene::begin(&two_masters());
        let slot = SlotId::new(7).unwrap();
        scene.leaving.store.slots().set_move_state(slot, MoveState::ArrivedUndecided);
        let refused = platform::within_ms(10_000, scene.leaving.leave()).await;
        assert!(matches!(refused, Some(Err(RequestFailure::Refused(why))) if why.contains("slots move")));
        assert!(scene.leaving.group.proposed.lock().is_none(), "their keys would be lost");
    }

    /// The note that the slot is coming in is deleted a moment later, and not at all while the slots are
    /// closed.
    #[tokio::test(flavor = "current_thread")]
    async fn a_node_to_which_a_slot_has_just_moved_does_not_leave() {
        const KEY: &[u8] = b"key";
        let scene = Scene::begin(&two_masters());
        let (store, slot) = (&scene.leaving.store, SlotId::of_key(KEY));
        IncomingSlots::begin(store, ShardId([2; 20]), &[slot], &|_| true).unwrap().open(store);
        let mut scratch = Scratch::default();
        let mut data = store.lock(&[slot], 1, &mut scratch);
        data.mutate(&Mutation::SetInteger { key: KEY.into(), value: 1 });
        data.commit().unwrap();
        store.slots().close_to_commands();
        let refused = platform::within_ms(10_000, scene.leaving.leave()).await;
        assert!(
            matches!(refused, Some(Err(RequestFailure::Refused(why))) if why.contains("containing keys"))
        );
    }
}
