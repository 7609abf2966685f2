//! One long-lived, hardened pair goes through the manual's tasks and remedies. Each works on a new cluster;
//! this finds those that fail on one with a past.

mod region;
mod pair;
mod tasks;
mod reshaping;

use holdfast_test_support::long_run::setting;

use self::pair::Pair;
use self::tasks::{ALL, Task};

fn go_through(mut pair: Pair, tasks: impl Iterator<Item = Task>) {
    for (step, (name, task)) in tasks.enumerate() {
        println!("{}: step {step}: {name}", pair.root.display());
        task(&mut pair);
        pair.wait_for_ok();
        pair.check();
        pair.prove(step % 2 == 0);
    }
}

#[test]
fn timed_a_pair_with_a_past_keeps_its_writes_its_passwords_and_its_settings() {
    let order =
        "store_setting set_on_each_node password_by_command switch_regions password_by_files lose_majority";
    let tasks = order.split(' ').map(|name| *ALL.iter().find(|task| task.0 == name).unwrap());
    go_through(Pair::set_up("fixed", false, 1), tasks);
}

/// `HOLDFAST_TEST_SEED` and `HOLDFAST_TEST_ROUNDS` choose the order and the number of steps.
fn in_random_order(name: &str, is_sharded: bool) {
    let seed = setting("HOLDFAST_TEST_SEED").unwrap_or_else(|| fastrand::u64(..1_000_000));
    let mut rng = fastrand::Rng::with_seed(seed);
    // Each task comes once before any comes again.
    let rounds = std::iter::repeat_with(|| {
        let mut all = ALL.to_vec();
        rng.shuffle(&mut all);
        all
    });
    let steps = setting("HOLDFAST_TEST_ROUNDS").map_or(2 * ALL.len(), |steps| steps as usize);
    go_through(Pair::set_up(name, is_sharded, seed), rounds.flatten().take(steps));
}

#[test]
#[ignore = "third tier: .ci/stress long-lived"]
fn timed_replica_sets_in_random_order() {
    in_random_order("sets", false);
}

#[test]
#[ignore = "third tier: .ci/stress long-lived-shards"]
fn timed_shards_in_random_order() {
    in_random_order("shards", true);
}
