//! The node's state for its clients. A `ClientInfo` is visible to all threads; a `Session` belongs to the
//! client's own task. Modules in layer order, lowest first.

/// Messages that wait for a client's own task.
pub(crate) mod mailbox;
/// A search that runs on a thread other than its client's worker.
pub(crate) mod long_search;
/// The tickets of one client, which identify popped elements whose receipt is not confirmed yet.
pub(crate) mod receipts;
/// Counts one client's commands and bytes.
pub(crate) mod traffic;
/// Which master hosts a client's session.
pub(crate) mod session_epoch;
/// The connected clients.
pub(crate) mod clients;
/// Limits how often a job is redelivered because its clients reset their connections.
pub(crate) mod resets;
/// The pending decisions about popped elements: whether they were received or must return to their lists.
pub(crate) mod delivery;
/// Clients' connections between two members of a replica set.
pub mod forwarding;
/// A client's socket, or its channel from another member.
pub(crate) mod stream;
/// Memory of all clients together, and its limit.
pub(crate) mod client_memory;
/// Keeps published messages in order until they have reached the subscribers and the other nodes.
pub(crate) mod message_queue;
/// Subscriptions, and the messages for subscribers.
pub(crate) mod pubsub;
/// A client as a line of CLIENT LIST.
pub(crate) mod client_line;
/// Keyspace notifications (`notify-keyspace-events`).
pub(crate) mod key_events;
/// Client-side caches (CLIENT TRACKING).
pub(crate) mod tracking;
/// Commands that took long, or were large (SLOWLOG, COMMANDLOG).
pub(crate) mod command_log;
/// Logs commands that change the node, with the client that sent them.
pub(crate) mod audit;
/// Holding commands back: CLIENT PAUSE and handovers.
pub(crate) mod pause;
/// The numbers by which log records identify the clients that wrote them.
pub(crate) mod writer_numbers;
/// One client's state.
pub mod session;
/// MONITOR.
pub(crate) mod monitors;
/// Ends subscriptions to shard channels whose slots have moved.
pub(crate) mod shard_channels;
