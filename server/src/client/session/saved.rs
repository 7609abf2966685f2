//! Captures a session's state, so that another master of the replica set can continue the session.

use std::sync::atomic::Ordering::{Acquire, Relaxed};

use holdfast_protocol::resp::Protocol;
use serde_bytes::ByteBuf;

use super::{QueuePosition, ReplyMode, Session};
use crate::acl::User;
use crate::client::forwarding::messages::{
    MovedLogin, MovedObservations, MovedSession, MovedTracking, MovedTransaction, MovedWait,
};
use crate::client::pubsub::SubscriptionKind;
use crate::client::tracking::{Caching, Tracker, Tracking, TrackingMode};
use crate::platform;

/// The reply modes, in the order of their numbers in [`MovedSession::reply_mode`].
pub const REPLY_MODES: [ReplyMode; 4] = [ReplyMode::On, ReplyMode::Off, ReplyMode::SkipNext, ReplyMode::Skip];
/// The tracking modes, in the order of their numbers in [`MovedTracking::mode`].
pub const TRACKING_MODES: [TrackingMode; 4] =
    [TrackingMode::Read, TrackingMode::OptIn, TrackingMode::OptOut, TrackingMode::Broadcast];

fn args<'a>(args: impl IntoIterator<Item = &'a Box<[u8]>>) -> Vec<ByteBuf> {
    args.into_iter().map(|word| ByteBuf::from(word.to_vec())).collect()
}

/// The hashes of a user's passwords, or `None` for `nopass`.
pub fn passwords_of(user: &User) -> Option<Vec<String>> {
    (!user.needs_no_password()).then(|| user.passwords.clone())
}

/// The session's login, or `None` if the client has not logged in.
pub fn login_of(Session { login, .. }: &Session) -> Option<MovedLogin> {
    login
        .is_authenticated
        .then(|| MovedLogin { user: login.user.name.to_string(), passwords: passwords_of(&login.user) })
}

/// The session's state for a move, without the login, which may still change.
pub fn save(session: &Session) -> MovedSession {
    let info = &session.info;
    let library = (info.library.name.get().to_vec(), info.library.version.get().to_vec());
    MovedSession {
        epoch: info.service.session_epoch.epoch().unwrap_or_default().0,
        login: None,
        is_resp3: session.protocol == Protocol::Resp3,
        database: session.database().0,
        name: info.name.get().to_vec().into(),
        library: (library.0.into(), library.1.into()),
        reply_mode: (0..)
            .zip(REPLY_MODES)
            .find(|(_, mode)| *mode == session.reply_mode)
            .map_or(0, |(number, _)| number),
        no_touch: session.no_touch(),
        no_evict: info.options.no_evict.load(Relaxed),
        transaction: session.transaction.as_ref().map(|transaction| MovedTransaction {
            queue: transaction.queue.iter().map(|command| args(&command.arguments)).collect(),
            failed: transaction.failed,
            selected: transaction.selected.map(|database| database.0),
        }),
        has_watched_key_changed: session.watching.flag.load(Acquire),
        observed: None,
        subscriptions: SubscriptionKind::ALL.map(|kind| args(session.subscriptions.of(kind))),
        blocked: session.retry.queue_position.as_ref().map(wait_of),
    }
}

/// The wait of a blocked request.
pub fn wait_of(position: &QueuePosition) -> MovedWait {
    MovedWait {
        left_ms: position.deadline_ms.map(|at_ms| at_ms.saturating_sub(platform::monotonic_ms())),
        arguments: position.arguments.as_deref().map(args),
        number: position.number,
    }
}

/// The session's CLIENT TRACKING options.
pub fn tracking_of(session: &Session, tracker: Tracker) -> MovedTracking {
    MovedTracking {
        mode: (0..)
            .zip(TRACKING_MODES)
            .find(|(_, mode)| *mode == tracker.mode)
            .map_or(0, |(number, _)| number),
        no_loop: tracker.no_loop,
        redirect: tracker.redirect.map(|to| to.id),
        prefixes: args(&tracker.prefixes),
        is_caching_set: session.tracking.caching != Caching::Unset,
    }
}

/// The state in which the session is resumed after an election. Returns `None` if the session must be closed
/// instead, because its client would miss messages without noticing, or is copying this node's data.
pub fn save_for_election(session: &Session, tracking: &Tracking) -> Option<MovedSession> {
    let info = &session.info;
    let tracker = session.tracking.mode.and_then(|_| tracking.of(info.id));
    if info.is_subscriber()
        || tracker.as_ref().is_some_and(|tracker| tracker.redirect.is_some())
        || session.transfers.backup.is_some()
        || session.transfers.slot_copy.is_some()
    {
        return None;
    }
    let observed = tracker.map(|tracker| MovedObservations {
        tracking: Some(tracking_of(session, tracker)),
        ..MovedObservations::default()
    });
    Some(MovedSession {
        login: login_of(session),
        // A change of a watched key during the election would go unnoticed.
        has_watched_key_changed: !session.watching.keys.is_empty() || session.watching.flag.load(Acquire),
        blocked: None,
        observed,
        ..save(session)
    })
}
