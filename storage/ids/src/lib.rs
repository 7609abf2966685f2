#![no_std]
//! The basic terms of holdfast: slot, LSN, epoch and ids, and nothing else. The crate is `no_std`, so that it
//! cannot use a clock, socket, file or task.
extern crate alloc;
#[cfg(test)]
extern crate std;

/// The numbers of databases, as SELECT takes them.
mod database;
/// Slots: CRC16 of the key or its hash tag.
mod slot;
/// Positions in a shard's log (LSN, slot sequence, epoch) and how they are ordered.
mod position;
/// Ids of nodes, shards and clusters; zones, incarnations and boots.
mod identity;
/// The part of a fencing token that all slots of a master share.
mod token_base;
/// The names of the reasons why a node, a replica or a cluster can be unhealthy.
mod cause;
/// Which formats a node may write.
mod format_level;
/// The parts of error texts that programs recognise.
pub mod frozen_texts;

pub use cause::Cause;
pub use database::{DATABASE_COUNT_MAX, DatabaseId};
pub use format_level::{FormatLevel, NEEDS_NEWER, UPGRADE_UNFINISHED};
pub use identity::{BootId, ClusterId, Incarnation, NodeId, ParseIdError, ShardId, Zone};
pub use position::{CommitLimit, Epoch, LogPoint, Lsn, SlotSequence};
pub use slot::{SLOT_COUNT, SlotId, SlotRange, hash_tag};
pub use token_base::TokenBase;
