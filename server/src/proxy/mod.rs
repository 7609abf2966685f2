//! `holdfast proxy`: forwards an application's connections to the master of a replica set, and keeps them
//! open when a member fails (docs/reference/proxy.md, decision 0036). It has no data and no vote.
//!
//! The forwarding is that of a member, in `replica_set/service/`. This module adds what a member gets from
//! its node. One thread does all the work. Modules in layer order, lowest first.

/// Decides from the members' reports where the master is.
mod routes;
/// What the proxy's tasks share.
mod state;
/// Keeps a connection to each member, for its reports.
mod members;
/// Tells the master whether clients have received their popped elements.
mod receipts;
/// Accepts clients.
mod listener;
/// Metrics and health checks.
mod endpoints;
/// Starts and stops the proxy.
mod start;

pub use members::MemberAddress;
pub use start::{Options, run};
