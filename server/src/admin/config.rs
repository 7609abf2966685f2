//! CONFIG GET|SET|REWRITE|RESETSTAT|HELP, and HF.CONFIG LIST|SET|UNSET for the settings of all members.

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
use crate::acl::{DEFAULT, Subject};
use crate::client::session::Session;
use crate::cluster::bus_address;
use crate::config::directives::{DIRECTIVES, Directive, Secrecy, Status, find};
use crate::config::{Caller, Config, SetError};
use crate::node::Node;
use crate::node::shared_settings::{self, OF_CLUSTER, Storing, VALUE_BYTES_MAX};
use crate::node::user_changes::Changed;
use crate::platform;

fn caller(node: &Node, session: &Session) -> Caller {
    let (id, args): (_, &[&[u8]]) = (CommandId::Acl, &[b"acl", b"setuser", DEFAULT.as_bytes()]);
    let set_user = Subject { id, spec: id.spec_for(args), args, database: session.database() };
    Caller {
        manages_users: session.login.user.check(&set_user).is_ok(),
        // A node that is cut off may have missed this user's deletion. The deleted user could then configure
        // an archive, which would stay in effect after the node catches up.
        may_set_protected: !session.login.is_in_doubt
            && node.config.snapshot().enable_protected_configs.allows(session.info.own_ip()),
    }
}

/// CONFIG
pub fn config(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let arguments = context.call.arguments;
    let node: &Node = context.node;
    let reply = &mut context.call.reply;
    let caller = caller(node, context.session);
    match (arguments[1].to_ascii_lowercase().as_slice(), &arguments[2..]) {
        (b"get", patterns) => {
            context.session.has_secret_reply = true;
            get(node, patterns, caller, reply)
        }
        (b"set", pairs) => {
            // An error repeats an unknown name, which may be a part of a password.
            context.session.has_secret_reply = true;
            return change(context, pairs, context.session.info.via_service_port);
        }
        (b"rewrite", []) => {
            let users = node.users.lines_to_save((*node.users.table().rules).clone());
            let users = users.map_err(CommandError::err)?;
            node.config.rewrite(&users).map_err(|error| match node.config.file() {
                None => CommandError::err(error),
                Some(_) => CommandError::Text(format!("ERR Rewriting config file: {error}").into()),
            })?;
            reply.ok();
        }
        (b"resetstat", []) => {
            node.stats.reset();
            node.clients.evicted.reset();
            node.lua.scripts.evicted.store(0, Relaxed);
            node.diagnostics.slot_costs.reset(|_| true);
            node.store.slots().reset_expired_fields();
            holdfast_storage::reset_deferred_free_counts();
            reply.ok();
        }
        (b"help", []) => help::reply(reply, arguments),
        _ => return Err(CommandError::unknown_subcommand(arguments)),
    }
    Ok(Next::Reply)
}

/// HF.CONFIG
pub fn stored(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let arguments = context.call.arguments;
    let node = context.node;
    let storable = |name: &&[u8]| match directive_of(name) {
        Some(directive) if directive.can_be_stored() => Ok(directive.name),
        Some(directive) => Err(not_for_all(directive)),
        None => Err(failed(format!("there is no directive {}", name[..name.len().min(64)].escape_ascii()))),
    };
    match (arguments[1].to_ascii_lowercase().as_slice(), &arguments[2..]) {
        (b"list", []) => list(node, &mut context.call.reply),
        (b"set", pairs) => {
            context.session.has_secret_reply = true;
            pairs.iter().step_by(2).try_for_each(|name| storable(name).map(drop))?;
            return change(context, pairs, true);
        }
        (b"unset", names) if names.len() <= DIRECTIVES.len() => {
            let names = names.iter().map(storable).collect::<CommandResult<Vec<_>>>()?;
            let values = Vec::from_iter(names.iter().filter_map(|name| node.config.value_at_start(name)));
            let pairs = Vec::from_iter(
                names.iter().zip(&values).map(|(name, value)| (name.as_bytes(), value.as_bytes())),
            );
            let storing = Storing::begin(node, &names);
            let before = set(node, &pairs, caller(node, context.session), false, false)?;
            return Ok(ok_when(context, storing.end(shared_settings::removal(&names), before)));
        }
        (b"help", []) => help::reply(&mut context.call.reply, arguments),
        _ => return Err(CommandError::Syntax),
    }
    Ok(Next::Reply)
}

fn list(node: &Node, reply: &mut ReplyWriter<'_>) {
    node.follow_shared_settings();
    let stored = node.stored_settings();
    let shown = || {
        DIRECTIVES
            .iter()
            .filter(|directive| (directive.status, directive.secrecy) == (Status::Used, Secrecy::Public))
    };
    reply.array(shown().count());
    for Directive { name, .. } in shown() {
        let value = node.config.value(name);
        let configured = node.config.configured_value(name);
        let origin = if value.as_ref() == stored.get(*name) {
            "stored"
        } else if value != node.config.value_at_start(name) {
            "CONFIG SET"
        } else if configured.is_some() {
            "file"
        } else {
            "default"
        };
        reply.array(4);
        [name, value.unwrap_or_default().as_str(), origin]
            .iter()
            .for_each(|text| reply.bulk(text.as_bytes()));
        match configured {
            Some(text) => reply.bulk(text.as_bytes()),
            None => reply.null(),
        }
    }
}

fn failed(why: impl std::fmt::Display) -> CommandError {
    CommandError::Text(format!("ERR CONFIG SET failed - {why}").into())
}

fn directive_of(name: &[u8]) -> Option<&'static Directive> {
    Some(&DIRECTIVES[find(str::from_utf8(name).ok()?)?])
}

fn not_for_all(directive: &Directive) -> CommandError {
    let name = directive.name;
    failed(match directive.status {
        Status::NotNeeded(why) | Status::Unsupported(why) => format!("{name} has no effect: {why}"),
        _ if directive.secrecy != Secrecy::Public => {
            format!(
                "{name} is a secret, so it cannot be stored as a setting for all nodes: see \
                 docs/operations/secret.md"
            )
        }
        _ if !directive.changes_at_run_time => {
            format!("{name} needs a restart: change it in each node's configuration file")
        }
        _ => format!(
            "each node has its own {name}: send CONFIG SET to the node's own port, and change its configuration file"
        ),
    })
}

fn ok_when(
    context: &NodeContext<'_, '_, '_>,
    stored: impl Future<Output = CommandResult<Changed<()>>> + 'static,
) -> Next {
    acl::answer_later(context.session.protocol, async {
        stored.await.map(|done| Changed { value: None, point: done.point })
    })
}

/// Sets directives on this node. With `is_for_all` they are stored for all members.
fn change(context: &mut NodeContext<'_, '_, '_>, args: &[&[u8]], is_for_all: bool) -> CommandResult<Next> {
    let node = context.node;
    let caller = caller(context.node, context.session);
    let (pairs, []) = args.as_chunks::<2>() else { return Err(CommandError::Syntax) };
    let pairs: Vec<Pair<'_>> = pairs.iter().map(|&[name, value]| (name, value)).collect();
    // A password set only on the master would leave the replicas open, and be lost in a failover.
    let changes_user = pairs.iter().find(|(name, _)| is(name, "REQUIREPASS")).is_some_and(|(_, password)| {
        is_for_all
            || node.users.table().rules.contains_key(DEFAULT)
            || caller.manages_users && node.users.is_retired(password)
    });
    if changes_user && context.in_transaction {
        return Err(CommandError::NotInTransaction);
    }
    if node.cluster.is_none()
        && pairs.iter().any(|(name, value)| is(name, "WRITE-ACK") && is(value, "IN-SYNC"))
    {
        return Err(failed(
            "a lone node has no replica to wait for: write-ack in-sync needs a replica set or a cluster",
        ));
    }
    // Version 1.0 would not start if CONFIG REWRITE had written this directive to its file.
    if pairs.iter().any(|(name, value)| is(name, "CLUSTER-PREFERRED-ZONE") && !value.is_empty())
        && node.store.slots().format_level() < holdfast_ids::FormatLevel::AVAILABILITY_ZONES
    {
        return Err(failed(holdfast_ids::UPGRADE_UNFINISHED));
    }
    let stored = stored_names(node, &pairs, is_for_all)?;
    // Whether a new port can be opened is known only later, and the whole CONFIG SET must be undone if it
    // cannot. So a request may change ports only if all its other changes can be undone.
    let sets_password = pairs.iter().any(|(name, _)| is(name, "REQUIREPASS"));
    let may_move_ports = !context.in_transaction && !is_for_all && !sets_password && stored.is_empty();
    let storing = Storing::begin(node, &stored);
    let before = set(node, &pairs, caller, may_move_ports, stored.contains(&"client-output-buffer-limit"))?;
    // Apply the password even if `requirepass` already had this value, because the value had no effect if the
    // password was retired.
    if !changes_user && sets_password {
        node.users.follow_password(&node.config.snapshot().requirepass);
    }
    if before.iter().any(|(name, _)| ["bind", "port", "tls-port"].contains(name)) {
        // Move the ports in a separate task, so that the move completes even if the client disconnects.
        let moving = platform::spawn(move_ports(node.clone(), before));
        return Ok(Next::ok_later(context.session.protocol, async {
            moving.await.unwrap_or_else(|error| Err(error.to_string())).map_err(failed)
        }));
    }
    if !stored.is_empty() {
        let edit =
            node.edit_for(stored.into_iter().filter_map(|name| Some((name, node.config.value(name)?))));
        let stored = storing.end(edit, before);
        if !changes_user && !context.in_transaction {
            return Ok(ok_when(context, stored));
        }
        platform::spawn(async {
            if let Err(why) = stored.await {
                tracing::warn!(%why, "the settings of a CONFIG SET were rolled back, because they could not be stored; run CONFIG SET again");
            }
        });
    }
    if changes_user {
        return acl::set_default_password(context, &node.config.snapshot().requirepass);
    }
    if sets_password && !context.in_transaction && node.users.to_store().is_some() {
        let storing = platform::spawn(crate::node::user_changes::store_passwords(node.clone()));
        return Ok(Next::ok_later(context.session.protocol, async {
            let stored = storing.await.unwrap_or_else(|error| Err(error.to_string()));
            stored.map_err(|why| {
                CommandError::Text(
                    format!("ERR The password is changed, but a restart may undo the change: {why}").into(),
                )
            })
        }));
    }
    context.call.reply.ok();
    Ok(Next::Reply)
}

/// The directives among `pairs` that are to be stored.
///
/// # Errors
/// When a restart or a failover would undo a change, although the client can expect the change to last.
fn stored_names(node: &Node, pairs: &[Pair<'_>], is_for_all: bool) -> CommandResult<Vec<&'static str>> {
    let mut names = Vec::new();
    let stored = node.stored_settings();
    // A list with more pairs than there are directives contains a duplicate, and is refused.
    for (name, value) in pairs.iter().take(DIRECTIVES.len()) {
        let is_plain = |directive: &&Directive| {
            directive.changes_at_run_time
                && (directive.status, directive.secrecy) == (Status::Used, Secrecy::Public)
        };
        let Some(directive @ &Directive { name, .. }) = directive_of(name).filter(is_plain) else { continue };
        if directive.can_be_stored() && (is_for_all || node.cluster.is_some() && OF_CLUSTER.contains(&name)) {
            if value.len() > VALUE_BYTES_MAX {
                return Err(failed(format!("{name} takes at most {VALUE_BYTES_MAX} bytes")));
            }
            names.push(name);
        } else if is_for_all && node.config.would_change(name, value) {
            return Err(not_for_all(directive));
        } else if stored.contains_key(name) && node.config.would_change(name, value) {
            return Err(failed(format!(
                "{name} has a stored value, which applies to all nodes and overrides their configuration files. To change it: holdfast config set {name} VALUE. To use the configuration files again: holdfast config unset {name}"
            )));
        }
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

/// A directive's name and its new value.
type Pair<'a> = (&'a [u8], &'a [u8]);
/// The directives that a CONFIG SET has changed, with their old values.
type Before = Vec<(&'static str, String)>;

/// Reopens the ports at the configured addresses. If one of them cannot be opened, the old values of the
/// directives are restored.
async fn move_ports(node: Arc<Node>, before: Before) -> Result<(), String> {
    let Err(why) = node.ports.reopen().await else { return Ok(()) };
    let pairs = Vec::from_iter(before.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes())));
    // When restoring the old values, only reload the certificates. Do not try to bind the old ports as a
    // test, because this node may still be listening on them.
    let undone = node.config.set_if(&pairs, Caller::ADMINISTRATOR, |_, old| node.ports.prepare(old, old));
    node.apply_config(
        &undone.map_err(|error| format!("{why}; restoring the old values failed, too: {error}"))?,
    );
    node.ports.reopen().await.and(Err(why))
}

fn set(
    node: &Node,
    pairs: &[Pair<'_>],
    caller: Caller,
    may_move_ports: bool,
    stores_output_limit: bool,
) -> CommandResult<Before> {
    let announced = pairs.iter().find(|(name, _)| name.eq_ignore_ascii_case(b"cluster-announce-ip"));
    if let Some((_, host)) = announced.filter(|_| node.cluster.is_some()) {
        bus_address::check_announced(&node.config.snapshot(), &String::from_utf8_lossy(host))
            .map_err(failed)?;
    }
    let old_value = |(name, _): &(&[u8], &[u8])| {
        let name = directive_of(name)?.name;
        Some((name, node.config.value(name)?))
    };
    // A list with more pairs than there are directives contains a duplicate, and is refused.
    let mut before = Vec::from_iter(pairs.iter().take(DIRECTIVES.len()).filter_map(old_value));
    let accepts = |old: &Config, new: &Config| {
        if !may_move_ports && !old.has_same_ports(new) {
            return Err("to change bind, port or tls-port, send CONFIG SET to the node's own port, outside MULTI. Do not combine them with requirepass or with settings that apply to all nodes".into());
        }
        let limit = new.client_output_buffer_limit.normal;
        if stores_output_limit
            && [limit.hard_bytes, limit.soft_bytes].iter().any(|bytes| (1..64 << 10).contains(bytes))
        {
            return Err(
                "a stored limit below 64kb for normal clients would lock out even the client that tries to remove the limit. Use 64kb or more"
                    .into(),
            );
        }
        if let Some(view) = node.cluster.as_ref().map(|cluster| cluster.view())
            && let Some(own) = view.node(view.routes.me)
        {
            bus_address::check_kept(old, new, &own.record.address.ip)?;
        }
        node.check_maxdata(old, new)?;
        node.ports.prepare(old, new)
    };
    let changed = node
        .config
        .set_if(pairs, caller, accepts)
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
