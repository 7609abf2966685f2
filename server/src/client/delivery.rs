//! Tracks popped elements for which it is not settled yet whether the client has received them or whether
//! they return to their list. Connections record the outcomes here, and `crate::delivery` applies them to the
//! data.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};

use holdfast_ids::DatabaseId;
use holdfast_ids::{Incarnation, SlotId};
use holdfast_protocol::command_table::CommandId;
use holdfast_protocol::glob;
use holdfast_storage::platform::locks::Mutex;
use holdfast_storage::slots::in_flight::{self, Ticket};
use holdfast_storage::slots::session_notes::NotedRequest;
use holdfast_storage::slots::{LockedSlots, Pop};
use holdfast_storage::store::Store;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::clients::ClientInfo;
use super::resets::Resets;
use crate::config::Config;
use crate::platform;
use crate::platform::sabotage::{self, Switch};

/// After an orderly close, a connection waits this long for TCP's acknowledgement of its last replies, ms.
const LAST_ACKNOWLEDGEMENT_MS: u64 = 5000;
/// Interval between two checks for that acknowledgement, ms.
const CHECK_PERIOD_MS: u64 = 10;
/// For this long after a member has failed, a client's close does not confirm the receipt of popped elements,
/// ms. A Celery worker that loses one connection closes its other connections, and drops the tasks that it
/// has just read from them.
const AFTER_FAILURE_MS: u64 = 5000;
/// A pop also deletes in-flight elements whose receipt is confirmed. It does so in at most this many of the
/// slots that its request has locked.
const SETTLED_SLOTS_MAX: usize = 32;
/// A forwarder remembers a confirmed ticket for this many ms, unless there are more than [`REMEMBERED_MAX`].
/// The time is longer than a silent master remains unnoticed.
const REMEMBERED_MS: u64 = 30_000;
const REMEMBERED_MAX: usize = 16_384;

/// [`Ticket::holder`] for the clients of all proxies. No member knows whether a proxy runs, so such a ticket
/// expires only when it is not renewed.
pub const PROXY_HOLDER: u32 = u32::MAX;

fn is_at_least_once(key: &[u8], config: &Config) -> bool {
    config.at_least_once_keys.iter().any(|pattern| glob::matches(pattern.as_bytes(), key))
}

/// Suggests a value of `at-least-once-keys` that also covers the queues of known job libraries on which these
/// clients are blocked. Returns an empty string if all such queues are already covered.
pub fn advice(clients: &[Arc<ClientInfo>], config: &Config) -> String {
    /// The lists of Sidekiq, Celery, RQ, Resque and Huey.
    const LIBRARIES: [&[&str]; 5] = [
        &["queue:*"],
        &["celery", "celery:[0-9]", "celery??[0-9]"],
        &["rq:queue:*"],
        &["resque:queue:*"],
        &["huey.redis.*"],
    ];
    /// Limits both how many arguments of each request are inspected, and how many bytes such an argument may
    /// have.
    const LOOKED_AT_MAX: usize = 128;
    let mut missing = std::collections::BTreeSet::new();
    for request in clients.iter().filter_map(|client| client.wait.awaited_pop.lock().clone()) {
        for key in request.iter().take(LOOKED_AT_MAX).filter(|key| key.len() <= LOOKED_AT_MAX) {
            let library =
                LIBRARIES.iter().find(|own| own.iter().any(|pattern| glob::matches(pattern.as_bytes(), key)));
            missing.extend(
                library.filter(|_| !is_at_least_once(key, config)).into_iter().flat_map(|own| *own).copied(),
            );
        }
    }
    let known = config
        .at_least_once_keys
        .iter()
        .map(|pattern| &**pattern)
        .filter(|pattern| !missing.is_empty() && !missing.contains(pattern));
    let word = |pattern: &str| {
        if pattern.bytes().all(|byte| byte.is_ascii_graphic() && !b"\"'".contains(&byte)) {
            pattern.to_owned()
        } else {
            holdfast_protocol::resp::quoting::quoted(pattern.as_bytes())
        }
    };
    Vec::from_iter(known.chain(missing.iter().copied()).map(word)).join(" ")
}

/// Prepares for [`Deliveries::take_pop`], before a command pops from one of `keys`.
#[inline(never)]
pub fn expect_pop<'k>(data: &mut LockedSlots<'_>, mut keys: impl Iterator<Item = &'k [u8]>, config: &Config) {
    data.expect_pop();
    if config.maxmemory > 0 && keys.any(|key| is_at_least_once(key, config)) {
        data.expect_flight();
    }
}

/// Whether this command is a pop that can be undone, or whose elements can be kept in flight until the client
/// confirms their receipt.
#[inline]
pub fn is_pop(id: CommandId) -> bool {
    use CommandId::{
        Blmpop, Blpop, Brpop, Bzmpop, Bzpopmax, Bzpopmin, Lmpop, Lpop, Rpop, Zmpop, Zpopmax, Zpopmin,
    };
    matches!(
        id,
        Lpop | Rpop
            | Lmpop
            | Blpop
            | Brpop
            | Blmpop
            | Zpopmin
            | Zpopmax
            | Zmpop
            | Bzpopmin
            | Bzpopmax
            | Bzmpop
    )
}

/// Returns the number by which delivery tickets identify one run of a node's process.
pub fn process_of(incarnation: Incarnation) -> u32 {
    incarnation.0 as u32
}

/// Popped elements on their way to a client.
pub enum Taken {
    /// The elements return to their list if no byte of the reply is sent.
    Plain(Pop),
    /// The elements return to their list unless the client's receipt of them is confirmed.
    InFlight(Ticket),
}

/// Elements that were popped for a blocked client. The elements return to their list if this value is dropped
/// before the client's connection has claimed them.
pub struct Unclaimed(Arc<Deliveries>, Option<Taken>);

impl Unclaimed {
    /// Wraps `taken`, so that its elements return to their list unless they are claimed.
    pub fn new(deliveries: &Arc<Deliveries>, taken: Taken) -> Self {
        Self(deliveries.clone(), Some(taken))
    }

    /// The ticket, if the elements are in flight.
    pub fn ticket(&self) -> Option<&Ticket> {
        if let Some(Taken::InFlight(ticket)) = &self.1 { Some(ticket) } else { None }
    }

    /// Transfers ownership of the elements to the client's connection, so that dropping this value no longer
    /// returns them to their list.
    pub fn claim(mut self) -> Option<Taken> {
        self.1.take()
    }
}

impl Drop for Unclaimed {
    fn drop(&mut self) {
        match self.1.take() {
            Some(Taken::Plain(pop)) => self.0.undo([pop]),
            Some(Taken::InFlight(ticket)) => self.0.post(Fate::NotReceived, [ticket]),
            None => {}
        }
    }
}

/// What happened to the popped elements of a ticket. The node that the client is connected to reports this to
/// the master of the slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Fate {
    /// The client has the elements.
    Received,
    /// TCP has acknowledged the reply, and then the connection was closed in an orderly way.
    Closed,
    /// The connection has ended in any other way, so the receipt is not confirmed.
    NotReceived,
    /// It is not known yet whether the client has received the elements.
    Held,
    /// The reply was written, and then the client has reset the connection.
    Reset,
}

/// Work that waits for `crate::delivery`.
#[derive(Default)]
pub struct Pending {
    /// Pops to undo.
    pub pops: Vec<Pop>,
    /// The reported outcomes that wait to be processed, each with its ticket. Confirmed tickets that are kept
    /// in `received` are not listed here.
    pub notices: Vec<(Fate, Ticket)>,
    /// Confirmed tickets by slot, with the time at which the slot's first ticket arrived. The slot's next pop
    /// deletes their elements in its own record, which saves a round of replication for each job. It also
    /// means that a crash repeats at most the last pop of a connection.
    pub received: BTreeMap<SlotId, (u64, Vec<Ticket>)>,
    /// The jobs that have returned to their lists because a client reset its connection.
    pub resets: Resets,
    /// The clients that may have unconfirmed tickets, and are therefore checked periodically.
    watched: Vec<Arc<ClientInfo>>,
    /// The newest tickets that forwarded clients have confirmed, each with the time (monotonic clock, ms).
    remembered: VecDeque<(u64, Ticket)>,
}

/// The node's state for tracking whether clients have received the elements that they popped.
#[derive(Default)]
pub struct Deliveries {
    /// The number by which tickets identify this process; see [`process_of`].
    pub process: AtomicU32,
    /// The pending work. Do not lock a slot while holding this mutex.
    pub pending: Mutex<Pending>,
    /// Notified when there is new work.
    pub has_work: Notify,
    /// The number of batches of work that were taken from `pending` and are not finished yet.
    pub under_way: AtomicU64,
    /// Locked while work that was taken from `pending` is applied to this node's slots.
    pub applying: Mutex<()>,
    next_number: AtomicU64,
    /// Until this time, a client's close does not confirm the receipt of popped elements (monotonic clock,
    /// ms).
    doubts_until_ms: AtomicU64,
}

impl Deliveries {
    /// Creates the initial state when the node starts.
    pub fn new(store: &Store) -> Self {
        Self { process: process_of(store.directory().identity().incarnation).into(), ..Self::default() }
    }

    /// Takes what a command has just popped for `client` ([`LockedSlots::expect_pop`]). Elements of
    /// `at-least-once-keys` are kept in flight. For `blocked_ns`, see [`Resets::on_pop`], and for
    /// `noted_for`, see [`Pop::noted_for`].
    #[inline(never)]
    pub fn take_pop(
        &self,
        data: &mut LockedSlots<'_>,
        client: &ClientInfo,
        config: &Config,
        blocked_ns: Option<u64>,
        noted_for: Option<NotedRequest>,
    ) -> Option<Taken> {
        let mut pop = data.take_pop()?;
        pop.noted_for = noted_for;
        if !pop.is_of_list()
            || !is_at_least_once(pop.key(), config)
            || sabotage::is_on(Switch::PopsNotKeptInFlight)
        {
            return Some(Taken::Plain(pop));
        }
        let issuer = self.process.load(Relaxed);
        let holder =
            Some(client.receipts.holder.load(Relaxed)).filter(|holder| *holder != 0).unwrap_or(issuer);
        let kept =
            data.keep_in_flight(&pop, holder, issuer, |count| self.next_number.fetch_add(count, Relaxed));
        // A refusal is not expected here, because the log has just accepted the pop under the same locks. If
        // it happens, it is too late to fail the pop. Treat it as a plain pop, which can still be undone if
        // the reply is not sent.
        let Ok(ticket) = kept else { return Some(Taken::Plain(pop)) };
        let mut pending = self.pending.lock();
        pending.resets.on_pop(data, &pop, &ticket, blocked_ns);
        let held = data.ids().take(SETTLED_SLOTS_MAX);
        let received: Vec<_> = held.filter_map(|slot| pending.received.remove(&slot)).collect();
        drop(pending);
        let mut tickets = received.iter().flat_map(|(_, tickets)| tickets);
        // A refusal is ignored: the elements then stay in flight, and at worst are delivered a second time.
        let _ = tickets.try_for_each(|ticket| data.settle(ticket));
        Some(Taken::InFlight(ticket))
    }

    /// Gives `client` a ticket; see [`super::receipts::Receipts`]. `unwritten_bytes` is the number of bytes
    /// that must still be written to the socket until the reply is complete, or `None` if the reply is held
    /// back.
    pub fn add_ticket(&self, client: &Arc<ClientInfo>, ticket: Ticket, unwritten_bytes: Option<usize>) {
        if client.receipts.add(ticket, unwritten_bytes) {
            self.pending.lock().watched.push(client.clone());
            self.has_work.notify_one();
        }
    }

    /// Queues these pops to be undone, which returns their elements to their lists.
    pub fn undo(&self, pops: impl IntoIterator<Item = Pop>) {
        self.pending.lock().pops.extend(pops);
        self.has_work.notify_one();
    }

    /// Whether all elements that are to return to their lists have returned, as far as that is possible.
    pub fn has_returned_all(&self) -> bool {
        let Some(_applying) = self.applying.try_lock() else { return false };
        let pending = self.pending.lock();
        pending.pops.is_empty() && pending.notices.iter().all(|(fate, _)| *fate != Fate::NotReceived)
    }

    /// Records what happened to the elements of these tickets.
    pub fn post(&self, fate: Fate, tickets: impl IntoIterator<Item = Ticket>) {
        for ticket in tickets {
            let mut pending = self.pending.lock();
            match fate {
                Fate::Received => {
                    let of_slot = pending.received.entry(ticket.slot());
                    of_slot.or_insert_with(|| (platform::monotonic_ms(), Vec::new())).1.push(ticket);
                }
                _ => pending.notices.push((fate, ticket)),
            }
            self.has_work.notify_one();
        }
    }

    /// As [`Self::post`], for a proxy, which may repeat a report without end. The report is dropped if much
    /// work is pending. Its elements are then at worst delivered again.
    pub fn post_from_proxy(&self, fate: Fate, ticket: Ticket) {
        const PENDING_BYTES_MAX: usize = 32 << 20;
        let pending = self.pending.lock();
        let count =
            pending.notices.len() + pending.received.get(&ticket.slot()).map_or(0, |(_, all)| all.len());
        drop(pending);
        if count.saturating_mul(size_of::<Ticket>() + ticket.key.len()) <= PENDING_BYTES_MAX {
            self.post(fate, [ticket]);
        }
    }

    /// Removes and returns the tickets of `client` that are now confirmed. A new request from the client
    /// shows that it has received the earlier replies.
    #[inline]
    pub fn take_confirmed(&self, client: &ClientInfo) -> Vec<Ticket> {
        match client.socket.get() {
            Some(socket) if client.receipts.has_tickets() => {
                self.remember(client, client.receipts.take_acknowledged(socket))
            }
            _ => Vec::new(),
        }
    }

    /// Keeps a copy of the confirmed `tickets` for [`Self::repeat_confirmations`], and returns them.
    fn remember(&self, client: &ClientInfo, tickets: Vec<Ticket>) -> Vec<Ticket> {
        if !tickets.is_empty() && client.service.is_forwarded.load(Relaxed) {
            let now_ms = platform::monotonic_ms();
            let remembered = &mut self.pending.lock().remembered;
            remembered.extend(tickets.iter().map(|ticket| (now_ms, ticket.clone())));
            let old = remembered.partition_point(|(at_ms, _)| at_ms + REMEMBERED_MS < now_ms);
            remembered.drain(..old.max(remembered.len().saturating_sub(REMEMBERED_MAX)));
        }
        tickets
    }

    /// Reports the newest confirmations again. Call this when there is a new master: its predecessor may have
    /// failed before it logged them, and the jobs would then run a second time.
    pub fn repeat_confirmations(&self) {
        let remembered = self.pending.lock().remembered.clone();
        self.post(Fate::Received, remembered.into_iter().map(|(_, ticket)| ticket));
    }

    /// Forgets the tickets of a session that was interrupted before their replies were sent. The next master
    /// finds these tickets in the session's notes. If the session is not resumed, no node renews them, and
    /// their elements return to their lists.
    pub fn leave_to_next_master(client: &ClientInfo) {
        client.receipts.take(usize::MAX);
    }

    /// Call this when input of `client` has been read.
    #[inline]
    pub fn on_request(&self, client: &ClientInfo) {
        if client.receipts.has_tickets() {
            self.post(Fate::Received, self.take_confirmed(client));
        }
    }

    /// Decides, for the tickets that remain when a connection ends, whether the client has received their
    /// elements. The socket must still be open. An orderly close must count as a receipt, because otherwise
    /// every run of `redis-cli BRPOP` would get the same element again.
    pub async fn end_connection(&self, client: &ClientInfo) {
        let receipts = &client.receipts;
        if let Some(socket) = client.socket.get().filter(|_| receipts.has_ended_in_order.load(Relaxed)) {
            let until_ms = platform::monotonic_ms() + LAST_ACKNOWLEDGEMENT_MS;
            while receipts.has_tickets() && socket.is_intact() && platform::monotonic_ms() < until_ms {
                self.post(Fate::Closed, receipts.take_acknowledged(socket));
                if receipts.has_tickets() {
                    platform::sleep_ms(CHECK_PERIOD_MS).await;
                }
            }
        }
        if receipts.has_tickets() && client.socket.get().is_some_and(|socket| !socket.is_intact()) {
            // The client's reset can arrive before TCP has acknowledged the reply, so take all tickets whose
            // replies were written.
            self.post(Fate::Reset, receipts.take_written());
        }
        self.post(Fate::NotReceived, receipts.take(usize::MAX));
    }

    /// Records that the link to a member has ended while that member was forwarding clients. For a while
    /// afterwards, closing a connection does not confirm a receipt.
    pub fn note_failure(&self) {
        self.doubts_until_ms.store(platform::monotonic_ms() + AFTER_FAILURE_MS, Relaxed);
    }

    /// Whether [`Fate::Closed`] counts as a receipt now.
    pub fn does_close_confirm(&self) -> bool {
        platform::monotonic_ms() >= self.doubts_until_ms.load(Relaxed)
    }

    /// Confirms the tickets whose confirmation time has passed. If `renews` is set, posts [`Fate::Held`] for
    /// the other tickets.
    pub fn check_clients(&self, confirm_ms: u64, renews: bool) {
        let watched = self.pending.lock().watched.clone();
        for client in &watched {
            if let Some(socket) = client.socket.get() {
                self.post(
                    Fate::Received,
                    self.remember(client, client.receipts.take_timed_out(socket, confirm_ms)),
                );
            }
            if renews {
                self.post(Fate::Held, client.receipts.tickets());
            }
        }
        self.pending.lock().watched.retain(|client| client.receipts.stays_watched());
    }

    /// Whether no work waits, and no client has a ticket.
    pub fn is_idle(&self) -> bool {
        let Pending { pops, notices, received, watched, .. } = &*self.pending.lock();
        pops.is_empty() && notices.is_empty() && received.is_empty() && watched.is_empty()
    }
}

/// How many elements are in flight on this node. A slot that stays locked, as by a long script, is left out.
pub fn count_in_flight(store: &Store) -> u64 {
    const TRIES: usize = 1000;
    let count_of = |id| {
        (0..TRIES).find_map(|_| {
            let mut count = None;
            store.slots().with_if_unlocked(id, |slot| count = Some(in_flight::count(slot)));
            count
        })
    };
    slots_in_flight(store).filter_map(count_of).sum()
}

/// The slots that have elements in flight.
pub fn slots_in_flight(store: &Store) -> impl Iterator<Item = SlotId> + '_ {
    store.slots().counts(DatabaseId::IN_FLIGHT).keys.occupied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_that_repeats_a_report_takes_limited_memory() {
        let key = vec![0; 1 << 20].into();
        let ticket =
            Ticket { key, database: 0, is_from_right: false, holder: 0, issuer: 0, number: 0, count: 1 };
        let deliveries = Deliveries::default();
        (0..40).for_each(|_| deliveries.post_from_proxy(Fate::Held, ticket.clone()));
        assert_eq!(deliveries.pending.lock().notices.len(), 32);
    }
}
