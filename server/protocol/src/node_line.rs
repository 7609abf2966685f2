//! Reads the replies of CLUSTER NODES and INFO.

use std::collections::BTreeMap;

/// The `name:value` lines of INFO or CLUSTER INFO.
pub type Fields = BTreeMap<String, String>;

/// Reads the reply of INFO or CLUSTER INFO.
pub fn parse_fields(text: &str) -> Fields {
    let pair = |line: &str| line.split_once(':').map(|(name, value)| (name.to_owned(), value.to_owned()));
    text.lines().filter_map(pair).collect()
}

/// Reads the value of a field that has parts: `name=value,name=value`.
pub fn parse_parts(text: &str) -> Fields {
    let pair = |part: &str| part.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()));
    text.split(',').filter_map(pair).collect()
}

/// `host:port`, with an IPv6 address in brackets.
pub fn address_text(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// One line of CLUSTER NODES.
#[derive(Clone, Default, Debug)]
pub struct NodeLine {
    /// The node's ID.
    pub id: String,
    /// The host at which clients reach the node.
    pub host: String,
    /// The node's `cluster-announce-hostname`, or an empty string.
    pub hostname: String,
    /// The port on which the node serves clients.
    pub port: u16,
    /// The port of the node's cluster bus.
    pub bus_port: u16,
    /// `master`, `slave`, `fail` and so on.
    pub flags: Vec<String>,
    /// The ID of the node's master, if the node is a replica.
    pub master: Option<String>,
    /// The epoch of the node's shard.
    pub epoch: String,
    /// The slots that the node serves, as ranges.
    pub slots: Vec<String>,
}

impl NodeLine {
    /// The address at which clients reach the node, as `host:port`.
    pub fn address(&self) -> String {
        address_text(&self.host, self.port)
    }

    /// Whether `host:port` names this node, by its address or by its host name.
    pub fn is_at(&self, address: &str) -> bool {
        address == self.address() || address == address_text(&self.hostname, self.port)
    }

    /// Whether the node has this flag.
    pub fn has(&self, flag: &str) -> bool {
        self.flags.iter().any(|known| known == flag)
    }

    /// How many slots the node serves.
    pub fn slot_count(&self) -> u32 {
        self.slot_numbers().len() as u32
    }

    /// The slots that the node serves, in ascending order.
    pub fn slot_numbers(&self) -> Vec<u16> {
        let range = |range: &String| -> Option<std::ops::RangeInclusive<u16>> {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            Some(first.parse().ok()?..=last.parse().ok()?)
        };
        self.slots.iter().filter_map(range).flatten().collect()
    }
}

/// Parses the reply of CLUSTER NODES. Lines that cannot be parsed are left out.
pub fn parse_nodes(text: &str) -> Vec<NodeLine> {
    text.lines().filter_map(parse_node).collect()
}

fn parse_node(line: &str) -> Option<NodeLine> {
    let words: Vec<&str> = line.split(' ').collect();
    let [id, address, flags, master, _, _, epoch, _, slots @ ..] = words.as_slice() else { return None };
    let (host_port, bus) = address.split_once('@')?;
    let (host, port) = host_port.rsplit_once(':')?;
    Some(NodeLine {
        id: (*id).to_owned(),
        host: host.to_owned(),
        port: port.parse().ok()?,
        hostname: bus.split(',').nth(1).unwrap_or_default().to_owned(),
        bus_port: bus.split(',').next()?.parse().ok()?,
        flags: flags.split(',').map(str::to_owned).collect(),
        master: (*master != "-").then(|| (*master).to_owned()),
        epoch: (*epoch).to_owned(),
        // Slots in brackets are being moved by hand (CLUSTER SETSLOT).
        slots: slots.iter().filter(|slot| !slot.starts_with('[')).map(|&slot| slot.to_owned()).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_of_cluster_nodes_is_parsed() {
        let line = "07c3 127.0.0.1:7000@17000,host myself,master - 0 1426238317239 4 connected 0-5460 5462";
        let node = &parse_nodes(line)[0];
        assert_eq!((node.host.as_str(), node.port, node.slot_count()), ("127.0.0.1", 7000, 5462));
        assert!(node.has("myself") && node.master.is_none());
        assert!(node.is_at("host:7000") && node.is_at("127.0.0.1:7000") && node.bus_port == 17000);
    }
}
