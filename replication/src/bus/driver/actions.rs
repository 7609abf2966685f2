//! Carries out the actions of the cluster core.

use holdfast_cluster::election::echoes::{EchoOutcome, EchoPurpose};
use holdfast_cluster::interface::Input;
use holdfast_cluster::interface::actions::{Action, Done, Job, SlotContents, Work};
use holdfast_ids::SlotId;
use holdfast_net::links::connect::{BusConnection, connect};
use holdfast_net::links::echo;
use holdfast_net::platform;
use holdfast_net::wire::frame::FrameKind;
use holdfast_storage::log::{FsyncPolicy, SLOW_OPERATION_MS};
use holdfast_storage::slots::{MigrationPhase, Slot};
use holdfast_storage::store::Store;
use tokio::sync::oneshot;

use super::membership::ended;
use super::{Driver, TaskResult};
use crate::status::migrations::{MigrationRequest, new_migration_name};
use crate::stream::role::RoleAction;

/// Lower bound of a liveness probe's timeout, which is otherwise the node timeout.
const PROBE_MS_MIN: u64 = 2000;
/// A replica abandons its test with a third machine after this time. Its master has stopped waiting by then.
const THIRD_MACHINE_MS_MAX: u64 = 10_000;

impl Driver {
    /// Carries out an action, or passes it to the task that is responsible for it. Returns the next input for
    /// the core, if there is one.
    pub(super) async fn carry_out(&mut self, action: Action) -> Option<Input> {
        if action.is_news() {
            tracing::info!("{action}");
        }
        match action {
            Action::Role { shard, epoch, role } => {
                let tokens = self.cluster.registry().token_base;
                self.pass_on(RoleAction::Role { shard, epoch, role, tokens });
            }
            Action::Fence { shard, epoch } => self.pass_on(RoleAction::Fence { shard, epoch }),
            Action::PauseWrites { epoch, .. } => self.pass_on(RoleAction::Pause { epoch }),
            Action::ResumeWrites { .. } => self.pass_on(RoleAction::Resume),
            Action::OpenSlots => self.pass_on(RoleAction::Reopen),
            Action::AskToLeaveInSyncSet => self.stream.member.leave_requested.notify_waiters(),
            Action::PlanInSyncSet(mut limits, verdicts) => {
                // Allow for slow disks: dropping the replica would gain nothing, because a write would still
                // wait for this node's equally slow disk. A record may just miss one sync of the replica, and
                // then has to wait for the next.
                let log = self.store.log();
                let waits_for_disks = log.fsync_policy() == FsyncPolicy::Always;
                let syncs_ms = if waits_for_disks { 3 * log.slow_sync_ms() } else { 0 };
                limits.lag_max_ms += syncs_ms;
                limits.slow_wait_ms += syncs_ms;
                return self.stream.replicas.plan_in_sync_change(&limits, &verdicts).map(Input::InSyncPlan);
            }
            // No answer is needed: the core learns from the registry whether the slots have moved.
            Action::MoveSlots { slots, to } => {
                self.services.move_slots(MigrationRequest { name: new_migration_name(), slots, to }, None)
            }
            Action::Do(job, work) => self.begin(job, work),
            // These actions block the driver while it waits for the disk. That is acceptable while the node
            // is moving from one cluster to another.
            Action::Join { cluster, seeds } => return self.join(cluster, &seeds).await,
            Action::StartAgain { hard } => return Some(self.start_again(hard).await),
            Action::Found => return Some(self.found_own_cluster().await),
        }
        None
    }

    fn pass_on(&self, action: RoleAction) {
        if self.stream.actions.send(action).is_err() {
            tracing::error!(why = %ended(), "this node could not carry out a decision of the cluster");
        }
    }

    fn begin(&self, job: Job, work: Work) {
        let group = self.group.clone();
        match work {
            Work::Propose(change) => {
                self.report(job, async move { Done::Decided(group.propose(change).await) })
            }
            Work::AskWhetherForgotten => {
                self.report(job, async move { Done::Forgotten(group.was_forgotten().await) })
            }
            Work::Probe(node) => {
                let me = self.me.identity();
                let bus = self.book.bus_of(node);
                let within_ms = self.config.settings.node_timeout_ms.max(PROBE_MS_MIN);
                self.report(job, async move {
                    let Some(bus) = bus else { return Done::Probed(None) };
                    let connecting = connect(&me, bus, FrameKind::Metadata, Some(node));
                    let connected = platform::within_ms(within_ms, connecting).await;
                    Done::Probed(connected.and_then(Result::ok).map(|(connection, _)| connection.start))
                });
            }
            Work::Echo(wanted) => {
                let me = self.me.identity();
                let bus = self.book.bus_of(wanted.to);
                let sending = async move {
                    let Some(bus) = bus else { return Done::Echoed(EchoOutcome::Refused) };
                    Done::Echoed(echo::send(&me, bus, wanted).await)
                };
                // The echo tests the network path from this master. Run it on the thread that sends the log,
                // because if that thread is stuck, the test must fail too.
                let sent = self.services.thread.enter(|| platform::spawn(sending));
                self.report(job, async move {
                    let outcome =
                        platform::within_ms(wanted.accept_ms + wanted.timeout_ms + wanted.pass_ms, sent)
                            .await;
                    outcome.and_then(Result::ok).unwrap_or(Done::Echoed(EchoOutcome::Lost))
                });
            }
            Work::CloseSlots => {
                let (done, are_closed) = oneshot::channel();
                let store = self.store.clone();
                self.pass_on(RoleAction::CloseSlots { done });
                self.report(job, async move {
                    if are_closed.await.is_err() {
                        return Done::Failed(ended().to_string());
                    }
                    let looked = platform::spawn_blocking(move || contents(&store)).await;
                    looked.map_or_else(|error| Done::Failed(error.to_string()), Done::SlotsClosed)
                });
            }
        }
    }

    /// Takes part in an echo (a test of a network path) that another node has started.
    pub(super) fn answer_echo(&self, connection: BusConnection) {
        let member = self.stream.member.clone();
        let stream_thread = self.services.thread.clone();
        let me = self.me.identity();
        let is_disconnected = member.positions(platform::now_ms()).stream_down_ms > 0;
        let third_voter = self.cluster.voter_on_third_machine(connection.peer).filter(|_| is_disconnected);
        let third_voter = third_voter.and_then(|voter| Some((voter, self.book.bus_of(voter)?)));
        let is_ready = move |purpose| async move {
            // If this replica cannot exchange large messages with a third machine either, then the fault is
            // with this replica. The master must not step down for it, because it could not send its own log.
            if let Some((voter, address)) = third_voter {
                let exchange = async {
                    let Ok((connection, _)) = connect(&me, address, FrameKind::Echo, Some(voter)).await
                    else {
                        return false;
                    };
                    echo::comes_back(connection).await
                };
                if platform::within_ms(THIRD_MACHINE_MS_MAX, exchange).await != Some(true) {
                    return false;
                }
            }
            let check = async move {
                let is_ready = member.is_ready_for_log().await;
                if is_ready && purpose == EchoPurpose::Reconnect {
                    member.reconnect_requested.notify_waiters();
                }
                is_ready
            };
            // If the thread that receives the log is stuck, the echo (the test of the network path) must
            // fail, too.
            let checked = stream_thread.enter(|| platform::spawn(check));
            platform::within_ms(SLOW_OPERATION_MS, checked)
                .await
                .is_some_and(|result| result.unwrap_or(false))
        };
        let peer_address = self.book.bus_of(connection.peer);
        platform::spawn(echo::answer(self.me.identity(), connection, peer_address, is_ready));
    }

    fn report(&self, job: Job, work: impl Future<Output = Done> + Send + 'static) {
        let result_sender = self.result_sender.clone();
        platform::spawn(async move { result_sender.send(TaskResult::Done(job, work.await)).ok() });
    }
}

/// Reports whether any slot holds keys or is migrating. The slots must be closed, so that no migration can
/// begin. Each slot is inspected, because the total key count lacks the keys of slots that have only just
/// arrived.
pub(super) fn contents(store: &Store) -> SlotContents {
    let any = |is_so: fn(&Slot) -> bool| SlotId::all().any(|id| store.slots().with(id, |slot| is_so(slot)));
    SlotContents {
        are_moving: any(|slot| slot.migration_phase() != MigrationPhase::None),
        hold_keys: any(Slot::holds_keys),
    }
}
