//! The directives for the data on disk and in memory.

use holdfast_storage::types::stream::Retention;

use super::declaration::{count, directives, flag, integer, memory, row, text};
use crate::config::setting_types::{AppendFsync, MaxmemoryPolicy, RdbFormat};
use crate::config::value_kind::ValueKind;

const LOG_INSTEAD: &str = "the write-ahead log and checkpoints take the place of RDB and AOF files";
const OWN_LAYOUT: &str = "holdfast chooses its memory layouts itself";
const NO_LAZY: &str =
    "very large collections are always freed by a background thread, and all other values immediately";
const ARRAYS: &str = "holdfast does not support the array data type";

directives! {
    // Data on disk.

    /// The data directory.
    dir: String = text("dir", ".").fixed(),
    /// When the log is synced.
    appendfsync: AppendFsync = row("appendfsync", ValueKind::OneOf(AppendFsync::NAMES), "everysec")
        .note("`no` also syncs every second, because no client waits for that sync, and because what has \
            been synced decides which node may become master after a power cut. There is no `appendonly no`: \
            every write is logged before its reply is sent, so that a kill -9 loses nothing."),
    /// The size in bytes of one file (segment) of the write-ahead log.
    wal_segment_size: u64 =
        row("wal-segment-size", ValueKind::Memory { min: 1 << 20, max: 4 << 30 }, "67108864")
        .note("Only in holdfast."),
    /// The number of bytes of log that are kept for replicas that are behind. The same amount of quarantined
    /// data is kept in addition.
    wal_retain_size: u64 = memory("wal-retain-size", "1073741824").protected()
        .note("Only in holdfast. It replaces `repl-backlog-size`, and the backlog is kept on disk."),
    /// A checkpoint is taken when the write-ahead log has grown by this many bytes.
    checkpoint_log_size: u64 =
        row("checkpoint-log-size", ValueKind::Memory { min: 1 << 20, max: u64::MAX }, "268435456")
        .note("Only in holdfast. It replaces `save` and `auto-aof-rewrite-*`. If the data on disk are more \
            than twice this size, the threshold is half the size of the data instead. A checkpoint therefore \
            writes at most two bytes for each byte logged."),
    /// How many bytes of the log and the slot snapshots are checked for damage per second. 0 disables the
    /// check.
    scrub_rate: u64 = memory("scrub-rate", "10485760")
        .note("Only in holdfast. Sealed log segments and slot snapshots are read back and verified in the \
            background at this many bytes per second. 0 disables the scrub. The time from the start of one \
            pass to the start of the next is at least the time needed to read 10 GB at this rate. Changing \
            the rate also begins a pass. Damaged slot snapshots are \
            rewritten from memory. A damaged part of the log is repaired with a verified copy of the same \
            bytes from another member of the shard. See INFO persistence."),
    /// The URL of the archive. An empty value disables the archive.
    archive: String = row("archive", ValueKind::ArchiveUrl, "").protected()
        .note("Only in holdfast. Masters copy their log and slot snapshots to this location, so that you can \
            restore any past point in time ([archive.md](../operations/archive.md)). Use the same value on \
            all nodes."),
    /// Seconds that the archive may be behind.
    archive_delay: u64 = row("archive-delay", ValueKind::Integer { min: 1, max: 3600 }, "10").protected()
        .note("Only in holdfast. It is the number of seconds by which the archive may lag behind."),
    /// The number of days back to which the archive can restore. 0 means that nothing is deleted from the
    /// archive.
    archive_keep: u64 = row("archive-keep", ValueKind::Integer { min: 0, max: 36_500 }, "14").protected()
        .note("Only in holdfast. Every point in time within this number of days can be restored. 0 means \
            that nothing is deleted."),
    /// The maximum amount of log that is kept for the archive.
    archive_backlog: MemoryShare = row("archive-backlog", ValueKind::MemoryOrPercent, "25%").protected()
        .note("Only in holdfast. It is the maximum amount of log that a node keeps while the archive is not \
            responding. A percentage refers to the node's disk. The node discards this log before it would \
            have to slow writers down."),
    /// The file with the keys that encrypt the archive. An empty value means no encryption.
    archive_key_file: String = text("archive-key-file", "").protected()
        .note("Only in holdfast. The file contains one key per line. The first key is used to encrypt, and \
            all keys are used to decrypt ([archive.md](archive.md#encryption))."),
    /// The maximum amount of log that is kept for a standby.
    standby_backlog: MemoryShare = row("standby-backlog", ValueKind::MemoryOrPercent, "25%")
        .note("Only in holdfast. It is the maximum amount of log that a node keeps for a \
            [standby](../operations/standby.md) that is lagging. A percentage refers to the node's disk. The \
            node discards this log before it would have to slow writers down."),
    flag("appendonly", "no").not_needed("every write always goes to the write-ahead log"),
    text("appendfilename", "appendonly.aof").fixed().not_needed(LOG_INSTEAD),
    text("appenddirname", "appendonlydir").fixed().not_needed(LOG_INSTEAD),
    flag("no-appendfsync-on-rewrite", "no").not_needed(LOG_INSTEAD),
    count("auto-aof-rewrite-percentage", "100").not_needed(LOG_INSTEAD),
    memory("auto-aof-rewrite-min-size", "67108864").not_needed(LOG_INSTEAD),
    flag("aof-load-truncated", "yes").not_needed(LOG_INSTEAD),
    memory("aof-load-corrupt-tail-max-size", "0").not_needed(LOG_INSTEAD),
    flag("aof-use-rdb-preamble", "yes").not_needed(LOG_INSTEAD),
    flag("aof-timestamp-enabled", "no").not_needed(LOG_INSTEAD),
    flag("aof-disable-auto-gc", "no").not_needed(LOG_INSTEAD),
    flag("aof-rewrite-incremental-fsync", "yes").not_needed(LOG_INSTEAD),
    row("save", ValueKind::SavePoints, "3600 1 300 100 60 10000")
        .not_needed("a checkpoint is taken when the log has grown by checkpoint-log-size"),
    text("dbfilename", "dump.rdb").fixed().not_needed(LOG_INSTEAD),
    flag("stop-writes-on-bgsave-error", "yes").not_needed("writes stop when they cannot be logged"),
    /// Key patterns of the lists whose popped elements return to the list if the client's receipt is not
    /// confirmed.
    at_least_once_keys: Vec<String> = row("at-least-once-keys", ValueKind::Words, "")
        .note("Only in holdfast. One value applies to all nodes. See [job \
            queues](../applications/job-queues.md)."),
    /// A client that stays connected for this many milliseconds after it got an element of
    /// `at-least-once-keys` has confirmed the receipt. 0 means that time alone never confirms a receipt.
    at_least_once_confirm_time: u64 = count("at-least-once-confirm-time", "250")
        .note("Only in holdfast. One value applies to all nodes. A replica set adds 750 ms to it."),
    /// Which servers can read the RDB file that `redis-cli --rdb` gets, if the data contain hash fields with
    /// expiry times. Without such fields, all servers can read the file.
    rdb_format: RdbFormat = row("rdb-format", ValueKind::OneOf(RdbFormat::NAMES), "redis")
        .note("Only in holdfast."),
    flag("rdbcompression", "yes").not_needed(LOG_INSTEAD),
    flag("rdbchecksum", "yes").fixed().not_needed(LOG_INSTEAD),
    memory("loading-process-events-interval-bytes", "2097152").not_needed(LOG_INSTEAD),
    row("rdb-version-check", ValueKind::OneOf(&["strict", "relaxed"]), "strict").not_needed(LOG_INSTEAD),
    flag("rdb-del-sync-files", "no").not_needed(LOG_INSTEAD),
    flag("rdb-save-incremental-fsync", "yes").not_needed(LOG_INSTEAD),
    row("sanitize-dump-payload", ValueKind::OneOf(&["no", "yes", "clients"]), "no")
        .not_needed("incoming payloads are always validated"),

    // Memory.

    /// Maximum memory for data, in bytes. 0 means no limit.
    maxmemory: u64 = memory("maxmemory", "0"),
    /// Maximum size of the data in memory and on disk together, in bytes. If it is set, large lists and
    /// streams, and values that do not fit into `maxmemory`, are kept on disk. 0 keeps all data in memory.
    maxdata: u64 = memory("maxdata", "0").note("Only in holdfast."),
    /// Which keys are evicted when `maxmemory` or `maxdata` is exceeded.
    maxmemory_policy: MaxmemoryPolicy =
        row("maxmemory-policy", ValueKind::OneOf(MaxmemoryPolicy::NAMES), "noeviction"),
    /// The number of keys that are sampled for each key that is evicted. More samples choose better, and take
    /// more time.
    maxmemory_samples: usize = integer("maxmemory-samples", 1, i32::MAX as i64, "5")
        .note("A value above 64 counts as 64."),
    integer("maxmemory-eviction-tenacity", 0, 100, "10")
        .not_needed("each write evicts at least as much as it adds, and a background task evicts the rest"),
    /// With an `lfu` policy, a greater value means that more accesses are needed before a key counts as
    /// frequently used.
    lfu_log_factor: i64 = count("lfu-log-factor", "10"),
    /// With an `lfu` policy, the number of minutes without an access after which a key's access counter
    /// decreases. 0 means that the counter never decreases.
    lfu_decay_time: i64 = count("lfu-decay-time", "1"),
    integer("active-expire-effort", 1, 10, "1").not_needed("expiry adapts itself"),
    flag("lazyexpire-nested-arbitrary-keys", "yes").not_needed("SCAN and RANDOMKEY skip expired keys, and never delete them"),
    flag("lazyfree-lazy-eviction", "no").not_needed(NO_LAZY),
    flag("lazyfree-lazy-expire", "no").not_needed(NO_LAZY),
    flag("lazyfree-lazy-server-del", "no").not_needed(NO_LAZY),
    flag("lazyfree-lazy-user-del", "no").not_needed(NO_LAZY),
    flag("lazyfree-lazy-user-flush", "no").not_needed(NO_LAZY),
    /// Maximum number of fields of a hash in the compact encoding.
    hash_max_listpack_entries: i64 = integer("hash-max-listpack-entries", 0, i64::MAX, "512")
        .alias("hash-max-ziplist-entries"),
    /// Maximum length of a field or value of a hash in the compact encoding, in bytes.
    hash_max_listpack_value: i64 =
        row("hash-max-listpack-value", ValueKind::Memory { min: 0, max: i64::MAX as u64 }, "64")
        .alias("hash-max-ziplist-value"),
    /// Maximum number of elements in a list node. The values -1 to -5 instead limit the node's size to
    /// between 4 and 64 KB.
    list_max_listpack_size: i64 = integer("list-max-listpack-size", i32::MIN as i64, i32::MAX as i64, "-2")
        .alias("list-max-ziplist-size"),
    count("list-compress-depth", "0").not_needed(OWN_LAYOUT),
    /// Maximum number of members of a set of integers in the compact encoding.
    set_max_intset_entries: i64 = integer("set-max-intset-entries", 0, i64::MAX, "512"),
    /// Maximum number of members of any other set in the compact encoding.
    set_max_listpack_entries: i64 = integer("set-max-listpack-entries", 0, i64::MAX, "128"),
    /// Maximum length of a member of a set in the compact encoding, in bytes.
    set_max_listpack_value: i64 =
        row("set-max-listpack-value", ValueKind::Memory { min: 0, max: i64::MAX as u64 }, "64"),
    /// Maximum number of members of a sorted set in the compact encoding.
    zset_max_listpack_entries: i64 = integer("zset-max-listpack-entries", 0, i64::MAX, "128")
        .alias("zset-max-ziplist-entries"),
    /// Maximum length of a member of a sorted set in the compact encoding, in bytes.
    zset_max_listpack_value: i64 =
        row("zset-max-listpack-value", ValueKind::Memory { min: 0, max: i64::MAX as u64 }, "64")
        .alias("zset-max-ziplist-value"),
    /// Maximum size of a HyperLogLog in the sparse encoding, in bytes. Larger ones take 12 KB.
    hll_sparse_max_bytes: i64 =
        row("hll-sparse-max-bytes", ValueKind::Memory { min: 0, max: i64::MAX as u64 }, "3000"),
    /// Maximum size of a stream node, in bytes. 0 means no limit.
    stream_node_max_bytes: i64 =
        row("stream-node-max-bytes", ValueKind::Memory { min: 0, max: i64::MAX as u64 }, "4096"),
    /// Maximum number of entries in a stream node. 0 means no limit.
    stream_node_max_entries: i64 = integer("stream-node-max-entries", 0, i64::MAX, "100"),
    /// The number of seconds for which a stream remembers a message of XADD … IDMP. Each stream keeps the
    /// value that applied at its first such message, unless XCFGSET sets another value.
    stream_idmp_duration: i64 = integer("stream-idmp-duration", 1, Retention::MAX.duration_s as i64, "100"),
    /// Maximum number of messages of one producer that a stream remembers. Each stream keeps its own value,
    /// as for `stream-idmp-duration`.
    stream_idmp_maxsize: i64 = integer("stream-idmp-maxsize", 1, Retention::MAX.names_max as i64, "100"),
    count("array-slice-size", "4096").not_needed(ARRAYS),
    count("array-sparse-kmax", "10").not_needed(ARRAYS),
    count("array-sparse-kmin", "5").not_needed(ARRAYS),
    text("hash-seed", "").fixed().not_needed(OWN_LAYOUT),
    flag("key-memory-histograms", "no").not_needed("INFO has no histograms of keys"),
    flag("activerehashing", "yes").not_needed(OWN_LAYOUT),
    /// Whether keys are defragmented in the background when the process uses much more memory than the keys
    /// need.
    activedefrag: bool = flag("activedefrag", "yes")
        .note("A pass begins when resident memory exceeds 1.5 times `used_memory` by 32 MB, and uses up to a \
            fifth of a core. It moves values of every type, and search indexes. Redis's default is `no`."),
    /// Whether this node builds the indexes that FT.CREATE has defined.
    search_indexes: bool = flag("search-indexes", "yes").fixed()
        .note("Only in holdfast. With `no`, the node builds no indexes and answers no searches, but \
            FT.DROPINDEX still works. Use it if an index prevents a node from starting."),
    memory("active-defrag-ignore-bytes", "104857600").not_needed(OWN_LAYOUT),
    integer("active-defrag-threshold-lower", 0, 1000, "10").not_needed(OWN_LAYOUT),
    integer("active-defrag-threshold-upper", 0, 1000, "100").not_needed(OWN_LAYOUT),
    integer("active-defrag-cycle-min", 1, 99, "1").not_needed(OWN_LAYOUT),
    integer("active-defrag-cycle-max", 1, 99, "25").not_needed(OWN_LAYOUT),
    count("active-defrag-cycle-us", "500").not_needed(OWN_LAYOUT),
    integer("active-defrag-max-scan-fields", 1, i64::MAX, "1000").not_needed(OWN_LAYOUT),
    flag("jemalloc-bg-thread", "yes").not_needed(OWN_LAYOUT),
}
