//! Distributes new connections to the workers. During a long-running script, a connection that its worker has
//! not picked up is offered to the other workers, and then to a spare worker. So a new client can always send
//! SCRIPT KILL.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use holdfast_storage::platform::locks::Mutex;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};

use super::worker::Accepted;

/// A new connection that may be offered to several workers. The first worker that takes the connection serves
/// it.
#[derive(Clone)]
pub struct Offer(Arc<Mutex<Option<Accepted>>>);

impl Offer {
    /// Takes the connection. Returns `None` if another worker has already taken it.
    pub fn take(&self) -> Option<Accepted> {
        self.0.lock().take()
    }
}

/// The queues of all workers.
pub struct Workers {
    regular: Vec<UnboundedSender<Offer>>,
    spare: UnboundedSender<Offer>,
    /// The offers that no worker may have taken yet, each with the number of times that [`Self::offer_again`]
    /// has found it untaken.
    open: Mutex<Vec<(Offer, u8)>>,
}

impl Workers {
    /// Creates the queues. Also returns the receiving ends for `count` regular workers, followed by the one
    /// for the spare worker.
    pub fn new(count: usize) -> (Arc<Self>, Vec<UnboundedReceiver<Offer>>) {
        let (mut regular, queues): (Vec<_>, _) = (0..=count).map(|_| mpsc::unbounded_channel()).unzip();
        let spare = regular.remove(count);
        (Arc::new(Self { regular, spare, open: Mutex::default() }), queues)
    }

    /// Offers a connection to the next worker, which the caller's counter `turn` selects. Returns `false` if
    /// the workers have ended.
    pub fn offer(&self, turn: &AtomicUsize, accepted: Accepted) -> bool {
        let offer = Offer(Arc::new(Mutex::new(Some(accepted))));
        let worker = &self.regular[turn.fetch_add(1, Ordering::Relaxed) % self.regular.len()];
        let is_sent = worker.send(offer.clone()).is_ok();
        // A simulated node has no spare worker, and does not call `offer_again`.
        if is_sent && !self.spare.is_closed() {
            self.open.lock().push((offer, 0));
        }
        is_sent
    }

    /// Forgets the offers that were taken. If `widens` is set, the remaining connections are offered to more
    /// workers. Call this periodically.
    pub fn offer_again(&self, widens: bool) {
        let mut open = self.open.lock();
        open.retain(|(offer, _)| offer.0.lock().is_some());
        for (offer, rounds) in open.iter_mut().filter(|_| widens) {
            let workers = match *rounds {
                0 => &self.regular[..],
                1 => std::slice::from_ref(&self.spare),
                _ => continue,
            };
            *rounds += 1;
            // Sending fails only while the node stops.
            workers.iter().for_each(|worker| drop(worker.send(offer.clone())));
        }
    }
}
