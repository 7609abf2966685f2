//! FORMAT: messages of the log stream, as MessagePack arrays in the bus's frames.
//!
//! ```text
//! replica → master   Follow, then Ack whenever a position moves, Heartbeat when nothing does, Leaves before
//! it goes away master → replica   Refused, or: [CutTo] Chunk…, or: CopyBegins Image… CopyEnds Chunk…;
//! Heartbeat when idle; Sync
//!
//! member → member    AskLog, repeatedly: asks for records that are damaged in its own log
//! member → member    LogBytes to each AskLog, or OtherHistory or Refused, which end the connection
//! member → member    AskImage, for a snapshot that is damaged; it is answered by Image… CopyEnds, or Refused
//! ```
//!
//! Variants are written by name and fields by position: new ones go to the end. A node that receives a
//! message it does not know closes the connection, as it does for a message out of turn. So a new kind of
//! request needs no new protocol version.

use std::borrow::Cow;

use bytes::{BufMut, BytesMut};
use serde::{Deserialize, Serialize};

use super::body::{self, BodyError};

/// One message. A decoded message borrows the log's bytes from the frame's body.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Message<'a> {
    /// The replica's first message: what its log holds, and which shard and epoch it expects of the master.
    Follow {
        /// The shard (20 bytes).
        #[serde(with = "serde_bytes")]
        shard: Vec<u8>,
        /// The epochs of the replica's log in ascending order, as (epoch, LSN of the first record).
        history: Vec<(u64, u64)>,
        /// The LSN at which the replica's log begins.
        first_lsn: u64,
        /// The epoch of the replica's last record.
        end_epoch: u64,
        /// The LSN at which the replica's log ends.
        end_lsn: u64,
        /// The newest epoch of the shard that the replica knows. The replica does not follow a master of an
        /// older epoch.
        fence: u64,
        /// An interrupted full copy that could be continued.
        copy: Option<CopyProgress>,
        /// The port of the replica's clients.
        data_port: u16,
    },
    /// Whole records of the log. A group of records that is too long for one chunk continues in the next one.
    Chunk {
        /// The master's epoch.
        epoch: u64,
        /// LSN of the first byte.
        at: u64,
        /// The end of everything that was acknowledged to clients. A log that reaches this position is
        /// complete.
        committed_lsn: u64,
        /// The log's bytes, unchanged.
        #[serde(borrow, with = "serde_bytes")]
        bytes: Cow<'a, [u8]>,
    },
    /// The replica's log is the same as the master's up to `lsn`, and differs after it. The replica
    /// quarantines the rest of its log.
    CutTo {
        /// The master's epoch.
        epoch: u64,
        /// LSN at which the replica truncates its log.
        lsn: u64,
        /// The master's epochs: (epoch, LSN of the first record), ascending.
        history: Vec<(u64, u64)>,
    },
    /// A full copy begins: snapshots of all slots, then the log.
    CopyBegins {
        /// The master's epoch.
        epoch: u64,
        /// After the slot snapshots the log is sent from this LSN on.
        start_lsn: u64,
        /// The epochs that begin below `start_lsn`: (epoch, LSN of the first record), ascending.
        history: Vec<(u64, u64)>,
        /// The first slot that is sent. It is above 0 when an interrupted copy continues.
        resume_slot: u16,
    },
    /// One chunk of one slot's snapshot.
    Image {
        /// The master's epoch.
        epoch: u64,
        /// The chunk, in the format of slot snapshot files.
        #[serde(with = "serde_bytes")]
        bytes: Vec<u8>,
    },
    /// All slot snapshots were sent.
    CopyEnds {
        /// The master's epoch.
        epoch: u64,
    },
    /// The replica's report of how far it has written, synced and applied its log.
    Ack {
        /// The epoch in which the replica follows.
        epoch: u64,
        /// The end of the records that the replica has passed to its kernel.
        written: u64,
        /// The end of the records that the replica has synced to its disk.
        durable: u64,
        /// The end of the records that the replica has applied to its slots.
        applied: u64,
        /// The master must not treat records beyond `durable` as acknowledged, whatever the master's own
        /// `appendfsync` is.
        waits_for_sync: bool,
    },
    /// The sender is alive.
    Heartbeat {
        /// The sender's epoch.
        epoch: u64,
        /// From a master, this is the same as `committed_lsn` in Chunk. From a replica, it is the position up
        /// to which the replica has received a long group of records, which it can acknowledge only as a
        /// whole. It is zero if there is no such group. A master of version 1.0 ignores the replica's value.
        lsn: u64,
    },
    /// The sender ends the connection.
    Refused {
        /// The reason, for the receiver's log file.
        reason: String,
    },
    /// Asks any member of the shard, master or not, for the records of its log from `from` on. The connection
    /// begins with this message instead of Follow, and further AskLog or AskImage messages may follow. The
    /// other fields describe the asking node's log, so that the member does not send records from a history
    /// that has diverged from it.
    AskLog {
        /// The shard (20 bytes).
        #[serde(with = "serde_bytes")]
        shard: Vec<u8>,
        /// Epochs of the damaged log: (epoch, LSN of the first record), ascending.
        history: Vec<(u64, u64)>,
        /// LSN at which the damaged log begins.
        first_lsn: u64,
        /// Epoch of its last record.
        end_epoch: u64,
        /// The LSN at which the damaged log ends.
        end_lsn: u64,
        /// LSN of the first record that is wanted.
        from: u64,
    },
    /// The answer to AskLog. It contains whole records, which the sender has verified, starting with the
    /// wanted record. There is at least one record, and at most as many as fit into a chunk. No record is
    /// from beyond the point where the two logs diverge.
    LogBytes {
        /// LSN of the first byte.
        at: u64,
        /// The log's bytes, unchanged.
        #[serde(with = "serde_bytes")]
        bytes: Vec<u8>,
    },
    /// The answer of the shard's master to AskLog, if the asking node's records at the wanted LSN were never
    /// acknowledged, or if the master has already deleted them from its log. (Older versions answer Refused.)
    OtherHistory {
        /// The epoch at which the sender is master.
        epoch: u64,
        /// The LSN up to which the two logs are the same.
        same: u64,
    },
    /// The replica is about to stop or to join another shard. The master should drop it from the in-sync set.
    Leaves {
        /// The epoch in which the replica follows.
        epoch: u64,
    },
    /// Asks any member of the shard for a snapshot of one slot. The snapshot must contain no record from
    /// beyond the point where the two logs diverge. Like AskLog, this message is sent on a connection that
    /// has no Follow, and its other fields are the same.
    AskImage {
        /// The shard (20 bytes).
        #[serde(with = "serde_bytes")]
        shard: Vec<u8>,
        /// Epochs of the asking node's log: (epoch, LSN of the first record), ascending.
        history: Vec<(u64, u64)>,
        /// LSN at which that log begins.
        first_lsn: u64,
        /// Epoch of its last record.
        end_epoch: u64,
        /// The LSN at which the asking node's log ends.
        end_lsn: u64,
        /// The slot.
        slot: u16,
    },
    /// A client waits in WAITAOF, or under `appendfsync always`. The replica syncs its log and sends an Ack.
    Sync {
        /// The master's epoch.
        epoch: u64,
    },
}

/// How far a full copy has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CopyProgress {
    /// The master's epoch when the copy began.
    pub epoch: u64,
    /// After the slot snapshots the log is to be sent from this LSN on.
    pub start_lsn: u64,
    /// All slots below this one have arrived.
    pub next_slot: u16,
}

impl<'a> Message<'a> {
    /// Encodes the message.
    ///
    /// # Errors
    /// Never in practice: the encoder writes into memory.
    pub fn encode(&self) -> Result<Vec<u8>, BodyError> {
        body::encode(self)
    }

    /// Appends the beginning of the encoded message to `out`, and returns the rest. The rest is the log's
    /// bytes in a [`Self::Chunk`], which need not be copied, and is empty for other messages.
    ///
    /// # Errors
    /// As [`Self::encode`].
    pub fn encode_into(&self, out: &mut BytesMut) -> Result<&[u8], BodyError> {
        /// The marker of MessagePack's `bin 32`, which is used for more than 65,535 bytes.
        const BIN_32: u8 = 0xc6;
        /// The encoding of no bytes: the marker of `bin 8`, and the length.
        const NO_BYTES: [u8; 2] = [0xc4, 0];
        if let Self::Chunk { epoch, at, committed_lsn, ref bytes } = *self
            && let Ok(length @ 0x1_0000..) = u32::try_from(bytes.len())
        {
            body::encode_into(&Self::Chunk { epoch, at, committed_lsn, bytes: Cow::Borrowed(&[]) }, out)?;
            assert!(out.ends_with(&NO_BYTES), "the log's bytes are the last field of a chunk");
            out.truncate(out.len() - NO_BYTES.len());
            out.put_u8(BIN_32);
            out.put_u32(length);
            return Ok(bytes);
        }
        body::encode_into(self, out).map(|()| &[][..])
    }

    /// Decodes the one message that `bytes` hold.
    ///
    /// # Errors
    /// When the bytes are cut short, hold an unknown message, or more than one.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, BodyError> {
        body::decode(bytes)
    }

    /// The sender's epoch. The receiver rejects the message if this epoch is older than the oldest one that
    /// it accepts. Returns `None` for messages that are sent before the replica follows the master.
    pub fn epoch(&self) -> Option<u64> {
        match *self {
            Self::Chunk { epoch, .. }
            | Self::CutTo { epoch, .. }
            | Self::CopyBegins { epoch, .. }
            | Self::Image { epoch, .. }
            | Self::CopyEnds { epoch }
            | Self::Ack { epoch, .. }
            | Self::Heartbeat { epoch, .. }
            | Self::Sync { epoch }
            | Self::Leaves { epoch } => Some(epoch),
            Self::Follow { .. }
            | Self::Refused { .. }
            | Self::AskLog { .. }
            | Self::AskImage { .. }
            | Self::LogBytes { .. }
            | Self::OtherHistory { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use holdfast_test_support::samples;

    use super::*;

    fn one_of_each() -> Vec<Message<'static>> {
        vec![
            Message::Follow {
                shard: vec![7; 20],
                history: vec![(1, 0), (3, 500)],
                first_lsn: 1,
                end_epoch: 3,
                end_lsn: 900,
                fence: 4,
                copy: Some(CopyProgress { epoch: 4, start_lsn: 300, next_slot: 16384 }),
                data_port: 7000,
            },
            Message::Chunk { epoch: 4, at: 900, committed_lsn: 880, bytes: vec![0, 255, 3].into() },
            Message::CutTo { epoch: 4, lsn: 500, history: vec![(1, 0)] },
            Message::CopyBegins { epoch: 4, start_lsn: 9, history: vec![(1, 0)], resume_slot: 16383 },
            Message::Image { epoch: 4, bytes: vec![1; 300] },
            Message::CopyEnds { epoch: 4 },
            Message::Ack { epoch: 4, written: u64::MAX, durable: 2, applied: 1, waits_for_sync: true },
            Message::Heartbeat { epoch: 4, lsn: 7 },
            Message::Refused { reason: "another shard".to_owned() },
            Message::AskLog {
                shard: vec![7; 20],
                history: vec![(1, 0), (3, 500)],
                first_lsn: 1,
                end_epoch: 3,
                end_lsn: 900,
                from: 600,
            },
            Message::LogBytes { at: 600, bytes: vec![0, 255, 3] },
            Message::Leaves { epoch: 4 },
            Message::Sync { epoch: 4 },
            Message::OtherHistory { epoch: 4, same: 500 },
            Message::AskImage {
                shard: vec![7; 20],
                history: vec![(1, 0)],
                first_lsn: 1,
                end_epoch: 1,
                end_lsn: 900,
                slot: 16383,
            },
        ]
    }

    #[test]
    fn messages_have_the_bytes_of_the_samples() {
        one_of_each().iter().for_each(|message| samples::check_growth(message, Message::decode));
        samples::check("log-stream", &samples::of_each(&one_of_each(), |message| message.encode().unwrap()));
    }

    #[test]
    fn every_message_is_decoded_as_it_was_encoded_but_not_from_fewer_or_more_bytes() {
        for message in one_of_each() {
            let mut bytes = message.encode().unwrap();
            assert_eq!(Message::decode(&bytes).unwrap(), message);
            for length in 0..bytes.len() {
                assert!(Message::decode(&bytes[..length]).is_err(), "{length} bytes of {message:?}");
            }
            bytes.push(0);
            assert!(Message::decode(&bytes).is_err());
        }
    }

    #[test]
    fn a_decoded_chunk_borrows_the_logs_bytes() {
        let message = Message::Chunk { epoch: 1, at: 1, committed_lsn: 1, bytes: vec![200; 100].into() };
        let body = message.encode().unwrap();
        let Message::Chunk { bytes: Cow::Borrowed(bytes), .. } = Message::decode(&body).unwrap() else {
            panic!("they are borrowed");
        };
        assert_eq!(bytes.as_ptr_range().end, body.as_ptr_range().end);
    }

    #[test]
    fn a_long_chunk_is_encoded_without_a_copy_and_to_the_usual_bytes() {
        for length in [0, 65_535, 65_536, 1 << 20] {
            let message = Message::Chunk { epoch: 1, at: 2, committed_lsn: 3, bytes: vec![9; length].into() };
            let mut beginning = BytesMut::new();
            let rest = message.encode_into(&mut beginning).unwrap();
            assert_eq!(rest.len(), if length > 65_535 { length } else { 0 });
            assert_eq!([&beginning[..], rest].concat(), message.encode().unwrap());
        }
    }

    #[test]
    fn a_chunk_is_hardly_longer_than_the_logs_bytes_in_it() {
        let message = Message::Chunk { epoch: 1, at: 1, committed_lsn: 1, bytes: vec![200; 10_000].into() };
        assert!(message.encode().unwrap().len() < 10_040);
    }
}
