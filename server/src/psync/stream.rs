//! The psync stream that follows the file, and how a reconnecting replica resumes it.

use std::sync::Arc;

use holdfast_ids::{DatabaseId, Lsn, SlotId};
use holdfast_storage::PSYNC_NOTE;
use holdfast_storage::log::{Cursor, LogHealth, RecordKind, Records, view_checked_record};
use holdfast_storage::mutation::{DeleteReason, Expiry, Mutation};
use holdfast_storage::slots::Scratch;

use super::commands::{BYTES_MAX, NeedsFile, translate};
use super::host::Host;
use super::replicas::{PSYNC_REPLICAS_MAX, Place, notes};
use crate::platform;

/// Bytes of log that are read at once, unless one group is longer.
const READ_BYTES: usize = 256 << 10;

/// The largest group that is translated. After a larger one, psync replicas get a new file. A group is in
/// memory several times until it is sent: as records, as a value, and as commands.
fn group_bytes_max(maxmemory: u64) -> usize {
    if maxmemory == 0 { BYTES_MAX } else { (maxmemory as usize / 16 + (8 << 20)).min(BYTES_MAX) }
}

/// Why a stream ends.
#[derive(Debug, thiserror::Error)]
pub enum End {
    /// The epoch has changed. The psync replica may resume, with a new stream id.
    #[error("the shard has a new master, or its master has started again")]
    NewEpoch,
    /// The psync replica needs a new file.
    #[error("{0}")]
    NeedsFile(NeedsFile),
    /// The log is gone, or damaged.
    #[error(transparent)]
    Log(#[from] holdfast_storage::log::ReadError),
}

const TOO_LONG: End = End::NeedsFile("one command has written too much to be translated in memory");

/// The LSN up to which the log may be sent to a psync replica. It is never beyond what clients may see.
pub fn safe_lsn(node: &dyn Host) -> Lsn {
    let positions = node.store().log().positions();
    let reached = positions.reached(node.ack_level());
    // A master without replicas sends only durable log. After a power cut it continues in the same epoch, so
    // a psync replica that was ahead of its disk would mistake new records for ones that it has already
    // received.
    let is_alone = node.cluster().is_some_and(|peers| !peers.is_replica() && peers.replicas().is_empty());
    if is_alone && positions.durable_lsn() < reached {
        node.request_sync();
        return positions.durable_lsn();
    }
    reached
}

/// One psync replica's stream.
pub struct PsyncStream {
    node: Arc<dyn Host>,
    /// The stream's id.
    pub id: String,
    /// The position up to which the stream has been read.
    pub place: Place,
}

impl PsyncStream {
    /// Creates a stream that begins at this position.
    pub fn new(node: Arc<dyn Host>, place: Place) -> Self {
        Self { id: place.id(node.store().log()), node, place }
    }

    /// Finds the place of a psync replica that has `offset` bytes of the stream with this id.
    ///
    /// # Errors
    /// When the stream cannot be resumed at that offset, so that the replica needs a new file.
    pub fn resume(node: Arc<dyn Host>, id: &str, offset: u64) -> Result<Self, End> {
        const ELSEWHERE: End = End::NeedsFile("the psync replica's position is not in this node's log");
        let log = node.store().log().clone();
        let is_usable = |place: &Place| place.offset <= offset && place.is_in_stream(id, &log);
        let known = node.psync_replicas().places(id, node.store()).into_iter().filter(is_usable).max();
        let place = known.filter(|_| node.store().is_complete()).ok_or(ELSEWHERE)?;
        let mut stream = Self { node, id: id.to_owned(), place };
        let end = log.positions().written_lsn();
        while stream.place.offset < offset {
            if stream.read(end, offset)?.is_empty() {
                return Err(ELSEWHERE);
            }
        }
        if stream.place.offset > offset {
            return Err(ELSEWHERE);
        }
        // Try the next read too, or the psync replica would hit the same error on every reconnect.
        loop {
            let place = stream.place;
            match stream.read(end, offset + 1) {
                Ok(_) => return Ok(Self { place, ..stream }),
                Err(End::NewEpoch) => {
                    let lsn = Cursor::new(place.lsn).read(&log, end, 0)?.end();
                    stream = Self::new(stream.node, Place { offset, lsn });
                }
                Err(end) => return Err(end),
            }
        }
    }

    /// Translates the next whole groups that end by `up_to`, stopping once the stream has `offset` bytes.
    ///
    /// # Errors
    /// When the log cannot be read, or the very next group ends the stream.
    pub fn read(&mut self, up_to: Lsn, offset: u64) -> Result<Vec<u8>, End> {
        let mut cursor = Cursor::in_pieces(self.place.lsn);
        let mut out = Vec::new();
        let bytes_max = group_bytes_max(self.node.config().snapshot().maxmemory);
        cursor.read_groups(self.node.store().log(), up_to, READ_BYTES, bytes_max)?;
        if cursor.is_in_group() && cursor.records().bytes.len() >= bytes_max {
            return Err(TOO_LONG);
        }
        for group in cursor.records().groups() {
            let Records { first_lsn, bytes } = group;
            let before = out.len();
            if self.place.offset >= offset || before >= 4 * READ_BYTES {
                break;
            }
            let translated = match view_checked_record(bytes, first_lsn).header.kind {
                RecordKind::Mutations if bytes.len() > bytes_max => Err(TOO_LONG),
                RecordKind::Mutations => {
                    translate(bytes, first_lsn, bytes_max, &mut out).map_err(End::NeedsFile)
                }
                RecordKind::EpochStart | RecordKind::Metadata => Err(End::NewEpoch),
            };
            match translated {
                Ok(()) => {}
                Err(end) if out.is_empty() => return Err(end),
                Err(_) => break,
            }
            self.place = Place { offset: self.place.offset + (out.len() - before) as u64, lsn: group.end() };
        }
        Ok(out)
    }

    /// On a master: logs that the psync replica has reached this position, so that the other members of the
    /// shard know it. Without this note the psync replica may, at worst, need a new file after a failover.
    pub fn write_note(&self, place: Place) {
        let node = &self.node;
        let slot = SlotId::default();
        let now_ms = platform::wall_clock_ms();
        // Write no note unless writes are accepted: during a handover the log must not grow.
        if !node.accepts_writes() || node.store().log().health() != LogHealth::Good {
            return;
        }
        let mut scratch = Scratch::default();
        let mut data = node.store().lock(&[slot], now_ms, &mut scratch);
        data.select(DatabaseId::SYSTEM);
        let key = |id: &str| format!("{PSYNC_NOTE}{id}").into_bytes().into();
        let mut others = data.visit(slot, notes);
        others.retain(|(id, _)| *id != self.id);
        others.sort_by_key(|(_, place)| std::cmp::Reverse(place.lsn));
        let surplus = others.iter().skip(PSYNC_REPLICAS_MAX);
        let deletions =
            surplus.map(|(id, _)| Mutation::Delete { key: key(id), reason: DeleteReason::Command });
        let value = place.text().into_bytes().into();
        let note = Mutation::SetString { key: key(&self.id), value, expiry: Expiry::Clear };
        // A refusal is ignored: this node has stopped accepting writes since the check above, so it writes no
        // note either.
        let _ = deletions.chain([note]).try_for_each(|mutation| data.mutate_in(slot, &mutation).map(drop));
        if let Err(error) = data.commit().and_then(|lsn| node.store().log().submit(lsn)) {
            tracing::warn!(%error, "could not record a psync replica's position in the log");
        }
    }
}
