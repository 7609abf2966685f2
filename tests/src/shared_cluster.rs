//! One cluster for all tests of a suite, because forming a cluster takes longer than most tests. It is lent
//! to one test at a time, and is whole then. When a test fails while it has the cluster, the next test gets a
//! new one.

use std::ops::{Deref, DerefMut};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::cluster::{ClusterUnderTest, Suite};

/// The cluster of a suite, which keeps this in a static.
pub struct SharedCluster {
    suite: Suite,
    options: &'static [&'static str],
    held: Mutex<Option<ClusterUnderTest>>,
}

impl SharedCluster {
    /// The cluster is formed when it is lent for the first time.
    pub const fn new(suite: Suite, options: &'static [&'static str]) -> Self {
        Self { suite, options, held: Mutex::new(None) }
    }

    /// Lends the cluster until the result is dropped. All its nodes run, and it is whole.
    pub fn lend(&self) -> Lent<'_> {
        // Ignore a poisoned lock: the test that panicked has taken the cluster with it.
        let mut held = self.held.lock().unwrap_or_else(PoisonError::into_inner);
        held.get_or_insert_with(|| ClusterUnderTest::formed(self.suite, "shared", self.options));
        let mut lent = Lent(held);
        lent.restart_all();
        lent.wait_until_whole();
        lent
    }
}

/// A borrowed cluster. When it is dropped, its nodes must not have logged errors.
pub struct Lent<'a>(MutexGuard<'a, Option<ClusterUnderTest>>);

impl Deref for Lent<'_> {
    type Target = ClusterUnderTest;

    fn deref(&self) -> &ClusterUnderTest {
        self.0.as_ref().expect("a cluster is lent")
    }
}

impl DerefMut for Lent<'_> {
    fn deref_mut(&mut self) -> &mut ClusterUnderTest {
        self.0.as_mut().expect("a cluster is lent")
    }
}

impl Drop for Lent<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            if let Some(cluster) = self.0.take() {
                eprintln!("{}", cluster.logs());
            }
        } else if let Some(cluster) = self.0.take() {
            // If this panics, the cluster is not given back. Otherwise the next test would fail because of
            // the same lines.
            cluster.assert_no_errors_logged();
            *self.0 = Some(cluster);
        }
    }
}
