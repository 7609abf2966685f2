//! SCRIPT KILL and FUNCTION KILL. A worker reads no request while it runs a script. So when one of that
//! worker's clients sends such a request, another thread carries it out *ahead* of time. The worker sends the
//! reply after the script has ended.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use holdfast_ids::DatabaseId;
use holdfast_lua::scripts::KillTarget;
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_protocol::command_table::resolve;

use crate::call::Call;
use crate::client::clients::ClientInfo;
use crate::node::Node;
use crate::platform;

/// Runs the command on the client's worker.
pub(super) fn run(node: &Node, client: &ClientInfo, target: KillTarget) -> CommandResult {
    match (node.lua.scripts.kill(target, client.id), client.service.kill_already_applied.swap(false, SeqCst))
    {
        (Err(text), false) => Err(CommandError::Text(text.into())),
        _ => Ok(()),
    }
}

/// Carries out the kill command in the client's unread input, if the client's worker would run that command
/// at once.
pub fn run_ahead(node: &Node, client: &ClientInfo, target: KillTarget) {
    // If the client has buffered input or an open MULTI, the input may be part of a value, or may only have
    // to be queued.
    let is_next =
        client.memory.query_buffer_bytes.load(Relaxed) == 0 && client.transaction.queued.load(Relaxed) == 0;
    if is_next && is_allowed(node, client, target) {
        // Set the flag first, because the worker may answer as soon as the script ends.
        let had_killed = client.service.kill_already_applied.swap(true, SeqCst);
        if !had_killed && node.lua.scripts.kill(target, client.id).is_err() {
            client.service.kill_already_applied.store(false, SeqCst);
        }
    }
}

/// Calls [`run_ahead`] for each client whose socket has such a request. Input under TLS cannot be seen.
pub fn look_at_sockets(node: &Node) {
    for client in node.clients.all().iter().filter(|client| !client.service.is_forwarded.load(Relaxed)) {
        let mut input = [0; 64];
        let length = client.socket.get().map_or(0, |socket| socket.peek(&mut input));
        if let Some(target) = KillTarget::of_input(&input[..length]) {
            run_ahead(node, client, target);
        }
    }
}

fn is_allowed(node: &Node, client: &ClientInfo, target: KillTarget) -> bool {
    let words = target.words();
    let users = node.users.table();
    let (Ok((id, spec)), Some(user)) = (resolve(&words), users.get(client.user.get().as_bytes())) else {
        return false;
    };
    let subject = Call::new(id, spec, &words).subject(DatabaseId(client.options.database.load(Relaxed)));
    // On `service-port`, `is_logged_in` is also set while a client has no session.
    client.is_logged_in.load(Relaxed)
        && !client.is_between_masters()
        && !client.service.is_forwarded.load(Relaxed)
        && !client.killed.load(Relaxed)
        && node.cluster.as_ref().is_none_or(|cluster| cluster.knew_users_at(platform::monotonic_ns()))
        && user.check(&subject).is_ok()
}
