//! Checks each key of a history separately. Registers are independent of each other, so a history is
//! linearizable if the history of each key is.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use super::conflict::Conflict;
use super::linearizability::{Unexplained, explain};
use super::operation::{History, Operation};

/// Budget of search steps for one key; some seconds of work.
pub const WORK_MAX: u64 = 2_000_000;

/// Why a key's history is not accepted.
#[derive(Clone, Debug)]
pub enum Failure {
    /// No order of the operations explains what clients saw.
    NotLinearizable(Box<Conflict>),
    /// The search was given up, so it is unknown whether the history is linearizable.
    TooMuchWork {
        /// The key.
        key: Arc<str>,
        /// Number of operations on the key.
        operations: usize,
        /// The budget of search steps that was exhausted.
        work: u64,
    },
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLinearizable(conflict) => conflict.fmt(f),
            Self::TooMuchWork { key, operations, work } => writeln!(
                f,
                "key {key:?}: {work} steps were not enough to judge {operations} operations; use more keys, fewer clients or a \
                 shorter run"
            ),
        }
    }
}

/// The result of judging a history.
#[derive(Clone, Debug)]
pub struct Verdict {
    /// Number of operations.
    pub operations: usize,
    /// Number of operations that were answered, and not refused or given up.
    pub answered: usize,
    /// Number of keys.
    pub keys: usize,
    /// One entry for each key that is not linearizable or was not judged.
    pub failures: Vec<Failure>,
}

impl Verdict {
    /// Whether all clients saw what one register per key would have shown them.
    pub fn is_linearizable(&self) -> bool {
        self.failures.is_empty()
    }

    /// The conflicts among the failures.
    pub fn conflicts(&self) -> impl Iterator<Item = &Conflict> {
        self.failures.iter().filter_map(|failure| match failure {
            Failure::NotLinearizable(conflict) => Some(&**conflict),
            Failure::TooMuchWork { .. } => None,
        })
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { operations, answered, keys, failures } = self;
        let bad = failures.len();
        writeln!(
            f,
            "{operations} operations ({answered} answered) on {keys} keys, {bad} keys not linearizable or not judged"
        )?;
        self.failures.iter().try_for_each(|failure| failure.fmt(f))
    }
}

/// Judges a history of registers that hold nothing at first.
pub fn check(history: &History) -> Verdict {
    check_within(history, WORK_MAX)
}

/// As [`check`], with this many steps per key.
pub fn check_within(history: &History, work: u64) -> Verdict {
    let mut keys: BTreeMap<&Arc<str>, Vec<Operation>> = BTreeMap::new();
    for operation in &history.operations {
        keys.entry(&operation.key).or_default().push(operation.clone());
    }
    let failures = keys.iter().filter_map(|(key, operations)| {
        let mut seen = BTreeSet::new();
        match explain(operations, &[None], &mut work.clone(), &mut seen) {
            Ok(()) => None,
            Err(Unexplained::Contradiction { operation, states }) => {
                let conflict = Conflict::of(operations, operation, states, seen);
                Some(Failure::NotLinearizable(Box::new(conflict)))
            }
            Err(Unexplained::TooMuchWork) => {
                Some(Failure::TooMuchWork { key: (*key).clone(), operations: operations.len(), work })
            }
        }
    });
    let failures = failures.collect();
    let answered = history.operations.iter().filter(|operation| operation.answer().is_some()).count();
    Verdict { operations: history.operations.len(), answered, keys: keys.len(), failures }
}
