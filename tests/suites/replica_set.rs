//! Replica sets of real processes: three members that look like one Redis.

use holdfast_tests::cluster::Suite;

#[path = "replica_set/members.rs"]
mod members;
#[path = "replica_set/past.rs"]
mod past;
#[path = "replica_set/growing.rs"]
mod growing;
#[path = "replica_set/one_redis.rs"]
mod one_redis;
#[path = "replica_set/handovers.rs"]
mod handovers;
#[path = "replica_set/failures.rs"]
mod failures;
#[path = "replica_set/failover_command.rs"]
mod failover_command;
#[path = "replica_set/sentinel.rs"]
mod sentinel;
#[path = "replica_set/sentinel_strangers.rs"]
mod sentinel_strangers;

const SUITE: Suite = Suite {
    binary: env!("CARGO_BIN_EXE_holdfast-under-test"),
    target: env!("CARGO_TARGET_TMPDIR"),
    name: "replica_set",
};
