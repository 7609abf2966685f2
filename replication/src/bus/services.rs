//! Services on the bus besides gossip, the metadata group and the log stream: published messages, commands of
//! other nodes, and slot migrations.

use std::sync::Arc;

use holdfast_cluster::registry::change::Outcome;
use holdfast_cluster::slots::migration_queue::SlotRequest;
use holdfast_ids::SlotId;
use holdfast_net::links::connect::BusConnection;
use holdfast_net::platform;

use super::config::AcceptServer;
use crate::migration::{self, MigrationContext, MigrationRunner, OwnerLine, QueueKeeper};
use crate::pubsub::PubSub;
use crate::requests::{Answer, RequestFailure};
use crate::status::migrations::MigrationRequest;

/// The bus services of one node.
pub struct Services {
    /// The thread that sends and receives the log, messages and slots. Its tasks may wait for the disk or for
    /// a lock. Gossip, the metadata group and leases run on the bus's own thread, so that they never wait for
    /// those.
    pub thread: platform::OwnThread,
    pubsub: PubSub,
    /// Takes a connection on which another node asks this one's server to run commands.
    pub accept_server: AcceptServer,
    /// What slot migrations need, in both directions.
    migration_context: Arc<MigrationContext>,
    migrations: MigrationRunner,
    queue: Arc<QueueKeeper>,
    owner_line: Arc<OwnerLine>,
}

impl Services {
    /// Starts the tasks that migrate slots.
    pub fn start(
        thread: platform::OwnThread,
        pubsub: PubSub,
        accept_server: AcceptServer,
        migration_context: Arc<MigrationContext>,
    ) -> Self {
        let migrations = thread.enter(|| MigrationRunner::start(migration_context.clone()));
        let queue = Arc::new(QueueKeeper::new(migration_context.clone(), migrations.clone()));
        thread.enter(|| {
            platform::spawn(queue.clone().run());
            platform::spawn(migration_context.clone().end_interrupted_migrations());
        });
        Self {
            thread,
            pubsub,
            accept_server,
            migration_context,
            migrations,
            queue,
            owner_line: Arc::default(),
        }
    }

    /// Receives the messages that are published on another node.
    pub fn receive_messages(&self, connection: BusConnection) {
        self.thread.enter(|| platform::spawn(self.pubsub.clone().receive(connection)));
    }

    /// Receives slots from another master.
    pub fn receive_slots(&self, connection: BusConnection) {
        self.thread
            .enter(|| platform::spawn(migration::target::serve(self.migration_context.clone(), connection)));
    }

    /// Moves slots to another master. If this node is the slots' master, it runs the migration as the source.
    /// Otherwise it asks the slots' master to do so. `answer` gets the result when the slots have moved.
    pub fn move_slots(&self, request: MigrationRequest, answer: Option<Answer>) {
        if request.slots.first().is_some_and(|range| self.is_master_of(range.first)) {
            self.answer_with(answer, self.migrations.add(request));
        } else {
            self.answer_with(answer, migration::ask_owner(self.migration_context.clone(), request));
        }
    }

    /// Moves one slot or queues its migration. Forwards the request if another master owns the slot.
    pub fn queue_slot(&self, request: SlotRequest, answer: Answer) {
        let context = self.migration_context.clone();
        let queue = self.queue.clone();
        let line = self.owner_line.clone();
        let is_mine = self.is_master_of(request.slot);
        let serving = async move {
            let outcome =
                if is_mine { queue.serve(request).await } else { line.forward(&context, request).await };
            answer.send(outcome).ok();
        };
        self.thread.enter(|| platform::spawn(serving));
    }

    /// Deletes this master's queued migrations of `slots`.
    pub fn withdraw_queued(&self, slots: Vec<SlotId>, answer: Answer) {
        let queue = self.queue.clone();
        self.answer_with(Some(answer), async move { queue.withdraw(slots).await });
    }

    fn is_master_of(&self, slot: SlotId) -> bool {
        let registry = self.migration_context.registry();
        let me = self.migration_context.me.identity().node;
        let own = registry.shard_of(me).filter(|(_, shard_config)| shard_config.master == me);
        own.is_some_and(|(shard, _)| registry.slots.owner(slot) == Some(shard))
    }

    fn answer_with(
        &self,
        answer: Option<Answer>,
        work: impl Future<Output = Result<(), RequestFailure>> + Send + 'static,
    ) {
        let answering = async move {
            let result = work.await.map(|()| Outcome::Done);
            answer.map(|answer| answer.send(result).ok())
        };
        self.thread.enter(|| platform::spawn(answering));
    }

    /// Cancels all slot migrations, except one whose change of owner is already being decided.
    pub fn cancel_migrations(&self) {
        // Cancel the waiting migrations before incrementing the count of cancellations. With this order, a
        // migration that begins in the meantime is either refused or sees the new count.
        self.migration_context.status.migrations.cancel_waiting_arrivals();
        self.migration_context.cancellations.send_modify(|count| *count += 1);
    }
}
