//! Runs at the master: sends the log and full copies to one replica. The sender reads the log's files, whose
//! most recently written bytes are still in the kernel's page cache. So for a slow or absent replica, the
//! master needs only the memory for one chunk and for the socket's buffer.
//!
//! Sending and receiving are [`platform::shared`] tasks: a worker that has written a few records sends them
//! itself, and also reads the acknowledgement that its replies wait for. This saves two of the six thread
//! switches of a write. Everything else runs on the streams' thread, which also takes over when a worker is
//! busy.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::mem::{Discriminant, discriminant};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use holdfast_ids::{Epoch, LogPoint, Lsn, NodeId, SLOT_COUNT, ShardId, SlotId};
use holdfast_net::links::address_book::{AddressBook, NodeAddresses};
use holdfast_net::links::connect::{BusConnection, BusReader, BusWriter, share};
use holdfast_net::links::peer_error::{PeerError, next_body};
use holdfast_net::platform::{self, SharedReadHalf, SharedWriteHalf};
use holdfast_net::wire::body::BodyError;
use holdfast_net::wire::hello::Connection;
use holdfast_net::wire::log_stream::{CopyProgress, Message};
use holdfast_storage::checkpoint::slot_snapshot_format::{ChunkHeader, Compression, SlotSnapshotBuilder};
use holdfast_storage::log::{Cursor, Log, ReadError};
use holdfast_storage::platform::locks::Mutex;
use tokio::sync::{Mutex as AsyncMutex, Notify, mpsc, watch};

use super::member::ShardMember;
use super::rejoin::{Rejoin, rejoin};
use super::replicas::{ReplicaProgress, Replicas};
use crate::log_span::LogSpan;
use crate::repair::answer::answer;
use crate::repair::source::LogByteSource;

/// Approximate size limit of the log bytes in one message.
const CHUNK_BYTES: usize = 256 << 10;
/// At most this many chunks of a slot's snapshot, of about a megabyte each, may be waiting to be sent to the
/// replica.
const PIECES_AHEAD_MAX: usize = 2;
/// If a replica is further behind than this, the log may have to be read from the disk. That is done on
/// another thread.
const NEAR_BYTES: u64 = 1 << 20;
/// A worker sends at most this much of the log itself. Sending more would take longer than waking another
/// thread, and such an amount shows that the worker is busy enough.
const WORKER_BYTES_MAX: u64 = 16 << 10;

type Reader = BusReader<SharedReadHalf>;
type Writer = BusWriter<SharedWriteHalf>;

/// The shard whose master this node is, and at which epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Mastership {
    /// The shard.
    pub shard: ShardId,
    /// Its epoch.
    pub epoch: Epoch,
}

/// Why the log stream to a replica ended.
#[derive(Debug, thiserror::Error)]
enum SendError {
    #[error(transparent)]
    Peer(PeerError),
    #[error("the peer is no longer a replica of this shard, or has opened a newer connection")]
    NotServed,
    #[error("the peer only asked for repair data, and its request was answered")]
    Answered,
    #[error("this node is not the master")]
    NotMaster,
    #[error("{0}")]
    Read(#[from] ReadError),
    #[error(
        "{fault}; no other member supplied the bytes ({why}): a replica that needs them gets a full copy"
    )]
    Damaged { fault: ReadError, why: String },
    #[error("this master cannot read its log, and is stepping down")]
    SteppingDown,
    #[error("the log was truncated")]
    Truncated,
    #[error("a slot snapshot could not be made: {0}")]
    SlotSnapshot(String),
    #[error("{0}")]
    Refused(String),
}

holdfast_net::from_peer_errors!(SendError);

/// Tells errors with different causes apart.
type Cause = (Discriminant<SendError>, Option<Discriminant<PeerError>>);

impl SendError {
    fn cause(&self) -> Cause {
        let peer = if let Self::Peer(error) = self { Some(discriminant(error)) } else { None };
        (discriminant(self), peer)
    }
}

/// Serves replicas, and other members that ask for log bytes.
pub struct Sender {
    member: Arc<ShardMember>,
    replicas: Arc<Replicas>,
    mastership: watch::Receiver<Option<Mastership>>,
    book: AddressBook,
    written: Arc<Notify>,
    node_timeout_ms: u64,
    /// The last reason logged for refusing each node. The same reason is not logged again with each attempt.
    logged_refusals: Mutex<BTreeMap<NodeId, Cause>>,
    /// The source of log bytes that are damaged on this node.
    byte_source: Arc<LogByteSource>,
    /// Damage in the log that could not be repaired. A replica that needs the log from below this LSN gets a
    /// full copy.
    unreadable: Mutex<Option<Lsn>>,
}

impl Sender {
    /// Serves replicas while `mastership` says that this node is a master.
    pub fn new(
        member: Arc<ShardMember>,
        replicas: Arc<Replicas>,
        book: AddressBook,
        mastership: watch::Receiver<Option<Mastership>>,
        byte_source: Arc<LogByteSource>,
        node_timeout_ms: u64,
    ) -> Arc<Self> {
        let written = Arc::new(Notify::new());
        let wake = written.clone();
        member.store.log().positions().subscribe_written(move || wake.notify_waiters());
        let logged_refusals = Mutex::default();
        let unreadable = Mutex::default();
        Arc::new(Self {
            member,
            replicas,
            book,
            mastership,
            written,
            node_timeout_ms,
            logged_refusals,
            byte_source,
            unreadable,
        })
    }

    /// Serves the node at the other end until the connection ends.
    pub async fn serve(self: Arc<Self>, connection: BusConnection, from: SocketAddr) {
        let peer = connection.peer;
        let connection = match share(connection) {
            Ok(connection) => connection,
            Err(error) => {
                return tracing::warn!(replica = %peer, %error, "a replica's connection is lost; the replica will reconnect");
            }
        };
        let Connection { reader, writer, .. } = connection;
        let writer = Arc::new(AsyncMutex::new(writer));
        let error = match self.serve_until_error(peer, from, reader, &writer).await {
            Ok(never) => match never {},
            Err(error) => error,
        };
        match &error {
            SendError::Answered => return,
            SendError::Peer(PeerError::Ended | PeerError::Frame(_)) => {
                tracing::info!(replica = %peer, %error, "a replica left")
            }
            // This error is normal during every change of roles. If it persists, the replica logs a warning.
            SendError::NotMaster => {
                tracing::debug!(replica = %peer, %error, "stopped sending the log to a replica")
            }
            _ if self.is_new_refusal(peer, &error) => {
                tracing::warn!(replica = %peer, %error, "stopped sending the log to a replica")
            }
            _ => tracing::debug!(replica = %peer, %error, "stopped sending the log to a replica"),
        }
        if let Ok(bytes) = (Message::Refused { reason: error.to_string() }).encode() {
            // If this fails, the other node has disconnected already.
            platform::within_ms(1000, writer.lock().await.send(&bytes)).await.map(Result::ok);
        }
    }

    fn is_new_refusal(&self, peer: NodeId, error: &SendError) -> bool {
        let cause = error.cause();
        self.logged_refusals.lock().insert(peer, cause) != Some(cause)
    }

    async fn serve_until_error(
        self: &Arc<Self>,
        peer: NodeId,
        address: SocketAddr,
        mut reader: Reader,
        writer: &Arc<AsyncMutex<Writer>>,
    ) -> Result<std::convert::Infallible, SendError> {
        let mut writer = writer.clone().lock_owned().await;
        let body = next_body(&mut reader, self.node_timeout_ms).await?;
        let first_message = Message::decode(&body)?;
        if let Message::AskLog { .. } | Message::AskImage { .. } = first_message {
            return self.serve_log_bytes(peer, body.clone(), &mut reader, &mut writer).await;
        }
        let Message::Follow { shard, history, first_lsn, end_epoch, end_lsn, fence, copy, data_port } =
            first_message
        else {
            return Err(PeerError::UnexpectedMessage("the first message is not a Follow request").into());
        };
        let mastership = (*self.mastership.borrow())
            .filter(|mastership| mastership.shard.0 == *shard)
            // A node with an outdated directory may not have stepped down as master yet.
            .filter(|_| !self.member.store.directory().identity().outdated)
            .ok_or(SendError::NotMaster)?;
        if mastership.epoch < Epoch(fence) {
            let mine = mastership.epoch;
            let theirs = fence;
            return Err(SendError::Refused(format!(
                "this node is the master of epoch {mine}, but the replica knows epoch {theirs}"
            )));
        }
        let data = SocketAddr::new(address.ip(), data_port);
        self.book.saw(peer, NodeAddresses { bus: address, data });
        let theirs = LogSpan {
            history: history.into_iter().map(|(epoch, lsn)| (Epoch(epoch), Lsn(lsn))).collect(),
            first_lsn: Lsn(first_lsn),
            end: LogPoint { epoch: Epoch(end_epoch), lsn: Lsn(end_lsn) },
        };
        let stream =
            Stream { sender: self.clone(), peer, mastership, history_version: self.history_version() };
        let (connection, from) = stream.negotiate(&theirs, copy, &mut writer).await?;
        self.logged_refusals.lock().remove(&peer);
        let _streaming = StreamingGuard::begin(self.member.store.log());
        let _offered = self.replicas.sockets.offer(reader.stream().socket());
        let sending = stream.clone();
        let receiving = stream.clone();
        let result = tokio::select! {
            result = platform::shared(async move { sending.send_data(from, &mut writer).await }) => result,
            result = platform::shared(async move { receiving.receive(connection, &mut reader).await }) => result,
            result = stream.watch_connection(connection) => result,
        };
        self.replicas.on_disconnect(peer, connection);
        result
    }

    fn history_version(&self) -> u64 {
        self.member.store.log().positions().history_version()
    }

    /// Sends another member the bytes that are damaged in its log or slot snapshots, as far as this node has
    /// them.
    async fn serve_log_bytes(
        &self,
        peer: NodeId,
        mut question: Bytes,
        reader: &mut Reader,
        writer: &mut Writer,
    ) -> Result<std::convert::Infallible, SendError> {
        loop {
            let store = self.member.store.clone();
            // Answer as master only while holding a lease from the voters. Without one, another node may have
            // been master of the shard in the meantime. That may even be the asking node, whose metadata can
            // be older than its log.
            let mastership = (*self.mastership.borrow())
                .filter(|own| own.shard == store.shard_id() && self.replicas.has_lease());
            let master_epoch = mastership.map(|own| own.epoch);
            let work = move || Ok::<_, BodyError>(answer(&store, master_epoch, Message::decode(&question)?));
            let answered = platform::spawn_blocking(work).await;
            match answered.map_err(|error| SendError::SlotSnapshot(error.to_string()))?? {
                Ok(messages) => {
                    for message in messages {
                        writer.send(&message.encode()?).await?;
                    }
                }
                Err(error) => {
                    tracing::info!(member = %peer, %error, "another member asked for an intact copy of a \
                        damaged part of its log or slot snapshots, and this node cannot supply it");
                    writer.send(&Message::Refused { reason: error.to_string() }.encode()?).await?;
                    return Err(SendError::Answered);
                }
            }
            question = match next_body(reader, self.node_timeout_ms).await {
                Ok(body) => body,
                Err(PeerError::Ended) => return Err(SendError::Answered),
                Err(error) => return Err(error.into()),
            };
        }
    }

    /// Repairs the unreadable log at `at`. If that fails, replicas that need this part get a full copy. But a
    /// full copy would discard the data of a replica in the in-sync set, and leave the only copy on this
    /// faulty disk. So if `peer` is such a replica, this node steps down instead.
    async fn repair(&self, peer: NodeId, at: Lsn, fault: ReadError) -> Result<(), SendError> {
        tracing::warn!(%fault, lsn = at.0, "the log cannot be read for a replica; this master will verify \
            and repair the affected log segment before it continues");
        let store = self.member.store.clone();
        let byte_source = self.byte_source.clone();
        let repaired =
            platform::spawn_blocking(move || store.repair_at(at, &mut byte_source.blocking())).await;
        match repaired.map_err(|error| error.to_string()).flatten() {
            Ok(()) => Ok(()),
            Err(why) => {
                *self.unreadable.lock() = Some(at);
                let is_uncommitted = self.member.store.log().positions().committed_lsn() <= at;
                if is_uncommitted && self.replicas.in_sync_flag(peer).load(Ordering::SeqCst) {
                    tracing::warn!(%fault, why, "stepping down as master: records that a replica needs cannot be read. Check this machine's disk");
                    self.member.note_unreadable_log(platform::now_ms());
                    return Err(SendError::SteppingDown);
                }
                Err(SendError::Damaged { fault, why })
            }
        }
    }

    /// Whether the log has damage at or above `from` that could not be repaired and is still there.
    fn is_unreadable(&self, from: Lsn) -> bool {
        let mut unreadable = self.unreadable.lock();
        let Some(at) = unreadable.filter(|at| from <= *at) else { return false };
        match self.member.store.log().read_chunk(at, CHUNK_BYTES, &mut Vec::new()) {
            Err(ReadError::File { .. }) => true,
            Ok(_) | Err(ReadError::TooOld { .. } | ReadError::Beyond { .. }) => {
                *unreadable = None;
                false
            }
        }
    }
}

/// The stream to one replica in one epoch.
#[derive(Clone)]
struct Stream {
    sender: Arc<Sender>,
    peer: NodeId,
    mastership: Mastership,
    history_version: u64,
}

/// While this guard exists, appended records are written to the log's file without delay.
struct StreamingGuard<'a>(&'a Log);

impl<'a> StreamingGuard<'a> {
    fn begin(log: &'a Log) -> Self {
        log.positions().begin_streaming();
        Self(log)
    }
}

impl Drop for StreamingGuard<'_> {
    fn drop(&mut self) {
        self.0.positions().end_streaming();
    }
}

/// What the replica gets next: either the log from a given LSN on, or slot snapshots.
#[derive(Clone, Copy)]
enum StartPoint {
    Log(Lsn),
    SlotSnapshots { first_slot: u16, start_lsn: Lsn },
}

impl Stream {
    fn log(&self) -> &Log {
        self.sender.member.store.log()
    }

    /// Checks that this node is still master in the stream's epoch, with the same log. Every message is sent
    /// under that epoch.
    fn check_still_master(&self) -> Result<(), SendError> {
        if *self.sender.mastership.borrow() != Some(self.mastership) {
            Err(SendError::NotMaster)
        } else if self.sender.history_version() != self.history_version {
            Err(SendError::Truncated)
        } else {
            Ok(())
        }
    }

    async fn send(&self, writer: &mut Writer, message: &Message<'_>) -> Result<(), SendError> {
        self.check_still_master()?;
        let encode = |out: &mut bytes::BytesMut| {
            let before = out.len();
            let rest = message.encode_into(out)?;
            self.sender.replicas.count_sent(out.len() - before + rest.len());
            Ok(rest)
        };
        writer.send_with(encode).await
    }

    /// Decides how the replica continues, and tells it. Returns the connection's number and what to send.
    async fn negotiate(
        &self,
        theirs: &LogSpan,
        copy: Option<CopyProgress>,
        writer: &mut Writer,
    ) -> Result<(u64, StartPoint), SendError> {
        let peer = self.peer;
        let epoch = self.mastership.epoch;
        if self.sender.member.is_log_unreadable(platform::now_ms()) {
            return Err(SendError::SteppingDown);
        }
        let mine = LogSpan::of(self.log());
        if let Some(copy) = copy
            && copy.epoch == epoch.0
            && Lsn(copy.start_lsn) >= mine.first_lsn
            && copy.next_slot <= SLOT_COUNT
        {
            tracing::info!(replica = %peer, next_slot = copy.next_slot, "resuming a full copy");
            return self.begin_copy(copy.next_slot, Lsn(copy.start_lsn), writer).await;
        }
        let decision = match rejoin(&mine, theirs) {
            _ if copy.is_some() => Rejoin::FullCopy,
            Rejoin::Continue(from) | Rejoin::TruncateTo(from) if self.sender.is_unreadable(from) => {
                Rejoin::FullCopy
            }
            decision => decision,
        };
        match decision {
            Rejoin::Continue(from) => {
                tracing::info!(replica = %peer, from_lsn = from.0, end_lsn = mine.end.lsn.0, "a replica follows: partial catch-up");
                let connection = self.sender.replicas.begin_streaming(peer, from);
                self.heartbeat(writer).await?;
                Ok((connection, StartPoint::Log(from)))
            }
            Rejoin::TruncateTo(from) => {
                tracing::info!(replica = %peer, from_lsn = from.0, their_end = theirs.end.lsn.0, "a replica \
                    follows after it has truncated its log to the last position that it shares with this \
                    master's log");
                let connection = self.sender.replicas.begin_truncating(peer, from);
                let history = mine.history.iter().map(|(epoch, lsn)| (epoch.0, lsn.0)).collect();
                self.send(writer, &Message::CutTo { epoch: epoch.0, lsn: from.0, history }).await?;
                Ok((connection, StartPoint::Log(from)))
            }
            Rejoin::FullCopy => {
                tracing::info!(
                    replica = %peer, their_first = theirs.first_lsn.0, their_end = theirs.end.lsn.0, my_first = mine.first_lsn.0,
                    "a replica needs a full copy"
                );
                self.sender.replicas.count_full_copy(theirs.end.lsn);
                self.begin_copy(0, mine.end.lsn, writer).await
            }
            Rejoin::MasterBehind => Err(SendError::Refused(format!(
                "the replica's log (epoch {}, LSN {}) is ahead of its master's (epoch {}, LSN {})",
                theirs.end.epoch, theirs.end.lsn, mine.end.epoch, mine.end.lsn
            ))),
        }
    }

    async fn begin_copy(
        &self,
        first_slot: u16,
        start_lsn: Lsn,
        writer: &mut Writer,
    ) -> Result<(u64, StartPoint), SendError> {
        // Register the copy before reading the history, so that the log keeps what the copy needs.
        let connection = self.sender.replicas.begin_copying(self.peer, start_lsn);
        let history = self.log().epoch_history().into_iter().filter(|&(_, lsn)| lsn < start_lsn);
        let begins = Message::CopyBegins {
            epoch: self.mastership.epoch.0,
            start_lsn: start_lsn.0,
            history: history.map(|(epoch, lsn)| (epoch.0, lsn.0)).collect(),
            resume_slot: first_slot,
        };
        self.send(writer, &begins).await?;
        Ok((connection, StartPoint::SlotSnapshots { first_slot, start_lsn }))
    }

    async fn heartbeat(&self, writer: &mut Writer) -> Result<(), SendError> {
        let committed_lsn = self.sender.replicas.acknowledged_lsn().0;
        self.send(writer, &Message::Heartbeat { epoch: self.mastership.epoch.0, lsn: committed_lsn }).await
    }

    async fn send_data(
        &self,
        from: StartPoint,
        writer: &mut Writer,
    ) -> Result<std::convert::Infallible, SendError> {
        let at = match from {
            StartPoint::Log(at) => at,
            StartPoint::SlotSnapshots { first_slot, start_lsn } => {
                self.send_snapshots(first_slot, writer).await?;
                // Tells the replica at once that it has everything, even if the log is idle.
                self.heartbeat(writer).await?;
                start_lsn
            }
        };
        let heartbeat_ms = self.sender.node_timeout_ms / 5;
        let mut repaired = None;
        let mut cursor = Cursor::new(at);
        let mut sync_requests = self.sender.replicas.sync_requests();
        let mut sync_at = None;
        let mut is_first_chunk = true;
        loop {
            if sync_at.is_none() && sync_requests.has_changed().unwrap_or(false) {
                sync_requests.mark_unchanged();
                sync_at = Some(self.log().end().lsn);
            }
            if sync_at.take_if(|lsn| *lsn <= cursor.lsn()).is_some() {
                self.send(writer, &Message::Sync { epoch: self.mastership.epoch.0 }).await?;
                continue;
            }
            // Register for the notification before reading the position, so that no write in between is
            // missed.
            let more = self.sender.written.notified();
            tokio::pin!(more);
            more.as_mut().enable();
            let at = cursor.lsn();
            let written = self.log().positions().written_lsn();
            if at < written {
                // A worker sends only one chunk, because the other workers' writes could keep it in this loop
                // forever.
                if !std::mem::take(&mut is_first_chunk) || written.since(at) > WORKER_BYTES_MAX {
                    platform::on_own_thread().await;
                }
                let was_in_group = cursor.is_in_group();
                match self.read(&mut cursor, written).await {
                    // The log is repaired only once at this position. If it still cannot be read after that,
                    // there is another problem.
                    Err(SendError::Read(fault @ ReadError::File { .. })) if repaired != Some(at) => {
                        self.sender.repair(self.peer, at, fault).await?;
                        repaired = Some(at);
                        continue;
                    }
                    read => read?,
                }
                debug_assert!(cursor.lsn() <= written, "a replica gets only what its master has written");
                if was_in_group || cursor.is_in_group() {
                    self.sender.replicas.on_send_piece(self.peer, at..cursor.lsn());
                }
                let committed_lsn = self.sender.replicas.on_send(self.peer, cursor.lsn()).0;
                let epoch = self.mastership.epoch.0;
                let bytes = Cow::Borrowed(cursor.records().bytes);
                self.send(writer, &Message::Chunk { epoch, at: at.0, committed_lsn, bytes }).await?;
                // The replica may have a different `appendfsync`, in which case each write would wait for the
                // replica's next periodic sync.
                if self.sender.replicas.commit_waits_for_disks() {
                    sync_at.get_or_insert(cursor.lsn());
                }
                continue;
            }
            is_first_chunk = true;
            tokio::select! {
                biased;
                () = more => {}
                Ok(()) = sync_requests.changed(), if sync_at.is_none() => sync_requests.mark_changed(),
                () = platform::sleep_ms(heartbeat_ms) => self.heartbeat(writer).await?,
            }
        }
    }

    async fn read(&self, cursor: &mut Cursor, written: Lsn) -> Result<(), SendError> {
        if written.since(cursor.lsn()) <= NEAR_BYTES {
            return Ok(cursor.read(self.log(), written, CHUNK_BYTES).map(drop)?);
        }
        let log = self.sender.member.store.log().clone();
        let mut moved = std::mem::take(cursor);
        // The read outlives this connection if it hangs, so the thread that reads must report its end.
        let running = self.sender.member.begin_log_read(platform::now_ms());
        let work = move || {
            let read = moved.read(&log, written, CHUNK_BYTES).map(drop);
            drop(running);
            (read, moved)
        };
        let read;
        (read, *cursor) = platform::spawn_blocking(work)
            .await
            .map_err(|error| SendError::SlotSnapshot(error.to_string()))?;
        Ok(read?)
    }

    /// Sends a snapshot of each slot. The snapshots are taken at different times; replaying the log from
    /// before the first snapshot then makes all slots consistent.
    async fn send_snapshots(&self, first_slot: u16, writer: &mut Writer) -> Result<(), SendError> {
        let epoch = self.mastership.epoch.0;
        let mut builder = SlotSnapshotBuilder::new(Compression::Lz4);
        let store = self.sender.member.store.clone();
        let slots = SlotId::all().skip(usize::from(first_slot));
        let found = platform::spawn_blocking(move || store.slots().with_records(slots)).await;
        for slot in found.map_err(|error| SendError::SlotSnapshot(error.to_string()))? {
            let store = self.sender.member.store.clone();
            let (pieces, mut made) = mpsc::channel(PIECES_AHEAD_MAX);
            let work = move || {
                let send = &mut |piece| matches!(platform::block_on(pieces.send(piece)), Ok(Ok(())));
                let sent = store.send_snapshot(slot, &mut builder, send);
                (builder, sent)
            };
            let work = platform::spawn_blocking(work);
            while let Some(piece) = made.recv().await {
                self.send_chunks(&piece, writer).await?;
            }
            let (back, sent) = work.await.map_err(|error| SendError::SlotSnapshot(error.to_string()))?;
            sent.map_err(|error| SendError::SlotSnapshot(error.to_string()))?;
            builder = back;
        }
        self.send(writer, &Message::CopyEnds { epoch }).await
    }

    async fn send_chunks(&self, piece: &[u8], writer: &mut Writer) -> Result<(), SendError> {
        let epoch = self.mastership.epoch.0;
        let mut rest = piece;
        while !rest.is_empty() {
            let header =
                ChunkHeader::decode(rest).map_err(|error| SendError::SlotSnapshot(error.to_string()))?;
            let (chunk, after) = rest.split_at(header.chunk_length() as usize);
            self.send(writer, &Message::Image { epoch, bytes: chunk.to_vec() }).await?;
            rest = after;
        }
        Ok(())
    }

    /// Handles the replica's messages.
    async fn receive(
        &self,
        connection: u64,
        reader: &mut Reader,
    ) -> Result<std::convert::Infallible, SendError> {
        let replicas = &self.sender.replicas;
        loop {
            let body = reader.next().await?.ok_or(PeerError::Ended)?;
            match Message::decode(&body)? {
                Message::Ack { epoch, written, durable, applied, waits_for_sync }
                    if epoch == self.mastership.epoch.0 =>
                {
                    let progress = ReplicaProgress {
                        written: Lsn(written),
                        durable: Lsn(durable),
                        applied: Lsn(applied),
                        waits_for_sync,
                    };
                    replicas.on_ack(self.peer, connection, progress);
                }
                // An acknowledgement of another epoch says nothing about this one; it only shows that the
                // replica is alive.
                Message::Ack { .. } => replicas.on_heartbeat(self.peer, connection, Lsn::ZERO),
                Message::Heartbeat { lsn, .. } => replicas.on_heartbeat(self.peer, connection, Lsn(lsn)),
                Message::Leaves { .. } => {
                    replicas.on_leave(self.peer, connection);
                    self.request_removal();
                }
                Message::Refused { reason } => return Err(SendError::Refused(reason)),
                _ => {
                    let what = "only acknowledgements are expected from a replica";
                    return Err(PeerError::UnexpectedMessage(what).into());
                }
            }
        }
    }

    /// Wakes the core to drop the replica from the in-sync set. Also syncs the log, which must be durable
    /// before this master may be alone in the set.
    fn request_removal(&self) {
        let member = self.sender.member.clone();
        member.changed.notify_one();
        platform::spawn(async move {
            let store = member.store.clone();
            let synced = platform::spawn_blocking(move || store.log().sync()).await;
            if let Ok(Err(error)) = synced {
                tracing::warn!(%error, "the log cannot be synced, so a replica that wants to leave stays in the in-sync set");
            }
            member.changed.notify_one();
        });
    }

    /// Returns when this node stops being master, or when the replica was silent for too long.
    async fn watch_connection(&self, connection: u64) -> Result<std::convert::Infallible, SendError> {
        let mut mastership = self.sender.mastership.clone();
        let timeout_ms = self.sender.node_timeout_ms;
        loop {
            self.check_still_master()?;
            let silent_ms = self.sender.replicas.silent_ms(self.peer, connection);
            let silent_ms = silent_ms.ok_or(SendError::NotServed)?;
            if silent_ms > timeout_ms {
                return Err(PeerError::Silent(silent_ms).into());
            }
            let changed = platform::within_ms(timeout_ms / 5 + 1, mastership.changed()).await;
            if matches!(changed, Some(Err(_))) {
                return Err(SendError::NotMaster);
            }
        }
    }
}
