//! A client that is blocked until an element arrives (BLPOP and related commands). A command that adds an
//! element serves the client. The wait can also end by its timeout, by CLIENT UNBLOCK, or because the client
//! disconnects. The first of these events determines the outcome.

use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_ids::Lsn;
use holdfast_storage::log::ReplyPoint;
use holdfast_storage::platform::locks::Mutex;
use tokio::sync::Notify;

use crate::client::clients::Unblock;

/// A reply, and the position that the log must reach before the client may see it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Answer {
    /// Encoded for the client.
    pub bytes: Vec<u8>,
    /// The log position that the reply reflects.
    pub point: ReplyPoint,
}

#[derive(PartialEq, Eq, Debug)]
enum WaitState {
    Waits,
    /// A command is popping an element for the client right now. The client gets that answer, whatever else
    /// happens. If there is no element after all, `IfNotServed` says what happens next.
    BeingServed(IfNotServed),
    Answered(Answer),
    /// The key has changed, but the command that changed it cannot serve the client, so the client must run
    /// its request again.
    MustRunAgain,
    /// The wait has ended.
    Over,
}

/// What happens to a client when an attempt to serve it finds nothing to take.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum IfNotServed {
    Waits,
    TimesOut,
    RunsAgain,
}

/// One blocked client.
#[derive(Debug)]
pub struct BlockedClient {
    state: Mutex<WaitState>,
    changed: Notify,
    /// The reply after a timeout.
    timeout_reply: Vec<u8>,
    /// The LSN that must be committed before `timeout_reply` is sent, because that reply reveals that the
    /// keys were empty.
    shown_lsn: AtomicU64,
    reply_period: u64,
}

impl BlockedClient {
    /// Creates a blocked client, which gets `timeout_reply` after its timeout. `point` is the position of the
    /// log at the time when the client found nothing to take.
    pub fn new(timeout_reply: Vec<u8>, point: ReplyPoint) -> Self {
        let ReplyPoint { lsn, reply_period } = point;
        let shown_lsn = AtomicU64::new(lsn.0);
        Self {
            state: Mutex::new(WaitState::Waits),
            changed: Notify::new(),
            timeout_reply,
            shown_lsn,
            reply_period,
        }
    }

    /// Raises the LSN that must be committed before the timeout reply is sent.
    pub fn raise_shown_lsn(&self, lsn: Lsn) {
        self.shown_lsn.fetch_max(lsn.0, Ordering::Relaxed);
    }

    /// Called before something is taken for the client. Returns `false` if the client no longer waits.
    /// Otherwise the caller must continue with [`Self::answer`] or [`Self::not_served`].
    pub fn begin_serving(&self) -> bool {
        self.change(|state| match state {
            WaitState::Waits => Some(WaitState::BeingServed(IfNotServed::Waits)),
            _ => None,
        })
    }

    /// Called when there was nothing for the client after all. The client keeps waiting, unless something
    /// else has ended its wait in the meantime.
    pub fn not_served(&self) {
        let has_changed = self.change(|state| match state {
            WaitState::BeingServed(IfNotServed::Waits) => Some(WaitState::Waits),
            WaitState::BeingServed(IfNotServed::TimesOut) => {
                Some(WaitState::Answered(self.end(self.timeout_reply.clone())))
            }
            WaitState::BeingServed(IfNotServed::RunsAgain) => Some(WaitState::MustRunAgain),
            _ => None,
        });
        if has_changed {
            self.changed.notify_one();
        }
    }

    /// Ends the wait and gives the client its reply, which contains the elements that were popped for it.
    pub fn answer(&self, answer: Answer) {
        self.change(|state| {
            matches!(state, WaitState::BeingServed(_)).then_some(WaitState::Answered(answer))
        });
        self.changed.notify_one();
    }

    /// While the client is being served, sets what happens next if there turns out to be nothing for the
    /// client.
    fn set_if_not_served(&self, next: IfNotServed) -> bool {
        self.change(|state| {
            matches!(state, WaitState::BeingServed(_)).then_some(WaitState::BeingServed(next))
        })
    }

    fn end(&self, bytes: Vec<u8>) -> Answer {
        Answer {
            bytes,
            point: ReplyPoint {
                lsn: Lsn(self.shown_lsn.load(Ordering::Relaxed)),
                reply_period: self.reply_period,
            },
        }
    }

    /// Ends the wait without an answer. Returns `false` if the client already has its answer, or is being
    /// served.
    pub fn leave(&self) -> bool {
        let is_gone = self.change(|state| (*state == WaitState::Waits).then_some(WaitState::Over));
        if !is_gone {
            self.set_if_not_served(IfNotServed::RunsAgain);
        }
        is_gone
    }

    /// Makes the client run its request again: there may be something to take, and no command will serve it.
    pub fn recheck(&self) {
        if self.change(|state| (*state == WaitState::Waits).then_some(WaitState::MustRunAgain)) {
            self.changed.notify_one();
        } else {
            self.set_if_not_served(IfNotServed::RunsAgain);
        }
    }

    /// Waits for the client's answer and returns it. Returns `None` if the client must run its request again.
    /// Only one task may call this.
    pub async fn answered(&self) -> Option<Answer> {
        loop {
            {
                let mut state = self.state.lock();
                if matches!(*state, WaitState::Answered(_) | WaitState::MustRunAgain) {
                    return match std::mem::replace(&mut *state, WaitState::Over) {
                        WaitState::Answered(answer) => Some(answer),
                        _ => None,
                    };
                }
            }
            self.changed.notified().await;
        }
    }

    fn change(&self, next: impl FnOnce(&WaitState) -> Option<WaitState>) -> bool {
        let mut state = self.state.lock();
        match next(&state) {
            Some(next) => {
                *state = next;
                true
            }
            None => false,
        }
    }
}

impl Unblock for BlockedClient {
    fn withdraw(&self) {
        self.recheck();
    }

    fn is_waiting(&self) -> bool {
        *self.state.lock() == WaitState::Waits
    }

    fn time_out(&self) -> bool {
        let is_ended = self.end_with(self.timeout_reply.clone());
        if !is_ended {
            self.set_if_not_served(IfNotServed::TimesOut);
        }
        is_ended
    }

    fn end_with(&self, bytes: Vec<u8>) -> bool {
        let answer = self.end(bytes);
        let is_ended =
            self.change(|state| (*state == WaitState::Waits).then_some(WaitState::Answered(answer)));
        self.changed.notify_one();
        is_ended
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POINT: ReplyPoint = ReplyPoint { lsn: Lsn(7), reply_period: 1 };

    fn answer(text: &str) -> Answer {
        Answer { bytes: text.into(), point: POINT }
    }

    fn blocked_client() -> BlockedClient {
        BlockedClient::new(b"nothing".to_vec(), POINT)
    }

    fn outcome(client: &BlockedClient) -> Option<Answer> {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(client.answered())
    }

    #[test]
    fn the_first_end_of_a_wait_decides_the_reply() {
        let client = blocked_client();
        assert!(client.begin_serving() && !client.begin_serving());
        client.not_served();
        assert!(client.begin_serving());
        assert!(!client.time_out() && !client.leave(), "what is taken for it is not lost");
        client.answer(answer("element"));
        assert!(!client.end_with(b"late".to_vec()));
        assert_eq!(outcome(&client), Some(answer("element")));

        let client = blocked_client();
        assert!(client.time_out());
        assert!(!client.begin_serving(), "an element for it would be lost");
        assert_eq!(outcome(&client), Some(answer("nothing")));

        let client = blocked_client();
        assert!(client.leave() && !client.begin_serving());

        let client = blocked_client();
        client.recheck();
        assert!(!client.begin_serving() && !client.time_out());
        assert_eq!(outcome(&client), None);
    }

    #[test]
    fn a_timeout_or_recheck_during_a_failed_serving_takes_effect_after_it() {
        let client = blocked_client();
        assert!(client.begin_serving() && !client.time_out());
        client.not_served();
        assert_eq!(outcome(&client), Some(answer("nothing")));

        let client = blocked_client();
        assert!(client.begin_serving() && !client.leave());
        client.not_served();
        assert_eq!(outcome(&client), None, "its slot may be another node's by now");

        let client = blocked_client();
        assert!(client.begin_serving() && !client.time_out());
        client.answer(answer("element"));
        assert_eq!(outcome(&client), Some(answer("element")));
    }
}
