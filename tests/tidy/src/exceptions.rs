//! Places where the platform rule does not hold, each with the reason why it may stay. A test fails when one
//! of the rows is no longer needed. The other rules have no exceptions.

use crate::findings::Exceptions;

/// Code that reaches the system without the platform module: the file, what it uses.
#[rustfmt::skip]
pub const PLATFORM: &Exceptions = &[
    ("replication/src/bus/driver/addresses.rs", "fastrand", "a pause or an order may differ; the simulation seeds fastrand"),
    ("replication/net/src/links/outgoing.rs", "fastrand", "a pause or an order may differ; the simulation seeds fastrand"),
    ("replication/raft/src/elections.rs", "fastrand", "a pause or an order may differ; the simulation seeds fastrand"),
    ("replication/raft/src/proposals.rs", "fastrand", "a pause or an order may differ; the simulation seeds fastrand"),
    ("replication/raft/src/runtime.rs", "rand", "gives openraft the random numbers of the simulation"),
    ("replication/src/status/migrations.rs", "fastrand", "a migration's name; the simulation seeds fastrand"),
    ("replication/src/stream/receiver/mod.rs", "fastrand", "a pause or an order may differ; the simulation seeds fastrand"),
    ("server/src/admin/info.rs", "std::process", "INFO shows the process's number"),
    ("server/src/logging/mod.rs", "std::fs", "the node's own log is no data"),
    ("server/src/logging/lines.rs", "rustix", "asks whether standard output is the journal"),
    ("server/src/node/mod.rs", "fastrand", "the run id that INFO shows"),
    ("server/src/lifecycle/start.rs", "std::fs", "starts a real node; simulated ones start in `simulation`"),
    ("server/src/lifecycle/start.rs", "std::process", "starts a real node; simulated ones start in `simulation`"),
    ("server/src/lifecycle/start.rs", "std::thread", "starts a real node; simulated ones start in `simulation`"),
    ("server/src/lifecycle/start.rs", "tokio::runtime::Builder", "starts a real node; simulated ones start in `simulation`"),
    ("server/src/lifecycle/start.rs", "tokio::signal", "starts a real node; simulated ones start in `simulation`"),
    ("server/src/lifecycle/start.rs", "tokio::spawn", "starts a real node; simulated ones start in `simulation`"),
    ("server/src/lifecycle/systemd.rs", "sd_notify", "a simulated node has no systemd"),
];
