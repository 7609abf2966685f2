//! The sections of `holdfast-bench --all`. Each measures some rows of the report's table. Modules in layer
//! order, lowest first.

/// Context shared by all sections.
pub mod context;
/// A table with a column for each server.
mod lines;
/// A master and its replica.
mod shard;
/// redis-benchmark's tests.
mod standard;
/// One to eight io-threads.
mod workers;
/// `appendfsync always`.
mod always;
/// In-sync writes; the replica at full rate.
mod replication;
/// Resident memory.
mod memory;
/// Restart after kill -9; bytes written to the disk.
mod restart;
/// A checkpoint under load.
mod checkpoint;
/// A collection that grows.
mod growth;
/// Streams, scripts, messages, blocked clients.
mod applications;
/// A sorted set that several masters share, or an ordinary one.
mod leaderboard;
/// Writes to a sorted set over one to six masters.
mod masters;
/// Partitioned sorted sets.
mod partitioned;
/// Imports from a running peer.
mod import;
/// A replica set: failures, forwarding, job queues.
mod replica_set;
/// Eviction: hit rates and processor time.
mod eviction;
/// Keys as large as the memory, and millions of keys.
mod large;
/// More data than memory, beside Kvrocks.
mod cold;
/// JSON and search.
mod documents;
/// Shapes of work that once cost many times as much as on the peers.
mod shapes;
/// Sharded clusters and single nodes: losses, failover, size, moving slots.
mod front;
/// Clusters of up to a hundred nodes.
mod many_nodes;

use anyhow::{Result, bail};

use crate::findings::Findings;
use context::SectionContext;

/// A section of the report.
pub struct Section {
    /// Its name on the command line.
    pub name: &'static str,
    /// Its title in the report.
    pub title: &'static str,
    /// Measures, and returns the section's part of the report.
    pub run: fn(&SectionContext<'_>) -> Result<Findings>,
}

/// All sections, in the order of the report.
pub const SECTIONS: &[Section] = &[
    Section { name: "single", title: "One command per batch", run: standard::single },
    Section { name: "pipelined", title: "Sixteen commands per batch", run: standard::pipelined },
    Section { name: "workers", title: "One to eight io-threads", run: workers::one_to_eight },
    Section { name: "always", title: "`appendfsync always`: writes", run: always::writes },
    Section {
        name: "always-reads",
        title: "`appendfsync always`: reads beside writes",
        run: always::reads_beside_writes,
    },
    Section { name: "in-sync", title: "Acknowledged by two", run: replication::in_sync },
    Section { name: "restart", title: "Restart, and bytes on disk", run: restart::after_kill },
    Section { name: "checkpoint", title: "Checkpoint under load", run: checkpoint::under_load },
    Section { name: "growth", title: "Growth without stalls", run: growth::of_collections },
    Section { name: "replica", title: "A replica at the full write rate", run: replication::full_rate },
    Section {
        name: "applications",
        title: "Events, jobs, locks, messages",
        run: applications::of_applications,
    },
    Section {
        name: "partitioned",
        title: "A sorted set over several masters",
        run: partitioned::sorted_sets,
    },
    Section { name: "import", title: "Moving in", run: import::ways_in },
    Section { name: "replica-set", title: "A replica set", run: replica_set::rows },
    Section { name: "eviction", title: "Eviction", run: eviction::policies },
    Section { name: "large", title: "The day of the backlog", run: large::rows },
    Section { name: "cold", title: "More data than memory", run: cold::rows },
    Section { name: "documents", title: "JSON and search", run: documents::rows },
    Section { name: "shapes", title: "Shapes of work", run: shapes::table },
    Section { name: "front", title: "Clusters and single nodes", run: front::table },
    Section { name: "many-nodes", title: "Clusters of many nodes", run: many_nodes::table },
];

/// The sections with these names, or all sections when there are no names. They come in the order of the
/// list.
///
/// # Errors
/// When a name is not in the list.
pub fn chosen(names: &[String]) -> Result<Vec<&'static Section>> {
    if let Some(unknown) = names.iter().find(|name| !SECTIONS.iter().any(|section| section.name == *name)) {
        let known: Vec<&str> = SECTIONS.iter().map(|section| section.name).collect();
        bail!("--section {unknown}: there is no such section; there are {}", known.join(", "));
    }
    let wanted = |section: &&Section| names.is_empty() || names.iter().any(|name| name == section.name);
    Ok(SECTIONS.iter().filter(wanted).collect())
}
