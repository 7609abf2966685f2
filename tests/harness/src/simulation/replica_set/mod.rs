//! A replica set, and clients that take it for one Redis. Modules in layer order, lowest first.

/// A client that knows nothing of clusters, and what it may expect.
mod plain_client;
/// Commands, transactions and scripts over several slots and databases.
mod transactions;
/// Workers that wait for jobs.
mod jobs;
/// Publishers and subscribers.
mod messages;
/// Whole runs: with random faults, and directed ones.
mod runs;
