//! The Redis serialization protocol: requests parsed in place, replies encoded for RESP2 or RESP3. The
//! modules are in layer order, lowest first.

/// Splits a line into words by Redis's quoting rules.
pub mod quoting;
/// The arguments of a request, and their limits.
mod limits;
/// Parses several complete requests in one pass.
mod batch;
/// Parses the requests in a connection's bytes.
pub(crate) mod request;
/// Encodes replies.
pub(crate) mod reply;
/// The client's side: writes requests and reads replies.
pub mod as_client;

pub use as_client::Answer;
pub use batch::Batch;
pub use limits::{Arguments, Limits};
pub use reply::{AggregateStart, Protocol, ReplyWriter};
pub use request::{ProtocolError, Request, RequestParser};
