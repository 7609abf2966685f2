//! What the node counts and measures about its own work. Modules in layer order, lowest first.

/// Counters that INFO shows.
pub mod counters;
/// The run time, request size and reply size of one call of a command.
pub mod cost;
/// What the commands of each slot have cost (CLUSTER SLOT-STATS).
pub mod slot_costs;
/// The keys that cost most (HOTKEYS).
pub mod hot_keys;
/// Events that took long (LATENCY).
pub mod latency;
/// How much of the recent past requests have waited for other clients' commands.
pub mod long_waits;
