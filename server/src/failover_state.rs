//! Whether a FAILOVER is under way, and how far it is. `commands/failover.rs` does the work.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::command_table::errors::{CommandError, CommandResult};

/// How far a FAILOVER is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Stage {
    /// None is under way.
    #[default]
    None,
    /// Writes are held until a replica has the whole log.
    WaitingForSync,
    /// The replica is being asked to lead.
    InProgress,
}

impl Stage {
    /// Its name in INFO's `master_failover_state`.
    pub fn name(self) -> &'static str {
        match self {
            Self::None => "no-failover",
            Self::WaitingForSync => "waiting-for-sync",
            Self::InProgress => "failover-in-progress",
        }
    }
}

/// The node's FAILOVER.
#[derive(Default)]
pub struct FailoverState {
    /// Held while FAILOVER or REPLICAOF begins, so that only one of them changes the node's role.
    pub stage: Mutex<Stage>,
    is_aborted: AtomicBool,
}

impl FailoverState {
    /// Whether the operator has said FAILOVER ABORT since the last FAILOVER began.
    pub fn is_aborted(&self) -> bool {
        self.is_aborted.load(Ordering::Relaxed)
    }

    /// Sets that. The caller holds [`Self::stage`].
    pub fn set_aborted(&self, is_aborted: bool) {
        self.is_aborted.store(is_aborted, Ordering::Relaxed);
    }

    /// Runs `change` for REPLICAOF.
    ///
    /// # Errors
    /// When a FAILOVER is under way.
    pub fn change_role<R>(&self, change: impl FnOnce() -> R) -> CommandResult<R> {
        let stage = self.stage.lock();
        match *stage {
            Stage::None => Ok(change()),
            _ => Err(CommandError::Text("ERR REPLICAOF not allowed while failing over.".into())),
        }
    }
}
