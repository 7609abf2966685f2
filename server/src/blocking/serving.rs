//! Serves the queues of keys that have changed. The client that came first is served first, whichever worker
//! it belongs to.

use holdfast_ids::{Lsn, SlotId};
use holdfast_storage::log::{AppendError, ReplyPoint};
use holdfast_storage::slots::{DatabaseKey, LockedSlots, QueuedClientRef, Scratch, Serving};
use smallvec::SmallVec;

use crate::client::key_events::Recorder;
use crate::node::Node;

/// The clients that were served, and the work that remains once the slots are unlocked. This is nearly always
/// empty.
#[must_use = "the clients wait for `finish`"]
pub struct Served(Option<Box<ServedClients>>);

struct ServedClients {
    clients: SmallVec<QueuedClientRef, 1>,
    /// The log's reply period and the wall-clock time at which the clients were served.
    reply_period: u64,
    now_ms: u64,
    /// Keys still to be served, because their next client's destination key is in a slot that is not locked.
    left: Vec<DatabaseKey>,
}

/// Serves the clients that wait for keys which the command has changed. Called when the command is done,
/// before its records are committed.
#[inline]
pub fn serve(data: &mut LockedSlots<'_>) -> Served {
    Served(data.take_changed_key().map(|first| serve_all(data, first)))
}

/// Commits changes that no client's request has made, such as an expiry. Blocked clients are served in the
/// same commit. The notifications in `events` are published once the log is committed that far.
///
/// # Errors
/// As [`LockedSlots::commit`].
pub fn commit_and_serve(
    node: &Node,
    mut data: LockedSlots<'_>,
    events: Option<&Recorder>,
) -> Result<Lsn, AppendError> {
    let served = serve(&mut data);
    let committed = commit(node, data, events);
    served.finish(node, &committed);
    committed
}

fn commit(node: &Node, mut data: LockedSlots<'_>, events: Option<&Recorder>) -> Result<Lsn, AppendError> {
    let reply_period = data.reply_period();
    let lsn = data.commit_and_hold()?;
    if events.is_some_and(|events| node.publish(ReplyPoint { lsn, reply_period }, &mut events.take())) {
        drop(data);
        node.channels.deliver();
    }
    Ok(lsn)
}

#[cold]
fn serve_all(data: &mut LockedSlots<'_>, first: DatabaseKey) -> Box<ServedClients> {
    let selected = data.database();
    let reply_period = data.reply_period();
    let now_ms = data.now_ms();
    let mut served =
        Box::new(ServedClients { clients: SmallVec::new(), reply_period, now_ms, left: Vec::new() });
    let mut next = Some(first);
    while let Some(changed) = next {
        data.select(changed.database);
        serve_key(data, changed, &mut served);
        next = data.take_changed_key();
    }
    data.select(selected);
    served
}

fn serve_key(data: &mut LockedSlots<'_>, changed: DatabaseKey, served: &mut ServedClients) {
    if !data.may_change() {
        return;
    }
    let key = &*changed.key;
    let mut place = 0;
    while let Some((number, client)) = data.queued_client(key, place).cloned() {
        let value = data.keyspace(key).peek(key, data.now_ms());
        if value.is_none() && !data.is_deletion_awaited(key) {
            return;
        }
        if !client.can_take(value) {
            place += 1;
            continue;
        }
        if client.destination().is_some_and(|slot| !data.holds(slot)) {
            return served.left.push(changed);
        }
        match client.serve(data, key) {
            Serving::Nothing => place += 1,
            Serving::Gone => data.dequeue_client(key, number),
            Serving::Taken => {
                data.dequeue_client(key, number);
                served.clients.push(client);
            }
        }
    }
}

impl Served {
    /// Sends the served clients their replies, or an error if the commit has failed. Then serves the clients
    /// that were skipped because the slots of their destination keys were not locked.
    #[inline]
    pub fn finish(self, node: &Node, committed: &Result<Lsn, AppendError>) {
        if let Some(served) = self.0 {
            served.finish(node, committed);
        }
    }
}

impl ServedClients {
    #[cold]
    fn finish(self, node: &Node, committed: &Result<Lsn, AppendError>) {
        let now_ms = self.now_ms;
        let mut left = self.send_answers(committed);
        while let Some(changed) = left.pop() {
            let mut scratch = Scratch::default();
            let Some(slots) = slots_of_first(node, &changed, now_ms, &mut scratch) else { continue };
            let events = Recorder::new(&node.config.snapshot());
            let mut data = node.store.lock(&slots, now_ms, &mut scratch);
            if !data.may_change() {
                return;
            }
            if let Some(events) = &events {
                data.set_listener(events);
            }
            let served = serve_all(&mut data, changed);
            left.extend(served.send_answers(&commit(node, data, events.as_ref())));
        }
    }

    fn send_answers(self, committed: &Result<Lsn, AppendError>) -> Vec<DatabaseKey> {
        self.clients.iter().for_each(|client| client.finish(committed, self.reply_period));
        self.left
    }
}

/// Returns the slots that must be locked to serve the first queued client that can take something from the
/// key. Returns `None` if there is no such client.
fn slots_of_first(
    node: &Node,
    changed: &DatabaseKey,
    now_ms: u64,
    scratch: &mut Scratch,
) -> Option<SmallVec<SlotId, 2>> {
    let key = &*changed.key;
    let own = SlotId::from_key(&changed.key);
    let mut data = node.store.lock(&[own], now_ms, scratch);
    data.select(changed.database);
    let value = Some(data.keyspace(key).peek(key, now_ms)?);
    let mut in_line = (0..).map_while(|place| data.queued_client(key, place));
    let (_, first) = in_line.find(|(_, client)| client.can_take(value))?;
    let mut slots: SmallVec<SlotId, 2> = [own].into_iter().chain(first.destination()).collect();
    slots.sort_unstable();
    slots.dedup();
    Some(slots)
}
