//! `metrics-port`: HTTP for those who watch a node. It asks for no password, so it changes nothing, and shows
//! no key, no value and no client's address. Modules in layer order, lowest first.

/// What a node says of itself.
mod own;
/// `/metrics`
mod prometheus;
/// Asks the other nodes for their figures.
mod others;
/// `/state.json`: what the page shows.
mod dashboard;
/// The paths, and their answers.
mod endpoints;
/// Accepts connections, and limits them.
mod http;

pub use endpoints::Endpoints;
pub use http::{KnownHosts, serve};
