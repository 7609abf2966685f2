//! The parts of a query. Fields are given by their numbers in the schema.

use std::cell::Cell;
use std::ops::Bound;
use std::rc::Rc;

use holdfast_commands::geo::GeoPosition;

use crate::vector::Vector;

pub(crate) struct Query {
    pub condition: Condition,
    /// Of the documents that meet the condition, only so many of the nearest match.
    pub nearest: Option<(usize, Rc<Probe>)>,
    /// The distances that a command can return, by name.
    pub distances: Vec<(Vec<u8>, Rc<Probe>)>,
}

/// The vector from which distances are measured.
pub(crate) struct Probe {
    pub field: usize,
    pub vector: Vector,
}

pub(crate) enum Condition {
    /// All documents meet it if it is empty.
    All(Vec<Condition>),
    /// No document meets it if it is empty.
    Any(Vec<Condition>),
    Not(Box<Condition>),
    /// All documents meet it, but those that meet the inner one get its score.
    Optional(Box<Condition>),
    Weighted(f64, Box<Condition>),
    Text {
        fields: Rc<[usize]>,
        words: Words,
        /// About how many documents meet it. The index fills that in.
        frequency: Cell<u64>,
    },
    Tag(usize, Pattern),
    Range(usize, (Bound<f64>, Bound<f64>)),
    /// With the radius in metres.
    Circle(usize, GeoPosition, f64),
    /// With the greatest distance.
    Near(Rc<Probe>, f64),
    Missing(usize),
}

pub(crate) enum Words {
    One(Pattern),
    /// This word, or another with this stem.
    Stemmed {
        word: String,
        stem: String,
    },
    /// These words directly after each other.
    Phrase(Vec<String>),
}

/// Which words or tags match.
pub(crate) enum Pattern {
    Exact(Box<[u8]>),
    Prefix(Box<[u8]>),
    Suffix(Box<[u8]>),
    Infix(Box<[u8]>),
    /// Within this Levenshtein distance.
    Fuzzy(String, usize),
}

impl Condition {
    pub const EVERYTHING: Self = Self::All(Vec::new());
    pub const NOTHING: Self = Self::Any(Vec::new());

    /// Whether documents can get different scores.
    pub fn has_text(&self) -> bool {
        match self {
            Self::All(parts) | Self::Any(parts) => parts.iter().any(Self::has_text),
            Self::Optional(inner) | Self::Weighted(_, inner) => inner.has_text(),
            Self::Text { .. } => true,
            Self::Not(_)
            | Self::Tag(..)
            | Self::Range(..)
            | Self::Circle(..)
            | Self::Near(..)
            | Self::Missing(_) => false,
        }
    }
}
