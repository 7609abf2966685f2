//! `MIGRATE host port key|"" database timeout [COPY] [REPLACE] [AUTH password] [AUTH2 user password] [KEYS
//! key…]`: sends keys to another server, a redis-server or a holdfast, as any client would.
//!
//! 1. Reads the keys under the locks of their slots, and watches them as WATCH does.
//! 2. Sends a RESTORE for each key to the other server, with no slot held.
//! 3. Deletes each key that the other server has accepted. A key that was changed since step 1 is kept, and
//!    the client is told so. The client is also told if a key was deleted since then, because that key now
//!    exists again on the other server.
//!
//! If this node stops or its client disconnects while MIGRATE runs, both servers may hold the same key, as
//! after a network error in Redis.

/// The connection to the other server.
mod target;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_cluster::gossip::view::Owner;
use holdfast_cluster::slots::migration_queue::SlotRequest;
use holdfast_commands::context::{CommandResult, DataContext, whole};
use holdfast_ids::{DatabaseId, Lsn, SlotId};
use holdfast_protocol::command_table::arguments::{OptionReader, integer};
use holdfast_protocol::command_table::{CommandError, CommandId, keys};
use holdfast_protocol::resp::{Arguments, Protocol};
use holdfast_storage::log::{AppendError, ReplyPoint};
use holdfast_storage::mutation::{DeleteReason, Mutation};
use holdfast_storage::rdb::{Dialect, Payload};
use holdfast_storage::slots::{Scratch, WatchFlag};

use super::cluster::migrations;
use super::context::{Next, encoded};
use crate::blocking::{self, Answer};
use crate::client::key_events::Recorder;
use crate::client::session::Session;
use crate::cluster::migration_states::{MigrationState, StateChange};
use crate::node::Node;
use crate::platform;
use target::{Address, Target};

/// The timeout when the client gives none above 0, as in Redis.
const TIMEOUT_MS: u64 = 1000;
/// The target's replies are read each time this many keys, or `SENT_BYTES` bytes, have been sent.
const SENT_KEYS: usize = 100;
const SENT_BYTES: usize = 1 << 20;

/// Limit on the total payload bytes of all running MIGRATEs. A MIGRATE may exceed it if it is the only one.
const BYTES_MAX: usize = 512 << 20;
/// The payloads of a MIGRATE with several keys may take at most `maxmemory` plus this many bytes.
const MARGIN_BYTES: usize = 32 << 20;

/// The client's request, without its keys.
struct MigrateRequest {
    address: Address,
    /// The database on the other server.
    database: i64,
    copies: bool,
    replaces: bool,
    /// The arguments after AUTH or AUTH2.
    login: Vec<Box<[u8]>>,
}

impl MigrateRequest {
    fn parse(arguments: Arguments<'_>) -> CommandResult<Self> {
        let mut copies = false;
        let mut replaces = false;
        let mut login = Vec::new();
        let mut options = OptionReader::after(arguments, 6);
        while options.next_word().is_some() {
            if options.is("COPY") {
                copies = true;
            } else if options.is("REPLACE") {
                replaces = true;
            } else if options.is("AUTH") {
                login = vec![options.value()?.into()];
            } else if options.is("AUTH2") {
                login = vec![options.value()?.into(), options.value()?.into()];
            } else if options.is("KEYS") {
                if !arguments[3].is_empty() {
                    let text = "ERR When using MIGRATE KEYS option, the key argument must be set to the empty string";
                    return Err(CommandError::Text(text.into()));
                }
                break;
            } else {
                return Err(CommandError::Syntax);
            }
        }
        let timeout_ms = integer(arguments[5])?;
        let database = integer(arguments[4])?;
        let timeout_ms = u64::try_from(timeout_ms).ok().filter(|ms| *ms > 0).unwrap_or(TIMEOUT_MS);
        let address = Address::new(arguments[1], arguments[2], timeout_ms);
        Ok(Self { address, database, copies, replaces, login })
    }
}

/// A key that is being sent.
struct KeyToSend {
    key: Box<[u8]>,
    /// The serialized value; empty once it has been sent.
    payload: Vec<u8>,
    expires_at_ms: Option<u64>,
    /// Set when the key is changed on this node.
    has_changed: WatchFlag,
    is_taken: bool,
}

/// All keys of one MIGRATE. Dropping this ends their watches.
struct Migration {
    node: Arc<Node>,
    /// The client's id.
    client: u64,
    protocol: Protocol,
    request: MigrateRequest,
    /// The database of the keys on this node.
    database: DatabaseId,
    entries: Vec<KeyToSend>,
    /// The log position at which the payloads were read. The log must be committed up to this position before
    /// they are sent.
    shown: ReplyPoint,
    /// Bytes of all payloads when they were made.
    bytes: usize,
    /// [`Self::finish`] has deleted the keys that the other server has accepted.
    is_finished: bool,
}

impl Drop for Migration {
    fn drop(&mut self) {
        if !self.is_finished && !self.request.copies {
            // The client has disconnected before MIGRATE finished. Delete the keys that the target server has
            // already accepted, so that they do not exist on both servers.
            let mut scratch = Scratch::default();
            for entry in self.entries.iter().filter(|entry| entry.is_taken) {
                if let Err(error) = self.delete(entry, &mut scratch) {
                    tracing::warn!(%error, "could not delete a migrated key: the key now exists both here and on the target server");
                }
            }
        }
        self.node.migration.sending_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        let slots = self.node.store.slots();
        self.entries.iter().for_each(|entry| slots.unwatch(self.database, &entry.key, &entry.has_changed));
    }
}

/// MIGRATE. The answer comes when the other server has answered.
///
/// # Errors
/// When the arguments are invalid. Errors while sending come with the later answer.
pub fn command(
    node: &Arc<Node>,
    session: &Session,
    context: &mut DataContext<'_, '_>,
) -> CommandResult<Next> {
    let DataContext { arguments, data, reply, .. } = context;
    let request = MigrateRequest::parse(arguments)?;
    if !request.copies
        && let Some(moved) = move_migrating_slot(node, session, arguments)?
    {
        return Ok(moved);
    }
    // Refuse partitioned sorted sets before any key is watched, because an early return would leak the
    // watches.
    keys::key_indexes(CommandId::Migrate, arguments)
        .try_for_each(|index| whole(data.peek(arguments[index])).map(drop))?;
    let values =
        keys::key_indexes(CommandId::Migrate, arguments).filter_map(|index| data.peek(arguments[index]));
    holdfast_commands::results::check_cold_read(data, values.map(|value| value.cold_bytes()).sum())?;
    let payload_of = |key| Some((key, Payload::of(data.get(key)?, data.now_ms(), Dialect::Redis)?));
    let keys = keys::key_indexes(CommandId::Migrate, arguments).map(|index| arguments[index]);
    let payloads: Vec<_> = keys.filter_map(payload_of).collect();
    if payloads.is_empty() {
        reply.simple("NOKEY");
        return Ok(Next::Reply);
    }
    let bytes = payloads.iter().map(|(_, payload)| payload.length).sum();
    let maxmemory = Some(node.config.snapshot().maxmemory as usize).filter(|bytes| *bytes > 0);
    let margin = maxmemory.unwrap_or(usize::MAX).saturating_add(MARGIN_BYTES);
    if payloads.len() > 1 && bytes > margin {
        return Err(CommandError::Text(
            "OOM these keys are too large together for one MIGRATE: migrate fewer at once".into(),
        ));
    }
    let others = node.migration.sending_bytes.fetch_add(bytes, Ordering::Relaxed);
    if others > 0 && others + bytes > BYTES_MAX.min(margin) {
        node.migration.sending_bytes.fetch_sub(bytes, Ordering::Relaxed);
        let text = "ERR other clients are migrating keys, and these migrations use all the memory that is allowed for MIGRATE: try again";
        return Err(CommandError::Text(text.into()));
    }
    let entries = Vec::from_iter(payloads.into_iter().map(|(key, payload)| KeyToSend {
        key: key.into(),
        payload: payload.to_vec(),
        expires_at_ms: data.expiry_ms(key),
        has_changed: WatchFlag::default(),
        is_taken: false,
    }));
    entries.iter().for_each(|entry| data.watch(&entry.key, &entry.has_changed));
    let mut migration = Migration {
        node: node.clone(),
        client: session.info.id,
        protocol: session.protocol,
        request,
        database: data.database(),
        entries,
        shown: data.reply_point(),
        bytes,
        is_finished: false,
    };
    let next = Next::answer_later(async move {
        let sent = migration.send().await;
        migration.finish(sent)
    });
    // Cancel the MIGRATE if its client disconnects. The client chooses the timeout, so the migration could
    // otherwise hold resources for a very long time.
    Ok(next.ending_with_client())
}

/// If the key's slot is migrating to the target node (CLUSTER SETSLOT … MIGRATING), migrates the whole slot,
/// so that the slot is never in two places. `redis-cli --cluster reshard` then finds no more keys in the
/// slot, even if the migration is only queued. Returns `None` if the slot is not migrating to the target.
fn move_migrating_slot(
    node: &Arc<Node>,
    session: &Session,
    arguments: Arguments<'_>,
) -> CommandResult<Option<Next>> {
    let Some(cluster) = &node.cluster else { return Ok(None) };
    let Some(index) = keys::key_indexes(CommandId::Migrate, arguments).next() else { return Ok(None) };
    let slot = SlotId::from_key(arguments[index]);
    let Some(StateChange { migration_state: MigrationState::Migrating(to), position }) =
        node.migration.states.of(slot)
    else {
        return Ok(None);
    };
    let view = cluster.view();
    let is_target = view.node(to).is_some_and(|there| {
        let address = &there.record.address;
        let host = arguments[1];
        let port = arguments[2];
        let is_host = host == address.ip.as_bytes() || host == address.hostname.as_bytes();
        is_host && port == address.port.to_string().as_bytes()
    });
    if !is_target {
        return Ok(None);
    }
    let moved = migrations::assign_or_move(node, cluster.clone(), SlotRequest { slot, to, position });
    let node = node.clone();
    Ok(Some(Next::ok_later(session.protocol, async move {
        let done = moved.await;
        if done.is_ok() {
            node.migration.states.take(slot);
        }
        done.map_err(|text| CommandError::Text(text.into()))
    })))
}

impl Migration {
    /// Sends the keys to the other server. Fails unless that server accepts all of them.
    async fn send(&mut self) -> CommandResult {
        self.until_acknowledged().await?;
        let mut target = Target::connect(&self.request.address).await?;
        let login: Vec<&[u8]> = self.request.login.iter().map(|word| &**word).collect();
        if !login.is_empty() {
            target.call(&[&[&b"AUTH"[..]], &*login].concat()).await?;
        }
        if self.request.database != 0 {
            target.call(&[b"SELECT", self.request.database.to_string().as_bytes()]).await?;
        }
        let mut refused = Ok(());
        let mut next = 0;
        while next < self.entries.len() {
            let mut sent = Vec::new();
            while next < self.entries.len() && sent.len() < SENT_KEYS && target.unsent_bytes() < SENT_BYTES {
                if self.add_restore(next, &mut target) {
                    sent.push(next);
                }
                next += 1;
            }
            target.send().await?;
            for index in sent {
                // Other keys are sent even if one is refused.
                match target.reply().await {
                    Ok(Ok(())) => self.entries[index].is_taken = true,
                    Ok(error) => refused = refused.and(error),
                    Err(lost) => return refused.and(Err(lost)),
                }
            }
        }
        refused
    }

    /// Waits until the log is committed up to the position at which the payloads were read. The target server
    /// must not receive a change that a failover could still undo, just as this node's own clients do not see
    /// such a change.
    async fn until_acknowledged(&self) -> CommandResult {
        const CHECK_PERIOD_MS: u64 = 1;
        let log = self.node.store.log();
        let ReplyPoint { lsn, reply_period } = self.shown;
        // If submitting fails, the committed position does not advance, and the wait below times out.
        let _tried = log.submit(lsn);
        let is_reached = platform::wait_until(CHECK_PERIOD_MS, || {
            log.positions().reached(self.node.ack_level()) >= lsn
                || log.positions().reply_period() != reply_period
        });
        let in_time = platform::within_ms(self.request.address.timeout_ms, is_reached).await;
        if in_time.is_none() || log.positions().reply_period() != reply_period {
            let text =
                "ERR a recent write to the keys is not acknowledged yet, so nothing was sent. Try again";
            return Err(CommandError::Text(text.into()));
        }
        Ok(())
    }

    /// Queues the RESTORE request for the key at `index` on `target`. Returns `false` if the key has expired
    /// in the meantime.
    fn add_restore(&mut self, index: usize, target: &mut Target) -> bool {
        let entry = &mut self.entries[index];
        let ttl_ms = match entry.expires_at_ms {
            Some(at_ms) => match at_ms.checked_sub(platform::wall_clock_ms()) {
                Some(ttl_ms) => ttl_ms.max(1),
                None => return false,
            },
            None => 0,
        };
        // A cluster node accepts RESTORE-ASKING for a slot that it does not serve yet.
        let name: &[u8] = if self.node.is_sharded() { b"RESTORE-ASKING" } else { b"RESTORE" };
        let payload = std::mem::take(&mut entry.payload);
        let ttl_ms = ttl_ms.to_string();
        let mut args = vec![name.into(), entry.key.to_vec(), ttl_ms.into(), payload];
        args.extend(self.request.replaces.then(|| b"REPLACE".into()));
        target.add(args);
        true
    }

    /// Deletes the keys that the other server has accepted, and builds the client's answer.
    fn finish(&mut self, sent: CommandResult) -> Answer {
        self.is_finished = true;
        let mut lsn = Lsn::ZERO;
        let mut result = sent;
        if !self.request.copies {
            let mut scratch = Scratch::default();
            let mut kept = 0;
            for entry in self.entries.iter().filter(|entry| entry.is_taken) {
                match self.delete(entry, &mut scratch) {
                    Ok(Some(deleted_lsn)) => lsn = lsn.max(deleted_lsn),
                    Ok(None) => kept += 1,
                    Err(error) => result = Err(CommandError::misconf(&error)),
                }
            }
            if kept > 0 && result.is_ok() {
                let text = format!(
                    "ERR {kept} of the keys were changed or deleted here while they were sent, and the target has them as they were \
                     before. Send those that still exist here again with REPLACE"
                );
                result = Err(CommandError::Text(text.into()));
            }
        }
        let bytes = encoded(self.protocol, |reply| match result {
            Ok(()) => reply.ok(),
            Err(error) => reply.error(&error),
        });
        Answer { bytes, point: ReplyPoint { lsn, ..self.shown } }
    }

    /// Deletes a key that the other server has accepted, and returns the LSN that the answer must wait for.
    /// Returns `None` if nothing is deleted, because a client has changed or deleted the key since it was
    /// sent, or because this node may no longer change the key.
    fn delete(&self, entry: &KeyToSend, scratch: &mut Scratch) -> Result<Option<Lsn>, AppendError> {
        let node = &self.node;
        let now_ms = platform::wall_clock_ms();
        let events = Recorder::new(&node.config.snapshot());
        let mut data = node.store.lock(&[SlotId::from_key(&entry.key)], now_ms, scratch);
        data.select(self.database);
        if let Some(events) = &events {
            data.set_listener(events);
        }
        let reply_period = data.reply_period();
        let slot = SlotId::from_key(&entry.key);
        if node.cluster.as_ref().is_some_and(|cluster| !matches!(cluster.view().owner(slot), Owner::Me(_))) {
            // The key has moved to another shard with its slot.
            return Ok(None);
        }
        if !data.keyspace(&entry.key).contains(&entry.key, now_ms) {
            // An expired key expires on the other server, too. But a key that a client has deleted meanwhile
            // still exists on the other server, which must be reported.
            let has_expired = entry.expires_at_ms.is_some_and(|at_ms| at_ms <= now_ms);
            let is_gone = has_expired || !entry.has_changed.load(Ordering::Acquire);
            return Ok(is_gone.then(|| data.newest_lsn()));
        }
        if !data.may_change()
            || reply_period != self.shown.reply_period
            || entry.has_changed.load(Ordering::Acquire)
        {
            return Ok(None);
        }
        node.tracking.begin_request(self.client);
        let deletion = Mutation::Delete { key: (&*entry.key).into(), reason: DeleteReason::Command };
        if data.mutate(&deletion).is_err() {
            // The key stays here, for example because this node has become a standby. The client is told so.
            return Ok(None);
        }
        blocking::commit_and_serve(node, data, events.as_ref()).map(Some)
    }
}

#[cfg(test)]
mod tests;
