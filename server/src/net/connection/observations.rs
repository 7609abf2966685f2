//! Moves a session's WATCH, CLIENT TRACKING and MONITOR state to the next master. The new master waits for
//! such sessions, as it does for subscribers, so that they miss no event.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};

use holdfast_ids::{DatabaseId, SlotId, SlotSequence};
use serde_bytes::ByteBuf;

use crate::client::clients::ClientInfo;
use crate::client::forwarding::messages::MovedObservations;
use crate::client::session::saved::{TRACKING_MODES, tracking_of};
use crate::client::session::{Session, Watching};
use crate::client::tracking::{Caching, Tracker, TrackingMode};
use crate::node::Node;
use crate::platform;

/// How long a session waits for its REDIRECT target to arrive, and how often it checks, ms.
const REDIRECT_MS_MAX: u64 = 5000;
const CHECK_PERIOD_MS: u64 = 1;

/// Ends the session's tracking and MONITOR on this node, and returns its WATCH, tracking and MONITOR state.
/// The caller must check whether a watched key has changed only after this call. Returns `None` if the client
/// to which the session redirects its invalidations (REDIRECT) does not move to the next master.
pub(super) fn take(node: &Node, session: &mut Session) -> Option<MovedObservations> {
    let info = session.info.clone();
    let watched = session.watching.keys.iter().map(|(database, key)| {
        let sequence = node.store.slots().with(SlotId::from_key(key), |slot| slot.sequence());
        (database.0, ByteBuf::from(key.to_vec()), sequence.0)
    });
    let tracker = node.tracking.of(info.id);
    let stays = |tracker: &Tracker| {
        tracker.is_broken() || tracker.redirect.as_ref().is_some_and(|to| !to.via_service_port)
    };
    if tracker.as_ref().is_some_and(stays) {
        return None;
    }
    let tracking = tracker.map(|tracker| tracking_of(session, tracker));
    let [is_redirect_target, is_monitor] =
        [&info.tracking.is_redirect_target, &info.is_monitor].map(|flag| flag.swap(false, Relaxed));
    let observed = MovedObservations { watched: watched.collect(), tracking, is_redirect_target, is_monitor };
    node.tracking.end(info.id);
    session.set_tracking_mode(None);
    node.monitors.remove(&info);
    Some(observed)
}

/// Restores a session's WATCH, CLIENT TRACKING and MONITOR state. The session's protocol and subscriptions
/// must have been restored already.
pub(super) async fn resume(
    node: &Node,
    session: &mut Session,
    observed: MovedObservations,
) -> Result<(), &'static str> {
    let info = session.info.clone();
    for (database, key, sequence) in observed.watched {
        let database = DatabaseId(database);
        let watching = &mut session.watching;
        node.store.slots().watch_since(database, &key, &watching.flag, SlotSequence(sequence));
        watching.bytes += Watching::memory_bytes(&key);
        watching.keys.insert((database, key.into_boxed_slice()));
    }
    session.share_transaction_size();
    if observed.is_monitor {
        node.monitors.add(&info);
        info.is_monitor.store(true, Relaxed);
    }
    if observed.is_redirect_target {
        // This client receives the invalidations of another client (REDIRECT), and that other client may
        // never arrive on this master. So invalidate all cached keys.
        let client = info.clone();
        let redirect = Some(info.clone());
        let users = node.users.clone();
        node.tracking.invalidate_all(&Tracker {
            client,
            mode: TrackingMode::Read,
            no_loop: false,
            redirect,
            prefixes: Vec::new(),
            users,
        });
    }
    info.tracking.is_redirect_target.store(observed.is_redirect_target, Release);
    let Some(tracking) = observed.tracking else { return Ok(()) };
    let mode = *TRACKING_MODES.get(usize::from(tracking.mode)).ok_or("unknown tracking mode")?;
    let redirect = match tracking.redirect {
        Some(id) => Some(
            platform::within_ms(REDIRECT_MS_MAX, arrival_of(node, id))
                .await
                .ok_or("the REDIRECT client for this client's invalidations has not moved to this member")?,
        ),
        None => None,
    };
    let prefixes = tracking.prefixes.into_iter().map(ByteBuf::into_boxed_slice).collect();
    node.tracking.start(Tracker {
        client: info,
        mode,
        no_loop: tracking.no_loop,
        redirect,
        prefixes,
        users: node.users.clone(),
    });
    node.store.slots().observe();
    session.set_tracking_mode(Some(mode));
    session.tracking.caching = if tracking.is_caching_set { Caching::ThisRequest } else { Caching::Unset };
    Ok(())
}

async fn arrival_of(node: &Node, id: u64) -> Arc<ClientInfo> {
    loop {
        match node.clients.get(id).filter(|client| client.tracking.is_redirect_target.load(Acquire)) {
            Some(client) => return client,
            None => platform::sleep_ms(CHECK_PERIOD_MS).await,
        }
    }
}
