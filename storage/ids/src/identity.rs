//! Identities: nodes, shards, clusters, zones, incarnations and boots.

use alloc::string::String;
use core::fmt;
use core::str::FromStr;

use crate::position::number;

/// The text is not an id: an id has forty hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ParseIdError;

impl fmt::Display for ParseIdError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an id must be 40 hexadecimal digits")
    }
}

impl core::error::Error for ParseIdError {}

macro_rules! id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        pub struct $name(pub [u8; 20]);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }

        impl FromStr for $name {
            type Err = ParseIdError;

            fn from_str(text: &str) -> Result<Self, ParseIdError> {
                parse_hex(text.as_bytes()).map(Self)
            }
        }
    };
}

id! {
    /// A node's id: 160 random bits, printed as 40 hexadecimal digits, as Redis does.
    NodeId
}

id! {
    /// A shard's id. It stays the same when nodes join or leave the shard.
    ShardId
}

id! {
    /// A cluster's id, chosen at random by the node that founds the cluster. A node belongs to exactly one
    /// cluster.
    ClusterId
}

fn parse_hex(text: &[u8]) -> Result<[u8; 20], ParseIdError> {
    let digit = |byte: u8| (byte as char).to_digit(16).map(|d| d as u8).ok_or(ParseIdError);
    if text.len() != 40 {
        return Err(ParseIdError);
    }
    let mut bytes = [0; 20];
    for (byte, pair) in bytes.iter_mut().zip(text.as_chunks::<2>().0) {
        *byte = digit(pair[0])? << 4 | digit(pair[1])?;
    }
    Ok(bytes)
}

number! {
    /// The number of a node's start. Each start of a process on a data directory gets a higher number. The
    /// increment is random, so two copies of a directory never get the same number.
    Incarnation
}

impl Incarnation {
    /// The number of a later start. `step` is random.
    pub const fn later(self, step: u32) -> Self {
        Self(self.0 + 1 + step as u64)
    }
}

/// The machine or rack that a node runs on: one failure can stop all nodes of a zone (`cluster-zone`; by
/// default the announced address).
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Zone(pub String);

/// The kernel's boot id. As long as the boot id is unchanged, the page cache has survived, and with it all
/// bytes that were written.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct BootId(pub [u8; 16]);

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    #[test]
    fn ids_print_and_parse_as_forty_digits() {
        let id = NodeId(core::array::from_fn(|i| (i * 13) as u8));
        assert_eq!(id.to_string().len(), 40);
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_eq!("xyz".parse::<NodeId>(), Err(ParseIdError));
        assert_eq!("g".repeat(40).parse::<ShardId>(), Err(ParseIdError));
    }
}
