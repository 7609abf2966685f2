//! Small suites in one program, because linking a program takes seconds. Each of their tests starts a cluster
//! of its own. `cargo test -p holdfast-tests --test own_clusters cluster_recover::` runs one of them.

mod bus_certificates;
mod bus_garbage;
mod bus_without_secret;
mod data_directories;
mod cluster_addresses;
mod cluster_create;
mod cluster_options;
mod cluster_rebalance;
mod cluster_recover;
mod half_dead_machines;
mod locks;
mod pairs_of_failures;
mod remedies;
mod slow_machines;
mod unclean_failover;
mod users;
