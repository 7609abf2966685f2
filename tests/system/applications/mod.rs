//! Applications that people run on Redis, from the package registries. They work unchanged while a server is
//! killed in the middle of their work: the master of a cluster that `holdfast up` has started, or, for a
//! library that knows no cluster, a single node that comes back at once. Their programs are in
//! `tests/clients`. These programs number and count their work themselves.

use crate::BINARY;
/// Judges what applications note about their jobs.
mod ledger;
/// Installs applications and runs them.
mod programs;
/// Queues of jobs and of messages.
mod jobs;
/// Libraries for locks.
mod locks;
/// What web servers keep: caches, sessions, counted requests.
mod web;
/// A producer and plain consumers of one list.
mod consumers;
/// Queues of jobs on a replica set.
mod replica_set;
/// An hour of faults under those queues.
mod soak;
/// Queues with millions of jobs.
mod backlog;
/// A queue that is larger than memory.
mod cold_backlog;
/// Client libraries that ask Sentinels for the master.
mod sentinel_clients;

const TARGET: &str = env!("CARGO_TARGET_TMPDIR");
const SUITE: holdfast_harness::cluster::Suite = crate::suite("applications");
const NODE_REDIS: &str = "redis@6.4.0";
const PYTHON_PACKAGES: [&str; 8] = [
    "celery[redis]==5.7.0",
    "redis==6.4.0",
    "python-redis-lock==4.0.1",
    "redlock-py==1.0.8",
    "rq==2.6.1",
    "django==5.2.9",
    "channels==4.3.2",
    "channels_redis==4.3.0",
];
const NODE_PACKAGES: [&str; 6] = [
    "bullmq@6.9.14",
    "ioredis@6.2.0",
    "redlock@5.0.0-beta.2",
    "express@5.3.0",
    "express-rate-limit@8.7.6",
    "rate-limit-redis@6.0.2",
];
