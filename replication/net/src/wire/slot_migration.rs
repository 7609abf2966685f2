//! FORMAT: messages between nodes while slots move from a source master to a target master, as MessagePack
//! arrays in the bus's frames.
//!
//! ```text
//! source → target     Offer, Snapshot…, Records… with a Barrier now and then; Near, then Last when the slots are closed
//!                     Records again if the slots were reopened
//! target → source     Accepted, Taken for each Barrier, Ready for each Last; or Refused, which ends the migration
//!                     Waiting now and then while it takes snapshots and records
//! either one          Cancelled, which ends the migration, too
//!
//! any node → source   Ask: move these slots to that node
//! source → any node   Moved, Refused or Cancelled; Waiting now and then until then
//!
//! any node → source   Enqueue: move this slot to that node, perhaps later; after the answer, the next Enqueue
//! source → any node   as for Ask, or Enqueued
//! ```
//!
//! Variants are written by name and fields by position: new ones go to the end.

use std::borrow::Cow;

use holdfast_cluster::registry::change::Expected;
use holdfast_ids::{NodeId, ShardId, SlotRange};
use serde::{Deserialize, Serialize};

use super::body::{self, BodyError};

/// A record of the source's log.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Record<'a> {
    /// Its slot.
    pub slot: u16,
    /// The record's slot sequence number.
    pub sequence: u64,
    /// The record's mutations, encoded as in the log.
    #[serde(borrow, with = "serde_bytes")]
    pub body: Cow<'a, [u8]>,
}

/// One message.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Message<'a> {
    /// The source's first message.
    Offer {
        /// The migration's name, by which nodes show it.
        #[serde(with = "serde_bytes")]
        name: Vec<u8>,
        /// The shard that is to get the slots. The target node is its master.
        #[serde(with = "super::pack")]
        to: ShardId,
        /// The slots that are to move.
        #[serde(with = "super::pack")]
        slots: Vec<SlotRange>,
        /// The number of bytes of memory that the slots' keys take at the source.
        bytes: u64,
    },
    /// The target is ready to receive the slots.
    Accepted,
    /// One chunk of one slot's snapshot, as snapshot files hold it.
    Image {
        /// The chunk's bytes.
        #[serde(borrow, with = "serde_bytes")]
        chunk: Cow<'a, [u8]>,
    },
    /// What changed since the slot snapshots, in the order of the source's log.
    Records {
        /// Only records of the migrating slots.
        #[serde(borrow)]
        records: Vec<Record<'a>>,
    },
    /// Asks the target to answer once it has committed everything that was sent so far.
    Barrier {
        /// Number of the barrier.
        number: u64,
    },
    /// Like `Barrier`, but everything sent so far must also be on the target's disk. Sent just before the
    /// source closes the slots to commands.
    Near {
        /// Number of the barrier.
        number: u64,
        /// For each slot, a number above all fencing tokens given out for it so far.
        tokens: Vec<(u16, i64)>,
    },
    /// Everything up to this barrier is committed at the target.
    Taken {
        /// Number of the barrier.
        number: u64,
    },
    /// The source has closed the slots to commands, and has sent all of their data.
    Last {
        /// Counts how often the source has closed the slots.
        number: u64,
        /// For each slot, a number above all fencing tokens given out for it.
        tokens: Vec<(u16, i64)>,
    },
    /// The target has committed all data of the slots. From now on, the target delays commands for these
    /// slots.
    Ready {
        /// Number of the [`Message::Last`] that this answers.
        number: u64,
        /// The target's shard config at that moment.
        #[serde(with = "super::pack")]
        target: Expected,
    },
    /// The migration failed.
    Refused {
        /// The reason, as text for messages.
        reason: String,
    },
    /// Asks the receiver to move some of its slots.
    Ask {
        /// The migration's name, by which nodes show it.
        #[serde(with = "serde_bytes")]
        name: Vec<u8>,
        /// The slots that are to move.
        #[serde(with = "super::pack")]
        slots: Vec<SlotRange>,
        /// The target, which is the master that is to get the slots.
        #[serde(with = "super::pack")]
        to: NodeId,
    },
    /// The migration is still under way.
    Waiting,
    /// The target has the slots.
    Moved,
    /// Sent instead of `Refused` if a client cancelled the migration at the sender.
    Cancelled,
    /// Asks the receiver to move one of its slots, now or together with others.
    Enqueue {
        /// The slot.
        slot: u16,
        /// The target.
        #[serde(with = "super::pack")]
        to: NodeId,
        /// As [`holdfast_cluster::slots::migration_queue::SlotRequest::position`].
        position: u64,
    },
    /// The source has committed the queued migration, and will move the slot.
    Enqueued,
}

impl<'a> Message<'a> {
    /// Encodes the message.
    ///
    /// # Errors
    /// Never in practice: the encoder writes into memory.
    pub fn encode(&self) -> Result<Vec<u8>, BodyError> {
        body::encode(self)
    }

    /// Decodes the one message that `bytes` hold.
    ///
    /// # Errors
    /// When the bytes are cut short, hold an unknown message, or more than one.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, BodyError> {
        body::decode(bytes)
    }
}

#[cfg(test)]
mod tests {
    use holdfast_ids::{Epoch, SlotId};
    use holdfast_test_support::samples;

    use super::*;

    fn one_of_each() -> Vec<Message<'static>> {
        let slots = vec![SlotRange { first: SlotId::new(3).unwrap(), last: SlotId::new(16383).unwrap() }];
        let target = Expected { epoch: Epoch(3), master: NodeId([1; 20]), pending: None, generation: 5 };
        vec![
            Message::Offer { name: vec![9; 20], to: ShardId([7; 20]), slots: slots.clone(), bytes: 7 },
            Message::Accepted,
            Message::Image { chunk: vec![0, 255, 3].into() },
            Message::Records {
                records: vec![Record { slot: 3, sequence: u64::MAX, body: vec![1, 2].into() }],
            },
            Message::Barrier { number: 4 },
            Message::Near { number: 5, tokens: vec![(3, 7)] },
            Message::Taken { number: 4 },
            Message::Last { number: 1, tokens: vec![(3, i64::MAX), (4, 0)] },
            Message::Ready { number: 1, target },
            Message::Refused { reason: "no".to_owned() },
            Message::Ask { name: vec![9; 20], slots, to: NodeId([2; 20]) },
            Message::Waiting,
            Message::Moved,
            Message::Cancelled,
            Message::Enqueue { slot: 3, to: NodeId([2; 20]), position: 2 },
            Message::Enqueued,
        ]
    }

    #[test]
    fn messages_have_the_bytes_of_the_samples() {
        one_of_each().iter().for_each(|message| samples::check_growth(message, Message::decode));
        let written = samples::of_each(&one_of_each(), |message| message.encode().unwrap());
        samples::check("slot-migration", &written);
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
}
