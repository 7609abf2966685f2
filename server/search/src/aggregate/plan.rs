//! Reads the arguments of FT.AGGREGATE: which fields are loaded from each match, and the steps that follow.

use holdfast_protocol::command_table::arguments::OptionReader;
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};

use super::expression::Expression;
use super::steps::{Reducer, Step};
use crate::cursors::IDLE_MS_MAX;
use crate::options::{SearchOptions, shown, unsupported};
use crate::property::{PROPERTIES_MAX, Property};
use crate::query::{Query, Settings};
use crate::schema::{Flag, Kind, Schema};

const STEPS_MAX: usize = 64;
/// A sort without MAX, LIMIT or a cursor keeps this many rows, as in the search module.
const SORTED_ROWS: usize = 10;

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

pub(super) struct Plan<'a> {
    schema: &'a Schema,
    pub query: Query,
    /// The properties that are loaded from each match, each with the number of the column that receives it.
    pub loads: Vec<(usize, Property)>,
    /// `LOAD *`: all fields of a hash are loaded in addition to `loads`.
    pub loads_all: bool,
    pub steps: Vec<Step>,
    /// The names of the columns after the last step.
    pub columns: Vec<Vec<u8>>,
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

fn without_at(name: &[u8]) -> &[u8] {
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

impl<'a> Plan<'a> {
    pub fn parse(text: &'a [u8], mut options: OptionReader<'a>, schema: &'a Schema) -> CommandResult<Self> {
        let mut settings = Settings::default();
        let mut given = Vec::new();
        let mut cursor = None;
        let mut loads_all = false;
        let mut has_scores = false;
        while let Some(word) = options.next_word() {
            match (&word.to_ascii_uppercase()[..], &mut cursor) {
                (b"LOAD", _) if options.takes("*") => loads_all = true,
                (b"LOAD", _) => given.push(Given::Load(options.list("LOAD")?)),
                (b"ADDSCORES", _) => has_scores = true,
                (b"APPLY", _) => {
                    let expression = options.value_of("APPLY")?;
                    given.push(Given::Apply(expression, options.alias()?.map_or(expression, str::as_bytes)));
                }
                (b"FILTER", _) => given.push(Given::Filter(options.value_of("FILTER")?)),
                (b"GROUPBY", _) => {
                    let fields = options.list("GROUPBY")?;
                    let mut reducers = Vec::new();
                    while options.takes("REDUCE") {
                        reducers.push((
                            options.value_of("REDUCE")?,
                            options.list("REDUCE")?,
                            options.alias()?,
                        ));
                    }
                    given.push(Given::Group(fields, reducers));
                }
                (b"SORTBY", _) => {
                    let fields = options.list("SORTBY")?;
                    given.push(Given::Sort(
                        fields,
                        options.takes("MAX").then(|| options.count("MAX")).transpose()?,
                    ));
                }
                (b"LIMIT", _) => given.push(Given::Limit(options.count("LIMIT")?, options.count("LIMIT")?)),
                (b"WITHCOUNT" | b"WITHOUTCOUNT", _) => {}
                (b"WITHCURSOR", _) => cursor = Some(WithCursor { count: 1000, idle_ms: IDLE_MS_MAX }),
                (b"COUNT", Some(WithCursor { count, .. })) => *count = options.count("COUNT")?.max(1),
                (b"MAXIDLE", Some(WithCursor { idle_ms, .. })) => {
                    *idle_ms = options.count("MAXIDLE")?.clamp(1, IDLE_MS_MAX)
                }
                _ => settings.read(word, &mut options, "FT.AGGREGATE")?,
            }
        }
        if given.len() > STEPS_MAX {
            return Err(CommandError::err(format_args!("an aggregation may have at most {STEPS_MAX} steps")));
        }
        let query = settings.parse(text, schema)?;
        let (loads, steps, columns) = Default::default();
        let mut plan =
            Self { schema, query, loads, loads_all, steps, columns, width: 0, is_grouped: false, cursor };
        if has_scores {
            settings.check_scorer()?;
            plan.load(b"__score", Property::Score)?;
        }
        for (name, probe) in plan.query.distances.clone() {
            plan.load(&name, Property::Distance(probe))?;
        }
        if loads_all && schema.is_of_json {
            plan.load(b"$", Property::Whole)?;
        }
        merge_sorts_and_limits(&mut given);
        let last_limit = given.iter().rposition(|step| matches!(step, Given::Limit(..)));
        for (number, step) in given.into_iter().enumerate() {
            let is_limited = plan.cursor.is_some() || last_limit > Some(number);
            plan.add(step, &settings, is_limited)?;
        }
        Ok(plan)
    }

    /// The number of the column with this name, which is added if it is new.
    fn column(&mut self, name: &[u8]) -> CommandResult<usize> {
        let known = self.columns.iter().position(|own| own == name);
        known.map_or_else(|| self.new_column(name), Ok)
    }

    fn new_column(&mut self, name: &[u8]) -> CommandResult<usize> {
        if self.columns.iter().any(|own| own == name) {
            return Err(twice(name));
        }
        self.columns.push(name.to_vec());
        self.width = self.width.max(self.columns.len());
        if self.width > PROPERTIES_MAX {
            Err(CommandError::err(format_args!("a row may have at most {PROPERTIES_MAX} fields")))
        } else {
            Ok(self.columns.len() - 1)
        }
    }

    fn load(&mut self, name: &[u8], property: Property) -> CommandResult<usize> {
        let column = self.column(name)?;
        self.loads.retain(|(own, _)| *own != column);
        self.loads.push((column, property));
        Ok(column)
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
        let is_loadable = self.loads_all || name == b"__key" || self.schema.field(name).is_some();
        match self.columns.iter().position(|own| own == name) {
            Some(column) => Ok(column),
            None if is_loadable && !self.is_grouped => self.load(name, self.property(name, self.loads_all)?),
            None => {
                Err(CommandError::err(format_args!("Property `{}` not loaded nor in pipeline", shown(name))))
            }
        }
    }

    /// Adds a step to the plan. `is_limited` says that a LIMIT follows, or that the client asked for a
    /// cursor.
    fn add(&mut self, given: Given<'_>, settings: &Settings<'_>, is_limited: bool) -> CommandResult {
        let step = match given {
            Given::Load(_) if self.is_grouped => {
                return Err(CommandError::err("LOAD must come before GROUPBY"));
            }
            Given::Load(mut list) => {
                while let Some(name) = list.next_word().map(without_at) {
                    let shown = list.alias()?.map_or(name, str::as_bytes);
                    match self.columns.iter().position(|own| own == shown) {
                        None => _ = self.load(shown, self.property(name, true)?)?,
                        Some(column) if shown == name && self.loads.iter().any(|(own, _)| *own == column) => {
                        }
                        Some(_) => return Err(twice(shown)),
                    }
                }
                return Ok(());
            }
            Given::Apply(text, name) => Step::Apply(
                Expression::parse(text, settings, &mut |field| self.input(field))?,
                self.column(name)?,
            ),
            Given::Filter(text) => {
                Step::Filter(Expression::parse(text, settings, &mut |field| self.input(field))?)
            }
            Given::Limit(skipped, kept) => Step::Limit(skipped, kept),
            Given::Sort(mut list, most) => {
                let mut columns = Vec::new();
                while let Some(name) = list.next_word() {
                    let column = self.input(without_at(name))?;
                    let is_descending = !list.takes("ASC") && list.takes("DESC");
                    if columns.iter().all(|(earlier, _)| *earlier != column) {
                        columns.push((column, is_descending));
                    }
                }
                self.steps.push(Step::Sort(columns));
                let Some(most) = most.filter(|most| *most > 0).or((!is_limited).then_some(SORTED_ROWS))
                else {
                    return Ok(());
                };
                Step::Limit(0, most)
            }
            Given::Group(fields, given) => {
                let mut names = Vec::from_iter(fields.rest().iter().map(|name| without_at(name).to_vec()));
                let columns = names.iter().map(|name| self.input(name)).collect::<Result<_, _>>()?;
                let mut reducers = Vec::new();
                for (function, arguments, name) in given {
                    let arguments = arguments.rest();
                    let field = arguments.first().map(|name| without_at(name));
                    let mut column = || self.input(field.unwrap_or_default());
                    reducers.push(match (&function.to_ascii_uppercase()[..], arguments.len()) {
                        (b"COUNT", 0) => Reducer::Count,
                        (b"COUNT_DISTINCT", 1) => Reducer::Distinct(column()?),
                        (b"SUM", 1) => Reducer::Sum(column()?),
                        (b"AVG", 1) => Reducer::Average(column()?),
                        (b"MIN", 1) => Reducer::Least(column()?),
                        (b"MAX", 1) => Reducer::Greatest(column()?),
                        _ => {
                            return Err(unsupported(
                                function,
                                "as a reducer with these arguments. REDUCE supports COUNT with no argument, \
                                 and COUNT_DISTINCT, SUM, AVG, MIN and MAX with one field",
                            ));
                        }
                    });
                    let generated = || {
                        [b"__generated_alias", function, field.unwrap_or_default()]
                            .concat()
                            .to_ascii_lowercase()
                    };
                    names.push(name.map_or_else(generated, Vec::from));
                }
                self.columns = Vec::new();
                self.is_grouped = true;
                names.iter().try_for_each(|name| self.new_column(name).map(drop))?;
                Step::Group(columns, reducers)
            }
        };
        self.steps.push(step);
        Ok(())
    }
}
