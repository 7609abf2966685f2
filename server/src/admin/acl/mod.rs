//! ACL: shows, changes and tests users. The users themselves are in `crate::acl`.

/// The subcommands that change users, or their file.
mod changes;

pub use self::changes::{answer_later, set_default_password};
use holdfast_commands::context::CommandResult;
use holdfast_protocol::command_table::arguments::{integer, is};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::command_table::{Category, CommandId, RowNumber, resolve};
use holdfast_protocol::help;
use holdfast_protocol::resp::{Arguments, ReplyWriter};

use super::context::{Next, NodeContext};
use crate::acl::{Selector, Subject, User, lines};
use crate::node::permission;
use crate::platform;

/// ACL subcommand …
pub fn acl(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let arguments = context.call.arguments;
    let node = context.node;
    let table = node.users.table();
    let now_ms = context.call.data.now_ms();
    // An error of SETUSER repeats the faulty rule, which may be a password.
    context.session.has_secret_reply |=
        ["LIST", "GETUSER", "GENPASS", "SETUSER"].iter().any(|name| is(arguments[1], name));
    let reply = &mut context.call.reply;
    match (arguments[1].to_ascii_lowercase().as_slice(), &arguments[2..]) {
        (b"setuser", [name, rules @ ..]) => return changes::set_user(context, name, rules),
        (b"deluser", names) => return changes::delete_users(context, names),
        (b"load", []) => return changes::load(context),
        (b"save", []) => return changes::save(context),
        (b"whoami", []) => reply.bulk(context.session.login.user.name.as_bytes()),
        (b"users", []) => texts(reply, table.all_rules().keys()),
        (b"list", []) => texts(reply, lines::text_of(&table.all_rules()).lines()),
        (b"getuser", [name]) => match table.get(name) {
            Some(user) => write_user(reply, user),
            None => reply.null(),
        },
        (b"cat", []) => texts(reply, Category::ALL.iter().map(|category| &category.name()[1..])),
        (b"cat", [name]) => {
            let category = Category::ALL.iter().find(|category| is(name, &category.name()[1..]));
            let category =
                category.ok_or_else(|| CommandError::err(format!("Unknown category '{}'", shown(name))))?;
            texts(
                reply,
                RowNumber::all()
                    .map(RowNumber::spec)
                    .filter(|spec| spec.is_in(*category))
                    .map(|spec| spec.name),
            );
        }
        (b"genpass", bits @ ([] | [_])) => {
            reply.bulk(new_password(bits.first().map_or(Ok(256), |bits| integer(bits))?)?.as_bytes())
        }
        (b"dryrun", [name, args @ ..]) => {
            let user = table
                .get(name)
                .ok_or_else(|| CommandError::err(format!("User '{}' not found", shown(name))))?;
            let subject = subject_of(args, context.session.database())?;
            match user.check(&subject) {
                Ok(()) => reply.ok(),
                Err(denial) => reply.bulk(permission::explain(&user.name, &subject, denial).as_bytes()),
            }
        }
        (b"log", [word]) if is(word, "RESET") => {
            node.refusals.denials.clear();
            reply.ok();
        }
        (b"log", count @ ([] | [_])) => {
            let count = count.first().map_or(Ok(10), |count| integer(count))?;
            let entries = node.refusals.denials.newest(usize::try_from(count).unwrap_or(0));
            reply.array(entries.len());
            entries.iter().for_each(|entry| write_denial(reply, entry, now_ms));
        }
        (b"help", []) => help::reply(reply, arguments),
        _ => return Err(CommandError::subcommand_syntax(arguments)),
    }
    Ok(Next::Reply)
}

fn shown(word: &[u8]) -> String {
    String::from_utf8_lossy(&word[..word.len().min(128)]).into_owned()
}

fn texts<T: AsRef<str>>(reply: &mut ReplyWriter<'_>, texts: impl IntoIterator<Item = T>) {
    let texts: Vec<T> = texts.into_iter().collect();
    reply.array(texts.len());
    texts.iter().for_each(|text| reply.bulk(text.as_ref().as_bytes()));
}

fn subject_of(args: Arguments<'_>, database: holdfast_ids::DatabaseId) -> CommandResult<Subject<'_>> {
    let is_known = |id: &CommandId| args.len() < 2 || id.spec_for(args).subcommands.is_empty();
    if CommandId::lookup(args[0]).filter(is_known).is_none() {
        return Err(CommandError::err(format!("Command '{}' not found", shown(args[0]))));
    }
    resolve(args).map(|(id, spec)| Subject { id, spec, args, database })
}

fn write_user(reply: &mut ReplyWriter<'_>, user: &User) {
    let root = fields_of(&user.selectors[0]);
    let others = &user.selectors[1..];
    let write = |reply: &mut ReplyWriter<'_>, fields: &[(&str, String)]| {
        for (name, text) in fields {
            reply.bulk(name.as_bytes());
            reply.bulk(text.as_bytes());
        }
    };
    reply.map(3 + root.len());
    reply.bulk(b"flags");
    reply.set(user.flags().len());
    user.flags().iter().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.bulk(b"passwords");
    texts(reply, &user.passwords);
    write(reply, &root);
    reply.bulk(b"selectors");
    reply.array(others.len());
    for fields in others.iter().map(fields_of) {
        reply.map(fields.len());
        write(reply, &fields);
    }
}

/// `databases` is left out if all are allowed, so that Redis clients see only fields that they know.
fn fields_of(selector: &Selector) -> Vec<(&'static str, String)> {
    let mut fields = vec![
        ("commands", selector.commands_text()),
        ("keys", selector.keys_text()),
        ("channels", selector.channels_text()),
    ];
    fields.extend(selector.databases_text().map(|text| ("databases", text.replace("resetdbs", ""))));
    fields
}

fn write_denial(reply: &mut ReplyWriter<'_>, entry: &crate::acl::denials::Entry, now_ms: u64) {
    let refused = &entry.refused;
    reply.map(10);
    reply.bulk(b"count");
    reply.integer(entry.count as i64);
    let reason = refused.reason.as_bytes();
    let context = refused.context.as_bytes();
    for (name, text) in
        [("reason", reason), ("context", context), ("object", &refused.object), ("username", &refused.user)]
    {
        reply.bulk(name.as_bytes());
        reply.bulk(text);
    }
    reply.bulk(b"age-seconds");
    reply.double(now_ms.saturating_sub(entry.last_ms) as f64 / 1000.0);
    reply.bulk(b"client-info");
    reply.bulk(&entry.client);
    for (name, number) in [
        ("entry-id", entry.id),
        ("timestamp-created", entry.first_ms),
        ("timestamp-last-updated", entry.last_ms),
    ] {
        reply.bulk(name.as_bytes());
        reply.integer(number as i64);
    }
}

/// Random hexadecimal digits from the operating system.
fn new_password(bits: i64) -> CommandResult<String> {
    if !(1..=4096).contains(&bits) {
        return Err(CommandError::err(
            "ACL GENPASS argument must be the number of bits for the output password, a positive number up to 4096",
        ));
    }
    let mut bytes = vec![0; (bits as usize).div_ceil(4)];
    platform::fill_with_secret(&mut bytes).map_err(CommandError::err)?;
    Ok(bytes.iter().map(|byte| char::from(b"0123456789abcdef"[usize::from(byte % 16)])).collect())
}

#[cfg(test)]
mod tests;
