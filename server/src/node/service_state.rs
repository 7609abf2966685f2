//! The shared state of `service-port`: the master that it forwards to (its *target*), and whether a new
//! master may begin to run commands. `replica_set/service/master_watch.rs` keeps this state up to date.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use holdfast_ids::{Epoch, NodeId};
use holdfast_storage::platform::locks::Mutex;
use tokio::sync::futures::OwnedNotified;
use tokio::sync::{Notify, watch};

use crate::client::forwarding::messages::Handover;
use crate::client::forwarding::recovery::{NoteIndex, Suspensions};

/// The target of `service-port`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ServiceTarget {
    /// There is no master to forward to, and the port is closed. The text gives the reason.
    Closed(&'static str),
    /// There is no master, but there should be one soon. New connections wait.
    Waiting,
    /// Clients are forwarded to this member, which may be this node.
    To(NodeId, Epoch),
}

impl ServiceTarget {
    /// The final target on a member that is stopping.
    pub const STOPPING: Self = Self::Closed("stopping");
    /// The target on a member that cannot reach the master, although the voters have not marked that master
    /// as failed.
    pub const MASTER_UNHEARD: Self = Self::Closed(MASTER_UNHEARD);
}

const MASTER_UNHEARD: &str = "the master does not answer this member";

/// Whether large messages pass between this member and the master, in both directions.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum MasterPath {
    /// No echo (a test with a large message) has succeeded lately, but nothing shows that the fault is on
    /// this member's side.
    #[default]
    Unknown,
    /// An echo (a test with a large message) has succeeded.
    Works {
        /// Until when the last successful echo counts, in ms on the monotonic clock.
        until_ms: u64,
    },
    /// The echoes (tests with large messages) fail, and the master does not seem to be the cause.
    Broken,
}

impl MasterPath {
    /// The field of INFO that has the result of [`Self::works`], as 1 or 0.
    pub const FIELD: &str = "master_path_works";

    /// Whether an echo (a test with a large message) has succeeded lately.
    pub fn works(self, now_ms: u64) -> bool {
        matches!(self, Self::Works { until_ms } if now_ms <= until_ms)
    }
}

/// The state of the replica set that the tasks of `service-port` need.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServiceRoute {
    /// The port's target.
    pub target: ServiceTarget,
    /// The member to which a handover is under way.
    pub successor: Option<NodeId>,
    /// The members that do not answer this one.
    pub silent: Vec<NodeId>,
}

/// The state of `service-port`.
pub struct ServiceState {
    /// The newest [`ServiceRoute`], which says where `service-port` forwards its clients.
    pub service_route: watch::Sender<ServiceRoute>,
    /// Whether this node may run clients' sessions yet. After a handover, it first waits for the previous
    /// master's sessions.
    pub arrivals: Arrivals,
    /// The subscribers that have left for the next master.
    pub departures: Departures,
    /// While this counter is above 0, no blocking command on `service-port` runs or is served, because a
    /// member is stopping.
    pub job_holds: AtomicUsize,
    /// The last attempt to open the port has failed. Another program may have taken the port while it was
    /// closed.
    pub cannot_listen: AtomicBool,
    /// The result of the latest tests whether large messages pass between this member and the master.
    pub master_path: Mutex<MasterPath>,
    /// Whether a worker is too busy to serve its links.
    pub worker_beats: WorkerBeats,
    /// The number of the newest long script that a master has announced. Each announcement counts as a
    /// change.
    pub long_script: watch::Sender<u64>,
    /// The session notes of earlier masters, from which this master resumes sessions.
    pub note_index: tokio::sync::Mutex<Option<NoteIndex>>,
    /// The sessions that this master has suspended.
    pub suspensions: Suspensions,
}

impl ServiceState {
    /// Why this member cannot forward clients to a master that serves others.
    pub fn why_not_forwarding(&self) -> Option<&'static str> {
        if self.service_route.borrow().target == ServiceTarget::MASTER_UNHEARD {
            return Some(MASTER_UNHEARD);
        }
        (*self.master_path.lock() == MasterPath::Broken)
            .then_some("large messages do not pass between this member and the master")
    }

    /// See [`Self::job_holds`].
    pub fn holds_jobs(&self) -> bool {
        self.job_holds.load(Ordering::SeqCst) > 0
    }
}

impl Default for ServiceState {
    fn default() -> Self {
        let service_route =
            ServiceRoute { target: ServiceTarget::Closed("starting"), successor: None, silent: Vec::new() };
        Self {
            service_route: watch::Sender::new(service_route),
            arrivals: Arrivals::default(),
            departures: Departures::default(),
            job_holds: AtomicUsize::new(0),
            cannot_listen: AtomicBool::new(false),
            master_path: Mutex::default(),
            worker_beats: WorkerBeats::default(),
            long_script: watch::Sender::new(0),
            note_index: tokio::sync::Mutex::default(),
            suspensions: Suspensions::default(),
        }
    }
}

/// When each worker last ran its tasks, in ms on the monotonic clock. A worker that runs one long command, or
/// waits for that command's slots, sends nothing on its links. Other members must not mistake these links for
/// dead ones.
#[derive(Default)]
pub struct WorkerBeats(Mutex<Vec<u64>>);

impl WorkerBeats {
    /// How often a worker records that it is running its tasks, in ms.
    pub const PERIOD_MS: u64 = 500;
    /// The field that a node's stats have while [`Self::is_any_busy`] is true.
    pub const BUSY_FIELD: &str = "worker_is_busy";

    /// Adds a worker, and returns its number.
    pub fn add(&self, now_ms: u64) -> usize {
        let mut beats = self.0.lock();
        beats.push(now_ms);
        beats.len() - 1
    }

    /// Records that this worker runs its tasks.
    pub fn beat(&self, worker: usize, now_ms: u64) {
        self.0.lock()[worker] = now_ms;
    }

    /// Whether any worker has not reported for several periods, which means that it is busy with a long
    /// command.
    pub fn is_any_busy(&self, now_ms: u64) -> bool {
        self.0.lock().iter().any(|beat_ms| now_ms > beat_ms + 3 * Self::PERIOD_MS)
    }
}

/// The client ids of the subscribers that have left this node in the newest epoch in which it was master. On
/// a busy node, subscribers can leave before the task that informs the successor has counted them.
#[derive(Default)]
pub struct Departures(Mutex<(Epoch, BTreeSet<u64>)>);

impl Departures {
    /// Records that the subscriber `id` leaves the master of `epoch`. Call this before it unsubscribes.
    pub fn record(&self, epoch: Epoch, id: u64) {
        let (newest, ids) = &mut *self.0.lock();
        if epoch > *newest {
            *newest = epoch;
            *ids = BTreeSet::new();
        }
        ids.extend((epoch == *newest).then_some(id));
    }

    /// Counts the subscribers that have left in `epoch`, except those that were already `counted` while they
    /// were still on this node.
    pub fn count_others(&self, epoch: Epoch, counted: impl Iterator<Item = u64>) -> usize {
        let (newest, ids) = &*self.0.lock();
        if epoch == *newest { ids.len() - counted.filter(|id| ids.contains(id)).count() } else { 0 }
    }
}

/// After a handover the new master runs no command until it has its predecessor's scripts and subscribers. A
/// subscriber that comes later may have missed a message, and is disconnected.
#[derive(Default)]
pub struct Arrivals {
    /// The epoch in which sessions may run on this node, plus 1. 0 means that no sessions may run.
    open_epoch: AtomicU64,
    /// When a session last arrived, in ms on the monotonic clock.
    pub latest_ms: AtomicU64,
    /// Until this time, disconnected subscribers may still come back, in ms on the monotonic clock.
    reconnecting_until_ms: AtomicU64,
    awaited: Mutex<Awaited>,
    changed: Arc<Notify>,
}

#[derive(Default)]
struct Awaited {
    /// The epoch whose sessions may still arrive.
    epoch: Option<Epoch>,
    announced: Option<Handover>,
    subscribers: u64,
}

impl Arrivals {
    /// Whether sessions may run in this epoch.
    #[inline]
    pub fn is_open(&self, epoch: Epoch) -> bool {
        self.open_epoch.load(Ordering::Acquire) == epoch.0 + 1
    }

    /// Whether subscribers may still arrive, and count as having missed nothing.
    pub fn are_awaited(&self) -> bool {
        self.awaited.lock().epoch.is_some()
    }

    /// Records that this node has become master without its predecessor's subscribers.
    pub fn expect_reconnections(&self, now_ms: u64) {
        /// A longer delay would help slower subscribers, but would make the events late for all others.
        const RECONNECT_MS: u64 = 2000;
        self.reconnecting_until_ms.store(now_ms + RECONNECT_MS, Ordering::Release);
    }

    /// Whether subscribers that were disconnected may still be connecting again.
    pub fn are_reconnecting(&self, now_ms: u64) -> bool {
        now_ms < self.reconnecting_until_ms.load(Ordering::Acquire)
    }

    /// A future that completes at the next change of this state.
    pub fn changed(&self) -> OwnedNotified {
        self.changed.clone().notified_owned()
    }

    /// Records that another member is master in `epoch`. After a handover, sessions would arrive from that
    /// epoch.
    pub fn follow(&self, epoch: Epoch) {
        let mut awaited = self.awaited.lock();
        if awaited.epoch.replace(epoch) != Some(epoch) {
            awaited.subscribers = 0;
        }
    }

    /// Records the previous master's final message. `None` means that the handover was aborted.
    pub fn announce(&self, handover: Option<Handover>) {
        self.awaited.lock().announced = handover;
        self.changed.notify_waiters();
    }

    /// Counts a subscriber that arrives from the master of `epoch`. Returns `false` if the subscriber arrives
    /// too late.
    pub fn count_subscriber(&self, epoch: Epoch) -> bool {
        let mut awaited = self.awaited.lock();
        let is_in_time = awaited.epoch == Some(epoch);
        awaited.subscribers += u64::from(is_in_time);
        self.changed.notify_waiters();
        is_in_time
    }

    /// Whether all scripts and subscribers that the previous master has announced have arrived.
    pub fn are_complete(&self) -> bool {
        let (arrived, announced) = self.subscribers();
        announced.is_some_and(|announced| arrived >= announced)
    }

    /// How many subscribers have arrived, and how many the previous master has announced. The second number
    /// is `None` until the announcement arrives.
    pub fn subscribers(&self) -> (u64, Option<u64>) {
        let Awaited { epoch, announced, subscribers } = *self.awaited.lock();
        (
            subscribers,
            announced
                .filter(|announcement| Some(Epoch(announcement.epoch)) == epoch)
                .map(|announcement| announcement.subscribers),
        )
    }

    /// Lets sessions run in `epoch`. From now on, subscribers that arrive from earlier epochs are too late.
    pub fn open(&self, epoch: Epoch) {
        let mut awaited = self.awaited.lock();
        awaited.epoch = None;
        self.open_epoch.store(epoch.0 + 1, Ordering::Release);
        self.changed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_busy_only_while_one_of_its_workers_misses_its_beats() {
        let beats = WorkerBeats::default();
        let [first, second] = [beats.add(0), beats.add(0)];
        assert!(!beats.is_any_busy(1000));
        beats.beat(first, 2000);
        assert!(beats.is_any_busy(2000));
        beats.beat(second, 2000);
        assert!(!beats.is_any_busy(2000), "a dead link would be kept");
    }

    #[test]
    fn a_subscriber_that_has_left_is_counted_once_and_only_for_its_epoch() {
        let departures = Departures::default();
        for (epoch, id) in [(3, 1), (4, 2), (4, 3), (3, 4)] {
            departures.record(Epoch(epoch), id);
        }
        assert_eq!(departures.count_others(Epoch(4), [].into_iter()), 2);
        assert_eq!(departures.count_others(Epoch(4), [3, 9].into_iter()), 1);
        assert_eq!(departures.count_others(Epoch(5), [].into_iter()), 0);
    }

    #[test]
    fn only_subscribers_that_come_from_the_predecessor_before_any_command_has_run_are_in_time() {
        let arrivals = Arrivals::default();
        arrivals.follow(Epoch(4));
        arrivals.announce(Some(Handover { epoch: 3, subscribers: 0 }));
        assert!(!arrivals.are_complete(), "that was an earlier master");
        assert!(arrivals.count_subscriber(Epoch(4)) && !arrivals.count_subscriber(Epoch(3)));
        arrivals.announce(Some(Handover { epoch: 4, subscribers: 2 }));
        assert!(!arrivals.are_complete());
        assert!(arrivals.count_subscriber(Epoch(4)) && arrivals.are_complete());
        assert!(!arrivals.is_open(Epoch(5)));
        arrivals.open(Epoch(5));
        assert!(arrivals.is_open(Epoch(5)) && !arrivals.count_subscriber(Epoch(4)));
    }
}
