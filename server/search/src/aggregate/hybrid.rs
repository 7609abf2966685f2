//! FT.HYBRID runs a text search and a vector search at the same point in time, and combines their best
//! matches into one ranking. The rows of that ranking then pass through the steps of an aggregation.

use std::rc::Rc;

use foldhash::HashMap;
use holdfast_commands::context::CommandResult;
use holdfast_protocol::command_table::arguments::{OptionReader, is};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::number::parse_i64;
use holdfast_storage::platform::clock;

use super::plan::{GivenSteps, Plan, Scores, Source, without_at};
use super::run::{load, run_steps};
use crate::context::{SearchContext, no_such_index};
use crate::document::Document;
use crate::moment::{DOCUMENT_STEPS, Moment, Stop, first_of};
use crate::options::{SearchOptions, shown, unsupported};
use crate::profiler::Profiler;
use crate::property::Property;
use crate::query::{Condition, Probe, Query, Settings};
use crate::row_memory::RowMemory;
use crate::schema::{Flag, Kind, Schema};
use crate::words::is_in_word;

/// The defaults of Redis's search module for K, WINDOW, CONSTANT, and ALPHA with BETA.
const NEIGHBOURS: usize = 10;
const WINDOW: usize = 20;
const RANK_CONSTANT: f64 = 60.0;
const WEIGHTS: Fusion = Fusion::Linear { text: 0.3, vector: 0.7 };

/// How the two searches' results for a document become one score.
#[derive(Clone, Copy)]
enum Fusion {
    /// Reciprocal rank fusion: each search adds `1 / (constant + rank)`, where the best match has rank 1.
    Ranks { constant: f64 },
    /// Each search adds its score, multiplied by a weight.
    Linear { text: f64, vector: f64 },
}

/// Which documents the vector search finds.
#[derive(Clone, Copy)]
enum Reach {
    Nearest(usize),
    Radius(f64),
}

/// The arguments from VSIM on. They can be interpreted only after PARAMS, which comes last.
struct GivenVector<'a> {
    field: &'a [u8],
    vector: &'a [u8],
    reach: Reach,
    filter: &'a [u8],
    score_name: Option<&'a [u8]>,
}

/// The arguments of COMBINE.
struct Combine<'a> {
    fusion: Fusion,
    /// How many of its best matches each search contributes.
    window: usize,
    score_name: Option<&'a [u8]>,
}

struct Request<'a> {
    /// The steps, and the query of the text search.
    plan: Plan<'a>,
    vector_query: Query,
    combine: Combine<'a>,
    /// Whether the rows are ordered by their combined score. NOSORT turns that off.
    is_ranked: bool,
}

/// FT.HYBRID index SEARCH query [options] VSIM @field $vector [options] [COMBINE …] [steps] PARAMS …
pub fn hybrid(context: &mut SearchContext<'_, '_, '_>) -> CommandResult {
    let began_ns = clock::monotonic_ns();
    let arguments = context.call.arguments;
    let schema = context.schema(arguments[1])?.ok_or_else(|| no_such_index(arguments[1]))?;
    let request = Request::parse(OptionReader::new(&arguments[2..]), context.query_settings()?, &schema)?;
    let memory = RowMemory::new(context.indexes, context.free_bytes);
    let queries = [&request.plan.query, &request.vector_query];
    let loaded = context.at_one_moment_for_all(&schema, queries, usize::MAX, |[text, vector], call| {
        let found = request.fuse(text, vector)?;
        load(&request.plan, text, call, &memory, (found.len(), found.len()), found.into_iter())
    })?;
    let mut rows = run_steps(context, request.plan, loaded, &memory, &mut Profiler::default())?;
    let reply = &mut context.call.reply;
    reply.map(4);
    reply.simple("total_results");
    reply.count(rows.total);
    reply.simple("results");
    reply.array(rows.rows.len());
    while rows.rows.len() > 0 {
        rows.write_next(reply);
    }
    reply.simple("warnings");
    reply.array(0);
    reply.simple("execution_time");
    reply.double((clock::monotonic_ns() - began_ns) as f64 / 1e6);
    Ok(())
}

/// Parses the arguments of FT.HYBRID after the index, for a fuzzer.
pub(super) fn check(options: OptionReader<'_>, schema: &Schema) -> CommandResult {
    Request::parse(options, Settings::default(), schema).map(drop)
}

fn expect(options: &mut OptionReader<'_>, keyword: &str) -> CommandResult {
    match options.next_word() {
        Some(word) if is(word, keyword) => Ok(()),
        Some(word) => Err(unsupported(word, &format!("in FT.HYBRID, where {keyword} is expected"))),
        None => Err(CommandError::err(format_args!("FT.HYBRID needs {keyword}"))),
    }
}

/// Reads a count and that many arguments, if the next argument is a number.
fn optional_list<'a>(
    options: &mut OptionReader<'a>,
    option: &str,
) -> CommandResult<Option<OptionReader<'a>>> {
    let has_count = options.rest().first().is_some_and(|word| parse_i64(word).is_some());
    has_count.then(|| options.list(option)).transpose()
}

/// Reads YIELD_SCORE_AS into `name`, if that option comes next. Returns whether it did.
fn takes_score_name<'a>(options: &mut OptionReader<'a>, name: &mut Option<&'a [u8]>) -> CommandResult<bool> {
    let is_next = options.takes("YIELD_SCORE_AS");
    if is_next {
        *name = Some(options.value_of("YIELD_SCORE_AS")?);
    }
    Ok(is_next)
}

fn positive(options: &mut OptionReader<'_>, option: &str) -> CommandResult<usize> {
    let count = Some(options.count(option)?).filter(|count| *count > 0);
    count.ok_or_else(|| CommandError::err(format_args!("{option} must be at least 1")))
}

/// Skips an option that tunes an approximate search, if one comes next. Returns whether it did. Our search is
/// exact, so it already gives the result that such an option aims at.
fn takes_tuning(options: &mut OptionReader<'_>) -> CommandResult<bool> {
    let names = ["EF_RUNTIME", "EPSILON", "SHARD_K_RATIO", "BATCH_SIZE", "POLICY"];
    match names.into_iter().find(|name| options.takes(name)) {
        Some("POLICY") => options.value_of("POLICY").map(|_| true),
        Some(name) => options.weight(name).map(|_| true),
        None => Ok(false),
    }
}

impl<'a> GivenVector<'a> {
    fn read(options: &mut OptionReader<'a>) -> CommandResult<Self> {
        expect(options, "VSIM")?;
        let (field, vector) = (without_at(options.value_of("VSIM")?), options.value_of("VSIM")?);
        let mut given =
            Self { field, vector, reach: Reach::Nearest(NEIGHBOURS), filter: b"*", score_name: None };
        if let Some(method) = ["KNN", "RANGE"].into_iter().find(|method| options.takes(method)) {
            given.read_reach(method, options.list(method)?)?;
        }
        takes_score_name(options, &mut given.score_name)?;
        if options.takes("FILTER") {
            let mut list = optional_list(options, "FILTER")?;
            let words = list.as_mut().unwrap_or(options);
            given.filter = words.value_of("FILTER")?;
            while takes_tuning(words)? {}
            if let Some(word) = list.and_then(|mut list| list.next_word()) {
                return Err(unsupported(word, "in the FILTER of VSIM"));
            }
        }
        takes_score_name(options, &mut given.score_name)?;
        Ok(given)
    }

    fn read_reach(&mut self, method: &str, mut list: OptionReader<'a>) -> CommandResult {
        let mut reach = None;
        while let Some(word) = list.rest().first() {
            if method == "KNN" && list.takes("K") {
                reach = Some(Reach::Nearest(positive(&mut list, "K")?));
            } else if method == "RANGE" && list.takes("RADIUS") {
                reach = Some(Reach::Radius(list.weight("RADIUS")?));
            } else if !takes_tuning(&mut list)? && !takes_score_name(&mut list, &mut self.score_name)? {
                return Err(unsupported(word, &format!("after {method}")));
            }
        }
        self.reach = reach.ok_or_else(|| CommandError::err("KNN needs K, and RANGE needs RADIUS"))?;
        Ok(())
    }

    /// The query for the vector search's best `window` matches.
    fn query(&self, window: usize, settings: &Settings<'a>, schema: &Schema) -> CommandResult<Query> {
        let field = schema.field(self.field).filter(|field| !schema.fields[*field].has(Flag::NoIndex));
        let Some((field, Kind::Vector(space))) = field.map(|field| (field, &schema.fields[field].kind))
        else {
            return Err(CommandError::err(format_args!("'{}' is not a vector field", shown(self.field))));
        };
        // The bytes of a vector may begin with a dollar sign, too.
        let name = self.vector.strip_prefix(b"$").filter(|name| name.iter().copied().all(is_in_word));
        let vector = space.decode(name.map_or(Ok(self.vector), |name| settings.parameter(name))?);
        let vector = vector.map_err(|why| CommandError::err(format_args!("in VSIM, {why}")))?;
        let probe = Rc::new(Probe { field, vector });
        let mut query = without_vectors(settings.parse(self.filter, schema)?)?;
        let count = match self.reach {
            Reach::Nearest(count) => count.min(window),
            Reach::Radius(radius) => {
                query.condition =
                    Condition::All(vec![query.condition, Condition::Near(probe.clone(), radius)]);
                window
            }
        };
        query.nearest = Some((count, probe));
        Ok(query)
    }
}

fn without_vectors(query: Query) -> CommandResult<Query> {
    if query.nearest.is_some() || !query.distances.is_empty() {
        return Err(CommandError::err("In FT.HYBRID, only VSIM may search for vectors"));
    }
    Ok(query)
}

impl<'a> Combine<'a> {
    fn read(options: &mut OptionReader<'a>) -> CommandResult<Self> {
        let fusion = Fusion::Ranks { constant: RANK_CONSTANT };
        let mut combine = Self { fusion, window: WINDOW, score_name: None };
        if !options.takes("COMBINE") {
            return Ok(combine);
        }
        if options.takes("LINEAR") {
            combine.fusion = WEIGHTS;
        } else {
            expect(options, "RRF")?;
        }
        let mut list = optional_list(options, "COMBINE")?.unwrap_or(OptionReader::new(&[]));
        let (mut has_alpha, mut has_beta) = (false, false);
        while let Some(word) = list.next_word() {
            match (&word.to_ascii_uppercase()[..], &mut combine.fusion) {
                (b"WINDOW", _) => combine.window = positive(&mut list, "WINDOW")?,
                (b"YIELD_SCORE_AS", _) => combine.score_name = Some(list.value_of("YIELD_SCORE_AS")?),
                (b"CONSTANT", Fusion::Ranks { constant }) => *constant = list.weight("CONSTANT")?,
                (b"ALPHA", Fusion::Linear { text, .. }) => (*text, has_alpha) = (list.weight("ALPHA")?, true),
                (b"BETA", Fusion::Linear { vector, .. }) => {
                    (*vector, has_beta) = (list.weight("BETA")?, true)
                }
                _ => return Err(unsupported(word, "with this method of COMBINE")),
            }
        }
        if has_alpha != has_beta {
            return Err(CommandError::err("COMBINE LINEAR needs both ALPHA and BETA, or neither"));
        }
        takes_score_name(options, &mut combine.score_name)?;
        Ok(combine)
    }
}

impl<'a> Request<'a> {
    fn parse(
        mut options: OptionReader<'a>,
        settings: Settings<'a>,
        schema: &'a Schema,
    ) -> CommandResult<Self> {
        let mut settings = settings.in_dialect_2();
        expect(&mut options, "SEARCH")?;
        let text = options.value_of("SEARCH")?;
        let mut text_score_name = None;
        loop {
            if options.takes("SCORER") {
                settings.read(b"SCORER", &mut options, "FT.HYBRID")?;
            } else if !takes_score_name(&mut options, &mut text_score_name)? {
                break;
            }
        }
        let vector = GivenVector::read(&mut options)?;
        let combine = Combine::read(&mut options)?;
        let mut steps = GivenSteps::default();
        let mut is_ranked = true;
        while let Some(word) = options.next_word() {
            match &word.to_ascii_uppercase()[..] {
                b"NOSORT" => is_ranked = false,
                b"PARAMS" | b"TIMEOUT" => settings.read(word, &mut options, "FT.HYBRID")?,
                _ if steps.read(word, &mut options)? => {}
                _ => return Err(unsupported(word, "at this position in FT.HYBRID")),
            }
        }
        if !is_ranked && steps.sorts() {
            return Err(CommandError::err("NOSORT is not allowed with SORTBY"));
        }
        steps.limit_by_default();
        let mut plan = Plan::new(schema, without_vectors(settings.parse(text, schema)?)?);
        let combined = |scores: &Scores| Some(scores.combined);
        plan.score = Some(combined);
        if !steps.loads() {
            plan.load(b"__key", Source::Property(Property::Key))?;
        }
        let scores: [(_, fn(&Scores) -> _); 3] = [
            (combine.score_name.or((!steps.loads()).then_some(b"__score")), combined),
            (text_score_name, |scores| scores.text),
            (vector.score_name, |scores| scores.vector),
        ];
        for (name, score) in scores {
            name.map(|name| plan.load_new(name, Source::Score(score))).transpose()?;
        }
        plan.add_all(steps, &settings)?;
        Ok(Self { plan, vector_query: vector.query(combine.window, &settings, schema)?, combine, is_ranked })
    }

    /// The best matches of the text search with their scores, the best first. A query that only filters gives
    /// no scores, so it leaves the ranking of a linear fusion to the vectors.
    fn best_texts<'m>(&self, text: &Moment<'m>) -> Result<Vec<(&'m Document, f64)>, Stop> {
        let (window, work) = (self.combine.window, text.evaluator.work);
        if !self.plan.query.is_scored {
            let (total, matches) = text.matches();
            work.afford(total.min(window), DOCUMENT_STEPS)?;
            return Ok(matches.take(window).map(|document| (document, 0.0)).collect());
        }
        let best = text.first(text.matches(), window, DOCUMENT_STEPS, |documents, count| {
            let scored = documents.map(|it| work.proceed(DOCUMENT_STEPS).map(|()| (text.score(it), it)));
            Ok(first_of(scored.collect::<Result<_, _>>()?, count, |one, other| other.total_cmp(one)))
        })?;
        Ok(best.into_iter().map(|document| (document, text.score(document))).collect())
    }

    /// The matches of the vector search with their similarities, the nearest first.
    fn best_vectors<'m>(&self, vector: &Moment<'m>) -> Vec<(&'m Document, f64)> {
        let (_, probe) = self.vector_query.nearest.as_ref().expect("VSIM has made the query");
        let Kind::Vector(space) = &vector.evaluator.schema.fields[probe.field].kind else {
            unreachable!("the kind was checked")
        };
        let with_similarity =
            |document| Some((document, space.similarity(vector.evaluator.distance(probe, document)?)));
        vector.matches().1.filter_map(with_similarity).collect()
    }

    /// Combines the best matches of both searches. Of documents with equal scores, those that the text search
    /// has found come first.
    fn fuse<'m>(&self, text: &Moment<'m>, vector: &Moment<'m>) -> Result<Vec<(&'m Document, Scores)>, Stop> {
        let [text_weight, vector_weight] = match self.combine.fusion {
            Fusion::Linear { text, vector } => [text, vector],
            Fusion::Ranks { .. } => [1.0; 2],
        };
        let part = |position: usize, score: f64| match self.combine.fusion {
            Fusion::Linear { .. } => score,
            Fusion::Ranks { constant } => 1.0 / (constant + (position + 1) as f64),
        };
        let (texts, vectors) = (self.best_texts(text)?, self.best_vectors(vector));
        text.evaluator.work.afford(texts.len() + vectors.len(), DOCUMENT_STEPS)?;
        let mut found = Vec::new();
        let mut positions = HashMap::default();
        for (position, (document, score)) in texts.into_iter().enumerate() {
            positions.insert(&document.key, position);
            let combined = text_weight * part(position, score);
            found.push((document, Scores { text: Some(score), vector: None, combined }));
        }
        for (position, (document, score)) in vectors.into_iter().enumerate() {
            let known = positions.get(&document.key).copied().unwrap_or_else(|| {
                found.push((document, Scores::default()));
                found.len() - 1
            });
            let (_, scores) = &mut found[known];
            scores.vector = Some(score);
            scores.combined += vector_weight * part(position, score);
        }
        if self.is_ranked {
            found.sort_by(|(_, one), (_, other)| other.combined.total_cmp(&one.combined));
        }
        Ok(found)
    }
}
