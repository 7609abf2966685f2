//! CONFIG GET|SET|REWRITE|RESETSTAT|HELP

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_commands::context::CommandResult;
use holdfast_protocol::command_table::CommandId;
use holdfast_protocol::command_table::arguments::is;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::help;
use holdfast_protocol::resp::ReplyWriter;

use super::acl;
use super::context::{Next, NodeContext};
use crate::acl::{DEFAULT, Subject, lines};
use crate::client::session::Session;
use crate::cluster::bus_address;
use crate::config::directives::{DIRECTIVES, find};
use crate::config::{Caller, Config, SetError};
use crate::node::Node;
use crate::node::shared_settings::{self, VALUE_BYTES_MAX};
use crate::platform;

fn caller(node: &Node, session: &Session) -> Caller {
    let (id, args): (_, &[&[u8]]) = (CommandId::Acl, &[b"acl", b"setuser", DEFAULT.as_bytes()]);
    let set_user = Subject { id, spec: id.spec_for(args), args, database: session.database() };
    Caller {
        manages_users: session.login.user.check(&set_user).is_ok(),
        // A node that is cut off may have missed this user's deletion. The deleted user could then configure
        // an archive, which would stay in effect after the node catches up.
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
    match (arguments[1].to_ascii_lowercase().as_slice(), &arguments[2..]) {
        (b"get", patterns) => get(node, patterns, caller, reply),
        (b"set", pairs) => {
            let is_password = |name: &&[u8]| name.eq_ignore_ascii_case(b"requirepass");
            // A password set only on the master would leave the replicas open, and be lost in a failover.
            let is_for_all =
                context.session.info.is_of_service_port || node.users.table().rules.contains_key(DEFAULT);
            let changes_user = is_for_all && pairs.iter().step_by(2).any(is_password);
            if changes_user && context.in_transaction {
                return Err(CommandError::NotInTransaction);
            }
            let stored = stored_names(node, context.session, pairs)?;
            // Whether a port could move is known only later, and everything must then be undone.
            let may_move_ports = !context.in_transaction
                && !context.session.info.is_of_service_port
                && !changes_user
                && stored.is_empty();
            let guard = shared_settings::Storing::begin(context.node, &stored);
            let before = set(node, pairs, caller, may_move_ports)?;
            if before.iter().any(|(name, _)| ["bind", "port", "tls-port"].contains(name)) {
                // A task of its own, because the client may leave.
                let moving = platform::spawn(move_ports(context.node.clone(), before));
                return Ok(Next::ok_later(context.session.protocol, async {
                    let moved = moving.await.unwrap_or_else(|error| Err(error.to_string()));
                    moved.map_err(|why| CommandError::Text(format!("ERR CONFIG SET failed - {why}").into()))
                }));
            }
            let storing = node.cluster.clone().filter(|_| !stored.is_empty()).map(|cluster| {
                let values = stored.into_iter().filter_map(|name| Some((name, node.config.value(name)?)));
                let change = shared_settings::change(&cluster.view().registry, values);
                async move {
                    let _guard = guard;
                    cluster.propose(change).await.map(drop)
                }
            });
            match storing {
                Some(storing) if !changes_user && !context.in_transaction => {
                    let stored = async { storing.await.map_err(|why| CommandError::Text(why.into())) };
                    return Ok(Next::ok_later(context.session.protocol, stored));
                }
                Some(storing) => drop(platform::spawn(async {
                    if let Err(why) = storing.await {
                        tracing::warn!(
                            why,
                            "the settings of a CONFIG SET may hold only on this node; set them again"
                        );
                    }
                })),
                None => {}
            }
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
            node.scripts.evicted.store(0, Relaxed);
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

/// The directives among `pairs` that are to be stored for all nodes.
fn stored_names(node: &Node, session: &Session, pairs: &[&[u8]]) -> CommandResult<Vec<&'static str>> {
    let mut names = Vec::new();
    for [name, value] in pairs.as_chunks::<2>().0.iter().filter(|_| node.cluster.is_some()) {
        let Some(name) = shared_settings::stored_name(name, session.info.is_of_service_port) else {
            continue;
        };
        if value.len() > VALUE_BYTES_MAX {
            let text = format!("ERR CONFIG SET failed - {name} takes at most {VALUE_BYTES_MAX} bytes");
            return Err(CommandError::Text(text.into()));
        }
        names.push(name);
    }
    Ok(names)
}

fn get(node: &Node, patterns: &[&[u8]], caller: Caller, reply: &mut ReplyWriter<'_>) {
    let found = node.config.get(patterns, caller);
    reply.map(found.len());
    for (name, value) in found {
        // A lone node reports `write-ack` as `local`. The configured value is kept, also by CONFIG REWRITE,
        // and takes effect once the node joins a cluster or replica set.
        let is_without_effect = name == "write-ack" && node.cluster.is_none();
        reply.bulk(name.as_bytes());
        reply.bulk(if is_without_effect { b"local" } else { value.as_bytes() });
    }
}

/// The directives that a CONFIG SET has changed, with their old values.
type Before = Vec<(&'static str, String)>;

/// Moves the ports to where the configuration says. If one cannot move, the old values are set again.
async fn move_ports(node: Arc<Node>, before: Before) -> Result<(), String> {
    let Err(why) = node.ports.reopen().await else { return Ok(()) };
    let pairs = Vec::from_iter(before.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes())));
    // Only the certificates are loaded again. The old ports cannot be tried, as this node may hold them.
    let undone = node.config.set_if(&pairs, Caller::ADMINISTRATOR, |_, old| node.ports.prepare(old, old));
    node.apply_config(&undone.map_err(|error| format!("{why}; the old values were refused, too: {error}"))?);
    node.ports.reopen().await.and(Err(why))
}

fn set(node: &Node, args: &[&[u8]], caller: Caller, may_move_ports: bool) -> CommandResult<Before> {
    let (pairs, []) = args.as_chunks::<2>() else { return Err(CommandError::Syntax) };
    let pairs: Vec<(&[u8], &[u8])> = pairs.iter().map(|&[name, value]| (name, value)).collect();
    let announced = pairs.iter().find(|(name, _)| name.eq_ignore_ascii_case(b"cluster-announce-ip"));
    if let Some((_, host)) = announced.filter(|_| node.cluster.is_some()) {
        bus_address::check_announced(&node.config.snapshot(), &String::from_utf8_lossy(host))
            .map_err(|why| CommandError::Text(format!("ERR CONFIG SET failed - {why}").into()))?;
    }
    let wants_replicas = |(name, value): &(&[u8], &[u8])| is(name, "WRITE-ACK") && is(value, "IN-SYNC");
    if node.cluster.is_none() && pairs.iter().any(wants_replicas) {
        let text = "ERR CONFIG SET failed - a lone node has no replica to wait for: write-ack in-sync needs a replica set or a cluster";
        return Err(CommandError::Text(text.into()));
    }
    let old_value = |(name, _): &(&[u8], &[u8])| {
        let name = DIRECTIVES[find(str::from_utf8(name).ok()?)?].name;
        Some((name, node.config.value(name)?))
    };
    // A longer list has a duplicate, and is refused.
    let mut before = Vec::from_iter(pairs.iter().take(DIRECTIVES.len()).filter_map(old_value));
    let accepts = |old: &Config, new: &Config| {
        if !may_move_ports && !old.has_same_ports(new) {
            return Err("change bind, port and tls-port at the node's own port, outside MULTI, and apart from settings that hold for all nodes".into());
        }
        if let Some(view) = node.cluster.as_ref().map(|cluster| cluster.view())
            && let Some(own) = view.node(view.routes.me)
        {
            bus_address::check_kept(old, new, &own.record.address.ip)?;
        }
        node.ports.prepare(old, new)
    };
    let changed = node
        .config
        .set_if(&pairs, caller, accepts)
        .map_err(|error: SetError| CommandError::Text(error.to_string().into()))?;
    node.apply_config(&changed);
    before.retain(|(name, _)| changed.contains(name));
    Ok(before)
}

#[cfg(test)]
mod tests {
    use crate::client::session::Session;
    use crate::node::testing::TestNode;

    #[test]
    fn a_lone_node_does_not_claim_that_writes_wait_for_replicas_and_keeps_the_setting_for_later() {
        let test = TestNode::standalone();
        assert_eq!(test.client().call("CONFIG GET write-ack"), "[write-ack local]");
        assert!(test.client().call("CONFIG SET write-ack in-sync").contains("needs a replica set"));
        assert_eq!(test.node.config.snapshot().write_ack, crate::config::WriteAck::InSync);
        assert_eq!(TestNode::cluster().client().call("CONFIG GET write-ack"), "[write-ack in-sync]");
    }

    #[test]
    fn by_default_only_a_client_on_this_machine_changes_protected_directives() {
        let test = TestNode::standalone();
        let (mut local, mut remote) = (test.client(), test.client());
        let address = ([192, 0, 2, 1], 1).into();
        remote.session = Session::new(test.node.clients.connect(address, address, 0), test.node.new_login());
        for change in ["archive-keep 1", "port 1", "bind ::1", "tls-auth-clients no"] {
            assert!(remote.call(&format!("CONFIG SET {change}")).contains("can't set protected config"));
        }
        assert_eq!(local.call("CONFIG SET archive-keep 1"), "OK");
    }
}
