//! What serves the bus's connections besides gossip, the metadata group and the log stream: published
//! messages, commands of other nodes, and moving slots.

use std::sync::Arc;

use holdfast_cluster::change::Outcome;
use tokio::sync::{mpsc, oneshot};

use super::config::AcceptServer;
use crate::links::connect::BusConnection;
use crate::platform;
use crate::pubsub::PubSub;
use crate::requests::{Answer, RequestFailure};
use crate::status::moves::MoveRequest;
use crate::transfer::{self, MoveContext, MoveOrder, MoveSource};

/// These services of one node.
pub struct Services {
    /// The thread that sends and receives the log, messages and slots. Its tasks may wait for the disk or for
    /// a lock. Gossip, the metadata group and leases run on the bus's own thread, so that they never wait for
    /// those.
    pub thread: platform::OwnThread,
    pubsub: PubSub,
    /// Takes a connection on which another node asks this one's server to run commands.
    pub accept_server: AcceptServer,
    /// What moves of slots need, in both directions.
    move_context: Arc<MoveContext>,
    /// Orders to move slots away, each with the number of cancellations so far.
    moves: mpsc::UnboundedSender<(MoveOrder, u64)>,
}

impl Services {
    /// Starts the tasks that move slots.
    pub fn start(
        thread: platform::OwnThread,
        pubsub: PubSub,
        accept_server: AcceptServer,
        move_context: Arc<MoveContext>,
    ) -> Self {
        let (moves, moves_ordered) = mpsc::unbounded_channel();
        thread.enter(|| {
            let cancellations = move_context.cancellations.subscribe();
            platform::spawn(MoveSource::run(move_context.clone(), moves_ordered, cancellations));
            platform::spawn(move_context.clone().end_interrupted_moves());
        });
        Self { thread, pubsub, accept_server, move_context, moves }
    }

    /// Receives the messages that are published on another node.
    pub fn receive_messages(&self, connection: BusConnection) {
        self.thread.enter(|| platform::spawn(self.pubsub.clone().receive(connection)));
    }

    /// Receives slots from another master.
    pub fn receive_slots(&self, connection: BusConnection) {
        self.thread.enter(|| platform::spawn(transfer::target::serve(self.move_context.clone(), connection)));
    }

    /// Moves slots to another master. If this node is their master, it is the source; else their master is
    /// asked. `answer` gets the result when they have moved.
    pub fn move_slots(&self, request: MoveRequest, answer: Option<Answer>) {
        let context = &self.move_context;
        let registry = context.group_state.borrow().registry.clone();
        let me = context.me.identity().node;
        let owner = request.slots.first().and_then(|range| registry.slots.owner(range.first));
        let is_mine = registry
            .shard_of(me)
            .is_some_and(|(shard, register)| Some(shard) == owner && register.master == me);
        let (moved, has_moved) = oneshot::channel();
        if is_mine {
            let order = MoveOrder::new(context, request, Some(moved));
            // If the task that gives slots away has ended, this fails, and `has_moved` ends with an error.
            self.moves.send((order, *context.cancellations.borrow())).ok();
        } else {
            let owner_answer = transfer::ask_owner(context.clone(), request);
            self.thread.enter(|| platform::spawn(async move { moved.send(owner_answer.await).ok() }));
        }
        let Some(answer) = answer else { return };
        platform::spawn(async move {
            let stopping = || RequestFailure::OutcomeUnknown("ERR the node is stopping".into());
            let result = has_moved.await.unwrap_or_else(|_| Err(stopping()));
            answer.send(result.map(|()| Outcome::Done)).ok();
        });
    }

    /// Gives up all moves of slots, except one whose change of owner is being decided.
    pub fn cancel_moves(&self) {
        // In this order: a move that begins meanwhile is either refused, or notices the new number.
        self.move_context.status.moves.cancel_waiting_arrivals();
        self.move_context.cancellations.send_modify(|count| *count += 1);
    }
}
