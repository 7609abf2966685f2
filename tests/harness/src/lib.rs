//! The harness of the whole-system tests. It runs real processes on free ports of 127.0.0.1, in directories
//! of their own, and stops them by process id. It also checks what clients saw. Modules in
//! layer order, lowest first. Modules that the first tier of tests does not use need the feature `full`.

/// Free ports that two tests never share.
pub mod ports;
/// Runs other programs.
#[cfg(feature = "full")]
mod program;
/// A client that speaks raw RESP to a node's data port.
pub mod client;
/// The licence texts and the SBOM that packages carry.
#[cfg(feature = "full")]
pub mod notices;
/// The servers that holdfast is compared with.
pub mod peers;
/// Long timers for all nodes, and short ones for the tests that name them.
pub mod timers;
/// One node as a real process.
pub mod process;
/// A real memory limit for a node.
#[cfg(feature = "full")]
pub mod memory_limit;
/// Receives what a node reports to systemd.
#[cfg(feature = "full")]
pub mod supervisor;
/// Scenarios with several clients, played on a node and on redis-server.
#[cfg(feature = "full")]
pub mod same_as_redis;
/// Records what clients did and saw, and judges it: linearizable or not, acknowledged writes present or not.
#[cfg(feature = "full")]
pub mod history;
/// What the keys of a crash test should hold.
#[cfg(feature = "full")]
pub mod model;
/// A disk that can lose its power.
#[cfg(feature = "full")]
pub mod loop_device;
/// A data set whose content follows from its numbers, to be recovered after a power cut.
#[cfg(feature = "full")]
pub mod recoverable_data;
/// What nodes report about their cluster.
pub mod cluster_view;
/// A network device that returns each packet after a delay.
#[cfg(feature = "full")]
pub mod delay_line;
/// Three machines as network namespaces, and faults of the network between them.
#[cfg(feature = "full")]
pub mod network;
/// Clusters of real processes, usually of six nodes.
pub mod cluster;
/// Replica sets of real processes.
pub mod replica_set;
/// A TCP balancer that knows no roles.
#[cfg(feature = "full")]
pub mod balancer;
/// Certificates for tests of TLS.
#[cfg(feature = "full")]
pub mod certificates;
/// Sends HTTP requests with curl.
#[cfg(feature = "full")]
pub mod web;
/// A proxy in front of a replica set.
#[cfg(feature = "full")]
pub mod proxy;
/// A real Prometheus with the shipped alert rules.
#[cfg(feature = "full")]
pub mod prometheus;
/// A real browser.
#[cfg(feature = "full")]
pub mod browser;
/// A cluster that `holdfast up` runs on this machine.
pub mod local_cluster;
/// Reads pages of the book.
pub mod book;
/// Runs a program on a terminal.
pub mod terminal;
/// Runs the commands of the book exactly as they are printed there.
#[cfg(feature = "full")]
pub mod operations;
/// Formed clusters that tests borrow.
#[cfg(feature = "full")]
pub mod cluster_pool;
/// A cluster client that follows redirections and returns every other reply.
pub mod router;
/// Numbered keys of all types, written and checked through a cluster client.
pub mod mixed_keys;
/// Random commands on a node and on its peers, whose answers have to be the same.
#[cfg(feature = "full")]
pub mod differential;
/// Random requests of any command, with arguments that its documentation allows.
#[cfg(feature = "full")]
pub mod any_command;
/// When clients in the background run at full speed.
mod pace;
/// Writers that remember which of their writes were acknowledged.
pub mod background_writers;
/// Client libraries of other languages.
#[cfg(feature = "full")]
pub mod foreign_clients;
/// Removes the end of a killed node's log that was not on the disk yet, as a power cut does.
#[cfg(feature = "full")]
pub mod zeroed_log;
/// Machines for tests, with systemd, a network and a disk that can lose its power.
#[cfg(feature = "full")]
pub mod machines;
/// Whole nodes in a simulated world.
#[cfg(feature = "simulation")]
pub mod simulation;
/// Clients whose every operation is recorded.
#[cfg(feature = "full")]
pub mod recorded_clients;
/// The faults of a cluster, planned from a seed.
#[cfg(feature = "full")]
pub mod fault_plan;
/// Sample data of all types, for comparing versions.
pub mod sample_data;
