//! FORMAT: a message that a client publishes (PUBLISH), on its way to the other nodes. It follows the hello
//! of a connection of kind Messages.

use serde::{Deserialize, Serialize};

/// A published message.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Published {
    /// The channel's name.
    #[serde(with = "serde_bytes")]
    pub channel: Vec<u8>,
    /// The message's text.
    #[serde(with = "serde_bytes")]
    pub message: Vec<u8>,
    /// The message was published to a shard channel (SPUBLISH).
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_sharded: bool,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde calls it so")]
fn is_false(truth: &bool) -> bool {
    !truth
}

impl Published {
    /// Bytes of channel name and message together.
    pub fn bytes(&self) -> usize {
        self.channel.len() + self.message.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::body::{decode, encode};

    #[test]
    fn published_messages_have_the_bytes_of_version_1() {
        let published = Published { channel: b"ch".to_vec(), message: vec![0, 255], is_sharded: false };
        let bytes = encode(&published).unwrap();
        assert_eq!(bytes, [0x92, 0xc4, 2, b'c', b'h', 0xc4, 2, 0, 255]);
        assert_eq!(decode::<Published>(&bytes).unwrap(), published);
        let published = Published { is_sharded: true, ..published };
        let bytes = encode(&published).unwrap();
        assert_eq!(bytes, [0x93, 0xc4, 2, b'c', b'h', 0xc4, 2, 0, 255, 0xc3]);
        holdfast_test_support::samples::check_growth(&published, decode);
        assert_eq!(decode::<Published>(&bytes).unwrap(), published);
    }
}
