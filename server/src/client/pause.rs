//! Delays commands during CLIENT PAUSE, and for the short duration of a handover (a planned change of
//! master).

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use holdfast_storage::platform::locks::Mutex;
use tokio::sync::Notify;

use crate::platform;

/// Which commands are held back.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum PauseMode {
    /// Commands that write.
    Writes,
    /// Every command.
    All,
}

/// What CLIENT PAUSE has asked for.
#[derive(Clone, Copy, Debug)]
pub struct ClientPause {
    /// Which commands are held back.
    pub mode: PauseMode,
    /// When the pause ends (wall clock).
    pub until_ms: u64,
}

#[derive(Default)]
struct Active {
    /// The pause that CLIENT PAUSE has begun.
    client: Option<ClientPause>,
    /// A handover holds writes until this time (wall clock, ms).
    handover: Option<u64>,
}

/// The node's pauses.
#[derive(Default)]
pub struct Pause {
    active: Mutex<Active>,
    any: std::sync::atomic::AtomicBool,
    released: Arc<Notify>,
}

impl Pause {
    /// CLIENT PAUSE. A pause that is already on can only become longer or stronger until CLIENT UNPAUSE, as
    /// in Redis.
    pub fn pause_clients(&self, mode: PauseMode, until_ms: u64) {
        let mut active = self.active.lock();
        active.client = Some(match active.client {
            Some(known) => ClientPause { mode: known.mode.max(mode), until_ms: known.until_ms.max(until_ms) },
            None => ClientPause { mode, until_ms },
        });
        self.any.store(true, std::sync::atomic::Ordering::Release);
    }

    /// CLIENT UNPAUSE. A pause for a handover stays on.
    pub fn unpause_clients(&self) {
        self.active.lock().client = None;
        self.update();
    }

    /// Begins the pause of writes for a handover (`Some(until_ms)`), or ends it.
    pub fn hold_writes(&self, until_ms: Option<u64>) {
        self.active.lock().handover = until_ms;
        if until_ms.is_some() {
            self.any.store(true, std::sync::atomic::Ordering::Release);
        } else {
            self.update();
        }
    }

    fn update(&self) {
        let active = self.active.lock();
        let any = active.client.is_some() || active.handover.is_some();
        self.any.store(any, std::sync::atomic::Ordering::Release);
        drop(active);
        self.released.notify_waiters();
    }

    /// The pause of CLIENT PAUSE that is on at this time (wall clock, ms).
    pub fn of_clients(&self, now_ms: u64) -> Option<ClientPause> {
        self.active.lock().client.filter(|pause| pause.until_ms > now_ms)
    }

    /// Whether a command may have to wait.
    pub fn is_on(&self) -> bool {
        self.any.load(std::sync::atomic::Ordering::Acquire)
    }

    /// If a command must wait, returns a future that completes when the command may be retried, at the latest
    /// when the pause is over.
    pub fn wait_if_held(&self, writes: bool, now_ms: u64) -> Option<Pin<Box<dyn Future<Output = ()>>>> {
        if !self.is_on() {
            return None;
        }
        let mut active = self.active.lock();
        active.client = active.client.filter(|pause| pause.until_ms > now_ms);
        active.handover = active.handover.filter(|&until| until > now_ms);
        let client =
            active.client.filter(|pause| pause.mode == PauseMode::All || writes).map(|pause| pause.until_ms);
        let handover = active.handover.filter(|_| writes);
        let any = active.client.is_some() || active.handover.is_some();
        self.any.store(any, std::sync::atomic::Ordering::Release);
        let until = client.into_iter().chain(handover).min()?;
        let notified = self.released.clone().notified_owned();
        Some(Box::pin(async move {
            let wait = platform::sleep_ms(until.saturating_sub(now_ms));
            tokio::select! {
                () = wait => {}
                () = notified => {}
            }
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_pause_holds_writes_only_and_ends_by_itself() {
        let pause = Pause::default();
        assert!(pause.wait_if_held(true, 0).is_none());
        pause.pause_clients(PauseMode::Writes, 1000);
        assert!(pause.wait_if_held(true, 10).is_some());
        assert!(pause.wait_if_held(false, 10).is_none());
        assert!(pause.wait_if_held(true, 1000).is_none());
    }

    #[test]
    fn unpause_leaves_a_handover_alone() {
        let pause = Pause::default();
        pause.hold_writes(Some(500));
        pause.pause_clients(PauseMode::All, 900);
        pause.unpause_clients();
        assert!(pause.wait_if_held(true, 10).is_some());
        assert!(pause.wait_if_held(false, 10).is_none());
        pause.hold_writes(None);
        assert!(pause.wait_if_held(true, 10).is_none());
    }
}
