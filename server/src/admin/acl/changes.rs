//! ACL SETUSER, DELUSER, LOAD and SAVE. These commands reply asynchronously, so they cannot be part of a
//! transaction.

use holdfast_cluster::registry::stored_users::UserRules;
use holdfast_commands::context::CommandResult;
use holdfast_ids::Lsn;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::resp::{Arguments, Protocol, ReplyWriter};
use holdfast_storage::log::ReplyPoint;
use holdfast_storage::platform::locks::Mutex;

use crate::acl::{DEFAULT, User, lines};
use crate::admin::context::{Next, NodeContext, encoded};
use crate::blocking::Answer;
use crate::node::user_changes::{Changed, change};
use crate::platform;

const NO_FILE: &str = "This Redis instance is not configured to use an ACL file. holdfast stores users without an ACL file; to \
    have a copy in the configuration file, use CONFIG REWRITE";

/// Replies when `done` completes: with the count that it returns, if any, otherwise with OK.
pub fn answer_later(
    protocol: Protocol,
    done: impl Future<Output = CommandResult<Changed<Option<usize>>>> + 'static,
) -> Next {
    Next::answer_later(async move {
        let done = done.await;
        let write = |reply: &mut ReplyWriter<'_>| match &done {
            Ok(Changed { value: Some(count), .. }) => reply.count(*count),
            Ok(_) => reply.ok(),
            Err(error) => reply.error(error),
        };
        let bytes = encoded(protocol, write);
        Answer {
            bytes,
            point: done.map_or(ReplyPoint { lsn: Lsn::ZERO, reply_period: 0 }, |changed| changed.point),
        }
    })
}

/// `ACL SETUSER username [rule …]`
pub fn set_user(context: &NodeContext<'_, '_, '_>, name: &[u8], rules: Arguments<'_>) -> CommandResult<Next> {
    let name = User::check_name(name).map_err(CommandError::err)?.to_owned();
    let config = context.node.config.snapshot().clone();
    let rules = rules.iter().map(|rule| rule.to_vec()).collect::<Vec<_>>();
    let users = context.node.users.clone();
    let edit = move |all: &mut UserRules| {
        let has_all_channels = config.new_users_have_all_channels();
        let user = match all.get(&name) {
            // Do not parse the stored rules before a `reset`, because a later version may have written them.
            Some(_) if rules.first().is_some_and(|rule| rule.eq_ignore_ascii_case(b"reset")) => {
                User::new(&name, has_all_channels)
            }
            Some(text) => User::from_text(&name, text).map_err(CommandError::err)?,
            // Refuse this change while `requirepass-previous` is set. Storing rules for `default` now would
            // either revoke the previous password at once, or keep it valid forever.
            None if name == DEFAULT
                && !config.requirepass_previous.is_empty()
                && !rules.iter().any(|rule| rule.eq_ignore_ascii_case(b"resetpass")) =>
            {
                return Err(CommandError::err(
                    "The password is being changed: first remove requirepass-previous, or specify resetpass followed by the passwords to keep",
                ));
            }
            None if name == DEFAULT => {
                User::from_text(&name, &users.without_retired(&name, users.table().default_user().text()))
                    .map_err(CommandError::err)?
            }
            None => User::new(&name, has_all_channels),
        };
        let rules: Vec<&[u8]> = rules.iter().map(Vec::as_slice).collect();
        all.insert(name.clone(), user.with(&rules, has_all_channels).map_err(CommandError::err)?.text());
        Ok(None)
    };
    Ok(answer_later(context.session.protocol, change(context.node.clone(), edit)))
}

/// Sets the password of the user `default` as ACL SETUSER would. CONFIG SET requirepass does this on
/// `service-port`, and whenever `default` has rules of its own.
pub fn set_default_password(context: &NodeContext<'_, '_, '_>, password: &str) -> CommandResult<Next> {
    let rule = if password.is_empty() { "nopass".to_owned() } else { format!(">{password}") };
    set_user(context, DEFAULT.as_bytes(), &[b"resetpass", rule.as_bytes()])
}

/// `ACL DELUSER username [username …]`
pub fn delete_users(context: &NodeContext<'_, '_, '_>, names: Arguments<'_>) -> CommandResult<Next> {
    if names.contains(&DEFAULT.as_bytes()) {
        return Err(CommandError::err("The 'default' user cannot be removed"));
    }
    let names: Vec<String> = names.iter().filter_map(|name| String::from_utf8(name.to_vec()).ok()).collect();
    let edit = move |all: &mut UserRules| Ok(Some(names.iter().filter_map(|name| all.remove(name)).count()));
    Ok(answer_later(context.session.protocol, change(context.node.clone(), edit)))
}

/// ACL LOAD: replaces the users with those in `aclfile`. On any error nothing changes.
pub fn load(context: &NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let node = context.node.clone();
    let config = context.node.config.snapshot().clone();
    lines::aclfile(&config).ok_or_else(|| CommandError::err(NO_FILE))?;
    let done = async move {
        let requirepass = config.requirepass.clone();
        let read = platform::spawn_blocking(move || lines::read_configured(&config, &[]))
            .await
            .map_err(CommandError::err)?;
        let mut rules = read.map_err(|why| CommandError::err(format!("{why}. No user was changed")))?;
        let is_open = |text: &String| text.split(' ').any(|rule| rule == "nopass");
        // Redis automatically writes a line for `default` without a password into ACL files. Such a line must
        // not disable `requirepass`.
        if let Some(text) = rules.get_mut(DEFAULT).filter(|text| is_open(text) && !requirepass.is_empty()) {
            *text = node.users.without_retired(DEFAULT, text.clone());
        }
        let revives = |(name, text): &(&String, &String)| {
            !is_open(text) && node.users.without_retired(name, text.to_string()) != **text
        };
        if let Some((name, _)) = rules.iter().find(revives) {
            return Err(CommandError::err(format!(
                "The ACL file contains a retired password of the user {name}. Remove the password from the file, or first make it valid again with ACL SETUSER. No user was changed"
            )));
        }
        change(node.clone(), |all| {
            // Fall back to `requirepass` only if `default` has no rules of its own yet. Once it has,
            // `requirepass` may be out of date on other nodes.
            match std::mem::replace(all, rules.clone()).remove(DEFAULT) {
                Some(default) => _ = all.entry(DEFAULT.to_owned()).or_insert(default),
                None => lines::remove_plain_default(all, &requirepass),
            }
            Ok(None)
        })
        .await
        .inspect(|_| node.users.note_file_is_stored())
    };
    Ok(answer_later(context.session.protocol, done))
}

/// ACL SAVE
pub fn save(context: &NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let node = context.node.clone();
    let path = lines::aclfile(&node.config.snapshot()).ok_or_else(|| CommandError::err(NO_FILE))?;
    let write = move || {
        // Two clients must not write the same temporary file.
        static SAVING: Mutex<()> = Mutex::new(());
        let _saving = SAVING.lock();
        let users = node.users.lines_to_save(node.users.table().all_rules()).map_err(CommandError::err)?;
        let written = platform::replace_secret_file(&path, users.as_bytes());
        written.map(|()| node.users.note_file_is_stored()).map_err(|why| {
            CommandError::err(format!(
                "There was an error trying to save the ACLs to {}: {why}",
                path.display()
            ))
        })
    };
    Ok(Next::ok_later(context.session.protocol, async move {
        platform::spawn_blocking(write).await.map_err(CommandError::err)?
    }))
}
