//! Clients cancel migrations at each step, at the source and at the target, while others write to the slots.

use holdfast_harness::background_writers::BackgroundWriters;
use holdfast_harness::client::Reply;
use holdfast_harness::cluster::{ClusterUnderTest, slot_of};
use holdfast_harness::cluster_view::info_number;
use holdfast_test_support::wait::TIMEOUT;

use super::CLUSTERS;
use super::migrations::{
    MIGRATIONS_MAX, STEPS, begin_migration, find_thousand_slots, move_slots, newest_migration, only_server,
    two_masters, wait_for_end, wait_for_step, wait_until_known_as_over,
};

/// The keys that move. With so many bytes, copying takes long enough to be cancelled, and the target's memory
/// shows what it keeps.
const KEYS: usize = 100;
const VALUE_BYTES: usize = 50_000;

/// Where a migration is requested and cancelled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum CancelledAt {
    Source,
    Target,
}

/// What became of a migration that a client wanted to cancel.
#[derive(PartialEq, Eq, Debug)]
enum Outcome {
    Cancelled,
    /// The cancellation came too late.
    Moved,
}

impl CancelledAt {
    /// Requests a migration and cancels it as soon as it has reached the step. Returns what the reply says;
    /// `None` if the step was not seen.
    fn cancel(
        self,
        cluster: &ClusterUnderTest,
        (from, to): (usize, usize),
        (first, last): (u16, u16),
        step: &str,
    ) -> Option<Outcome> {
        let (mut source, mut target) = (cluster.client(from), cluster.client(to));
        if self == Self::Source {
            begin_migration(cluster, from, to, first, last);
            wait_for_step(&mut source, step).then_some(())?;
            return Some(match source.call(&["CLUSTER", "CANCELSLOTMIGRATIONS"]) {
                Reply::Error(text) => {
                    assert!(text.contains("No migrations ongoing") || text.contains("too late"), "{text}");
                    Outcome::Moved
                }
                reply => {
                    assert!(reply.is_ok(), "{reply}");
                    Outcome::Cancelled
                }
            });
        }
        let (first, last) = (first.to_string(), last.to_string());
        let id = target.call(&["CLUSTER", "MIGRATION", "IMPORT", &first, &last]).text();
        wait_for_step(&mut target, step).then_some(())?;
        let cancelled = target.call(&["CLUSTER", "MIGRATION", "CANCEL", "ID", &id]).integer();
        // The source may get the request only after the target has cancelled the migration.
        wait_until_known_as_over(cluster, from, &id);
        Some(if cancelled == 0 { Outcome::Moved } else { Outcome::Cancelled })
    }

    /// The steps that this node shows before the end. The target does not know which step the source has
    /// reached.
    fn steps(self) -> &'static [&'static str] {
        match self {
            Self::Source => &STEPS[..4],
            Self::Target => &["waiting", "snapshotting"],
        }
    }
}

/// The memory of a node's keys, hidden ones included.
fn memory(cluster: &ClusterUnderTest, index: usize) -> u64 {
    info_number(cluster.nodes[index].address(), "used_memory_dataset").expect("it answers")
}

/// Checks that the source serves the slots as before, and that the target has dropped everything.
fn assert_undone(cluster: &ClusterUnderTest, (from, to): (usize, usize), tag: &str, memory_before: u64) {
    assert_eq!(only_server(cluster, tag), from);
    let (slot, count) = (slot_of(tag).to_string(), KEYS as i64);
    assert!(cluster.ask(from, &["CLUSTER", "COUNTKEYSINSLOT", &slot]).integer() >= count);
    assert_eq!(cluster.ask(to, &["CLUSTER", "COUNTKEYSINSLOT", &slot]).integer(), 0);
    // Others write to the target's own slots meanwhile.
    let limit = memory_before + (KEYS * VALUE_BYTES / 4) as u64;
    cluster.wait_until("the target to free the memory", TIMEOUT, || {
        let now = memory(cluster, to);
        (now > limit).then(|| format!("{memory_before} bytes before the migration, {now} after it"))
    });
}

#[test]
fn a_migration_cancelled_at_any_step_leaves_everything_at_the_source_and_can_begin_again_at_once() {
    let cluster = CLUSTERS.lend();
    let (first, last, home) = find_thousand_slots(&cluster);
    let mut tags = (0..).map(|number| format!("{{cancelled:{number}}}"));
    let tag = tags.find(|tag| (first..=last).contains(&slot_of(tag))).expect("some tag is in these slots");
    let value = "x".repeat(VALUE_BYTES);
    let keys: Vec<String> = (0..KEYS).map(|number| format!("{tag}:{number}")).collect();
    let mut client = cluster.client(home);
    for key in &keys {
        assert!(client.call(&["SET", key, &value]).is_ok());
    }
    let writers = BackgroundWriters::start(&cluster.ports(), 4, &format!("{tag}written"));
    let elsewhere = BackgroundWriters::start(&cluster.ports(), 2, "elsewhere");
    for at in [CancelledAt::Source, CancelledAt::Target] {
        for &step in at.steps() {
            let mut is_cancelled = false;
            for _ in 0..MIGRATIONS_MAX {
                let (from, to) = two_masters(&cluster, first);
                let memory_before = memory(&cluster, to);
                match at.cancel(&cluster, (from, to), (first, last), step) {
                    Some(Outcome::Cancelled) => {
                        let node = if at == CancelledAt::Source { from } else { to };
                        assert_eq!(newest_migration(&mut cluster.client(node)).0, "cancelled");
                        assert_undone(&cluster, (from, to), &tag, memory_before);
                        is_cancelled = true;
                        break;
                    }
                    Some(Outcome::Moved) => assert_eq!(only_server(&cluster, &tag), to, "{at:?} at {step}"),
                    None => {}
                }
                wait_for_end(&cluster, from);
            }
            // When the slots are being handed over, every cancellation may come too late. Then the reply has
            // said so.
            assert!(is_cancelled || step == "failover", "{at:?}: no migration was cancelled at {step}");
            println!("{at:?} at {step}: cancelled: {is_cancelled}");
            let (from, to) = two_masters(&cluster, first);
            move_slots(&cluster, from, to, first, last);
        }
    }
    for (writers, what) in [(writers, "the moving slots"), (elsewhere, "other slots")] {
        let written = writers.stop();
        let seen = (&written.errors, written.failures);
        assert_eq!(seen, (&Default::default(), 0), "{what}\n{}", cluster.logs());
        assert_eq!(written.lost(&cluster.ports()), Vec::<String>::new(), "{what}\n{}", cluster.logs());
    }
    let (from, _) = two_masters(&cluster, first);
    if from != home {
        move_slots(&cluster, from, home, first, last);
    }
    let args: Vec<&str> = std::iter::once("UNLINK").chain(keys.iter().map(String::as_str)).collect();
    assert_eq!(cluster.ask(home, &args).integer(), KEYS as i64);
    cluster.assert_equal_digests();
}
