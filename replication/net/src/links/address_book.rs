//! The addresses of members, shared by all tasks that dial. A member is identified by its id, which it proves
//! in each hello (the handshake of a connection). An address only says where the member was last found. The
//! registry holds the addresses that a majority of the voters agreed on. A member that has moved is dialed at
//! the address that it, or another member, reports.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use holdfast_cluster::registry::change::{NodeAddress, NodeRecord};
use holdfast_cluster::{NodeLocation, Registry};
use holdfast_ids::NodeId;
use holdfast_storage::platform::locks::RwLock;

/// At most this many addresses are tried in turn for a member that does not answer.
const PLACES_MAX: usize = 8;

/// The addresses of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NodeAddresses {
    /// The address of the node's cluster bus.
    pub bus: SocketAddr,
    /// The address of the node's port for clients.
    pub data: SocketAddr,
}

/// The known addresses of all members.
#[derive(Clone, Default, Debug)]
pub struct AddressBook(Arc<RwLock<BTreeMap<NodeId, Entry>>>);

#[derive(Clone, Default, Debug)]
struct Entry {
    /// The address in the registry.
    recorded: NodeAddress,
    data_port: u16,
    /// Candidate addresses of the member's bus. The first one is dialed.
    places: Vec<SocketAddr>,
    /// The member has proved its id at the first address, and the connection has not failed since.
    answers: bool,
    /// The address at which the member last proved its id to this node.
    proved_at: Option<SocketAddr>,
    /// The address is only known as the source address of the node's last incoming connection, so a later
    /// connection may replace it.
    is_seen: bool,
}

impl Entry {
    fn at(addresses: NodeAddresses, is_seen: bool) -> Self {
        let data_port = addresses.data.port();
        let places = vec![addresses.bus];
        Self { data_port, places, is_seen, ..Self::default() }
    }

    /// Applies a new address from the registry. A host name is looked up by the driver.
    fn record(&mut self, address: &NodeAddress) {
        if self.recorded == *address {
            return;
        }
        self.recorded = address.clone();
        self.data_port = address.port;
        self.is_seen = false;
        if let Some(bus) = recorded_bus(address)
            && self.places.first() != Some(&bus)
        {
            self.places = vec![bus];
            self.answers = false;
            self.proved_at = None;
        }
    }

    /// Adds a reported address. The address is dialed first unless the member answers at another one, so a
    /// process on a copy of the member's directory cannot displace the running member. Returns whether the
    /// caller should reconnect, to check that the member still answers.
    fn hear(&mut self, place: SocketAddr) -> bool {
        if self.places.contains(&place) {
            return false; // It is tried in its turn.
        }
        self.places.insert(usize::from(self.answers), place);
        self.places.truncate(PLACES_MAX);
        self.answers
    }
}

/// The address of a bus in a registry record; `None` if the record has a host name, or no address yet.
fn recorded_bus(address: &NodeAddress) -> Option<SocketAddr> {
    let ip: IpAddr = address.ip.parse().ok()?;
    Some(SocketAddr::new(ip, address.bus_port))
}

impl AddressBook {
    /// Adds the registry's nodes and removes all others, except recently forgotten nodes. Those nodes still
    /// have to be told that they were forgotten, which may need a new connection.
    pub fn follow(&self, registry: &Registry) {
        let is_known = |node: &NodeId| registry.nodes.contains_key(node) || registry.forgotten.contains(node);
        self.0.write().retain(|node, _| is_known(node));
        self.learn(registry.nodes.values());
    }

    /// Adds these nodes. A joining node uses them before it has the new cluster's registry.
    pub fn learn<'a>(&self, nodes: impl IntoIterator<Item = &'a NodeRecord>) {
        let mut book = self.0.write();
        nodes.into_iter().for_each(|node| book.entry(node.id).or_default().record(&node.address));
    }

    /// All nodes whose addresses are known.
    pub fn nodes(&self) -> Vec<NodeId> {
        self.0.read().keys().copied().collect()
    }

    /// Adds a node that is in no registry. Only tests do that.
    pub fn learn_at(&self, node: NodeId, addresses: NodeAddresses) {
        self.0.write().insert(node, Entry::at(addresses, false));
    }

    /// Notes the address from which a node has connected. It is used until the registry has one.
    pub fn saw(&self, node: NodeId, addresses: NodeAddresses) {
        let mut book = self.0.write();
        if book.get(&node).is_none_or(|known| known.is_seen) {
            book.insert(node, Entry::at(addresses, true));
        }
    }

    /// Notes a reported address of a member. Returns whether to reconnect to the member.
    pub fn hear(&self, node: NodeId, place: SocketAddr) -> bool {
        self.0.write().get_mut(&node).is_some_and(|entry| entry.hear(place))
    }

    /// Notes that a node has proved its id at `place`.
    pub fn note_answer(&self, node: NodeId, place: SocketAddr) {
        if let Some(entry) = self.0.write().get_mut(&node) {
            entry.places.retain(|known| *known != place);
            entry.places.insert(0, place);
            entry.answers = true;
            entry.proved_at = Some(place);
        }
    }

    /// Notes that a node is unreachable at `place`, so that its next address is tried. Returns whether
    /// `place` is where the node last answered, or whether the node has never answered. Only in these two
    /// cases does a refused connection show that the node's process has ended.
    pub fn note_failure(&self, node: NodeId, place: SocketAddr) -> bool {
        let mut book = self.0.write();
        let Some(entry) = book.get_mut(&node) else { return true };
        if entry.places.first() == Some(&place) {
            entry.answers = false;
            entry.places.rotate_left(1);
        }
        entry.proved_at.is_none_or(|proved_at| proved_at == place)
    }

    /// The members that answer at other addresses than those in the registry.
    pub fn moved(&self) -> Vec<NodeLocation> {
        let book = self.0.read();
        let moved = book.iter().filter_map(|(node, entry)| {
            let recorded = recorded_bus(&entry.recorded)?;
            let found = entry.places.first()?;
            let has_moved = entry.answers && recorded != *found;
            has_moved.then(|| NodeLocation {
                node: *node,
                ip: found.ip().to_string(),
                bus_port: found.port(),
            })
        });
        moved.collect()
    }

    /// The host names of members that do not answer, each with the port of the bus.
    pub fn names_to_look_up(&self) -> Vec<(NodeId, String, u16)> {
        let book = self.0.read();
        let names = book.iter().filter(|(_, entry)| !entry.answers).flat_map(|(node, entry)| {
            let NodeAddress { ip, hostname, bus_port, .. } = &entry.recorded;
            let is_name = |name: &&String| !name.is_empty() && name.parse::<IpAddr>().is_err();
            [ip, hostname].into_iter().filter(is_name).map(|name| (*node, name.clone(), *bus_port))
        });
        names.collect()
    }

    /// The addresses of a node, if known.
    pub fn of(&self, node: NodeId) -> Option<NodeAddresses> {
        let book = self.0.read();
        let entry = book.get(&node)?;
        let bus = *entry.places.first()?;
        Some(NodeAddresses { bus, data: SocketAddr::new(bus.ip(), entry.data_port) })
    }

    /// Whether a known node has this IP address.
    pub fn has_ip(&self, ip: IpAddr) -> bool {
        self.0.read().values().any(|known| known.places.first().is_some_and(|bus| bus.ip() == ip))
    }

    /// The address of a node's bus, if known.
    pub fn bus_of(&self, node: NodeId) -> Option<SocketAddr> {
        self.of(node).map(|addresses| addresses.bus)
    }
}

#[cfg(test)]
mod tests {
    use holdfast_ids::{Incarnation, ShardId, Zone};

    use super::*;

    const NODE: NodeId = NodeId([1; 20]);

    fn place(number: u8) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, number], 17000))
    }

    fn recorded(ip: &str, hostname: &str) -> NodeRecord {
        NodeRecord {
            id: NODE,
            address: NodeAddress {
                ip: ip.into(),
                hostname: hostname.into(),
                port: 7000,
                bus_port: 17000,
                replica_set: None,
            },
            zone: Zone::default(),
            shard: ShardId([1; 20]),
            incarnation: Incarnation(1),
            no_failover: false,
        }
    }

    fn book(ip: &str) -> AddressBook {
        let book = AddressBook::default();
        book.learn([&recorded(ip, "")]);
        book
    }

    #[test]
    fn a_member_that_does_not_answer_is_dialed_where_it_is_said_to_be_and_others_are_told_when_it_answers() {
        let book = book("127.0.0.1");
        assert!(!book.hear(NodeId([9; 20]), place(2)), "only members count");
        assert!(!book.hear(NODE, place(2)), "there is no connection to it");
        assert_eq!(
            (book.bus_of(NODE), book.moved()),
            (Some(place(2)), Vec::new()),
            "it has proved nothing there"
        );
        book.note_answer(NODE, place(2));
        let found = NodeLocation { node: NODE, ip: "127.0.0.2".into(), bus_port: 17000 };
        assert_eq!(book.moved(), [found]);
        book.learn([&recorded("127.0.0.1", "")]);
        assert_eq!(book.bus_of(NODE), Some(place(2)), "the registry has nothing new");
        book.learn([&recorded("127.0.0.2", "")]);
        assert_eq!((book.bus_of(NODE), book.moved()), (Some(place(2)), Vec::new()));
        book.learn([&recorded("127.0.0.3", "")]);
        assert_eq!(book.bus_of(NODE), Some(place(3)), "a majority agreed on it");
    }

    #[test]
    fn a_copy_does_not_take_the_place_of_a_member_that_answers() {
        let book = book("127.0.0.1");
        book.note_answer(NODE, place(1));
        assert!(book.hear(NODE, place(2)), "it may have moved: the connection shows it");
        assert_eq!(book.bus_of(NODE), Some(place(1)));
        book.note_answer(NODE, place(1));
        assert!(!book.hear(NODE, place(2)), "a copy that repeats itself does not disturb it");
        assert!(book.note_failure(NODE, place(1)));
        assert_eq!(book.bus_of(NODE), Some(place(2)));
        assert!(!book.note_failure(NODE, place(2)), "a refusal there says nothing about its process");
        assert_eq!(book.bus_of(NODE), Some(place(1)), "all its places are tried in turn");
    }

    #[test]
    fn names_are_looked_up_while_a_member_does_not_answer() {
        let book = AddressBook::default();
        book.learn([&recorded("node.example", "public.example")]);
        let names = ["node.example", "public.example"].map(|name| (NODE, name.to_owned(), 17000));
        assert_eq!((book.bus_of(NODE), book.names_to_look_up()), (None, names.to_vec()));
        book.hear(NODE, place(4));
        assert_eq!(book.of(NODE).map(|at| at.data), Some(SocketAddr::from(([127, 0, 0, 4], 7000))));
        book.note_answer(NODE, place(4));
        assert!(book.names_to_look_up().is_empty() && book.moved().is_empty());
    }
}
