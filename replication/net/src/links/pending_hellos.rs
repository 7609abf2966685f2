//! Limits the number of connections that have not yet proved that they know the secret. At the limit, a new
//! connection does not wait. Instead, another connection that is still in its hello handshake is closed. So
//! an attacker cannot lock a node out by connecting and staying silent.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use holdfast_storage::platform::locks::Mutex;
use tokio::sync::oneshot;

use super::address_book::AddressBook;

/// At most this many connections may be in their handshake (hello) at once.
const HELLOS_MAX: usize = 256;

/// A connection whose handshake (hello) is in progress.
struct PendingHello {
    from: IpAddr,
    /// Dropping this tells the connection that it was evicted.
    _keeps: oneshot::Sender<()>,
}

#[derive(Default)]
struct Inner {
    /// By order of arrival.
    pending_hellos: BTreeMap<u64, PendingHello>,
    next: u64,
    /// Addresses from which a node has proved that it knows the secret. With NAT they differ from the
    /// announced addresses.
    proved: BTreeSet<IpAddr>,
}

/// The connections whose handshake (hello) is in progress, shared by all listeners of a node.
#[derive(Clone)]
pub struct PendingHellos {
    inner: Arc<Mutex<Inner>>,
    members: AddressBook,
}

/// One connection's entry in `PendingHellos`. Dropping it removes the entry.
pub struct HelloPlace {
    pending_hellos: PendingHellos,
    number: u64,
    lost: oneshot::Receiver<()>,
}

impl PendingHellos {
    /// Creates an empty set. Connections from addresses of `members` are closed last.
    pub fn new(members: AddressBook) -> Self {
        Self { inner: Arc::default(), members }
    }

    /// Registers a new connection from the address `from`, and evicts a connection if there are more than
    /// `HELLOS_MAX`.
    pub fn enter(&self, from: IpAddr) -> HelloPlace {
        let (keeps, lost) = oneshot::channel();
        let mut inner = self.inner.lock();
        let number = inner.next;
        inner.next += 1;
        inner.pending_hellos.insert(number, PendingHello { from, _keeps: keeps });
        if inner.pending_hellos.len() > HELLOS_MAX
            && let Some(closed) = self.connection_to_close(&inner)
        {
            inner.pending_hellos.remove(&closed);
        }
        drop(inner);
        HelloPlace { pending_hellos: self.clone(), number, lost }
    }

    /// Chooses the connection to close. Connections from unknown addresses are closed before those from known
    /// nodes. Among these, the choice is the oldest connection of the address that has the most connections.
    fn connection_to_close(&self, inner: &Inner) -> Option<u64> {
        let mut by_address: BTreeMap<IpAddr, (usize, u64)> = BTreeMap::new();
        for (number, hello) in &inner.pending_hellos {
            by_address.entry(hello.from).or_insert((0, *number)).0 += 1;
        }
        let is_stranger = |from: &IpAddr| !inner.proved.contains(from) && !self.members.has_ip(*from);
        let rank = |(from, (count, oldest)): &(IpAddr, (usize, u64))| {
            (is_stranger(from), *count, std::cmp::Reverse(*oldest))
        };
        by_address.into_iter().max_by_key(rank).map(|(_, (_, oldest))| oldest)
    }
}

impl HelloPlace {
    /// Returns when this connection has been evicted to make room for another.
    pub async fn lost(&mut self) {
        // The sender never sends: the channel ends when it is dropped.
        (&mut self.lost).await.ok();
    }

    /// Notes that a node at this address has proved the secret, and removes the entry.
    pub fn proved(self, from: IpAddr) {
        self.pending_hellos.inner.lock().proved.insert(from);
    }
}

impl Drop for HelloPlace {
    fn drop(&mut self) {
        self.pending_hellos.inner.lock().pending_hellos.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use holdfast_ids::NodeId;

    use super::super::address_book::NodeAddresses;
    use super::*;

    fn address(number: u32) -> IpAddr {
        IpAddr::from(number.to_be_bytes())
    }

    fn has_place(place: &mut HelloPlace) -> bool {
        matches!(place.lost.try_recv(), Err(oneshot::error::TryRecvError::Empty))
    }

    fn with_member(ip: IpAddr) -> PendingHellos {
        let book = AddressBook::default();
        book.learn_at(NodeId([1; 20]), NodeAddresses { bus: (ip, 17000).into(), data: (ip, 7000).into() });
        PendingHellos::new(book)
    }

    #[test]
    fn a_new_connection_takes_the_place_of_the_oldest_silent_one() {
        let pending_hellos = with_member(address(1));
        let mut silent: Vec<HelloPlace> = (0..HELLOS_MAX).map(|_| pending_hellos.enter(address(7))).collect();
        assert!(silent.iter_mut().all(has_place));
        let mut newcomer = pending_hellos.enter(address(7));
        assert!(has_place(&mut newcomer) && !has_place(&mut silent[0]));
        assert!(silent[1..].iter_mut().all(has_place));
        drop(silent.split_off(1));
        let mut more: Vec<HelloPlace> = (1..HELLOS_MAX).map(|_| pending_hellos.enter(address(7))).collect();
        assert!(has_place(&mut newcomer) && more.iter_mut().all(has_place), "what ended has left its place");
    }

    #[test]
    fn an_address_with_many_connections_loses_its_own_not_those_of_others() {
        let pending_hellos = with_member(address(1));
        let mut joining = pending_hellos.enter(address(8));
        let _flood: Vec<HelloPlace> =
            (0..20 * HELLOS_MAX).map(|_| pending_hellos.enter(address(7))).collect();
        assert!(has_place(&mut joining));
    }

    #[test]
    fn unknown_addresses_never_take_the_places_of_known_nodes() {
        let pending_hellos = with_member(address(1));
        pending_hellos.enter(address(2)).proved(address(2));
        let mut known: Vec<HelloPlace> =
            [1, 1, 1, 2, 2].map(|from| pending_hellos.enter(address(from))).into();
        let _flood: Vec<HelloPlace> =
            (100..100 + 4 * HELLOS_MAX as u32).map(|from| pending_hellos.enter(address(from))).collect();
        assert!(known.iter_mut().all(has_place));
        known.extend((0..2 * HELLOS_MAX).map(|_| pending_hellos.enter(address(1))));
        assert!(
            !has_place(&mut pending_hellos.enter(address(9))),
            "a stranger when all places are known nodes'"
        );
        assert!(has_place(&mut pending_hellos.enter(address(2))));
    }
}
