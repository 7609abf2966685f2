//! FT.SEARCH: one page of the matches, with their contents.

use std::ops::Range;

use foldhash::HashMap;
use holdfast_commands::context::{CommandResult, DataContext};
use holdfast_commands::results::check_cold_growth;
use holdfast_protocol::command_table::arguments::OptionReader;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::resp::ReplyWriter;
use holdfast_storage::slots::LockedSlots;
use holdfast_storage::types::ValueRef;

use crate::cell::{Cell, write_results};
use crate::context::{SearchContext, no_such_index};
use crate::document::Document;
use crate::excerpts::Excerpts;
use crate::moment::{DOCUMENT_STEPS, KEY_STEPS, Moment, Stop, first_of};
use crate::options::{SearchOptions, shown};
use crate::profiler::Profiler;
use crate::property::{PROPERTIES_MAX, Property};
use crate::query::{Query, Settings};
use crate::row_memory::RowMemory;
use crate::schema::Schema;

/// The SORTBY option.
struct SortBy {
    property: Property,
    is_descending: bool,
}

/// A value that the reply contains for each match.
struct Returned {
    /// The name in the reply.
    name: Vec<u8>,
    /// The name of the hash's field, or the JSON path.
    source: Vec<u8>,
    property: Property,
}

struct Request<'a> {
    query: Query,
    order: Option<SortBy>,
    page: Range<usize>,
    has_scores: bool,
    has_contents: bool,
    named: Vec<Returned>,
    /// The whole content of the key is returned, too.
    is_whole: bool,
    excerpts: Excerpts<'a>,
    schema: &'a Schema,
}

/// FT.SEARCH index query [options]
pub fn search(context: &mut SearchContext<'_, '_, '_>) -> CommandResult {
    let arguments = context.call.arguments;
    run_search(context, arguments[2], OptionReader::new(&arguments[3..]), &mut Profiler::default())
}

/// Checks the query and the options of a search, and returns the query.
pub(crate) fn parse_search(
    text: &[u8],
    options: OptionReader<'_>,
    settings: Settings<'_>,
    schema: &Schema,
) -> CommandResult<Query> {
    Request::parse(text, options, settings, schema).map(|request| request.query)
}

/// Searches the index that the command names in its first argument, and writes the reply.
pub(crate) fn run_search(
    context: &mut SearchContext<'_, '_, '_>,
    text: &[u8],
    options: OptionReader<'_>,
    profiler: &mut Profiler,
) -> CommandResult {
    let index = context.call.arguments[1];
    let schema = context.schema(index)?.ok_or_else(|| no_such_index(index))?;
    let request = Request::parse(text, options, context.query_settings()?, &schema)?;
    profiler.end_parsing();
    let wanted = match (request.page.is_empty(), &request.order) {
        (true, _) => 0,
        (false, None) => request.page.end,
        (false, Some(_)) => usize::MAX,
    };
    let (indexes, free_bytes) = (context.indexes, context.free_bytes);
    let memory = RowMemory::new(indexes, free_bytes);
    context.at_one_moment(&schema, &request.query, wanted, |moment, DataContext { data, reply, .. }| {
        profiler.end_stage("Index", moment.count());
        let (total, page) = request.page(moment, data, &memory)?;
        profiler.end_stage("Sorter", page.len());
        let elements = 1 + usize::from(request.has_scores) + usize::from(request.has_contents);
        // RETURN may name one value many times, so these values can be much larger than their keys.
        let returned = RowMemory::new(indexes, free_bytes);
        write_results(reply, [total, page.len(), elements * page.len()], |reply| {
            page.iter().try_for_each(|it| request.write(moment, data, &memory, &returned, reply, it))
        })?;
        profiler.end_stage("Loader", page.len());
        Ok(())
    })?;
    profiler.note_query(&request.query, &schema)
}

impl<'a> Request<'a> {
    fn parse(
        text: &'a [u8],
        mut options: OptionReader<'a>,
        mut settings: Settings<'a>,
        schema: &'a Schema,
    ) -> CommandResult<Self> {
        let mut page = 0..10;
        let mut sorted_by = None;
        let mut returned = Vec::new();
        let mut has_scores = false;
        let mut has_contents = true;
        let mut excerpts = Excerpts::default();
        while let Some(word) = options.next_word() {
            match &word.to_ascii_uppercase()[..] {
                b"NOCONTENT" => has_contents = false,
                b"WITHSCORES" => has_scores = true,
                // These options are ignored, because the number of matches is always exact.
                b"WITHCOUNT" | b"WITHOUTCOUNT" => {}
                b"RETURN" => returned.push(options.list("RETURN")?),
                b"HIGHLIGHT" => excerpts.read_highlight(&mut options, schema)?,
                b"SUMMARIZE" => excerpts.read_summarize(&mut options, schema)?,
                b"FILTER" => settings.filters.push(options.several("FILTER", 3)?),
                b"GEOFILTER" => settings.filters.push(options.several("GEOFILTER", 5)?),
                b"INFIELDS" => settings.text_fields = options.list("INFIELDS")?.rest(),
                b"SORTBY" => {
                    sorted_by =
                        Some((options.value_of("SORTBY")?, !options.takes("ASC") && options.takes("DESC")))
                }
                b"LIMIT" => {
                    let start = options.count("LIMIT")?;
                    page = start..start.saturating_add(options.count("LIMIT")?);
                }
                _ => settings.read(word, &mut options, "FT.SEARCH")?,
            }
        }
        let query = settings.parse(text, schema)?;
        let sorted_by =
            sorted_by.map(|(name, is_descending)| (name.strip_prefix(b"@").unwrap_or(name), is_descending));
        let order = match sorted_by {
            Some((name, is_descending)) => {
                let unknown =
                    || CommandError::err(format_args!("Property `{}` not loaded nor in schema", shown(name)));
                let property = Property::indexed(name, schema, &query)?.ok_or_else(unknown)?;
                Some(SortBy { property, is_descending })
            }
            None if query.nearest.is_none() && query.has_different_scores() => {
                Some(SortBy { property: Property::Score, is_descending: true })
            }
            None => None,
        };
        let is_whole = returned.is_empty();
        let mut names = Vec::new();
        for mut list in returned {
            while let Some(name) = list.next_word() {
                let name = name.strip_prefix(b"@").unwrap_or(name);
                names.push((list.alias()?.map_or(name, str::as_bytes), name));
            }
        }
        if is_whole {
            // The reply includes the SORTBY field. It need not be added for a hash, whose fields are all
            // returned anyway, unless the index gives the field an alias.
            let is_alias = |name| {
                schema.field(name).is_some_and(|position| schema.fields[position].source.as_bytes() != name)
            };
            let sorted = sorted_by.map(|(name, _)| name).filter(|name| schema.is_of_json || is_alias(*name));
            names.extend(
                query.distances.iter().map(|(name, _)| &name[..]).chain(sorted).map(|name| (name, name)),
            );
        }
        if names.len() > PROPERTIES_MAX {
            return Err(CommandError::err(format_args!("RETURN may name at most {PROPERTIES_MAX} fields")));
        }
        let mut named: Vec<Returned> = Vec::new();
        for (shown, name) in names {
            if named.iter().all(|earlier| earlier.name != shown) {
                let source = schema.field(name).map_or(name, |field| schema.fields[field].source.as_bytes());
                let property = Property::stored(name, schema, &query)?;
                named.push(Returned { name: shown.to_vec(), source: source.to_vec(), property });
            }
        }
        has_contents &= is_whole || !named.is_empty();
        if excerpts.are_wanted() && has_contents && is_whole && schema.is_of_json {
            return Err(CommandError::err(
                "HIGHLIGHT and SUMMARIZE cannot change a whole JSON document. Name its fields with RETURN",
            ));
        }
        excerpts.retain(schema, |field| {
            is_whole || named.iter().any(|own| own.source == field.source.as_bytes())
        });
        Ok(Self { query, order, page, has_scores, has_contents, named, is_whole, excerpts, schema })
    }

    /// Returns the total number of matches, and the matches on the requested page.
    fn page<'m>(
        &self,
        moment: &Moment<'m>,
        data: &LockedSlots<'_>,
        memory: &RowMemory<'_>,
    ) -> Result<(usize, Vec<&'m Document>), Stop> {
        let (total, matches) = moment.matches();
        if self.page.is_empty() {
            return Ok((total, Vec::new()));
        }
        let work = moment.evaluator.work;
        work.afford(self.page.len().min(total), KEY_STEPS)?;
        let Some(SortBy { property, is_descending }) = &self.order else {
            return Ok((total, matches.take(self.page.end).skip(self.page.start).collect()));
        };
        let steps = if property.needs_key() { KEY_STEPS } else { DOCUMENT_STEPS };
        let mut first = moment.first((total, matches), self.page.end, steps, |matches, count| {
            let mut sorted = Vec::new();
            // An earlier attempt of this search has dropped its sort keys.
            memory.set(0)?;
            for document in matches {
                work.proceed(DOCUMENT_STEPS)?;
                let cell = property.read(moment, data, document)?;
                memory.add(cell.bytes() + 2 * size_of::<(Cell, usize)>())?;
                memory.check_machine(data)?;
                sorted.push((cell, document));
            }
            Ok(first_of(sorted, count, |one, other| one.order(other, *is_descending)))
        })?;
        Ok((total, first.split_off(self.page.start.min(first.len()))))
    }

    fn write(
        &self,
        moment: &Moment<'_>,
        data: &LockedSlots<'_>,
        memory: &RowMemory<'_>,
        returned: &RowMemory<'_>,
        reply: &mut ReplyWriter<'_>,
        document: &Document,
    ) -> Result<(), Stop> {
        let is_resp3 = reply.is_resp3();
        let label = |reply: &mut ReplyWriter<'_>, name| _ = is_resp3.then(|| reply.simple(name));
        if is_resp3 {
            reply.map(2 + usize::from(self.has_scores) + usize::from(self.has_contents));
        }
        label(reply, "id");
        reply.bulk(&document.key);
        if self.has_scores {
            label(reply, "score");
            reply.double(moment.score(document));
        }
        if self.has_contents {
            label(reply, "extra_attributes");
            let excerpts = self.excerpts.of(&self.query, moment, data, memory, document)?;
            let before = reply.position();
            moment.read(data, document, |value| {
                self.write_contents(moment, returned, reply, document, value, &excerpts)
            })??;
            check_cold_growth(data, before, reply.position())?;
        }
        if is_resp3 {
            label(reply, "values");
            reply.array(0);
        }
        Ok(())
    }

    fn write_contents(
        &self,
        moment: &Moment<'_>,
        returned: &RowMemory<'_>,
        reply: &mut ReplyWriter<'_>,
        document: &Document,
        value: ValueRef<'_>,
        excerpts: &HashMap<&[u8], Vec<u8>>,
    ) -> CommandResult {
        let start = reply.begin_aggregate();
        let mut pairs = 0;
        for Returned { name, source, property } in &self.named {
            let cell = match excerpts.get(&source[..]) {
                Some(excerpt) => Cell::text(excerpt),
                None => property.cell(moment, document, Some(value))?,
            };
            if !cell.is_missing() {
                let bytes = name.len() + cell.bytes();
                moment.evaluator.work.afford(1, bytes / 64)?;
                returned.add(bytes)?;
                reply.bulk(name);
                cell.write(reply);
                pairs += 1;
            }
        }
        match value {
            ValueRef::Json(json) if self.is_whole && self.schema.is_of_json => {
                moment.evaluator.work.afford(1, json.text_bytes() / 64)?;
                reply.bulk(b"$");
                reply.bulk_in_place(json.text_bytes(), |out| {
                    json.write(&mut |piece| out.extend_from_slice(piece.as_bytes()))
                });
                pairs += 1;
            }
            ValueRef::Hash(hash) if self.is_whole => {
                let fields = hash.at(moment.evaluator.now_ms).into_iter().flat_map(|hash| hash.iter());
                for (name, value) in fields.filter(|(name, _)| self.named.iter().all(|own| own.name != *name))
                {
                    moment.evaluator.work.afford(1, 1 + (name.len() + value.len()) / 64)?;
                    reply.bulk(name);
                    reply.bulk(excerpts.get(name).map_or(value, Vec::as_slice));
                    pairs += 1;
                }
            }
            _ => {}
        }
        reply.end_map(start, pairs);
        Ok(())
    }
}
