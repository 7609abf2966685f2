//! Handles a blocked request until its reply is being sent.
//!
//! The member that forwards the client may have stopped responding during the wait. In that case the popped
//! elements are put back immediately, and the request runs again when the member responds. So another
//! consumer gets the job, and a change of master does not lose the job.

use std::io;
use std::rc::Rc;

use holdfast_ids::Lsn;

use super::{Connection, Then, disconnected};
use crate::blocking::{Answer, BlockedRequest};
use crate::client::delivery::Taken;
use crate::client::forwarding::channel::Channel;
use crate::client::stream::FromClient;
use crate::platform::sabotage::{self, Switch};
use crate::request::reply_gate::Output;
use crate::request::resumable;
use crate::{delivery, platform};

/// How long to wait before retrying, when a pop could not be undone. That happens during CLIENT PAUSE or a
/// long script.
const AGAIN_MS: u64 = 20;

impl Connection {
    /// Waits for the answer to a request of `length` bytes. Returns `None` if the caller should continue with
    /// the unread requests, which may begin with this request again.
    pub(super) async fn wait_until_served(
        &mut self,
        mut waiting: Box<BlockedRequest>,
        length: usize,
    ) -> io::Result<Option<Then>> {
        let waits = Box::pin(async move { (waiting.wait().await, waiting) });
        // The request's session note is prepared already, and says at which offset the reply begins. A client
        // that expects messages has only a short note, but any client can become the target of a REDIRECT.
        let holds_mail = self.outlet.output.borrow().journal.is_some()
            && !self.session.gets_pushes()
            && !self.session.info.is_subscriber();
        self.holds_mail = holds_mail;
        let waited = self.while_connected(waits, true, false).await;
        self.release_mail();
        let (answer, waiting) = match waited? {
            Ok(ended) => ended,
            Err(then) => return Ok(Some(then)),
        };
        let position = Some(waiting.queue_position());
        let Some(answer) = answer else {
            self.session.retry.queue_position = position;
            self.run_again(waiting.is_wanted);
            drop(waiting);
            if holds_mail {
                self.take_in_mail().await?;
            }
            return Ok(self.session.info.service.session_epoch.is_recalled().then_some(Then::Leave));
        };
        let has_pop = self.reply(&answer, &waiting)?;
        resumable::follow_write_ack(&mut self.session, &self.worker.node.config.snapshot());
        {
            let mut output = self.outlet.output.borrow_mut();
            output.journal.iter_mut().for_each(|journal| journal.unblock());
            resumable::end_request(&self.worker.node, &mut self.session, &mut output);
        }
        if self.outlet.output.borrow().journal.is_some() {
            self.submit();
        }
        drop(waiting);
        if let (true, FromClient::Forwarded(channel)) = (has_pop, &self.input)
            && let channel = channel.clone()
            // A replay cannot go back to an earlier request.
            && self.session.replay.is_none()
            && Box::pin(self.undo_pop_if_silent(channel, answer.bytes.len())).await?
        {
            self.session.retry.queue_position = position;
            let outlet = self.outlet.clone();
            let answers = Box::pin(async move { outlet.stream.writable().await });
            let ended = self.while_connected(answers, true, true).await?.err();
            return Ok(ended.or(self.session.info.has_left().then_some(Then::Close)));
        }
        self.unread.run(length);
        Ok(None)
    }

    /// Puts the answer in the output. Returns whether the answer contains a pop that can be undone.
    fn reply(&self, answer: &Answer, waiting: &BlockedRequest) -> io::Result<bool> {
        // Check once here that the answer's records are still in the log. If the log is truncated later, the
        // reply gate notices that itself.
        if self.worker.node.store.log().positions().has_dropped(answer.point) {
            return Err(disconnected());
        }
        waiting.count_error(&answer.bytes);
        if !waiting.is_wanted {
            self.outlet.output.borrow_mut().gate(answer.point.lsn);
            return Ok(false);
        }
        let mut output = self.outlet.output.borrow_mut();
        let start = output.bytes.len();
        let taken = waiting.claim();
        let has_pop = matches!(taken, Some(Taken::Plain(_)));
        output.bytes.extend_from_slice(&answer.bytes);
        if let Some(taken) = taken {
            output.carry(start, taken, 0, &self.worker.node.deliveries, &self.session.info);
        }
        let is_ungated = sabotage::is_on(Switch::BlockedClientsNotGated);
        output.gate(if is_ungated { Lsn::ZERO } else { answer.point.lsn });
        self.worker.gate.submit_first(&self.outlet);
        Ok(has_pop)
    }

    /// Waits until a reply of `length` bytes is sent, or until the member that forwards the client fails to
    /// respond in time. Returns whether the reply's pop was undone.
    async fn undo_pop_if_silent(&mut self, channel: Rc<Channel>, length: usize) -> io::Result<bool> {
        // A member that is dropped from the in-sync set while this pop waits has already had time to respond,
        // so it gets no extra time.
        let gets_time = channel.only_lags();
        let info = self.session.info.clone();
        self.submit();
        self.wait_while(|connection| {
            connection.has_pops() && !connection.awaits_member && !info.service.session_epoch.is_recalled()
        })
        .await?;
        let is_held = |output: &Output| output.awaits_member && !info.service.session_epoch.is_recalled();
        let mut wait_ms = gets_time.then(|| self.worker.node.config.snapshot().slow_replica_wait);
        loop {
            if let Some(ms) = wait_ms.replace(AGAIN_MS) {
                platform::within_ms(ms, self.wait_while(is_held)).await.transpose()?;
            }
            let mut output = self.outlet.output.borrow_mut();
            output.wake_when_sent = false;
            if output.undo_pop(length, |pop| delivery::undo_now(&self.worker.node, pop)) {
                channel.on_pop_undone();
                // The session's next mark must not get ahead of the note that invalidates the pop's reply.
                output.gate(self.worker.node.store.log().end().lsn);
                return Ok(true);
            }
            if !is_held(&output) {
                return Ok(false);
            }
        }
    }
}
