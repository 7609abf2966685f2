//! Replica sets of real processes: three members that look like one Redis.

use holdfast_harness::cluster::Suite;

mod members;
mod past;
mod growing;
mod healing;
mod one_redis;
mod write_path;
mod slow_writes;
mod handovers;
mod continuity;
mod pops;
mod failures;
mod resumed_sessions;
mod proxy;
mod sick_members;
mod clocks;
mod readiness;
mod forks;
mod failover_command;
mod sentinel;
mod sentinel_strangers;

const SUITE: Suite = crate::suite("replica_set");
