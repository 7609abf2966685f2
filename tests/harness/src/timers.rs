//! The timers of the nodes under test.
//!
//! On a busy machine any process can stall for seconds. With short timers the cluster mistakes a stall for a
//! failure, and the test sees a failover that it did not plan. So the timers are long. A test that has to
//! wait for a timer to expire gets medium timers, which still outlast such a pause. Only a test that is about
//! a timer gets short timers. The name of such a test begins with `timed_`, and `.ci/run` runs it while no
//! other node is running.

use std::time::Duration;

/// `cluster-node-timeout` with [`Timers::Short`].
pub const SHORT_NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// `cluster-node-timeout` with [`Timers::Medium`].
pub const MEDIUM_NODE_TIMEOUT: Duration = Duration::from_secs(10);

/// The options of [`Timers::Long`], in ms. A killed master is still replaced within seconds, because its
/// ports refuse connections; only its lease has to run out.
pub const LONG_TIMERS: [&str; 8] = [
    "--cluster-node-timeout",
    "60000",
    "--replica-lag-max",
    "60000",
    "--cluster-lease-time",
    "4000",
    "--slow-replica-wait",
    "60000",
];

/// The options of [`Timers::Medium`]. They override long timers.
pub const MEDIUM_TIMERS: [&str; 8] = [
    "--cluster-node-timeout",
    "10000",
    "--replica-lag-max",
    "10000",
    "--cluster-lease-time",
    "4000",
    "--slow-replica-wait",
    "10000",
];

/// The options of [`Timers::Short`]. They override long timers.
pub const SHORT_TIMERS: [&str; 8] = [
    "--cluster-node-timeout",
    "2000",
    "--replica-lag-max",
    "2000",
    "--cluster-lease-time",
    "900",
    "--slow-replica-wait",
    "50",
];

/// How long the nodes of a cluster wait for each other.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Timers {
    /// No pause that a busy machine causes changes an outcome.
    Long,
    /// For a test that waits until a node is given up, and does not care how long that takes.
    Medium,
    /// [`SHORT_NODE_TIMEOUT`], with the default lease (0.9 s), and the default waits for replicas.
    Short,
}

impl Timers {
    /// The options of a node with these timers.
    pub fn options(self) -> &'static [&'static str] {
        match self {
            Self::Long => &LONG_TIMERS,
            Self::Medium => &MEDIUM_TIMERS,
            Self::Short => &SHORT_TIMERS,
        }
    }
}

/// The value of an option. When it is given twice, the last one wins.
fn value<'a>(options: &[&'a str], name: &str) -> Option<&'a str> {
    options.windows(2).rfind(|pair| pair[0] == name).map(|pair| pair[1])
}

/// Whether these options make a node a member of a cluster or of a replica set. Other nodes have no timers.
pub fn is_member(options: &[&str]) -> bool {
    value(options, "--cluster-enabled") == Some("yes") || value(options, "--replica-set").is_some()
}

/// The first timer that these options leave shorter than [`MEDIUM_TIMERS`].
fn short_timer(options: &[&str]) -> Option<&'static str> {
    let ms = |options: &[&str], name| value(options, name).and_then(|value| value.parse::<u64>().ok());
    let mut names = MEDIUM_TIMERS.into_iter().step_by(2).filter(|_| is_member(options));
    names.find(|name| ms(options, name) < ms(&MEDIUM_TIMERS, name))
}

/// Checks the options of a node of holdfast that the calling test is about to start.
///
/// # Panics
/// When a timer is short, and the test's name does not say so.
pub fn assert_named_if_short(options: &[&str]) {
    // A test's thread has the test's path as its name. The benchmark's threads have no such names.
    let thread = std::thread::current();
    let Some((_, test)) = thread.name().and_then(|name| name.rsplit_once("::")) else { return };
    if let Some(timer) = short_timer(options) {
        assert!(
            test.starts_with("timed_"),
            "{timer} is short. Give the node LONG_TIMERS or MEDIUM_TIMERS, or begin the test's name with `timed_`."
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMBER: &[&str] = &["--replica-set", "main"];

    #[test]
    fn a_timer_is_short_by_default_and_the_last_option_wins() {
        assert_eq!(short_timer(MEMBER), Some("--cluster-node-timeout"));
        assert_eq!(short_timer(&[MEMBER, &LONG_TIMERS].concat()), None);
        assert_eq!(short_timer(&[MEMBER, &MEDIUM_TIMERS].concat()), None);
        let lag = ["--replica-lag-max", "700"];
        assert_eq!(short_timer(&[MEMBER, &LONG_TIMERS, &lag].concat()), Some(lag[0]));
        assert_eq!(short_timer(&lag), None, "a lone node waits for no other");
    }

    #[test]
    #[should_panic(expected = "begin the test's name with `timed_`")]
    fn a_test_that_does_not_name_its_short_timers_fails() {
        assert_named_if_short(&[MEMBER, &SHORT_TIMERS].concat());
    }
}
