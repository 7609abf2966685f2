//! Client-side caches (CLIENT TRACKING): which clients may have cached which keys, and who is notified when
//! one of them changes. Replicated changes cause notifications just as local ones do, so clients of replicas
//! are notified, too.

/// The table of keys that clients have read.
mod read_keys;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use holdfast_ids::SlotId;
use holdfast_protocol::resp::{Protocol, ReplyWriter};
use holdfast_storage::mutation::{DeleteReason, Mutation};
use holdfast_storage::mutations_of;
use holdfast_storage::platform::locks::Mutex;
use holdfast_storage::slots::ChangeObserver;

use super::clients::{ClientInfo, memory_of_name};
use super::pubsub::send_to_clients;
use crate::acl::Users;
use read_keys::{ReadKeys, Readers};

/// The channel on which a client without RESP3 is notified, through another client that has subscribed to it.
const CHANNEL: &[u8] = b"__redis__:invalidate";

/// For which keys a client is notified.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TrackingMode {
    /// The keys that the client has read.
    Read,
    /// The keys that the client has read right after CLIENT CACHING YES.
    OptIn,
    /// The keys that the client has read, except right after CLIENT CACHING NO.
    OptOut,
    /// All keys that begin with one of the client's prefixes.
    Broadcast,
}

/// Which request CLIENT CACHING applies to.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Caching {
    /// CLIENT CACHING was not called.
    #[default]
    Unset,
    /// CLIENT CACHING applies to the next request.
    NextRequest,
    /// CLIENT CACHING applies to the current request.
    ThisRequest,
}

/// What a client has asked for with CLIENT TRACKING.
#[derive(Clone)]
pub struct Tracker {
    /// The client.
    pub client: Arc<ClientInfo>,
    /// For which keys the client is notified.
    pub mode: TrackingMode,
    /// The client is not notified of its own changes (NOLOOP).
    pub no_loop: bool,
    /// The client that gets the notifications instead of this client (REDIRECT).
    pub redirect: Option<Arc<ClientInfo>>,
    /// The prefixes for [`TrackingMode::Broadcast`], in ascending order. No prefix begins with another one.
    /// An empty list means all keys.
    pub prefixes: Vec<Box<[u8]>>,
    /// The node's users. In broadcast mode a client is notified only of keys that its user may read.
    pub users: Arc<Users>,
}

impl Tracker {
    /// Whether the client's REDIRECT target has disconnected.
    pub fn is_broken(&self) -> bool {
        self.redirect.as_ref().is_some_and(|other| other.killed.load(Ordering::Relaxed))
    }

    /// Returns the client's tracked prefix that matches `key`, or `None` if the client is not notified of
    /// this key.
    fn prefix_of(&self, key: &[u8]) -> Option<&[u8]> {
        if self.prefixes.is_empty() {
            return Some(&[]);
        }
        // Only the last prefix that sorts at or before the key can match. Any string between a matching
        // prefix and the key would begin with that prefix, and prefixes do not overlap.
        let end = self.prefixes.partition_point(|prefix| **prefix <= *key);
        let prefix = self.prefixes[..end].last()?;
        key.starts_with(prefix).then_some(&**prefix)
    }
}

/// Identifies a request by its client's id, and by the number of requests that its worker has run.
type Request = (u64, u64);

#[derive(Default)]
struct State {
    trackers: BTreeMap<u64, Tracker>,
    read_keys: ReadKeys,
    /// Clients of [`TrackingMode::Broadcast`].
    broadcasts: Vec<u64>,
    /// The request and the slot that last caused an invalidation of all keys. They are used to send only one
    /// invalidation for a flush of many slots.
    emptied: Option<(Request, u16)>,
}

/// Stats for INFO.
pub struct Sizes {
    /// Clients that are notified of changes.
    pub clients: usize,
    /// The number of keys that at least one tracking client has read.
    pub keys: usize,
    /// Keys that were read, each counted once per reader.
    pub items: usize,
    /// Prefixes of [`TrackingMode::Broadcast`].
    pub prefixes: usize,
}

thread_local! {
    /// The client whose request this worker runs, and the request's number.
    static ACTOR: Cell<Request> = const { Cell::new((0, 0)) };
    /// The keys that the current command has changed, each with the client that changed it. Clients in
    /// [`TrackingMode::Broadcast`] have not been notified of these keys yet.
    static CHANGED: RefCell<Vec<(Box<[u8]>, u64)>> = const { RefCell::new(Vec::new()) };
}

/// The node's clients with a cache.
#[derive(Default)]
pub struct Tracking {
    count: AtomicUsize,
    state: Mutex<State>,
    /// The value of `tracking-table-max-keys`. 0 means no limit.
    keys_max: AtomicUsize,
    /// The maximum number of bytes that a client may leave unread. 0 means no limit.
    hard_bytes: AtomicUsize,
}

impl Tracking {
    /// Applies the configuration.
    pub fn configure(&self, keys_max: usize, hard_bytes: usize) {
        self.keys_max.store(keys_max, Ordering::Relaxed);
        self.keep_to_limit(&mut self.state.lock());
        self.hard_bytes.store(hard_bytes, Ordering::Relaxed);
    }

    /// Whether any client is notified of changes.
    pub fn is_on(&self) -> bool {
        self.count.load(Ordering::Relaxed) > 0
    }

    /// How many clients have a cache, and how many keys are in the table.
    pub fn sizes(&self) -> Sizes {
        let state = self.state.lock();
        let prefixes = |tracker: &Tracker| match tracker.mode {
            TrackingMode::Broadcast => tracker.prefixes.len().max(1),
            _ => 0,
        };
        Sizes {
            clients: state.trackers.len(),
            keys: state.read_keys.key_count(),
            items: state.read_keys.reader_count(),
            prefixes: state.trackers.values().map(prefixes).sum(),
        }
    }

    /// Called when this worker begins to run a request of this client.
    pub fn begin_request(&self, client: u64) {
        if self.is_on() {
            let (_, requests) = ACTOR.get();
            ACTOR.set((client, requests + 1));
        }
    }

    /// CLIENT TRACKING ON: notifies the client from now on.
    pub fn start(&self, tracker: Tracker) {
        let mut state = self.state.lock();
        let id = tracker.client.id;
        let bytes = tracker.prefixes.iter().map(|prefix| memory_of_name(prefix)).sum();
        tracker.client.memory.prefixes_bytes.store(bytes, Ordering::Relaxed);
        let redirect_id = tracker.redirect.as_ref().map_or(0, |other| other.id);
        tracker.client.tracking.redirect_id.store(redirect_id, Ordering::Relaxed);
        state.broadcasts.retain(|known| *known != id);
        state.broadcasts.extend((tracker.mode == TrackingMode::Broadcast).then_some(id));
        state.trackers.insert(id, tracker);
        self.count.store(state.trackers.len(), Ordering::Relaxed);
    }

    /// CLIENT TRACKING OFF, or the client has disconnected. The keys that it has read stay in the table until
    /// they change.
    pub fn end(&self, client: u64) {
        if self.is_on() {
            let mut state = self.state.lock();
            if let Some(tracker) = state.trackers.remove(&client) {
                tracker.client.memory.prefixes_bytes.store(0, Ordering::Relaxed);
            }
            state.broadcasts.retain(|known| *known != client);
            self.count.store(state.trackers.len(), Ordering::Relaxed);
            if state.trackers.is_empty() {
                *state = State::default();
            }
        }
    }

    /// Tells a client, or its REDIRECT target, that all keys have changed.
    pub fn invalidate_all(&self, tracker: &Tracker) {
        let _state = self.state.lock();
        self.notify(tracker, None);
    }

    /// Runs `work` while no other thread is sending a notification.
    pub fn between_notifications<R>(&self, work: impl FnOnce() -> R) -> R {
        let _state = self.is_on().then(|| self.state.lock());
        work()
    }

    /// Returns a client's tracking options, or `None` if the client has not enabled tracking.
    pub fn of(&self, client: u64) -> Option<Tracker> {
        self.state.lock().trackers.get(&client).cloned()
    }

    /// Notes that the client may cache these keys. Called while their slots are held.
    pub fn note_read<'k>(&self, client: u64, keys: impl Iterator<Item = &'k [u8]>) {
        let state = &mut *self.state.lock();
        for key in keys {
            state.read_keys.add(key, client, |reader| state.trackers.contains_key(&reader));
        }
        self.keep_to_limit(state);
    }

    /// Removes keys while there are more than `tracking-table-max-keys` allows. Clients that have read such a
    /// key are told that it has changed, and must read it again.
    fn keep_to_limit(&self, state: &mut State) {
        let keys_max = self.keys_max.load(Ordering::Relaxed);
        while keys_max > 0 && state.read_keys.weight() > keys_max {
            let Some((key, readers)) = state.read_keys.take_any() else { break };
            self.notify_readers(state, &key, &readers, 0);
        }
    }

    /// Notifies all clients that have read this key, except for `actor` if it does not want to be notified of
    /// its own changes.
    fn notify_readers(&self, state: &State, key: &[u8], readers: &Readers, actor: u64) {
        for tracker in readers.iter().filter_map(|reader| state.trackers.get(reader)) {
            if tracker.mode != TrackingMode::Broadcast && !(tracker.no_loop && tracker.client.id == actor) {
                self.notify(tracker, Some(&[key]));
            }
        }
    }

    fn changed_key(&self, key: &[u8], actor: u64) {
        let state = &mut *self.state.lock();
        if !state.broadcasts.is_empty() {
            CHANGED.with_borrow_mut(|changed| changed.push((key.into(), actor)));
        }
        if let Some(readers) = state.read_keys.take(key) {
            self.notify_readers(state, key, &readers, actor);
        }
    }

    /// Notifies the clients of [`TrackingMode::Broadcast`] of all keys that the present command has changed,
    /// with one message for each of their prefixes.
    fn broadcast(&self, state: &State) {
        let changed = CHANGED.take();
        if changed.is_empty() {
            return;
        }
        for tracker in state.broadcasts.iter().filter_map(|id| state.trackers.get(id)) {
            let is_own = |actor: u64| tracker.no_loop && tracker.client.id == actor;
            let Some(user) = tracker.users.table().get(tracker.client.user.get().as_bytes()).cloned() else {
                continue;
            };
            if changed
                .iter()
                .any(|(key, _)| user.may_read_in_some_databases(key) && tracker.prefix_of(key).is_some())
            {
                // Invalidate everything: the client may have cached the key, but must not learn its name.
                self.notify(tracker, None);
            }
            let others = changed.iter().filter(|(key, actor)| !is_own(*actor) && user.may_read(key));
            let mut meant: Vec<(&[u8], &[u8])> =
                others.filter_map(|(key, _)| Some((tracker.prefix_of(key)?, &**key))).collect();
            meant.sort_unstable();
            meant.dedup();
            for same_prefix in meant.chunk_by(|one, next| one.0 == next.0) {
                let keys: Vec<&[u8]> = same_prefix.iter().map(|(_, key)| *key).collect();
                self.notify(tracker, Some(&keys));
            }
        }
    }

    /// Notifies one client, or its REDIRECT target. `None`: all keys have changed.
    fn notify(&self, tracker: &Tracker, keys: Option<&[&[u8]]>) {
        let to = tracker.redirect.as_ref().unwrap_or(&tracker.client);
        let speaks_resp3 = to.options.resp3.load(Ordering::Relaxed);
        let mut bytes = Vec::new();
        let mut message = ReplyWriter::new(&mut bytes, Protocol::Resp3);
        if tracker.is_broken() {
            if !tracker.client.options.resp3.load(Ordering::Relaxed) {
                return;
            }
            message.push(2);
            message.bulk(b"tracking-redir-broken");
            message.integer(to.id as i64);
            return self.send(&tracker.client, bytes);
        }
        if speaks_resp3 {
            message.push(2);
            message.bulk(b"invalidate");
        } else if tracker.redirect.is_some() && to.is_subscriber() {
            message.push(3);
            message.bulk(b"message");
            message.bulk(CHANNEL);
        } else {
            // RESP2 has no push messages, so this client cannot be notified.
            return;
        }
        match keys {
            Some(keys) => {
                message.array(keys.len());
                keys.iter().for_each(|key| message.bulk(key));
            }
            None if speaks_resp3 => message.null(),
            None => message.raw(b"*-1\r\n"),
        }
        self.send(to, bytes);
    }

    fn send(&self, to: &Arc<ClientInfo>, message: Vec<u8>) {
        send_to_clients([to], message, self.hard_bytes.load(Ordering::Relaxed));
    }

    /// Called for FLUSHALL or FLUSHDB. Everything that clients have cached is invalid, even if there was
    /// nothing to delete. Clients are notified once per request.
    pub fn on_flush(&self) {
        let request = ACTOR.get();
        if self.is_on() && self.state.lock().emptied.is_none_or(|(before, _)| before != request) {
            self.changed_all(SlotId::new(0));
        }
    }

    /// Called when a slot was emptied, or when all data were replaced (`None`).
    fn changed_all(&self, slot: Option<SlotId>) {
        let state = &mut *self.state.lock();
        self.broadcast(state);
        // One FLUSHALL empties one slot after the other, in ascending order. Notify only once for all of
        // them. A replica has no request number, so there the ascending order identifies one flush.
        let request = ACTOR.get();
        let position = slot.map(|slot| (request, slot.number()));
        let continues = |(before, last): (Request, u16), (request, slot): (Request, u16)| {
            before == request && (request.1 > 0 || slot > last)
        };
        let is_notified = state.emptied.zip(position).is_some_and(|(last, now)| continues(last, now));
        state.emptied = position;
        if !is_notified {
            state.trackers.values().for_each(|tracker| self.notify(tracker, None));
            state.read_keys = ReadKeys::default();
        }
    }
}

impl ChangeObserver for Tracking {
    fn changed(&self, slot: SlotId, mutation: &Mutation<'_>) {
        if !self.is_on() {
            return;
        }
        let actor = match mutation {
            // Expiry and eviction are not attributed to any client, even if a request triggered them.
            Mutation::Delete { reason: DeleteReason::Expired | DeleteReason::Evicted, .. }
            | Mutation::FieldsExpired { .. } => 0,
            _ => ACTOR.get().0,
        };
        #[deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]
        match mutation {
            Mutation::FlushSlot | Mutation::SwapDatabases { .. } => self.changed_all(Some(slot)),
            Mutation::Rename { from, to } => {
                self.changed_key(from, actor);
                self.changed_key(to, actor);
            }
            Mutation::Copy { to, .. } | Mutation::Move { key: to, .. } => self.changed_key(to, actor),
            Mutation::Database { .. } => {}
            mutations_of!(
                Replacing, Expiry, MoreItems, String, Hash, List, Set, SortedSet, Stream, Json, Extension
            ) => {
                if let Some(key) = mutation.key() {
                    self.changed_key(key, actor);
                }
            }
        }
    }

    fn changes_reported(&self) {
        if self.is_on() && ACTOR.get().1 == 0 {
            // On a replica there is no request number that tells two flushes apart. So forget the last flush,
            // and let the next record that empties a slot cause a new invalidation.
            self.state.lock().emptied = None;
        }
        if CHANGED.with_borrow(|changed| !changed.is_empty()) {
            self.broadcast(&self.state.lock());
        }
    }

    fn replaced(&self) {
        if self.is_on() {
            self.changed_all(None);
        }
    }
}
