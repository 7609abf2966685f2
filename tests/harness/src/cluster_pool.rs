//! A pool of formed clusters, because forming a cluster takes longer than most tests. A cluster is lent to
//! one test at a time. A test that finds none free forms another, so no test waits for another one. Clusters
//! that stay unused are stopped, because idle nodes take processor time from the running tests.

use std::ops::{Deref, DerefMut};
use std::sync::Once;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::cluster::{ClusterUnderTest, Suite};
use crate::timers::{Timers, assert_named_if_short};

/// A cluster is stopped when no test has borrowed it for this time.
const IDLE_MAX: Duration = Duration::from_secs(5);

/// The clusters of one suite, which keeps this in a static. Suites do not share clusters, because tests leave
/// keys and moved slots behind.
pub struct ClusterPool {
    suite: Suite,
    options: &'static [&'static str],
    /// The clusters that are not lent, each with its timers and the time of its return.
    idle: Mutex<Vec<(ClusterUnderTest, Timers, Instant)>>,
    formed: AtomicUsize,
    reaper: Once,
}

impl ClusterPool {
    /// An empty pool. Its clusters' nodes get these options.
    pub const fn new(suite: Suite, options: &'static [&'static str]) -> Self {
        Self {
            suite,
            options,
            idle: Mutex::new(Vec::new()),
            formed: AtomicUsize::new(0),
            reaper: Once::new(),
        }
    }

    /// Lends a cluster until the result is dropped. All its nodes run, and every replica is in sync.
    pub fn lend(&'static self) -> Lent<'static> {
        self.lend_of(self.suite)
    }

    /// As [`Self::lend`], for a test that waits until a node is given up.
    pub fn lend_with_medium_timers(&'static self) -> Lent<'static> {
        self.lend_of(self.suite.with_medium_timers())
    }

    /// As [`Self::lend`], for a test whose name begins with `timed_`.
    pub fn lend_with_short_timers(&'static self) -> Lent<'static> {
        self.lend_of(self.suite.with_short_timers())
    }

    fn lend_of(&'static self, suite: Suite) -> Lent<'static> {
        assert_named_if_short(
            &[&["--cluster-enabled", "yes"], suite.timers.options(), self.options].concat(),
        );
        self.reaper.call_once(|| drop(std::thread::spawn(|| self.stop_unused())));
        let idle = self.idle.lock().extract_if(.., |(_, timers, _)| *timers == suite.timers).next();
        let cluster = idle.map(|(cluster, ..)| cluster).unwrap_or_else(|| {
            let name =
                format!("shared-{}-{}", std::process::id(), self.formed.fetch_add(1, Ordering::Relaxed));
            ClusterUnderTest::formed(suite, &name, self.options)
        });
        let mut lent = Lent { pool: self, timers: suite.timers, cluster: Some(cluster) };
        lent.restart_all();
        lent.wait_until_whole();
        lent
    }

    fn stop_unused(&self) {
        loop {
            std::thread::sleep(IDLE_MAX / 5);
            let unused: Vec<_> =
                self.idle.lock().extract_if(.., |(.., at)| at.elapsed() > IDLE_MAX).collect();
            // Without the lock: stopping six nodes takes a while.
            drop(unused);
        }
    }
}

/// A borrowed cluster. When it is dropped, its nodes must not have logged errors. The cluster of a test that
/// fails does not return to the pool.
pub struct Lent<'a> {
    pool: &'a ClusterPool,
    timers: Timers,
    cluster: Option<ClusterUnderTest>,
}

impl Deref for Lent<'_> {
    type Target = ClusterUnderTest;

    fn deref(&self) -> &ClusterUnderTest {
        self.cluster.as_ref().expect("a cluster is lent")
    }
}

impl DerefMut for Lent<'_> {
    fn deref_mut(&mut self) -> &mut ClusterUnderTest {
        self.cluster.as_mut().expect("a cluster is lent")
    }
}

impl Drop for Lent<'_> {
    fn drop(&mut self) {
        let Some(cluster) = self.cluster.take() else { return };
        if std::thread::panicking() {
            return eprintln!("{}", cluster.logs());
        }
        cluster.assert_no_errors_logged();
        self.pool.idle.lock().push((cluster, self.timers, Instant::now()));
    }
}
