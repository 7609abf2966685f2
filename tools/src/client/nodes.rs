//! Connections to nodes over their data ports.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_ids::frozen_texts;
use holdfast_protocol::node_line::parse_fields;
pub use holdfast_protocol::node_line::{NodeLine, address_text, parse_nodes};
use holdfast_server::config::BUS_PORT_OFFSET;
use holdfast_server::config::secrets;

use super::errors::{Failure, describe};
use super::login::Login;
use crate::runtime;

/// How long a node may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Reads `host:port`, in which an IPv6 address is written in brackets.
pub fn parse_address(address: &str) -> Result<(String, u16)> {
    ensure!(
        !address.contains(['/', '@']),
        "{address:?} is not HOST:PORT. This argument does not accept a URL: use the options that --help lists under Login"
    );
    let wrong = || format!("{address:?} is not HOST:PORT");
    let (host, port) = address.rsplit_once(':').with_context(wrong)?;
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    Ok((bare.unwrap_or(host).to_owned(), port.parse().ok().with_context(wrong)?))
}

/// A connection to one node. A method that sends a command fails if the connection fails or if the node
/// answers with an error, unless its comment says otherwise.
pub struct NodeClient {
    connection: runtime::Connection,
    host: String,
    port: u16,
    uses_tls: bool,
    /// `host:port`, for messages.
    pub address: String,
}

impl NodeClient {
    /// Connects to a node.
    ///
    /// # Errors
    /// When the node does not answer, or the password is wrong. Without a password no command is sent yet.
    pub fn connect(host: &str, port: u16, login: &Login) -> Result<Self> {
        Self::connect_within(ANSWER_TIMEOUT, host, port, login)
    }

    /// Connects to the node at `host:port`.
    pub(crate) fn at(address: &str, login: &Login) -> Result<Self> {
        Self::at_within(ANSWER_TIMEOUT, address, login)
    }

    /// As [`Self::at`], with this timeout for the connection and for each answer.
    pub(crate) fn at_within(timeout: Duration, address: &str, login: &Login) -> Result<Self> {
        let (host, port) = parse_address(address)?;
        Self::connect_within(timeout, &host, port, login)
    }

    /// Connects within this timeout. The same timeout applies to each answer.
    pub fn connect_within(timeout: Duration, host: &str, port: u16, login: &Login) -> Result<Self> {
        let address = address_text(host, port);
        let client = login.client(&address)?;
        let connection = runtime::connect(&client, timeout).map_err(|error| {
            let failure = match Failure::from(&error) {
                // A proxy in front of a dead node accepts a connection, and closes it.
                Failure::ConnectionLost => Failure::NoAnswer,
                failure => failure,
            };
            let error = describe(&error);
            failure.saying(format!(
                "{address} does not answer ({error}); check the address, and whether the node runs"
            ))
        })?;
        let mut client =
            Self { connection, host: host.to_owned(), port, uses_tls: login.uses_tls(), address };
        match login.auth_command().map(|args| client.call::<()>(&args)) {
            // Tolerate a node without a password: a first password may not have reached all nodes yet.
            Some(Err(error)) if !Failure::of(&error).is_err_with(frozen_texts::NO_PASSWORD) => Err(error),
            _ => Ok(client),
        }
    }

    /// Another connection to the same node.
    pub fn connect_again(&self, login: &Login) -> Result<Self> {
        Self::connect(&self.host, self.port, login)
    }

    /// Sets how long each answer may take.
    pub fn set_answer_timeout(&mut self, timeout: Duration) -> Result<()> {
        Ok(self.connection.set_read_timeout(Some(timeout))?)
    }

    /// Sends a command and reads its reply.
    ///
    /// # Errors
    /// When the connection fails or the node answers with an error, which the message quotes.
    pub fn call<T: redis::FromRedisValue>(&mut self, args: &[&str]) -> Result<T> {
        self.call_with(args, &[])
    }

    /// Sends a command whose last arguments (`payloads`) are binary. Error messages do not quote these.
    pub fn call_with<T: redis::FromRedisValue>(&mut self, args: &[&str], payloads: &[&[u8]]) -> Result<T> {
        let mut command = redis::cmd(args[0]);
        command.arg(&args[1..]).arg(payloads);
        command.query(&mut self.connection).map_err(|error: redis::RedisError| {
            let failure = Failure::from(&error);
            let why = if failure.has_code(&["NOAUTH"]) {
                "NOAUTH: give the password with --password or HOLDFAST_PASSWORD, and perhaps --user".into()
            } else if failure.is_without_cluster() {
                format!("{}. If this is a service-port, name the member's own port", describe(&error))
            } else if error.is_timeout() {
                "the node does not answer; try another node".into()
            } else {
                describe(&error)
            };
            failure.saying(format!("{} to {} failed: {why}", to_text(args), self.address))
        })
    }

    /// Sends requests that are encoded already, without waiting for their replies.
    pub fn send(&mut self, requests: &[u8]) -> Result<()> {
        self.connection.send_packed_command(requests).map_err(|error| self.failed(&error))
    }

    /// The next reply, which may be an error.
    ///
    /// # Errors
    /// When the connection fails. It must not be used again.
    pub fn receive(&mut self) -> Result<redis::Value> {
        self.connection.recv_response().map_err(|error| self.failed(&error))
    }

    fn failed(&self, error: &redis::RedisError) -> anyhow::Error {
        Failure::from(error).saying(format!("{}: {}", self.address, describe(error)))
    }

    /// Whether the node is set up for a cluster or a replica set, and answers CLUSTER on this port. `false`
    /// on the `service-port` of a replica set, which answers as a lone node.
    pub fn is_in_cluster_mode(&mut self) -> Result<bool> {
        let info = self.fields(&["INFO", "cluster"])?;
        if !info.contains_key("replica_set") {
            return Ok(info.get("cluster_enabled").is_some_and(|enabled| enabled == "1"));
        }
        match self.call::<()>(&["CLUSTER", "MYID"]) {
            Err(error) if Failure::of(&error).is_without_cluster() => Ok(false),
            answer => answer.map(|()| true),
        }
    }

    /// The name of the node's replica set, or `None` if the node is not a member of one.
    pub fn replica_set(&mut self) -> Result<Option<String>> {
        Ok(self.fields(&["INFO", "cluster"])?.remove("replica_set"))
    }

    /// If this connection goes to a member's `sentinel-port`, returns that member's own data port.
    pub fn port_behind_sentinel(&mut self) -> Result<Option<u16>> {
        Ok(self.server_fields()?.get("member_port").and_then(|port| port.parse().ok()))
    }

    /// Whether the server is a Sentinel, which holds no data.
    pub fn is_sentinel(&mut self) -> Result<bool> {
        let fields = self.server_fields()?;
        Ok(["redis_mode", "server_mode"]
            .iter()
            .any(|name| fields.get(*name).is_some_and(|it| it == "sentinel")))
    }

    /// INFO server; empty for a user who may not run it.
    fn server_fields(&mut self) -> Result<BTreeMap<String, String>> {
        match self.fields(&["INFO", "server"]) {
            Err(error) if Failure::of(&error).has_code(&["NOPERM"]) => Ok(BTreeMap::new()),
            fields => fields,
        }
    }

    /// Returns this connection, unless it goes to a `sentinel-port` or a `service-port`. In that case,
    /// returns a new connection to the own data port of the member that answered.
    pub fn at_own_port(mut self, login: &Login) -> Result<Self> {
        let fields = self.server_fields()?;
        let (host, port) = match (fields.get("member_port"), fields.get("member_address")) {
            (Some(port), _) => (String::new(), port.parse()?),
            (None, Some(address)) if !self.is_in_cluster_mode()? => parse_address(address)?,
            _ => return Ok(self),
        };
        let own = Self::connect(if host.is_empty() { &self.host } else { &host }, port, login);
        own.with_context(|| {
            format!("{} is for applications, and this command needs a member's own port", self.address)
        })
    }

    /// Checks that this connection goes to a member's own data port. This is needed for arguments that mean
    /// one specific member.
    ///
    /// # Errors
    /// When the connection goes to a `service-port` or a `sentinel-port`, and as [`Self::call`].
    pub fn check_own_port(&mut self) -> Result<()> {
        ensure!(
            self.fields(&["INFO", "server"])?.get("redis_mode").is_none_or(|mode| mode != "sentinel"),
            "{} answers as a Sentinel, which is for applications. Name a member's own port: `port` in its configuration",
            self.address
        );
        match self.replica_set()? {
            Some(name) if !self.is_in_cluster_mode()? => bail!(
                "{} is a service-port of replica set {name}, which is for applications. Name a member's own port: `port` in its configuration",
                self.address
            ),
            _ => Ok(()),
        }
    }

    /// As [`Self::cluster_nodes`], or `None` if this port answers as a lone node.
    pub(crate) fn members(&mut self) -> Result<Option<Vec<NodeLine>>> {
        self.is_in_cluster_mode()?.then(|| self.cluster_nodes()).transpose()
    }

    /// All nodes of the cluster as this node knows them, with addresses that suit this connection's TLS mode.
    pub fn cluster_nodes(&mut self) -> Result<Vec<NodeLine>> {
        let mut nodes = parse_nodes(&self.call::<String>(&["CLUSTER", "NODES"])?);
        // A node that no other node has met yet does not know its own address.
        for node in nodes.iter_mut().filter(|node| node.host.is_empty()) {
            node.host.clone_from(&self.host);
        }
        // If this node was reached by name over TLS, use host names: the certificates are issued for them.
        if self.uses_tls && self.host.parse::<IpAddr>().is_err() {
            nodes
                .iter_mut()
                .filter(|node| !node.hostname.is_empty())
                .for_each(|node| node.host.clone_from(&node.hostname));
        }
        // With `tls-cluster yes` nodes announce only their TLS ports. The bus port is offset from the plain
        // port.
        let plain_port = |node: &NodeLine| node.bus_port.saturating_sub(BUS_PORT_OFFSET);
        let is_other_port =
            |node: &NodeLine| node.has("myself") && node.port != self.port && plain_port(node) == self.port;
        if !self.uses_tls
            && nodes.iter().any(is_other_port)
            && self
                .call::<BTreeMap<String, String>>(&["CONFIG", "GET", "tls-cluster"])
                .is_ok_and(|set| set.values().any(|value| value == "yes"))
        {
            nodes.iter_mut().for_each(|node| node.port = plain_port(node));
        }
        Ok(nodes)
    }

    /// Returns the offset to add to the ports in `lines` in order to reach the nodes in the same way as this
    /// node. The sum may wrap. The offset is 0 unless this connection goes to a `tls-port` and the nodes
    /// announce their plain ports. For the other nodes, the offset is only a guess.
    pub fn distance_to_tls(&mut self, lines: &[NodeLine]) -> Result<u16> {
        let Some(own) = lines.iter().find(|line| self.uses_tls && line.has("myself")) else { return Ok(0) };
        let is_plain = self.server_fields()?.get("tcp_port") == Some(&own.port.to_string());
        Ok(if is_plain { self.port.wrapping_sub(own.port) } else { 0 })
    }

    /// Sends INFO or CLUSTER INFO, and returns the `name:value` lines of the reply.
    pub fn fields(&mut self, args: &[&str]) -> Result<BTreeMap<String, String>> {
        Ok(parse_fields(&self.call::<String>(args)?))
    }

    /// Makes this node meet another one, and returns when both are in one cluster.
    ///
    /// # Errors
    /// As [`Self::call`], and when the other node's host has no address.
    pub fn meet(&mut self, other: &mut Self) -> Result<()> {
        self.meet_at(&other.meeting_point()?)
    }

    /// As [`Self::meet`], with the other node's [`Self::meeting_point`].
    ///
    /// # Errors
    /// As [`Self::call`].
    pub fn meet_at(&mut self, MeetingPoint { ip, port, bus_port }: &MeetingPoint) -> Result<()> {
        self.call(&["CLUSTER", "MEET", &ip.to_string(), &port.to_string(), &bus_port.to_string()])
    }

    /// Where other nodes can meet this one.
    ///
    /// # Errors
    /// As [`Self::call`], and when this node's host has no address.
    pub fn meeting_point(&mut self) -> Result<MeetingPoint> {
        // With TLS the bus port cannot be derived from the client port.
        let lines = self.cluster_nodes()?;
        let own = lines.iter().find(|line| line.has("myself"));
        let own =
            own.with_context(|| format!("{} is joining or leaving a cluster; try again", self.address))?;
        // MEET does not accept a host name.
        let host = self.host.as_str();
        let found = (host, own.port).to_socket_addrs().with_context(|| format!("look up {host}"))?;
        let ip =
            found.min_by_key(SocketAddr::is_ipv6).with_context(|| format!("{host} has no address"))?.ip();
        Ok(MeetingPoint { ip, port: own.port, bus_port: own.bus_port })
    }
}

/// The arguments of CLUSTER MEET.
pub struct MeetingPoint {
    ip: std::net::IpAddr,
    port: u16,
    bus_port: u16,
}

/// A command as text, without its passwords.
fn to_text(args: &[&str]) -> String {
    let bytes: Vec<&[u8]> = args.iter().map(|word| word.as_bytes()).collect();
    let hidden = secrets::password_positions(&bytes);
    let args = args.iter().enumerate().filter(|(index, _)| !hidden.contains(index));
    args.map(|(_, word)| *word).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    #[test]
    fn addresses_of_both_families_are_read_and_written() {
        for (text, host) in
            [("127.0.0.1:7000", "127.0.0.1"), ("[::1]:7000", "::1"), ("a.example:7000", "a.example")]
        {
            assert_eq!(parse_address(text).unwrap(), (host.to_owned(), 7000));
            assert_eq!(address_text(host, 7000), text);
        }
        assert!(parse_address("7000").is_err() && parse_address("a:b").is_err());
        let line = "07c3 ::1:7000@17000 myself,master - 0 0 4 connected 0-16383";
        assert_eq!(parse_nodes(line)[0].host, "::1");
    }

    /// A server that answers every command with this text.
    pub(crate) fn answering(listener: std::net::TcpListener, text: &'static str) {
        use std::io::{Read as _, Write as _};
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let mut command = [0; 1024];
                while stream.read(&mut command).is_ok_and(|length| length > 0) {
                    stream.write_all(format!("${}\r\n{text}\r\n", text.len()).as_bytes()).unwrap();
                }
            }
        });
    }

    #[test]
    fn a_node_that_has_met_no_other_gets_the_address_at_which_it_was_asked() {
        for host in ["127.0.0.1", "::1"] {
            let Ok(listener) = std::net::TcpListener::bind((host, 0)) else { continue };
            let port = listener.local_addr().unwrap().port();
            answering(listener, "07c3 :7000@17000 myself,master - 0 0 4 connected 0-16383");
            let nodes = NodeClient::connect(host, port, &Login::default()).unwrap().cluster_nodes().unwrap();
            assert_eq!((nodes[0].host.as_str(), nodes[0].port), (host, 7000));
        }
    }
}
