//! Serves blocked clients. The command that adds an element serves them, while it holds the slots and in the
//! same group of the log: either both the adding and the taking are logged, or neither. The client that came
//! first is served first, whichever worker it belongs to.

use std::any::Any;
use std::sync::Arc;

use holdfast_ids::{DatabaseId, Lsn, SlotId};
use holdfast_storage::log::AppendError;
use holdfast_storage::mutation::{DeleteReason, Mutation};
use holdfast_storage::slots::{LockedSlots, Scratch};
use holdfast_storage::watch;
use smallvec::SmallVec;
use tokio::sync::watch::Receiver;

use crate::blocked_client::{Answer, BlockedClient};
use crate::clients::ClientInfo;
use crate::command_table::errors::CommandError;
use crate::command_table::{CommandId, RowNumber};
use crate::commands::blocking::{AwaitedValue, BlockingCommand};
use crate::key_events::Recorder;
use crate::node::Node;
use crate::platform;
use crate::resp::{Arguments, Protocol, ReplyWriter};
use crate::session::QueuePosition;

/// The longest wait, ms: a hundred years.
const WAIT_MS_MAX: u64 = 100 * 365 * 24 * 3600 * 1000;

/// A blocked client, as the slots of its keys hold it.
struct BlockedEntry {
    client: Arc<ClientInfo>,
    blocked: Arc<BlockedClient>,
    id: CommandId,
    command: &'static BlockingCommand,
    arguments: Arc<[Box<[u8]>]>,
    protocol: Protocol,
}

impl watch::QueuedClient for BlockedEntry {
    fn recheck(&self) {
        self.blocked.recheck();
    }

    fn wants_deletion(&self) -> bool {
        self.command.awaited == AwaitedValue::Group
    }
}

impl BlockedEntry {
    /// The client behind an entry of the slots.
    fn of(entry: &watch::QueuedClientRef) -> &Self {
        let entry: &dyn Any = &**entry;
        entry.downcast_ref().expect("the slots hold only clients of this server")
    }

    fn words(&self) -> SmallVec<[&[u8]; 8]> {
        self.arguments.iter().map(|word| &**word).collect()
    }

    /// The slot of the key that it moves the element to, if it moves one (BLMOVE).
    fn destination(&self) -> Option<SlotId> {
        self.command.destination.map(|index| SlotId::of_key(&self.arguments[index]))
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
    roles: Option<Receiver<()>>,
    /// Whether the client gets the reply at all (CLIENT REPLY).
    pub is_wanted: bool,
}

impl BlockedRequest {
    /// Counts the error with which the wait has ended, if it is one, as for a command that fails at once.
    pub fn count_error(&self, reply: &[u8]) {
        self.node.stats.count_late_reply(RowNumber::of(self.command, self.command.spec()), reply);
    }

    /// Puts the client into the queues of `keys`, whose slots are held. `roles` must have been created before
    /// the check whether this node serves these slots.
    pub fn begin(
        node: &Arc<Node>,
        client: &Arc<ClientInfo>,
        (id, command, arguments): (CommandId, &'static BlockingCommand, Arguments<'_>),
        keys: impl Iterator<Item = usize>,
        data: &mut LockedSlots<'_>,
        (mut queue_position, protocol, roles): (QueuePosition, Protocol, Option<Receiver<()>>),
    ) -> Self {
        let mut bytes = Vec::new();
        // As in Redis, this is the reply after every timeout, even if the command has another one for a
        // missing element.
        ReplyWriter::new(&mut bytes, protocol).null_array();
        let blocked = Arc::new(BlockedClient::new(bytes, data.newest_lsn(), data.truncations()));
        let mut arguments: Arc<[Box<[u8]>]> = arguments.iter().map(|&word| word.into()).collect();
        if let (Some(fix_arguments), Some(arguments)) = (command.fix_arguments, Arc::get_mut(&mut arguments))
        {
            fix_arguments(data, arguments);
        }
        queue_position.arguments = command.fix_arguments.map(|_| arguments.clone());
        // It waits for the keys that it takes from, not for the one that it moves the element to.
        let mut keys: Vec<Box<[u8]>> = keys
            .filter(|index| command.destination != Some(*index))
            .map(|index| arguments[index].clone())
            .collect();
        keys.sort_unstable();
        keys.dedup();
        let (node, client, database) = (node.clone(), client.clone(), data.database());
        let entry = BlockedEntry {
            client: client.clone(),
            blocked: blocked.clone(),
            id,
            command,
            arguments,
            protocol,
        };
        let entry: watch::QueuedClientRef = Arc::new(entry);
        keys.iter().for_each(|key| data.enqueue_client(key, queue_position.number, &entry));
        *client.blocked.lock() = Some(blocked.clone());
        Self { node, client, blocked, command: id, database, keys, queue_position, roles, is_wanted: true }
    }

    /// Waits for the client's answer. `None`: the request must be run again, because another node may serve
    /// the slot by now, or this node has another role.
    pub async fn wait(&mut self) -> Option<Answer> {
        let mut left_ms = self
            .queue_position
            .deadline_ms
            .map(|deadline_ms| deadline_ms.saturating_sub(platform::monotonic_ms()));
        loop {
            let roles = self.roles.as_mut();
            tokio::select! {
                biased;
                answer = self.blocked.answered() => return answer,
                () = platform::sleep_ms(left_ms.unwrap_or(0)), if left_ms.is_some() => {
                    // If something is being taken for the client right now, it still gets that.
                    self.blocked.time_out();
                    left_ms = None;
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

    /// Raises the LSN that the reply after a timeout waits for, because that reply says that there was
    /// nothing to take.
    pub fn raise_shown_lsn(&self, lsn: Lsn) {
        self.blocked.raise_shown_lsn(lsn);
    }

    /// The client's position in the queue, for running the request again.
    pub fn queue_position(&self) -> QueuePosition {
        self.queue_position.clone()
    }
}

/// Waits for a change of roles. `false`: no more changes will be reported.
async fn role_changed(roles: Option<&mut Receiver<()>>) -> bool {
    match roles {
        Some(roles) => roles.changed().await.is_ok(),
        None => std::future::pending().await,
    }
}

impl Drop for BlockedRequest {
    fn drop(&mut self) {
        self.blocked.leave();
        *self.client.blocked.lock() = None;
        let slots = self.node.store.slots();
        self.keys.iter().for_each(|key| slots.dequeue_client(self.database, key, self.queue_position.number));
    }
}

/// A position behind all other clients.
pub fn new_queue_position(node: &Node, timeout_ms: u64) -> QueuePosition {
    let deadline_ms = (timeout_ms > 0).then(|| platform::monotonic_ms() + timeout_ms.min(WAIT_MS_MAX));
    QueuePosition { number: node.next_queue_number(), deadline_ms, arguments: None }
}

/// A client that was served.
struct ServedClient {
    entry: watch::QueuedClientRef,
    reply: Vec<u8>,
    /// How long it took to serve it.
    nanoseconds: u64,
}

/// The clients that were served, and what is left to do when the slots are unlocked. Nearly always there is
/// nothing.
pub struct Served(Option<Box<ServedClients>>);

#[derive(Default)]
struct ServedClients {
    clients: SmallVec<[ServedClient; 1]>,
    /// How often the log had been truncated when they were served.
    truncations: u64,
    /// Keys whose next client moves the element to a slot that is not held.
    left: Vec<(DatabaseId, Box<[u8]>)>,
}

/// Serves the clients that wait for keys which the command has changed. Called when the command is done,
/// before its records are committed.
#[inline]
pub fn serve(data: &mut LockedSlots<'_>) -> Served {
    Served(data.take_changed_key().map(|first| serve_all(data, first)))
}

#[cold]
fn serve_all(data: &mut LockedSlots<'_>, first: (DatabaseId, Box<[u8]>)) -> Box<ServedClients> {
    let (selected, mut served) = (data.database(), Box::<ServedClients>::default());
    let mut next = Some(first);
    while let Some((database, key)) = next {
        data.select(database);
        serve_key(data, &key, &mut served);
        next = data.take_changed_key();
    }
    data.select(selected);
    served
}

fn serve_key(data: &mut LockedSlots<'_>, key: &[u8], served: &mut ServedClients) {
    if !data.may_change() {
        return;
    }
    served.truncations = data.truncations();
    let mut queue_index = 0;
    while let Some((number, queued)) = data.queued_client(key, queue_index).cloned() {
        let value = data.keyspace(key).peek(key, data.now_ms());
        if value.is_none() && !data.is_deletion_awaited(key) {
            return;
        }
        let entry = BlockedEntry::of(&queued);
        if !entry.command.can_take(value) {
            queue_index += 1;
            continue;
        }
        if entry.destination().is_some_and(|slot| !data.holds(slot)) {
            served.left.push((data.database(), key.into()));
            return;
        }
        // Checked before anything is taken, because an element that was taken for a client that has left is
        // lost.
        if entry.client.has_left() || !entry.blocked.begin_serving() {
            data.dequeue_client(key, number);
            continue;
        }
        if let Some(index) = entry.command.destination {
            // As before any command, an expired key is deleted first, and the log says so.
            let destination = &*entry.arguments[index];
            if data.keyspace(destination).is_expired(destination, data.now_ms()) {
                let reason = DeleteReason::Expired;
                data.mutate(&Mutation::Delete { key: destination.into(), reason });
            }
        }
        let began_ns = platform::monotonic_ns();
        let mut bytes = Vec::new();
        let mut reply = ReplyWriter::new(&mut bytes, entry.protocol);
        let words = entry.words();
        data.begin(&words);
        let taken = (entry.command.take)(data, &mut reply, &words, Some(key));
        // An element that the log's disk has no space for stays where it is.
        match data.take_refusal().map_or(taken, |why| Err(CommandError::refused(why))) {
            Ok(true) => {}
            Ok(false) => {
                entry.blocked.not_served();
                queue_index += 1;
                continue;
            }
            Err(error) => {
                reply.truncate_to(0);
                reply.error(&error);
            }
        }
        data.dequeue_client(key, number);
        let nanoseconds = platform::monotonic_ns().saturating_sub(began_ns);
        served.clients.push(ServedClient { entry: queued.clone(), reply: bytes, nanoseconds });
    }
}

impl Served {
    /// Gives the served clients their answers, after the records were committed or could not be. Then serves
    /// the clients whose slots were not held.
    #[inline]
    pub fn finish(
        self,
        node: &Node,
        committed: &Result<Lsn, AppendError>,
        scratch: &mut Scratch,
        now_ms: u64,
    ) {
        if let Some(served) = self.0 {
            served.finish(node, committed, scratch, now_ms);
        }
    }
}

impl ServedClients {
    #[cold]
    fn finish(self, node: &Node, committed: &Result<Lsn, AppendError>, scratch: &mut Scratch, now_ms: u64) {
        let mut left = self.send_answers(node, committed);
        while let Some((database, key)) = left.pop() {
            let Some(slots) = slots_of_first(node, (database, &key), now_ms) else { continue };
            let events = Recorder::new(&node.config.snapshot());
            let mut data = node.store.lock(&slots, now_ms, scratch);
            if !data.may_change() {
                return;
            }
            if let Some(events) = &events {
                data.set_listener(events);
            }
            let truncations = data.truncations();
            let served = serve_all(&mut data, (database, key));
            let committed = data.commit();
            if let (Some(events), Ok(lsn)) = (&events, &committed) {
                node.key_event_queue.push(*lsn, truncations, events.take());
            }
            left.extend(served.send_answers(node, &committed));
        }
    }

    fn send_answers(self, node: &Node, committed: &Result<Lsn, AppendError>) -> Vec<(DatabaseId, Box<[u8]>)> {
        let truncations = self.truncations;
        for ServedClient { entry, reply, nanoseconds } in self.clients {
            let entry = BlockedEntry::of(&entry);
            // Before the answer, so that a client that has it finds its command in the slow log.
            node.slowlog.add_if_slow(nanoseconds, entry.id, &entry.words(), &entry.client);
            entry.blocked.answer(match committed {
                Ok(lsn) => Answer { bytes: reply, lsn: *lsn, truncations },
                Err(error) => {
                    let mut bytes = Vec::new();
                    // Errors look the same in both protocols.
                    ReplyWriter::new(&mut bytes, Protocol::Resp2).error(&CommandError::misconf(error));
                    Answer { bytes, lsn: Lsn::ZERO, truncations }
                }
            });
        }
        self.left
    }
}

/// The slots that must be locked for the first client in the queue that can take something from `key`;
/// `None`: there is no such client.
fn slots_of_first(
    node: &Node,
    (database, key): (DatabaseId, &[u8]),
    now_ms: u64,
) -> Option<SmallVec<[SlotId; 2]>> {
    let own = SlotId::of_key(key);
    let mut scratch = Scratch::default();
    let mut data = node.store.lock(&[own], now_ms, &mut scratch);
    data.select(database);
    let value = Some(data.keyspace(key).peek(key, now_ms)?);
    let in_line = (0..).map_while(|queue_index| data.queued_client(key, queue_index));
    let first =
        in_line.map(|(_, entry)| BlockedEntry::of(entry)).find(|entry| entry.command.can_take(value))?;
    let mut slots: SmallVec<[SlotId; 2]> = [own].into_iter().chain(first.destination()).collect();
    slots.sort_unstable();
    slots.dedup();
    Some(slots)
}
