//! A simulated cluster or replica set: whole nodes, their network, disks and clocks, and their clients, in
//! one process, on one thread, from one seed. Modules in layer order, lowest first.

/// The node whose code is running.
pub mod running_node;
/// A readable record of what happened, in order.
pub mod trace;
/// What the checkers can find.
pub mod findings;
/// Counts of faults and of their effects.
pub mod coverage;
/// Which machine each node runs on, and which shard it belongs to.
pub mod layout;
/// Slow disks, long links and busy processors, for a whole run.
pub mod conditions;
/// Checks that three members keep two copies.
pub mod two_copies;
/// Clock, random numbers and tasks of the simulated nodes.
pub mod world;
/// A connection that speaks RESP.
pub mod connection;
/// The files of a data directory at one moment.
pub mod snapshot;
/// Nodes, which can be started, killed, paused, and lose their power.
pub mod nodes;
/// The links of a sick machine, as TCP experiences them.
pub mod sick_links;
/// Faults of the links between hosts.
pub mod network;
/// The archive, and moments to be restored from it.
pub mod archive;
/// One run from one seed.
pub mod run;
/// Compares what the nodes hold in memory and in their logs.
pub mod stores;
/// What an operator does: forms the cluster, looks at it, sends commands.
pub mod operators;
/// Slot migrations: begins them, and checks their progress.
pub mod migrations;
/// Brings back nodes that are in the wrong shard, or outside the cluster.
pub mod membership;
/// A client that finds the master of a key.
pub mod caller;
/// Gray failures of nodes.
pub mod gray_failures;
/// Copies of data directories: started beside their node, or put in its place.
pub mod directories;
/// Operator errors: commands at the worst moment.
pub mod operator_errors;
/// Queues, scripts, events, locks and messages.
pub mod applications;
/// Clients that read and write, and record what they saw.
pub mod load;
/// The faults of a run, and when they happen.
pub mod faults;
/// Restores moments from the archive.
pub mod restores;
/// Checks what must hold.
pub mod checkers;
/// How long clients wait while slots are handed over.
pub mod handovers;
/// Whole runs with random faults.
pub mod scenario;
/// Two clusters, of which one is the standby of the other.
pub mod regions;
/// One machine is sick, and is then destroyed.
pub mod sick_machine;
/// Directed runs: the events are given, the seed chooses the moments.
pub mod scripted;
/// A replica set, and clients that take it for one Redis.
pub mod replica_set;
/// Rules that are broken on purpose, each with the scenario that shows it.
pub mod sabotage;
/// Executes runs in processes of their own.
pub mod processes;
