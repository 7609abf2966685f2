//! Runs at the replica: connects to the master, reports what this node already holds, applies what the master
//! sends, and acknowledges it. The receiver repeats these steps until it is told to stop.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use holdfast_ids::{Epoch, LogPoint, Lsn, NodeId, ShardId};
use holdfast_net::links::SharedIdentity;
use holdfast_net::links::address_book::AddressBook;
use holdfast_net::links::connect::{BusConnection, BusReader, BusWriter, connect};
use holdfast_net::links::peer_error::PeerError;
use holdfast_net::platform;
use holdfast_net::wire::frame::FrameKind;
use holdfast_net::wire::log_stream::Message;
use holdfast_storage::log::{AppendError, record_length};
use holdfast_storage::slots::ReplayError;
use holdfast_storage::store::{RebuildError, ReceiveError, Store};
use tokio::sync::{Notify, watch};
use tokio::task::{JoinError, JoinHandle};

use super::copy_in::CopyIn;
use super::member::ShardMember;
use crate::status::Status;
use crate::status::replication::{LinkState, MasterLink};

/// Why a connection to the master fails or ends.
mod error;
/// Applies records in the background.
mod applying;
/// Receives a full copy of the master's data.
mod full_copy;

use error::FollowError;

/// Pause between two attempts to reach the master: first and longest.
const PAUSE_MS: u64 = 50;
const PAUSE_MAX_MS: u64 = 1000;
/// Pause between two attempts to write on a full disk.
const NO_SPACE_PAUSE_MS: u64 = 200;
/// How long a chunk of the log waits while a checkpoint needs the remaining disk space. The chunk does not
/// wait for the checkpoint to end, because the checkpoint may itself be waiting for the master's next
/// message, which says what is committed.
const CHECKPOINT_PAUSE_MS: u64 = 50;
/// A chunk up to this size is written on the thread that runs this task. A larger one is written on another
/// thread, so that other tasks do not wait.
const SMALL_BYTES: usize = 32 << 10;
/// Like `SMALL_BYTES`, but for a chunk that consists of one record. It is higher, because copying a large
/// value takes less time than waking a thread twice.
const SMALL_RECORD_BYTES: usize = 256 << 10;

/// The master to follow, and in which epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FollowTarget {
    /// The master.
    pub master: NodeId,
    /// The shard.
    pub shard: ShardId,
    /// The shard's epoch.
    pub epoch: Epoch,
}

/// State shared by every `LogReceiver` that this node starts.
pub struct ReceiverContext {
    /// This node.
    pub me: SharedIdentity,
    /// This node as a member of its shard.
    pub member: Arc<ShardMember>,
    /// Where the server sees the state of the connection.
    pub status: Arc<Status>,
    /// For looking up the master's address.
    pub book: AddressBook,
    /// `cluster-node-timeout`
    pub node_timeout_ms: u64,
    /// The port of this node's clients.
    pub data_port: u16,
    /// Notified when something became durable.
    durable: Arc<Notify>,
}

impl ReceiverContext {
    /// Creates the context, and subscribes to the log's positions.
    pub fn new(
        me: SharedIdentity,
        member: Arc<ShardMember>,
        status: Arc<Status>,
        book: AddressBook,
        node_timeout_ms: u64,
        data_port: u16,
    ) -> Arc<Self> {
        let durable = Arc::new(Notify::new());
        let wake = durable.clone();
        member.store.log().positions().subscribe(move || wake.notify_one());
        Arc::new(Self { me, member, status, book, node_timeout_ms, data_port, durable })
    }
}

/// Follows one master until stopped.
pub struct LogReceiver {
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
}

impl LogReceiver {
    /// Begins to follow.
    pub fn start(context: Arc<ReceiverContext>, target: FollowTarget) -> Self {
        let (stop, stopped) = watch::channel(false);
        let task = FollowTask {
            context,
            target,
            stopped,
            copy: None,
            applying: None,
            last_logged: None,
            failing_since_ms: None,
            failed_copies: 0,
            received_lsn: None,
        };
        Self { stop, task: platform::spawn(task.run()) }
    }

    /// Stops following the master. After this returns, nothing from the master is written to the log any
    /// more, but records may still be applied.
    pub async fn stop(self) {
        self.stop.send_replace(true);
        if let Err(error) = self.task.await {
            tracing::error!(%error, "the task that follows the master failed");
        }
    }
}

struct FollowTask {
    context: Arc<ReceiverContext>,
    target: FollowTarget,
    stopped: watch::Receiver<bool>,
    copy: Option<CopyIn>,
    /// The background task that applies records which are slow to apply or wait for a slot's lock.
    applying: Option<Applying>,
    /// The error that was logged last. The same error is not logged again as a warning.
    last_logged: Option<String>,
    /// Since when errors have kept this replica from following the master.
    failing_since_ms: Option<u64>,
    /// Copies that have failed since the last one was complete.
    failed_copies: u32,
    /// The end of the latest chunk of the log, until the master has been told.
    received_lsn: Option<u64>,
}

/// The replica was told to stop.
struct Stopped;

/// Work on another thread, which applies received records.
type Applying = JoinHandle<Result<Result<(), ReplayError>, JoinError>>;

/// Waits until `work` ends. Never returns if it is `None`.
async fn end_of(work: &mut Option<Applying>) -> Result<Result<(), ReplayError>, JoinError> {
    let Some(running) = work else { return std::future::pending().await };
    let applied = running.await;
    *work = None;
    applied?
}

impl FollowTask {
    async fn run(mut self) {
        let mut pause_ms = PAUSE_MS;
        loop {
            self.set_link_state(LinkState::Connecting);
            let began_ms = platform::now_ms();
            let error = match self.follow().await {
                Ok(Stopped) => break,
                Err(error) => error,
            };
            self.context.member.set_stream(false, platform::now_ms());
            self.context.member.set_awaits_master(error.is_caused_outside());
            self.context.member.store.forget_open_group();
            if let Some(copy) = &mut self.copy {
                copy.drop_partial_snapshot();
            }
            if matches!(error, FollowError::Interrupted) {
                break;
            }
            if let FollowError::Newer(what) = error {
                return self.wait_for_upgrade(what).await;
            }
            self.log_error(&error);
            let has_worked = platform::now_ms().saturating_sub(began_ms) > PAUSE_MAX_MS;
            if has_worked || matches!(error, FollowError::Degraded) {
                pause_ms = PAUSE_MS;
            }
            let next_ms = self.pause_ms(pause_ms) + fastrand::u64(..PAUSE_MS);
            tokio::select! {
                _ = self.stopped.wait_for(|stopped| *stopped) => break,
                () = platform::sleep_ms(next_ms) => {}
            }
            pause_ms = (pause_ms * 2).min(PAUSE_MAX_MS);
        }
        self.context.member.set_stream(false, platform::now_ms());
        self.context.member.set_awaits_master(false);
        // Do not wait until the records are applied, because the next master's writes would have to wait too.
        self.apply_waiting();
    }

    fn log_error(&mut self, error: &FollowError) {
        /// Master and replica may learn of their new roles up to this far apart.
        const SETTLING_MS: u64 = 1000;
        let text = error.to_string();
        let since_ms = *self.failing_since_ms.get_or_insert_with(platform::now_ms);
        let is_early = matches!(error, FollowError::Peer(_)) && platform::now_ms() < since_ms + SETTLING_MS;
        if is_early || self.last_logged.as_ref() == Some(&text) {
            tracing::debug!(master = %self.target.master, error = text, "replication from the master has failed");
        } else {
            tracing::warn!(master = %self.target.master, error = text, "replication from the master has failed; retrying automatically");
            self.last_logged = Some(text);
        }
    }

    /// The pause before reconnecting. It is longer if a failed full copy must begin again.
    fn pause_ms(&self, usual_ms: u64) -> u64 {
        match self.copy {
            Some(_) => usual_ms,
            None => usual_ms.max(self.backoff_of_copies_ms()),
        }
    }

    fn set_link_state(&self, state: LinkState) {
        let address = self.context.book.of(self.target.master).map(|addresses| addresses.data);
        let applied_lsn = self.context.member.written().lsn;
        let unknown = std::net::SocketAddr::from(([0, 0, 0, 0], 0));
        let link = MasterLink { address: address.unwrap_or(unknown), state, applied_lsn, last_io_ms: 0 };
        self.context.status.master_heard_ms.store(platform::now_ms(), Ordering::Relaxed);
        self.context.status.set_master_link(Some(link));
    }

    fn store(&self) -> Arc<Store> {
        self.context.member.store.clone()
    }

    async fn follow(&mut self) -> Result<Stopped, FollowError> {
        if self.context.member.fence() > self.target.epoch {
            // This epoch is over. The cluster is deciding which master comes next.
            self.stopped.wait_for(|stopped| *stopped).await.ok();
            return Ok(Stopped);
        }
        self.drop_useless_copy().await?;
        let address = self.context.book.bus_of(self.target.master).ok_or(PeerError::UnknownAddress)?;
        let identity = self.context.me.identity();
        let connection = tokio::select! {
            _ = self.stopped.wait_for(|stopped| *stopped) => return Ok(Stopped),
            connected = connect(&identity, address, FrameKind::LogStream, Some(self.target.master)) => connected?.0,
        };
        let BusConnection { mut reader, mut writer, .. } = connection;
        writer.send(&self.follow_message().encode()?).await?;
        self.receive_all(&mut reader, &mut writer).await
    }

    /// Discards the data of an interrupted full copy, if the copy cannot be continued under this master.
    async fn drop_useless_copy(&mut self) -> Result<(), FollowError> {
        if self.copy.as_ref().is_some_and(|copy| !copy.is_of(self.target.epoch)) {
            self.copy = None;
        }
        let store = self.store();
        // A store with damaged slot snapshots keeps its log until a master really sends a copy.
        let is_left_over = !store.is_complete() && !store.is_damaged() && self.copy.is_none();
        if is_left_over && store.log().end().lsn > Lsn::ZERO {
            self.start_over().await?;
        }
        Ok(())
    }

    /// Throws all data away, so that the master sends everything.
    async fn start_over(&mut self) -> Result<(), FollowError> {
        self.copy = None;
        let shard = self.target.shard;
        self.replace_data(move |store| {
            store.restart_as_empty_member(store.node_id(), shard, Lsn::ZERO, Vec::new())
        })
        .await??;
        Ok(())
    }

    /// Does work that replaces the data or loads them anew.
    async fn replace_data<R: Send + 'static>(
        &mut self,
        work: impl FnOnce(&Store) -> R + Send + 'static,
    ) -> Result<R, FollowError> {
        let (member, epoch) = (self.context.member.clone(), self.target.epoch);
        let replaced = platform::spawn_blocking(move || member.run_for_master(epoch, work)).await??;
        // Drop the apply task: a mismatch that it reports concerns the old data, and would discard the new.
        self.applying = None;
        Ok(replaced)
    }

    /// Whether this node's data belongs to another shard, and so is of no use for the shard that it now
    /// follows.
    fn has_other_data(&self) -> bool {
        self.context.member.store.shard_id() != self.target.shard
    }

    fn follow_message(&self) -> Message<'static> {
        let store = &self.context.member.store;
        let log = store.log();
        if self.has_other_data() {
            return Message::Follow {
                shard: self.target.shard.0.to_vec(),
                history: Vec::new(),
                first_lsn: 0,
                end_epoch: 0,
                end_lsn: 0,
                fence: self.context.member.fence().max(self.target.epoch).0,
                copy: None,
                data_port: self.context.data_port,
            };
        }
        // If the data is outdated, report an empty log. The data will be quarantined as a whole, so the
        // master must not be judged to be behind it.
        let is_outdated = store.directory().identity().outdated;
        let end = if is_outdated { LogPoint::default() } else { self.context.member.written() };
        // With damaged slot snapshots only a full copy helps, and this `first_lsn` makes the master send one.
        // The master still refuses if it is behind this log's end, so no data are lost.
        let first_lsn = if store.is_damaged() { Lsn(u64::MAX) } else { log.first_lsn() };
        Message::Follow {
            shard: self.target.shard.0.to_vec(),
            history: log.epoch_history().into_iter().map(|(epoch, lsn)| (epoch.0, lsn.0)).collect(),
            first_lsn: first_lsn.0,
            end_epoch: end.epoch.0,
            end_lsn: end.lsn.0,
            fence: self.context.member.fence().max(self.target.epoch).0,
            copy: self.copy.as_ref().and_then(CopyIn::progress),
            data_port: self.context.data_port,
        }
    }

    async fn receive_all(
        &mut self,
        reader: &mut BusReader,
        writer: &mut BusWriter,
    ) -> Result<Stopped, FollowError> {
        let timeout_ms = self.context.node_timeout_ms;
        let heartbeat_ms = timeout_ms / 5 + 1;
        let mut heard_ms = platform::now_ms();
        let mut acknowledged = None;
        // Nothing is acknowledged before the master has decided how to continue: a part of this log may have
        // to be truncated.
        let mut is_agreed = false;
        let mut last_sent_ms = heard_ms;
        let mut received_bytes = reader.received_bytes();
        let sign_of_life = Message::Heartbeat { epoch: self.target.epoch.0, lsn: 0 }.encode()?;
        loop {
            self.apply_waiting();
            let durable = self.context.durable.clone();
            let (member, mut leave_requested) = (self.context.member.clone(), false);
            let mut mismatch = None;
            member.set_awaits_master(true);
            let body = tokio::select! {
                _ = self.stopped.wait_for(|stopped| *stopped) => return Ok(Stopped),
                applied = end_of(&mut self.applying) => {
                    mismatch = applied?.err();
                    None
                }
                body = reader.next() => Some(body?.ok_or(PeerError::Ended)?),
                () = member.leave_requested.notified() => {
                    leave_requested = true;
                    None
                }
                () = member.reconnect_requested.notified() => return Err(FollowError::Degraded),
                () = durable.notified() => None,
                () = platform::sleep_ms(heartbeat_ms) => None,
            };
            member.set_awaits_master(false);
            if let Some(error) = mismatch {
                return Err(self.on_mismatch(error).await);
            }
            if let Some(body) = body {
                self.context.status.stream_received_bytes.fetch_add(body.len() as u64, Ordering::Relaxed);
                if !is_agreed {
                    // Answer at once, because the master measures the round trip, which must not include this
                    // node's preparations. An error is ignored here: a broken connection also fails the next
                    // write, and the received message may say why it broke.
                    writer.send(&sign_of_life).await.ok();
                }
                writer.send_until(self.on_message(&body), &sign_of_life, heartbeat_ms).await??;
                is_agreed = true;
                // The time that this node needed for the message does not count as the master's silence.
                heard_ms = platform::now_ms();
            } else if reader.received_bytes() > received_bytes {
                // Bytes are still arriving, so the master is alive. The next message is long, or the network
                // is slow.
                heard_ms = platform::now_ms();
                // Report some progress, or the master would take a very slow path for a dead one and continue
                // alone. How far the unfinished message reaches is not known, so claim a single byte.
                if is_agreed {
                    self.received_lsn = Some(self.ack()[0] + 1);
                }
            }
            self.context.status.master_heard_ms.store(heard_ms, Ordering::Relaxed);
            received_bytes = reader.received_bytes();
            if leave_requested {
                writer.send(&Message::Leaves { epoch: self.target.epoch.0 }.encode()?).await?;
            }
            let silent_ms = platform::now_ms().saturating_sub(heard_ms);
            if silent_ms > timeout_ms {
                return Err(PeerError::Silent(silent_ms).into());
            }
            let (ack, now_ms) = (self.ack(), platform::now_ms());
            // While a large group of records arrives in several messages, the acknowledged position cannot
            // advance. So report the received position separately, to show the master that there is progress.
            if let Some(lsn) = self.received_lsn.take().filter(|lsn| *lsn > ack[0]) {
                writer.send(&Message::Heartbeat { epoch: self.target.epoch.0, lsn }.encode()?).await?;
            }
            let waits_for_sync = member.store.directory().acks_wait_for_sync();
            // Repeat an unchanged acknowledgement as a heartbeat.
            let is_due = now_ms.saturating_sub(last_sent_ms) >= heartbeat_ms;
            if !is_agreed {
                if is_due {
                    last_sent_ms = now_ms;
                    writer.send(&sign_of_life).await?;
                }
            } else if acknowledged != Some((ack, waits_for_sync)) || is_due {
                acknowledged = Some((ack, waits_for_sync));
                last_sent_ms = now_ms;
                let [written, durable, applied] = ack;
                let message =
                    Message::Ack { epoch: self.target.epoch.0, written, durable, applied, waits_for_sync };
                writer.send(&message.encode()?).await?;
            }
        }
    }

    /// The positions to acknowledge. They are zero while slot snapshots are arriving or while this node holds
    /// another shard's data, because this log then says nothing about the master's data.
    fn ack(&self) -> [u64; 3] {
        if self.has_other_data() || self.copy.as_ref().is_some_and(|copy| copy.progress().is_some()) {
            return [0; 3];
        }
        let store = &self.context.member.store;
        let positions = store.log().positions();
        let written = positions.written_lsn().0;
        [written, positions.durable_lsn().0.min(written), store.applied_lsn().0.min(written)]
    }

    async fn on_message(&mut self, body: &Bytes) -> Result<(), FollowError> {
        let message = Message::decode(body)?;
        if let Some(epoch) = message.epoch() {
            // A message of another epoch than the one that this node follows is not meant for this log.
            self.context.member.check_epoch(Epoch(epoch))?;
            if Epoch(epoch) != self.target.epoch {
                return Err(PeerError::UnexpectedMessage("the message belongs to another epoch").into());
            }
        }
        if self.has_other_data() && !matches!(message, Message::Refused { .. } | Message::CopyBegins { .. }) {
            // Discard the other shard's data only now that the master has accepted this replica. Before that,
            // the peer might have been following this node, and both would end up without data.
            self.start_over().await?;
        }
        if let Message::CutTo { history, .. } | Message::CopyBegins { history, .. } = &message
            && !self.has_other_data()
        {
            let (member, history) = (self.context.member.clone(), history.clone());
            let loss_epoch = self.context.status.view().registry.token_base.epoch;
            platform::spawn_blocking(move || member.look_for_fork(&history, loss_epoch)).await??;
        }
        let needs_snapshots = self.context.member.store.is_damaged();
        match message {
            Message::Heartbeat { .. } | Message::Chunk { .. } | Message::CutTo { .. } if needs_snapshots => {
                Err(PeerError::UnexpectedMessage(
                    "a message of the log stream arrived, but this node needs a full copy",
                )
                .into())
            }
            Message::Heartbeat { lsn: committed_lsn, .. } => {
                self.on_streaming().await?;
                self.trust_if_complete(Lsn(committed_lsn)).await
            }
            Message::Chunk { at, bytes, committed_lsn, .. } => {
                self.on_streaming().await?;
                // `bytes` borrows from `body`, so this copies nothing.
                self.append(Lsn(at), body.slice_ref(&bytes)).await?;
                self.received_lsn = Some(at.saturating_add(bytes.len() as u64));
                self.trust_if_complete(Lsn(committed_lsn)).await
            }
            Message::Sync { .. } => {
                self.store().log().request_sync();
                Ok(())
            }
            Message::CutTo { lsn, .. } => self.truncate_at(Lsn(lsn)).await,
            Message::CopyBegins { start_lsn, history, resume_slot, .. } => {
                self.begin_copy(Lsn(start_lsn), history, resume_slot).await
            }
            Message::Image { bytes, .. } => {
                self.with_copy(move |copy, store| copy.receive_chunk(store, &bytes)).await
            }
            Message::CopyEnds { .. } => {
                self.with_copy(|copy, store| copy.end_snapshots(store)).await?;
                tracing::info!(master = %self.target.master, "all slots are copied; now receiving the log that was written during the copy");
                self.complete_copy().await
            }
            Message::Refused { reason } => Err(PeerError::Refused(reason).into()),
            Message::Follow { .. }
            | Message::Ack { .. }
            | Message::Leaves { .. }
            | Message::AskLog { .. }
            | Message::AskImage { .. } => {
                Err(PeerError::UnexpectedMessage("the master sent a message that only a replica may send")
                    .into())
            }
            Message::LogBytes { .. } | Message::OtherHistory { .. } => {
                Err(PeerError::UnexpectedMessage("a reply arrived without a request").into())
            }
        }
    }

    /// Marks the log as trusted once it reaches `master_end`. It then has every acknowledged write, even if
    /// it lost its tail earlier.
    async fn trust_if_complete(&self, master_end: Lsn) -> Result<(), FollowError> {
        let member = self.context.member.clone();
        if !member.is_trusted() && member.store.is_complete() && member.written().lsn >= master_end {
            tracing::info!("this node's log is complete again: it has caught up with its master");
            platform::spawn_blocking(move || member.set_trusted()).await?;
        }
        Ok(())
    }

    /// Notes that the master agreed to continue at the end of this log.
    async fn on_streaming(&mut self) -> Result<(), FollowError> {
        if self.copy.as_ref().is_some_and(|copy| copy.progress().is_some()) {
            return Err(PeerError::UnexpectedMessage(
                "a message of the log stream arrived before all slot snapshots were received",
            )
            .into());
        }
        if self.copy.is_none() && !self.context.member.store.is_complete() {
            // Nothing had to be copied: the empty log is the beginning of the master's log.
            let store = self.store();
            platform::spawn_blocking(move || store.mark_complete()).await??;
        }
        if self.copy.is_none() {
            (self.last_logged, self.failing_since_ms) = (None, None);
            self.context.member.set_stream(true, 0);
            self.set_link_state(LinkState::Streaming);
        }
        Ok(())
    }

    async fn append(&mut self, at: Lsn, bytes: Bytes) -> Result<(), FollowError> {
        debug_assert!(!self.has_other_data(), "a log has the records of one shard");
        debug_assert!(!self.store().slots().are_open_to_commands(), "no command changes a replica's data");
        self.wait_for_backlog().await?;
        if self.context.member.store.must_writes_wait() {
            self.pause(CHECKPOINT_PAUSE_MS).await?;
        }
        loop {
            let (member, epoch) = (self.context.member.clone(), self.target.epoch);
            let is_one_record = record_length(&bytes) == Some(bytes.len());
            let small_bytes = if is_one_record { SMALL_RECORD_BYTES } else { SMALL_BYTES };
            let outcome = if bytes.len() <= small_bytes && !member.store.may_take_long() {
                member.run_for_master(epoch, |store| store.append_received(at, &bytes))?
            } else {
                let copy = bytes.clone();
                let work = move || member.run_for_master(epoch, |store| store.append_received(at, &copy));
                platform::spawn_blocking(work).await??
            };
            match outcome {
                Ok(_) => return self.complete_copy().await,
                Err(ReceiveError::Append(AppendError::NoSpace)) => self.wait_for_space().await?,
                Err(ReceiveError::Append(error)) => return Err(FollowError::Append(error)),
                Err(newer @ ReceiveError::Newer(..)) => return Err(FollowError::Newer(newer.to_string())),
                Err(ReceiveError::Replay(error)) => return Err(self.on_mismatch(error).await),
            }
        }
    }

    async fn pause(&mut self, pause_ms: u64) -> Result<(), FollowError> {
        tokio::select! {
            _ = self.stopped.wait_for(|stopped| *stopped) => Err(FollowError::Interrupted),
            () = platform::sleep_ms(pause_ms) => Ok(()),
        }
    }

    async fn wait_for_space(&mut self) -> Result<(), FollowError> {
        self.pause(NO_SPACE_PAUSE_MS).await?;
        let store = self.store();
        let work = move || store.log().write_up_to(store.log().end().lsn);
        match platform::spawn_blocking(work).await? {
            Ok(()) | Err(AppendError::NoSpace) => Ok(()),
            Err(error) => Err(FollowError::Append(error)),
        }
    }

    async fn truncate_at(&mut self, lsn: Lsn) -> Result<(), FollowError> {
        let end = self.context.member.written();
        match self.replace_data(move |store| store.truncate_at(lsn)).await? {
            Ok(kept) => {
                tracing::warn!(
                    cut_lsn = lsn.0,
                    end_lsn = end.lsn.0,
                    end_epoch = %end.epoch,
                    kept = %kept.display(),
                    "this node's log differs from the shard's log: its tail was quarantined. To recover the keys in that tail, run holdfast restore --quarantine"
                );
                Ok(())
            }
            Err(RebuildError::Snapshotted { .. }) => {
                self.copy = None;
                self.replace_data(Store::quarantine_discarded_data).await??;
                Err(FollowError::CannotTruncate(lsn))
            }
            Err(RebuildError::PastEnd(_)) => Err(PeerError::UnexpectedMessage(
                "the master asked to truncate this replica's log at a position beyond the log's end",
            )
            .into()),
            Err(RebuildError::Append(error)) => Err(FollowError::Append(error)),
            Err(error) => {
                tracing::warn!(%error, "the data could not be rebuilt after the log was truncated; they are copied from the master");
                self.start_over().await?;
                Err(FollowError::DataMismatch(error.to_string()))
            }
        }
    }
}

#[cfg(test)]
mod tests;
