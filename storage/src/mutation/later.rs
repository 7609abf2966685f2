//! Recognises mutations that were written by later versions of holdfast.

use holdfast_ids::FormatLevel;

use super::Mutation;
use super::body::{DecodeError, decode_body};
use super::fragments::Fragment;
use crate::mutations_of;
use crate::types::{extension_types, value_format};

impl Mutation<'_> {
    /// The lowest format level (the version of the formats that a node may write) that supports this
    /// mutation. At a lower level, a command that would produce this mutation is refused.
    #[inline(always)]
    pub fn format_level(&self) -> FormatLevel {
        match self {
            Self::SetInteger { key, .. } if FormatLevel::is_later_played() && key.starts_with(b"later:") => {
                FormatLevel::PLAYED
            }
            mutations_of!(Json) => FormatLevel::DOCUMENTS,
            // An unknown operation is reported when it is applied.
            Self::Extension { type_number, operation, .. } => {
                extension_types::inspect(*type_number, operation)
                    .map_or(FormatLevel::EXTENSION_TYPES, |info| info.format_level)
            }
            Self::Restore { value, .. } => value_format::format_level(value),
            Self::SetString { .. } | Self::SetInteger { .. } | Self::Delete { .. } => FormatLevel::FIRST,
            mutations_of!(
                Expiry, TwoKeys, MoreItems, Databases, String, Hash, List, Set, SortedSet, Stream
            ) => FormatLevel::FIRST,
        }
    }
}

/// Checks, before any of `body` is applied, that it contains nothing that only a newer version knows. Calls
/// `each` with the body's mutations. For a mutation that is split into fragments, only the opcode is checked.
///
/// # Errors
/// For an unknown opcode, field, type of value or operation. Other faults show when the body is applied.
pub fn check_known(body: &[u8], mut each: impl FnMut(&Mutation<'_>)) -> Result<(), DecodeError> {
    let body = match Fragment::of(body) {
        None => body,
        Some(Fragment { offset: 0, bytes, .. }) => bytes,
        Some(_) => return Ok(()),
    };
    let mut index = 0;
    let mut unknown = None;
    let read = decode_body(body, |mutation| {
        if let Mutation::Restore { value, .. } | Mutation::RestoreMore { value, .. } = &mutation
            && value_format::is_newer(value)
        {
            unknown.get_or_insert(DecodeError {
                is_newer: true,
                index,
                reason: "unknown type of value".to_owned(),
            });
        }
        if let Mutation::Extension { type_number, operation, .. } = &mutation
            && extension_types::inspect(*type_number, operation).is_none()
        {
            let reason = "unknown extension type or operation".to_owned();
            unknown.get_or_insert(DecodeError { is_newer: true, index, reason });
        }
        index += 1;
        each(&mutation);
    });
    unknown.or(read.err().filter(|error| error.is_newer)).map_or(Ok(()), Err)
}
