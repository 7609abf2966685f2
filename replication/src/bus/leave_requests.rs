//! Requests that wait until this replica is out of the in-sync set.

use holdfast_cluster::change::Change;

use crate::requests::Answer;

/// A replica gives up leaving the in-sync set when its master has not dropped it within this time.
const LEAVING_MS_MAX: u64 = 1000;

/// What to do when this replica is out of the in-sync set.
pub enum AfterLeaving {
    /// Propose that it joins another shard.
    Propose(Change),
    /// Only answer: the replica is about to stop.
    Nothing,
}

/// A request that waits until this replica is out of the in-sync set.
pub struct LeaveRequest {
    /// What comes next.
    pub then: AfterLeaving,
    /// Gets the result.
    pub answer: Answer,
    /// When the request fails because the master has not dropped the replica.
    give_up_ms: u64,
}

/// All requests that wait.
#[derive(Default)]
pub struct LeaveRequests(Vec<LeaveRequest>);

impl LeaveRequests {
    /// Adds a request.
    pub fn add(&mut self, then: AfterLeaving, answer: Answer, now_ms: u64) {
        self.0.push(LeaveRequest { then, answer, give_up_ms: now_ms + LEAVING_MS_MAX });
    }

    /// Whether none waits.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Takes out the requests that need not wait any longer: all of them when the replica is out of the set,
    /// else those whose time is up.
    pub fn take_decided(&mut self, is_in_set: bool, now_ms: u64) -> Vec<LeaveRequest> {
        self.0.extract_if(.., |request| !is_in_set || now_ms >= request.give_up_ms).collect()
    }
}
