//! MEMORY STATS, PURGE, MALLOC-STATS, DOCTOR and HELP, and the stats that they share with INFO memory.

use holdfast_commands::context::CommandResult;
use holdfast_ids::DatabaseId;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::help;
use holdfast_protocol::resp::ReplyWriter;
use holdfast_storage::platform::heap;
use holdfast_storage::types::cold;

use super::context::{Next, NodeContext};
use crate::client::client_memory;
use crate::node::Node;
use crate::platform;

const DOCTOR: &[u8] =
    b"Memory is allocated by mimalloc, which is not examined here. MEMORY STATS shows the totals, and MEMORY \
    USAGE shows the size of one key.\n";

/// The node's memory usage at one point in time, in bytes.
pub struct MemoryStats {
    /// What counts for `maxmemory`: the sum of `startup`, `clients` and `dataset`.
    pub used: u64,
    /// The highest value of `used` so far.
    pub peak: u64,
    /// The fixed overhead of the slots, excluding their keys.
    pub startup: u64,
    /// Requests, replies and subscriptions of clients.
    pub clients: u64,
    /// Keys, values, and their tables and indexes.
    pub dataset: u64,
    /// Records that the log has not written yet.
    pub log_buffer: u64,
    /// Messages that wait to be sent on the bus.
    pub links: u64,
    /// The source code of cached scripts.
    pub scripts: u64,
    /// The source code of function libraries.
    pub functions: u64,
    /// The anonymous part of `resident`, nearly all of which belongs to the allocator. It is also reported as
    /// `allocator_active`, as in Redis without jemalloc, because mimalloc's own counter does not fall when
    /// memory is returned.
    pub allocator_resident: u64,
    /// The process's resident set size.
    pub resident: u64,
}

/// Compares two amounts of memory.
pub struct Excess {
    /// The first amount divided by the second amount.
    pub ratio: f64,
    /// The first amount minus the second amount.
    pub bytes: i64,
}

impl Excess {
    fn of(bytes: u64, base: u64) -> Self {
        Self { ratio: bytes as f64 / base.max(1) as f64, bytes: bytes as i64 - base as i64 }
    }
}

impl MemoryStats {
    /// Measures the node's memory.
    pub fn of(node: &Node) -> Self {
        let slots = node.store.slots();
        let clients = client_memory::of_all(&node.clients);
        let startup = slots.own_bytes();
        let dataset = slots.memory_bytes();
        let used = startup + clients + dataset + node.index_bytes() + cold::store().cached_bytes();
        let links = node.cluster.iter().flat_map(|cluster| cluster.links());
        let resident = platform::resident_memory();
        Self {
            used,
            peak: node.raise_peak_memory(used),
            startup,
            clients,
            dataset,
            log_buffer: node.store.log().stats().unwritten_bytes,
            links: links.map(|link| link.send_buffer_bytes as u64).sum(),
            scripts: node.lua.scripts.size().1 as u64,
            functions: node
                .lua
                .libraries
                .now()
                .libraries
                .values()
                .map(|library| library.code.len() as u64)
                .sum(),
            allocator_resident: resident.anonymous_bytes,
            resident: resident.bytes,
        }
    }

    /// The part of `used` that is not data.
    pub fn overhead(&self) -> u64 {
        self.used - self.dataset
    }

    /// `used` as a percentage of `peak`.
    pub fn peak_percent(&self) -> f64 {
        100.0 * Excess::of(self.used, self.peak).ratio
    }

    /// `dataset` as a percentage of `used - startup`.
    pub fn dataset_percent(&self) -> f64 {
        100.0 * Excess::of(self.dataset, self.used - self.startup).ratio
    }

    /// The allocator's resident memory, compared with `used`.
    pub fn allocator_fragmentation(&self) -> Excess {
        Excess::of(self.allocator_resident, self.used)
    }

    /// The process's resident memory, compared with the allocator's.
    pub fn rss_overhead(&self) -> Excess {
        Excess::of(self.resident, self.allocator_resident)
    }

    /// The process's resident memory, compared with `used`.
    pub fn fragmentation(&self) -> Excess {
        Excess::of(self.resident, self.used)
    }
}

/// MEMORY STATS|PURGE|MALLOC-STATS|DOCTOR|HELP
pub fn memory(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let arguments = context.call.arguments;
    let reply = &mut context.call.reply;
    match arguments[1].to_ascii_lowercase().as_slice() {
        b"stats" => write_stats(reply, context.node),
        b"purge" => {
            heap::purge();
            reply.ok();
        }
        b"malloc-stats" => reply.verbatim(b"txt", heap::report().as_bytes()),
        b"doctor" => reply.verbatim(b"txt", DOCTOR),
        b"help" => help::reply(reply, arguments),
        _ => return Err(CommandError::unknown_subcommand(arguments)),
    }
    Ok(Next::Reply)
}

fn write_stats(reply: &mut ReplyWriter<'_>, node: &Node) {
    let memory = MemoryStats::of(node);
    let slots = node.store.slots();
    let mut databases = Vec::new();
    let mut keys = 0;
    for (database, number) in slots.survey_databases().into_iter().zip(0..=u8::MAX) {
        if let (count @ 1.., _) = slots.counts_of(DatabaseId(number)) {
            keys += count;
            databases.push((number, database));
        }
    }
    let amounts = [
        ("peak.allocated", memory.peak),
        ("total.allocated", memory.used),
        ("startup.allocated", memory.startup),
        // There is no replication backlog in memory, because replicas are served from the log on disk.
        ("replication.backlog", 0),
        ("clients.slaves", 0),
        ("clients.normal", memory.clients),
        ("cluster.links", memory.links),
        ("aof.buffer", memory.log_buffer),
        ("lua.caches", memory.scripts),
        ("functions.caches", memory.functions),
        ("overhead.total", memory.overhead()),
        ("keys.count", keys),
        ("keys.bytes-per-key", memory.dataset.checked_div(keys).unwrap_or(0)),
        ("dataset.bytes", memory.dataset),
        ("allocator.allocated", memory.used),
        ("allocator.active", memory.allocator_resident),
        ("allocator.resident", memory.allocator_resident),
    ];
    let percentages =
        [("dataset.percentage", memory.dataset_percent()), ("peak.percentage", memory.peak_percent())];
    let excesses = [
        ("allocator-fragmentation.ratio", "allocator-fragmentation.bytes", memory.allocator_fragmentation()),
        ("rss-overhead.ratio", "rss-overhead.bytes", memory.rss_overhead()),
        ("fragmentation", "fragmentation.bytes", memory.fragmentation()),
    ];
    reply.map(amounts.len() + databases.len() + percentages.len() + 2 * excesses.len());
    for (name, amount) in amounts {
        reply.bulk(name.as_bytes());
        reply.integer(amount as i64);
    }
    for (number, database) in databases {
        reply.bulk(format!("db.{number}").as_bytes());
        reply.map(2);
        reply.bulk(b"overhead.hashtable.main");
        reply.integer(database.table_bytes as i64);
        reply.bulk(b"overhead.hashtable.expires");
        reply.integer(database.expiries_bytes as i64);
    }
    for (name, percent) in percentages {
        reply.bulk(name.as_bytes());
        reply.double(percent);
    }
    for (name_of_ratio, name_of_bytes, excess) in excesses {
        reply.bulk(name_of_ratio.as_bytes());
        reply.double(excess.ratio);
        reply.bulk(name_of_bytes.as_bytes());
        reply.integer(excess.bytes);
    }
}

#[cfg(test)]
mod tests {
    use crate::node::testing::TestNode;

    #[test]
    fn the_parts_of_memory_stats_add_up_and_each_database_with_keys_is_shown() {
        let test = TestNode::standalone();
        let mut client = test.client();
        for command in ["SETRANGE long 99999 x", "SELECT 3", "SET short x EX 1000"] {
            client.call(command);
        }
        let stats = client.call("MEMORY STATS").replace(['[', ']'], "");
        let all = |name: &str| -> Vec<u64> {
            let words: Vec<&str> = stats.split(' ').collect();
            words.windows(2).filter(|pair| pair[0] == name).map(|pair| pair[1].parse().unwrap()).collect()
        };
        let of = |name| all(name)[0];
        assert_eq!(of("total.allocated"), of("overhead.total") + of("dataset.bytes"));
        assert_eq!((of("keys.count"), of("keys.bytes-per-key")), (2, of("dataset.bytes") / 2));
        assert!(of("dataset.bytes") > 100_000 && of("overhead.hashtable.main") > 0, "{stats}");
        assert!(stats.contains("db.0 ") && stats.contains("db.3 "), "{stats}");
        assert!(matches!(all("overhead.hashtable.expires")[..], [0, bytes] if bytes > 0), "{stats}");
    }

    #[test]
    fn subcommands_with_and_without_a_key_run_in_one_transaction() {
        let test = TestNode::standalone();
        let mut client = test.client();
        for command in
            ["MULTI", "MEMORY USAGE k", "MEMORY PURGE", "MEMORY STATS", "MEMORY MALLOC-STATS", "MEMORY HELP"]
        {
            client.call(command);
        }
        let replies = client.call("EXEC");
        assert!(replies.starts_with("[nil OK [peak.allocated "), "{replies}");
        assert!(replies.contains("USAGE <key> [SAMPLES <count>]"), "{replies}");
    }
}
