//! Saves and restores a session that moves between the members of a replica set.

use std::io;
use std::sync::atomic::Ordering::{Relaxed, Release};

use holdfast_ids::{DatabaseId, Epoch};
use holdfast_protocol::command_table::{CommandId, resolve};
use holdfast_protocol::resp::Protocol;
use serde_bytes::ByteBuf;

use super::{Connection, disconnected, observations};
use crate::acl::{Subject, User};
use crate::client::forwarding::messages::{Carried, MovedLogin, MovedSession, MovedTransaction, Start};
use crate::client::pubsub::SubscriptionKind;
use crate::client::session::saved::{REPLY_MODES, login_of, passwords_of, save};
use crate::client::session::{Proof, QueuePosition, QueuedCommand, Session, Transaction};
use crate::client::stream::FromClient;
use crate::client::tracking::TrackingMode;
use crate::node::{Node, permission};
use crate::platform;
use crate::platform::sabotage::{self, Switch};

/// Polling interval, in ms, while messages or replies wait for the log.
const CHECK_PERIOD_MS: u64 = 1;

impl Connection {
    /// Initializes the session from `start`.
    ///
    /// # Errors
    /// When a moved session cannot be restored.
    pub(super) async fn begin(&mut self, start: Start) -> io::Result<()> {
        let node = &self.worker.node;
        let session = &mut self.session;
        match start {
            Start::New(names) => {
                names.iter().for_each(|name| permission::log_in_by_certificate(node, session, name))
            }
            Start::Sealed { .. } => return Err(disconnected()),
            Start::Moved(moved) => resume(node, session, *moved).await.map_err(|why| {
                tracing::debug!(
                    client = session.info.id,
                    why,
                    "closing a moved connection that cannot be resumed on this member"
                );
                disconnected()
            })?,
        }
        Ok(())
    }

    /// Ends the session on this node between two commands, once the client has all replies and messages.
    /// Returns `None` if the session cannot move, in which case its connection is closed.
    pub(super) async fn leave(&mut self) -> io::Result<Option<Box<Carried>>> {
        let node = self.worker.node.clone();
        let info = self.session.info.clone();
        if info.is_awaited() && info.will_arrive() && self.session.transfers.backup.is_none() {
            node.service.departures.record(info.service.session_epoch.epoch().unwrap_or_default(), info.id);
        }
        let observed = observations::take(&node, &mut self.session);
        let mut moved = save(&self.session);
        self.session.unwatch_all(node.store.slots());
        self.session.unsubscribe_all(&node.channels);
        self.take_in_mail().await?;
        if !sabotage::is_on(Switch::RepliesLeftBehind) {
            self.drain_below(0).await?;
            // Also wait for the log for requests whose replies were turned off (CLIENT REPLY).
            while self.outlet.output.borrow().waits_for_log()
                || info.memory.unforwarded_bytes.load(Relaxed) > 0
            {
                platform::sleep_ms(CHECK_PERIOD_MS).await;
                self.check_connected()?;
            }
        }
        // A handover would forget which requests an earlier master may have run. So the forwarder has to
        // resume such a session from its mark.
        let is_blocked = self.session.retry.queue_position.is_some();
        if self.session.replay.as_ref().is_some_and(|replay| !(is_blocked && replay.is_at_last_request())) {
            info.service.session_epoch.interrupt(|_| true);
            return Ok(None);
        }
        if observed.is_none()
            || self.session.transfers.backup.is_some()
            || !self.session.follow_users(&node.users)
        {
            return Ok(None);
        }
        moved.observed = observed.filter(|observed| *observed != Default::default());
        if sabotage::is_on(Switch::WatchForgottenInMove) {
            moved.has_watched_key_changed = false;
            moved.observed = None;
        }
        moved.login = login_of(&self.session);
        let mut unread = self.unread.as_slice().to_vec();
        if let FromClient::Forwarded(channel) = &self.input {
            unread.extend(channel.take_rest());
        }
        info.memory.query_buffer_bytes.store(0, Relaxed);
        Ok(Some(Box::new(Carried { start: Start::Moved(Box::new(moved)), unread })))
    }
}

fn boxed<C: FromIterator<Box<[u8]>>>(args: Vec<ByteBuf>) -> C {
    args.into_iter().map(ByteBuf::into_boxed_slice).collect()
}

async fn resume(node: &Node, session: &mut Session, moved: MovedSession) -> Result<(), &'static str> {
    let info = session.info.clone();
    if let Some(login) = &moved.login {
        log_in(node, session, login)?;
    }
    if u16::from(moved.database) >= node.databases.count {
        return Err(
            "this member has fewer databases than the previous master, and lacks the one that the client \
             has selected",
        );
    }
    session.select(DatabaseId(moved.database));
    session.set_protocol(if moved.is_resp3 { Protocol::Resp3 } else { Protocol::Resp2 });
    session.set_name(&moved.name);
    info.library.name.set(moved.library.0.into_vec());
    info.library.version.set(moved.library.1.into_vec());
    session.reply_mode = *REPLY_MODES.get(usize::from(moved.reply_mode)).ok_or("unknown reply mode")?;
    session.set_no_touch(moved.no_touch);
    info.options.no_evict.store(moved.no_evict, Relaxed);
    session.transaction = moved.transaction.map(transaction_of).transpose()?;
    session.watching.flag.store(moved.has_watched_key_changed, Release);
    session.share_transaction_size();
    session.retry.queue_position = moved.blocked.map(|wait| QueuePosition {
        number: wait.number,
        deadline_ms: wait.left_ms.map(|ms| platform::monotonic_ms().saturating_add(ms)),
        arguments: wait.arguments.map(boxed),
    });
    let observed = moved.observed.unwrap_or_default();
    let privileges: [(bool, CommandId, &[&[u8]]); 3] = [
        (observed.is_monitor, CommandId::Monitor, &[b"monitor"]),
        (observed.tracking.is_some(), CommandId::Client, &[b"client", b"tracking", b"on"]),
        (moved.no_evict, CommandId::Client, &[b"client", b"no-evict", b"on"]),
    ];
    if privileges.into_iter().any(|(is_used, id, args)| is_used && !may_run(session, id, args)) {
        return Err("the client's user has lost permission for MONITOR, CLIENT TRACKING or CLIENT NO-EVICT");
    }
    for (kind, names) in SubscriptionKind::ALL.into_iter().zip(&moved.subscriptions) {
        for name in names {
            let id = match kind {
                SubscriptionKind::Channel => CommandId::Subscribe,
                SubscriptionKind::Pattern => CommandId::Psubscribe,
                SubscriptionKind::ShardChannel => CommandId::Ssubscribe,
            };
            if !may_run(session, id, &[id.spec().name.as_bytes(), name]) {
                return Err("the client's user has lost permission for a subscribed channel");
            }
            if session.subscriptions.add(kind, name) {
                node.channels.subscribe(kind, name, &info);
            }
        }
    }
    session.share_subscription_counts();
    observations::resume(node, session, observed).await?;
    node.service.arrivals.latest_ms.store(crate::platform::monotonic_ms(), Relaxed);
    let is_late = info.is_awaited() && !node.service.arrivals.count_subscriber(Epoch(moved.epoch));
    if is_late && info.is_subscriber() && !sabotage::is_on(Switch::ArrivalsNotAwaited) {
        return Err("the subscriber may have missed a message during the change of master");
    }
    // The table of keys that a client has read is not moved to the next master.
    if let Some(tracker) =
        node.tracking.of(info.id).filter(|tracker| is_late || tracker.mode != TrackingMode::Broadcast)
    {
        node.tracking.invalidate_all(&tracker);
    }
    Ok(())
}

/// Whether the session's user may run this command now. A proxy can present a state long after the user has
/// lost the permission for the command that has led to that state.
fn may_run(session: &Session, id: CommandId, args: &[&[u8]]) -> bool {
    let subject = Subject { id, spec: id.spec_for(args), args, database: session.database() };
    session.login.is_authenticated && session.login.user.check(&subject).is_ok()
}

fn log_in(node: &Node, session: &mut Session, login: &MovedLogin) -> Result<(), &'static str> {
    let is_sure = node.is_sure_of_users();
    let table = node.users.table();
    // CLIENT KILL USER cannot reach a session in transit, so a session of a disabled user ends here.
    let is_same = |user: &User| passwords_of(user) == login.passwords && user.is_on();
    let user = table
        .get(login.user.as_bytes())
        .filter(|user| is_same(user))
        .ok_or("the client's user has changed: it was deleted or disabled, or has other passwords")?;
    let proof = match &login.passwords {
        None => Proof::Password("".into()),
        Some(hashes) => {
            hashes.first().map_or(Proof::Certificate, |hash| Proof::Password(hash.as_str().into()))
        }
    };
    session.log_in(&table, user, (!is_sure).then_some(proof));
    Ok(())
}

fn transaction_of(moved: MovedTransaction) -> Result<Transaction, &'static str> {
    let selected = moved.selected.map(DatabaseId);
    let mut transaction = Transaction { failed: moved.failed, selected, ..Transaction::default() };
    for command in moved.queue {
        let args: Vec<&[u8]> = command.iter().map(|word| &word[..]).collect();
        let resolved = args.first().and_then(|_| resolve(&args).ok());
        let (id, _) = resolved.ok_or("this member does not know a queued command")?;
        transaction.queued_bytes += QueuedCommand::memory_bytes(&args);
        transaction.queue.push(QueuedCommand { id, arguments: boxed(command) });
    }
    Ok(transaction)
}
