//! Commands about the connection itself: PING ECHO AUTH HELLO SELECT QUIT RESET READONLY READWRITE ASKING.

use holdfast_commands::context::{CommandResult, DataContext};
use holdfast_protocol::command_table::arguments::integer;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::resp::{Arguments, Protocol};

use super::context::{Next, NodeContext};
use crate::node::permission;

/// SELECT index
pub fn select(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let DataContext { arguments, data, reply, databases, .. } = context.call;
    let is_another = integer(arguments[1])? != 0;
    if databases.in_cluster && databases.count == 1 && is_another {
        return Err(CommandError::Text("ERR SELECT is not allowed in cluster mode".into()));
    }
    let database = databases.parse_id(arguments[1])?;
    context.session.select(database);
    data.select(database);
    reply.ok();
    Ok(Next::Reply)
}

/// QUIT
pub fn quit(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    context.call.reply.ok();
    Ok(Next::Close)
}

/// `AUTH [username] password`
pub fn auth(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let (user, password) = match context.call.arguments {
        [_, password] => (None, *password),
        [_, user, password] => (Some(*user), *password),
        _ => return Err(CommandError::Syntax),
    };
    permission::log_in(context.node, context.session, user, password)?;
    context.call.reply.ok();
    Ok(Next::Reply)
}

/// What a client asks for with HELLO.
pub struct Hello<'a> {
    /// The protocol that the client uses from now on.
    pub protocol: Protocol,
    /// A user and its password.
    pub login: Option<(&'a [u8], &'a [u8])>,
    /// The client's new name.
    pub name: Option<&'a [u8]>,
}

impl<'a> Hello<'a> {
    /// Parses HELLO's arguments. `protocol` is the client's current protocol.
    ///
    /// # Errors
    /// When the version or an option is unknown, or the name is not allowed.
    pub fn parse(arguments: Arguments<'a>, mut protocol: Protocol) -> CommandResult<Self> {
        if let Some(version) = arguments.get(1) {
            protocol = match integer(version) {
                Ok(2) => Protocol::Resp2,
                Ok(3) => Protocol::Resp3,
                Ok(_) => return Err(CommandError::Text("NOPROTO unsupported protocol version".into())),
                Err(_) => {
                    return Err(CommandError::Text(
                        "ERR Protocol version is not an integer or out of range".into(),
                    ));
                }
            };
        }
        let mut rest = arguments.get(2..).unwrap_or_default();
        let mut login = None;
        let mut name = None;
        while let [option, ..] = rest {
            rest = match rest {
                [_, user, password, rest @ ..] if option.eq_ignore_ascii_case(b"auth") => {
                    login = Some((*user, *password));
                    rest
                }
                [_, new_name, rest @ ..] if option.eq_ignore_ascii_case(b"setname") => {
                    check_name(new_name)?;
                    name = Some(*new_name);
                    rest
                }
                _ => {
                    let option = String::from_utf8_lossy(option);
                    return Err(CommandError::Text(
                        format!("ERR Syntax error in HELLO option '{option}'").into(),
                    ));
                }
            };
        }
        Ok(Self { protocol, login, name })
    }
}

/// `HELLO [protover [AUTH username password] [SETNAME clientname]]`
pub fn hello(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let parsed = Hello::parse(context.call.arguments, context.session.protocol);
    // An error repeats an unknown option, which may be a password.
    context.session.has_secret_reply |= parsed.is_err();
    let Hello { protocol, login, name } = parsed?;
    if let Some((user, password)) = login {
        permission::log_in(context.node, context.session, Some(user), password)?;
    }
    if !context.session.login.is_authenticated {
        return Err(CommandError::Text(
            "NOAUTH HELLO must be called with the client already authenticated. Send AUTH first, or add AUTH with a \
             user and a password to HELLO."
                .into(),
        ));
    }
    if let Some(name) = name {
        context.session.set_name(name);
    }
    if protocol != context.session.protocol {
        context.session.send_mail_first();
    }
    context.session.set_protocol(protocol);
    context.call.reply.set_protocol(protocol);
    let node = context.node;
    let info = &context.session.info;
    let reply = &mut context.call.reply;
    let zone = holdfast_cluster::AvailabilityZone::named(&node.config.snapshot().availability_zone);
    reply.map(7 + usize::from(zone.is_some()));
    reply.bulk(b"server");
    reply.bulk(b"redis");
    reply.bulk(b"version");
    reply.bulk(node.config.snapshot().announced_version.as_bytes());
    reply.bulk(b"proto");
    reply.integer(if protocol == Protocol::Resp3 { 3 } else { 2 });
    reply.bulk(b"id");
    reply.integer(info.id as i64);
    reply.bulk(b"mode");
    reply.bulk(if node.is_sharded() { b"cluster" } else { b"standalone" });
    reply.bulk(b"role");
    let is_replica =
        node.is_replica() || node.is_member_out_of_service() || node.registered_master().is_some();
    reply.bulk(if is_replica { b"replica" } else { b"master" });
    reply.bulk(b"modules");
    super::search::write_modules(node, reply);
    // Clients such as Valkey GLIDE use the zone to read from a replica that is near to them.
    if let Some(zone) = zone {
        reply.bulk(b"availability_zone");
        reply.bulk(zone.0.as_bytes());
    }
    Ok(Next::Reply)
}

/// Checks the name of a client or a library. CLIENT LIST prints these names in lines of text, so they must
/// not contain spaces or control characters.
pub fn check_name(name: &[u8]) -> CommandResult {
    if name.iter().all(|byte| (b'!'..=b'~').contains(byte)) {
        return Ok(());
    }
    Err(CommandError::Text("ERR Client names cannot contain spaces, newlines or special characters.".into()))
}

/// RESET: ends transactions, subscriptions, MONITOR and tracking, and restores the connection's initial
/// state.
pub fn reset(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let node = context.node;
    let session = &mut *context.session;
    session.unwatch_all(node.store.slots());
    session.unsubscribe_all(&node.channels);
    node.monitors.remove(&session.info);
    node.tracking.end(session.info.id);
    let was_logged_in = session.login.is_authenticated;
    session.reset(node.new_login());
    session.send_mail_first();
    // An unauthenticated client must not extend its login timeout with RESET.
    if was_logged_in {
        node.clients.await_login(session.info.id);
    }
    context.call.reply.set_protocol(session.protocol);
    context.call.reply.simple("RESET");
    Ok(Next::Reply)
}

/// READONLY. It matters only in a cluster.
pub fn readonly(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    set_readonly(context, true)
}

/// READWRITE
pub fn readwrite(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    set_readonly(context, false)
}

fn set_readonly(context: &mut NodeContext<'_, '_, '_>, readonly: bool) -> CommandResult<Next> {
    context.session.set_readonly(readonly);
    context.call.reply.ok();
    Ok(Next::Reply)
}

/// ASKING has no effect in holdfast, because exactly one node serves a slot at any time, even during a
/// migration.
pub fn asking(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    in_cluster(context)?;
    context.call.reply.ok();
    Ok(Next::Reply)
}

fn in_cluster(context: &NodeContext<'_, '_, '_>) -> CommandResult {
    match context.node.cluster_of(context.session) {
        Some(_) => Ok(()),
        None => Err(CommandError::ClusterDisabled),
    }
}

#[cfg(test)]
mod tests {
    use crate::node::testing::{TestClient, TestNode};

    #[test]
    fn a_connection_is_like_a_new_one_after_reset() {
        let node = TestNode::standalone();
        let (mut new, mut used) = (node.client(), node.client());
        for command in [
            "CLIENT NO-TOUCH ON",
            "CLIENT NO-EVICT ON",
            "CLIENT SETNAME name",
            "CLIENT TRACKING ON OPTIN",
            "CLIENT CACHING YES",
            "HELLO 3",
            "SELECT 3",
            "SUBSCRIBE channel",
            "SSUBSCRIBE shard",
            "WATCH key",
            "MULTI",
            "PING",
        ] {
            let reply = used.call(command);
            assert!(!reply.starts_with("ERR"), "{command}: {reply}");
        }
        assert_eq!(used.call("RESET"), "RESET");
        // Fields that differ between any two clients.
        let own = ["id=", "age=", "idle=", "tot-cmds="];
        let shown = |client: &mut TestClient| {
            let line = client.call("CLIENT INFO");
            let fields = line.split(' ').filter(|field| !own.iter().any(|name| field.contains(name)));
            fields.map(str::to_owned).collect::<Vec<_>>()
        };
        assert_eq!(shown(&mut used), shown(&mut new));
        assert!(!used.session.no_touch(), "its reads count again");
    }

    #[test]
    fn hello_names_the_zone_of_a_node_that_has_one() {
        let node = TestNode::standalone();
        let mut client = node.client();
        assert!(!client.call("HELLO").contains("availability_zone"));
        assert_eq!(client.call("CONFIG SET availability-zone north"), "OK");
        let reply = client.call("HELLO");
        assert!(reply.contains("availability_zone north"), "{reply}");
    }
}
