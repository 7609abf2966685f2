//! Handles requests from the server and from other nodes' slot migrations.

use holdfast_cluster::interface::Input;
use holdfast_cluster::registry::change::Outcome;

use super::Driver;
use crate::requests::{Answer, Request};

impl Driver {
    /// Carries out a request, or begins to.
    pub(super) async fn on_request(&mut self, request: Request, answer: Answer) {
        match request {
            Request::Core(ask) => {
                // A client may know of a registry change that the core has not seen yet.
                self.catch_up().await;
                let ticket = self.askers.add(answer);
                return self.feed(Input::Asked(ticket, ask)).await;
            }
            Request::MoveSlots { request, is_waited_for: true } => {
                return self.services.move_slots(request, Some(answer));
            }
            Request::MoveSlots { request, is_waited_for: false } => self.services.move_slots(request, None),
            Request::QueueSlot(request) => return self.services.queue_slot(request, answer),
            Request::WithdrawQueued(slots) => return self.services.withdraw_queued(slots, answer),
            Request::CancelMigrations => self.services.cancel_migrations(),
            Request::Settings(settings) => {
                self.config.settings = settings;
                self.feed(Input::Settings(settings)).await;
            }
            Request::Announce(announced) => self.announce(announced).await,
            // `PingDriver` only needs an answer, and `Stop` is handled in `run`.
            Request::PingDriver | Request::Stop => {}
        }
        answer.send(Ok(Outcome::Done)).ok();
    }
}
