//! Slots are spread evenly again: by `holdfast cluster rebalance`, and by themselves with
//! `cluster-rebalance-slots`.

use std::process::Command;

use holdfast_harness::background_writers::BackgroundWriters;
use holdfast_harness::cluster::{ClusterUnderTest, text_of};
use holdfast_test_support::wait::TIMEOUT;

use super::migrations::{
    find_thousand_slots, holdfast_cluster, move_slots, slot_count, two_masters, wait_until_owners_agree,
};
use super::{CLUSTERS, SUITE};

/// The number of slots of each master, the lowest first.
fn counts(cluster: &ClusterUnderTest) -> Vec<usize> {
    let masters = cluster.shards(0).into_iter().map(|(master, _)| master);
    let mut counts: Vec<usize> = masters.map(|master| slot_count(cluster, master)).collect();
    counts.sort_unstable();
    counts
}

/// Gives a master 1,000 slots of another one.
fn make_uneven(cluster: &ClusterUnderTest) {
    let (first, last, from) = find_thousand_slots(cluster);
    let to = two_masters(cluster, first).1;
    move_slots(cluster, from, to, first, last);
}

#[test]
fn holdfast_rebalances_slots_under_load_and_draws_what_it_does() {
    const EVEN: [usize; 3] = [5461, 5461, 5462];
    let cluster = CLUSTERS.lend();
    holdfast_cluster(&cluster, &["rebalance"]);
    assert_eq!(counts(&cluster), EVEN);
    make_uneven(&cluster);
    let uneven = counts(&cluster);
    let text = holdfast_cluster(&cluster, &["rebalance", "--dry-run"]);
    assert!(text.contains(" slots would be moved") && counts(&cluster) == uneven, "{text}");
    let writers = BackgroundWriters::start(&cluster.ports(), 4, "rebalanced");
    writers.wait_for_more(500);
    // The progress is drawn only on a terminal, which `script` provides.
    let command = format!("{} cluster rebalance --port {}", SUITE.binary, cluster.nodes[0].port);
    let args = ["--quiet", "--return", "--command", &command, "/dev/null"];
    let output = Command::new("script").args(args).output().expect("script is installed (bsdutils)");
    let text = text_of(&output);
    assert!(output.status.success(), "{text}\n{}", cluster.logs());
    let row = |name: &str| {
        let row = text.lines().find_map(|line| line.strip_prefix(name)).expect("the slots are drawn").trim();
        assert!(row.len() == 64 && row.chars().all(|letter| "ABC".contains(letter)), "{text}");
        row.to_owned()
    };
    assert_ne!(row("now    "), row("then   "), "{text}");
    // The count varies by one, depending on which master has the leftover slot.
    let is_done = |count: &&str| text.contains(&format!("{count} slots were moved"));
    let count = ["999", "1000"].into_iter().find(is_done).expect("the tool says how many slots it has moved");
    assert!(text.contains(&format!(" of {count} slots, ")), "no progress was drawn: {text}");
    wait_until_owners_agree(&cluster);
    assert_eq!(counts(&cluster), EVEN);
    writers.wait_for_more(500);
    let written = writers.stop();
    assert_eq!((&written.errors, written.failures), (&Default::default(), 0), "{}", cluster.logs());
    assert_eq!(written.lost(&cluster.ports()), Vec::<String>::new(), "{}", cluster.logs());
}

#[test]
fn slots_move_by_themselves_when_they_are_told_to() {
    let cluster = CLUSTERS.lend();
    let set = |name: &str, value: &str| {
        for node in cluster.running() {
            assert!(cluster.ask(node, &["CONFIG", "SET", name, value]).is_ok());
        }
    };
    set("cluster-rebalance-slots-delay", "1");
    holdfast_cluster(&cluster, &["rebalance"]);
    make_uneven(&cluster);
    assert!(counts(&cluster)[2] > 6400);
    set("cluster-rebalance-slots", "yes");
    // Slots move until no master has more than 10 % above the mean.
    cluster.wait_until("slots to move by themselves", TIMEOUT, || {
        let counts = counts(&cluster);
        (counts[2] > 6007).then(|| format!("{counts:?}"))
    });
    set("cluster-rebalance-slots", "no");
    set("cluster-rebalance-slots-delay", "600");
}

#[test]
fn cluster_slots_lists_interleaved_ranges_by_slot() {
    let cluster = CLUSTERS.lend();
    let (first, _, from) = find_thousand_slots(&cluster);
    let to = two_masters(&cluster, first).1;
    // Afterwards the source has a range on each side of the target's, so no order by shard is sorted.
    move_slots(&cluster, from, to, first + 1, first + 1);
    let ranges = cluster.ask(from, &["CLUSTER", "SLOTS"]).array();
    let starts: Vec<i64> = ranges.into_iter().map(|range| range.array()[0].integer()).collect();
    assert!(starts.contains(&i64::from(first + 2)) && starts.is_sorted(), "{starts:?}");
    move_slots(&cluster, to, from, first + 1, first + 1);
}
