//! Tells systemd that the node is ready, that it is alive, and that it is stopping. Ready means that it
//! serves its part of the cluster. Alive means that its bus answers, and that each thread makes progress or
//! waits for a long command that is still running. So a slow command cannot make systemd abort the node.
//! Without `NOTIFY_SOCKET` nothing is sent.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use sd_notify::NotifyState;

use crate::config::Config;
use crate::node::Node;
use crate::node::readiness::why_not_serving;
use crate::platform::{self, ThreadId};

/// Time between the first checks whether the node serves. It grows with the time that the node has waited.
const CHECK_PERIOD_MS: u64 = 20;
/// Time between two checks whether the node serves, once the member has been ready.
const LATER_CHECK_PERIOD_MS: u64 = 500;
/// How many times each watched thread signals progress within the watchdog's interval. A thread that signals
/// no progress for half the interval is late.
const BEATS_PER_INTERVAL: u32 = 8;
/// The shortest watchdog interval in a cluster. A busy machine or disk may hold up a thread for some seconds.
const CLUSTER_INTERVAL_MS_MIN: u64 = 10_000;

/// Sends these states to systemd, if it listens.
fn notify(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::debug!(%error, "systemd could not be notified");
    }
}

/// Tells systemd that the node stops.
pub fn notify_stopping() {
    notify(&[NotifyState::Stopping]);
}

/// Tells systemd that the process is ready, for a process that is not a node.
pub fn notify_ready() {
    notify(&[NotifyState::Ready]);
}

/// Tells systemd why the node cannot open its data yet.
pub fn notify_waiting(why: &str) {
    notify(&[NotifyState::Status(why)]);
}

/// Tells systemd when the node is ready. Whenever the node does not serve, it also tells systemd what the
/// node is waiting for.
pub async fn notify_when_ready(node: Arc<Node>) {
    let mut reported = None;
    let began_ms = now_ms();
    while let Some(why) = why_not_serving(&node) {
        if reported != Some(why) {
            reported = Some(why);
            tracing::info!(why, "the node does not serve yet");
            notify(&[NotifyState::Status(why)]);
        }
        // A node may wait for hours until its cluster is formed.
        platform::sleep_ms(((now_ms() - began_ms) / 20).clamp(CHECK_PERIOD_MS, LATER_CHECK_PERIOD_MS)).await;
    }
    tracing::info!("the node serves");
    notify(&[NotifyState::Status("serving"), NotifyState::Ready]);
    // These checks also let the node notice a change of master in time, even if `/readyz` is rarely
    // requested.
    let mut reported = None;
    while node.cluster.is_some() {
        platform::sleep_ms(LATER_CHECK_PERIOD_MS).await;
        let why = why_not_serving(&node);
        if std::mem::replace(&mut reported, why) != why {
            notify(&[NotifyState::Status(why.unwrap_or("serving"))]);
        }
    }
}

/// The heartbeat by which one thread shows the watchdog that it is making progress.
#[derive(Clone)]
pub struct ThreadHeartbeat {
    progress_ms: Arc<AtomicU64>,
    thread: Arc<OnceLock<ThreadId>>,
    beat: Option<Duration>,
}

impl ThreadHeartbeat {
    /// Runs `work`, and shows progress for as long as its thread is not blocked.
    pub async fn run<T>(self, work: impl Future<Output = T>) -> T {
        let Some(beat) = self.beat else { return work.await };
        self.thread.get_or_init(ThreadId::current);
        let beats = async {
            loop {
                self.progress_ms.store(now_ms(), Ordering::Relaxed);
                platform::sleep(beat).await;
            }
        };
        tokio::select! {
            result = work => result,
            () = beats => unreachable!("this loop never ends"),
        }
    }
}

/// A thread as the watchdog sees it.
struct WatchedThread {
    name: String,
    heartbeat: ThreadHeartbeat,
    /// The thread's CPU time at the watchdog's last check.
    cpu_seconds: f64,
    /// When the watchdog last saw that the thread had used CPU time.
    worked_ms: u64,
}

impl WatchedThread {
    /// Resets the heartbeat after the whole process was paused, when the thread could show no progress.
    fn start_anew(&self) {
        self.heartbeat.progress_ms.store(now_ms(), Ordering::Relaxed);
    }

    /// Notes and returns whether the thread has used the processor since the last look.
    fn note_work(&mut self, now_ms: u64) -> bool {
        let cpu_seconds =
            self.heartbeat.thread.get().map_or(0.0, |&thread| platform::thread_cpu_seconds(thread));
        let has_worked = cpu_seconds > self.cpu_seconds;
        if has_worked {
            self.cpu_seconds = cpu_seconds;
            self.worked_ms = now_ms;
        }
        has_worked
    }
}

/// The result of one watchdog check.
#[derive(PartialEq, Eq, Debug)]
enum Finding {
    /// All threads make progress.
    Well,
    /// This thread has been running one command for a long time. Other threads may be late because they wait
    /// for the command's slots.
    Busy(String),
    /// This thread makes no progress, and is not waiting for a busy thread.
    Hung(String),
}

impl Finding {
    fn log(&self) {
        match self {
            Self::Well => tracing::info!("all threads of this node make progress again"),
            Self::Busy(who) => tracing::warn!(
                who,
                "a thread of this node is busy with a long-running command: this thread's clients, and clients that need the command's slots, must wait"
            ),
            Self::Hung(who) => {
                tracing::error!(
                    who,
                    "a thread of this node hangs: in a cluster an in-sync replica takes over, and this node stops notifying systemd's watchdog"
                );
            }
        }
    }
}

/// systemd's watchdog, and the threads that it covers.
pub struct Watchdog {
    interval: Option<Duration>,
    threads: Vec<WatchedThread>,
    /// A description of the last long-running work that the watchdog has seen, and the time when it was seen.
    last_busy: Option<(String, u64)>,
}

impl Watchdog {
    /// The interval is the one that systemd has set (`WatchdogSec=`). In a cluster it is at most two node
    /// timeouts, so that a master with a thread that hangs for the node timeout is replaced like a silent
    /// master. If there is neither a cluster nor systemd, the watchdog is off.
    pub fn new(config: &Config) -> Self {
        let interval_ms = (2 * config.cluster_node_timeout).max(CLUSTER_INTERVAL_MS_MIN);
        let in_cluster = config.cluster_enabled.then(|| Duration::from_millis(interval_ms));
        let interval = sd_notify::watchdog_enabled().into_iter().chain(in_cluster).min();
        Self { interval, threads: Vec::new(), last_busy: None }
    }

    /// Adds a thread to be watched.
    pub fn watch_thread(&mut self, name: &str) -> ThreadHeartbeat {
        let now_ms = now_ms();
        let heartbeat = ThreadHeartbeat {
            progress_ms: Arc::new(AtomicU64::new(now_ms)),
            thread: Arc::default(),
            beat: self.interval.map(|interval| interval / BEATS_PER_INTERVAL),
        };
        let name = name.to_owned();
        let endpoints = heartbeat.clone();
        self.threads.push(WatchedThread { name, heartbeat: endpoints, cpu_seconds: 0.0, worked_ms: now_ms });
        heartbeat
    }

    /// Tells systemd that the node is alive, for as long as no watched thread hangs and the bus answers. This
    /// needs a thread of its own: any other may have to wait for a slot that a long command has locked.
    pub async fn feed_watchdog(mut self, node: Arc<Node>) {
        let Some(interval) = self.interval else { return };
        let mut last = Finding::Well;
        let mut used_seconds = 0.0;
        loop {
            // A replica applies long records on a thread that the watchdog does not watch, so detect that
            // work from the CPU time of the whole process. An idle node uses much less CPU time.
            let (system, user) = platform::cpu_seconds();
            let lately = system + user - std::mem::replace(&mut used_seconds, system + user);
            if node.lua.scripts.has_long_running()
                && lately > (interval / BEATS_PER_INTERVAL).as_secs_f64() / 20.0
            {
                self.last_busy = Some(("a script or a record".to_owned(), now_ms()));
            }
            // The records of a large transaction are written to the log in several pieces. The disk does not
            // count as hanging as long as each piece takes less than the watchdog's interval.
            let log = node.store.log();
            if log.is_writing_long_group() && u128::from(log.busy_ms()) < interval.as_millis() {
                self.last_busy = Some(("a long write of the log".to_owned(), now_ms()));
            }
            // The bus locks no slot, so no command can keep it from answering.
            let asked_ms = now_ms();
            let is_bus_late = bus_hangs(&node, interval / 2).await;
            // The question takes longer than its timeout only if the whole process was paused meanwhile.
            let longest = if is_bus_late { interval * 3 / 4 } else { interval / 2 };
            if now_ms() - asked_ms > longest.as_millis() as u64 {
                self.threads.iter().for_each(WatchedThread::start_anew);
                continue;
            }
            let finding = if is_bus_late { Finding::Hung("bus".to_owned()) } else { self.look(interval / 2) };
            if finding != last {
                finding.log();
            }
            if let Some(cluster) = &node.cluster {
                cluster.set_hangs(matches!(finding, Finding::Hung(_)));
            }
            if !matches!(finding, Finding::Hung(_)) {
                notify(&[NotifyState::Watchdog]);
            }
            last = finding;
            let slept_ms = now_ms();
            platform::sleep(interval / BEATS_PER_INTERVAL).await;
            if now_ms() - slept_ms > interval.as_millis() as u64 / 4 {
                self.threads.iter().for_each(WatchedThread::start_anew);
            }
        }
    }

    /// Looks for threads that have shown no progress for more than `longest`. CPU time tells busy from hung:
    /// a running command uses CPU, and a deadlocked thread does not.
    fn look(&mut self, longest: Duration) -> Finding {
        let now_ms = now_ms();
        // The threads do not send their heartbeats at the same time. So a thread that waits for a command can
        // be late a little before the command's own thread is, and can still be late just after the command
        // has ended.
        let is_recent = |at_ms: u64| now_ms.saturating_sub(at_ms) <= longest.as_millis() as u64 / 2;
        for thread in &mut self.threads {
            if thread.note_work(now_ms) && !is_recent(thread.heartbeat.progress_ms.load(Ordering::Relaxed)) {
                self.last_busy = Some((thread.name.clone(), now_ms));
            }
        }
        self.last_busy.take_if(|(_, at_ms)| !is_recent(*at_ms));
        let is_over = |since_ms: u64| now_ms.saturating_sub(since_ms) > longest.as_millis() as u64;
        let is_late = |thread: &&WatchedThread| is_over(thread.heartbeat.progress_ms.load(Ordering::Relaxed));
        let late: Vec<&WatchedThread> = self.threads.iter().filter(is_late).collect();
        match (late.iter().find(|thread| !is_over(thread.worked_ms)), late.first()) {
            (Some(busy), _) => Finding::Busy(busy.name.clone()),
            (None, Some(hung)) => match &self.last_busy {
                Some((busy, _)) => Finding::Busy(busy.clone()),
                None => Finding::Hung(hung.name.clone()),
            },
            (None, None) => Finding::Well,
        }
    }
}

async fn bus_hangs(node: &Node, longest: Duration) -> bool {
    let Some(cluster) = &node.cluster else { return false };
    platform::within_ms(longest.as_millis() as u64, cluster.ping_driver()).await.is_none()
}

fn now_ms() -> u64 {
    platform::monotonic_us() / 1000
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    const LONGEST: Duration = Duration::from_millis(300);

    fn run(heartbeat: ThreadHeartbeat, work: impl Future<Output = ()>) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(heartbeat.run(work));
    }

    /// Checks twice, so that every blocked or busy thread is overdue at the second check.
    fn look(watchdog: &mut Watchdog) -> Finding {
        std::thread::sleep(LONGEST);
        watchdog.look(LONGEST);
        std::thread::sleep(LONGEST * 2);
        watchdog.look(LONGEST)
    }

    #[test]
    fn a_thread_that_has_waited_for_a_long_command_gets_time_to_go_on() {
        let mut watchdog = Watchdog { interval: Some(LONGEST * 2), threads: Vec::new(), last_busy: None };
        watchdog.watch_thread("waits");
        assert_eq!(look(&mut watchdog), Finding::Hung("waits".to_owned()));
        watchdog.last_busy = Some(("works".to_owned(), u64::MAX));
        assert_eq!(watchdog.look(LONGEST), Finding::Busy("works".to_owned()));
    }

    #[test]
    fn a_blocked_thread_hangs_unless_it_may_wait_for_one_that_works() {
        let mut watchdog = Watchdog { interval: Some(LONGEST * 2), threads: Vec::new(), last_busy: None };
        let (waits, blocks) = (watchdog.watch_thread("waits"), watchdog.watch_thread("blocks"));
        let (end_wait, wait) = tokio::sync::oneshot::channel::<()>();
        let (unblock, blocked) = mpsc::channel::<()>();
        let found = std::thread::scope(|scope| {
            scope.spawn(|| run(waits, async { wait.await.unwrap_or_default() }));
            scope.spawn(|| run(blocks, async move { blocked.recv().unwrap_or_default() }));
            let alone = look(&mut watchdog);
            let works = watchdog.watch_thread("works");
            let (end_work, work) = mpsc::channel::<()>();
            let spin = async move { while work.try_recv() == Err(mpsc::TryRecvError::Empty) {} };
            scope.spawn(|| run(works, spin));
            let beside_work = look(&mut watchdog);
            watchdog.threads.retain(|thread| thread.name == "waits");
            let without_both = look(&mut watchdog);
            drop((end_wait, unblock, end_work));
            [alone, beside_work, without_both]
        });
        let expected = [Finding::Hung("blocks".to_owned()), Finding::Busy("works".to_owned()), Finding::Well];
        assert_eq!(found, expected);
    }
}
