//! The subcommands of HF.STANDBY at the source. They send only what is committed, and no client waits for
//! them.

use std::sync::Arc;

use holdfast_commands::context::DataContext;
use holdfast_commands::partitioned_set::is_partitioned;
use holdfast_ids::{Epoch, Lsn, SLOT_COUNT, ShardId, SlotId};
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_protocol::resp::Protocol;
use holdfast_storage::checkpoint::slot_snapshot_format::{ChunkHeader, Compression, SlotSnapshotBuilder};
use holdfast_storage::log::{LogHealth, ReadError};
use holdfast_storage::platform::files;
use holdfast_storage::slots::{MigrationPhase, Scratch, Slot};
use holdfast_storage::standby::digest::BegunDigest;
use holdfast_storage::standby::format::{
    Copied, Head, Id, Needs, Piece, Position, Read, ReadReply, SlotDigest,
};
use holdfast_storage::standby::source::{self, is_in_history, keep_unsent, position_at};
use holdfast_storage::standby::steps::{Notes, set_needs};
use serde::Serialize;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::state::{owns, reply_with, slots_as_master, survey};
use crate::admin::context::{Next, encoded};
use crate::client::session::{Session, SlotCopy};
use crate::follow::target::under_locks;
use crate::node::Node;
use crate::node::standby_state::STANDBYS_MAX;
use crate::platform;
use crate::psync::host::Host as _;
use crate::psync::safe_lsn;
use crate::scripting;

/// How long READ waits for new records, and how long COPY waits for slot snapshots. So a standby appears to
/// lag by up to this time when the source is idle.
const WAIT_MS: u64 = 250;
/// Polling intervals while the log has nothing new, and while its end is not committed.
const IDLE_MS: u64 = 10;
const COMMIT_MS: u64 = 2;
/// The approximate maximum size of an answer, in bytes. One answer is sent per round trip.
const ANSWER_BYTES: usize = 8 << 20;
/// A copy ends when its client has not fetched an answer for this long.
const FETCH_MS_MAX: u64 = 60_000;
/// The source logs the position from which a standby still needs the log. It logs a new position after this
/// time, or earlier if the position has advanced by `NOTE_BYTES`.
const NOTE_MS: u64 = 10_000;
const NOTE_BYTES: u64 = 1 << 20;
/// How long the highest fencing token is cached. Finding that token requires visiting every slot.
const TOKENS_MS: u64 = 2000;

fn later<T: Serialize>(protocol: Protocol, work: impl Future<Output = CommandResult<T>> + 'static) -> Next {
    Next::reply_after_wait(async move {
        let result = work.await;
        encoded(protocol, |reply| match result {
            Ok(value) => reply_with(reply, &value),
            Err(error) => reply.error(&error),
        })
    })
}

fn thread_of(threads: &Arc<Semaphore>) -> CommandResult<OwnedSemaphorePermit> {
    let permit = threads.clone().try_acquire_owned();
    permit.map_err(|_| CommandError::text("TRYAGAIN Too many standbys are being served"))
}

/// Runs work that may wait for a slot or a disk on another thread.
async fn off_worker<T: Send + 'static>(
    node: &Arc<Node>,
    work: impl FnOnce(&Node) -> CommandResult<T> + Send + 'static,
) -> CommandResult<T> {
    let permit = thread_of(&node.standby.threads)?;
    let node = node.clone();
    let working = platform::spawn_blocking(move || {
        let _permit = permit;
        work(&node)
    });
    working.await.map_err(CommandError::err)?
}

/// Waits at most [`WAIT_MS`] until `is_over`.
async fn wait(period_ms: u64, is_over: impl Fn() -> bool) {
    let until_ms = platform::monotonic_ms() + WAIT_MS;
    platform::wait_until(period_ms, move || is_over() || platform::monotonic_ms() >= until_ms).await;
}

/// Checks that records which were read under `history_version` are still part of the log.
fn check_history(node: &Node, history_version: u64) -> CommandResult {
    if node.store.log().positions().history_version() == history_version {
        Ok(())
    } else {
        Err(CommandError::text("TRYAGAIN This node has changed its role"))
    }
}

/// HF.STANDBY READ read
pub fn read(node: &Arc<Node>, session: &Session, read: Read) -> CommandResult<Next> {
    let (node, has_slots) = (node.clone(), slots_as_master(node)?.count() > 0);
    let log = node.store.log().clone();
    let from = Lsn(read.from.lsn);
    let history_version = log.positions().history_version();
    let history = log.epoch_history();
    let has_diverged = !is_in_history(&log, read.from) || !is_in_history(&log, read.furthest);
    Ok(later(session.protocol, async move {
        let safe = || position_at(&history, safe_lsn(&*node).max(log.first_lsn()));
        if has_diverged {
            // A master without slots holds no lease from the voters, so another node may have replaced it
            // without its knowledge.
            if !has_slots && log.epoch().number() < Epoch(read.furthest.epoch).number() {
                return Err(CommandError::text("TRYAGAIN This node may have been replaced as master"));
            }
            return Ok(ReadReply::Diverged(safe()));
        }
        let began_ms = platform::monotonic_ms();
        wait(IDLE_MS, || !read.waits || log.positions().written_lsn() > from).await;
        // Compute the digests before reading the end of the log, so that the answer's records extend to the
        // state that the digests describe.
        let digests = match read.digests {
            Some(wanted) => off_worker(&node, move |node| Ok(digests(node, wanted))).await?,
            None => Vec::new(),
        };
        let waited_ms = platform::monotonic_ms() - began_ms;
        // Read the time before checking the lease. If the lease is then valid, no other master had
        // acknowledged anything by that time.
        let now_ms = platform::wall_clock_ms();
        let slots = slots_as_master(&node)?;
        let end = log.positions().written_lsn();
        let libraries_version = node.store.slots().system_version();
        let users_version = node.users.version() + node.standby.setup_changes();
        // Read this after the slots, so that it includes the change that has given the slots to this shard.
        let loss_epoch =
            node.cluster.as_ref().map_or(0, |cluster| cluster.view().registry.token_base.epoch.0);
        wait(COMMIT_MS, || safe_lsn(&*node) >= end).await;
        let up_to = safe_lsn(&*node).min(end);
        let (chunks, tokens) = off_worker(&node, move |node| {
            note_needs(node, read)?;
            Ok((source::read(node.store.log(), from, up_to, ANSWER_BYTES as u64), highest_token(node)))
        })
        .await?;
        check_history(&node, history_version)?;
        let head = Head {
            now_ms,
            waited_ms,
            end_lsn: end.0,
            slots,
            tokens,
            libraries_version,
            users_version,
            loss_epoch,
            digests,
        };
        match chunks {
            Ok(chunks) => Ok(ReadReply::Records(head, chunks)),
            Err(ReadError::TooOld { .. }) => Ok(ReadReply::Gone(safe())),
            Err(error) => Err(CommandError::err(error)),
        }
    }))
}

/// Computes the digests that the standby has requested; see [`Read::digests`]. A slot that is in use or
/// migrating is skipped, and is checked in the next round.
fn digests(node: &Node, (first, count): (u16, u16)) -> Vec<SlotDigest> {
    let mut digests = Vec::new();
    let mut bytes_left = u64::from(count) << 10;
    for id in SlotId::all().skip(first.into()).filter(|id| owns(node, *id)) {
        if digests.len() >= count.into() || bytes_left == 0 {
            break;
        }
        let begun = node.store.slots().try_with(id, |slot| {
            (slot.migration_phase() == MigrationPhase::None && owns(node, id)).then(|| {
                let lsn = slot.newest_lsn().max(node.store.log().positions().written_lsn()).0;
                (lsn, slot.data_bytes() as u64, BegunDigest::of(id, slot))
            })
        });
        let Some((lsn, bytes, begun)) = begun.flatten() else { continue };
        digests.extend(begun.finish(node.store.slots()).map(|digest| SlotDigest {
            slot: id.number(),
            lsn,
            digest,
            bytes,
        }));
        bytes_left = bytes_left.saturating_sub(bytes);
    }
    digests
}

fn highest_token(node: &Node) -> i64 {
    let ((known, until_ms), now_ms) = (*node.standby.tokens.lock(), platform::monotonic_ms());
    if now_ms < until_ms {
        return known;
    }
    // A long command must not delay the standby. A slot that such a command has locked is included the next
    // time.
    let found = survey(node, &Default::default(), |id, look| node.store.slots().with_if_unlocked(id, look));
    *node.standby.tokens.lock() = (known.max(found.tokens), now_ms + TOKENS_MS);
    known.max(found.tokens)
}

/// Logs the position from which the standby needs the log, so that all members of the shard retain that part.
fn note_needs(node: &Node, Read { standby, needed_lsn: lsn, format_level, .. }: Read) -> CommandResult {
    let (heard_ms, slot, known) =
        (platform::wall_clock_ms(), [SlotId::default()], node.standby.notes.lock().clone());
    let is_due = known.needs.get(&standby).is_none_or(|needs| {
        heard_ms.abs_diff(needs.heard_ms) >= NOTE_MS
            || lsn < needs.lsn
            || lsn - needs.lsn >= NOTE_BYTES
            || needs.format_level != format_level
    });
    // Do not log the position during a handover, because the log must not grow while the successor catches
    // up.
    let log = node.store.log();
    if !is_due || !node.accepts_writes() || log.health() != LogHealth::Good {
        return Ok(());
    }
    if log.positions().lacks_replicas() {
        // Do not log the position now: the record could not be committed, and reads would have to wait for
        // it. Update only the state in memory, so that INFO still shows that the standby is reading.
        if let Some(needs) = node.standby.notes.lock().needs.get_mut(&standby) {
            needs.heard_ms = heard_ms;
        }
        return Ok(());
    }
    let mut scratch = Scratch::default();
    let mut data = node.store.lock(&slot, heard_ms, &mut scratch);
    let mut notes = Notes::of(&data).map_err(CommandError::err)?;
    notes.needs.insert(standby, Needs { lsn, heard_ms, format_level });
    if notes.needs.len() > STANDBYS_MAX {
        return Err(CommandError::text(format!(
            "ERR This cluster has {STANDBYS_MAX} standbys, which is the maximum: remove one with HF.STANDBY FORGET"
        )));
    }
    // This node may have become a standby itself. A late request from its former standby must then not make
    // it retain log.
    if notes.role.standing.takes_writes() {
        if set_needs(&mut data, standby, Some(Needs { lsn, heard_ms, format_level })).is_err() {
            // A handover has begun since the check above. Nothing is noted, and a later request tries again.
            return Ok(());
        }
        *node.standby.notes.lock() = notes;
    }
    data.commit()
        .and_then(|lsn| node.store.log().submit(lsn))
        .map_err(|error| CommandError::misconf(&error))?;
    node.keep_log_for_standbys();
    Ok(())
}

/// HF.STANDBY FORGET cluster-id: stops retaining log for this standby. Answers whether the standby was known.
pub fn forget(node: &Node, context: &mut DataContext<'_, '_>, standby: &[u8]) -> CommandResult {
    let standby = String::from_utf8_lossy(standby).parse::<ShardId>().map_err(CommandError::err)?;
    let was_known = under_locks(node, context.data, &[SlotId::default()], |data| {
        set_needs(data, Id(standby.0), None)?;
        Ok(data.has_changes())
    })?;
    context.reply.integer(was_known.into());
    Ok(())
}

/// HF.STANDBY COPY slots: begins to make snapshots of the first of these slots.
pub fn copy(node: &Arc<Node>, session: &mut Session, slots: Vec<u16>) -> CommandResult<Next> {
    let slots: Vec<SlotId> = slots
        .into_iter()
        .take(SLOT_COUNT.into())
        .map(SlotId::new)
        .collect::<Option<_>>()
        .ok_or(CommandError::Syntax)?;
    slots_as_master(node)?;
    let permit = thread_of(&node.standby.copying)?;
    let making = node.clone();
    let (sender, made) = mpsc::channel(1);
    session.transfers.slot_copy = Some(SlotCopy {
        history_version: node.store.log().positions().history_version(),
        copied: Arc::new(made.into()),
    });
    platform::spawn_blocking(move || {
        let _permit = permit;
        make_snapshots(&making, &slots, &|copied| {
            let sent =
                holdfast_net::platform::block_on(platform::within_ms(FETCH_MS_MAX, sender.send(copied)));
            matches!(sent, Ok(Some(Ok(()))))
        });
    });
    copy_more(node, session)
}

/// Passes slot snapshots to `send` until they fill an answer. Only a slot that is larger than an answer takes
/// several answers. `send` returns whether more is wanted. After an error the last answer is not sent.
fn make_snapshots(node: &Node, slots: &[SlotId], send: &dyn Fn(Copied) -> bool) {
    let store = &node.store;
    let mut builder = SlotSnapshotBuilder::new(Compression::Lz4);
    let mut pieces = Vec::new();
    let mut done = 0;
    let mut all_bytes = 0;
    let mut sent_bytes = 0;
    for &id in slots {
        if all_bytes >= ANSWER_BYTES / 2 {
            break;
        }
        done += 1;
        // Check the ownership while the slot is locked, because a slot that no longer accepts writes may
        // already belong to another shard.
        let look = |slot: &mut Slot| {
            (slot.migration_phase() == MigrationPhase::None && owns(node, id)).then(|| {
                (slot.next_token(store.log().token_base()), (!slot.holds_keys()).then(|| slot.newest_lsn().0))
            })
        };
        let Some((token, empty_at_lsn)) = store.slots().with(id, look) else { continue };
        let mut add = |chunks: Vec<u8>| {
            all_bytes += uncompressed_bytes(&chunks);
            pieces.push(Piece::Image(chunks));
            all_bytes - sent_bytes < ANSWER_BYTES || {
                sent_bytes = all_bytes;
                send(Copied { pieces: std::mem::take(&mut pieces), ..Copied::default() })
            }
        };
        if empty_at_lsn.is_none() && store.send_snapshot(id, &mut builder, &mut add).is_err() {
            return;
        }
        // If the slot has migrated away in the meantime, the snapshot may show the slot after its keys were
        // deleted on this node.
        if owns(node, id) {
            pieces.push(Piece::End { slot: id.number(), token, empty_at_lsn });
            node.stats.standby_slots_sent.add(1);
        }
    }
    send(Copied { pieces, done: Some(done), ..Copied::default() });
}

/// The size of these whole chunks without compression. This size must limit an answer, because the standby
/// service and the standby hold each answer uncompressed, and several times.
fn uncompressed_bytes(mut chunks: &[u8]) -> usize {
    let mut bytes = chunks.len();
    while let Ok(header) = ChunkHeader::decode(chunks) {
        bytes += (header.raw_length() - header.stored_length) as usize;
        chunks = &chunks[header.chunk_length() as usize..];
    }
    bytes
}

/// HF.STANDBY COPY without arguments: replies with the next pieces of the slot snapshots, once all writes
/// that they contain are committed.
pub fn copy_more(node: &Arc<Node>, session: &Session) -> CommandResult<Next> {
    let SlotCopy { history_version, copied: made } = session
        .transfers
        .slot_copy
        .clone()
        .ok_or(CommandError::text("ERR No copy has been started on this connection"))?;
    let node = node.clone();
    Ok(later(session.protocol, async move {
        let Some(next) = platform::within_ms(WAIT_MS, made.lock().await.recv()).await else {
            return Ok(Copied::default());
        };
        let copied = next.ok_or(CommandError::text(
            "ERR The copy has ended, or the log has failed: this node has no more data to send for this copy",
        ))?;
        let end = node.store.log().end().lsn;
        node.store.log().submit(end).map_err(|error| CommandError::misconf(&error))?;
        while safe_lsn(&*node) < end {
            check_history(&node, history_version)?;
            platform::sleep_ms(COMMIT_MS).await;
        }
        slots_as_master(&node)?;
        let end = position_at(&node.store.log().epoch_history(), end);
        check_history(&node, history_version).map(|()| Copied { end, ..copied })
    }))
}

/// HF.STANDBY KEEP positions: quarantines the writes that a standby at any of these positions lacks. Answers
/// with the path of the quarantine, which is empty if there are no such writes.
pub fn keep(node: &Arc<Node>, session: &Session, positions: Vec<Position>) -> CommandResult<Next> {
    if !node.store.slots().is_import_target() {
        return Err(CommandError::text(
            "ERR This node takes writes, so it cannot quarantine the writes that the other cluster lacks",
        ));
    }
    scripting::functions::refresh(node);
    let known = node.lua.libraries.now();
    let node = node.clone();
    let request = (positions, node.store.log().end());
    Ok(later(session.protocol, async move {
        // Two standby services may ask at the same time. Both get the same quarantine.
        let mut last = node.standby.kept.clone().lock_owned().await;
        off_worker(&node, move |node| {
            if let Some((_, kept)) = last.as_ref().filter(|(known, _)| *known == request)
                && files::exists(kept.as_ref()).map_err(CommandError::err)?
            {
                return Ok(kept.clone());
            }
            let libraries = Vec::from_iter(known.libraries.iter().map(|(name, library)| (name.as_bytes(), &library.code[..])));
            let kept = keep_unsent(&node.store, &request.0, is_partitioned, &libraries).map_err(CommandError::err)?;
            let Some(kept) = kept else { return Ok(String::new()) };
            let kept = platform::absolute(&kept).display().to_string();
            tracing::warn!(
                kept,
                "writes that the other cluster lacks are quarantined: holdfast wal diff lists them, and holdfast restore --quarantine brings them back"
            );
            Ok(last.insert((request, kept)).1.clone())
        })
        .await
    }))
}
