//! Records what clients did and saw, and checks the resulting history. This module uses no sockets and no
//! clock. Times are ticks that the caller counts, real or virtual, so that the simulation and the tests with
//! real processes use the same checkers.
//!
//! A client that reads and writes registers (GET, SET, INCR, APPEND, DEL, compare-and-set) records each
//! operation with [`Recorder`]. [`check`] then looks, key by key, for an order of the operations that one
//! register could have gone through. [`Ledger`] checks sets to which each writer adds elements of its own; it
//! needs no search and counts what is lost. Modules in layer order, lowest first.
//!
//! [`Recorder`]: crate::history::Recorder
//! [`check`]: crate::history::check
//! [`Ledger`]: crate::history::Ledger

/// One operation: its client, key, command, times and outcome.
mod operation;
/// The specification of a register.
mod register;
/// Records operations while they happen.
mod recorder;
/// The search for an order that explains a history.
mod linearizability;
/// A history that no order explains, reduced to the operations that contradict each other, and drawn.
mod conflict;
/// Checks every key of a history.
mod verdict;
/// Judges sets: an acknowledged element must be there at the end and in every later read.
mod ledger;
/// Judges elements that go to one of several workers.
mod deliveries;
/// Judges locks with fencing tokens.
mod fencing_tokens;
/// Checks that a shard has one master at a time.
mod one_master;
/// Checks that transactions over several lists are strictly serializable.
mod serializability;

pub use conflict::{Conflict, ConflictKind};
pub use deliveries::Deliveries;
pub use fencing_tokens::{FencedWrite, FencingTokens};
pub use ledger::{Findings, Ledger};
pub use one_master::{Period, Periods, Served};
pub use operation::{Answer, Call, History, Operation, Outcome, Tick, Value, value};
pub use recorder::{OpenOperation, Recorder};
pub use serializability::{Anomaly, Ending, Step, Transaction, check_transactions};
pub use verdict::{Failure, Verdict, WORK_MAX, check, check_within};

#[cfg(test)]
mod tests;
