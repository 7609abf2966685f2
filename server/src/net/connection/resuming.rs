//! Begins a session that is to survive elections. If the session was interrupted on an earlier master, its
//! notes in the log say which requests have run, and what the client is still owed (decision 0035).

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_ids::{Epoch, Lsn};
use holdfast_storage::log::ReplyPoint;
use holdfast_storage::slots::session_notes::SessionId;
use holdfast_storage::standby::source::is_in_history;

use super::{Connection, disconnected};
use crate::admin::wait::when_durable;
use crate::client::delivery::{Fate, Taken};
use crate::client::forwarding::journal::Journal;
use crate::client::forwarding::messages::{Kind, MovedSession, Start};
use crate::client::forwarding::recovery::{NoteIndex, Recovered, search_start};
use crate::client::forwarding::replay::Replay;
use crate::client::forwarding::resumption::{Resumable, Resumption, Unresumed};
use crate::client::session::saved::{login_of, wait_of};
use crate::client::stream::FromClient;
use crate::config::WriteAck;
use crate::node::Node;
use crate::platform::sabotage::{self, Switch};
use crate::request::resumable::{count_unresumed, save_state};
use crate::{platform, scripting};

/// Interval between two checks whether this node has begun to serve as master, ms.
const CHECK_PERIOD_MS: u64 = 2;
/// Interval between two checks whether a replica has joined this master, ms.
const COPIES_PERIOD_MS: u64 = 20;
/// Recovered replies wait at most this many ms for replicas. That is longer than the default of
/// `last-replica-wait`, and shorter than the timeout that clients are advised to use.
const COPIES_MS_MAX: u64 = 15_000;
/// A session waits at most this many ms until this node serves as master and has read its notes.
const RECOVERY_MS_MAX: u64 = 30_000;
/// The notes stay in memory for this many ms. A session that comes later reads them again.
const NOTES_KEPT_MS: u64 = 30_000;

/// Why a session is not resumed on this node.
enum Obstacle {
    /// This node is not the master of the session's epoch. The next master may resume the session.
    NotMaster,
    Final(Unresumed),
}

impl From<Unresumed> for Obstacle {
    fn from(why: Unresumed) -> Self {
        Self::Final(why)
    }
}

impl Connection {
    /// Initializes the session from `start`, and gives it a journal if it is forwarded.
    ///
    /// # Errors
    /// When the session cannot be restored or resumed.
    pub(super) async fn begin_resumable(&mut self, start: Start, resumable: Resumable) -> io::Result<()> {
        let Resumable { id, resumption } = resumable;
        let Some(resumption) = resumption else {
            self.begin(start).await?;
            // A request that was blocked in a handover keeps its wait, even before it has run on this master.
            let wait = self.session.retry.queue_position.as_ref().map(wait_of);
            self.begin_journal(Journal::new(id, 0, 0, 0), |journal| {
                journal.assume_state_known();
                wait.into_iter().for_each(|wait| journal.block(wait));
            });
            self.submit();
            return Ok(());
        };
        match self.resume(start, id, &resumption).await {
            Ok(()) => {
                self.worker.node.stats.resumed_sessions.add(1);
                return Ok(());
            }
            Err(Obstacle::NotMaster) => _ = self.session.info.service.session_epoch.interrupt(|_| true),
            Err(Obstacle::Final(why)) => count_unresumed(&self.worker.node, &self.session.info, why),
        }
        Err(disconnected())
    }

    /// Gives the session `journal`, unless the client's socket is on this node. In that case the connection
    /// would not survive this master anyway.
    fn begin_journal(&mut self, mut journal: Box<Journal>, prepare: impl FnOnce(&mut Journal)) {
        if matches!(self.input, FromClient::Forwarded(_)) {
            save_state(&self.worker.node, &mut self.session, &mut journal);
            prepare(&mut journal);
            self.outlet.output.borrow_mut().journal = Some(journal);
        }
    }

    async fn resume(&mut self, start: Start, id: SessionId, resumption: &Resumption) -> Result<(), Obstacle> {
        let (node, info) = (self.worker.node.clone(), self.session.info.clone());
        let epoch = info.service.session_epoch.epoch().ok_or(Obstacle::NotMaster)?;
        let must_leave = async {
            while !info.killed.load(Ordering::Acquire) && !info.service.session_epoch.is_recalled() {
                info.wake.received().await;
            }
        };
        let (mut recovered, end, skipped_writes) = tokio::select! {
            biased;
            () = must_leave => return Err(Obstacle::NotMaster),
            found = platform::within_ms(RECOVERY_MS_MAX, recover(&node, epoch, id, resumption)) => {
                found.ok_or(Obstacle::NotMaster)??
            }
        };
        self.restore(start, &mut recovered, resumption).await.map_err(|_| Unresumed::Refused)?;
        // From here on nothing waits, so the reply gate notices any later truncation of the log.
        if node.store.log().positions().has_dropped(end) {
            return Err(Obstacle::NotMaster);
        }
        self.session.shown_lsn = end.lsn;
        self.session.replay = Replay::from(recovered.input, resumption);
        self.session
            .replay
            .iter_mut()
            .for_each(|replay| replay.skipped_writes = skipped_writes.clone().into());
        let journal = Journal::new(id, recovered.input, resumption.input, resumption.received);
        self.begin_journal(journal, |journal| journal.cover(recovered.output.len() as u64));
        match &self.input {
            FromClient::Forwarded(channel) => channel.send_value(Kind::Resumed, &recovered.input),
            FromClient::Socket(_) => {
                let answered = (recovered.input - resumption.first_input()) as usize;
                if answered > self.unread.len() {
                    return Err(Unresumed::LongInput.into());
                }
                self.unread.run(answered);
            }
        }
        let lsn = if recovered.input > resumption.input { end.lsn } else { Lsn::ZERO };
        self.queue_replies(recovered, lsn);
        Ok(())
    }

    /// Restores the state of the newest note, or else that of the mark. Only a mark has the login.
    async fn restore(
        &mut self,
        start: Start,
        recovered: &mut Recovered,
        resumption: &Resumption,
    ) -> io::Result<()> {
        let mut state = match start {
            Start::Moved(marked) => marked,
            new => {
                self.begin(new).await?;
                Box::new(MovedSession { login: login_of(&self.session), ..MovedSession::default() })
            }
        };
        if let Some(noted) = recovered.state.take() {
            *state = MovedSession { login: state.login.take(), ..*noted };
        }
        if recovered.input > resumption.input {
            state.blocked = None;
        } else if resumption.blocked.is_some() {
            state.blocked.clone_from(&resumption.blocked);
        }
        // Without a mark, the state is the one from the last handover. It does not fit an election.
        let observed = state.observed.get_or_insert_default();
        state.has_watched_key_changed |= !std::mem::take(&mut observed.watched).is_empty();
        if observed.is_monitor || state.subscriptions.iter().any(|names| !names.is_empty()) {
            return Err(disconnected());
        }
        self.begin(Start::Moved(state)).await
    }

    /// Queues the recovered replies. They, and all later replies, wait until `lsn` is committed.
    fn queue_replies(&mut self, Recovered { output: replies, tickets, .. }: Recovered, lsn: Lsn) {
        {
            let mut output = self.outlet.output.borrow_mut();
            for (end, ticket) in tickets {
                let start = output.bytes.len();
                output.bytes.extend_from_slice(&replies[start..end]);
                output.carry(
                    start,
                    Taken::InFlight(ticket),
                    0,
                    &self.worker.node.deliveries,
                    &self.session.info,
                );
            }
            let start = output.bytes.len();
            output.bytes.extend_from_slice(&replies[start..]);
            output.gate(lsn);
        }
        self.submit();
    }
}

/// Reads the session's notes. Returns how the session continues, the point of the log that its replies must
/// wait for, and the value for [`Replay::skipped_writes`].
async fn recover(
    node: &Arc<Node>,
    epoch: Epoch,
    id: SessionId,
    resumption: &Resumption,
) -> Result<(Recovered, ReplyPoint, Vec<(u64, Vec<u8>)>), Obstacle> {
    loop {
        let changed = node.service.arrivals.changed();
        if node.service.arrivals.is_open(epoch) {
            break;
        }
        changed.await;
    }
    // The first session does the work for all, and the others wait here.
    let mut guard = node.service.note_index.lock().await;
    let positions = node.store.log().positions();
    let index = match &mut *guard {
        Some(index)
            if index.scope == node.service.suspensions.scope(epoch) && !positions.has_dropped(index.end) =>
        {
            index
        }
        other => other.insert(begin_index(node, epoch).await?),
    };
    // With `write-ack local`, the client may have been told about writes that this master lacks.
    if node.config.snapshot().write_ack != WriteAck::InSync
        || resumption.position.is_some_and(|position| !is_in_history(node.store.log(), position))
    {
        return Err(Unresumed::History.into());
    }
    if resumption.given_once > resumption.input {
        // A session that has ended may have left a search behind. The index remembers if that search fails.
        _ = index.finish_search().await;
        let start = search_start(resumption, &node.store.log().epoch_history(), index.end.lsn);
        if let Some(search) = index.search(start)? {
            // With a timer for each search, many short searches would make the index be emptied all the time.
            if !index.has_searched() {
                platform::spawn(forget_notes(node.clone()));
            }
            let store = node.store.clone();
            index.begin_search(platform::spawn_blocking(move || search(store.log())));
            index.finish_search().await?;
        }
    }
    let end = index.end;
    if sabotage::is_on(Switch::NotedReadsRunAgain) {
        let notes = index.notes_of(id).filter(|note| note.request.input_end > resumption.input);
        let writes =
            notes.filter_map(|note| Some((note.request.input_end, note.replies()?.bytes.to_vec()))).collect();
        return Ok((Recovered::from_notes(resumption, std::iter::empty())?, end, writes));
    }
    let recovered = Recovered::from_notes(resumption, index.notes_of(id))?;
    drop(guard);
    // The recovered replies acknowledge writes, so these writes need as many copies as new ones.
    if recovered.input > resumption.input {
        let has_copies = || !node.replica_set().is_some_and(|set| set.lacks_copies());
        let waited =
            platform::within_ms(COPIES_MS_MAX, platform::wait_until(COPIES_PERIOD_MS, has_copies)).await;
        waited.ok_or(Unresumed::TooFewReplicas)?;
    }
    for (_, ticket) in &recovered.tickets {
        node.deliveries.post(Fate::Held, [ticket.clone()]);
        if !node.store.slots().with(ticket.slot(), |slot| ticket.is_in_flight(slot)) {
            return Err(Unresumed::ReturnedElements.into());
        }
    }
    if recovered.waits_for_disk {
        when_durable(node.clone(), end, Default::default(), Vec::new()).await;
        if positions.durable_lsn() < end.lsn {
            return Err(Obstacle::NotMaster);
        }
    }
    Ok((recovered, end, Vec::new()))
}

/// Waits until this node serves as the master of `epoch`, and until no interrupted session can log a
/// note any more. Then waits until the log so far is committed, because until then another election could
/// choose a log with other notes.
async fn begin_index(node: &Arc<Node>, epoch: Epoch) -> Result<NoteIndex, Obstacle> {
    let serves = || node.served_epoch() == Some(epoch) && node.service.arrivals.is_open(epoch);
    let suspensions = &node.service.suspensions;
    // A master that has suspended sessions would only suspend them again, until it is able to work.
    let is_ready =
        || serves() && (suspensions.scope(epoch).suspensions == 0 || node.working_epoch().is_some());
    platform::wait_until(CHECK_PERIOD_MS, || is_ready() || node.served_epoch() > Some(epoch)).await;
    let scope = suspensions.scope(epoch);
    // If this node has succeeded itself, a request of its earlier epoch may still be running. And a request
    // of another client may just be serving a blocked pop of a suspended session.
    node.turns.outlast().await;
    // Within one epoch, pops can still be undone. The index must know which of them are.
    if scope.suspensions > 0 {
        platform::wait_until(CHECK_PERIOD_MS, || node.deliveries.has_returned_all()).await;
    }
    let loading = node.clone();
    let loaded = platform::spawn_blocking(move || scripting::stored::load_evaluated(&loading)).await;
    let log = node.store.log();
    let reply_period = log.positions().reply_period();
    let end = ReplyPoint { lsn: log.end().lsn, reply_period };
    let is_settled = || log.positions().reached(node.ack_level()) >= end.lsn || !serves();
    platform::wait_until(CHECK_PERIOD_MS, is_settled).await;
    if loaded.is_ok() && serves() { Ok(NoteIndex::new(scope, end)) } else { Err(Obstacle::NotMaster) }
}

/// Frees the memory of the notes after a while.
async fn forget_notes(node: Arc<Node>) {
    platform::sleep_ms(NOTES_KEPT_MS).await;
    if let Some(index) = &mut *node.service.note_index.lock().await {
        *index = NoteIndex::new(index.scope, index.end);
    }
}
