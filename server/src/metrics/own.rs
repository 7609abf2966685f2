//! Reads this node's stats. Nothing here locks a slot, so it neither delays commands nor waits for them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Mutex;

use crate::admin::cluster::show;
use crate::admin::info;
use crate::health::report::HANGS_FIELD;
use crate::node::Node;
use crate::node::service_state::WorkerBeats;
use crate::platform;

/// INFO counts as hanging after this time. That is below the 5 s scrape timeout of the shipped Prometheus
/// configuration.
const HANG_MS: u64 = 3000;

/// Reads a node's stats. Some stats need the log's lock, and a write holds that lock while the disk hangs. So
/// only one read of the stats runs at a time, on a thread of its own. Callers wait at most [`HANG_MS`].
#[derive(Default)]
pub struct Own {
    turn: Arc<Mutex<()>>,
    /// The time from which the running read of the stats counts as hanging (monotonic, ms). 0 while no read
    /// is running.
    hangs_at_ms: Arc<AtomicU64>,
}

impl Own {
    /// Whether a read of the stats is hanging now.
    pub fn hangs(&self) -> bool {
        (1..platform::monotonic_ms()).contains(&self.hangs_at_ms.load(Ordering::Relaxed))
    }

    /// The result of `read`, or `None` when this read or an earlier one hangs.
    pub async fn read<T: Send + 'static>(&self, read: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        let left_ms = match self.hangs_at_ms.load(Ordering::Relaxed) {
            0 => HANG_MS,
            at_ms => at_ms.checked_sub(platform::monotonic_ms())?,
        };
        let reading = async {
            let turn = self.turn.clone().lock_owned().await;
            let hangs_at_ms = self.hangs_at_ms.clone();
            hangs_at_ms.store(platform::monotonic_ms() + HANG_MS, Ordering::Relaxed);
            let work = move || {
                let _turn = turn;
                let result = read();
                hangs_at_ms.store(0, Ordering::Relaxed);
                result
            };
            platform::spawn_blocking(work).await.ok()
        };
        platform::within_ms(left_ms, reading).await.flatten()
    }

    /// The text of INFO and CLUSTER INFO. While INFO hangs, it is replaced by one field that reports the
    /// hang. Another field says when a worker is busy.
    pub async fn text(&self, node: &Arc<Node>) -> String {
        let asked = node.clone();
        let info = self.read(move || info::without_locks(&asked)).await;
        let of_cluster = node.cluster.as_ref().map(|cluster| show::info(&cluster.view(), cluster));
        let mut text = info.unwrap_or_else(|| format!("{HANGS_FIELD}:1\r\n"));
        if node.service.worker_beats.is_any_busy(platform::monotonic_ms()) {
            text += &format!("{}:1\r\n", WorkerBeats::BUSY_FIELD);
        }
        text + &of_cluster.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_reading_that_hangs_is_given_up_and_no_other_begins_behind_it() {
        let (own, (release, released)) = (Own::default(), std::sync::mpsc::channel::<()>());
        assert_eq!(own.read(move || released.recv()).await, None);
        assert_eq!(own.read(|| 1).await, None);
        platform::sleep_ms(5).await;
        assert!(own.hangs());
        drop(release);
        while own.read(|| 2).await != Some(2) {
            platform::sleep_ms(1).await;
        }
    }
}
