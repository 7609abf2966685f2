//! ROLE and REPLICAOF; and REPLCONF, PSYNC and SYNC, with which a Redis server follows this node.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};

use holdfast_replication::Standalone;
use holdfast_replication::standalone::STREAM_PORT_OFFSET;

use crate::command_table::arguments::{integer, is};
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
    if context.in_transaction {
        let text = "ERR REPLICAOF inside a transaction needs the master's address, not its name";
        let ip = host.parse::<IpAddr>().map_err(|_| CommandError::Text(text.into()))?;
        let answer = context.node.failover.change_role(|| follow(&standalone, (ip, port).into()))?;
        context.call.reply.simple(answer);
        return Ok(Next::Reply);
    }
    // Looking for the master may take seconds. Other clients are served meanwhile.
    let (node, protocol) = (context.node.clone(), context.session.protocol);
    Ok(Next::ReplyLater(Box::pin(async move {
        let found = platform::spawn_blocking(move || find_master(&host, port)).await;
        let found = found.unwrap_or_else(|error| Err(format!("ERR the master was not looked up: {error}")));
        let answer = found
            .map_err(|text| CommandError::Text(text.into()))
            .and_then(|master| node.failover.change_role(|| follow(&standalone, master)));
        encoded(protocol, |reply| match answer {
            Ok(answer) => reply.simple(answer),
            Err(error) => reply.error(&error),
        })
    })))
}

/// The master's address. A server that is not there yet may be followed, as in Redis, but not one of another
/// kind.
fn find_master(host: &str, port: u16) -> Result<SocketAddr, String> {
    let master = platform::resolve(host, port).ok_or_else(|| format!("ERR Invalid master host '{host}'"))?;
    let answer = platform::first_answer(master, b"INFO server\r\n").unwrap_or_default();
    let has_no_stream = || {
        let stream = SocketAddr::new(master.ip(), port.saturating_add(STREAM_PORT_OFFSET));
        platform::first_answer(stream, b"").is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
    };
    let is_other = match answer.starts_with("-NOAUTH") {
        true => has_no_stream(),
        false => {
            answer.contains("redis_mode:") && !answer.contains("holdfast_version:")
                || answer.contains("valkey_version:")
        }
    };
    match is_other {
        true => Err(format!(
            "ERR {master} is no holdfast node that can be followed: that needs cluster-secret. To copy a Redis or Valkey server's keys, use: holdfast import --from {master} --follow"
        )),
        false => Ok(master),
    }
}

/// Returns the text of the reply.
fn follow(standalone: &Standalone, master: SocketAddr) -> &'static str {
    if standalone.master() == Some(master) {
        return "OK Already connected to specified master";
    }
    standalone.follow(master);
    "OK"
}

/// REPLCONF option value [option value …]
pub fn replconf(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let (pairs, []) = context.call.arguments[1..].as_chunks() else { return Err(CommandError::Syntax) };
    let wishes = &mut context.session.follower;
    for [option, value] in pairs {
        match &option.to_ascii_lowercase()[..] {
            b"listening-port" => wishes.port = u16::try_from(integer(value)?).unwrap_or(0),
            b"rdb-only" => wishes.is_file_only = integer(value)? != 0,
            b"rdb-filter-only" if is(value, "functions") => wishes.is_functions_only = true,
            b"capa"
            | b"ip-address"
            | b"version"
            | b"set-cluster-node-id"
            | b"rdb-no-compress"
            | b"rdb-no-checksum" => {}
            _ => {
                let text = format!("ERR Unrecognized REPLCONF option: {}", option.escape_ascii());
                return Err(CommandError::Text(text.into()));
            }
        }
    }
    context.call.reply.ok();
    Ok(Next::Reply)
}

/// PSYNC id offset, SYNC. The connection takes no more commands; `connection/feeding.rs` answers.
pub fn sync(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let wishes = &mut context.session.follower;
    wishes.goes_on_at = match context.call.arguments {
        _ if context.in_transaction => return Err(CommandError::NotInTransaction),
        [_] => None,
        [_, id, offset] => Some((String::from_utf8_lossy(id).into_owned(), integer(offset)?)),
        _ => {
            return Err(CommandError::Text(
                "ERR A Redis server cannot hand its role over to holdfast".into(),
            ));
        }
    };
    wishes.has_asked = true;
    Ok(Next::Close)
}
