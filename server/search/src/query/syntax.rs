//! The parts of a query. Fields are given by their numbers in the schema.

use std::cell::Cell;
use std::ops::Bound;
use std::rc::Rc;

use holdfast_commands::geo::GeoPosition;
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};

use crate::vector::Vector;

/// The maximum number of words, tags and operators in a query. A limit on the size of the query is not
/// enough, because a parsed word of one letter takes about 100 bytes.
const PARTS_MAX: usize = 200_000;

/// Counts the parts of a query while it is parsed.
#[derive(Default)]
pub(super) struct PartCount(usize);

impl PartCount {
    /// Counts `parts` more parts. Fails if the query then has too many.
    pub fn add(&mut self, parts: usize) -> CommandResult {
        self.0 += parts;
        if self.0 > PARTS_MAX {
            return Err(CommandError::err(format_args!(
                "a query may have at most {PARTS_MAX} words, tags and operators"
            )));
        }
        Ok(())
    }
}

pub(crate) struct Query {
    pub condition: Condition,
    /// For a KNN query: of the documents that meet the condition, only this many match, namely those nearest
    /// to the probe.
    pub nearest: Option<(usize, Rc<Probe>)>,
    /// The distances that a command can return, by name.
    pub distances: Vec<(Vec<u8>, Rc<Probe>)>,
    pub scorer: Scorer,
    /// The result of [`Condition::is_scored`], which is needed for each document.
    pub is_scored: bool,
}

/// The formula for scores that the option SCORER chooses.
#[derive(Clone, Copy, Default, PartialEq)]
pub(crate) enum Scorer {
    #[default]
    Bm25Std,
    /// BM25STD, mapped to the range from 0 to 1 by `tanh(score / factor)`.
    Bm25StdTanh { factor: f64 },
    /// BM25STD, divided by the highest score of any match.
    Bm25StdNorm,
    /// The search module's older variant of BM25.
    Bm25,
    /// TF-IDF, relative to the document's most frequent word.
    TfIdf,
    /// TF-IDF, relative to the document's length.
    TfIdfDocNorm,
    /// The number of matching words. Of several alternatives, only the best one counts.
    DisMax,
    /// The SCORE of the index.
    DocScore,
    /// Compares payloads. No document has a payload, and the search module gives such documents the score 0.
    Hamming,
}

impl Scorer {
    /// Each scorer with its name.
    pub const ALL: [(&str, Self); 9] = [
        ("BM25STD", Self::Bm25Std),
        ("BM25STD.TANH", Self::Bm25StdTanh { factor: 4.0 }),
        ("BM25STD.NORM", Self::Bm25StdNorm),
        ("BM25", Self::Bm25),
        ("TFIDF", Self::TfIdf),
        ("TFIDF.DOCNORM", Self::TfIdfDocNorm),
        ("DISMAX", Self::DisMax),
        ("DOCSCORE", Self::DocScore),
        ("HAMMING", Self::Hamming),
    ];
}

impl Query {
    /// The query that matches every document.
    pub fn everything() -> Self {
        let (nearest, distances, scorer, is_scored) = Default::default();
        Self { condition: Condition::EVERYTHING, nearest, distances, scorer, is_scored }
    }

    /// Whether the matching documents can get different scores.
    pub fn has_different_scores(&self) -> bool {
        match self.scorer {
            Scorer::TfIdf | Scorer::TfIdfDocNorm => true,
            Scorer::DocScore | Scorer::Hamming => false,
            Scorer::Bm25Std
            | Scorer::Bm25StdNorm
            | Scorer::Bm25StdTanh { .. }
            | Scorer::Bm25
            | Scorer::DisMax => self.is_scored,
        }
    }
}

/// The vector from which distances are measured.
pub(crate) struct Probe {
    pub field: usize,
    pub vector: Vector,
}

pub(crate) enum Condition {
    /// All of these conditions must hold. If the list is empty, every document matches.
    All(Vec<Condition>),
    /// At least one of these conditions must hold. If the list is empty, no document matches.
    Any(Vec<Condition>),
    Not(Box<Condition>),
    /// Every document matches, but only documents that meet the inner condition get that condition's score.
    Optional(Box<Condition>),
    Weighted(f64, Box<Condition>),
    Text {
        fields: Rc<[usize]>,
        words: Words,
        /// The approximate number of documents that meet this condition. The index fills in this number.
        frequency: Cell<u64>,
    },
    Tag(usize, Pattern),
    Range(usize, (Bound<f64>, Bound<f64>)),
    /// A circle around a position. The radius is in metres.
    Circle(usize, GeoPosition, f64),
    /// VECTOR_RANGE: the document's vector is at most this far from the query's vector.
    Near(Rc<Probe>, f64),
    Missing(usize),
}

pub(crate) enum Words {
    One(Pattern),
    /// Matches this word, and any other word with the same stem.
    Stemmed {
        word: String,
        stem: String,
    },
    /// Matches these words if they directly follow each other.
    Phrase(Vec<String>),
}

/// Which words or tags match.
pub(crate) enum Pattern {
    Exact(Box<[u8]>),
    Prefix(Box<[u8]>),
    Suffix(Box<[u8]>),
    Infix(Box<[u8]>),
    /// Matches the terms within this Levenshtein distance of the string.
    Fuzzy(String, usize),
}

impl Condition {
    pub const EVERYTHING: Self = Self::All(Vec::new());
    pub const NOTHING: Self = Self::Any(Vec::new());

    /// Whether some part of the condition contributes to the score.
    pub fn is_scored(&self) -> bool {
        match self {
            Self::All(parts) | Self::Any(parts) => parts.iter().any(Self::is_scored),
            _ => matches!(self, Self::Text { .. } | Self::Optional(_) | Self::Weighted(..)),
        }
    }

    /// Whether the condition searches text.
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
