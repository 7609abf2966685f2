//! Requests to the driver, from the server and from nodes that migrate slots.

use std::collections::BTreeMap;

use holdfast_cluster::interface::Settings;
use holdfast_cluster::interface::requests::{self, AdminError, AdminRequest, ProposalError, Ticket};
use holdfast_cluster::registry::change::{NodeAddress, Outcome};
use holdfast_cluster::slots::migration_queue::SlotRequest;
use holdfast_ids::SlotId;
use tokio::sync::{mpsc, oneshot};

use crate::status::migrations::MigrationRequest;

/// What a node announces about itself, and where it looks for other nodes. CONFIG SET can change all of it.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Announced {
    /// The node's address. `ip` may be a host name, which other nodes look up. If `ip` is empty, it is
    /// learned from the bus's connections.
    pub address: NodeAddress,
    /// `cluster-replica-no-failover`
    pub no_failover: bool,
    /// `availability-zone` and `cluster-preferred-zone`
    pub placement: Option<holdfast_cluster::Placement>,
    /// `cluster-seeds`: hosts, each with the port of its bus. They are asked when no leader of the metadata
    /// group can be reached, and for `cluster-auto-join`.
    pub seeds: Vec<(String, u16)>,
}

/// A request to the driver. The answer comes when the request is done, or has failed.
#[derive(Debug)]
pub enum Request {
    /// A request that the cluster core decides.
    Core(AdminRequest),
    /// Answered as soon as the driver runs.
    PingDriver,
    /// Move slots to another master.
    MoveSlots {
        /// Which slots, and where to.
        request: MigrationRequest,
        /// Whether the answer is sent only when the slots have moved. Otherwise it is sent at once.
        is_waited_for: bool,
    },
    /// Move one slot, now or together with others. The outcome is [`Outcome::Done`] if it has moved, and
    /// [`Outcome::Unchanged`] if its master has committed the queued migration.
    QueueSlot(SlotRequest),
    /// Delete this master's queued migrations of these slots.
    WithdrawQueued(Vec<SlotId>),
    /// Cancel all slot migrations, except one whose change of owner is already being decided.
    CancelMigrations,
    /// CONFIG SET of a directive that the cluster core uses.
    Settings(Settings),
    /// CONFIG SET of a setting that this node announces to others.
    Announce(Announced),
    /// The node stops: close all connections and stop the metadata group's Raft.
    Stop,
}

/// Why a request failed. Displays as the text of the error reply.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RequestFailure {
    /// The request was refused: nothing has changed because of it, and nothing will.
    #[error("{0}")]
    Refused(String),
    /// A client cancelled the request. As with `Refused`, nothing has changed.
    #[error("ERR the migration was cancelled")]
    Cancelled,
    /// The outcome is unknown: the request may have taken effect, or may still do so.
    #[error("{0}")]
    OutcomeUnknown(String),
}

impl From<AdminError> for RequestFailure {
    fn from(error: AdminError) -> Self {
        match error {
            // This includes `NoLeader`, because reporting an unknown outcome is always safe.
            AdminError::NotMade(
                ProposalError::NoLeader | ProposalError::Stopped(_) | ProposalError::OutcomeUnknown(_),
            ) => Self::OutcomeUnknown(error.to_string()),
            _ => Self::Refused(error.to_string()),
        }
    }
}

/// The channel on which a request is answered.
pub type Answer = oneshot::Sender<Result<Outcome, RequestFailure>>;

/// The driver's end of the queue.
pub type RequestReceiver = mpsc::UnboundedReceiver<(Request, Answer)>;

const STOPPING: &str = "ERR the node is stopping";

/// The sending end of the driver's queue. The driver runs until the last clone is dropped.
#[derive(Clone)]
pub struct Requests(mpsc::UnboundedSender<(Request, Answer)>);

impl Requests {
    /// An empty queue, and the driver's end of it.
    pub fn new() -> (Self, RequestReceiver) {
        let (sender, receiver) = mpsc::unbounded_channel();
        (Self(sender), receiver)
    }

    /// Asks the driver, and returns when the request is done.
    ///
    /// # Errors
    /// When the request failed, or the driver has stopped.
    pub async fn send(&self, request: Request) -> Result<Outcome, RequestFailure> {
        answer_of(self.enqueue(request)?).await
    }

    /// Asks the driver for something that cannot fail and need not be waited for. Does nothing if the driver
    /// has stopped.
    pub fn send_and_forget(&self, request: Request) {
        self.enqueue(request).ok();
    }

    /// A sender that does not keep the driver running.
    pub fn downgrade(&self) -> WeakRequests {
        WeakRequests(self.0.downgrade())
    }

    fn enqueue(
        &self,
        request: Request,
    ) -> Result<oneshot::Receiver<Result<Outcome, RequestFailure>>, RequestFailure> {
        let (answer, answered) = oneshot::channel();
        let sent = self.0.send((request, answer));
        sent.map(|()| answered).map_err(|_| RequestFailure::Refused(STOPPING.into()))
    }
}

/// Like [`Requests`], but for tasks that the driver has started itself. These senders do not keep the driver
/// running.
pub struct WeakRequests(mpsc::WeakUnboundedSender<(Request, Answer)>);

impl WeakRequests {
    /// Asks the driver, and returns when the request is done.
    ///
    /// # Errors
    /// As [`Requests::send`].
    pub async fn send(&self, request: Request) -> Result<Outcome, RequestFailure> {
        let requests = self.0.upgrade().map(Requests);
        let answered = requests.ok_or_else(|| RequestFailure::Refused(STOPPING.into()))?.enqueue(request)?;
        answer_of(answered).await
    }
}

async fn answer_of(
    answered: oneshot::Receiver<Result<Outcome, RequestFailure>>,
) -> Result<Outcome, RequestFailure> {
    // If no answer arrives, the driver has stopped while it was working on the request.
    answered.await.unwrap_or_else(|_| Err(RequestFailure::OutcomeUnknown(STOPPING.into())))
}

/// The callers whose requests are waiting for an answer from the cluster core.
#[derive(Default)]
pub struct Askers {
    waiting: BTreeMap<Ticket, Answer>,
    tickets_given: u64,
}

impl Askers {
    /// Adds a waiting request, and returns the ticket by which the core knows it.
    pub fn add(&mut self, answer: Answer) -> Ticket {
        self.tickets_given += 1;
        self.waiting.insert(Ticket(self.tickets_given), answer);
        Ticket(self.tickets_given)
    }

    /// Answers the request that has this ticket.
    pub fn answer(&mut self, ticket: Ticket, answer: requests::Answer) {
        if let Some(asker) = self.waiting.remove(&ticket) {
            // The caller may have stopped waiting.
            asker.send(answer.map_err(RequestFailure::from)).ok();
        }
    }
}
