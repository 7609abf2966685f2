//! Decides which nodes may join and leave, and distinguishes a node from a process that runs on a copy of its
//! directory. Modules in layer order, lowest first.

/// Checks whether the cluster can spare a node that is to leave.
pub(crate) mod departure;
/// `cluster-allow-replica-migration`: moves spare replicas to masters that have none.
pub(crate) mod replica_migration;
/// CLUSTER MEET: decides which node joins the other's cluster.
pub mod join;
/// Node identity: distinguishes a node from processes that run on copies of its directory.
pub(crate) mod starts;
