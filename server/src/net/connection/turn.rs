//! Runs the requests that a connection has read, until its turn is over.

use std::sync::atomic::Ordering;

use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::resp::{Batch, ReplyWriter};
use holdfast_storage::slots::prefetch_batch::{MemberArgs, Members, prefetch_members};

use super::bulk_queue::{BulkWrites, may_write};
use super::{Connection, SHARED_BYTES, StopReason, output_max};
use crate::client::client_memory;
use crate::client::message_queue::must_pause;
use crate::net::worker::Worker;
use crate::platform::sabotage::{self, Switch};
use crate::request::{Outcome, RunScratch, resumable};

impl Connection {
    pub(super) fn run_requests(&mut self, bulk_writes: BulkWrites) -> StopReason {
        let mut output = self.outlet.output.borrow_mut();
        let mut scratch = self.worker.scratch.borrow_mut();
        let mut shared = self.worker.input.borrow_mut();
        self.session.info.memory.query_buffer_bytes.store(self.unread.len(), Ordering::Relaxed);
        client_memory::keep_to_limit(&self.worker.node.clients, scratch.config(), &self.session.info);
        scratch.begin_turn();
        let began_ns = scratch.now_ns();
        if self.worker.rounds.borrow().are_busy(began_ns) {
            let waited_ns = self.worker.rounds.borrow_mut().begin_turn(&mut self.last_turn);
            self.worker.node.diagnostics.long_waits.note(began_ns / 1_000_000, waited_ns / 1_000_000);
        }
        scratch.turn_state.begin();
        if !scratch.follow_users(&self.worker.node, &mut self.session)
            || self.session.info.killed.load(Ordering::Relaxed)
        {
            // Discard the input, because the next client reads into the same buffer.
            shared.clear();
            scratch.turn_state.end();
            return StopReason::Close;
        }
        let bytes = if self.unread.is_empty() { &*shared } else { self.unread.as_slice() };
        self.worker.gate.lend_buffer(&mut output);
        output.begin_turn(self.worker.node.store.log().positions().written_lsn());
        let mut limits = scratch.request_limits(&self.session);
        let mut output_max = output_max(&self.session, scratch.config());
        let allowed_bytes = bulk_writes.allowed_bytes(&self.worker, &self.session, bytes.len());
        let is_followed = resumable::is_followed(&self.session, &output);
        if is_followed {
            resumable::follow_write_ack(&mut self.session, scratch.config());
        }
        let mut consumed = 0;
        let mut batch = Batch::default();
        let reason = loop {
            if output.awaits_own_message {
                break StopReason::OwnMessage;
            }
            if output.pending() > output_max || must_pause(&self.session.info) {
                break StopReason::OutputIsFull;
            }
            if consumed > SHARED_BYTES || scratch.is_long() {
                break StopReason::EndOfTurn;
            }
            if limits.authenticated != self.session.login.is_authenticated {
                // The login has changed the parsing limits, so parse the rest of the batch again.
                limits = scratch.request_limits(&self.session);
                output_max = self::output_max(&self.session, scratch.config());
                batch = Batch::default();
            }
            if batch.is_empty() && self.parser.batch(&bytes[consumed..], &mut batch, &limits) {
                prefetch_batch(&self.worker, &batch, &mut scratch);
            }
            let request;
            let (arguments, length) = match batch.next_request() {
                Some(next) => next,
                None => {
                    let before = consumed;
                    let parsed = self.parser.next(bytes, &mut consumed, &limits);
                    if is_followed && consumed > before {
                        resumable::skip_blank(&mut self.session, &mut output, consumed - before);
                    }
                    match parsed {
                        Ok(None) => break StopReason::NeedInput,
                        Ok(Some(found)) => {
                            request = found;
                            (request.arguments(), request.length())
                        }
                        Err(error) => {
                            let error = CommandError::Protocol(error);
                            ReplyWriter::new(&mut output.bytes, self.session.protocol).error(&error);
                            output.gate_in_order();
                            output.journal.iter_mut().for_each(|journal| journal.stop());
                            break StopReason::Close;
                        }
                    }
                }
            };
            if consumed + length > allowed_bytes && may_write(&self.session, arguments) {
                break StopReason::BulkWrite(length);
            }
            let start = output.bytes.len();
            if is_followed {
                resumable::begin_request(&mut self.session, &mut output, length);
                if sabotage::is_on(Switch::NotedReadsRunAgain)
                    && resumable::skip_noted_write(&self.worker.node, &mut self.session, &mut output, length)
                {
                    consumed += length;
                    continue;
                }
            }
            let mut outcome = crate::request::run_request(
                &self.worker.node,
                &mut self.session,
                arguments,
                &mut output,
                &mut scratch,
            );
            if is_followed {
                resumable::end_attempt(
                    &self.worker.node,
                    &mut self.session,
                    &mut output,
                    start,
                    &mut outcome,
                );
            }
            match outcome {
                Outcome::Done => consumed += length,
                Outcome::Close => {
                    consumed += length;
                    break StopReason::Close;
                }
                Outcome::Later(later) if self.session.info.via_service_port && later.only_waits() => {
                    break StopReason::Later(later, Some(length));
                }
                Outcome::Later(later) => {
                    consumed += length;
                    break StopReason::Later(later, None);
                }
                Outcome::Blocked(waiting) => break StopReason::Blocked(waiting, length),
                Outcome::RetryAfter(released) => break StopReason::RetryAfter(released),
            }
        };
        drop(batch);
        if scratch.is_long() {
            self.worker.rounds.borrow_mut().end_long_turn(&mut self.last_turn, began_ns, scratch.now_ns());
        }
        scratch.end_turn(&self.worker.node, &self.session);
        scratch.turn_state.end();
        drop(output);
        drop(scratch);
        if self.unread.is_empty() {
            self.unread.keep(&shared[consumed..]);
            shared.clear();
        } else {
            self.unread.run(consumed);
        }
        reason
    }
}

/// Prefetches the memory that a batch of requests needs.
fn prefetch_batch(worker: &Worker, batch: &Batch<'_>, scratch: &mut RunScratch) {
    if batch.all().len() < 2 {
        return;
    }
    let slots = worker.node.store.slots();
    let mut last_key = None;
    let mut is_one_key = true;
    let mut members = Members::new();
    for args in batch.all() {
        // Most commands have their first key as the first argument.
        let [_, key, arguments @ ..] = args else { continue };
        if last_key != Some(*key) {
            is_one_key &= last_key.is_none();
            scratch.prefetch.add(key);
            last_key = Some(*key);
        }
        if arguments.len() > 1 && args[0].eq_ignore_ascii_case(b"mset") {
            scratch.prefetch.add_all(arguments.iter().skip(1).step_by(2).copied(), slots);
        }
        if let [next, ..] = arguments
            && is_one_key
        {
            members.push(MemberArgs { next, last: args[args.len() - 1] });
        }
    }
    scratch.prefetch.fetch(slots);
    if let Some(key) = last_key
        && is_one_key
        && members.len() > 1
    {
        prefetch_members(slots, key, &members);
    }
}
