//! The source's side of a migration, which moves slots of this shard to the master of another shard. Clients
//! use the slots until the target has received nearly everything. Then the slots are closed for a few
//! milliseconds, during which the last records are sent and the registry assigns the slots to the target's
//! shard. If anything fails before that assignment, this shard keeps the slots and continues to serve them.

use std::borrow::Cow;
use std::sync::Arc;

use holdfast_cluster::registry::change::{Change, Expected};
use holdfast_ids::{Lsn, NodeId, SLOT_COUNT, ShardId, SlotId, SlotRange};
use holdfast_net::links::connect::{BusConnection, BusReader, BusWriter, connect};
use holdfast_net::links::peer_error::{PeerError, next_body};
use holdfast_net::platform;
use holdfast_net::platform::sabotage::{self, Switch};
use holdfast_net::wire::frame::FrameKind;
use holdfast_net::wire::slot_migration::{Message, Record};
use holdfast_storage::checkpoint::slot_snapshot_format::{ChunkHeader, Compression, SlotSnapshotBuilder};
use holdfast_storage::log::{Cursor, ReadError, RecordKind};
use holdfast_storage::migration::{MigrationError, OutgoingSlots};
use tokio::sync::{mpsc, oneshot, watch};

use super::context::{MigrationContext, PAUSE_MS, TIMEOUT_MS};
use crate::requests::RequestFailure;
use crate::status::migrations::{Migration, MigrationName, MigrationRequest, MigrationStage};
use crate::stream::sender::Mastership;

/// A large migration is split into batches of slots that each take about this many bytes of memory. While a
/// batch moves, the log that was written since its copy began must be kept.
const PART_BYTES: usize = 1 << 30;
/// Bytes of log that are read at once.
const CHUNK_BYTES: usize = 256 << 10;
/// At most this many chunks of a slot's snapshot may be waiting to be sent to the target.
const PIECES_AHEAD_MAX: usize = 2;
/// The source closes the slots to commands when the target answers a barrier message within `NEAR_MS` (or
/// within its usual time), and at most `NEAR_BYTES` are left to send.
const NEAR_MS: u64 = 10;
const NEAR_BYTES: u64 = 256 << 10;
/// On a high-latency link more than `NEAR_BYTES` are always in flight. So the slots are also closed after
/// catching up for this long, if at most `FAR_BYTES` are left.
const ROUNDS_MS: u64 = 1000;
/// The migration fails if more than `FAR_BYTES` are left after this many rounds.
const ROUNDS_MAX: u32 = 300;
const FAR_BYTES: u64 = 8 << 20;
/// Clients wait for the target's last answer at most this long, plus twice its fastest answer time. Then the
/// slots reopen, and the source tries again. Each attempt waits this much longer than the one before.
const CLOSED_MS: u64 = 50;
/// Clients wait at most this long for the last records to be sent. After that, the slots are served again and
/// the migration is abandoned.
const SENDING_MS_MAX: u64 = 500;
/// The slots are closed only if the metadata group has just decided a proposal, and needed at most this long
/// for it. Each attempt allows this much more time than the previous one.
const DECISION_MS: u64 = 200;
/// Extra time allowed for a decision, as a multiple of the target's answer time. A decision needs a new
/// connection to the leader, and two syncs.
const DECISION_ANSWERS: u64 = 8;
/// At most this many attempts to close the slots, with this pause between them.
const CLOSINGS_MAX: u64 = 10;
const CLOSING_PAUSE_MS: u64 = 200;

/// A migration that waits for its turn.
struct PendingMigration {
    request: MigrationRequest,
    /// The value of the cancellation counter when this migration was queued. If the counter has changed
    /// since, the migration is cancelled.
    cancelled_before: u64,
    answer: oneshot::Sender<Result<(), RequestFailure>>,
}

/// The slot migrations from this node. They are carried out one after the other.
#[derive(Clone)]
pub struct MigrationRunner {
    context: Arc<MigrationContext>,
    sender: mpsc::UnboundedSender<PendingMigration>,
}

impl MigrationRunner {
    /// Starts the task that carries out the migrations.
    pub fn start(context: Arc<MigrationContext>) -> Self {
        let (sender, queued) = mpsc::unbounded_channel();
        let source =
            MigrationSource { context: context.clone(), cancellations: context.cancellations.subscribe() };
        platform::spawn(source.run(queued));
        Self { context, sender }
    }

    /// Queues and lists a migration of slots of this node's shard. The migration runs even if the returned
    /// future is not polled; the future only delivers the result.
    pub fn add(&self, request: MigrationRequest) -> impl Future<Output = Result<(), RequestFailure>> + use<> {
        let from = self.context.me.identity().node;
        self.context.status.migrations.add(Migration::new(
            request.name,
            true,
            request.slots.clone(),
            from,
            request.to,
        ));
        let (answer, answered) = oneshot::channel();
        let cancelled_before = *self.context.cancellations.borrow();
        // If the task has ended, sending fails, and `answered` ends with an error.
        self.sender.send(PendingMigration { request, cancelled_before, answer }).ok();
        let stopping = |_| Err(RequestFailure::OutcomeUnknown("ERR the node is stopping".into()));
        async move { answered.await.unwrap_or_else(stopping) }
    }
}

/// Why slots did not move.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    /// A client cancelled the migration.
    #[error("the migration was cancelled")]
    Cancelled,
    /// This node's shard does not own this slot.
    #[error("this node is not the master of slot {0}")]
    NotMine(SlotId),
    /// Another node is master of this shard, or an election is under way.
    #[error("this node is no longer the master of its shard")]
    NotMaster,
    /// The target is not a master.
    #[error("node {0} is not a master of this cluster")]
    NoMaster(NodeId),
    /// An operator has drained the target's shard.
    #[error("the target shard is drained, so it accepts no slots")]
    TargetDrained,
    /// The target could not be reached, refuses the slots, or does not answer as it should.
    #[error(transparent)]
    Peer(PeerError),
    /// This node's slots cannot be moved now, or its log cannot be written.
    #[error(transparent)]
    Migration(#[from] MigrationError),
    /// This node's log cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The target did not accept the last records in time.
    #[error("the other master did not confirm the last records within {} ms", SENDING_MS_MAX)]
    Stuck,
    /// The target does not keep up with the writes to the slots.
    #[error("clients write to the slots faster than the other master can receive the changes")]
    TooFast,
    /// The metadata group did not change the slots' owner.
    #[error("the cluster's voters (the metadata group) did not assign the slots to the target shard: {0}")]
    NotHandedOver(String),
    /// This shard could not commit the migration's records.
    #[error(transparent)]
    TooFewReplicas(#[from] super::context::TooFewReplicas),
    /// A task failed.
    #[error("a task failed: {0}")]
    Task(#[from] tokio::task::JoinError),
}

holdfast_net::from_peer_errors!(SourceError);

/// Carries out the queued migrations.
struct MigrationSource {
    context: Arc<MigrationContext>,
    cancellations: watch::Receiver<u64>,
}

/// A migration of one part of a request's slots, with its connection.
struct OutgoingMigration<'a> {
    context: &'a MigrationContext,
    mastership: Mastership,
    ranges: &'a [SlotRange],
    slots: &'a [SlotId],
    to: (NodeId, ShardId),
    reader: BusReader,
    writer: BusWriter,
    barriers: u64,
    /// The shortest time that the target has taken to confirm a barrier (a request to commit everything sent
    /// so far). It includes the round trips to the target and its replicas.
    fastest_ms: Option<u64>,
}

impl MigrationSource {
    /// Carries out migrations until the driver has stopped. A change of `cancellations` ends the migrations
    /// that were queued before it.
    async fn run(mut self, mut queued: mpsc::UnboundedReceiver<PendingMigration>) {
        while let Some(PendingMigration { request, cancelled_before, answer }) = queued.recv().await {
            let MigrationRequest { name, slots, to } = request;
            let result = self.carry_out(name, &slots, to, cancelled_before).await;
            let (stage, text) = match &result {
                Ok(()) => (MigrationStage::Success, String::new()),
                Err(SourceError::Cancelled) => (MigrationStage::Cancelled, String::new()),
                Err(error) => (MigrationStage::Failed, error.to_string()),
            };
            match &result {
                Ok(()) => {
                    tracing::info!(
                        slots = slots_text(&slots),
                        to = self.context.name_of(to),
                        "slots have moved"
                    )
                }
                Err(error) => {
                    tracing::warn!(slots = slots_text(&slots), to = self.context.name_of(to), %error, "the slot migration did not complete: the slots stay where they are");
                }
            }
            self.context.status.migrations.set_stage(name, stage, &text);
            // The client that requested the migration may have disconnected.
            let failure = |error| match error {
                SourceError::Cancelled => RequestFailure::Cancelled,
                error => RequestFailure::Refused(format!("ERR {error}")),
            };
            answer.send(result.map_err(failure)).ok();
        }
    }

    async fn carry_out(
        &mut self,
        name: MigrationName,
        slots: &[SlotRange],
        to: NodeId,
        cancelled_before: u64,
    ) -> Result<(), SourceError> {
        let registry = self.context.registry();
        let target = registry.shard_of(to).map(|(shard, _)| shard);
        let is_there = |slot: &SlotId| target.is_some() && registry.slots.owner(*slot) == target;
        let all = slots.iter().flat_map(|range| range.slots()).filter(|slot| !is_there(slot));
        let all: Vec<SlotId> = all.collect();
        for part in self.split_into_parts(&all) {
            let mut cancellations = self.cancellations.clone();
            if *cancellations.borrow_and_update() != cancelled_before {
                return Err(SourceError::Cancelled);
            }
            self.context.check_replicas()?;
            self.move_part(name, part, to, cancellations).await?;
        }
        Ok(())
    }

    /// Divides slots into parts that are moved together.
    fn split_into_parts<'s>(&self, mut slots: &'s [SlotId]) -> Vec<&'s [SlotId]> {
        let store = &self.context.member.store;
        let mut parts = Vec::new();
        while !slots.is_empty() {
            let mut bytes = 0;
            let fits = |slot: &&SlotId| {
                let is_first = bytes == 0;
                bytes += store.slots().with(**slot, |slot| slot.data_bytes()).max(1);
                is_first || bytes <= PART_BYTES
            };
            let (part, rest) = slots.split_at(slots.iter().take_while(fits).count().max(1));
            parts.push(part);
            slots = rest;
        }
        parts
    }

    async fn move_part(
        &self,
        name: MigrationName,
        slots: &[SlotId],
        to: NodeId,
        cancellations: watch::Receiver<u64>,
    ) -> Result<(), SourceError> {
        let context = &*self.context;
        let ranges = SlotRange::fold(slots.iter().copied());
        let mastership = (*context.mastership.borrow()).ok_or(SourceError::NotMaster)?;
        let registry = context.registry();
        let target = registry.shard_of(to).filter(|(_, shard_config)| shard_config.master == to);
        let shard = target.map(|(shard, _)| shard).ok_or(SourceError::NoMaster(to))?;
        if shard == mastership.shard {
            return Ok(());
        }
        // The registry would refuse the migration, too, but only after all keys have been copied.
        if registry.is_drained(to) {
            return Err(SourceError::TargetDrained);
        }
        if let Some(&other) = slots.iter().find(|slot| registry.slots.owner(**slot) != Some(mastership.shard))
        {
            return Err(SourceError::NotMine(other));
        }
        let address = context.book.bus_of(to).ok_or(SourceError::NoMaster(to))?;
        context.status.migrations.set_stage(name, MigrationStage::Connecting, "");
        let identity = context.me.identity();
        let connected = connect(&identity, address, FrameKind::SlotMigration, Some(to)).await?;
        let BusConnection { reader, writer, .. } = connected.0;
        let ranges = &ranges[..];
        let to = (to, shard);
        let mut outgoing = OutgoingMigration {
            context,
            mastership,
            ranges,
            slots,
            to,
            reader,
            writer,
            barriers: 0,
            fastest_ms: None,
        };
        let store = &context.member.store;
        let bytes_of = |slot: &SlotId| store.slots().with(*slot, |slot| slot.data_bytes() as u64);
        let bytes = slots.iter().map(bytes_of).sum();
        outgoing
            .send(&Message::Offer { name: name.to_vec(), to: shard, slots: ranges.to_vec(), bytes })
            .await?;
        let Message::Accepted = Message::decode(&outgoing.receive().await?)? else {
            return Err(PeerError::UnexpectedMessage(
                "the reply to the offer of slots is neither an acceptance nor a rejection",
            )
            .into());
        };
        context.leaving_slots.lock().extend(slots);
        let result = outgoing.run(name, cancellations).await;
        if let Err(SourceError::Cancelled) = result {
            // Tells the target, so that it shows the migration as cancelled, too. If this fails, the target
            // has already noticed that the migration has ended.
            outgoing.send(&Message::Cancelled).await.ok();
        }
        context.leaving_slots.lock().retain(|slot| !slots.contains(slot));
        context.migration_ended.notify_one();
        result
    }
}

impl OutgoingMigration<'_> {
    /// Marks the slots as moving, copies them, hands them over, and deletes them from this node.
    async fn run(
        &mut self,
        name: MigrationName,
        cancellations: watch::Receiver<u64>,
    ) -> Result<(), SourceError> {
        let (departure, noted_lsn) = self.begin().await?;
        let departure = Arc::new(departure);
        let result = self.copy_and_hand_over(name, &departure, noted_lsn, cancellations).await;
        end(self.context, departure, self.mastership.shard, result.is_ok()).await?;
        result
    }

    /// Records in the slots that they are moving. If the slots have only just been migrated to this node,
    /// waits briefly for that migration to end.
    async fn begin(&self) -> Result<(OutgoingSlots, Lsn), SourceError> {
        let began_ms = platform::now_ms();
        loop {
            let store = self.context.member.store.clone();
            let slots = self.slots.to_vec();
            let to = self.to.1;
            match platform::spawn_blocking(move || OutgoingSlots::begin(&store, to, slots)).await? {
                Err(MigrationError::Busy(_)) if platform::now_ms().saturating_sub(began_ms) < TIMEOUT_MS => {
                    platform::sleep_ms(PAUSE_MS).await;
                }
                begun => return Ok(begun?),
            }
        }
    }

    /// Copies the slots and changes their owner. When this returns, the owner is decided, and this node's
    /// routing reflects that.
    async fn copy_and_hand_over(
        &mut self,
        name: MigrationName,
        departure: &Arc<OutgoingSlots>,
        noted_lsn: Lsn,
        cancellations: watch::Receiver<u64>,
    ) -> Result<(), SourceError> {
        // The next master must know that the slots were moving, even after a power cut. Otherwise their keys
        // would stay in this shard forever.
        if !self.context.wait_until_committed(noted_lsn, self.mastership).await {
            return Err(SourceError::NotMaster);
        }
        self.context.sync_log().await.map_err(MigrationError::from)?;
        let start_lsn = self.context.member.store.log().end().lsn;
        let _kept = self.context.replicas.keep_log_from(start_lsn);
        self.context.status.migrations.set_stage(name, MigrationStage::Copying, "");
        self.send_snapshots(&cancellations).await?;
        self.context.status.migrations.set_stage(name, MigrationStage::CatchingUp, "");
        let mut at = self.catch_up(start_lsn, &cancellations).await?;
        let mut fastest_sync_ms = u64::MAX;
        for closing in 1.. {
            // Everything sent so far must be on the target's disk before this node drops its copy.
            let asked = departure.clone();
            let store = self.context.member.store.clone();
            let tokens = by_number(platform::spawn_blocking(move || asked.tokens(&store)).await?);
            fastest_sync_ms =
                fastest_sync_ms.min(self.send_barrier(|number| Message::Near { number, tokens }).await?);
            // A single slow sync may be an outlier, so the first attempt ignores the sync time.
            let answer_ms = if closing == 1 { self.fastest_ms.unwrap_or(0) } else { fastest_sync_ms };
            // The extra time is capped, because the target aborts the migration after two node timeouts
            // without a message.
            let slow_ms = (DECISION_ANSWERS * answer_ms).min(self.context.node_timeout_ms);
            // First check that the metadata group responds: once the change of owner is proposed, clients
            // wait until it is decided, however long that takes.
            let group_decides = closing == 1 && self.context.has_just_decided(DECISION_MS + slow_ms)
                || self.context.group_decides(DECISION_MS * closing + slow_ms).await;
            at = self.catch_up(at, &cancellations).await?;
            let handed_over = if group_decides {
                self.context.status.migrations.set_stage(name, MigrationStage::HandingOver, "");
                let closing_departure = departure.clone();
                let store = self.context.member.store.clone();
                match platform::spawn_blocking(move || closing_departure.close(&store)).await? {
                    Ok((end, tokens)) => self.hand_over(&mut at, end, tokens, closing, &cancellations).await,
                    Err(error) => Err(error.into()),
                }
            } else {
                Err(SourceError::NotHandedOver("a test proposal was not decided in time".to_owned()))
            };
            let Err(error) = handed_over else { break };
            departure.open(&self.context.member.store);
            let is_worth_it = matches!(
                error,
                SourceError::Peer(PeerError::Silent(_))
                    | SourceError::NotHandedOver(_)
                    | SourceError::Migration(MigrationError::InUse(_))
            );
            let registry = self.context.registry();
            if let Some(&other) =
                self.slots.iter().find(|slot| registry.slots.owner(**slot) != Some(self.mastership.shard))
            {
                return Err(SourceError::NotMine(other));
            }
            if !is_worth_it || closing == CLOSINGS_MAX {
                return Err(error);
            }
            tracing::info!(%error, "slots could not be handed over yet; retrying automatically");
            platform::sleep_ms(CLOSING_PAUSE_MS).await;
        }
        Ok(())
    }

    /// Sends a snapshot of each slot. The snapshots are taken at different times; replaying the records from
    /// before the first snapshot then makes all slots consistent.
    async fn send_snapshots(&mut self, cancellations: &watch::Receiver<u64>) -> Result<(), SourceError> {
        let mut builder = SlotSnapshotBuilder::new(Compression::Lz4);
        let store = self.context.member.store.clone();
        let slots = self.slots.to_vec();
        let to_send = platform::spawn_blocking(move || store.slots().with_records(slots)).await?;
        for slot in to_send {
            self.check_may_continue(cancellations)?;
            let store = self.context.member.store.clone();
            let (pieces, mut made) = mpsc::channel(PIECES_AHEAD_MAX);
            let work = platform::spawn_blocking(move || {
                let send = &mut |piece| matches!(platform::block_on(pieces.send(piece)), Ok(Ok(())));
                let sent = store.send_snapshot(slot, &mut builder, send);
                (builder, sent)
            });
            while let Some(piece) = made.recv().await {
                self.check_may_continue(cancellations)?;
                let mut rest: &[u8] = &piece;
                while !rest.is_empty() {
                    let header = ChunkHeader::decode(rest).map_err(MigrationError::from)?;
                    let (chunk, after) = rest.split_at(header.chunk_length() as usize);
                    self.send(&Message::Image { chunk: chunk.into() }).await?;
                    rest = after;
                }
            }
            let (back, sent) = work.await?;
            sent.map_err(|error| SourceError::NotHandedOver(error.to_string()))?;
            builder = back;
        }
        Ok(())
    }

    /// Sends the records written since `at`, until little is left. Returns the LSN that it reached.
    async fn catch_up(
        &mut self,
        mut at: Lsn,
        cancellations: &watch::Receiver<u64>,
    ) -> Result<Lsn, SourceError> {
        let log = self.context.member.store.log().clone();
        let far_from_ms = platform::now_ms() + ROUNDS_MS;
        for _ in 0..ROUNDS_MAX {
            self.check_may_continue(cancellations)?;
            at = self.send_records(at, log.positions().written_lsn()).await?;
            let took_ms = self.send_barrier(|number| Message::Barrier { number }).await?;
            // A round that is much faster than all before it shows that the target is still catching up.
            let is_usual = self.fastest_ms.is_some_and(|ms| (ms / 2..=2 * ms + NEAR_MS).contains(&took_ms));
            self.fastest_ms = Some(self.fastest_ms.map_or(took_ms, |ms| ms.min(took_ms)));
            let left = log.positions().written_lsn().since(at);
            let is_near = (took_ms <= NEAR_MS || is_usual) && left <= NEAR_BYTES;
            if is_near || platform::now_ms() >= far_from_ms && is_usual && left <= FAR_BYTES {
                return Ok(at);
            }
        }
        if log.positions().written_lsn().since(at) <= FAR_BYTES { Ok(at) } else { Err(SourceError::TooFast) }
    }

    /// Called when the slots are closed. Sends the last records, and has the registry give the slots to the
    /// target's shard as soon as the target has everything. After an error the slots have not moved, and this
    /// attempt cannot move them any more.
    async fn hand_over(
        &mut self,
        at: &mut Lsn,
        end: Lsn,
        tokens: Vec<(SlotId, i64)>,
        closing: u64,
        cancellations: &watch::Receiver<u64>,
    ) -> Result<(), SourceError> {
        // Use the current shard config. This is safe because no other node can have changed the slots while
        // this node has been master.
        let own = self.context.shard_as_master(self.mastership).ok_or(SourceError::NotMaster)?;
        let rest = async {
            if !sabotage::is_on(Switch::SlotsMovedTooEarly) {
                *at = self.send_records(*at, end).await?;
                debug_assert!(
                    *at >= end,
                    "the target gets all records of the slots before it gets the slots"
                );
            }
            self.send(&Message::Last { number: closing, tokens: by_number(tokens) }).await
        };
        // A timeout may leave a partly sent message, so the connection cannot be used afterwards.
        platform::within_ms(SENDING_MS_MAX, rest).await.ok_or(SourceError::Stuck)??;
        let limit_ms = if sabotage::is_on(Switch::SilentTargetAwaited) {
            self.context.node_timeout_ms
        } else {
            CLOSED_MS * closing + 2 * self.fastest_ms.unwrap_or(0)
        };
        let target = platform::within_ms(limit_ms, self.wait_until_ready(closing)).await;
        let target = target.ok_or(PeerError::Silent(limit_ms))??;
        // From here on the metadata group decides, and the migration cannot be cancelled any more.
        self.check_may_continue(cancellations)?;
        let change = Change::MoveSlots {
            slots: self.ranges.to_vec(),
            from: self.mastership.shard,
            source: own.1,
            to: self.to.1,
            target,
        };
        let given = self.context.give_slots(change, self.ranges, self.to.1, &own).await;
        given.map_err(|failure| SourceError::NotHandedOver(failure.to_string()))
    }

    /// Waits until the target has everything. Returns the target's shard config at that moment.
    async fn wait_until_ready(&mut self, closing: u64) -> Result<Expected, SourceError> {
        loop {
            match Message::decode(&self.receive().await?)? {
                Message::Ready { number, target } if number == closing => return Ok(target),
                // Ignore an answer to an earlier attempt that was abandoned, and a message that only says
                // that the target is busy.
                Message::Ready { .. } | Message::Waiting => {}
                _ => {
                    return Err(
                        PeerError::UnexpectedMessage("the reply does not match the last request").into()
                    );
                }
            }
        }
    }

    /// Sends a barrier, and waits until everything before it is committed at the target, or on its disk.
    /// Returns how long that took, ms.
    async fn send_barrier(
        &mut self,
        message: impl FnOnce(u64) -> Message<'static>,
    ) -> Result<u64, SourceError> {
        let began_ms = platform::now_ms();
        self.barriers += 1;
        self.send(&message(self.barriers)).await?;
        loop {
            match Message::decode(&self.receive().await?)? {
                Message::Taken { number } if number == self.barriers => {
                    return Ok(platform::now_ms().saturating_sub(began_ms));
                }
                Message::Ready { .. } | Message::Waiting => {}
                _ => {
                    return Err(
                        PeerError::UnexpectedMessage("the reply does not match the last request").into()
                    );
                }
            }
        }
    }

    /// Sends the slots' records in the log from `at` up to `end`. Returns where it stopped: at `end` or a
    /// little further.
    async fn send_records(&mut self, at: Lsn, end: Lsn) -> Result<Lsn, SourceError> {
        let mut is_mine = vec![false; usize::from(SLOT_COUNT)];
        self.slots.iter().for_each(|slot| is_mine[slot.index()] = true);
        let mut cursor = Cursor::in_pieces(at);
        while cursor.lsn() < end {
            let log = self.context.member.store.log().clone();
            let read = move || cursor.read(&log, Lsn(u64::MAX), CHUNK_BYTES).map(drop).map(|()| cursor);
            cursor = platform::spawn_blocking(read).await??;
            let mut records = Vec::new();
            for record in cursor.records().iter() {
                if record.header.kind == RecordKind::Mutations && is_mine[record.header.slot.index()] {
                    let slot = record.header.slot.number();
                    let sequence = record.header.sequence.0;
                    records.push(Record { slot, sequence, body: Cow::Borrowed(record.body) });
                }
            }
            if !records.is_empty() {
                self.send(&Message::Records { records }).await?;
            }
        }
        Ok(cursor.lsn())
    }

    fn check_may_continue(&self, cancellations: &watch::Receiver<u64>) -> Result<(), SourceError> {
        if cancellations.has_changed().unwrap_or(true) {
            return Err(SourceError::Cancelled);
        }
        let is_master = *self.context.mastership.borrow() == Some(self.mastership);
        if is_master { Ok(()) } else { Err(SourceError::NotMaster) }
    }

    async fn send(&mut self, message: &Message<'_>) -> Result<(), SourceError> {
        let bytes = message.encode()?;
        self.context.status.count_migrated_bytes(bytes.len());
        let timeout_ms = self.context.node_timeout_ms;
        let sent = platform::within_ms(timeout_ms, self.writer.send(&bytes)).await;
        let Err(error) = sent.ok_or(PeerError::Silent(timeout_ms))? else { return Ok(()) };
        // The target may have sent the reason before it closed the connection.
        loop {
            match self.receive().await {
                Ok(_) => {}
                Err(refused @ (SourceError::Cancelled | SourceError::Peer(PeerError::Refused(_)))) => {
                    return Err(refused);
                }
                Err(_) => return Err(error.into()),
            }
        }
    }

    /// The target's next message. A refusal is an error.
    async fn receive(&mut self) -> Result<bytes::Bytes, SourceError> {
        // The target may have to wait for a sync that is in progress, and then for its own sync. At the end
        // of a log segment, each of these syncs covers two files and their directory.
        let slow_ms = 6 * self.context.member.store.log().slow_sync_ms();
        let body = next_body(&mut self.reader, self.context.node_timeout_ms + slow_ms).await?;
        match Message::decode(&body)? {
            Message::Refused { reason } => Err(PeerError::Refused(reason).into()),
            Message::Cancelled => Err(SourceError::Cancelled),
            _ => Ok(body),
        }
    }
}

/// Ends a slot migration from the shard `own`. If the slots have moved, their keys are deleted here.
async fn end(
    context: &MigrationContext,
    departure: Arc<OutgoingSlots>,
    own: ShardId,
    have_moved: bool,
) -> Result<(), SourceError> {
    let store = context.member.store.clone();
    let group_state = context.group_state.clone();
    // Called under the slot's lock. The target's shard has received the keys, so they are deleted here even
    // if the slot has moved on to a third shard since. They are kept only if an operator has unassigned the
    // slot or given it back.
    let has_gone = move |slot| {
        let owner = group_state.borrow().registry.slots.owner(slot);
        have_moved && owner.is_some_and(|owner| owner != own)
    };
    let ended = platform::spawn_blocking(move || departure.end(&store, &has_gone)).await?;
    if let Err(error) = ended {
        tracing::warn!(%error, "cleaning up after a slot migration failed; the cleanup will be retried later");
    }
    Ok(())
}

fn by_number(tokens: Vec<(SlotId, i64)>) -> Vec<(u16, i64)> {
    tokens.into_iter().map(|(slot, token)| (slot.number(), token)).collect()
}

/// Formats slots for messages: `0-99 200`.
pub(crate) fn slots_text(slots: &[SlotRange]) -> String {
    SlotRange::list(slots.iter().flat_map(|range| range.slots()))
}

#[cfg(test)]
mod tests;
