//! The parts of a path.

use std::cmp::Ordering;

use crate::edit::Step;
use crate::text::Text;

/// A JSONPath, which selects any number of values in a document.
#[derive(Clone, Debug)]
pub struct Path {
    pub(super) segments: Vec<Segment>,
    /// The path does not begin with `$`. Commands then answer with one value instead of a list.
    pub is_legacy: bool,
}

/// Why a path gives no result.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PathError {
    /// The path cannot be parsed from this byte on.
    #[error("the JSON path has a syntax error at offset {0}")]
    Syntax(usize),
    /// The path contains the regular expression operator `=~`, which is not supported.
    #[error("regular expressions in JSON paths are not supported")]
    Pattern,
    /// The path has too many segments, or its filters are nested too deeply.
    #[error("the JSON path is too long, or nested too deep")]
    TooDeep,
    /// The [`Budget`](super::Budget) is used up.
    #[error("the JSON path matches too many values, or takes too long to evaluate")]
    TooCostly,
}

#[derive(Clone, Debug)]
pub(super) struct Segment {
    /// `..`: the selectors also apply to everything within the value.
    pub is_recursive: bool,
    pub selectors: Vec<Selector>,
}

#[derive(Clone, Debug)]
pub(super) enum Selector {
    Name(Text),
    /// An array index. A negative index counts from the end, as the bounds of a slice do.
    Index(i64),
    Slice {
        start: Option<i64>,
        end: Option<i64>,
        stride: usize,
    },
    All,
    Filter(Box<Filter>),
}

#[derive(Clone, Debug)]
pub(super) enum Filter {
    Any(Vec<Filter>),
    All(Vec<Filter>),
    Not(Box<Filter>),
    Exists(Operand),
    /// A comparison, which is true if the order of the operands is one of the listed ones. `None` stands for
    /// values that differ and have no order.
    Compare(Operand, &'static [Option<Ordering>], Operand),
}

#[derive(Clone, Debug)]
pub(super) enum Operand {
    Literal(Text),
    Current(Vec<Segment>),
    Root(Vec<Segment>),
}

impl Path {
    /// Whether the path selects the whole document.
    pub fn is_root(&self) -> bool {
        self.segments.is_empty()
    }

    /// Whether the path consists only of single names and indexes, and so selects at most one place.
    pub fn is_singular(&self) -> bool {
        let is_one = |it: &Segment| matches!(it.selectors[..], [Selector::Name(_) | Selector::Index(_)]);
        self.segments.iter().all(|segment| !segment.is_recursive && is_one(segment))
    }

    /// If this path ends with a single name, returns the path to the parent, and the step from the parent.
    pub fn split_last_name(&self) -> Option<(Self, Step<'_>)> {
        let (last, front) = self.segments.split_last()?;
        let [Selector::Name(name)] = &last.selectors[..] else { return None };
        Some((Self { segments: front.to_vec(), is_legacy: self.is_legacy }, Step::Name(name.as_str())))
    }
}
