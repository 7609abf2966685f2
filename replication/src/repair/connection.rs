//! The connection on which a node asks another member of its shard for log bytes or a slot snapshot.

use std::net::SocketAddr;
use std::ops::Range;

use holdfast_ids::{Epoch, Lsn, NodeId, SlotId};
use holdfast_net::links::connect::{BusConnection, connect};
use holdfast_net::links::peer_error::{PeerError, next_body};
use holdfast_net::wire::frame::FrameKind;
use holdfast_net::wire::hello::Identity;
use holdfast_net::wire::log_stream::Message;

use super::question::{LogDescription, Wanted};

/// If a member does not answer within this time, the next one is asked.
const ANSWER_MS: u64 = 10_000;

/// Why a member did not give the bytes.
#[derive(Debug, thiserror::Error)]
pub enum LogByteError {
    /// The member is unreachable, lacks the bytes, or breaks the protocol.
    #[error(transparent)]
    Peer(PeerError),
    /// The member is master of the shard, and cannot supply the records. Either it has different records at
    /// that position, because this node's records were never acknowledged, or it has deleted them.
    #[error(
        "the member is the shard's master at epoch {epoch}, and its log does not contain these records from LSN {same} on"
    )]
    OtherHistory {
        /// The epoch at which the member is master.
        epoch: Epoch,
        /// The LSN up to which the two logs are the same.
        same: Lsn,
    },
}

holdfast_net::from_peer_errors!(LogByteError);

/// A connection on which one member is asked for log bytes.
pub struct LogByteConnection {
    connection: BusConnection,
}

impl LogByteConnection {
    /// Connects to a member.
    ///
    /// # Errors
    /// When the member cannot be reached.
    pub async fn dial(me: &Identity, node: NodeId, bus: SocketAddr) -> Result<Self, PeerError> {
        let (connection, _) = connect(me, bus, FrameKind::LogStream, Some(node)).await?;
        Ok(Self { connection })
    }

    /// Fetches the records from `from` on. At least one record is returned.
    ///
    /// # Errors
    /// When the member does not have the records or does not answer.
    pub async fn records(
        &mut self,
        description: &LogDescription,
        from: Lsn,
    ) -> Result<Vec<u8>, LogByteError> {
        self.connection.writer.send(&description.question(from).encode()?).await?;
        let body = next_body(&mut self.connection.reader, ANSWER_MS).await?;
        match Message::decode(&body)? {
            Message::LogBytes { at, bytes } if Lsn(at) == from && !bytes.is_empty() => Ok(bytes),
            Message::OtherHistory { epoch, same } => {
                Err(LogByteError::OtherHistory { epoch: Epoch(epoch), same: Lsn(same) })
            }
            Message::Refused { reason } => Err(PeerError::Refused(reason).into()),
            _ => Err(PeerError::UnexpectedMessage("the reply does not match the request").into()),
        }
    }

    /// Fetches the chunks of a slot's snapshot. The snapshot contains no record beyond what the described log
    /// shares with the member's log.
    ///
    /// # Errors
    /// As [`Self::records`].
    pub async fn snapshot(
        &mut self,
        description: &LogDescription,
        slot: SlotId,
    ) -> Result<Vec<Vec<u8>>, LogByteError> {
        self.connection.writer.send(&description.ask_for(Wanted::SlotSnapshot(slot)).encode()?).await?;
        let mut chunks = Vec::new();
        loop {
            match Message::decode(&next_body(&mut self.connection.reader, ANSWER_MS).await?)? {
                Message::Image { bytes, .. } => chunks.push(bytes),
                Message::CopyEnds { .. } => return Ok(chunks),
                Message::Refused { reason } => return Err(PeerError::Refused(reason).into()),
                _ => return Err(PeerError::UnexpectedMessage("the reply does not match the request").into()),
            }
        }
    }

    /// All bytes of a range. A record should end where the range ends; this is not checked here, but when the
    /// bytes are verified.
    ///
    /// # Errors
    /// As [`Self::records`].
    pub async fn range(
        &mut self,
        description: &LogDescription,
        range: &Range<Lsn>,
    ) -> Result<Vec<u8>, LogByteError> {
        let wanted = range.end.since(range.start) as usize;
        let mut bytes = Vec::new();
        while bytes.len() < wanted {
            let from = range.start.advance(bytes.len() as u64);
            bytes.append(&mut self.records(description, from).await?);
        }
        bytes.truncate(wanted);
        Ok(bytes)
    }
}
