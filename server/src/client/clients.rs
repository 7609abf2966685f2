//! The connected clients of all workers, as CLIENT LIST, CLIENT KILL and INFO see them.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};

use holdfast_ids::{Epoch, NodeId};
use holdfast_protocol::command_table::RowNumber;
use holdfast_storage::platform::locks::Mutex;
use holdfast_storage::slots::session_notes::SessionId;

use super::mailbox::Mailbox;
use super::receipts::Receipts;
use super::session_epoch::SessionEpoch;
use super::traffic::ClientTraffic;
use crate::platform::{self, SocketObserver};
use crate::stats::counters::Counter;

/// The address that stands for both ends of a Unix socket. It counts as local, and no TCP client has port 0.
pub const UNIX_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// The words of a request.
type SharedRequest = Arc<[Box<[u8]>]>;

/// The interface through which CLIENT UNBLOCK ends a blocked client's wait.
pub trait Unblock: Send + Sync + std::fmt::Debug {
    /// Ends the wait as if it had timed out. Returns `false` if the client no longer waits, or is being
    /// served.
    fn time_out(&self) -> bool;

    /// Ends the wait with this reply. Returns `false` if the client no longer waits, or is being served.
    fn end_with(&self, bytes: Vec<u8>) -> bool;

    /// Ends the wait without a reply, unless the client is being served. A withdrawn request has not run.
    fn withdraw(&self);

    /// Whether the client is still waiting, so that nothing has been popped for it.
    fn is_waiting(&self) -> bool;
}

/// A string about a client, such as its name, that other threads can read. Its methods never return a lock
/// guard, so two threads that read several labels in different orders cannot deadlock.
#[derive(Debug)]
pub struct Label<T: ?Sized>(Mutex<Arc<T>>);

impl<T: ?Sized> Label<T> {
    fn new(text: Arc<T>) -> Self {
        Self(Mutex::new(text))
    }

    /// The current text.
    pub fn get(&self) -> Arc<T> {
        self.0.lock().clone()
    }

    /// Replaces the text.
    pub fn set(&self, text: impl Into<Arc<T>>) {
        *self.0.lock() = text.into();
    }
}

/// The part of a client's state that other tasks may see. Most of it is written by the client's own task.
#[derive(Debug)]
pub struct ClientInfo {
    /// The client's id, which is never reused. A client of `service-port` keeps its id on every member.
    pub id: u64,
    /// The client's address.
    pub address: SocketAddr,
    /// The address that the client connected to.
    pub local_address: SocketAddr,
    /// When the client connected (wall clock, ms).
    pub connected_at_ms: u64,
    /// When the client last sent a command or a part of one, or received a part of a long reply (wall clock,
    /// ms).
    pub last_command_at_ms: AtomicU64,
    /// The name from CLIENT SETNAME. It is empty if no name was set.
    pub name: Label<[u8]>,
    /// Whether the client has finished its TLS handshake, and has logged in or needs no login.
    pub is_logged_in: AtomicBool,
    /// The name of the client's user.
    pub user: Label<str>,
    /// The library that the client uses.
    pub library: ClientLibrary,
    /// The row number of the last command, plus 1. 0 means that no command has run.
    last_command: AtomicUsize,
    /// What the client has chosen for its connection.
    pub options: ClientOptions,
    /// What the client has sent and received.
    pub traffic: ClientTraffic,
    /// The size of the client's transaction.
    pub transaction: TransactionSize,
    /// The memory that the client uses.
    pub memory: ClientMemory,
    /// Whether the client is above `client-output-buffer-limit`.
    pub output_limit: OutputLimitState,
    /// What the client's current command waits for.
    pub wait: ClientWait,
    /// How many channels and patterns the client is subscribed to, by
    /// [`SubscriptionKind`](crate::client::pubsub::SubscriptionKind).
    pub subscription_counts: [AtomicUsize; 3],
    /// Whether the client runs MONITOR.
    pub is_monitor: AtomicBool,
    /// Messages from other clients that have not been written to this client's output yet.
    pub mail: Mailbox,
    /// The client's CLIENT TRACKING flags.
    pub tracking: TrackingFlags,
    /// The connection is to be closed.
    pub killed: AtomicBool,
    /// The slot of one of the client's shard channels may have left this node's shard.
    pub must_check_shard_channels: AtomicBool,
    /// The client has connected to the `service-port` of this member or of another member.
    pub via_service_port: bool,
    /// The state that only a client of `service-port` needs.
    pub service: ServiceFlags,
    /// The tickets for the popped elements whose receipt this client has not confirmed yet.
    pub receipts: Receipts,
    /// The client's socket. It is set once a worker has taken the connection.
    pub socket: OnceLock<SocketObserver>,
    /// Wakes the connection's task when `killed` was set, or when the task has something to do with its
    /// output.
    pub wake: WakeSignal,
}

/// The library that a client has named with CLIENT SETINFO.
#[derive(Debug)]
pub struct ClientLibrary {
    /// The name of the client's library (CLIENT SETINFO LIB-NAME).
    pub name: Label<[u8]>,
    /// The version of the client's library (CLIENT SETINFO LIB-VER).
    pub version: Label<[u8]>,
}

/// What a client has chosen for its connection.
#[derive(Debug, Default)]
pub struct ClientOptions {
    /// The selected database (SELECT).
    pub database: AtomicU8,
    /// Whether the client uses RESP3.
    pub resp3: AtomicBool,
    /// The client is not disconnected when the clients take too much memory (CLIENT NO-EVICT).
    pub no_evict: AtomicBool,
    /// The client's reads do not update the access times of keys (CLIENT NO-TOUCH).
    pub no_touch: AtomicBool,
    /// The client accepts reads from a replica (READONLY).
    pub readonly: AtomicBool,
    /// The client has sent CLIENT CAPA redirect. CLIENT LIST shows this capability, but no node answers with
    /// REDIRECT.
    pub follows_redirects: AtomicBool,
}

/// The size of a client's transaction.
#[derive(Debug, Default)]
pub struct TransactionSize {
    /// The number of commands queued since MULTI, plus 1. 0 means that no MULTI is open.
    pub queued: AtomicUsize,
    /// How many keys the client watches (WATCH).
    pub watched: AtomicUsize,
}

/// The memory that a client uses, apart from its mailbox.
#[derive(Debug, Default)]
pub struct ClientMemory {
    /// Bytes read and not yet parsed.
    pub query_buffer_bytes: AtomicUsize,
    /// Reply bytes not yet sent.
    pub output_buffer_bytes: AtomicUsize,
    /// Memory of the queued commands, in bytes.
    pub queued_bytes: AtomicUsize,
    /// Memory of the client's published messages that were not sent to the other nodes yet, in bytes.
    pub unforwarded_bytes: AtomicUsize,
    /// Memory of the names of the client's subscribed channels and patterns, in bytes.
    pub subscriptions_bytes: AtomicUsize,
    /// Memory of the prefixes that the client tracks, in bytes.
    pub prefixes_bytes: AtomicUsize,
    /// This client's current contribution to `Clients::memory_bytes`.
    counted_bytes: AtomicUsize,
}

/// Whether a client is above `client-output-buffer-limit`.
#[derive(Debug, Default)]
pub struct OutputLimitState {
    /// When the client's unread output rose above the soft limit (wall clock, ms). 0 means that it is not
    /// above the limit.
    pub over_soft_limit_since_ms: AtomicU64,
    /// The connection is closed because of `client-output-buffer-limit`.
    pub is_exceeded: AtomicBool,
}

/// What a client's current command waits for.
#[derive(Debug, Default)]
pub struct ClientWait {
    /// Whether a command of the client is waiting for replicas, for an element, or for the end of a pause.
    pub is_waiting: AtomicBool,
    /// The client's wait for replicas (WAIT), if there is one.
    pub for_replicas: ReplicaWait,
    /// The client's wait for an element, while the client is blocked (BLPOP …).
    pub blocked: Mutex<Option<Arc<dyn Unblock>>>,
    /// The client's request, while the client is blocked in a pop from lists.
    pub awaited_pop: Mutex<Option<SharedRequest>>,
}

/// The CLIENT TRACKING flags of a client, which other threads can read.
#[derive(Debug, Default)]
pub struct TrackingFlags {
    /// The client keeps a cache (CLIENT TRACKING).
    pub is_on: AtomicBool,
    /// The client gets invalidations by key prefix (CLIENT TRACKING … BCAST).
    pub is_broadcast: AtomicBool,
    /// The client gets another client's invalidations (CLIENT TRACKING … REDIRECT).
    pub is_redirect_target: AtomicBool,
    /// While `is_on`, the id of the client that gets this client's invalidations. 0 means the client itself.
    pub redirect_id: AtomicU64,
}

/// The state of a client of `service-port`, whose session may be on another member of the replica set.
#[derive(Debug, Default)]
pub struct ServiceFlags {
    /// Which master hosts the client's session.
    pub session_epoch: SessionEpoch,
    /// On the master: the id in the session's notes, if the forwarder wants to resume the session after an
    /// election.
    pub session_id: OnceLock<SessionId>,
    /// Set if a proxy forwards the client: the proxy's id, and the id that the client has in that proxy.
    pub proxy: OnceLock<(NodeId, u64)>,
    /// Another member hosts the client's session, and this member forwards the client's bytes.
    pub is_forwarded: AtomicBool,
    /// The forwarding member has reported that the client closed its side of the connection.
    pub has_hung_up: AtomicBool,
    /// The client's next SCRIPT KILL or FUNCTION KILL has already been carried out before the request was
    /// read, and has ended a script (`scripting/kill.rs`).
    pub kill_already_applied: AtomicBool,
    /// The member that the client is connected to is stopping. The client's blocking commands, including a
    /// current one, take no more elements and wait until the connection is closed.
    pub gets_no_jobs: AtomicBool,
    /// The master has confirmed [`Self::gets_no_jobs`] for this forwarded client, and has sent every element
    /// that was popped for the client.
    pub has_last_job: AtomicBool,
    /// The member that the client is connected to is about to close the connection. The client may complete
    /// its transaction; other requests wait.
    pub is_closing: AtomicBool,
}

impl ServiceFlags {
    /// Whether this is a resumable session that was opened for another epoch than the one that this node
    /// serves. Such a session must change nothing, because its notes are no longer read.
    #[inline]
    pub fn is_fenced_in(&self, served: Epoch) -> bool {
        self.session_id.get().is_some() && self.session_epoch.epoch() != Some(served)
    }
}

impl ClientInfo {
    /// Whether the client runs on the machine whose port it has connected to.
    pub fn is_on_this_machine(&self) -> bool {
        self.own_ip().is_some_and(|from| from.to_canonical().is_loopback() || from == self.local_address.ip())
    }

    /// The IP address that the client has connected from. It is not known for the client of a proxy.
    pub fn own_ip(&self) -> Option<IpAddr> {
        self.service.proxy.get().is_none().then(|| self.address.ip())
    }

    /// Resets the idle time when the client has sent or received bytes without completing a command.
    pub fn note_activity(&self) {
        self.last_command_at_ms.store(platform::wall_clock_ms(), Ordering::Relaxed);
    }

    /// Notes the command that the client ran last.
    pub fn set_last_command(&self, row: RowNumber) {
        self.last_command.store(row.number() + 1, Ordering::Relaxed);
    }

    /// The name of the command that the client ran last, lower case; `NULL` for none, as Redis prints it.
    pub fn last_command(&self) -> &'static str {
        let number = self.last_command.load(Ordering::Relaxed);
        number.checked_sub(1).and_then(RowNumber::at).map_or("NULL", |row| row.spec().name)
    }

    /// Memory of the client's requests, replies and subscriptions, in bytes.
    pub fn memory_bytes(&self) -> usize {
        let parts = [
            &self.memory.query_buffer_bytes,
            &self.memory.queued_bytes,
            &self.memory.output_buffer_bytes,
            &self.memory.subscriptions_bytes,
            &self.memory.prefixes_bytes,
        ];
        parts.into_iter().map(|bytes| bytes.load(Ordering::Relaxed)).sum::<usize>() + self.mail.bytes()
    }

    /// RESET: restores the settings of a new connection. The name and version of the client's library stay,
    /// as in Redis, and so do its capabilities.
    pub fn reset(&self) {
        self.name.set([]);
        self.options.database.store(0, Ordering::Relaxed);
        let ClientOptions { resp3, no_evict, no_touch, readonly, .. } = &self.options;
        let TrackingFlags { is_on, is_broadcast, .. } = &self.tracking;
        for setting in [resp3, no_evict, no_touch, readonly, is_on, is_broadcast, &self.is_monitor] {
            setting.store(false, Ordering::Relaxed);
        }
    }

    /// Whether the client has a subscription or runs MONITOR.
    pub fn is_subscriber(&self) -> bool {
        self.is_monitor.load(Ordering::Relaxed)
            || self.subscription_counts.iter().any(|count| count.load(Ordering::Relaxed) > 0)
    }

    /// The client's flags, as the letters of CLIENT LIST.
    pub fn flags(&self) -> String {
        let is = |setting: &AtomicBool| setting.load(Ordering::Relaxed);
        let flags = [
            (is(&self.is_monitor), 'O'),
            (self.subscription_counts.iter().any(|count| count.load(Ordering::Relaxed) > 0), 'P'),
            (self.transaction.queued.load(Ordering::Relaxed) > 0, 'x'),
            (is(&self.wait.is_waiting), 'b'),
            (is(&self.tracking.is_on), 't'),
            (is(&self.tracking.is_broadcast), 'B'),
            (self.address == UNIX_ADDRESS, 'U'),
            (is(&self.options.readonly), 'r'),
            (is(&self.options.no_evict), 'e'),
            (is(&self.options.no_touch), 'T'),
            (is(&self.service.is_forwarded), 'F'),
        ];
        let letters: String = flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)).collect();
        if letters.is_empty() { "N".to_owned() } else { letters }
    }

    /// The capabilities that the client has announced with CLIENT CAPA, as the letters of CLIENT LIST.
    pub fn capabilities(&self) -> &'static str {
        if self.options.follows_redirects.load(Ordering::Relaxed) { "r" } else { "" }
    }

    /// Whether the client has disconnected, or is being disconnected. This checks the socket directly,
    /// because the client's own task notices a disconnect only later.
    pub fn has_left(&self) -> bool {
        self.killed.load(Ordering::Acquire)
            || self.service.has_hung_up.load(Ordering::Acquire)
            || self.socket.get().is_some_and(SocketObserver::is_closed)
    }

    /// Whether, in a handover, the new master must wait until this client's session has moved to it. The
    /// client would otherwise miss the events that happen before its session arrives.
    pub fn is_awaited(&self) -> bool {
        self.is_subscriber()
            || self.tracking.is_on.load(Ordering::Relaxed)
            || self.transaction.watched.load(Ordering::Relaxed) > 0
    }

    /// Whether the client's session will move to the next master in a handover. A member that is stopping
    /// closes the session instead.
    pub fn will_arrive(&self) -> bool {
        !self.service.gets_no_jobs.load(Ordering::Acquire)
    }

    /// Whether the client has a WATCH or a MULTI open. Only the node that runs the client's session knows
    /// this.
    pub fn is_in_transaction(&self) -> bool {
        self.transaction.watched.load(Ordering::Relaxed) + self.transaction.queued.load(Ordering::Relaxed) > 0
    }

    /// Whether the client's session is leaving a master, or is waiting for one.
    pub fn is_between_masters(&self) -> bool {
        let has_none =
            self.service.session_epoch.epoch().is_none() && self.is_logged_in.load(Ordering::Relaxed);
        self.via_service_port && (has_none || self.service.session_epoch.is_recalled())
    }

    /// Asks the master that hosts this client's session to return the session between two commands, but only
    /// if `is_over` returns true for that master's epoch.
    pub fn recall(&self, is_over: impl Fn(Epoch) -> bool) {
        if self.service.session_epoch.recall(is_over) {
            self.wake.send();
        }
    }

    /// Stops the client's blocking commands from popping any more elements, by setting
    /// [`ServiceFlags::gets_no_jobs`].
    pub fn withhold_jobs(&self) {
        self.service.gets_no_jobs.store(true, Ordering::Release);
        self.wake.send();
    }

    /// Closes the connection soon, because of `client-output-buffer-limit`.
    pub fn kill_for_output(&self) {
        self.output_limit.is_exceeded.store(true, Ordering::Relaxed);
        self.kill();
    }

    /// Closes the connection soon.
    pub fn kill(&self) {
        self.killed.store(true, Ordering::Release);
        self.wake.send();
    }
}

/// The memory in bytes that the name of a subscribed channel or pattern uses, both in the client's state and
/// in the node's table.
pub fn memory_of_name(name: &[u8]) -> usize {
    2 * (name.len() + size_of::<Box<[u8]>>()) + size_of::<Arc<ClientInfo>>()
}

/// A wait for replicas, which CLIENT UNBLOCK can end.
#[derive(Debug, Default)]
pub struct ReplicaWait(AtomicU8);

impl ReplicaWait {
    const NOTHING: u8 = 0;
    const REPLICAS: u8 = 1;
    const TIMED_OUT: u8 = 2;
    const ENDED: u8 = 3;

    /// Begins the wait.
    pub fn begin(&self) {
        self.0.store(Self::REPLICAS, Ordering::Relaxed);
    }

    /// Whether CLIENT UNBLOCK has ended the wait: `Some(true)` with an error, `Some(false)` as if the wait
    /// had timed out.
    pub fn is_ended(&self) -> Option<bool> {
        match self.0.load(Ordering::Relaxed) {
            Self::TIMED_OUT => Some(false),
            Self::ENDED => Some(true),
            _ => None,
        }
    }

    /// Called when the client no longer waits.
    pub fn done(&self) {
        self.0.store(Self::NOTHING, Ordering::Relaxed);
    }

    /// Ends the wait for CLIENT UNBLOCK. Returns `false` if the client is not waiting for replicas.
    pub fn end(&self, with_error: bool) -> bool {
        let how = if with_error { Self::ENDED } else { Self::TIMED_OUT };
        self.0.compare_exchange(Self::REPLICAS, how, Ordering::Relaxed, Ordering::Relaxed).is_ok()
    }
}

/// Wakes one task. A signal that is sent while the task is not waiting is kept for its next wait, and several
/// signals count as one. Starting a new wait is very cheap, which matters because a connection does so
/// between any two reads.
#[derive(Debug, Default)]
pub struct WakeSignal {
    is_sent: AtomicBool,
    listener: Mutex<Option<Waker>>,
}

impl WakeSignal {
    /// Wakes the listening task, or else the next one that listens.
    pub fn send(&self) {
        self.is_sent.store(true, Ordering::SeqCst);
        if let Some(listener) = &*self.listener.lock() {
            listener.wake_by_ref();
        }
    }

    /// Ready once a signal was sent. Consumes the signal.
    pub fn poll_received(&self, context: &mut Context<'_>) -> Poll<()> {
        if self.take() {
            return Poll::Ready(());
        }
        let mut listener = self.listener.lock();
        if !listener.as_ref().is_some_and(|known| known.will_wake(context.waker())) {
            *listener = Some(context.waker().clone());
        }
        drop(listener);
        // Check again: a signal sent before the new waker was stored would have woken only the previous one.
        if self.take() { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Waits for a signal.
    pub async fn received(&self) {
        poll_fn(|context| self.poll_received(context)).await;
    }

    fn take(&self) -> bool {
        self.is_sent.load(Ordering::SeqCst) && self.is_sent.swap(false, Ordering::SeqCst)
    }
}

/// The value of `counted_bytes` once a client has disconnected. From then on it is not counted.
const DISCONNECTED: usize = usize::MAX;

/// All connected clients.
#[derive(Default)]
pub struct Clients {
    next_id: AtomicU64,
    connected: Mutex<BTreeMap<u64, Arc<ClientInfo>>>,
    /// The ids of the clients that may not have logged in yet, each with the start of its login timeout
    /// (monotonic clock, ms).
    awaited_logins: Mutex<BTreeMap<u64, u64>>,
    /// The sum of the most recent memory counts of all clients.
    memory_bytes: AtomicUsize,
    /// Clients that were disconnected because of `maxmemory-clients`.
    pub evicted: Counter,
}

impl Clients {
    /// Creates the client list for a member of a replica set. Client ids begin at a random number to avoid
    /// collisions, because a client keeps its id on other members. The ids stay below 2^53, so that
    /// JavaScript can represent them exactly.
    pub fn for_member() -> Self {
        Self { next_id: AtomicU64::new(platform::rng().u64(1..900_000) * 10_000_000_000), ..Self::default() }
    }

    /// Registers a client that has just connected.
    pub fn connect(&self, address: SocketAddr, local_address: SocketAddr, now_ms: u64) -> Arc<ClientInfo> {
        self.enter(self.new_client(address, local_address, now_ms))
    }

    /// Registers a client of `service-port`. `id` is the id that another member has given it.
    pub fn connect_to_service(
        &self,
        id: Option<u64>,
        address: SocketAddr,
        local_address: SocketAddr,
        connected_at_ms: u64,
    ) -> Arc<ClientInfo> {
        let new = self.new_client(address, local_address, connected_at_ms);
        new.note_activity();
        self.enter(ClientInfo { id: id.unwrap_or(new.id), via_service_port: true, ..new })
    }

    fn enter(&self, mut info: ClientInfo) -> Arc<ClientInfo> {
        let mut connected = self.connected.lock();
        while connected.contains_key(&info.id) {
            info.id = self.new_id();
        }
        let info = Arc::new(info);
        connected.insert(info.id, info.clone());
        drop(connected);
        self.await_login(info.id);
        info
    }

    fn new_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Starts a client's login timeout.
    pub fn await_login(&self, id: u64) {
        self.awaited_logins.lock().insert(id, platform::monotonic_ms());
    }

    /// Disconnects the clients that have not logged in within `timeout_ms` (0: no limit), and returns them.
    /// `now_ms` is a reading of the monotonic clock.
    pub fn close_late_logins(&self, timeout_ms: u64, now_ms: u64) -> Vec<Arc<ClientInfo>> {
        let mut late = Vec::new();
        self.awaited_logins.lock().retain(|&id, since_ms| {
            let client = self.get(id).filter(|client| !client.is_logged_in.load(Ordering::Relaxed));
            let Some(client) = client else { return false };
            let has_time = timeout_ms == 0 || now_ms.saturating_sub(*since_ms) < timeout_ms;
            if !has_time {
                client.kill();
                late.push(client);
            }
            has_time
        });
        late
    }

    /// Returns the pseudo-client that runs commands on behalf of other nodes. It does not appear in CLIENT
    /// LIST, and cannot be killed.
    pub fn unlisted(&self) -> Arc<ClientInfo> {
        let nowhere = SocketAddr::from(([0, 0, 0, 0], 0));
        Arc::new(self.new_client(nowhere, nowhere, platform::wall_clock_ms()))
    }

    /// Creates a client that does not appear in CLIENT LIST, and does not count towards `maxclients`.
    pub fn new_client(&self, address: SocketAddr, local_address: SocketAddr, now_ms: u64) -> ClientInfo {
        ClientInfo {
            id: self.new_id(),
            address,
            local_address,
            connected_at_ms: now_ms,
            last_command_at_ms: AtomicU64::new(now_ms),
            name: Label::new(Arc::default()),
            is_logged_in: AtomicBool::new(false),
            user: Label::new(crate::acl::DEFAULT.into()),
            library: ClientLibrary { name: Label::new(Arc::default()), version: Label::new(Arc::default()) },
            last_command: AtomicUsize::new(0),
            options: ClientOptions::default(),
            traffic: ClientTraffic::default(),
            transaction: TransactionSize::default(),
            memory: ClientMemory::default(),
            output_limit: OutputLimitState::default(),
            wait: ClientWait::default(),
            subscription_counts: Default::default(),
            is_monitor: AtomicBool::new(false),
            mail: Mailbox::default(),
            tracking: TrackingFlags::default(),
            killed: AtomicBool::new(false),
            must_check_shard_channels: AtomicBool::new(false),
            via_service_port: false,
            service: ServiceFlags::default(),
            receipts: Receipts::default(),
            socket: OnceLock::new(),
            wake: WakeSignal::default(),
        }
    }

    /// Removes a client that has disconnected.
    pub fn disconnect(&self, id: u64) {
        if let Some(client) = self.connected.lock().remove(&id) {
            let counted_bytes = client.memory.counted_bytes.swap(DISCONNECTED, Ordering::Relaxed);
            self.memory_bytes.fetch_sub(counted_bytes, Ordering::Relaxed);
        }
    }

    /// Recounts a client's memory, unless it has disconnected. Returns the total of all clients' latest
    /// counts, in bytes.
    pub fn count_memory(&self, client: &ClientInfo) -> usize {
        let bytes = client.memory_bytes();
        // Several tasks may recount the same client at the same time. The total stays correct, because each
        // task subtracts exactly the old count that it has replaced.
        let counted =
            client.memory.counted_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, |before| {
                (before != DISCONNECTED).then_some(bytes)
            });
        let Ok(before) = counted else { return self.memory_bytes.load(Ordering::Relaxed) };
        let all_before = self.memory_bytes.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
        all_before.wrapping_add(bytes.wrapping_sub(before))
    }

    /// The number of connected clients.
    pub fn count(&self) -> usize {
        self.connected.lock().len()
    }

    /// All connected clients by ascending id, except for those that are being disconnected.
    pub fn all(&self) -> Vec<Arc<ClientInfo>> {
        let stays = |client: &&Arc<ClientInfo>| !client.killed.load(Ordering::Acquire);
        self.connected.lock().values().filter(stays).cloned().collect()
    }

    /// The client with this id, if it is connected.
    pub fn get(&self, id: u64) -> Option<Arc<ClientInfo>> {
        self.connected.lock().get(&id).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_that_has_disconnected_is_not_counted_again() {
        let clients = Clients::default();
        let address = ([127, 0, 0, 1], 1).into();
        let client = clients.connect(address, address, 0);
        client.memory.output_buffer_bytes.store(1000, Ordering::Relaxed);
        assert_eq!(clients.count_memory(&client), 1000);
        clients.disconnect(client.id);
        // A task that listed the clients earlier may still count this client.
        assert_eq!(clients.count_memory(&client), 0);
        assert_eq!(clients.count_memory(&clients.connect(address, address, 0)), 0);
    }

    #[test]
    fn a_signal_wakes_the_listener_and_is_kept_if_there_is_none() {
        let signal = Arc::new(WakeSignal::default());
        signal.send();
        signal.send();
        let mut context = Context::from_waker(Waker::noop());
        assert!(signal.poll_received(&mut context).is_ready());
        assert!(signal.poll_received(&mut context).is_pending(), "several signals count as one");
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            let (started, ready) = tokio::sync::oneshot::channel();
            let listening = signal.clone();
            let task = tokio::spawn(async move {
                started.send(()).unwrap();
                listening.received().await;
            });
            ready.await.unwrap();
            let sender = signal.clone();
            std::thread::spawn(move || sender.send());
            task.await.unwrap();
        });
    }
}
