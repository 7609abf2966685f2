//! `metrics-port`: HTTP endpoints for monitoring. They need no password, so they change nothing, and show no
//! key, value or client address. Modules in layer order, lowest first.

/// Reads this node's stats.
mod own;
/// `/metrics`
mod prometheus;
/// Asks the other nodes for their stats.
mod others;
/// `/state.json`: the dashboard's data.
mod dashboard;
/// Whether the node is waiting for a majority of nodes that are not running.
mod stopped_majority;
/// The paths, and their answers.
mod endpoints;
/// Accepts connections, and limits them.
mod http;

pub use endpoints::{Endpoints, Reply};
pub use http::{KnownHosts, Paths, serve};
pub use prometheus::Families;
