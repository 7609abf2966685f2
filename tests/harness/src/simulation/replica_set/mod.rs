//! A replica set, and clients that treat it as a single Redis server. Modules in layer order, lowest first.

/// The reasons for which a connection may be closed in an election.
mod excuses;
/// A client that knows nothing of clusters, and what it may expect.
mod plain_client;
/// Commands, transactions and scripts over several slots and databases.
mod transactions;
/// A client that knows each of its replies in advance.
mod counters;
/// Workers that wait for jobs.
mod jobs;
/// Consumers that take jobs with BRPOP.
mod consumers;
/// Publishers and subscribers.
mod messages;
/// Readers that name no key.
mod keyless;
/// A writer of documents, and readers that search them.
mod searches;
/// Masters are lost while sessions must survive.
mod elections;
/// Whole runs: with random faults, and directed ones.
mod runs;
/// All that a client can read.
mod contents;
/// The whole vocabulary under faults, compared with a lone node.
mod vocabulary;
/// A voter's disk goes back in time.
mod forks;
