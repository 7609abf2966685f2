//! FT.TAGVALS: the distinct tags of a field.

use std::collections::BTreeSet;

use holdfast_commands::context::CommandResult;

use crate::context::{SearchContext, no_such_index};
use crate::document::Value;
use crate::moment::DOCUMENT_STEPS;
use crate::options::refused_in_known_words;
use crate::query::Query;
use crate::row_memory::RowMemory;
use crate::schema::{Flag, Kind};

/// The cost of looking up a tag among those found so far, in steps of [`Work`](crate::query::Work).
const TAG_STEPS: usize = 20;
/// The memory that a distinct tag takes in addition to its own bytes.
const TAG_BYTES: usize = 48;

/// FT.TAGVALS index field
///
/// The tags are read from the documents instead of the postings, because the postings also contain the tags
/// of expired keys, and cannot be read at one point in time without keeping writers waiting.
pub fn tagvals(context: &mut SearchContext<'_, '_, '_>) -> CommandResult {
    let arguments = context.call.arguments;
    let schema = context.schema(arguments[1])?.ok_or_else(|| no_such_index(arguments[1]))?;
    let field = schema.field(arguments[2]).ok_or_else(|| refused_in_known_words("No such field"))?;
    if !matches!(schema.fields[field].kind, Kind::Tag { .. }) {
        return Err(refused_in_known_words("Not a tag field"));
    }
    let wanted = if schema.fields[field].has(Flag::NoIndex) { 0 } else { usize::MAX };
    let memory = RowMemory::new(context.indexes, context.free_bytes);
    context.at_one_moment(&schema, &Query::everything(), wanted, |moment, call| {
        let work = moment.evaluator.work;
        let mut distinct = BTreeSet::new();
        // An earlier attempt has dropped its tags.
        memory.set(0)?;
        for document in moment.matches().1.take(wanted) {
            work.afford(1, DOCUMENT_STEPS)?;
            let Value::Tags(tags) = document.value(field, moment.evaluator.now_ms) else { continue };
            work.afford(tags.len(), TAG_STEPS)?;
            for tag in tags.iter().filter(|tag| distinct.insert(&tag[..])) {
                memory.add(TAG_BYTES + tag.len())?;
                work.afford(tag.len() / 16, 1)?;
                memory.check_machine(call.data)?;
            }
        }
        call.reply.set(distinct.len());
        distinct.into_iter().for_each(|tag| call.reply.bulk(tag));
        Ok(())
    })
}
