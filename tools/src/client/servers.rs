//! Finds the masters of the servers that `--from`, `--to`, `--into` or `--node` names.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use holdfast_ids::{SLOT_COUNT, SlotId};
use holdfast_protocol::node_line::{Fields, parse_parts};
use holdfast_storage::platform::clock::{set_cluster_offset_ms, uptime_us};
use parking_lot::Mutex;

use super::errors::Failure;
use super::login::Login;
use super::nodes::{NodeClient, NodeLine, address_text, parse_address};
use super::retry::through_failovers;

/// Timeout for one server when others could give the same answer.
const LOOK_TIMEOUT: Duration = Duration::from_secs(2);

/// A lone server, the master that Sentinels know by a name, a replica set, or a cluster.
pub(crate) struct Servers {
    /// The servers as the operator named them, without user and password.
    pub name: String,
    pub login: Login,
    /// The master's name, and the login at the Sentinels.
    sentinels: Option<(String, Login)>,
    /// Known addresses, most recently reachable first.
    known: Mutex<Vec<String>>,
}

/// The current masters and their slots.
#[derive(Clone, Debug)]
pub(crate) struct Layout {
    /// The addresses of the masters, ordered by their first slots, so that a shard keeps its index after a
    /// failover.
    pub masters: Vec<String>,
    /// For each slot, the index of its master.
    pub owners: Vec<u16>,
    /// The keys of a command must share a slot. `false` for a replica set or a lone server.
    pub is_cluster: bool,
}

impl Layout {
    /// The index of this key's master.
    pub fn owner(&self, key: &[u8]) -> usize {
        self.owners[SlotId::from_key(key).index()].into()
    }
}

/// The databases that have keys, with the fields of their line in INFO keyspace.
pub(crate) fn keyspace(node: &mut NodeClient) -> Result<BTreeMap<u64, BTreeMap<String, u64>>> {
    node.fields(&["INFO", "keyspace"]).map(parse_keyspace)
}

/// As [`keyspace`], for a reply that was already received.
pub(super) fn parse_keyspace(fields: Fields) -> BTreeMap<u64, BTreeMap<String, u64>> {
    let stat = |(name, count): (String, String)| Some((name, count.parse().ok()?));
    let database = |(name, line): (String, String)| {
        Some((
            name.strip_prefix("db")?.parse().ok()?,
            parse_parts(&line).into_iter().filter_map(stat).collect(),
        ))
    };
    fields.into_iter().filter_map(database).collect()
}

/// The nodes that hold keys, as one server knows them. They may have failed, and may not cover all slots.
pub(crate) struct Masters {
    /// The address of the server that was asked.
    pub asked: String,
    /// The masters with slots, or the lone node itself.
    pub addresses: Vec<(String, u16)>,
    /// All nodes of the cluster or the replica set. `None` for a lone node.
    pub members: Option<Vec<NodeLine>>,
}

impl Masters {
    pub fn ask(address: &str, login: &Login) -> Result<Self> {
        let mut node = NodeClient::at(address, login)?;
        let members = node.members()?;
        if members.is_none() && node.is_sentinel()? {
            let (host, port) = parse_address(address)?;
            let own_port = node.port_behind_sentinel()?.filter(|own| *own != port).with_context(|| {
                format!("{address} is a Sentinel, which has no keys: name its master, or use sentinel://{address}/NAME")
            })?;
            // Through a tunnel, the member's own port may lead to a different server. A sentinel port
            // reports the member's id as its `run_id`.
            let own = address_text(&host, own_port);
            let id: String = NodeClient::at(&own, login)?.call(&["CLUSTER", "MYID"])?;
            ensure!(
                node.fields(&["INFO", "server"])?.get("run_id") == Some(&id),
                "{address} is a member's sentinel-port, but {own} is another server: name the member's own port"
            );
            return Self::ask(&own, login);
        }
        let as_master = |node: &NodeLine| (!node.slots.is_empty()).then(|| (node.host.clone(), node.port));
        let addresses = match &members {
            Some(nodes) => nodes.iter().filter_map(as_master).collect(),
            None => vec![parse_address(address)?],
        };
        Ok(Self { asked: address.to_owned(), addresses, members })
    }

    /// Connects to one master after the other, as the iterator advances.
    pub fn connect(&self, login: &Login) -> impl Iterator<Item = Result<NodeClient>> {
        self.addresses.iter().map(|(host, port)| NodeClient::connect(host, *port, login))
    }
}

/// The address of the master that a server replicates, from the fields of its INFO replication.
pub(crate) fn followed_master(info: &Fields) -> Option<String> {
    Some(address_text(info.get("master_host")?, info.get("master_port")?.parse().ok()?))
}

/// Makes this program use the time of the server at `address`, because the clock of the operator's machine
/// may be wrong. If the server cannot be reached, nothing changes: a later step reports that, if it needs the
/// server.
pub(crate) fn use_time_of(address: &str, login: &Login) {
    let Ok(mut client) = connect_for_writes(address, login) else { return };
    match client.call::<(i64, i64)>(&["TIME"]) {
        Ok((seconds, microseconds)) => {
            let time_ms = seconds.saturating_mul(1000).saturating_add(microseconds / 1000);
            set_cluster_offset_ms(Some(time_ms.saturating_sub_unsigned(uptime_us() / 1000)));
        }
        Err(error) => {
            eprintln!("WARNING: using this machine's clock, because the command TIME has failed: {error}")
        }
    }
}

/// Connects to `address`. If that is the own port of a replica set's member, connects to the master instead,
/// because members do not redirect clients.
pub(crate) fn connect_for_writes(address: &str, login: &Login) -> Result<NodeClient> {
    let mut node = NodeClient::at(address, login)?;
    if node.replica_set()?.is_none() {
        return Ok(node);
    }
    let (host, port) = Masters::ask(address, login)?.addresses.pop().with_context(|| {
        format!("the replica set of {address} has no master: first run holdfast cluster create")
    })?;
    NodeClient::connect(&host, port, login)
}

impl Servers {
    /// Reads `HOST:PORT`, `redis://[USER[:PASSWORD]@]HOST[:PORT]`, the same with `rediss`, or
    /// `sentinel://[USER[:PASSWORD]@]HOST:PORT,…/NAME`. The user and the password are those at the data
    /// servers.
    pub fn parse(text: &str, mut login: Login, sentinel_password: Option<&str>) -> Result<Self> {
        let (scheme, rest) = login.take_from_url(text);
        let (hosts, path) = rest.split_once('/').unwrap_or((rest, ""));
        let sentinels = match (scheme, path) {
            ("sentinel", "") => {
                bail!("sentinel://{hosts} lacks the master's name: sentinel://HOST:PORT,…/NAME")
            }
            ("sentinel", name) => Some((
                name.to_owned(),
                Login { user: None, password: sentinel_password.map(str::to_owned), ..login.clone() },
            )),
            ("", "") | ("redis" | "rediss", "" | "0") => None,
            ("redis" | "rediss", _) => {
                bail!("{scheme}://{rest} names a database, but all databases are copied: leave out /{path}")
            }
            ("", _) => bail!("there is no file or directory {rest}, and it is not HOST:PORT"),
            _ => bail!("{scheme}:// is not known: use redis://, rediss:// or sentinel://"),
        };
        let with_port = |host: &str| match parse_address(host) {
            Ok(_) => Ok(host.to_owned()),
            Err(error) if scheme.is_empty() => Err(error),
            Err(_) => Ok(format!("{host}:{}", if sentinels.is_some() { 26379 } else { 6379 })),
        };
        let known = hosts.split(',').map(with_port).collect::<Result<Vec<_>>>()?;
        let name = if sentinels.is_some() { format!("sentinel://{rest}") } else { known.join(",") };
        Ok(Self { name, login, sentinels, known: Mutex::new(known) })
    }

    /// As [`Self::parse`], for servers that are written to. The addresses of all members are recorded
    /// immediately, because the named member may fail. A server that does not answer is reported by the step
    /// that needs it.
    pub fn for_target(text: &str, login: &Login) -> Result<Self> {
        let this = Self::parse(text, login.clone(), None)?;
        let members = || {
            let run_id = |node: &mut NodeClient| node.fields(&["INFO", "server"]).ok()?.remove("run_id");
            let mut named = this.connect(&this.addresses()[0]).ok()?;
            let process = run_id(&mut named)?;
            let mut own = named.at_own_port(&this.login).ok()?;
            // If the connection goes through a tunnel to a `service-port`, the member's own address may lead
            // to a different server from here, so compare the run ids.
            if run_id(&mut own)? == process { own.members().ok()? } else { None }
        };
        let members = members().unwrap_or_default();
        this.known.lock().extend(members.iter().map(NodeLine::address));
        Ok(this)
    }

    /// The known addresses. Initially, these are the addresses that the operator named.
    pub fn addresses(&self) -> Vec<String> {
        self.known.lock().clone()
    }

    /// Whether Sentinels choose the master.
    pub fn has_sentinels(&self) -> bool {
        self.sentinels.is_some()
    }

    /// The master's name and the addresses of the Sentinels that were named, if Sentinels choose the master.
    pub fn sentinels(&self) -> Option<(String, Vec<String>)> {
        Some((self.sentinels.as_ref()?.0.clone(), self.known.lock().clone()))
    }

    /// A connection to one of the Sentinels.
    pub fn connect_to_sentinel(&self, address: &str) -> Result<NodeClient> {
        let (_, login) = self.sentinels.as_ref().context("there are no Sentinels")?;
        NodeClient::at_within(LOOK_TIMEOUT, address, login)
    }

    /// The server that was named, or the master that the Sentinels name.
    pub fn first(&self) -> Result<String> {
        if self.has_sentinels() {
            Ok(self.layout()?.masters.remove(0))
        } else {
            Ok(self.known.lock()[0].clone())
        }
    }

    /// See [`use_time_of`].
    pub fn use_their_time(&self) {
        if let Ok(address) = self.first() {
            use_time_of(&address, &self.login);
        }
    }

    /// A connection to one of the servers.
    pub fn connect(&self, address: &str) -> Result<NodeClient> {
        NodeClient::at(address, &self.login)
    }

    /// Asks the servers in turn until one knows a live master for each slot.
    pub fn layout(&self) -> Result<Layout> {
        self.ask_any(|address| self.ask(address))
    }

    /// Sends a command to the master of slot 0, and again after a failover. It must be safe to repeat.
    pub fn call_first_master<T: redis::FromRedisValue>(&self, args: &[&str]) -> Result<T> {
        through_failovers(|| self.connect(&self.layout()?.masters[0])?.call(args))
    }

    /// The total number of keys on these masters.
    pub fn key_count(&self, layout: &Layout) -> Result<u64> {
        layout.masters.iter().try_fold(0, |sum, address| {
            Ok(sum
                + keyspace(&mut self.connect(address)?)?
                    .values()
                    .filter_map(|it| it.get("keys"))
                    .sum::<u64>())
        })
    }

    /// The masters as the first server that answers knows them.
    pub fn masters(&self) -> Result<Masters> {
        self.ask_any(|address| {
            let masters = Masters::ask(address, &self.login)?;
            let members = masters.members.iter().flatten().map(NodeLine::address).collect();
            Ok((masters, members))
        })
    }

    /// Returns the first answer that any server gives. If that server is in a cluster, `ask` also returns the
    /// addresses of all nodes of the cluster.
    fn ask_any<T>(&self, ask: impl Fn(&str) -> Result<(T, Vec<String>)>) -> Result<T> {
        let known = self.addresses();
        let mut first_error = None;
        for address in &known {
            match ask(address) {
                Ok((answer, others)) => {
                    let mut all = self.known.lock();
                    *all = if others.is_empty() { known.clone() } else { others };
                    all.retain(|other| other != address);
                    all.insert(0, address.clone());
                    return Ok(answer);
                }
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        Err(first_error.unwrap_or_else(|| anyhow!("no server is named")))
    }

    /// The layout as this server knows it, and all nodes if it is in a cluster.
    fn ask(&self, address: &str) -> Result<(Layout, Vec<String>)> {
        let (host, port) = parse_address(address)?;
        let alone = |master| {
            Ok((
                Layout { masters: vec![master], owners: vec![0; SLOT_COUNT.into()], is_cluster: false },
                Vec::new(),
            ))
        };
        if let Some((name, _)) = &self.sentinels {
            let mut sentinel = self.connect_to_sentinel(address)?;
            let master: Option<(String, u16)> = sentinel
                .call(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", name])
                .context("if the Sentinel needs a password, give it in HOLDFAST_SENTINEL_PASSWORD")?;
            let (host, port) =
                master.with_context(|| format!("the Sentinel {address} knows no master called {name}"))?;
            return alone(address_text(&host, port));
        }
        let mut node = NodeClient::connect_within(LOOK_TIMEOUT, &host, port, &self.login)?;
        let Some(nodes) = node.members()? else {
            if let Some(own_port) = node.port_behind_sentinel()?.filter(|own| *own != port) {
                return self.ask(&address_text(&host, own_port));
            }
            let info = node.fields(&["INFO", "replication"])?;
            return alone(followed_master(&info).unwrap_or_else(|| address.to_owned()));
        };
        let mut masters: Vec<_> = nodes.iter().map(|node| (node.slot_numbers(), node)).collect();
        masters.retain(|(slots, _)| !slots.is_empty());
        masters.sort_by_key(|(slots, _)| slots[0]);
        let mut owners = vec![u16::MAX; SLOT_COUNT.into()];
        for (index, (slots, master)) in masters.iter().enumerate() {
            ensure!(
                !master.has("fail") && !master.has("fail?"),
                Failure::NoAnswer
                    .saying(format!("{address} reports that the master {} has failed", master.address()))
            );
            slots.iter().for_each(|slot| owners[usize::from(slot % SLOT_COUNT)] = index as u16);
        }
        ensure!(!masters.is_empty(), "{address} has no master yet: first run holdfast cluster create");
        ensure!(!owners.contains(&u16::MAX), "{address} reports that not all slots have a master");
        let masters = masters.iter().map(|(_, master)| master.address()).collect();
        let is_cluster = node.replica_set()?.is_none();
        Ok((Layout { masters, owners, is_cluster }, nodes.iter().map(|node| node.address()).collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_give_addresses_users_and_tls_and_no_password_is_in_the_name() {
        let parsed = |text| Servers::parse(text, Login::default(), None);
        let one = parsed("rediss://mover:a%40b@example.org").unwrap();
        assert_eq!(
            (&*one.name, one.login.auth_command()),
            ("example.org:6379", Some(vec!["AUTH", "mover", "a@b"]))
        );
        assert!(one.login.uses_tls() && !one.has_sentinels());
        let watched = parsed("sentinel://:secret@a:1,[::1]:2,b/main").unwrap();
        assert_eq!(*watched.known.lock(), ["a:1", "[::1]:2", "b:26379"]);
        assert_eq!(watched.name, "sentinel://a:1,[::1]:2,b/main");
        for wrong in ["7000", "http://a:1", "redis://a:1/3", "sentinel://a:1", "/no/dump.rdb"] {
            assert!(parsed(wrong).is_err(), "{wrong}");
        }
    }
}
