//! Checks that a client's user may run a command, or log in. Refusals are counted, logged, and recorded for
//! ACL LOG.

use holdfast_cluster::gossip::view::DownReason;
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_protocol::command_table::{Category, CommandId, Flag};

use crate::acl::denials::{Refused, cut};
use crate::acl::{DEFAULT, Denial, Reach, Subject, hash_of, uses_data};
use crate::client::client_line::{CallingClient, describe};
use crate::client::session::{Proof, Session};
use crate::node::Node;
use crate::platform;
use crate::platform::sabotage::{self, Switch};

/// Where a command is checked.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Place {
    /// The command is checked as a request of its own, or when it is queued.
    Request,
    /// The command is checked again when EXEC runs it.
    Exec,
    /// The command is checked when a script calls it.
    Script,
}

/// Gives the client its user's newest permissions. `now_ns` was read from the monotonic clock after the
/// client's requests had arrived. Returns `false` if the connection must be closed.
#[inline]
pub fn follow_users(node: &Node, session: &mut Session, now_ns: u64) -> bool {
    session.login.set_in_doubt(node.cluster.as_ref().is_some_and(|cluster| !cluster.knew_users_at(now_ns)));
    let ends_trial = session.login.is_on_trial() && node.is_sure_of_users();
    let may_stay = session.follow_users(&node.users);
    if ends_trial {
        session.login.end_trial();
    }
    may_stay
}

/// Checks a command of a client for which
/// [`Login::needs_no_check`](crate::client::session::Login::needs_no_check) is false.
///
/// # Errors
/// NOAUTH or NOPERM, in Redis's words. CLUSTERDOWN if this node cannot rely on its users.
#[inline(never)]
pub fn check(node: &Node, session: &Session, subject: &Subject<'_>, place: Place) -> CommandResult {
    let login = &session.login;
    if !login.is_authenticated && !subject.spec.has(Flag::NoAuth) {
        return Err(CommandError::NoAuth);
    }
    if let Err(denial) = login.user.check(subject) {
        return Err(refuse(node, session, subject, denial, place));
    }
    if login.is_in_doubt && !may_run_in_doubt(node, session, subject) {
        return Err(CommandError::Text(why_in_doubt(node).into()));
    }
    Ok(())
}

/// Checks that the client may read all keys with a prefix, and with `writes` also change them. A search names
/// no keys, so this check replaces the check of its keys.
///
/// # Errors
/// NOPERM.
pub fn check_prefix(
    node: &Node,
    session: &Session,
    subject: &Subject<'_>,
    prefix: &str,
    writes: bool,
) -> CommandResult {
    if session.login.needs_no_check() || session.login.user.allows_prefix(subject, prefix, writes) {
        return Ok(());
    }
    let pattern = format!("{prefix}*");
    let args = [subject.args[0], pattern.as_bytes()];
    Err(refuse(node, session, &Subject { args: &args, ..*subject }, Denial::Key(1), Place::Request))
}

/// Whether a request should wait, instead of being refused, while this node cannot be sure that its ACL users
/// are up to date. The node is sure of that only while it holds a lease from the voters, and it often lacks
/// that lease only briefly. For example, the lease ends when the process is paused for almost the node
/// timeout, and the voters' next pongs renew it. Also, a node that has just started gets its first such lease
/// a moment after it reports that it serves.
#[cold]
pub fn waits_for_users(node: &Node, session: &Session, subject: &Subject<'_>) -> bool {
    let Some(cluster) = &node.cluster else { return false };
    let view = cluster.view();
    let timeout_ms = view.registry.durations.node_timeout_ms(node.config.snapshot().cluster_node_timeout);
    let lately_ns = platform::monotonic_ns().saturating_sub(timeout_ms / 2 * 1_000_000);
    let has_just_started =
        platform::monotonic_ms().saturating_sub(node.process.started_monotonic_ms) < timeout_ms;
    view.cluster_is_up()
        && (has_just_started || cluster.knew_users_at(lately_ns))
        && session.login.is_authenticated
        && !may_run_in_doubt(node, session, subject)
}

/// The error text for a node that cannot confirm that its ACL users are up to date. Even if the node reaches
/// a majority, it cannot confirm that until its start is recorded, which needs a leader of the metadata
/// group.
#[cold]
fn why_in_doubt(node: &Node) -> String {
    let why = match node.cluster.as_ref().and_then(|cluster| cluster.view().routes.down) {
        Some(DownReason::Minority) => {
            "Most voters do not answer this node, so it cannot tell whether your permissions have changed"
        }
        _ => {
            "This node cannot tell yet whether your permissions have changed. It waits for the metadata group, which may be electing a leader"
        }
    };
    format!("{} {why}", if node.is_sharded() { "CLUSTERDOWN" } else { "MASTERDOWN" })
}

/// Whether a command may run although this node cannot confirm that its ACL users are up to date. A node that
/// is cut off serves no data. But operators must be able to inspect the node, and to repair it from its own
/// machine. For those commands the node uses its last known users.
#[cold]
fn may_run_in_doubt(node: &Node, session: &Session, Subject { id, spec, args, .. }: &Subject<'_>) -> bool {
    if sabotage::is_on(Switch::OldUsersTrusted) {
        true
    } else if uses_data(spec) || spec.is_in(Category::Scripting) || *id == CommandId::Exec {
        spec.has(Flag::Readonly) && node.config.snapshot().cluster_allow_reads_when_down
    } else if matches!(id, CommandId::Sync | CommandId::Psync)
        || Reach::of(spec, args).is_some_and(Reach::is_copy)
    {
        // Refused, because these commands copy all data.
        false
    } else if spec.has(Flag::Admin) {
        session.info.is_on_this_machine()
    } else {
        !spec.has(Flag::Pubsub) || spec.name.ends_with("unsubscribe")
    }
}

/// Describes the missing permission, in the wording of ACL DRYRUN.
pub fn explain(user: &str, subject: &Subject<'_>, denial: Denial) -> String {
    let object = String::from_utf8_lossy(&object_of(subject, denial)).into_owned();
    match denial {
        Denial::Command(name) => format!("User {user} has no permissions to run the '{name}' command"),
        Denial::Rule(rule) => {
            let name = subject.spec.name;
            format!(
                "User {user} needs the ACL rule {rule} to run the '{name}' command, which can access all data"
            )
        }
        Denial::Key(_) => format!("User {user} has no permissions to access the '{object}' key"),
        Denial::Channel(_) => format!("User {user} has no permissions to access the '{object}' channel"),
        Denial::Database(Some(number)) => {
            format!("User {user} has no permissions to access database {number}")
        }
        Denial::Database(None) => format!("User {user} has no permissions to access all databases"),
        Denial::SortOption(option) => {
            format!("{option} option of SORT denied due to insufficient ACL permissions.")
        }
    }
}

fn object_of(subject: &Subject<'_>, denial: Denial) -> Vec<u8> {
    match denial {
        Denial::Key(index) | Denial::Channel(index) => cut(subject.args[index]),
        Denial::Command(name) => name.into(),
        Denial::Database(Some(number)) => number.to_string().into(),
        Denial::Database(None) | Denial::Rule(_) | Denial::SortOption(_) => subject.spec.name.into(),
    }
}

#[cold]
fn refuse(
    node: &Node,
    session: &Session,
    subject: &Subject<'_>,
    denial: Denial,
    place: Place,
) -> CommandError {
    let user = &session.login.user.name;
    let stats = &node.stats;
    let explained = explain(user, subject, denial);
    let (reason, counter, why) = match denial {
        Denial::Command(_) | Denial::Rule(_) => ("command", &stats.denied_commands, explained.as_str()),
        Denial::Key(_) => ("key", &stats.denied_keys, "No permissions to access a key"),
        Denial::SortOption(_) => ("key", &stats.denied_keys, explained.as_str()),
        Denial::Channel(_) => ("channel", &stats.denied_channels, "No permissions to access a channel"),
        Denial::Database(_) => ("database", &stats.denied_databases, "No permissions to access database"),
    };
    counter.add(1);
    let lacks = format!("{} needs a {reason} that the user may not use", subject.spec.name);
    node.refusals.commands.add(session.info.address, user, &lacks, platform::monotonic_ms());
    let (context, command, text) = match place {
        Place::Script => ("lua", "eval", format!("ERR ACL failure in script: {why}")),
        Place::Exec => (
            "multi",
            "exec",
            format!("NOPERM ACLs rules changed between MULTI and EXEC, and now refuse this command: {why}"),
        ),
        Place::Request => {
            let code = if matches!(denial, Denial::SortOption(_)) { "ERR" } else { "NOPERM" };
            (context_of(session), subject.spec.name, format!("{code} {why}"))
        }
    };
    note(
        node,
        session,
        Refused { reason, context, object: object_of(subject, denial), user: cut(user.as_bytes()) },
        command,
    );
    CommandError::Text(text.into())
}

fn context_of(session: &Session) -> &'static str {
    if session.transaction.is_some() { "multi" } else { "toplevel" }
}

fn note(node: &Node, session: &Session, refused: Refused, command: &'static str) {
    let now_ms = platform::wall_clock_ms();
    let client =
        describe(&session.info, now_ms, &CallingClient { id: session.info.id, command, request_bytes: 0 });
    node.refusals.denials.add(refused, &client, now_ms, node.config.snapshot().acllog_max_len);
}

/// AUTH, and HELLO with AUTH. Without a name the user is `default`.
///
/// # Errors
/// When there is no such user, it is off, or the password is wrong. The client then keeps its previous login.
pub fn log_in(node: &Node, session: &mut Session, name: Option<&[u8]>, password: &[u8]) -> CommandResult {
    let is_sure = node.is_sure_of_users();
    let table = node.users.table();
    if name.is_none() && table.default_user().needs_no_password() {
        return Err(CommandError::Text(
            "ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?".into(),
        ));
    }
    // Always hash the password, so that timing does not reveal which users exist.
    let name = name.unwrap_or(DEFAULT.as_bytes());
    let hash = hash_of(password);
    let Some(user) = table.get(name).filter(|user| user.accepts(&hash)) else {
        node.stats.wrong_passwords.add(1);
        refuse_login(node, session, name, "auth", b"AUTH");
        return Err(CommandError::WrongPass);
    };
    session.log_in(&table, user, (!is_sure).then(|| Proof::Password(hash.into())));
    Ok(())
}

/// Logs a client in as the first enabled user among `names`, which come from its verified certificate. If
/// there is no such user, the client's login is unchanged.
pub fn log_in_by_certificate(node: &Node, session: &mut Session, names: &[String]) {
    let is_sure = node.is_sure_of_users();
    let table = node.users.table();
    if let Some(user) = names.iter().find_map(|name| table.get(name.as_bytes()).filter(|user| user.is_on())) {
        session.log_in(&table, user, (!is_sure).then_some(Proof::Certificate));
    } else {
        node.stats.denied_certificates.add(1);
        refuse_login(node, session, names.first().map_or(&[], String::as_bytes), "tls-cert", b"");
    }
}

fn refuse_login(node: &Node, session: &Session, name: &[u8], reason: &'static str, object: &[u8]) {
    let table = node.users.table();
    let (user, why) = match table.get(name) {
        Some(user) => (&*user.name, if user.is_on() { "wrong password" } else { "the user is off" }),
        None if reason == "auth" => ("", "there is no such user"),
        None => ("", "the certificate names no user"),
    };
    node.refusals.logins.add(session.info.address, user, why, platform::monotonic_ms());
    let refused = Refused { reason, context: context_of(session), object: object.to_vec(), user: cut(name) };
    note(node, session, refused, "auth");
}
