//! Writes COMMAND's replies, from which clients and redis-cli learn about the commands.

use super::arguments::is;
use super::errors::CommandError;
use super::keys;
use super::spec::{ArgumentSpec, Begin, Category, CommandSpec, Documentation, Find, KeySpec};
use super::table::CommandId;
use crate::glob;
use crate::resp::{Arguments, ReplyWriter};

/// Finds a command, or a container's subcommand (`config|get`), by its name in upper or lower case.
pub fn named(name: &[u8]) -> Option<&'static CommandSpec> {
    match name.iter().position(|&byte| byte == b'|') {
        Some(bar) => CommandId::lookup(&name[..bar])?.spec().subcommand(&name[bar + 1..]),
        None => CommandId::lookup(name).map(CommandId::spec),
    }
}

/// Runs COMMAND and its subcommands, except HELP.
///
/// # Errors
/// Redis's error texts, when the arguments do not follow the grammar.
pub fn command(arguments: Arguments<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let Some((subcommand, names)) = arguments.get(1..).and_then(<[_]>::split_first) else {
        info_of(reply, CommandId::all().map(|id| Some(id.spec())));
        return Ok(());
    };
    match (subcommand.to_ascii_lowercase().as_slice(), names) {
        (b"count", _) => reply.count(CommandId::COUNT),
        (b"info", []) => info_of(reply, CommandId::all().map(|id| Some(id.spec()))),
        (b"info", names) => info_of(reply, names.iter().map(|name| named(name))),
        (b"docs", names) => docs_of(reply, names),
        (b"list", []) => list(reply, Filter::All),
        (b"list", [filterby, kind, value]) if is(filterby, "filterby") => {
            list(reply, Filter::read(kind, value)?)
        }
        (b"list", _) => return Err(CommandError::Syntax),
        (b"getkeys", args) => {
            let keys = keys::of_command(args)?;
            reply.array(keys.len());
            keys.iter().for_each(|key| reply.bulk(args[key.index]));
        }
        (b"getkeysandflags", args) => {
            let keys = keys::of_command(args)?;
            reply.array(keys.len());
            for key in keys {
                reply.array(2);
                reply.bulk(args[key.index]);
                reply.set(key.flags.len());
                key.flags.iter().for_each(|flag| reply.simple(flag.name()));
            }
        }
        _ => return Err(CommandError::unknown_subcommand(arguments)),
    }
    Ok(())
}

fn info_of(reply: &mut ReplyWriter<'_>, specs: impl ExactSizeIterator<Item = Option<&'static CommandSpec>>) {
    reply.array(specs.len());
    for spec in specs {
        match spec {
            Some(spec) => info(reply, spec),
            None => reply.null(),
        }
    }
}

fn docs_of(reply: &mut ReplyWriter<'_>, names: &[&[u8]]) {
    let start = reply.begin_aggregate();
    let mut count = 0;
    let specs: Vec<&'static CommandSpec> = match names {
        [] => CommandId::all().map(CommandId::spec).collect(),
        names => names.iter().filter_map(|name| named(name)).collect(),
    };
    for spec in specs {
        docs(reply, spec);
        count += 1;
    }
    reply.end_map(start, count);
}

/// Selects the commands that COMMAND LIST returns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Filter<'a> {
    /// All commands.
    All,
    /// The commands of an ACL category (named without its `@`).
    Category(&'a [u8]),
    /// The commands whose names match a glob pattern.
    Pattern(&'a [u8]),
    /// No command, because holdfast has no modules.
    Module,
}

impl<'a> Filter<'a> {
    fn read(kind: &[u8], value: &'a [u8]) -> Result<Self, CommandError> {
        match kind.to_ascii_lowercase().as_slice() {
            b"module" => Ok(Self::Module),
            b"aclcat" => Ok(Self::Category(value)),
            b"pattern" => Ok(Self::Pattern(value)),
            _ => Err(CommandError::Syntax),
        }
    }
}

/// Writes the reply of COMMAND LIST.
pub fn list(reply: &mut ReplyWriter<'_>, filter: Filter<'_>) {
    let category = match filter {
        Filter::Category(name) => {
            Category::ALL.iter().find(|category| category.name().as_bytes()[1..].eq_ignore_ascii_case(name))
        }
        _ => None,
    };
    let wanted = |spec: &CommandSpec| match filter {
        Filter::All => true,
        Filter::Category(_) => category.is_some_and(|&category| spec.is_in(category)),
        Filter::Pattern(pattern) => glob::matches_ignoring_case(pattern, spec.name.as_bytes()),
        Filter::Module => false,
    };
    let start = reply.begin_aggregate();
    let mut count = 0;
    for spec in CommandId::all().flat_map(|id| std::iter::once(id.spec()).chain(id.spec().subcommands)) {
        if wanted(spec) {
            reply.bulk(spec.name.as_bytes());
            count += 1;
        }
    }
    reply.end_array(start, count);
}

/// Writes one command's entry in the replies of COMMAND and COMMAND INFO.
pub fn info(reply: &mut ReplyWriter<'_>, spec: &CommandSpec) {
    reply.array(10);
    reply.bulk(spec.name.as_bytes());
    reply.integer(spec.arity.into());
    reply.set(spec.shown_flags().count());
    spec.shown_flags().for_each(|flag| reply.simple(flag.name()));
    for number in [spec.first_key, spec.last_key, spec.key_step] {
        reply.integer(number.into());
    }
    reply.set(spec.categories().count());
    spec.categories().for_each(|category| reply.simple(category.name()));
    reply.set(spec.tips.len());
    spec.tips.iter().for_each(|tip| reply.bulk(tip.as_bytes()));
    reply.set(spec.key_specs.len());
    spec.key_specs.iter().for_each(|key_spec| info_key_spec(reply, key_spec));
    match spec.subcommands {
        [] => reply.set(0),
        subcommands => {
            reply.array(subcommands.len());
            subcommands.iter().for_each(|subcommand| info(reply, subcommand));
        }
    }
}

fn info_key_spec(reply: &mut ReplyWriter<'_>, spec: &KeySpec) {
    reply.map(3);
    reply.bulk(b"flags");
    reply.set(spec.flags.len());
    spec.flags.iter().for_each(|flag| reply.simple(flag.name()));
    reply.bulk(b"begin_search");
    match spec.begin {
        Begin::Index(index) => search(reply, "index", &[("index", index)], None),
        Begin::Keyword { keyword, from } => search(reply, "keyword", &[("startfrom", from)], Some(keyword)),
        Begin::Unknown => search(reply, "unknown", &[], None),
    }
    reply.bulk(b"find_keys");
    match spec.find {
        Find::Range { last, step, limit } => {
            search(reply, "range", &[("lastkey", last), ("keystep", step), ("limit", limit)], None);
        }
        Find::KeyNum { number, first, step } => {
            search(reply, "keynum", &[("keynumidx", number), ("firstkey", first), ("keystep", step)], None);
        }
        Find::Command | Find::Unknown => search(reply, "unknown", &[], None),
    }
}

fn search(reply: &mut ReplyWriter<'_>, kind: &str, numbers: &[(&str, i32)], keyword: Option<&str>) {
    reply.map(2);
    reply.bulk(b"type");
    reply.bulk(kind.as_bytes());
    reply.bulk(b"spec");
    reply.map(numbers.len() + usize::from(keyword.is_some()));
    if let Some(keyword) = keyword {
        text(reply, "keyword", keyword);
    }
    for &(name, number) in numbers {
        reply.bulk(name.as_bytes());
        reply.integer(number.into());
    }
}

/// Writes one command's entry in the reply of COMMAND DOCS: its name and its documentation, which are two
/// elements of the map.
pub fn docs(reply: &mut ReplyWriter<'_>, spec: &CommandSpec) {
    let Documentation { summary, since, group, flags, deprecated_since, replaced_by, .. } =
        *spec.documentation;
    reply.bulk(spec.name.as_bytes());
    let start = reply.begin_aggregate();
    let texts = [("summary", Some(summary)), ("since", Some(since)), ("group", Some(group))];
    let mut fields = optional_texts(reply, &texts);
    fields += simple_set(reply, "doc_flags", flags);
    fields += optional_texts(reply, &[("deprecated_since", deprecated_since), ("replaced_by", replaced_by)]);
    fields += arguments(reply, spec.documentation.arguments);
    if !spec.subcommands.is_empty() {
        fields += 1;
        reply.bulk(b"subcommands");
        reply.map(spec.subcommands.len());
        spec.subcommands.iter().for_each(|subcommand| docs(reply, subcommand));
    }
    reply.end_map(start, fields);
}

fn text(reply: &mut ReplyWriter<'_>, name: &str, value: &str) {
    reply.bulk(name.as_bytes());
    reply.bulk(value.as_bytes());
}

fn optional_texts(reply: &mut ReplyWriter<'_>, fields: &[(&str, Option<&str>)]) -> usize {
    let present = fields.iter().filter_map(|&(name, value)| Some((name, value?)));
    present.map(|(name, value)| text(reply, name, value)).count()
}

fn simple_set(reply: &mut ReplyWriter<'_>, name: &str, members: &[&str]) -> usize {
    if members.is_empty() {
        return 0;
    }
    reply.bulk(name.as_bytes());
    reply.set(members.len());
    members.iter().for_each(|member| reply.simple(member));
    1
}

fn arguments(reply: &mut ReplyWriter<'_>, arguments: &[ArgumentSpec]) -> usize {
    if arguments.is_empty() {
        return 0;
    }
    reply.bulk(b"arguments");
    reply.array(arguments.len());
    arguments.iter().for_each(|spec| argument(reply, spec));
    1
}

fn argument(reply: &mut ReplyWriter<'_>, spec: &ArgumentSpec) {
    let start = reply.begin_aggregate();
    text(reply, "name", spec.name);
    text(reply, "type", spec.kind);
    let mut fields = 2;
    if let Some(index) = spec.key_spec_index {
        fields += 1;
        reply.bulk(b"key_spec_index");
        reply.integer(index);
    }
    fields += optional_texts(
        reply,
        &[("token", spec.token), ("since", spec.since), ("deprecated_since", spec.deprecated_since)],
    );
    fields += simple_set(reply, "flags", spec.flags);
    fields += arguments(reply, spec.arguments);
    reply.end_map(start, fields);
}

#[cfg(test)]
mod tests;
