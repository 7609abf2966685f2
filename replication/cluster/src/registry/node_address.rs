//! The addresses and ports that a node announces.

use alloc::format;
use alloc::string::String;

/// How clients and other nodes reach a node.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct NodeAddress {
    /// The address announced to clients and peers; empty while the node does not know it yet.
    pub ip: String,
    /// The announced host name (`cluster-announce-hostname`); empty when there is none.
    pub hostname: String,
    /// The port for clients.
    pub port: u16,
    /// The bus port, by default the port for clients + 10000.
    pub bus_port: u16,
    /// The node's role in a replica set, or `None` in a cluster with several shards.
    pub replica_set: Option<SetMember>,
}

/// What a member of a replica set announces besides its own ports.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct SetMember {
    /// The name of the replica set (`replica-set`).
    pub name: String,
    /// The port whose clients are forwarded to the master (`service-port`). 0 means that there is no such
    /// port.
    pub service_port: u16,
    /// The port that answers like a Redis Sentinel. 0 means that there is no such port.
    pub sentinel_port: u16,
    /// The member votes and holds no data (`witness yes`).
    pub is_witness: bool,
}

impl NodeAddress {
    /// The name of its replica set; `None` in a cluster with several shards.
    pub fn set_name(&self) -> Option<&str> {
        self.replica_set.as_ref().map(|member| member.name.as_str())
    }

    /// Whether it is the witness of a replica set.
    pub fn is_witness(&self) -> bool {
        self.replica_set.as_ref().is_some_and(|member| member.is_witness)
    }

    /// The client address as text: `10.0.0.1:7000`.
    pub fn shown(&self) -> String {
        if self.ip.contains(':') {
            format!("[{}]:{}", self.ip, self.port)
        } else {
            format!("{}:{}", self.ip, self.port)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_shown_so_that_it_can_be_connected_to() {
        for (ip, shown) in [("10.0.0.1", "10.0.0.1:7000"), ("fd00::1", "[fd00::1]:7000")] {
            let address = NodeAddress {
                ip: ip.into(),
                hostname: String::new(),
                port: 7000,
                bus_port: 17_000,
                replica_set: None,
            };
            assert_eq!(address.shown(), shown);
            assert!(address.shown().parse::<core::net::SocketAddr>().is_ok());
        }
    }
}
