//! Reduces a history that no order of its operations can explain to the operations that contradict each
//! other, and draws them.

use std::collections::BTreeSet;
use std::fmt;

use super::linearizability::{Unexplained, explain};
use super::operation::{Answer, Call, Operation, Outcome, Shown, Tick};
use super::register::State;

/// Width of the drawing in columns.
const WIDTH: u64 = 48;
/// Search steps for each attempt to leave an operation out.
const WORK_PER_ATTEMPT: u64 = 20_000;
/// Search steps for all these attempts together.
const WORK_OF_ATTEMPTS: u64 = 500_000;

/// What is wrong with the operation that fits into no order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ConflictKind {
    /// A read of a value that no client wrote.
    NeverWritten,
    /// A read of a value that can only come from a write known to have failed.
    FailedWriteSeen,
    /// A read of a value that was written, but was not there at the time of the read. The read is stale, or a
    /// later write was lost.
    OldValue,
    /// A write whose answer or condition does not fit: an update was lost.
    LostUpdate,
}

/// Operations of one key that contradict each other.
#[derive(Clone, Debug)]
pub struct Conflict {
    /// What is wrong, as far as one operation shows it.
    pub kind: ConflictKind,
    /// The operation that fits into no order.
    pub operation: Operation,
    /// What the register may have held when the operation ended.
    pub states: Vec<State>,
    /// The smallest set of contradicting operations that was found, sorted by invocation time. `operation` is
    /// one of them.
    pub part: Vec<Operation>,
    /// Number of all operations on the key.
    pub of: usize,
}

impl Conflict {
    /// Reduces a history that has become contradictory at the end of `operations[at]`. `seen` are the states
    /// that any order leads to.
    pub(super) fn of(operations: &[Operation], at: usize, states: Vec<State>, seen: BTreeSet<State>) -> Self {
        let operation = operations[at].clone();
        let mut seen: Vec<State> = seen.into_iter().collect();
        seen.extend(operations.iter().filter_map(mentioned).map(Some));
        seen.push(None);
        let part = shortest_part(operations, &operation, &seen);
        Self { kind: kind_of(operations, &operation), operation, states, part, of: operations.len() }
    }
}

/// A value that the operation writes or sees.
fn mentioned(operation: &Operation) -> Option<super::Value> {
    match (&operation.call, operation.answer()) {
        (Call::Set(new) | Call::CompareAndSet { new, .. }, _) => Some(new.clone()),
        (Call::Get, Some(Answer::Value(seen))) => seen.clone(),
        (Call::Incr(_), Some(Answer::Integer(number))) => Some(number.to_string().into()),
        _ => None,
    }
}

fn kind_of(operations: &[Operation], wrong: &Operation) -> ConflictKind {
    let Some(Answer::Value(seen)) = wrong.answer() else { return ConflictKind::LostUpdate };
    let writes = |operation: &&Operation| match (&operation.call, seen) {
        (Call::Get, _) => false,
        (Call::Set(new) | Call::CompareAndSet { new, .. }, Some(seen)) => new == seen,
        (Call::Incr(_), Some(seen)) => seen.parse::<i64>().is_ok(),
        (Call::Append(tail), Some(seen)) => seen.ends_with(&**tail),
        (Call::Del, None) => true,
        (_, None) | (Call::Del, Some(_)) => false,
    };
    let mut writers = operations.iter().filter(writes).peekable();
    match (seen, writers.peek().is_some()) {
        (Some(_), false) => ConflictKind::NeverWritten,
        (Some(_), true) if writers.all(|writer| writer.outcome == Outcome::Failed) => {
            ConflictKind::FailedWriteSeen
        }
        _ => ConflictKind::OldValue,
    }
}

/// Tries to leave operations out of a contradiction, within a limit of search steps.
struct Reducer {
    work: u64,
}

impl Reducer {
    /// Whether the search finds `operations` contradictory for every starting state in `initial`.
    fn contradict(&mut self, operations: &[Operation], initial: &[State]) -> bool {
        let allowed = self.work.min(WORK_PER_ATTEMPT);
        let mut left = allowed;
        let result = explain(operations, initial, &mut left, &mut BTreeSet::new());
        self.work -= allowed - left;
        matches!(result, Err(Unexplained::Contradiction { .. }))
    }
}

/// The shortest suffix of the history up to `wrong` that is contradictory for every starting state.
/// Operations that the contradiction does not need are left out.
fn shortest_part(operations: &[Operation], wrong: &Operation, initial: &[State]) -> Vec<Operation> {
    let end = wrong.returned;
    let mut reducer = Reducer { work: WORK_OF_ATTEMPTS };
    let until: Vec<Operation> = operations
        .iter()
        .filter(|operation| operation.invoked <= end)
        .map(|one| ended_by(one, end))
        .collect();
    let since = |start: Tick| -> Vec<Operation> {
        let is_in = |one: &&Operation| one.outcome == Outcome::Unknown || one.returned >= start;
        until.iter().filter(is_in).cloned().collect()
    };
    // The later a part begins, the more orders explain it. So a binary search finds the latest beginning that
    // is still contradictory.
    let mut starts: Vec<Tick> =
        until.iter().map(|operation| operation.returned).filter(|&at| at <= end).collect();
    starts.sort_unstable();
    let contradicts_since = |start: &Tick| reducer.contradict(&since(*start), initial);
    let count = starts.partition_point(contradicts_since);
    let (mut part, initial) = match count.checked_sub(1) {
        Some(last) => (since(starts[last]), initial),
        // The history is contradictory only because the register was empty at first.
        None if reducer.contradict(&until, &[None]) => (until, &[None][..]),
        // The history is contradictory only because of what was seen later.
        None => (operations.to_vec(), &[None][..]),
    };
    remove_unneeded(&mut part, wrong, initial, &mut reducer);
    part.sort_by_key(|operation| (operation.invoked, operation.returned));
    part
}

/// The operation as it was known at `end`: without an answer if it ended later.
fn ended_by(operation: &Operation, end: Tick) -> Operation {
    let mut operation = operation.clone();
    if operation.returned > end && operation.answer().is_some() {
        (operation.outcome, operation.returned) = (Outcome::Unknown, Tick::MAX);
    }
    operation
}

/// Removes operations that the contradiction does not need: a read, if the rest is contradictory without it;
/// a write, if the rest is contradictory even when that write may have happened at any later time or never.
fn remove_unneeded(part: &mut Vec<Operation>, wrong: &Operation, initial: &[State], reducer: &mut Reducer) {
    part.retain(|operation| operation.outcome != Outcome::Failed);
    let mut relaxed: Vec<Operation> = Vec::new();
    let mut index = 0;
    while let Some(candidate) = part.get(index)
        && reducer.work > 0
    {
        if candidate == wrong {
            index += 1;
            continue;
        }
        let removed = part.remove(index);
        let is_read = removed.call.is_read();
        if !is_read {
            relaxed.push(Operation { outcome: Outcome::Unknown, returned: Tick::MAX, ..removed.clone() });
        }
        let rest: Vec<Operation> = part.iter().chain(&relaxed).cloned().collect();
        if !reducer.contradict(&rest, initial) {
            if !is_read {
                relaxed.pop();
            }
            part.insert(index, removed);
            index += 1;
        }
    }
}

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (operation, kind) = (&self.operation, self.kind);
        let what = match kind {
            ConflictKind::NeverWritten => "reads a value that no client wrote",
            ConflictKind::FailedWriteSeen => "reads a value that only a failed write can have written",
            ConflictKind::OldValue => "reads an old value: the read is stale, or a later write was lost",
            ConflictKind::LostUpdate => "has an answer that does not fit: an update was lost",
        };
        writeln!(
            f,
            "key {:?}, client {}: {} -> {}",
            operation.key, operation.client, operation.call, operation.outcome
        )?;
        writeln!(f, "  {what}")?;
        let states: Vec<String> =
            self.states.iter().take(6).map(|state| Shown(state.as_ref()).to_string()).collect();
        let more = if self.states.len() > 6 { ", …" } else { "" };
        writeln!(f, "  before it the register can have held: {}{more}", states.join(", "))?;
        let (first, last) = self.span();
        writeln!(
            f,
            "  {} of the key's {} operations contradict each other, ticks {first} to {last}:",
            self.part.len(),
            self.of
        )?;
        for one in &self.part {
            let mark = if *one == self.operation { '>' } else { ' ' };
            let ends = if one.returned == Tick::MAX || one.outcome == Outcome::Unknown {
                "?".to_owned()
            } else {
                one.returned.to_string()
            };
            let bar = self.bar(one, first, last);
            writeln!(
                f,
                "{mark} |{bar}| {:>4} {:>10}..{ends:<10} {} -> {}",
                format!("c{}", one.client),
                one.invoked,
                one.call,
                one.outcome
            )?;
        }
        Ok(())
    }
}

impl Conflict {
    fn span(&self) -> (Tick, Tick) {
        let first = self.part.iter().map(|one| one.invoked).min().unwrap_or_default();
        (first, self.operation.returned.max(first))
    }

    fn bar(&self, one: &Operation, first: Tick, last: Tick) -> String {
        let length = (last - first).max(1);
        let column =
            |at: Tick| (at.clamp(first, last) - first) as u128 * u128::from(WIDTH - 1) / u128::from(length);
        let is_open = one.outcome == Outcome::Unknown;
        let (from, to) =
            (column(one.invoked), if is_open { u128::from(WIDTH) } else { column(one.returned) });
        (0..u128::from(WIDTH))
            .map(|at| match at {
                _ if at < from || at > to => ' ',
                _ if at == from => '[',
                _ if at == to => ']',
                _ if is_open => '.',
                _ => '-',
            })
            .collect()
    }
}
