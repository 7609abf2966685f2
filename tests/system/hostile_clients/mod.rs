//! Clients that behave badly: they ask for more than they read, stop reading, disconnect in the middle, stay
//! silent, or send numbers at the ends of their ranges. An honest client beside them gets its answers, and
//! the node's memory stays bounded. Most cases are tried with the same expectations on a lone node, through
//! the service port of a replica, and on redis-server, where it is installed.

/// The servers on which each case is tried.
mod servers;
/// Clients that ask for more than they read, or want no replies.
mod replies;
/// What one client's work does to the others.
mod others;
/// Limits of memory and file descriptors.
mod limits;
/// Clients that disconnect, or are slow.
mod disconnects;
/// Clients without the password.
mod strangers;
/// Numbers at the ends of their ranges.
mod extreme_numbers;
/// An honest client among hostile ones.
mod crowd;
