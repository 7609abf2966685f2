//! Slots move between shards while clients use them, by every command and tool that moves them, while nodes
//! die, and until a client cancels the migration. What clients see must be what one register per key would
//! have shown them.
//!
//! `HOLDFAST_TEST_ROUNDS` sets how many nodes `growth::` kills, and `HOLDFAST_TEST_SEED` their order.

/// Requests migrations, and waits until they have reached a step.
pub mod migrations;
use holdfast_harness::sample_data;
/// Migrations that a client requests by the commands of Valkey 9 and Redis 8.4.
mod by_command;
/// Migrations that a client cancels.
mod cancellation;
/// holdfast's own commands move no slots to a shard with fewer copies.
mod copies;
/// A shard joins, nodes die while slots move, and the shard leaves.
mod growth;
/// `redis-cli --cluster reshard`, `rebalance`, `fix` and `import`.
mod redis_cli;
/// Requests for one slot after the other, which are answered before the slots have moved.
mod queue;
/// `holdfast cluster rebalance`, and slots that move by themselves.
mod rebalance;

use holdfast_harness::cluster::Suite;
use holdfast_harness::cluster_pool::ClusterPool;

const SUITE: Suite = crate::suite("slot_migration");
const OPTIONS: &[&str] = &["--wal-segment-size", "8mb"];
static CLUSTERS: ClusterPool = ClusterPool::new(SUITE, OPTIONS);
