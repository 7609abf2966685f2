//! Slots move between shards while clients use them, by every command and tool that moves them, while nodes
//! die, and until a client cancels the move. What clients see must be what one register per key would have
//! shown them.
//!
//! `HOLDFAST_TEST_ROUNDS=25` lets `growth::` kill each node at each step of a move, as `.ci/long` does.
//! `HOLDFAST_TEST_SEED` determines the order.

/// Orders moves, and waits until they have reached a step.
#[path = "slot_moves/moves.rs"]
mod moves;
/// Data of all types.
#[path = "older_versions/contents.rs"]
mod contents;
/// Moves that a client orders by the commands of Valkey 9 and Redis 8.4.
#[path = "slot_moves/by_command.rs"]
mod by_command;
/// Moves that a client cancels.
#[path = "slot_moves/cancellation.rs"]
mod cancellation;
/// A shard joins, nodes die while slots move, and the shard leaves.
#[path = "slot_moves/growth.rs"]
mod growth;
/// `redis-cli --cluster reshard`, `rebalance`, `fix` and `import`.
#[path = "slot_moves/redis_cli.rs"]
mod redis_cli;
/// Orders for one slot after the other, which are answered before the slots have moved.
#[path = "slot_moves/orders.rs"]
mod orders;
/// `holdfast cluster rebalance`, and slots that move by themselves.
#[path = "slot_moves/rebalance.rs"]
mod rebalance;

use holdfast_tests::cluster::Suite;
use holdfast_tests::shared_cluster::SharedCluster;

const SUITE: Suite = Suite {
    binary: env!("CARGO_BIN_EXE_holdfast-under-test"),
    target: env!("CARGO_TARGET_TMPDIR"),
    name: "slot_moves",
};
const OPTIONS: &[&str] = &["--wal-segment-size", "8mb"];
static CLUSTER: SharedCluster = SharedCluster::new(SUITE, OPTIONS);
