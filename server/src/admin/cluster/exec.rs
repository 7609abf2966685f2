//! Transactions that consist only of CLUSTER commands, as `redis-cli --cluster fix` sends them (DELSLOTS,
//! ADDSLOTS, BUMPEPOCH). The metadata group decides on each command before the next one is proposed. As in
//! any transaction, the other commands still run when one is refused.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use holdfast_commands::context::DataContext;
use holdfast_protocol::command_table::CommandId;
use holdfast_protocol::resp::ReplyWriter;
use holdfast_storage::slots::Scratch;
use smallvec::SmallVec;

use super::cluster;
use crate::admin::context::{Next, NodeContext, log_outcome};
use crate::client::audit::AuditedCommand;
use crate::client::session::{Login, QueuedCommand, Session};
use crate::node::Node;
use crate::platform;

/// A command's reply. It is known at once, or when the metadata group has decided.
enum Part {
    Done(Vec<u8>),
    Pending(Pin<Box<dyn Future<Output = Vec<u8>>>>),
}

/// The CLUSTER subcommands that a transaction of only CLUSTER commands may contain. The other subcommands are
/// excluded because they read keys, possibly after the metadata group has decided on the earlier commands.
const ALLOWED: [&str; 7] =
    ["addslots", "addslotsrange", "delslots", "delslotsrange", "setslot", "bumpepoch", "set-config-epoch"];

/// Whether `queue` is a transaction of only the CLUSTER subcommands in `ALLOWED`.
pub fn is_cluster_only(node: &Node, queue: &[QueuedCommand]) -> bool {
    let is_allowed = |command: &QueuedCommand| {
        let subcommand =
            command.arguments.get(1).map(|word| String::from_utf8_lossy(word).to_ascii_lowercase());
        command.id == CommandId::Cluster && subcommand.is_some_and(|word| ALLOWED.contains(&word.as_str()))
    };
    node.cluster.is_some() && !queue.is_empty() && queue.iter().all(is_allowed)
}

/// Runs the commands, and returns EXEC's reply.
pub fn run(
    node: &Arc<Node>,
    session: &Session,
    queue: &[QueuedCommand],
    rng: &fastrand::Rng,
) -> Pin<Box<dyn Future<Output = Vec<u8>>>> {
    let node = node.clone();
    let info = session.info.clone();
    let protocol = session.protocol;
    let mut rng = rng.clone();
    let queue: Vec<Vec<Box<[u8]>>> = queue.iter().map(|command| command.arguments.clone()).collect();
    Box::pin(async move {
        // A fresh session will do, because these commands need only the client's protocol version.
        let mut session = Session::new(info, Login::for_node());
        session.protocol = protocol;
        let mut all = Vec::new();
        ReplyWriter::new(&mut all, protocol).array(queue.len());
        for arguments in &queue {
            // Start each command only after the previous one has finished, so that it sees the earlier
            // changes.
            match begin(&node, &mut session, arguments, &mut rng) {
                Part::Done(bytes) => all.extend(bytes),
                Part::Pending(reply) => all.extend(reply.await),
            }
        }
        all
    })
}

fn begin(node: &Arc<Node>, session: &mut Session, arguments: &[Box<[u8]>], rng: &mut fastrand::Rng) -> Part {
    let args: SmallVec<&[u8], 8> = arguments.iter().map(|word| &**word).collect();
    let mut bytes = Vec::new();
    let mut scratch = Scratch::default();
    let mut data = node.store.lock(&[], platform::wall_clock_ms(), &mut scratch);
    let protocol = session.protocol;
    let databases = node.databases;
    let reply = ReplyWriter::new(&mut bytes, protocol);
    let mut call = DataContext { arguments: &args, data: &mut data, reply, rng, databases };
    let mut result = cluster(&mut NodeContext { call: &mut call, node, session, in_transaction: true });
    if let Some(command) = AuditedCommand::of(CommandId::Cluster.spec_for(&args), &args, &session.info, &[]) {
        result = log_outcome(command, result);
    }
    match result {
        // CLUSTER changes no data, so its replies wait for no log position.
        Ok(Next::Later(deferred)) => {
            return Part::Pending(Box::pin(async move { deferred.reply.await.bytes }));
        }
        Ok(Next::Reply | Next::Blocked | Next::Close) => {}
        Err(error) => {
            bytes.clear();
            ReplyWriter::new(&mut bytes, protocol).error(&error);
        }
    }
    Part::Done(bytes)
}
