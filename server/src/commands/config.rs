//! CONFIG GET|SET|REWRITE|RESETSTAT|HELP

use crate::bus_address;
use crate::command_table::CommandId;
use crate::command_table::errors::CommandError;
use crate::commands::context::{CommandResult, Next, NodeContext};
use crate::commands::{acl, help};
use crate::config::{Caller, SetError};
use crate::node::Node;
use crate::resp::ReplyWriter;
use crate::session::Session;
use crate::users::{DEFAULT, Subject, lines};

/// REPLICAOF and FAILOVER change the master. A file that names the former one makes a master drop its data at
/// the next start. An unchanged master keeps its text, which may be a host name.
fn update_replicaof(node: &Node) {
    let Some(standalone) = &node.standalone else { return };
    let master = standalone.master();
    let text = master.map(|master| format!("{} {}", master.ip(), master.port())).unwrap_or_default();
    node.config.set_replicaof((master != standalone.first_master).then_some(text.as_str()));
}

fn caller(node: &Node, session: &Session) -> Caller {
    let (id, words): (_, &[&[u8]]) = (CommandId::Acl, &[b"acl", b"setuser", DEFAULT.as_bytes()]);
    let set_user = Subject { id, spec: id.spec_for(words), words, database: session.database() };
    Caller {
        manages_users: session.login.user.check(&set_user).is_ok(),
        // A node that is cut off may have missed the end of this user. An archive would outlast the doubt.
        may_set_protected: !session.login.is_in_doubt
            && node.config.snapshot().enable_protected_configs.allows(session.info.address.ip()),
    }
}

/// CONFIG
pub fn config(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let arguments = context.call.arguments;
    let node: &Node = context.node;
    let reply = &mut context.call.reply;
    let caller = caller(node, context.session);
    update_replicaof(node);
    match (arguments[1].to_ascii_lowercase().as_slice(), &arguments[2..]) {
        (b"get", patterns) => get(node, patterns, caller, reply),
        (b"set", pairs) => {
            let is_password = |name: &&[u8]| name.eq_ignore_ascii_case(b"requirepass");
            let changes_user =
                pairs.iter().step_by(2).any(is_password) && node.users.table().rules.contains_key(DEFAULT);
            if changes_user && context.in_transaction {
                return Err(CommandError::NotInTransaction);
            }
            set(node, pairs, caller)?;
            if changes_user {
                return acl::set_default_password(context, &node.config.snapshot().requirepass);
            }
            reply.ok();
        }
        (b"rewrite", []) => {
            node.config.rewrite(&lines::text_of(&node.users.table().rules)).map_err(|error| {
                match node.config.file() {
                    None => CommandError::Text(format!("ERR {error}").into()),
                    Some(_) => CommandError::Text(format!("ERR Rewriting config file: {error}").into()),
                }
            })?;
            reply.ok();
        }
        (b"resetstat", []) => {
            node.stats.reset();
            node.clients.evicted.reset();
            node.scripts.evicted.reset();
            node.slot_costs.reset(|_| true);
            node.store.slots().reset_expired_fields();
            holdfast_storage::reset_deferred_free_counts();
            reply.ok();
        }
        (b"help", []) => help::reply(reply, arguments),
        _ => return Err(CommandError::unknown_subcommand(arguments)),
    }
    Ok(Next::Reply)
}

fn get(node: &Node, patterns: &[&[u8]], caller: Caller, reply: &mut ReplyWriter<'_>) {
    let found = node.config.get(patterns, caller);
    reply.map(found.len());
    for (name, value) in found {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    }
}

fn set(node: &Node, words: &[&[u8]], caller: Caller) -> CommandResult {
    let (pairs, []) = words.as_chunks::<2>() else { return Err(CommandError::Syntax) };
    let pairs: Vec<(&[u8], &[u8])> = pairs.iter().map(|&[name, value]| (name, value)).collect();
    let announced = pairs.iter().find(|(name, _)| name.eq_ignore_ascii_case(b"cluster-announce-ip"));
    if let Some((_, host)) = announced.filter(|_| node.cluster.is_some()) {
        bus_address::check_announced(&node.config.snapshot(), &String::from_utf8_lossy(host))
            .map_err(|why| CommandError::Text(format!("ERR CONFIG SET failed - {why}").into()))?;
    }
    let changed = node
        .config
        .set(&pairs, caller)
        .map_err(|error: SetError| CommandError::Text(error.to_string().into()))?;
    node.apply_config(&changed);
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::session::Session;
    use crate::test_node::TestNode;

    #[test]
    fn by_default_only_a_client_on_this_machine_changes_protected_directives() {
        let test = TestNode::standalone();
        let (mut local, mut remote) = (test.client(), test.client());
        let address = ([192, 0, 2, 1], 1).into();
        remote.session = Session::new(test.node.clients.connect(address, address, 0), test.node.new_login());
        assert!(remote.call("CONFIG SET archive-keep 1").contains("can't set protected config"));
        assert_eq!(local.call("CONFIG SET archive-keep 1"), "OK");
    }
}
