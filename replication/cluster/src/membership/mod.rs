//! Decides which nodes may join and leave, and tells a node from a copy of its directory. Modules in layer
//! order, lowest first.

/// Checks whether the cluster can spare a node that is to leave.
pub(crate) mod departure;
/// `cluster-allow-replica-migration`: moves spare replicas to masters that have none.
pub(crate) mod replica_migration;
/// CLUSTER MEET: decides which node joins the other's cluster.
pub mod join;
/// Node identity: tells a node from copies of its directory.
pub(crate) mod starts;
