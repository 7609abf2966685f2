//! A connection that waits: for its output to be sent, for replicas, for the end of a pause. The connection
//! continues to read, and notices when its client disconnects.

use std::future::{Future, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::sync::atomic::Ordering;

use tokio::io::AsyncReadExt;

use super::unread::Unread;
use super::{Connection, SHARED_BYTES, Then, UNAUTHENTICATED_QUERY_BYTES_MAX, disconnected};
use crate::client::message_queue::must_pause;
use crate::client::session::DiskWait;
use crate::client::stream::FromClient;
use crate::net::worker::Worker;
use crate::platform;
use crate::request::reply_gate::Output;

/// A client from which nothing more is read must accept some of its remaining output within this time. Such a
/// client has closed its side of the connection, or is being disconnected.
const LAST_OUTPUT_TIMEOUT_MS: u64 = 5000;
/// A client that closes its side within this many ms of a pop may still be reading, as `nc` is. One that does
/// so later has given up waiting.
const HALF_CLOSE_MS: u64 = 50;
/// If a client has closed its side right after a pop, the reply may be held back for this long. After that,
/// the client is assumed to have left.
const HALF_CLOSED_POP_MS: u64 = 1000;

impl Connection {
    /// Call this when the client has closed its side.
    ///
    /// # Errors
    /// When the client has given up waiting for a pop. Otherwise a reply would still be sent, and the popped
    /// elements would be lost.
    pub(super) fn on_end_of_input(&mut self) -> io::Result<()> {
        self.input_is_over = true;
        self.has_closed_its_side = true;
        match self.outlet.output.borrow().held_pop_ms() {
            Some(at_ms) if platform::wall_clock_ms().abs_diff(at_ms) > HALF_CLOSE_MS => Err(disconnected()),
            _ => Ok(()),
        }
    }

    /// Whether the retries of a request should end because the client has just closed its side of the
    /// connection. The request has been retried since `since_ms`. The retries continue in three cases:
    ///
    /// * The client closed its side earlier. It may still be reading replies, and the wait is bounded.
    /// * The client closes its side right after the request, as `nc` does, and the request only waits for a
    ///   script.
    /// * The request only waits for the disk. It would have run at once if its values had been in memory.
    pub(super) fn does_close_end_retries(&self, since_ms: u64) -> bool {
        let is_early =
            platform::monotonic_ms() - since_ms < HALF_CLOSE_MS && self.session.retry.script_wait.is_some();
        !self.input_is_over && !is_early && self.session.retry.disk_wait != DiskWait::Waiting
    }

    /// Whether a client that has just closed its side still wants the result of its long search. It does if
    /// it closed its side right after the request, or if it has sent further requests.
    fn awaits_search(&self, began_ms: u64) -> bool {
        platform::monotonic_ms() - began_ms < HALF_CLOSE_MS
            || self
                .session
                .retry
                .long_search
                .as_ref()
                .is_some_and(|search| self.unread.len() > search.request_bytes)
    }

    /// Waits for `work`. Ends early with [`Then::Close`] if `ends_with_client` is set and the client has
    /// closed its side, now or earlier; with [`Then::Leave`] if `ends_with_recall` is set and the session is
    /// recalled. A recall also withdraws a blocked request, unless it is being served.
    pub(super) async fn while_connected<T>(
        &mut self,
        mut work: Pin<Box<dyn Future<Output = T>>>,
        mut ends_with_client: bool,
        ends_with_recall: bool,
    ) -> io::Result<Result<T, Then>> {
        let search_began_ms = self.session.retry.long_search.is_some().then(platform::monotonic_ms);
        self.session.info.wait.is_waiting.store(true, Ordering::Relaxed);
        let done = loop {
            // After the end of input nothing more is read, so nothing else would end an unlimited wait.
            if self.input_is_over
                && ends_with_client
                && search_began_ms.is_some_and(|ms| self.awaits_search(ms))
            {
                ends_with_client = false;
            }
            if self.input_is_over && ends_with_client {
                break Err(Then::Close);
            }
            let info = &self.session.info;
            let is_recalled = info.service.session_epoch.is_recalled();
            if is_recalled && ends_with_recall {
                break Err(Then::Leave);
            }
            let is_held = info.via_service_port && self.worker.node.service.holds_jobs();
            if is_recalled || is_held || info.service.gets_no_jobs.load(Ordering::Acquire) {
                info.wait.blocked.lock().iter().for_each(|blocked| blocked.withdraw());
            }
            tokio::select! {
                biased;
                done = &mut work => break Ok(done),
                happened = self.next_while_waiting() => happened?,
            }
        };
        self.session.info.note_activity();
        self.session.info.wait.is_waiting.store(false, Ordering::Relaxed);
        Ok(done)
    }

    /// Waits until at most `limit` bytes of output are unsent and the socket takes more. Unless `limit` is 0,
    /// as at the end of the connection, it also waits until most of the client's published messages are
    /// forwarded.
    ///
    /// # Errors
    /// When the client has disconnected, or when it sends no more and takes no output for
    /// [`LAST_OUTPUT_TIMEOUT_MS`].
    pub(super) async fn drain_below(&mut self, limit: usize) -> io::Result<()> {
        let info = self.session.info.clone();
        let is_full =
            |output: &Output| output.pending() > limit || output.is_blocked || limit > 0 && must_pause(&info);
        self.wait_while(is_full).await
    }

    pub(super) async fn wait_while(&mut self, must_wait: impl Fn(&Output) -> bool) -> io::Result<()> {
        self.check_connected()?;
        self.outlet.output.borrow_mut().wake_when_sent = true;
        while must_wait(&self.outlet.output.borrow()) {
            let is_last = self.input_is_over;
            let holds_pop = self.has_closed_its_side && self.outlet.output.borrow().held_pop_ms().is_some();
            let left_ms = if holds_pop { HALF_CLOSED_POP_MS } else { LAST_OUTPUT_TIMEOUT_MS };
            tokio::select! {
                biased;
                happened = self.next_while_waiting() => happened?,
                () = platform::sleep_ms(left_ms), if is_last => return Err(disconnected()),
            }
        }
        self.outlet.output.borrow_mut().wake_when_sent = false;
        Ok(())
    }

    /// Waits for the next event of a waiting connection: a wake signal, a socket that takes more output, or
    /// input. Input is read and kept. Otherwise a close behind that input would go unnoticed, and a client
    /// that sends everything before it reads would deadlock.
    ///
    /// # Errors
    /// When the client has disconnected or sends too much.
    pub(super) async fn next_while_waiting(&mut self) -> io::Result<()> {
        let is_blocked = self.outlet.output.borrow().is_blocked;
        // The waiting request may be the login, so the input after it must not be treated as that of an
        // unauthenticated client. That input stays in the socket for now. `login-timeout` ends the wait at
        // the latest.
        let may_log_in =
            !self.session.login.is_authenticated && self.session.info.wait.is_waiting.load(Ordering::Relaxed);
        let reads =
            !(self.input_is_over || may_log_in && self.unread.len() >= UNAUTHENTICATED_QUERY_BYTES_MAX);
        let Self { input, unread, outlet, session, worker, .. } = self;
        let mut has_ended = false;
        tokio::select! {
            biased;
            () = session.info.wake.received() => {}
            writable = outlet.stream.writable(), if is_blocked => {
                writable?;
                let sent = outlet.resume() as u64;
                worker.node.stats.output_bytes.add(sent);
                if outlet.is_remote {
                    worker.node.stats.remote_output_bytes.add(sent);
                }
                worker.node.stats.writes.add(1);
                session.info.note_activity();
            }
            read = read_ahead(worker, input, unread), if reads => {
                let count = read?;
                has_ended = count == 0;
                if !has_ended {
                    worker.node.deliveries.on_request(&session.info);
                }
                worker.node.stats.count_read(count);
                session.info.traffic.input_bytes.add(count as u64);
                session.info.memory.query_buffer_bytes.store(unread.len(), Ordering::Relaxed);
            }
        }
        if has_ended {
            self.on_end_of_input()?;
        }
        // Recheck the user only of a blocked client. Other waits end by themselves, and a client that deletes
        // its own user must still get the reply.
        if self.session.info.wait.blocked.lock().is_some() {
            self.may_stay();
            self.mark_new_login();
        }
        if !self.holds_mail {
            self.take_some_mail();
        } else if self.session.info.mail.bytes() > 0 {
            // A blocked request may wait for ever. It runs again after the messages, with a new session note.
            self.session.info.wait.blocked.lock().iter().for_each(|blocked| blocked.withdraw());
        }
        if !may_log_in {
            self.check_query_buffer()?;
        }
        self.check_connected()
    }

    /// Fails when the client was killed, or when nothing can be sent to it any more.
    pub(super) fn check_connected(&self) -> io::Result<()> {
        let is_killed = self.session.info.killed.load(Ordering::Acquire);
        if is_killed || self.outlet.output.borrow().is_broken { Err(disconnected()) } else { Ok(()) }
    }
}

/// Reads into the worker's shared buffer first, so that a waiting connection allocates memory only when input
/// arrives.
async fn read_ahead(worker: &Worker, input: &mut FromClient, unread: &mut Unread) -> io::Result<usize> {
    poll_fn(|context| {
        let mut shared = worker.input.borrow_mut();
        if shared.capacity() < SHARED_BYTES {
            shared.reserve(SHARED_BYTES);
        }
        let read = pin!(input.read_buf(&mut *shared)).poll(context);
        unread.keep(&shared);
        shared.clear();
        read
    })
    .await
}
