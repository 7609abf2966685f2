//! FT.INFO and FT._LIST.

use holdfast_commands::context::CommandResult;

use crate::context::SearchContext;
use crate::definitions::Part;
use crate::indexes::Entry;
use crate::item::{Item, text, texts};
use crate::language::Language;
use crate::options::refused_in_known_words;
use crate::schema::{Field, Kind, Schema};

fn describe_field(field: &Field) -> Item {
    let mut pairs = vec![
        ("identifier", text(&field.source)),
        ("attribute", text(&field.name)),
        ("type", text(field.kind.name())),
    ];
    match &field.kind {
        Kind::Tag { separator } => {
            pairs.push(("SEPARATOR", text(&String::from_iter(separator.map(char::from)))))
        }
        Kind::Text { weight } => pairs.push(("WEIGHT", Item::Number(*weight))),
        Kind::Vector(space) => {
            let [encoding, metric] = space.names().map(text);
            let dimensions = Item::Count(space.dimensions);
            pairs.extend([
                ("algorithm", text(space.algorithm)),
                ("data_type", encoding),
                ("dim", dimensions),
            ]);
            pairs.push(("distance_metric", metric));
            let hints = ["M", "ef_construction"].into_iter().zip(space.hints.map(Item::Count));
            pairs.extend(hints.filter(|_| space.algorithm == "HNSW"));
        }
        Kind::Numeric | Kind::Geo => {}
    }
    Item::Field(pairs, field.flag_names())
}

/// Builds the reply of FT.INFO. node-redis reads the first 25 items by their position. So the reply also
/// contains the sizes of structures that exist only in Redis's search module, with the value 0.
fn describe(schema: &Schema, entry: &Entry, cursors: usize, now_ms: u64) -> Item {
    let index = &entry.index;
    let zero = || Item::Count(0);
    let expired = index
        .table
        .documents(index.due(now_ms).into_iter())
        .filter(|(_, document)| !document.is_live(now_ms))
        .count();
    let documents = index.statistics().documents as usize - expired;
    let (terms, entries) = index.terms_and_entries();
    let [document_bytes, posting_bytes] = index.memory_parts();
    let ratio = |one: usize, other: usize| Item::Number(one as f64 / other.max(1) as f64);
    let (failed_key, failure) =
        entry.last_failure.clone().unwrap_or_else(|| ("N/A".to_owned(), "N/A".to_owned()));
    let failures = || Item::Count(entry.failures as usize);
    let mut definition = vec![
        ("key_type", text(if schema.is_of_json { "JSON" } else { "HASH" })),
        ("prefixes", texts(&schema.prefixes)),
        ("default_score", Item::Number(schema.score)),
    ];
    if schema.language != Language::ENGLISH {
        definition.insert(2, ("default_language", text(schema.language.name)));
    }
    let errors = [
        ("indexing failures", failures()),
        ("last indexing error", text(&failure)),
        ("last indexing error key", text(&failed_key)),
    ];
    let mut pairs = vec![
        ("index_name", text(&schema.name)),
        ("index_options", texts(if schema.allows_excerpts { &[] } else { &["NOHL"] })),
        ("index_definition", Item::Map(definition)),
        ("attributes", Item::List(schema.fields.iter().map(describe_field).collect())),
        ("num_docs", Item::Count(documents)),
        ("max_doc_id", Item::Count(index.next_number as usize)),
        ("num_terms", Item::Count(terms)),
        ("num_records", Item::Count(entries)),
        ("inverted_sz_mb", ratio(posting_bytes, 1 << 20)),
        ("vector_index_sz_mb", zero()),
        ("total_inverted_index_blocks", zero()),
        ("offset_vectors_sz_mb", zero()),
        ("doc_table_size_mb", ratio(document_bytes, 1 << 20)),
        ("sortable_values_size_mb", zero()),
        ("key_table_size_mb", zero()),
        ("records_per_doc_avg", ratio(entries, documents)),
        ("bytes_per_record_avg", ratio(posting_bytes, entries)),
        ("offsets_per_term_avg", zero()),
        ("offset_bits_per_record_avg", zero()),
        ("hash_indexing_failures", failures()),
        ("indexing", zero()),
        ("percent_indexed", Item::Number(1.0)),
        ("gc_stats", Item::Map(Vec::new())),
        (
            "cursor_stats",
            Item::Map(vec![("global_idle", Item::Count(cursors)), ("global_total", Item::Count(cursors))]),
        ),
    ];
    pairs.extend(schema.stopwords.0.as_ref().map(|words| ("stopwords_list", texts(words))));
    pairs.extend([
        ("total_index_memory_sz_mb", ratio(index.memory_bytes(), 1 << 20)),
        ("vector_search", text("exact")),
        ("Index Errors", Item::Map(errors.into())),
    ]);
    Item::Map(pairs)
}

/// FT.INFO index
///
/// The command waits until the index is built, because client libraries use `num_docs` to number new keys.
pub fn info(context: &mut SearchContext<'_, '_, '_>) -> CommandResult {
    let schema = context
        .schema(context.call.arguments[1])?
        .ok_or_else(|| refused_in_known_words("Unknown index name"))?;
    let now_ms = context.call.data.now_ms();
    let cursors = context.indexes.with_cursors(|cursors| cursors.count(now_ms));
    let described = context
        .with_index(&schema, |entry| entry.check().map(|()| describe(&schema, entry, cursors, now_ms)))?;
    described?.write(&mut context.call.reply);
    Ok(())
}

/// FT._LIST
pub fn list(context: &mut SearchContext<'_, '_, '_>) -> CommandResult {
    let definitions = context.with_state(|state| state.definitions.clone())?;
    let names =
        Vec::from_iter(definitions.entries(Part::Indexes).filter(|_| context.check_database().is_ok()));
    context.call.reply.set(names.len());
    names.iter().for_each(|(name, _)| context.call.reply.bulk(name.as_bytes()));
    Ok(())
}
