//! Decides which nodes may join and leave, and tells a node from a copy of its directory. Modules in layer
//! order, lowest first.

/// What the cluster cannot spare of a node that is to leave.
pub(crate) mod departure;
/// `cluster-allow-replica-migration`: moves spare replicas to masters that have none.
pub(crate) mod replica_migration;
/// CLUSTER MEET: decides which node joins the other's cluster.
pub mod join;
/// Who is a node: tells it from copies of its directory.
pub(crate) mod starts;
