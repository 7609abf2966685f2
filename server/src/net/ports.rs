//! Keeps each client port bound to the configured address, even after CONFIG SET of `bind`, `port` or
//! `tls-port`. Connections that are open stay open.

use std::future::pending;
use std::net::IpAddr;

use super::listener;
use super::tls::Tls;
use crate::cluster::bus_address;
use crate::config::Config;
use crate::node::Node;
use crate::platform::{self, Bound};

/// How many times opening a changed port is tried, and the pause before each try.
const OPEN_TRIES: usize = 10;
const OPEN_PAUSE_MS: u64 = 5;

/// The ports for clients.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// `port`
    Plain,
    /// `tls-port`
    Tls,
    /// `service-port`
    Service,
    /// `sentinel-port`
    Sentinel,
}

/// Where and how one port listens.
#[derive(Clone, PartialEq, Eq)]
pub struct Place {
    kind: Kind,
    addresses: Vec<String>,
    /// `None`: the port is turned off.
    port: Option<u16>,
    backlog: i32,
    speaks_tls: bool,
}

impl Place {
    /// The addresses and settings that the configuration gives for this kind of port.
    pub fn of(kind: Kind, config: &Config) -> Self {
        let port = match kind {
            Kind::Plain => config.port,
            Kind::Tls => config.tls_port,
            Kind::Service => config.service_port,
            Kind::Sentinel => config.sentinel_port,
        };
        Self {
            kind,
            addresses: config.bind.clone(),
            // If there is no other way in, `port 0` lets the system choose.
            port: Some(port).filter(|port| *port != 0 || kind == Kind::Plain && !config.has_other_way_in()),
            backlog: i32::try_from(config.tcp_backlog).unwrap_or(i32::MAX),
            speaks_tls: kind != Kind::Plain && config.tls_port != 0,
        }
    }

    /// Binds the port on all its addresses; none if it is turned off.
    ///
    /// # Errors
    /// As [`listener::bind`].
    pub fn bind(&self) -> Result<Vec<Bound>, String> {
        let directive = match self.kind {
            Kind::Plain => "port",
            Kind::Tls => "tls-port",
            Kind::Service => "service-port",
            Kind::Sentinel => "sentinel-port",
        };
        self.port
            .map_or(Ok(Vec::new()), |port| listener::bind(&self.addresses, port, self.backlog, directive))
    }

    /// Opens the port's listeners. `service-port` is an exception: its task binds the port itself while there
    /// is a master to forward to.
    ///
    /// # Errors
    /// As [`Self::bind`].
    pub fn open(&self) -> Result<Vec<Bound>, String> {
        if self.kind == Kind::Service { Ok(Vec::new()) } else { self.bind() }
    }
}

/// Checks, without opening a port, that each port has IP addresses, and that no two ports would listen on the
/// same address and port number.
///
/// # Errors
/// What is wrong.
pub fn check_places(config: &Config) -> Result<(), String> {
    let mut ports = vec![
        ("port", config.port, config.bind.clone()),
        ("tls-port", config.tls_port, config.bind.clone()),
        ("metrics-port", config.metrics_port, config.metrics_bind.clone()),
    ];
    if config.cluster_enabled {
        ports.push(("cluster-port", config.bus_port()?, bus_address::of_cluster_node(config)?));
    }
    let mut taken = Vec::<(&str, u16, IpAddr)>::new();
    for (name, port, addresses) in ports.iter().filter(|(name, port, _)| *port != 0 || *name == "port") {
        let hosts = || addresses.iter().map(|address| listener::host_of(address));
        let has_any = hosts().any(|(_, host)| host.parse::<IpAddr>().is_ok());
        for (is_optional, host) in hosts() {
            let ip = match host.parse::<IpAddr>() {
                Ok(ip) if *port != 0 => ip,
                Ok(_) => continue,
                Err(_) if is_optional && has_any => continue,
                Err(_) => return Err(format!("{name} cannot listen on {host}: that is not an IP address")),
            };
            let overlaps = |other: IpAddr| {
                other == ip
                    || other.is_ipv4() == ip.is_ipv4() && (other.is_unspecified() || ip.is_unspecified())
            };
            let other = taken.iter().find(|(other_name, other_port, other_ip)| {
                other_port == port && overlaps(*other_ip) && (other_name != name || !is_optional)
            });
            if let Some((other, ..)) = other {
                return Err(format!("{other} and {name} would both listen on {host}:{port}"));
            }
            taken.push((name, *port, ip));
        }
    }
    Ok(())
}

/// Checks that the ports can be changed as CONFIG SET requests, and that the node could also start with the
/// new configuration.
///
/// # Errors
/// The reason why the change is not possible.
pub fn check_change(old: &Config, new: &Config) -> Result<(), String> {
    if old.has_same_ports(new) {
        return Ok(());
    }
    if new.port == 0 && !new.has_other_way_in() {
        return Err("port and tls-port would both be 0, and no client could connect".into());
    }
    new.check_replica_set()?;
    if new.cluster_enabled {
        bus_address::of_cluster_node(new)?;
    }
    let places =
        |config| [Kind::Plain, Kind::Tls, Kind::Service, Kind::Sentinel].map(|kind| Place::of(kind, config));
    // A port that this node holds itself cannot be bound as a test. If reopening it fails later, CONFIG SET
    // is undone.
    let held = places(old).map(|place| place.port);
    places(new)
        .iter()
        .filter(|place| !held.contains(&place.port))
        .map(Place::bind)
        .collect::<Result<Vec<_>, _>>()?;
    Ok(())
}

/// Runs `serve` on the listeners `bound` of `place`, and runs it again each time the port's address changes.
/// Never returns.
pub async fn keep_open<F: Future<Output = ()>>(
    node: &Node,
    (mut place, mut bound): (Place, Vec<Bound>),
    tls: &Tls,
    serve: impl Fn(Vec<Bound>, Option<Tls>) -> F,
) {
    let mut requests = node.ports.requests();
    loop {
        let serving = async {
            if place.port.is_some() {
                serve(bound, place.speaks_tls.then(|| tls.clone())).await;
            }
            pending().await
        };
        let moved = async {
            loop {
                let Some(request) = requests.recv().await else { return pending().await };
                let wanted = Place::of(place.kind, &node.config.snapshot());
                if wanted != place {
                    return (wanted, request);
                }
            }
        };
        let (wanted, request) = tokio::select! {
            moved = moved => moved,
            never = serving => never,
        };
        // Aborted tasks may not have closed their listeners yet. That includes the listeners of another port
        // that had this number before.
        platform::sleep_ms(OPEN_PAUSE_MS).await;
        let mut opened = wanted.open();
        for _ in 0..OPEN_TRIES {
            if opened.is_err() {
                platform::sleep_ms(OPEN_PAUSE_MS).await;
                opened = wanted.open();
            }
        }
        bound = match opened {
            Ok(bound) => {
                place = wanted;
                bound
            }
            Err(error) => {
                tracing::error!(
                    error,
                    "a port cannot be changed as CONFIG SET requests; the old port stays in use"
                );
                request.send(error).ok();
                loop {
                    match place.open() {
                        Ok(bound) => break bound,
                        Err(_) => platform::sleep_ms(1000).await,
                    }
                }
            }
        };
    }
}
