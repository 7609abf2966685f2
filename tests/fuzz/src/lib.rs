//! Fuzz targets for every reader of bytes that come from outside: files, other nodes, clients, redis.conf. A
//! target takes any bytes. It panics when the reader does, or when the result is not what it should be. Two
//! callers run the targets: `tests/corpus.rs` with the kept corpus and random changes of it, on any toolchain
//! and in CI; and libFuzzer (`main.rs`, started by `tests/fuzz/run`), which sees what code the bytes reach.
//! Modules in layer order, lowest first.

/// Recomputes checksums, so that inputs reach the code behind the checksum checks.
mod checksums;
/// Files of a node's directory.
mod disk;
/// The objects of an archive.
mod archive;
/// What other nodes send.
mod bus;
/// What clients send, and the configuration.
mod clients;
/// JSON, paths and queries.
mod documents;
/// Scripts.
mod lua;
/// The seed inputs, made by the formats' own writers.
pub mod seeds;
/// Random changes of known inputs.
pub mod mutate;

/// A function that reads any bytes.
pub type Target = fn(&[u8]);

/// All targets; the corpus of each is in `corpus/<name>.hex`.
pub const TARGETS: [(&str, Target); 26] = [
    ("value", disk::value),
    ("mutations", disk::mutations),
    ("extension-types", disk::extension_type),
    ("log-record", disk::log_record),
    ("log-segment", disk::log_segment),
    ("image", disk::snapshot),
    ("image-file", disk::snapshot_file),
    ("image-index", disk::snapshot_index),
    ("node-header", disk::node_header),
    ("metadata-log", disk::metadata_log),
    ("archive", archive::objects),
    ("bus-frame", bus::frame),
    ("bus-hello", bus::hello),
    ("bus-gossip", bus::gossip),
    ("bus-metadata", bus::metadata),
    ("bus-log-stream", bus::log_stream),
    ("bus-slot-migration", bus::slot_migration),
    ("bus-clients", bus::clients),
    ("resp-requests", clients::requests),
    ("resp-replies", clients::replies),
    ("redis-conf", clients::redis_conf),
    ("redis-payload", clients::redis_payload),
    ("redis-file", clients::redis_file),
    ("json", documents::json),
    ("search", documents::search),
    ("lua", lua::script),
];
