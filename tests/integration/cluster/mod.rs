//! Clusters of real processes: replication, failover, membership and tools.

mod addresses;
mod catch_up;
mod clients;
mod create;
mod failover;
mod in_sync;
mod options;
mod rebalance;
mod recover;
mod replicas;
mod replication;
mod tools;
mod unclean_failover;
mod zones;
