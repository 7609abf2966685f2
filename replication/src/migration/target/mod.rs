//! The target's side of a migration: receives slots from another shard's master and writes them to this
//! shard's log. The slots are hidden from clients until the registry assigns them to this shard. If the
//! registry does not, the received data is discarded.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use holdfast_cluster::registry::change::{Expected, Outcome};
use holdfast_cluster::slots::migration_queue::SlotRequest;
use holdfast_ids::{Lsn, NodeId, ShardId, SlotId, SlotRange, SlotSequence};
use holdfast_net::links::connect::{BusConnection, BusReader, BusWriter, adopt};
use holdfast_net::links::peer_error::{PeerError, SilenceLimit, next_body};
use holdfast_net::platform;
use holdfast_net::platform::sabotage::{self, Switch};
use holdfast_net::wire::slot_migration::Message;
use holdfast_storage::migration::{IncomingSlots, MigrationError};
use holdfast_storage::store::Store;
use tokio::sync::watch;

use super::context::{MigrationContext, TIMEOUT_MS};
use crate::requests::{Request, RequestFailure};
use crate::status::migrations::{Migration, MigrationName, MigrationRequest, MigrationStage};
use crate::stream::sender::Mastership;

/// At most this many bytes of this shard's log may be uncommitted while slots arrive, so that clients' writes
/// do not queue behind a large backlog.
const UNCOMMITTED_BYTES_MAX: u64 = 1 << 20;
/// Clients that ask this node for the slots wait at most this long until everything that has arrived is
/// committed. Then they are redirected to the source.
const UNCOMMITTED_MS_MAX: u64 = 50;
/// Once everything is committed, clients wait at most this long for this node to learn who owns the slots.
/// Redirecting the clients would gain nothing: the source has either closed the slots, or already knows the
/// decision and would redirect the clients back until they fail.
const UNDECIDED_MS_MAX: u64 = 500;
/// The source may be silent for this many node timeouts, since it may spend one node timeout waiting for the
/// metadata group.
const TIMEOUTS_OF_SILENCE: u64 = 2;

/// Why slots were not received.
#[derive(Debug, thiserror::Error)]
enum TargetError {
    #[error(transparent)]
    Peer(PeerError),
    #[error("the migration was cancelled")]
    Cancelled,
    #[error("this node is stopping")]
    Stopping,
    #[error("the cluster did not assign the migrated slots to the target shard")]
    NotMoved,
    #[error("this node is not the master of the shard that should receive the slots")]
    NotMaster,
    #[error("the target's maxmemory leaves {left} bytes free, but the keys need about {bytes}")]
    NoMemory { bytes: u64, left: u64 },
    #[error(transparent)]
    Migration(#[from] MigrationError),
    #[error(transparent)]
    TooFewReplicas(#[from] super::context::TooFewReplicas),
    #[error("a task failed: {0}")]
    Task(#[from] tokio::task::JoinError),
}

holdfast_net::from_peer_errors!(TargetError);

/// What the target must do after it has written a message to the log.
enum AfterWrite {
    Nothing,
    Barrier {
        number: u64,
        durable: bool,
    },
    /// All data has arrived. The log has to be committed up to this LSN.
    Complete(u64, Lsn),
}

/// A slot migration to this shard.
struct IncomingMigration<'a> {
    context: &'a MigrationContext,
    mastership: Mastership,
    source: NodeId,
    slots: &'a [SlotRange],
    /// The slots that are being received. This is `None` while another thread works with them.
    arrival: Option<IncomingSlots>,
    /// This node's shard and its shard config at the moment when this node told the source that it has all
    /// data. `None` before that moment.
    agreed: Option<(ShardId, Expected)>,
    /// The time until which this node delays commands for the slots, or `None` while it redirects them to the
    /// source.
    held_until_ms: Option<u64>,
    /// Changes when a client cancels the migrations to this node.
    cancellations: watch::Receiver<u64>,
}

/// Serves a node that connected to move slots.
pub async fn serve(context: Arc<MigrationContext>, connection: BusConnection) {
    let connection = match adopt(connection) {
        Ok(connection) => connection,
        Err(error) => {
            return tracing::warn!(%error, "an incoming connection for a slot migration could not be accepted");
        }
    };
    let BusConnection { peer, mut reader, mut writer, .. } = connection;
    let served = async {
        let body = next_body(&mut reader, context.node_timeout_ms * TIMEOUTS_OF_SILENCE).await?;
        match Message::decode(&body)? {
            Message::Offer { name, to, slots, bytes } => {
                let name = name.try_into().map_err(|_| invalid("the migration's name is not valid"))?;
                let left = context.status.memory_left();
                if bytes > left {
                    return Err(TargetError::NoMemory { bytes, left });
                }
                receive_slots(&context, peer, name, to, slots, &mut reader, &mut writer).await
            }
            Message::Ask { name, slots, to } => {
                let name = name.try_into().map_err(|_| invalid("the migration's name is not valid"))?;
                let request = MigrationRequest { name, slots, to };
                move_for_node(&context, Request::MoveSlots { request, is_waited_for: true }, &mut writer)
                    .await
            }
            Message::Enqueue { .. } => {
                serve_slot_requests(&context, body.clone(), &mut reader, &mut writer).await
            }
            _ => {
                Err(invalid("the first message is neither an offer of slots nor a request for slots").into())
            }
        }
    };
    if let Err(error) = served.await {
        tracing::info!(from = context.name_of(peer), %error, "an incoming slot migration was rejected or has failed");
        let refusal = match error {
            TargetError::Cancelled => Message::Cancelled,
            error => Message::Refused { reason: error.to_string() },
        };
        if let Ok(bytes) = refusal.encode() {
            // If this fails, the other node has disconnected already.
            platform::within_ms(1000, writer.send(&bytes)).await.map(Result::ok);
        }
    }
}

/// Serves the single-slot requests that another node forwards, beginning with the one in `body`.
async fn serve_slot_requests(
    context: &MigrationContext,
    mut body: Bytes,
    reader: &mut BusReader,
    writer: &mut BusWriter,
) -> Result<(), TargetError> {
    loop {
        let Message::Enqueue { slot, to, position } = Message::decode(&body)? else {
            return Err(invalid(
                "expected a request to queue the migration of a slot, but received another message",
            )
            .into());
        };
        let slot = SlotId::new(slot).ok_or(invalid(NO_SLOT))?;
        move_for_node(context, Request::QueueSlot(SlotRequest { slot, to, position }), writer).await?;
        let Ok(next) = next_body(reader, context.node_timeout_ms).await else { return Ok(()) };
        body = next;
    }
}

/// Another node asks this one to move slots of its shard.
async fn move_for_node(
    context: &MigrationContext,
    request: Request,
    writer: &mut BusWriter,
) -> Result<(), TargetError> {
    let mut answer = pin!(context.requests.send(request));
    let answer = loop {
        match platform::within_ms(context.node_timeout_ms / 4, answer.as_mut()).await {
            Some(answer) => break answer,
            None => writer.send(&Message::Waiting.encode()?).await?,
        }
    };
    let answer = match answer {
        Ok(Outcome::Unchanged) => Message::Enqueued,
        Ok(_) => Message::Moved,
        Err(RequestFailure::Cancelled) => Message::Cancelled,
        Err(failure) => Message::Refused { reason: failure.to_string() },
    };
    Ok(writer.send(&answer.encode()?).await?)
}

async fn receive_slots(
    context: &MigrationContext,
    source: NodeId,
    name: MigrationName,
    to: ShardId,
    slots: Vec<SlotRange>,
    reader: &mut BusReader,
    writer: &mut BusWriter,
) -> Result<(), TargetError> {
    let mastership = wait_for_mastership(context, to).await.ok_or(TargetError::NotMaster)?;
    context.check_replicas()?;
    let registry = context.registry();
    let theirs = registry.shard_of(source).filter(|(_, shard_config)| shard_config.master == source);
    let theirs = theirs.ok_or(invalid("the node that offers the slots is not the master of a shard"))?.0;
    let ids: Vec<SlotId> = slots.iter().flat_map(|range| range.slots()).collect();
    if ids.is_empty() {
        return Err(invalid("the offer contains no slots").into());
    }
    // Subscribe before listing the migration as begun: after that only `cancellations` reports a client's
    // cancellation.
    let cancellations = context.cancellations.subscribe();
    let mut begun = Migration::new(name, false, slots.clone(), source, context.me.identity().node);
    begun.stage = MigrationStage::Copying;
    if !context.status.migrations.add_arrival(begun) {
        return Err(TargetError::Cancelled);
    }
    let result = match begin(context, theirs, &ids).await? {
        Ok(arrival) => {
            let mut incoming = IncomingMigration {
                context,
                mastership,
                source,
                slots: &slots,
                arrival: Some(arrival),
                agreed: None,
                held_until_ms: None,
                cancellations,
            };
            let result = incoming.run(reader, writer).await;
            let have_moved = incoming.end().await?;
            if have_moved { Ok(()) } else { result.and(Err(TargetError::NotMoved)) }
        }
        Err(error) => Err(error.into()),
    };
    let (stage, text) = match &result {
        Ok(()) => (MigrationStage::Success, String::new()),
        Err(TargetError::Cancelled) => (MigrationStage::Cancelled, String::new()),
        Err(error) => (MigrationStage::Failed, error.to_string()),
    };
    context.status.migrations.set_stage(name, stage, &text);
    // Wakes the cleanup task, which drops the received data if the slots did not move.
    context.migration_ended.notify_one();
    result
}

/// Waits until this node is master of `shard`, and returns that state. It waits only briefly, which is needed
/// because the source may have learned of this node's promotion before this node did.
async fn wait_for_mastership(context: &MigrationContext, shard: ShardId) -> Option<Mastership> {
    let began_ms = platform::now_ms();
    loop {
        let mastership = (*context.mastership.borrow()).filter(|mastership| mastership.shard == shard);
        let mastership = mastership.filter(|mastership| context.shard_as_master(*mastership).is_some());
        if mastership.is_some() || platform::now_ms().saturating_sub(began_ms) >= TIMEOUT_MS {
            return mastership;
        }
        platform::sleep_ms(20).await;
    }
}

/// Hides the slots from clients. If an earlier migration of these slots is still running, waits briefly for
/// it to end. That migration may be outgoing. It may also be an incoming one whose connection broke, in which
/// case this shard may end up owning the slots.
async fn begin(
    context: &MigrationContext,
    from: ShardId,
    ids: &[SlotId],
) -> Result<Result<IncomingSlots, MigrationError>, TargetError> {
    let began_ms = platform::now_ms();
    loop {
        let store = context.member.store.clone();
        let ids = ids.to_vec();
        let group_state = context.group_state.clone();
        let work = move || {
            let is_theirs = |slot| group_state.borrow().registry.slots.owner(slot) == Some(from);
            IncomingSlots::begin(&store, from, &ids, &is_theirs)
        };
        match platform::spawn_blocking(work).await? {
            Err(MigrationError::Busy(_)) if platform::now_ms().saturating_sub(began_ms) < TIMEOUT_MS => {
                platform::sleep_ms(20).await;
            }
            begun => return Ok(begun),
        }
    }
}

impl IncomingMigration<'_> {
    /// Receives messages until the slots belong to this shard. Even after an error, the registry may still
    /// give the slots to this shard.
    async fn run(&mut self, reader: &mut BusReader, writer: &mut BusWriter) -> Result<(), TargetError> {
        writer.send(&Message::Accepted.encode()?).await?;
        let mut mastership = self.context.mastership.clone();
        let mut group_state = self.context.group_state.clone();
        let mut cancellations = self.cancellations.clone();
        let mut silence = SilenceLimit::new(self.context.node_timeout_ms * TIMEOUTS_OF_SILENCE);
        let mut said_ms = platform::now_ms();
        loop {
            let registry = group_state.borrow_and_update().registry.clone();
            if self.agreed.is_some()
                && registry.slots.owner(self.slots[0].first) == Some(self.mastership.shard)
            {
                return Ok(());
            }
            if registry.is_founded() && !registry.is_master(self.source) {
                // The shard's next master begins the migration again.
                return Err(TargetError::NotMoved);
            }
            if *mastership.borrow_and_update() != Some(self.mastership) {
                return Err(TargetError::NotMaster);
            }
            let body = tokio::select! {
                body = silence.next_body(reader) => body?,
                () = platform::sleep_ms(self.held_ms()), if self.held_until_ms.is_some() => {
                    self.send_clients_to_source();
                    continue;
                }
                _ = cancellations.changed(), if self.agreed.is_none() => return Err(TargetError::Cancelled),
                changed = mastership.changed() => match changed {
                    Ok(()) => continue,
                    Err(_) => return Err(TargetError::Stopping),
                },
                changed = group_state.changed() => match changed {
                    Ok(()) => continue,
                    Err(_) => return Err(TargetError::Stopping),
                },
            };
            match self.write(body).await? {
                AfterWrite::Nothing if platform::now_ms() < said_ms + self.context.node_timeout_ms / 4 => {
                    continue;
                }
                // Send a keepalive, because the source may be waiting for the answer to a barrier that is
                // queued behind thousands of slot snapshots.
                AfterWrite::Nothing => writer.send(&Message::Waiting.encode()?).await?,
                AfterWrite::Barrier { number, durable } => {
                    let end = self.end_of_log();
                    self.wait_for_commit(end).await?;
                    if durable && !sabotage::is_on(Switch::ReleasedBeforeSettled) {
                        self.context.sync_log().await.map_err(MigrationError::from)?;
                    }
                    writer.send(&Message::Taken { number }.encode()?).await?;
                }
                AfterWrite::Complete(number, end) => {
                    match platform::within_ms(UNCOMMITTED_MS_MAX, self.wait_for_commit(end)).await {
                        Some(committed) => committed?,
                        None => {
                            self.send_clients_to_source();
                            self.wait_for_commit(end).await?;
                        }
                    }
                    self.hold_clients();
                    let own = self.context.shard_as_master(self.mastership).ok_or(TargetError::NotMaster)?;
                    self.agreed = Some(own);
                    writer.send(&Message::Ready { number, target: own.1 }.encode()?).await?;
                }
            }
            said_ms = platform::now_ms();
        }
    }

    /// How much longer commands for the slots may be held at this node.
    fn held_ms(&self) -> u64 {
        self.held_until_ms.map_or(0, |until_ms| until_ms.saturating_sub(platform::now_ms()))
    }

    fn hold_clients(&mut self) {
        self.held_until_ms = Some(platform::now_ms() + UNDECIDED_MS_MAX);
        self.arrival.iter().for_each(|arrival| arrival.hold(&self.context.member.store));
    }

    fn send_clients_to_source(&mut self) {
        self.held_until_ms = None;
        self.arrival.iter().for_each(|arrival| arrival.reopen(&self.context.member.store));
    }

    /// Writes a message's contents to the log, on a thread that may block.
    async fn write(&mut self, body: Bytes) -> Result<AfterWrite, TargetError> {
        if self.agreed.is_some() {
            // The source serves the slots again, so no proposal to move them is under way any more.
            self.agreed = None;
            self.send_clients_to_source();
        }
        let store = self.context.member.store.clone();
        let mut arrival = self
            .arrival
            .take()
            .ok_or(invalid("a migration message arrived after the transfer of the slots had ended"))?;
        let work = move || {
            let written = write_message(&store, &mut arrival, &body);
            (arrival, written)
        };
        let (arrival, written) = platform::spawn_blocking(work).await?;
        self.arrival = Some(arrival);
        let then = written?;
        if let AfterWrite::Nothing = then {
            // Apply backpressure. It is not needed for the other kinds of messages, because after those the
            // caller waits until the whole log is committed.
            let end = self.end_of_log();
            let allowed_bytes = UNCOMMITTED_BYTES_MAX.min(self.context.replicas.backlog_bytes_max());
            self.wait_for_commit(Lsn(end.0.saturating_sub(allowed_bytes))).await?;
        }
        Ok(then)
    }

    fn end_of_log(&self) -> Lsn {
        self.context.member.store.log().end().lsn
    }

    async fn wait_for_commit(&self, lsn: Lsn) -> Result<(), TargetError> {
        if self.context.wait_until_committed(lsn, self.mastership).await {
            Ok(())
        } else {
            Err(TargetError::NotMaster)
        }
    }

    /// Opens the slots when their owner is decided. Returns whether this shard owns them.
    async fn end(&mut self) -> Result<bool, TargetError> {
        let have_moved = match self.agreed {
            Some(own) => {
                let mut decided = pin!(self.context.have_moved(self.slots, self.mastership.shard, &own));
                match platform::within_ms(self.held_ms(), decided.as_mut()).await {
                    Some(have_moved) => have_moved,
                    None => {
                        self.send_clients_to_source();
                        decided.await
                    }
                }
            }
            None => false,
        };
        let store = self.context.member.store.clone();
        if have_moved {
            // Until the slots are opened, commands are held, so that none sees the slots as empty.
            self.arrival.iter().for_each(|arrival| arrival.hold(&store));
        }
        self.context.wait_for_routes().await;
        let Some(mut arrival) = self.arrival.take() else { return Ok(have_moved) };
        if have_moved {
            arrival.open(&store);
        } else if let Err(error) = platform::spawn_blocking(move || arrival.discard(&store)).await? {
            tracing::debug!(%error, "could not discard the data received for a failed slot migration; this will be retried");
        }
        Ok(have_moved)
    }
}

const NO_SLOT: &str = "the message names a slot that does not exist";

fn invalid(why: &'static str) -> PeerError {
    PeerError::UnexpectedMessage(why)
}

fn by_slot(tokens: Vec<(u16, i64)>) -> Result<Vec<(SlotId, i64)>, PeerError> {
    let of = |(slot, token)| Some((SlotId::new(slot)?, token));
    tokens.into_iter().map(of).collect::<Option<_>>().ok_or(invalid(NO_SLOT))
}

fn write_message(
    store: &Store,
    arrival: &mut IncomingSlots,
    body: &Bytes,
) -> Result<AfterWrite, TargetError> {
    let then = match Message::decode(body)? {
        Message::Image { chunk } => {
            arrival.take_snapshot(store, &chunk)?;
            AfterWrite::Nothing
        }
        Message::Records { records } => {
            for record in records {
                let slot = SlotId::new(record.slot).ok_or(invalid(NO_SLOT))?;
                arrival.take_record(store, slot, SlotSequence(record.sequence), &record.body)?;
            }
            AfterWrite::Nothing
        }
        Message::Cancelled => return Err(TargetError::Cancelled),
        Message::Barrier { number } => AfterWrite::Barrier { number, durable: false },
        Message::Near { number, tokens } => {
            arrival.nearly_complete(store, &by_slot(tokens)?)?;
            AfterWrite::Barrier { number, durable: true }
        }
        Message::Last { number, tokens } => {
            return Ok(AfterWrite::Complete(number, arrival.complete(store, &by_slot(tokens)?)?));
        }
        _ => return Err(invalid("the message is not part of a slot migration to this node").into()),
    };
    let end = store.log().end().lsn;
    store.log().write_up_to(end).map_err(MigrationError::from)?;
    Ok(then)
}

#[cfg(test)]
mod tests;
