//! Reads the arguments of an aggregation: which fields are loaded from each match, and the steps that follow.

use holdfast_protocol::command_table::arguments::OptionReader;
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};

use super::expression::{Expression, Input};
use super::reducers::Reducer;
use super::steps::Step;
use crate::cell::Digits;
use crate::options::{SearchOptions, shown};
use crate::property::{PROPERTIES_MAX, Property};
use crate::query::{Query, Settings};
use crate::rows::{Column, SortColumn};
use crate::schema::{Flag, Kind, Schema};

const STEPS_MAX: usize = 64;
/// The number of arguments of all steps together. Each name among them is compared with every column.
const ARGUMENTS_MAX: usize = 8192;
/// The names of all columns together. It is limited for the same reason.
const NAME_BYTES_MAX: usize = 128 << 10;
/// A sort without MAX, LIMIT or a cursor keeps this many rows, as in the search module. So does FT.HYBRID.
const DEFAULT_ROWS: usize = 10;
/// How long an unread cursor is kept without MAXIDLE, as in the search module.
const DEFAULT_IDLE_MS: usize = 300_000;
/// A cursor that nobody reads must return its memory eventually. A higher MAXIDLE is lowered instead of
/// refused, because Redis accepts it.
const IDLE_MS_MAX: usize = 24 * 3_600_000;

/// A step as the client gave it. It can be interpreted only after the query and its parameters are known, and
/// the parameters may come later in the request.
enum Given<'a> {
    Load(OptionReader<'a>),
    Apply(&'a [u8], &'a [u8]),
    Filter(&'a [u8]),
    /// GROUPBY: the fields to group by, and for each reducer its function, its arguments and the name of its
    /// result.
    Group(OptionReader<'a>, Vec<(&'a [u8], OptionReader<'a>, Option<&'a str>)>),
    Sort(OptionReader<'a>, Option<usize>),
    Limit(usize, usize),
}

/// Where the first value of a column comes from.
pub(super) enum Source {
    Property(Property),
    /// The terms of the query that the document contains.
    MatchedTerms,
    /// One of the [`Scores`] of FT.HYBRID.
    Score(fn(&Scores) -> Option<f64>),
    /// The document's position among the matches. It leads from a row back to its document.
    Position,
}

/// The scores of a document in FT.HYBRID. A search that has not found the document gives it no score.
#[derive(Clone, Copy, Default)]
pub(super) struct Scores {
    pub text: Option<f64>,
    pub vector: Option<f64>,
    pub combined: f64,
}

impl Source {
    pub fn digits(&self) -> Digits {
        match self {
            Self::Property(Property::Score) | Self::Score(_) => Digits::Rounded,
            Self::Property(_) | Self::MatchedTerms | Self::Position => Digits::All,
        }
    }
}

/// The steps of a command, in the client's order.
#[derive(Default)]
pub(super) struct GivenSteps<'a> {
    steps: Vec<Given<'a>>,
    argument_count: usize,
    loads_all: bool,
    /// `LOAD *` comes after a SORTBY.
    loads_all_late: bool,
}

/// Where a plan is divided if a LOAD follows a SORTBY and a LIMIT. Such a LOAD reads only the keys of the few
/// rows that are left, which is how clients fetch large fields of the best matches.
#[derive(Clone, Copy)]
pub(super) struct LateLoad {
    /// The number of steps before the LOAD.
    pub steps: usize,
    /// The column with [`Source::Position`]. The columns after it are loaded late.
    pub position_column: usize,
}

pub(super) struct Plan<'a> {
    schema: &'a Schema,
    pub query: Query,
    /// In FT.HYBRID, the score that the name `__score` stands for.
    pub score: Option<fn(&Scores) -> Option<f64>>,
    /// The values that are loaded from each match, each with the number of the column that receives it.
    pub loads: Vec<(usize, Source)>,
    /// `LOAD *`: all fields of a hash are loaded in addition to `loads`.
    pub loads_all: bool,
    pub steps: Vec<Step>,
    pub late_load: Option<LateLoad>,
    /// The columns after the last step.
    pub columns: Vec<Column>,
    /// The highest number of columns at any step.
    pub width: usize,
    pub is_grouped: bool,
    pub cursor: Option<WithCursor>,
}

/// The WITHCURSOR option.
#[derive(Clone, Copy)]
pub(super) struct WithCursor {
    /// The number of rows in one reply.
    pub count: usize,
    /// How long the remaining rows are kept.
    pub idle_ms: usize,
}

fn twice(name: &[u8]) -> CommandError {
    CommandError::err(format_args!("Property `{}` specified more than once", shown(name)))
}

pub(super) fn without_at(name: &[u8]) -> &[u8] {
    name.strip_prefix(b"@").unwrap_or(name)
}

/// Merges each SORTBY with an adjacent LIMIT into one step, as Redis's search module does. The merged step
/// sorts first and then limits. If both MAX and LIMIT are given, the one that comes later in the command
/// applies.
fn merge_sorts_and_limits(given: &mut [Given<'_>]) {
    for at in (1..given.len()).rev() {
        match &mut given[at - 1..=at] {
            [Given::Sort(_, most), Given::Limit(..)] => *most = None,
            [Given::Limit(_, kept), Given::Sort(_, most)] => {
                *kept = most.take().filter(|most| *most > 0).unwrap_or(*kept);
                given.swap(at - 1, at);
            }
            _ => {}
        }
    }
}

impl<'a> GivenSteps<'a> {
    /// Reads the step that begins with `word`. Returns `false` if no step begins with that word.
    pub fn read(&mut self, word: &[u8], options: &mut OptionReader<'a>) -> CommandResult<bool> {
        let unread_before = options.rest().len();
        let step = match &word.to_ascii_uppercase()[..] {
            b"LOAD" if self.steps.iter().any(|step| matches!(step, Given::Group(..))) => {
                return Err(CommandError::err("LOAD must come before GROUPBY"));
            }
            b"LOAD" if options.takes("*") => {
                self.loads_all_late = self.sorts() && (self.loads_all_late || !self.loads_all);
                self.loads_all = true;
                return Ok(true);
            }
            b"LOAD" => Given::Load(options.list("LOAD")?),
            b"APPLY" => {
                let expression = options.value_of("APPLY")?;
                Given::Apply(expression, options.alias()?.map_or(expression, str::as_bytes))
            }
            b"FILTER" => Given::Filter(options.value_of("FILTER")?),
            b"GROUPBY" => {
                let fields = options.list("GROUPBY")?;
                let mut reducers = Vec::new();
                while options.takes("REDUCE") {
                    reducers.push((options.value_of("REDUCE")?, options.list("REDUCE")?, options.alias()?));
                }
                Given::Group(fields, reducers)
            }
            b"SORTBY" => {
                let fields = options.list("SORTBY")?;
                Given::Sort(fields, options.takes("MAX").then(|| options.count("MAX")).transpose()?)
            }
            b"LIMIT" => match (options.count("LIMIT")?, options.count("LIMIT")?) {
                (1.., 0) => return Err(CommandError::err("the offset of LIMIT must be 0 if its count is 0")),
                (skipped, kept) => Given::Limit(skipped, kept),
            },
            _ => return Ok(false),
        };
        self.argument_count += unread_before - options.rest().len();
        if self.steps.len() == STEPS_MAX || self.argument_count > ARGUMENTS_MAX {
            return Err(CommandError::err(format_args!(
                "an aggregation may have at most {STEPS_MAX} steps, with {ARGUMENTS_MAX} arguments in total"
            )));
        }
        self.steps.push(step);
        Ok(true)
    }

    pub fn loads(&self) -> bool {
        self.loads_all || self.steps.iter().any(|step| matches!(step, Given::Load(_)))
    }

    pub fn sorts(&self) -> bool {
        self.steps.iter().any(|step| matches!(step, Given::Sort(..)))
    }

    /// Adds the default LIMIT of FT.HYBRID, unless the client has limited the number of rows.
    pub fn limit_by_default(&mut self) {
        if !self.steps.iter().any(|step| matches!(step, Given::Limit(..) | Given::Sort(_, Some(1..)))) {
            self.steps.push(Given::Limit(0, DEFAULT_ROWS));
        }
    }
}

impl<'a> Plan<'a> {
    /// A plan without columns and steps.
    pub fn new(schema: &'a Schema, query: Query) -> Self {
        let (score, loads, loads_all, steps, late_load, columns, width, is_grouped, cursor) =
            Default::default();
        Self { schema, query, score, loads, loads_all, steps, late_load, columns, width, is_grouped, cursor }
    }

    /// Reads the query and the further arguments of FT.AGGREGATE.
    pub fn parse(
        text: &'a [u8],
        mut options: OptionReader<'a>,
        mut settings: Settings<'a>,
        schema: &'a Schema,
    ) -> CommandResult<Self> {
        let mut given = GivenSteps::default();
        let mut cursor = None;
        let mut has_scores = false;
        while let Some(word) = options.next_word() {
            match (&word.to_ascii_uppercase()[..], &mut cursor) {
                (b"ADDSCORES", _) => has_scores = true,
                (b"WITHCOUNT" | b"WITHOUTCOUNT", _) => {}
                (b"WITHCURSOR", _) => cursor = Some(WithCursor { count: 1000, idle_ms: DEFAULT_IDLE_MS }),
                (b"COUNT", Some(WithCursor { count, .. })) => *count = options.count("COUNT")?.max(1),
                (b"MAXIDLE", Some(WithCursor { idle_ms, .. })) => {
                    *idle_ms = options.count("MAXIDLE")?.clamp(1, IDLE_MS_MAX)
                }
                _ if given.read(word, &mut options)? => {}
                _ => settings.read(word, &mut options, "FT.AGGREGATE")?,
            }
        }
        let mut plan = Self { cursor, ..Self::new(schema, settings.parse(text, schema)?) };
        if has_scores {
            plan.load(b"__score", Source::Property(Property::Score))?;
        }
        for (name, probe) in plan.query.distances.clone() {
            plan.load(&name, Source::Property(Property::Distance(probe)))?;
        }
        plan.add_all(given, &settings).map(|()| plan)
    }

    pub fn add_all(&mut self, given: GivenSteps<'_>, settings: &Settings<'_>) -> CommandResult {
        let GivenSteps { mut steps, loads_all, loads_all_late, .. } = given;
        self.loads_all = loads_all;
        if loads_all && !loads_all_late && self.schema.is_of_json {
            self.load(b"$", Source::Property(Property::Whole))?;
        }
        merge_sorts_and_limits(&mut steps);
        let last_limit = steps.iter().rposition(|step| matches!(step, Given::Limit(..)));
        for (number, step) in steps.into_iter().enumerate() {
            let is_limited = self.cursor.is_some() || last_limit > Some(number);
            self.add(step, settings, is_limited)?;
        }
        if loads_all_late && !self.is_grouped {
            self.begin_late_load()?;
            if self.schema.is_of_json && self.position(b"$").is_none() {
                self.load(b"$", Source::Property(Property::Whole))?;
            }
        }
        Ok(())
    }

    /// Postpones all further loads until the steps so far have run, if these steps select a few rows.
    fn begin_late_load(&mut self) -> CommandResult {
        let mut after_sort = self.steps.iter().skip_while(|step| !matches!(step, Step::Sort(_)));
        if self.late_load.is_none() && after_sort.any(|step| matches!(step, Step::Limit(..))) {
            let position_column = self.new_column(None, Digits::All)?;
            self.loads.push((position_column, Source::Position));
            self.late_load = Some(LateLoad { steps: self.steps.len(), position_column });
        }
        Ok(())
    }

    fn position(&self, name: &[u8]) -> Option<usize> {
        self.columns.iter().position(|column| column.is_named(name))
    }

    /// The number of the column with this name, which is added if it is new.
    fn column(&mut self, name: &[u8], digits: Digits) -> CommandResult<usize> {
        let Some(known) = self.position(name) else { return self.new_column(Some(name), digits) };
        self.columns[known].digits = digits;
        Ok(known)
    }

    fn new_column(&mut self, name: Option<&[u8]>, digits: Digits) -> CommandResult<usize> {
        if let Some(name) = name.filter(|name| self.position(name).is_some()) {
            return Err(twice(name));
        }
        self.columns.push(Column { name: name.map(Vec::from), digits });
        self.width = self.width.max(self.columns.len());
        if self.columns.iter().flat_map(|column| &column.name).map(Vec::len).sum::<usize>() > NAME_BYTES_MAX {
            return Err(CommandError::err(format_args!(
                "the names of a row's fields may have at most {NAME_BYTES_MAX} bytes together: choose shorter ones with AS"
            )));
        }
        if self.width > PROPERTIES_MAX {
            Err(CommandError::err(format_args!("a row may have at most {PROPERTIES_MAX} fields")))
        } else {
            Ok(self.columns.len() - 1)
        }
    }

    pub fn load(&mut self, name: &[u8], source: Source) -> CommandResult<usize> {
        let column = self.column(name, source.digits())?;
        self.loads.retain(|(own, _)| *own != column);
        self.loads.push((column, source));
        Ok(column)
    }

    /// As [`Self::load`], but fails if the name is taken.
    pub fn load_new(&mut self, name: &[u8], source: Source) -> CommandResult<usize> {
        if self.position(name).is_some() { Err(twice(name)) } else { self.load(name, source) }
    }

    /// Whether the column was loaded with the sort key of a field, and no APPLY has replaced that value.
    fn holds_sort_key(&self, column: usize) -> bool {
        let is_sort_key = |source: &Source| matches!(source, Source::Property(Property::SortKey(_)));
        self.loads.iter().any(|(own, source)| *own == column && is_sort_key(source))
            && !self.steps.iter().any(|step| matches!(step, Step::Apply(_, own) if *own == column))
    }

    /// Where the value with this name comes from. `is_loaded` says that LOAD has named it.
    fn source(&self, name: &[u8], is_loaded: bool) -> CommandResult<Source> {
        match self.score {
            Some(score) if name == b"__score" => Ok(Source::Score(score)),
            _ => self.property(name, is_loaded).map(Source::Property),
        }
    }

    /// Determines how a field's value is read. The value is used as the key stores it, except that the
    /// numeric fields of a hash are read as numbers. As in Redis's search module, a sortable field of a hash
    /// is in lower case unless LOAD names it.
    fn property(&self, name: &[u8], is_loaded: bool) -> CommandResult<Property> {
        let is_of_hash = !self.schema.is_of_json;
        match self.schema.field(name).map(|number| (number, &self.schema.fields[number])) {
            Some((number, field)) if matches!(field.kind, Kind::Numeric) && (is_of_hash || !is_loaded) => {
                Ok(Property::Number(number))
            }
            Some((number, field))
                if is_of_hash
                    && !is_loaded
                    && field.has(Flag::Sortable)
                    && matches!(field.kind, Kind::Tag { .. } | Kind::Text { .. }) =>
            {
                Ok(Property::SortKey(number))
            }
            _ => Property::stored(name, self.schema, &self.query),
        }
    }

    /// Returns the number of the column that a step reads. If `name` is a field of the index, the client need
    /// not have named it in LOAD.
    fn input(&mut self, name: &[u8]) -> CommandResult<usize> {
        let is_reserved = name == b"__key" || name == b"__score" && self.score.is_some();
        let is_loadable = self.loads_all || is_reserved || self.schema.field(name).is_some();
        match self.position(name) {
            Some(column) => Ok(column),
            None if is_loadable && !self.is_grouped => self.load(name, self.source(name, self.loads_all)?),
            None => {
                Err(CommandError::err(format_args!("Property `{}` not loaded nor in pipeline", shown(name))))
            }
        }
    }

    fn expression(&mut self, text: &[u8], settings: &Settings<'_>) -> CommandResult<Expression> {
        Expression::parse(text, settings, &mut |input| match input {
            Input::Field(name) => self.input(name),
            Input::MatchedTerms if self.is_grouped => {
                Err(CommandError::err("matched_terms() must come before GROUPBY"))
            }
            Input::MatchedTerms => {
                let column = self.new_column(None, Digits::All)?;
                self.loads.push((column, Source::MatchedTerms));
                Ok(column)
            }
        })
    }

    /// Adds a step to the plan. `is_limited` says that a LIMIT follows, or that the client asked for a
    /// cursor.
    fn add(&mut self, given: Given<'_>, settings: &Settings<'_>, is_limited: bool) -> CommandResult {
        let step = match given {
            Given::Load(mut list) => {
                self.begin_late_load()?;
                while let Some(name) = list.next_word().map(without_at) {
                    let shown = list.alias()?.map_or(name, str::as_bytes);
                    match self.position(shown) {
                        None => _ = self.load(shown, self.source(name, true)?)?,
                        // The earlier steps keep the lower-case sort key, but the reply leaves it out.
                        Some(column) if shown == name && self.holds_sort_key(column) => {
                            self.columns[column].name = None;
                            self.load(shown, self.source(name, true)?)?;
                        }
                        Some(column) if shown == name && self.loads.iter().any(|(own, _)| *own == column) => {
                        }
                        Some(_) => return Err(twice(shown)),
                    }
                }
                return Ok(());
            }
            Given::Apply(text, name) => {
                Step::Apply(self.expression(text, settings)?, self.column(name, Digits::Rounded)?)
            }
            Given::Filter(text) => Step::Filter(self.expression(text, settings)?),
            Given::Limit(skipped, kept) => Step::Limit(skipped, kept),
            Given::Sort(mut list, most) => {
                let mut columns = Vec::<SortColumn>::new();
                while let Some(name) = list.next_word() {
                    let by = SortColumn::read(self.input(without_at(name))?, &mut list);
                    if columns.iter().all(|earlier| earlier.column != by.column) {
                        columns.push(by);
                    }
                }
                self.steps.push(Step::Sort(columns));
                let Some(most) = most.filter(|most| *most > 0).or((!is_limited).then_some(DEFAULT_ROWS))
                else {
                    return Ok(());
                };
                Step::Limit(0, most)
            }
            Given::Group(fields, given) => {
                let mut results = Vec::new();
                let mut columns = Vec::new();
                for name in fields.rest().iter().map(|name| without_at(name)) {
                    let column = self.input(name)?;
                    columns.push(column);
                    results.push((name.to_vec(), self.columns[column].digits));
                }
                let mut reducers = Vec::new();
                for (function, arguments, name) in given {
                    let words = Vec::from_iter(arguments.rest().iter().map(|word| without_at(word)));
                    let generated =
                        || [b"__generated_alias", function, &words.join(&b',')].concat().to_ascii_lowercase();
                    let reducer =
                        Reducer::parse(function, arguments, &mut |name| self.input(without_at(name)))?;
                    let digits = reducer.digits(|column| self.columns[column].digits);
                    results.push((name.map_or_else(generated, Vec::from), digits));
                    reducers.push(reducer);
                }
                self.columns = Vec::new();
                self.is_grouped = true;
                for (name, digits) in results {
                    self.new_column(Some(&name), digits)?;
                }
                Step::Group(columns, reducers)
            }
        };
        self.steps.push(step);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_of_all_columns_have_a_limited_size() {
        let schema = Schema::parse("index", &["SCHEMA", "t", "TAG"].map(str::as_bytes)).unwrap();
        let [one, other] = ["a", "b"].map(|letter| letter.repeat(NAME_BYTES_MAX / 2 + 1));
        let words = ["LOAD", "2", &one, &other].map(str::as_bytes);
        let plan = Plan::parse(b"*", OptionReader::new(&words), Settings::default(), &schema);
        assert!(plan.is_err_and(|error| error.to_string().contains("choose shorter ones")));
    }

    #[test]
    fn maxidle_may_be_longer_than_the_default() {
        let schema = Schema::parse("index", &["SCHEMA", "t", "TAG"].map(str::as_bytes)).unwrap();
        let words = ["WITHCURSOR", "MAXIDLE", "3600000"].map(str::as_bytes);
        let plan = Plan::parse(b"*", OptionReader::new(&words), Settings::default(), &schema).unwrap();
        assert_eq!(plan.cursor.unwrap().idle_ms, 3_600_000);
    }
}
