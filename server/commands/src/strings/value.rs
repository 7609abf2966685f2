//! Writes string values to replies, also those that are stored as integers.

use holdfast_protocol::resp::ReplyWriter;
use holdfast_storage::types::StringRef;

/// Replies with the string, or with null for `None`.
pub fn reply_string(reply: &mut ReplyWriter<'_>, string: Option<StringRef<'_>>) {
    match string {
        Some(StringRef::Int(number)) => reply.bulk_integer(number),
        Some(StringRef::Bytes(bytes)) => reply.bulk(bytes),
        None => reply.null(),
    }
}
