//! Clients that behave badly: they ask for more than they read, stop reading, disconnect in the middle, stay
//! silent, or send numbers at the ends of their ranges. An honest client beside them gets its answers, and
//! the node's memory stays bounded. Most cases are tried with the same expectations on a lone node, through
//! the service port of a replica, and on redis-server, where it is installed.

/// The servers on which each case is tried.
#[path = "hostile_clients/servers.rs"]
mod servers;
/// Clients that ask for more than they read, or want no replies.
#[path = "hostile_clients/replies.rs"]
mod replies;
/// What one client's work does to the others.
#[path = "hostile_clients/others.rs"]
mod others;
/// Limits of memory and file descriptors.
#[path = "hostile_clients/limits.rs"]
mod limits;
/// Clients that disconnect, or are slow.
#[path = "hostile_clients/disconnects.rs"]
mod disconnects;
/// Clients without the password.
#[path = "hostile_clients/strangers.rs"]
mod strangers;
/// Numbers at the ends of their ranges.
#[path = "hostile_clients/extreme_numbers.rs"]
mod extreme_numbers;
/// An honest client among hostile ones.
#[path = "hostile_clients/crowd.rs"]
mod crowd;
