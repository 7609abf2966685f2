//! ROLE and REPLICAOF; and REPLCONF, PSYNC and SYNC, which psync replicas send.

use holdfast_commands::context::CommandResult;
use holdfast_protocol::command_table::arguments::{integer, is};
use holdfast_protocol::command_table::errors::CommandError;

use super::context::{Next, NodeContext};
use crate::node::without_cluster;
use crate::platform;

/// ROLE
pub fn role(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let node = context.node;
    let reply = &mut context.call.reply;
    let master = node.registered_master();
    match node.replication().and_then(|peers| peers.master_link()) {
        Some(link) => {
            reply.array(5);
            reply.bulk(b"slave");
            reply.bulk(link.address.ip().to_string().as_bytes());
            reply.integer(i64::from(link.address.port()));
            reply.bulk(link.state.name().as_bytes());
            reply.integer(node.store.log().positions().written_lsn().0 as i64);
        }
        None if (master.is_some() || node.is_member_out_of_service())
            && !context.session.info.via_service_port =>
        {
            let (host, port) = master.as_ref().map_or(("?", 0), |master| (&master.ip, master.port));
            reply.array(5);
            reply.bulk(b"slave");
            reply.bulk(host.as_bytes());
            reply.integer(port.into());
            reply.bulk(b"connect");
            reply.integer(-1);
        }
        None => {
            let replicas = node.replication().map(|peers| peers.replicas()).unwrap_or_default();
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

/// REPLICAOF and SLAVEOF. These commands cannot make a node a replica. REPLICAOF NO ONE changes nothing on a
/// master. On a node that has opened a member's directory without its cluster, it detaches the directory from
/// the cluster.
pub fn replicaof(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let node = context.node;
    let refused = |text: &'static str| Err(CommandError::Text(text.into()));
    if node.is_sharded() {
        return refused("ERR REPLICAOF not allowed in cluster mode.");
    }
    if !matches!(context.call.arguments, [_, no, one] if is(no, "NO") && is(one, "ONE")) {
        return refused(
            "ERR holdfast does not support following a server with REPLICAOF. For copies and failover use a replica set (docs/start/replica-set.md). \
             To follow a Redis or Valkey server: holdfast import --follow --from HOST:PORT --to HOST:PORT",
        );
    }
    if !node.is_replica() && !node.is_attached() {
        context.call.reply.ok();
        return Ok(Next::Reply);
    }
    let Some(standalone) = node.standalone.clone() else {
        return refused(
            "ERR a replica set elects its master. To make this member the master, send it CLUSTER FAILOVER",
        );
    };
    if context.in_transaction {
        return Err(CommandError::NotInTransaction);
    }
    // Detach in a separate task, so that detaching completes even if the client disconnects.
    let detaching = platform::spawn(without_cluster::detach(node.clone(), standalone));
    Ok(Next::ok_later(context.session.protocol, async {
        let detached = detaching.await.unwrap_or_else(|error| Err(error.to_string()));
        detached.map_err(CommandError::err)
    }))
}

/// `REPLCONF option value [option value …]`
pub fn replconf(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let (pairs, []) = context.call.arguments[1..].as_chunks() else { return Err(CommandError::Syntax) };
    let options = &mut context.session.transfers.psync_replica;
    for [option, value] in pairs {
        match &option.to_ascii_lowercase()[..] {
            b"listening-port" => options.port = u16::try_from(integer(value)?).unwrap_or(0),
            b"rdb-only" => options.is_file_only = integer(value)? != 0,
            b"rdb-filter-only" if is(value, "functions") => options.is_functions_only = true,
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

/// PSYNC id offset, SYNC. The connection takes no more commands; `connection/psync.rs` answers.
pub fn sync(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let options = &mut context.session.transfers.psync_replica;
    options.continues_at = match context.call.arguments {
        _ if context.in_transaction => return Err(CommandError::NotInTransaction),
        [_] => None,
        [_, id, offset] => Some((String::from_utf8_lossy(id).into_owned(), integer(offset)?)),
        _ => {
            return Err(CommandError::Text(
                "ERR A Redis server cannot hand its role over to holdfast".into(),
            ));
        }
    };
    options.has_asked = true;
    Ok(Next::Close)
}

#[cfg(test)]
mod tests {
    use crate::node::testing::TestNode;

    #[test]
    fn replicaof_a_server_says_what_to_use_instead_and_changes_nothing() {
        let test = TestNode::standalone();
        let mut client = test.client();
        for command in ["REPLICAOF 127.0.0.1 1", "SLAVEOF 127.0.0.1 1"] {
            let refusal = client.call(command);
            assert!(refusal.contains("replica set") && refusal.contains("import --follow"), "{refusal}");
        }
        assert_eq!(["SET k v", "REPLICAOF no one"].map(|command| client.call(command)), ["OK"; 2]);
    }
}
