//! Commands that change the definitions of indexes. The indexes are updated when the change is committed.

use std::sync::Arc;

use holdfast_commands::context::{CommandResult, DataContext};
use holdfast_ids::SlotId;
use holdfast_json::Text;
use holdfast_protocol::command_table::arguments::OptionReader;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::mutation::{DeleteReason, Mutation};

use crate::context::SearchContext;
use crate::definitions::{Definitions, Part};
use crate::document::Document;
use crate::index::Index;
use crate::options::{refused_in_known_words, unsupported, utf8};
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
    if context.free_bytes < u64::MAX {
        let needed = estimated_bytes(context.call, &schema);
        let free = context.free_bytes;
        if needed > free {
            let text = format!(
                "OOM the index would take about {needed} bytes, but only {free} are left below 'maxmemory'"
            );
            return Err(CommandError::OwnLimit(text.into()));
        }
    }
    let words: CommandResult<Vec<_>> =
        arguments[2..].iter().map(|word| utf8(word).map(Text::string)).collect();
    let words = Text::array(&words?);
    context.call.data.note_changes_for_indexes();
    definitions.put(context.call.data, Part::Indexes, name, words)?;
    context.call.reply.ok();
    Ok(())
}

/// Estimates the memory of a new index from a sample of the keys.
fn estimated_bytes(DataContext { data, rng, .. }: &mut DataContext<'_, '_>, schema: &Schema) -> u64 {
    const SAMPLES: u64 = 256;
    /// The sample is also limited by size, because some keys have megabytes of text.
    const SAMPLED_BYTES_MAX: usize = 16 << 20;
    let mut sample = Index::default();
    let keys = data.key_count();
    let mut drawn = 0;
    // The number of keys sampled so far, and the memory of their terms, at two earlier points of the
    // sampling.
    let mut term_bytes = [(0, 0); 2];
    while drawn < SAMPLES
        && sample.memory_bytes() < SAMPLED_BYTES_MAX
        && let Some(id) = data.slot_of_random_key(rng)
    {
        drawn += 1;
        if drawn.is_power_of_two() {
            term_bytes = [term_bytes[1], (drawn - 1, sample.memory_parts()[1])];
        }
        data.visit(id, |keys| {
            let key = keys.random_key(rng, data.now_ms()).filter(|key| schema.covers(key))?;
            let mut document = Document::read(schema, key, keys.peek(key, 0)?, None)?.ok()?;
            // Make the key's name unique, so that a key that is sampled twice counts twice.
            document.key = [key, &drawn.to_le_bytes()].concat().into();
            sample.put(schema, &document.key.clone(), Some(document));
            Some(())
        });
    }
    // Many terms repeat, so their memory grows by a power of the number of keys (Heaps' law).
    let [documents, terms] = sample.memory_parts().map(|bytes| bytes as f64);
    let [(earlier, earlier_terms), _] = term_bytes;
    let power = (terms / earlier_terms.max(1) as f64).log(drawn as f64 / earlier.max(1) as f64);
    let factor = keys as f64 / drawn.max(1) as f64;
    let entries = 4.0 * sample.terms_and_entries().1 as f64;
    (documents * factor + (terms * factor.powf(power.min(1.0))).max(entries * factor)) as u64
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

/// Returns the keys in an index. Also locks out all other commands until this command ends.
fn keys_of(context: &mut SearchContext<'_, '_, '_>, name: &str) -> CommandResult<Vec<Arc<[u8]>>> {
    let schema = context.schema(name.as_bytes())?.ok_or_else(unknown_index)?;
    context.check_access(&schema, true)?;
    context.call.data.exclude_others();
    let all = Query::everything();
    context.at_one_moment(&schema, &all, usize::MAX, |moment, _| {
        Ok(moment.matches().1.map(|document| document.key.clone()).collect())
    })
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
