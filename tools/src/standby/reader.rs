//! Reads one shard of the source: its log, the slot snapshots that the standby needs, and its functions.
//! Everything is read in sequence on one connection, so a slot snapshot is never older than the records that
//! were delivered before it.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use holdfast_ids::{DatabaseId, SLOT_COUNT};
use holdfast_lua::library_format::decode_dump;
use holdfast_storage::checkpoint::slot_snapshot_format::{ChunkHeader, SlotSnapshotDecoder};
use holdfast_storage::migration::restoring;
use holdfast_storage::mutation::{BodyBuilder, Mutation};
use holdfast_storage::standby::format::{
    Chunk, Copied, Id, Link, Origin, Piece, Position, Read, ReadReply, SlotDigest, Step, UnknownFormat,
    encode,
};

use super::follower::{Delivery, News, SlotSnapshotPart};
use super::side::ask;
use crate::client::nodes::NodeClient;
use crate::runtime::{Instant, sleep};

/// Minimum time between two requests to the source while the standby keeps up. Fewer requests put less load
/// on the source.
const PERIOD: Duration = Duration::from_millis(20);
/// Maximum number of slots in one request for slot snapshots.
const SLOTS_MAX: usize = 4096;
/// The pace of the comparison: the number of slot digests that are requested at once, and the pause per
/// megabyte of compared data, which is also the minimum pause per request. So comparing 10 GB takes about
/// five hours. A standby whose data is in doubt is compared faster.
const COMPARISON: (u16, Duration) = (512, Duration::from_secs(1));
const URGENT_COMPARISON: (u16, Duration) = (4096, Duration::from_millis(30));

/// The interface through which a reader passes data to its session, and asks for the standby's state.
pub trait Outlet {
    /// Passes what was read to all masters of the standby. Blocks while the masters are behind.
    fn deliver(&self, delivery: Delivery) -> Result<()>;
    /// The lowest position that the standby's masters have stored for the shard, and the highest position
    /// that their data reflects.
    fn positions(&self, shard: Id) -> Option<(Position, Position)>;
    /// The slots whose snapshots the standby's masters need from the shard, as determined after `since`.
    fn wanted(&self, shard: Id, since: Instant) -> Vec<u16>;
    /// The highest format level that both this program and the standby support.
    fn format_level(&self) -> u16;
    /// Tells the session that the source's users may have changed.
    fn note_users(&self);
    /// Whether a master of the standby waits for all slots to be compared.
    fn is_in_doubt(&self) -> bool;
}

/// One connection to a shard's master.
pub struct Reader<'r> {
    pub client: NodeClient,
    pub shard: Id,
    pub standby: Id,
    /// The end of the records that were delivered.
    pub position: &'r mut Position,
    pub outlet: &'r dyn Outlet,
}

impl Reader<'_> {
    fn deliver(&self, asked: Instant, news: News) -> Result<()> {
        self.outlet.deliver(Delivery { shard: self.shard, asked, news })
    }

    /// Reads the shard until an error occurs. Calls `is_continued` before it delivers records, and `is_well`
    /// after it has delivered them.
    pub fn run(
        &mut self,
        mut is_continued: impl FnMut(),
        is_well: impl Fn(),
    ) -> Result<std::convert::Infallible> {
        let mut versions = (None, None);
        let mut wanted = Vec::new();
        let mut copied_at = Instant::now();
        // The records received so far of a command or transaction that is longer than one chunk.
        let mut open: Option<Chunk> = None;
        let mut has_copied = false;
        // Start the comparison at an arbitrary slot, so that a service that is restarted often does not
        // always compare the same slots.
        let mut next_compared = self.position.lsn as u16 % SLOT_COUNT;
        let mut comparison_due = Instant::now();
        loop {
            let asked = Instant::now();
            let from = open.as_ref().map_or(*self.position, |open| open.to);
            let (needed, furthest) = self.outlet.positions(self.shard).unwrap_or((from, from));
            let (count, pause) = if self.outlet.is_in_doubt() { URGENT_COMPARISON } else { COMPARISON };
            let digests = (!has_copied && asked >= comparison_due).then_some((next_compared, count));
            let standby = self.standby;
            let needed_lsn = needed.lsn;
            let read = Read {
                standby,
                from,
                furthest,
                needed_lsn,
                waits: !has_copied,
                digests,
                format_level: self.outlet.format_level(),
            };
            let (head, chunks) = match ask(&mut self.client, "READ", &[&encode(&read)])? {
                ReadReply::Records(head, chunks) => (head, chunks),
                ReadReply::Gone(position) => {
                    self.deliver(asked, News::Gap(position))?;
                    *self.position = position;
                    bail!(
                        "{} no longer has the log that the standby lacks, so its slots are copied again",
                        self.client.address
                    );
                }
                ReadReply::Diverged(position) => {
                    self.deliver(asked, News::WentBack(position))?;
                    *self.position = position;
                    bail!(
                        "{} has gone back in time to older data: its log no longer contains records that \
                         the standby has read",
                        self.client.address
                    );
                }
            };
            is_continued();
            if digests.is_some() {
                next_compared = head.digests.last().map_or(0, |last| (last.slot + 1) % SLOT_COUNT);
                let bytes: u64 = head.digests.iter().map(|SlotDigest { bytes, .. }| bytes).sum();
                comparison_due = Instant::now() + pause.mul_f64((bytes as f64 / 1e6).max(1.0));
            }
            if versions.0.replace(head.libraries_version) != Some(head.libraries_version) {
                let dump: Vec<u8> = self.client.call(&["FUNCTION", "DUMP"])?;
                let libraries = decode_dump(&dump).ok_or(UnknownFormat)?;
                self.deliver(asked, News::Libraries(libraries.into_iter().map(<[u8]>::to_vec).collect()))?;
            }
            if versions.1.replace(head.users_version) != Some(head.users_version) {
                self.outlet.note_users();
            }
            let is_at_head = chunks.last().map_or(from, |last| last.to).lsn >= head.end_lsn;
            let whole = Vec::from_iter(chunks.into_iter().filter_map(|chunk| join(&mut open, chunk)));
            let to = whole.last().map_or(*self.position, |last| last.to);
            self.deliver(asked, News::Records(*self.position, head, whole))?;
            *self.position = to;
            is_well();
            if wanted.is_empty() {
                wanted = self.outlet.wanted(self.shard, copied_at);
            }
            has_copied = !wanted.is_empty();
            if has_copied {
                let done = self.copy(&wanted[..wanted.len().min(SLOTS_MAX)])?;
                wanted.drain(..done.min(wanted.len()));
                copied_at = Instant::now();
            } else if is_at_head {
                sleep(PERIOD.saturating_sub(asked.elapsed()));
            }
        }
    }

    /// Delivers snapshots of the first of these slots, and returns how many slots were dealt with.
    fn copy(&mut self, slots: &[u16]) -> Result<usize> {
        let asked = Instant::now();
        let mut decoder = SlotSnapshotDecoder::new();
        let mut copied: Copied = ask(&mut self.client, "COPY", &[&encode(&slots)])?;
        loop {
            let mut parts = Vec::new();
            for piece in &copied.pieces {
                match *piece {
                    Piece::Image(ref chunks) => decode_snapshot(&mut decoder, chunks, &mut parts)?,
                    Piece::End { slot, token, empty_at_lsn } => {
                        let stamp =
                            decoder.stamp().filter(|it| decoder.is_done() && it.slot.number() == slot);
                        let snapshot_lsn =
                            empty_at_lsn.or(stamp.map(|stamp| stamp.lsn.0)).ok_or(UnknownFormat)?;
                        let origin = Origin { shard: self.shard, snapshot_lsn, token, link: Link::Follows };
                        part_of(&mut parts, slot, empty_at_lsn.is_some()).origin = Some(origin);
                    }
                }
            }
            self.deliver(asked, News::SlotSnapshots(parts, copied.end))?;
            match copied.done {
                Some(done) => return Ok(done),
                None => copied = ask(&mut self.client, "COPY", &[])?,
            }
        }
    }
}

/// Appends the chunk to the incomplete chunk in `open`, and returns the result if it ends with a complete
/// group of records.
fn join(open: &mut Option<Chunk>, mut chunk: Chunk) -> Option<Chunk> {
    if let Some(Chunk { mut records, .. }) = open.take() {
        records.append(&mut chunk.records);
        chunk.records = records;
    }
    *open = Some(chunk);
    open.take_if(|chunk| !chunk.is_open)
}

/// Returns the snapshot part to which the slot's next steps must be added.
fn part_of(parts: &mut Vec<SlotSnapshotPart>, slot: u16, is_first: bool) -> &mut SlotSnapshotPart {
    if is_first || parts.last().is_none_or(|last| last.slot != slot) {
        parts.push(SlotSnapshotPart { slot, is_first, steps: Vec::new(), origin: None });
    }
    parts.last_mut().expect("a part was added if there was none")
}

/// Converts chunks of a slot snapshot into the steps that load the snapshot at the standby's master.
fn decode_snapshot(
    decoder: &mut SlotSnapshotDecoder,
    mut chunks: &[u8],
    parts: &mut Vec<SlotSnapshotPart>,
) -> Result<()> {
    while !chunks.is_empty() {
        let header = ChunkHeader::decode(chunks)?;
        if header.index == 0 {
            decoder.restart();
        }
        let mut body = BodyBuilder::default();
        let mut selected = DatabaseId::ZERO;
        decoder.push_chunk(chunks, |_, entry| {
            let database = entry.database;
            if database != DatabaseId::SYSTEM {
                if std::mem::replace(&mut selected, database) != database {
                    body.push(&Mutation::Database { database });
                }
                body.push(&restoring(entry));
            }
        })?;
        let part = part_of(parts, header.stamp.slot.number(), header.index == 0);
        if !body.is_empty() {
            Step::Apply.push(&mut part.steps, part.slot, &[body.finish()]);
        }
        chunks = chunks
            .get(header.chunk_length() as usize..)
            .context("a slot snapshot from the source is truncated")?;
    }
    Ok(())
}
