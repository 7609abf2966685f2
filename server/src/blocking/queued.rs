//! Represents a blocked client in the queues of its keys: the entry that the slots store, and the handle that
//! the client's connection holds.

use std::sync::Arc;

use holdfast_commands::blocking::{AwaitedValue, BlockingCommand};
use holdfast_ids::{DatabaseId, Lsn, SlotId};
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_protocol::command_table::{CommandId, RowNumber};
use holdfast_protocol::resp::{Arguments, Protocol, ReplyWriter};
use holdfast_storage::log::{AppendError, ReplyPoint};
use holdfast_storage::mutation::{DeleteReason, Mutation};
use holdfast_storage::platform::locks::Mutex;
use holdfast_storage::slots::{LockedSlots, QueuedClient, QueuedClientRef, Serving};
use holdfast_storage::types::ValueRef;
use smallvec::SmallVec;
use tokio::sync::watch::Receiver;

use super::wait::{Answer, BlockedClient};
use crate::acl::Subject;
use crate::client::clients::{ClientInfo, Unblock};
use crate::client::delivery::{self, Unclaimed};
use crate::client::forwarding::journal::PreparedNote;
use crate::client::forwarding::messages::MovedWait;
use crate::client::session::saved::wait_of;
use crate::client::session::{Login, QueuePosition, ReplyMode, Session};
use crate::node::Node;
use crate::platform;
use crate::stats::cost::Cost;

/// The longest wait, ms: a hundred years.
const WAIT_MS_MAX: u64 = 100 * 365 * 24 * 3600 * 1000;

/// The popped elements. They are shared between the worker that serves the client and the client's own
/// worker, either of which may drop them last.
type Popped = Arc<Mutex<Option<Unclaimed>>>;

/// A blocked client, as the slots of its keys hold it.
struct QueueEntry {
    node: Arc<Node>,
    client: Arc<ClientInfo>,
    /// The client's login at the time when the request was admitted.
    login: Login,
    blocked: Arc<BlockedClient>,
    id: CommandId,
    command: &'static BlockingCommand,
    arguments: Arc<[Box<[u8]>]>,
    protocol: Protocol,
    /// The time at which the client's request is retried even if no key has changed; see
    /// [`BlockingCommand::ready_at_ms`].
    ready_at_ms: Option<u64>,
    /// When the client was queued (monotonic clock, ns).
    began_ns: u64,
    /// Passes the result of `serve` to `finish`.
    taken: Mutex<Taken>,
    /// Receives the popped elements, so that they can be put back if the reply is not delivered. `None` if
    /// this client's pop cannot be undone.
    popped: Option<Popped>,
    /// The session note that is logged when the client is served, if its session survives elections.
    note: Option<PreparedNote>,
}

/// The result of serving a blocked client.
#[derive(Default)]
struct Taken {
    /// The encoded reply.
    bytes: Vec<u8>,
    /// How long it took to serve the client.
    nanoseconds: u64,
}

impl QueueEntry {
    /// Deletes the destination key if it has expired, and logs the deletion, as happens before any command.
    fn delete_expired_destination(&self, data: &mut LockedSlots<'_>) -> CommandResult {
        let Some(index) = self.command.destination else { return Ok(()) };
        let destination = &*self.arguments[index];
        if data.keyspace(destination).is_expired(destination, data.now_ms()) {
            data.mutate(&Mutation::Delete { key: destination.into(), reason: DeleteReason::Expired })?;
        }
        Ok(())
    }

    fn args(&self) -> SmallVec<&[u8], 8> {
        self.arguments.iter().map(|word| &**word).collect()
    }

    /// Whether the client's session belongs to an earlier epoch, and may have been resumed since.
    fn is_fenced(&self) -> bool {
        self.note.is_some()
            && self.node.served_epoch().is_none_or(|epoch| self.client.service.is_fenced_in(epoch))
    }

    /// Whether an ACL change has revoked the permission to run the request.
    fn has_lost_right(&self, database: DatabaseId) -> bool {
        if self.node.users.version() == self.login.version {
            return false;
        }
        let table = self.node.users.table();
        let args = self.args();
        let subject = Subject { id: self.id, spec: self.id.spec(), args: &args, database };
        table
            .same_as_in(self.login.version, &self.login.user.name)
            .is_none_or(|user| user.check(&subject).is_err())
    }
}

impl QueuedClient for QueueEntry {
    fn recheck(&self) {
        self.blocked.recheck();
    }

    fn wants_deletion(&self) -> bool {
        self.command.awaited == AwaitedValue::Group
    }

    fn can_take(&self, value: Option<ValueRef<'_>>) -> bool {
        self.command.can_take(value)
    }

    fn destination(&self) -> Option<SlotId> {
        self.command.destination.map(|index| SlotId::from_key(&self.arguments[index]))
    }

    fn serve(&self, data: &mut LockedSlots<'_>, key: &[u8]) -> Serving {
        // While this node is the target of an import, no client may pop an element, because the element still
        // exists on the source server.
        if self.has_lost_right(data.database()) || data.is_import_target() || self.is_fenced() {
            // Make the client run its request again, so that it gets the error for the refused request.
            self.blocked.recheck();
            return Serving::Gone;
        }
        // Check for a disconnect before popping anything. Sending the reply would not detect the disconnect,
        // because a write to such a socket can still succeed.
        if self.client.has_left() || !self.blocked.begin_serving() {
            return Serving::Gone;
        }
        let expired = self.delete_expired_destination(data);
        let began_ns = platform::monotonic_ns();
        let args = self.args();
        let mut bytes = Vec::new();
        let mut reply = ReplyWriter::new(&mut bytes, self.protocol);
        data.begin(&args);
        let config = self.node.config.snapshot();
        self.popped.iter().for_each(|_| delivery::expect_pop(data, [key].into_iter(), &config));
        let taken = expired.and_then(|()| (self.command.take)(data, &mut reply, &args, Some(key)));
        if let Some(popped) = &self.popped {
            let deliveries = &self.node.deliveries;
            let noted_for = self.note.as_ref().map(|note| note.request);
            let elements = deliveries.take_pop(data, &self.client, &config, Some(self.began_ns), noted_for);
            *popped.lock() = elements.map(|elements| Unclaimed::new(deliveries, elements));
        }
        // If the log refuses the change, as when its disk is full, the element stays in the key and the
        // client gets the error.
        match taken {
            Ok(true) => {}
            Ok(false) => {
                self.blocked.not_served();
                let ready_at_ms = self.command.ready_at_ms.and_then(|ready| ready(data, &args, Some(key)));
                if ready_at_ms.is_some_and(|at_ms| self.ready_at_ms.is_none_or(|known_ms| at_ms < known_ms)) {
                    // A stream entry will now become claimable earlier than the client's current timer fires.
                    // Make the client run its request again, which sets an earlier timer.
                    self.blocked.recheck();
                }
                return Serving::Nothing;
            }
            Err(error) => {
                reply.truncate_to(0);
                reply.error(&error);
            }
        }
        if let Some(note) = &self.note {
            let ticket = self.popped.as_ref().and_then(|popped| popped.lock().as_ref()?.ticket().cloned());
            data.note_session(&note.complete(&bytes, ticket));
        }
        *self.taken.lock() = Taken { bytes, nanoseconds: platform::monotonic_ns().saturating_sub(began_ns) };
        Serving::Taken
    }

    fn finish(&self, committed: &Result<Lsn, AppendError>, reply_period: u64) {
        let Taken { mut bytes, nanoseconds } = std::mem::take(&mut *self.taken.lock());
        // Record the cost before answering, so that the command is in the slow log by the time the client has
        // its reply.
        let args = self.args();
        self.node.note_cost(
            self.id,
            &Cost { args: &args, nanoseconds, reply_bytes: bytes.len() as u64 },
            &self.client,
        );
        let lsn = committed.as_ref().copied().unwrap_or_else(|error| {
            bytes.clear();
            ReplyWriter::new(&mut bytes, self.protocol).error(&CommandError::misconf(error));
            Lsn::ZERO
        });
        self.blocked.answer(Answer { bytes, point: ReplyPoint { lsn, reply_period } });
    }
}

/// A blocked client. Dropping this removes it from the queues of all its keys.
pub struct BlockedRequest {
    node: Arc<Node>,
    client: Arc<ClientInfo>,
    blocked: Arc<BlockedClient>,
    command: CommandId,
    database: DatabaseId,
    keys: Vec<Box<[u8]>>,
    queue_position: QueuePosition,
    /// When the request is run again, on the monotonic clock.
    again_at_ms: Option<u64>,
    roles: Option<Receiver<()>>,
    popped: Option<Popped>,
    /// Whether the client gets the reply at all (CLIENT REPLY).
    pub is_wanted: bool,
}

impl BlockedRequest {
    /// If `reply` is an error, counts it in the statistics, as for a command that fails without blocking.
    pub fn count_error(&self, reply: &[u8]) {
        self.node.stats.count_late_reply(RowNumber::of(self.command, self.command.spec()), reply);
    }

    /// Queues the client on the keys at the argument indexes `keys`, whose slots must be locked. A client
    /// that was blocked before keeps its position. Once the slots are unlocked, another worker may pop an
    /// element for the client; that element goes back if the returned value is dropped. `roles` must have
    /// been created before the check whether this node serves the slots.
    ///
    /// # Errors
    /// When the timeout cannot be read.
    #[inline(never)]
    pub(crate) fn begin(
        node: &Arc<Node>,
        session: &mut Session,
        (command, args, keys): (&'static BlockingCommand, Arguments<'_>, impl Iterator<Item = usize>),
        data: &mut LockedSlots<'_>,
        roles: Option<Receiver<()>>,
        note: Option<PreparedNote>,
    ) -> CommandResult<Box<Self>> {
        let id = CommandId::lookup(args[0]).ok_or_else(|| CommandError::unknown_command(args))?;
        let mut queue_position = match session.retry.queue_position.take() {
            Some(position) => position,
            None => last_position(node, session, (command.timeout_ms)(args)?.unwrap_or(0)),
        };
        let protocol = session.protocol;
        let mut bytes = Vec::new();
        // As in Redis, the reply after a timeout is always a null array, even if the command uses another
        // reply for a missing element.
        ReplyWriter::new(&mut bytes, protocol).null_array();
        let blocked = Arc::new(BlockedClient::new(bytes, data.reply_point()));
        let mut arguments: Arc<[Box<[u8]>]> = args.iter().map(|&word| word.into()).collect();
        if let (Some(fix_arguments), Some(arguments)) = (command.fix_arguments, Arc::get_mut(&mut arguments))
        {
            fix_arguments(data, arguments);
        }
        queue_position.arguments = command.fix_arguments.map(|_| arguments.clone());
        // Wait only on the source keys, not on the destination key.
        let mut keys: Vec<Box<[u8]>> = keys
            .filter(|index| command.destination != Some(*index))
            .map(|index| arguments[index].clone())
            .collect();
        keys.sort_unstable();
        keys.dedup();
        let ready_at_ms = command.ready_at_ms.and_then(|ready| ready(data, args, None));
        let again_at_ms = ready_at_ms.map(|at_ms| {
            platform::monotonic_ms() + at_ms.saturating_sub(data.now_ms()).clamp(1, WAIT_MS_MAX)
        });
        let node = node.clone();
        let client = session.info.clone();
        let database = data.database();
        let popped = (delivery::is_pop(id) && session.reply_mode == ReplyMode::On).then(Popped::default);
        if matches!(id, CommandId::Blpop | CommandId::Brpop | CommandId::Blmpop) {
            *client.wait.awaited_pop.lock() = Some(arguments.clone());
        }
        let entry: QueuedClientRef = Arc::new(QueueEntry {
            node: node.clone(),
            client: client.clone(),
            login: session.login.clone(),
            blocked: blocked.clone(),
            id,
            command,
            arguments,
            protocol,
            ready_at_ms,
            began_ns: platform::monotonic_ns(),
            taken: Mutex::default(),
            popped: popped.clone(),
            note,
        });
        keys.iter().for_each(|key| data.enqueue_client(key, queue_position.number, &entry));
        *client.wait.blocked.lock() = Some(blocked.clone());
        node.stats.blocked_with_timeout.add(queue_position.deadline_ms.is_some().into());
        Ok(Box::new(Self {
            node,
            client,
            blocked,
            command: id,
            database,
            keys,
            queue_position,
            again_at_ms,
            roles,
            popped,
            is_wanted: true,
        }))
    }

    /// Waits for the client's answer. Returns `None` if the request must be run again: another node may serve
    /// the slot by now, this node's role has changed, or an entry has become ready because time has passed
    /// (XREADGROUP CLAIM).
    pub async fn wait(&mut self) -> Option<Answer> {
        let mut left_ms = self
            .queue_position
            .deadline_ms
            .map(|deadline_ms| deadline_ms.saturating_sub(platform::monotonic_ms()));
        loop {
            let roles = self.roles.as_mut();
            let again_ms = self.again_at_ms.map(|at_ms| at_ms.saturating_sub(platform::monotonic_ms()));
            tokio::select! {
                biased;
                answer = self.blocked.answered() => return answer,
                () = platform::sleep_ms(left_ms.unwrap_or(0)), if left_ms.is_some() => {
                    // If an element is being popped for the client right now, the client still gets that
                    // element.
                    self.blocked.time_out();
                    left_ms = None;
                }
                () = platform::sleep_ms(again_ms.unwrap_or(0)), if again_ms.is_some() => {
                    self.blocked.recheck();
                    self.again_at_ms = None;
                }
                role_changed = role_changed(roles) => {
                    if !role_changed {
                        self.roles = None;
                    } else if self.blocked.leave() {
                        return None;
                    }
                }
            }
        }
    }

    /// Raises the LSN that must be committed before the timeout reply is sent. That reply reveals that the
    /// keys were empty, so it depends on the log like any other read.
    pub fn raise_shown_lsn(&self, lsn: Lsn) {
        self.blocked.raise_shown_lsn(lsn);
    }

    /// Transfers ownership of the elements that were popped for this client to the caller. They are then no
    /// longer put back when this request is dropped.
    pub fn claim(&self) -> Option<delivery::Taken> {
        self.popped.as_ref()?.lock().take()?.claim()
    }

    /// The client's wait, in the form in which another master can continue it.
    pub fn saved_wait(&self) -> MovedWait {
        wait_of(&self.queue_position)
    }

    /// The client's position in the queue, for running the request again.
    pub fn queue_position(&self) -> QueuePosition {
        self.queue_position.clone()
    }
}

/// Waits for a change of roles. Returns `false` if no more changes will be reported.
async fn role_changed(roles: Option<&mut Receiver<()>>) -> bool {
    match roles {
        Some(roles) => roles.changed().await.is_ok(),
        None => std::future::pending().await,
    }
}

impl Drop for BlockedRequest {
    fn drop(&mut self) {
        self.blocked.leave();
        *self.client.wait.blocked.lock() = None;
        *self.client.wait.awaited_pop.lock() = None;
        self.node.stats.blocked_with_timeout.subtract(self.queue_position.deadline_ms.is_some().into());
        let slots = self.node.store.slots();
        self.keys.iter().for_each(|key| slots.dequeue_client(self.database, key, self.queue_position.number));
    }
}

/// Returns a queue position after those of all clients that are already blocked.
fn last_position(node: &Node, session: &Session, timeout_ms: u64) -> QueuePosition {
    let deadline_ms = (timeout_ms > 0).then(|| platform::monotonic_ms() + timeout_ms.min(WAIT_MS_MAX));
    QueuePosition { number: node.next_queue_number(&session.info), deadline_ms, arguments: None }
}
