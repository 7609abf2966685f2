//! Commands that change the definitions of indexes. The indexes are updated when the change is committed.

use std::sync::Arc;

use holdfast_commands::context::CommandResult;
use holdfast_ids::SlotId;
use holdfast_json::Text;
use holdfast_protocol::command_table::arguments::OptionReader;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::mutation::{DeleteReason, Mutation};

use crate::context::SearchContext;
use crate::definitions::{Definitions, Part};
use crate::estimate::excessive_bytes;
use crate::options::{refused_in_known_words, shown, unsupported, utf8};
use crate::query::Query;
use crate::schema::Schema;

/// The maximum number of indexes. The test suite of redis-om alone creates more than 256.
const INDEXES_MAX: usize = 4096;
/// The maximum total size in bytes of all index definitions and aliases.
const BYTES_MAX: usize = 16 << 20;

fn unknown_index() -> CommandError {
    refused_in_known_words("Unknown Index name")
}

fn check_size(definitions: &Definitions, arguments: &[&[u8]]) -> CommandResult {
    if definitions.bytes() + arguments.iter().map(|word| word.len() + 3).sum::<usize>() > BYTES_MAX {
        Err(CommandError::err(format_args!(
            "the index definitions and aliases together may take at most {BYTES_MAX} bytes"
        )))
    } else {
        Ok(())
    }
}

/// FT.CREATE index [options] SCHEMA field type [options] …
pub fn create(context: &mut SearchContext<'_, '_, '_>) -> CommandResult {
    context.check_database().and_then(|()| context.check_on())?;
    let arguments = context.call.arguments;
    let definitions = Definitions::hold(context.call.data);
    let name = utf8(arguments[1])?;
    if [Part::Indexes, Part::Aliases].iter().any(|part| definitions.get(*part, name).is_some()) {
        return Err(refused_in_known_words("Index already exists"));
    }
    if definitions.entries(Part::Indexes).count() >= INDEXES_MAX {
        return Err(CommandError::err(format_args!(
            "there can be at most {INDEXES_MAX} indexes. Remove one with FT.DROPINDEX"
        )));
    }
    check_size(&definitions, arguments)?;
    let schema = Schema::parse(name, &arguments[2..])?;
    context.check_access(&schema, false)?;
    let dropped_bytes = dropped_bytes(context, &definitions);
    check_memory(context, &schema, dropped_bytes)?;
    let words = as_json(&arguments[2..])?;
    context.call.data.note_changes_for_indexes();
    definitions.put(context.call.data, Part::Indexes, name, words)?;
    context.call.reply.ok();
    Ok(())
}

/// The memory of the indexes that the running transaction or script has dropped. That memory is freed only
/// when the changes are committed.
fn dropped_bytes(context: &SearchContext<'_, '_, '_>, definitions: &Definitions) -> u64 {
    if !context.call.data.has_changes() {
        return 0;
    }
    let kept: foldhash::HashSet<_> = definitions.entries(Part::Indexes).map(|(name, _)| name).collect();
    let state = context.indexes.state.read();
    let dropped = state.entries.iter().filter(|(name, _)| !kept.contains(name.as_str()));
    dropped.map(|(_, entry)| entry.index.memory_bytes() as u64).sum()
}

fn as_json(words: &[&[u8]]) -> CommandResult<Text> {
    let words: CommandResult<Vec<_>> = words.iter().map(|word| utf8(word).map(Text::string)).collect();
    Ok(Text::array(&words?))
}

/// Refuses an index that clearly does not fit below `maxmemory`. The new index replaces one that takes
/// `replaced_bytes`.
fn check_memory(
    context: &mut SearchContext<'_, '_, '_>,
    schema: &Schema,
    replaced_bytes: u64,
) -> CommandResult {
    let free = context.free_bytes.saturating_add(replaced_bytes);
    if free == u64::MAX {
        return Ok(());
    }
    let Some(needed) = excessive_bytes(context.call, schema, free) else { return Ok(()) };
    let text = format!(
        "OOM the index would take at least {needed} bytes, but only {free} are left below 'maxmemory'"
    );
    Err(CommandError::OwnLimit(text.into()))
}

/// FT.ALTER index SCHEMA ADD field type [options] …
///
/// The new fields are added to the stored arguments of FT.CREATE, and the index is built again.
pub fn alter(context: &mut SearchContext<'_, '_, '_>) -> CommandResult {
    context.check_on()?;
    let arguments = context.call.arguments;
    let mut options = OptionReader::new(&arguments[2..]);
    if !(options.takes("SCHEMA") && options.takes("ADD")) {
        let word = options.next_word().unwrap_or_default();
        return Err(unsupported(word, "in FT.ALTER, which needs SCHEMA ADD, followed by the new fields"));
    }
    let added = options.rest();
    let (definitions, name) = find(context, arguments[1])?;
    check_size(&definitions, added)?;
    let old = definitions.schema(&name).ok_or_else(unknown_index)??;
    let stored = definitions.words(&name).ok_or_else(unknown_index)?;
    let (words, schema) = with_fields(&old, &Vec::from_iter(stored.iter().map(String::as_bytes)), added)?;
    let state = context.indexes.state.read();
    let replaced_bytes = state.entries.get(&name).map_or(0, |entry| entry.index.memory_bytes() as u64);
    drop(state);
    check_memory(context, &schema, replaced_bytes)?;
    definitions.replace_index(context.call.data, &name, as_json(&words)?)?;
    context.call.reply.ok();
    Ok(())
}

/// Adds fields to the `stored` arguments of FT.CREATE that define `old`. Returns the new arguments and their
/// schema.
///
/// The new fields usually go last. They go first if a name would otherwise be read as an option of the last
/// old field, for example `weight` after a TEXT field.
fn with_fields<'w>(
    old: &Schema,
    stored: &[&'w [u8]],
    added: &[&'w [u8]],
) -> CommandResult<(Vec<&'w [u8]>, Schema)> {
    let (options, old_fields) = stored.split_at(old.first_field_position);
    let new = Schema::parse(&old.name, &[options, added].concat())?;
    let consists_of = |schema: &Schema, first: &Schema, second: &Schema| {
        let expected = first.fields.iter().chain(&second.fields).map(|field| &field.source);
        schema.fields.iter().map(|field| &field.source).eq(expected)
    };
    let words = [stored, added].concat();
    if let Ok(schema) = Schema::parse(&old.name, &words)
        && consists_of(&schema, old, &new)
    {
        return Ok((words, schema));
    }
    let words = [options, added, old_fields].concat();
    let schema = Schema::parse(&old.name, &words)?;
    if consists_of(&schema, &new, old) {
        return Ok((words, schema));
    }
    Err(CommandError::err(format_args!(
        "the field '{}' cannot be added first, because its name is also an option of the index's last field",
        shown(added[0])
    )))
}

/// Returns the index definitions, and the name of the index that `name` refers to, if the client may read the
/// keys of that index.
fn find(context: &mut SearchContext<'_, '_, '_>, name: &[u8]) -> CommandResult<(Definitions, String)> {
    context.check_database()?;
    let definitions = Definitions::hold(context.call.data);
    let name = definitions.resolve(str::from_utf8(name).map_err(|_| unknown_index())?).into_owned();
    match definitions.schema(&name).ok_or_else(unknown_index)? {
        Ok(schema) => context.check_access(&schema, false)?,
        Err(_) => (context.check_prefix)("", false)?,
    }
    Ok((definitions, name))
}

/// FT.DROPINDEX index \[DD\]
pub fn dropindex(context: &mut SearchContext<'_, '_, '_>) -> CommandResult {
    /// An upper bound on the bytes that a deletion takes in the log, not counting its key.
    const DELETION_BYTES: usize = 64;
    let arguments = context.call.arguments;
    let mut options = OptionReader::new(&arguments[2..]);
    let deletes_keys = options.takes("DD");
    // Ignore empty arguments, because some client libraries send an empty string when DD is not wanted.
    if let Some(word) = options.rest().iter().find(|word| !word.is_empty()) {
        return Err(unsupported(word, "in FT.DROPINDEX"));
    }
    let (definitions, name) = find(context, arguments[1])?;
    let keys = if deletes_keys { keys_of(context, &name)? } else { Vec::new() };
    let data = &mut *context.call.data;
    assert!(keys.iter().all(|key| data.hold(SlotId::from_key(key))), "this command may lock any slot");
    let deletions =
        keys.iter().map(|key| Mutation::Delete { key: key[..].into(), reason: DeleteReason::Command });
    data.has_room_for(keys.iter().map(|key| key.len() + DELETION_BYTES).sum())?;
    definitions.remove(data, Part::Indexes, &name)?;
    for deletion in deletions {
        data.mutate(&deletion)?;
    }
    context.call.reply.ok();
    Ok(())
}

/// Returns the keys in an index, sorted. Also locks out all other commands until this command ends.
fn keys_of(context: &mut SearchContext<'_, '_, '_>, name: &str) -> CommandResult<Vec<Arc<[u8]>>> {
    let schema = context.schema(name.as_bytes())?.ok_or_else(unknown_index)?;
    context.check_access(&schema, true)?;
    context.call.data.exclude_others();
    let all = Query::everything();
    let mut keys = context.at_one_moment(&schema, &all, usize::MAX, |moment, _| {
        Ok(Vec::from_iter(moment.matches().1.map(|document| document.key.clone())))
    })?;
    // The order within an index depends on when it was built, and would show in the events of the deletions.
    keys.sort_unstable();
    Ok(keys)
}

/// FT.ALIASADD alias index
pub fn aliasadd(context: &mut SearchContext<'_, '_, '_>) -> CommandResult {
    put_alias(context, false)
}

/// FT.ALIASUPDATE alias index
pub fn aliasupdate(context: &mut SearchContext<'_, '_, '_>) -> CommandResult {
    put_alias(context, true)
}

fn put_alias(context: &mut SearchContext<'_, '_, '_>, may_exist: bool) -> CommandResult {
    let arguments = context.call.arguments;
    let (definitions, name) = find(context, arguments[2])?;
    let alias = utf8(arguments[1])?;
    if definitions.get(Part::Indexes, alias).is_some() {
        return Err(CommandError::err("the alias is already in use as the name of an index"));
    }
    if definitions.get(Part::Aliases, alias).is_some() {
        if !may_exist {
            return Err(refused_in_known_words("Alias already exists"));
        }
        // Check access to the alias's current index too. Otherwise a client could redirect the readers of
        // another index to its own keys.
        find(context, arguments[1])?;
    }
    check_size(&definitions, &[arguments[1], name.as_bytes()])?;
    definitions.put(context.call.data, Part::Aliases, alias, Text::string(&name))?;
    context.call.reply.ok();
    Ok(())
}

/// FT.ALIASDEL alias
pub fn aliasdel(context: &mut SearchContext<'_, '_, '_>) -> CommandResult {
    let alias = utf8(context.call.arguments[1])?;
    if Definitions::hold(context.call.data).get(Part::Aliases, alias).is_none() {
        return Err(refused_in_known_words("Alias does not exist"));
    }
    let (definitions, _) = find(context, alias.as_bytes())?;
    definitions.remove(context.call.data, Part::Aliases, alias)?;
    context.call.reply.ok();
    Ok(())
}
