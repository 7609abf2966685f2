//! Records operations while they happen.

use std::sync::{Arc, Mutex, MutexGuard};

use super::operation::{Answer, Call, History, Operation, Outcome, Tick};

/// A history that is still being recorded, shared by all clients.
#[derive(Default)]
pub struct Recorder {
    operations: Mutex<Vec<Operation>>,
}

/// An operation that has begun. Its outcome stays unknown if it is never ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OpenOperation(usize);

impl Recorder {
    /// An empty recorder.
    pub fn new() -> Self {
        Self::default()
    }

    /// Records the start of an operation. Call this before its first byte is sent.
    pub fn begin(&self, client: u32, key: &Arc<str>, call: Call, now: Tick) -> OpenOperation {
        let mut operations = self.lock();
        let outcome = Outcome::Unknown;
        operations.push(Operation {
            client,
            key: key.clone(),
            call,
            invoked: now,
            returned: Tick::MAX,
            outcome,
        });
        OpenOperation(operations.len() - 1)
    }

    /// Records the end of an operation. Call this after the last byte of its answer has arrived.
    ///
    /// # Panics
    /// When it ends before it began.
    pub fn end(&self, token: OpenOperation, outcome: Outcome, now: Tick) {
        let mut operations = self.lock();
        let operation = &mut operations[token.0];
        assert!(operation.invoked <= now, "an operation of tick {} ends at {now}", operation.invoked);
        (operation.returned, operation.outcome) = (now, outcome);
    }

    /// Records that the operation was answered.
    pub fn answered(&self, token: OpenOperation, answer: Answer, now: Tick) {
        self.end(token, Outcome::Answered(answer), now);
    }

    /// Number of operations begun.
    pub fn len(&self) -> usize {
        self.lock().len()
    }

    /// Whether no operation has begun.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// A copy of the history so far.
    pub fn history(&self) -> History {
        History { operations: self.lock().clone() }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Operation>> {
        self.operations.lock().expect("no thread panics while recording")
    }
}
