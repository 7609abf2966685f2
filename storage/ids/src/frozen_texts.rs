//! The parts of error texts that holdfast's programs recognise. An error that arrives over RESP has no type,
//! so the tools must look at its words when its code is not specific enough. The tools of version 1.0 do so,
//! too. These texts must therefore never change. Everywhere else, code decides by an error's type, and the
//! wording is free. A tidy test checks both rules, and lists the files that send each text.

/// A `READONLY` error begins like this if the node stays closed until an operator acts: it is a standby, is
/// fenced by its standby, or is the target of an import.
pub const CLOSED_BY_OPERATOR: &str = "this node is";
/// A `READONLY` error begins like this if a recovered cluster has superseded the node's cluster.
pub const SUPERSEDED: &str = "this cluster is fenced";
/// The `READONLY` error of a replica.
pub const READ_ONLY_REPLICA: &str = "read only replica";
/// A command on a partitioned sorted set may or may not have taken effect.
pub const OUTCOME_UNKNOWN: &str = "the outcome is unknown";
/// A sharded cluster rejects the search commands.
pub const NO_SEARCH: &str = "has no search";
/// `FT.CREATE` names an index that exists.
pub const INDEX_EXISTS: &str = "already exists";
/// `FT.DROPINDEX` names an index that does not exist.
pub const NO_SUCH_INDEX: &str = "Unknown Index name";
/// `RESTORE` names a key that exists.
pub const KEY_EXISTS: &str = "BUSYKEY Target key";
/// A node cannot become a standby, because it holds data.
pub const NOT_EMPTY: &str = "is not empty";
/// A node cannot become a standby, because it is the target of an import.
pub const IMPORT_TARGET: &str = "holdfast import";
/// The registry rejects a change of a shard while that shard changes its master.
pub const ELECTION_UNDER_WAY: &str = "An election or handover is under way";
/// The server does not know the command.
pub const UNKNOWN_COMMAND: &str = "unknown command";
/// The server does not run in cluster mode.
pub const CLUSTER_DISABLED: &str = "cluster support disabled";
/// The client has sent `AUTH`, but the server needs no password.
pub const NO_PASSWORD: &str = "without any password configured";
/// `SELECT` names a database that does not exist.
pub const NO_SUCH_DATABASE: &str = "DB index";
/// The end of the error for a `SELECT` of a database that does not exist.
pub const OUT_OF_RANGE: &str = "out of range";
/// A cluster rejects `SELECT`.
pub const NOT_IN_CLUSTER_MODE: &str = "in cluster mode";
/// `/readyz` of a stopping node. The shipped configuration of HAProxy matches this text and the next two.
pub const STOPPING: &str = "stopping";
/// `/readyz` of a replica that is not in sync yet.
pub const REPLICA_CATCHES_UP: &str = "a replica that catches up";
/// `/readyz` of a replica without a replication stream.
pub const REPLICA_WAITS: &str = "a replica that waits for its master";

/// Texts that libraries and the operating system write.
pub mod foreign {
    /// serde has met a variant that the type lacks.
    pub const UNKNOWN_VARIANT: &str = "unknown variant";
    /// The resolver knows no address for a name. The wording depends on the C library.
    pub const UNKNOWN_HOST: [&str; 3] = ["not known", "No address", "does not resolve"];
}
