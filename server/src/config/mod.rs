//! FORMAT: redis.conf and the command line. A directive's text is checked against the table once. The server
//! reads the typed [`Config`]; CONFIG GET and REWRITE read the texts. The modules are in layer order, lowest
//! first.
//!
//! [`Config`]: crate::config::Config

/// `notify-keyspace-events`.
pub(crate) mod key_events;
/// The kinds of values: validates and normalizes a directive's text.
pub mod value_kind;
/// The types of the configuration's fields.
pub(crate) mod setting_types;
/// The table of all directives: what each may hold, and whether holdfast needs it.
pub mod directives;
/// The typed configuration that the server reads.
pub(crate) mod settings;
/// Rejects inconsistent directives of a replica set.
mod replica_set;
/// Reads the lines of files, of the command line and of standard input, each with its origin.
pub(crate) mod file;
/// The checked texts of all directives.
pub mod values;
/// Puts changed values back into the file, and keeps its comments and order.
pub mod rewrite;
/// The configuration at run time: CONFIG GET, SET and REWRITE.
pub(crate) mod shared;
/// How many files the process may have open.
pub(crate) mod file_limit;
/// Passwords: where requests and options contain them, and how they are hidden.
pub mod secrets;
/// Writes docs/reference/configuration.md from the table.
#[cfg(test)]
mod reference;

pub use directives::main_name;
pub use directives::{has_credentials, is_secret};
pub use file::{ConfigError, ConfigErrors, Invocation, Line, Source};
pub use key_events::KeyEvents;
pub use replica_set::check_replica_set_name;
pub use setting_types::{
    AllowedFrom, AppendFsync, CertificateUser, EndpointType, FileMode, LogFormat, LogLevel, MaxmemoryPolicy,
    MemoryShare, OutputLimit, OutputLimits, RdbFormat, TlsAuthClients, WriteAck,
};
pub use settings::{BUS_PORT_OFFSET, Config};
pub use shared::{Caller, SetError, SharedConfig};
pub use value_kind::host_and_port;
