//! ROLE and REPLICAOF.

use std::net::{IpAddr, SocketAddr};

use holdfast_replication::Standalone;

use crate::command_table::arguments::integer;
use crate::command_table::errors::CommandError;
use crate::commands::context::{CommandResult, Next, NodeContext, encoded};
use crate::platform;

/// ROLE
pub fn role(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let (node, reply) = (context.node, &mut context.call.reply);
    match node.peers().and_then(|peers| peers.master_link()) {
        Some(link) => {
            reply.array(5);
            reply.bulk(b"slave");
            reply.bulk(link.address.ip().to_string().as_bytes());
            reply.integer(i64::from(link.address.port()));
            reply.bulk(link.state.name().as_bytes());
            reply.integer(node.store.log().positions().written_lsn().0 as i64);
        }
        None => {
            let replicas = node.peers().map(|peers| peers.replicas()).unwrap_or_default();
            reply.array(3);
            reply.bulk(b"master");
            reply.integer(node.store.log().positions().written_lsn().0 as i64);
            reply.array(replicas.len());
            for replica in replicas {
                reply.array(3);
                reply.bulk(replica.address.ip().to_string().as_bytes());
                reply.bulk(replica.address.port().to_string().as_bytes());
                reply.bulk(replica.written_lsn.to_string().as_bytes());
            }
        }
    }
    Ok(Next::Reply)
}

/// REPLICAOF, SLAVEOF
pub fn replicaof(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let Some(standalone) = context.node.standalone.clone() else {
        return Err(CommandError::Text("ERR REPLICAOF not allowed in cluster mode.".into()));
    };
    let [_, host, port] = context.call.arguments else {
        return Err(CommandError::wrong_arity(context.call.arguments));
    };
    if host.eq_ignore_ascii_case(b"no") && port.eq_ignore_ascii_case(b"one") {
        context.node.failover.change_role(|| standalone.lead())?;
        if context.in_transaction {
            context.call.reply.ok();
            return Ok(Next::Reply);
        }
        // Clients expect that they can write once they have the answer.
        let protocol = context.session.protocol;
        return Ok(Next::ReplyAfterWait(Box::pin(async move {
            standalone.role_taken().await;
            encoded(protocol, |reply| reply.simple("OK"))
        })));
    }
    let port = integer(port).ok().and_then(|port| u16::try_from(port).ok()).filter(|port| *port > 0);
    let port = port.ok_or(CommandError::Text("ERR Invalid master port".into()))?;
    let host = String::from_utf8_lossy(host).into_owned();
    if let Ok(ip) = host.parse::<IpAddr>() {
        let answer = context.node.failover.change_role(|| follow(&standalone, (ip, port).into()))?;
        context.call.reply.simple(answer);
        return Ok(Next::Reply);
    }
    if context.in_transaction {
        let text = "ERR REPLICAOF inside a transaction needs the master's address, not its name";
        return Err(CommandError::Text(text.into()));
    }
    // Looking up a host name may take seconds. Other clients are served meanwhile.
    let (node, protocol) = (context.node.clone(), context.session.protocol);
    Ok(Next::ReplyLater(Box::pin(async move {
        let name = host.clone();
        let master = platform::spawn_blocking(move || platform::resolve(&name, port)).await;
        encoded(protocol, |reply| match master {
            Ok(Some(master)) => match node.failover.change_role(|| follow(&standalone, master)) {
                Ok(answer) => reply.simple(answer),
                Err(error) => reply.error(&error),
            },
            Ok(None) => reply.error(&CommandError::Text(format!("ERR Invalid master host '{host}'").into())),
            Err(error) => {
                reply.error(&CommandError::Text(format!("ERR '{host}' was not looked up: {error}").into()))
            }
        })
    })))
}

/// Returns the text of the reply.
fn follow(standalone: &Standalone, master: SocketAddr) -> &'static str {
    if standalone.master() == Some(master) {
        return "OK Already connected to specified master";
    }
    standalone.follow(master);
    "OK"
}
