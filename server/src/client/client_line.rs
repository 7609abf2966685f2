//! A client as a line of CLIENT LIST, CLIENT INFO and ACL LOG.

use std::fmt::Write as _;
use std::sync::atomic::Ordering::Relaxed;

use super::clients::ClientInfo;
use super::pubsub::SubscriptionKind;

/// The client whose request is running. Its statistics do not include that request yet.
pub struct CallingClient {
    /// Its id.
    pub id: u64,
    /// The name of the request's command.
    pub command: &'static str,
    /// The request's length.
    pub request_bytes: usize,
}

/// Formats one client as a line of CLIENT LIST. The fields are in the order of Redis 7.0, whose clients may
/// rely on it, and the newer ones come last.
pub fn describe(client: &ClientInfo, now_ms: u64, caller: &CallingClient) -> String {
    let mut command = client.last_command();
    let mut request_bytes = client.memory.query_buffer_bytes.load(Relaxed);
    if client.id == caller.id {
        command = caller.command;
        request_bytes = caller.request_bytes;
    }
    let mut line = String::new();
    let seconds_since = |then_ms: u64| now_ms.saturating_sub(then_ms) / 1000;
    let queued = client.transaction.queued.load(Relaxed);
    let flags = client.flags();
    let output = client.memory.output_buffer_bytes.load(Relaxed);
    let tracking = &client.tracking;
    let redirect = if tracking.is_on.load(Relaxed) { tracking.redirect_id.load(Relaxed) as i64 } else { -1 };
    write!(
        line,
        "id={} addr={} laddr={} fd=-1 name={} age={} idle={} flags={flags} db={} sub={} psub={} ssub={} multi={} qbuf={} \
         qbuf-free=0 argv-mem=0 multi-mem={} rbs=0 rbp=0 obl=0 oll=0 omem={output} tot-mem={} events=r cmd={} user={} \
         redir={redirect} resp={} lib-name={} lib-ver={} watch={} tot-net-in={} tot-net-out={} tot-cmds={} capa={}",
        client.id,
        client.address,
        client.local_address,
        String::from_utf8_lossy(&client.name.get()),
        seconds_since(client.connected_at_ms),
        seconds_since(client.last_command_at_ms.load(Relaxed)),
        client.options.database.load(Relaxed),
        client.subscription_counts[SubscriptionKind::Channel as usize].load(Relaxed),
        client.subscription_counts[SubscriptionKind::Pattern as usize].load(Relaxed),
        client.subscription_counts[SubscriptionKind::ShardChannel as usize].load(Relaxed),
        queued as i64 - 1,
        request_bytes,
        client.memory.queued_bytes.load(Relaxed),
        client.memory_bytes(),
        command,
        client.user.get(),
        if client.options.resp3.load(Relaxed) { 3 } else { 2 },
        String::from_utf8_lossy(&client.library.name.get()),
        String::from_utf8_lossy(&client.library.version.get()),
        client.transaction.watched.load(Relaxed),
        client.traffic.input_bytes.get(),
        client.traffic.output_bytes.get(),
        client.traffic.commands.get(),
        client.capabilities(),
    )
    .expect("writing to a String cannot fail");
    line
}
