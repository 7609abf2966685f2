//! The typed configuration that the server reads. Each field is declared with its directive, in
//! [`super::directives`].

use std::net::IpAddr;

use holdfast_storage::log::{AckLevel, FsyncPolicy};
use holdfast_storage::types::{last_use, limits};

use super::directives::{self, DIRECTIVES, find};
use super::key_events::KeyEvents;
// The types of the fields are resolved here, not in the files that declare the fields.
use super::setting_types::*;

/// The bus's port is this much above the clients' port (Redis Cluster specification, "The Cluster bus").
pub const BUS_PORT_OFFSET: u16 = 10_000;

macro_rules! settings {
    ($($(#[doc = $meaning:literal])+ $field:ident: $kind:ty = $name:literal,)*) => {
        /// The configuration as it is now.
        #[derive(Clone, PartialEq, Debug)]
        pub struct Config {
            $($(#[doc = $meaning])+ pub $field: $kind,)*
        }

        impl Config {
            /// The directives that have a field.
            pub const FIELDS: &[&str] = &[$($name,)*];

            /// Reads all fields. `value` gives a directive's text, which was checked against the table.
            ///
            /// # Panics
            /// When the table allows a value that a field cannot hold. A test tries the ends of every range.
            pub fn read<'v>(mut value: impl FnMut(&str) -> &'v str) -> Self {
                Self {
                    $($field: {
                        let text = value($name);
                        <$kind as Value>::read(text)
                            .unwrap_or_else(|| panic!("the field of {} cannot hold {text:?}", $name))
                    },)*
                }
            }
        }
    };
}

/// Collects the fields from the listed files of `directives`, one file at a time, and passes them all to
/// `settings!`. This is needed because a struct must be defined by a single macro call.
macro_rules! collect_fields {
    ({ files: [$file:ident $(, $others:ident)*] $($collected:tt)* } $($new:tt)*) => {
        directives::$file::fields! { collect_fields { files: [$($others),*] $($collected)* $($new)* } }
    };
    ({ files: [] $($collected:tt)* } $($new:tt)*) => {
        settings! { $($collected)* $($new)* }
    };
}

collect_fields!({ files: [network, process, access, data, cluster, monitoring] });

impl Default for Config {
    fn default() -> Self {
        Self::read(|name| find(name).map_or("", |index| DIRECTIVES[index].default))
    }
}

impl Config {
    /// Whether `acl-pubsub-default` gives a new user all channels.
    pub fn new_users_have_all_channels(&self) -> bool {
        self.acl_pubsub_default == "allchannels"
    }

    /// Whether `maxmemory` or `maxdata` is set.
    #[inline]
    pub fn limits_data(&self) -> bool {
        self.maxmemory | self.maxdata > 0
    }

    /// The most data that the node may hold in memory and on disk together, in bytes. 0 means no limit.
    pub fn data_bytes_max(&self) -> u64 {
        if self.maxdata > 0 { self.maxdata } else { self.maxmemory }
    }

    /// Whether clients are sent to the port for TLS.
    pub fn announces_tls(&self) -> bool {
        self.tls_port != 0 && (self.tls_cluster || self.port == 0)
    }

    /// Whether this node is a member of a replica set.
    pub fn is_replica_set(&self) -> bool {
        !self.replica_set.is_empty()
    }

    /// Whether this node is promoted only by hand.
    pub fn is_never_promoted(&self) -> bool {
        self.cluster_replica_no_failover || self.replica_priority == 0
    }

    /// `port`, or `tls-port` if that is the only client port. The port of the bus is derived from this port.
    pub fn any_port(&self) -> u16 {
        if self.port == 0 { self.tls_port } else { self.port }
    }

    /// Whether clients can connect without `port`, so that `port 0` disables that port. A node in a cluster
    /// needs a port, because the other nodes and the tools identify the node by it.
    pub fn has_other_way_in(&self) -> bool {
        self.tls_port != 0 || !self.unixsocket.is_empty() && !self.cluster_enabled
    }

    /// The member's own client port (`port` or `tls-port`) that matches `service-port` and `sentinel-port` in
    /// whether it uses TLS.
    pub fn port_beside_service(&self) -> u16 {
        if self.tls_port == 0 { self.port } else { self.tls_port }
    }

    /// Whether clients connect to the same addresses and ports with both configurations.
    pub fn has_same_ports(&self, other: &Self) -> bool {
        (&self.bind, self.port, self.tls_port) == (&other.bind, other.port, other.tls_port)
    }

    /// The port of the bus.
    ///
    /// # Errors
    /// When the client port plus `BUS_PORT_OFFSET` exceeds 65535.
    pub fn bus_port(&self) -> Result<u16, String> {
        match self.cluster_port {
            0 => self.any_port().checked_add(BUS_PORT_OFFSET).ok_or_else(|| {
                format!(
                    "port {} leaves no room for the cluster bus, whose port is {BUS_PORT_OFFSET} higher by default: set cluster-port, or use a port up to {}",
                    self.any_port(),
                    u16::MAX - BUS_PORT_OFFSET
                )
            }),
            port => Ok(port),
        }
    }

    /// How far a write must have progressed in this node's own log (written or synced) before its reply is
    /// sent, if no replica has to receive the write.
    pub fn local_ack_level(&self) -> AckLevel {
        match self.appendfsync {
            AppendFsync::Always => AckLevel::Durable,
            AppendFsync::EverySec | AppendFsync::No => AckLevel::Written,
        }
    }

    /// When the log is synced.
    pub fn fsync_policy(&self) -> FsyncPolicy {
        match self.appendfsync {
            AppendFsync::Always => FsyncPolicy::Always,
            AppendFsync::EverySec => FsyncPolicy::EverySecond,
            AppendFsync::No => FsyncPolicy::No,
        }
    }
}

impl Config {
    /// Sets the size limits of the collections' compact encodings, and what is recorded about the uses of
    /// keys. These settings are global in the process.
    pub fn apply_global_limits(&self) {
        let all = [
            (&limits::MAXMEMORY, i64::try_from(self.maxmemory).unwrap_or(i64::MAX)),
            (&limits::HASH_MAX_LISTPACK_ENTRIES, self.hash_max_listpack_entries),
            (&limits::HASH_MAX_LISTPACK_VALUE, self.hash_max_listpack_value),
            (&limits::LIST_MAX_LISTPACK_SIZE, self.list_max_listpack_size),
            (&limits::SET_MAX_INTSET_ENTRIES, self.set_max_intset_entries),
            (&limits::SET_MAX_LISTPACK_ENTRIES, self.set_max_listpack_entries),
            (&limits::SET_MAX_LISTPACK_VALUE, self.set_max_listpack_value),
            (&limits::ZSET_MAX_LISTPACK_ENTRIES, self.zset_max_listpack_entries),
            (&limits::ZSET_MAX_LISTPACK_VALUE, self.zset_max_listpack_value),
            (&limits::HLL_SPARSE_MAX_BYTES, self.hll_sparse_max_bytes),
            (&limits::STREAM_NODE_MAX_BYTES, self.stream_node_max_bytes),
            (&limits::STREAM_NODE_MAX_ENTRIES, self.stream_node_max_entries),
            (&limits::STREAM_IDMP_DURATION, self.stream_idmp_duration),
            (&limits::STREAM_IDMP_MAXSIZE, self.stream_idmp_maxsize),
            (&last_use::LFU_LOG_FACTOR, self.lfu_log_factor),
            (&last_use::LFU_DECAY_TIME, self.lfu_decay_time),
        ];
        all.into_iter().for_each(|(limit, value)| limit.set(value));
        last_use::track(self.maxmemory_policy.tracking());
    }
}

#[cfg(test)]
mod tests {
    use super::super::directives::Status;
    use super::super::value_kind::ValueKind;
    use super::*;

    #[test]
    fn a_directive_has_a_field_if_and_only_if_it_is_used() {
        for directive in DIRECTIVES.iter() {
            let has_field = Config::FIELDS.contains(&directive.name);
            assert_eq!(
                has_field,
                directive.status == Status::Used,
                "{}: declare it either with a field, or as `not_needed` or `unsupported`",
                directive.name
            );
        }
        assert!(Config::FIELDS.iter().all(|name| find(name).is_some()));
    }

    #[test]
    fn replies_wait_for_the_disk_only_when_it_is_always_synced() {
        let config = |appendfsync| Config { appendfsync, ..Config::default() };
        assert_eq!(config(AppendFsync::Always).local_ack_level(), AckLevel::Durable);
        assert_eq!(config(AppendFsync::EverySec).local_ack_level(), AckLevel::Written);
    }

    #[test]
    fn a_field_holds_whatever_the_table_allows() {
        let extremes = |kind: ValueKind| match kind {
            ValueKind::Integer { min, max } => vec![min.to_string(), max.to_string()],
            ValueKind::Memory { min, max } => vec![min.to_string(), max.to_string()],
            ValueKind::OneOf(names) => names.iter().map(|&name| name.to_owned()).collect(),
            _ => vec![],
        };
        for directive in DIRECTIVES.iter().filter(|row| row.status == Status::Used) {
            for extreme in extremes(directive.kind) {
                Config::read(|name| {
                    if name == directive.name {
                        &extreme
                    } else {
                        find(name).map_or("", |index| DIRECTIVES[index].default)
                    }
                });
            }
        }
    }
}
