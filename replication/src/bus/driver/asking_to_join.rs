//! A node that asks another cluster to admit it gives up its own, with every key in it. So it must have none,
//! and from then on it takes no writes until the meeting has ended: they would be acknowledged and lost.

use tokio::sync::oneshot;

use super::Driver;
use crate::stream::role::Order;

impl Driver {
    /// Whether this node may ask now. If it has a key after all, the core hears of it, and asks the other
    /// node to join instead.
    pub(super) async fn may_ask_to_join(&mut self) -> bool {
        if self.asks_to_join {
            return true;
        }
        let (done, is_done) = oneshot::channel();
        if self.stream.orders.send(Order::CloseForReset { done }).is_err() || is_done.await.is_err() {
            return false;
        }
        self.asks_to_join = self.store.slots().key_count() == 0;
        if !self.asks_to_join {
            self.holds_keys = None;
            self.stream.orders.send(Order::Reopen).ok();
        }
        self.asks_to_join
    }

    /// Lets clients write again once this node asks no other one to admit it.
    pub(super) fn reopen_after_asking(&mut self) {
        if self.asks_to_join && !self.is_resetting && !self.cluster.is_asking_to_join() {
            self.asks_to_join = false;
            // If the task that carries out orders has ended, the slots stay closed.
            self.stream.orders.send(Order::Reopen).ok();
        }
    }
}
