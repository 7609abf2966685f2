//! Handles the source's Sentinels during the switch to the target. Before the switch, the Sentinels must
//! agree on the master. They also report replicas that the master does not list. After the switch they must
//! forget the master. Otherwise they would keep sending clients to the source, and could promote a replica
//! that was down during the switch and so was not blocked from accepting writes.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, ensure};

use crate::client::nodes::{NodeClient, address_text};
use crate::client::servers::Servers;

/// What a Sentinel says about one server.
type Entry = BTreeMap<String, String>;

fn field<'e>(entry: &'e Entry, name: &str) -> &'e str {
    entry.get(name).map_or("", String::as_str)
}

/// A server's address; `None` for the import's own connection, which has no port.
fn address_of(entry: &Entry) -> Option<String> {
    let port = field(entry, "port").parse().ok().filter(|port| *port > 0)?;
    Some(address_text(field(entry, "ip"), port))
}

/// A reachable Sentinel that monitors the master.
struct Sentinel {
    client: NodeClient,
    master: Entry,
}

/// All Sentinels of one master: the ones that the operator named, and the ones known to them.
#[derive(Default)]
pub(super) struct Sentinels {
    name: String,
    /// The Sentinels that the operator named come first.
    watching: Vec<Sentinel>,
    /// Addresses of unreachable Sentinels, each with the reason.
    silent: Vec<(String, String)>,
    /// The replicas known to any Sentinel.
    pub replicas: BTreeSet<String>,
}

impl Sentinels {
    /// Queries the Sentinels, without changing anything. The result is empty unless the source was given as a
    /// `sentinel://` URL.
    pub fn find(source: &Servers) -> Self {
        let Some((name, mut addresses)) = source.sentinels() else { return Self::default() };
        let mut this = Self { name, ..Self::default() };
        let mut ids = BTreeSet::new();
        let mut next = 0;
        while let Some(address) = addresses.get(next).cloned() {
            next += 1;
            match this.ask(source, &address, &mut ids) {
                Ok(others) => {
                    let new: Vec<_> = others.into_iter().filter(|other| !addresses.contains(other)).collect();
                    addresses.extend(new);
                }
                Err(error) => this.silent.push((address, format!("{error:#}"))),
            }
        }
        this
    }

    /// Adds a Sentinel, unless it is known under another address or does not monitor the master. Returns the
    /// other Sentinels that it knows.
    fn ask(&mut self, source: &Servers, address: &str, ids: &mut BTreeSet<String>) -> Result<Vec<String>> {
        let mut client = source.connect_to_sentinel(address)?;
        let masters: Vec<Entry> = client.call(&["SENTINEL", "MASTERS"])?;
        let master = masters.into_iter().find(|master| field(master, "name") == self.name);
        let id: String = client.call(&["SENTINEL", "MYID"])?;
        let (Some(master), false) = (master, ids.contains(&id)) else { return Ok(Vec::new()) };
        let replicas: Vec<Entry> = client.call(&["SENTINEL", "REPLICAS", &self.name])?;
        let others: Vec<Entry> = client.call(&["SENTINEL", "SENTINELS", &self.name])?;
        ids.insert(id);
        self.replicas.extend(replicas.iter().filter_map(address_of));
        self.watching.push(Sentinel { client, master });
        Ok(others
            .iter()
            .filter(|other| !ids.contains(field(other, "runid")))
            .filter_map(address_of)
            .collect())
    }

    /// Checks that all Sentinels name this master, and that the unreachable ones could not elect another.
    pub fn check(&self, master: &str) -> Result<()> {
        let mut known = 0;
        for Sentinel { client, master: entry } in &self.watching {
            let sentinel = &client.address;
            let named = address_of(entry).unwrap_or_default();
            ensure!(
                !field(entry, "flags").contains("failover_in_progress"),
                "the Sentinel {sentinel} is replacing the master (a failover is in progress)"
            );
            ensure!(
                named == master,
                "the Sentinel {sentinel} names {named} as the master, and the import follows {master}. If this \
                 persists, correct or stop the Sentinel that is wrong"
            );
            known = known.max(1 + field(entry, "num-other-sentinels").parse::<usize>().unwrap_or(0));
        }
        let silent: Vec<&str> = self.silent.iter().map(|(_, why)| why.as_str()).collect();
        ensure!(
            self.name.is_empty() || 2 * self.watching.len() >= known.max(1),
            "only {} of {known} Sentinels answer, and the others could replace the master unnoticed ({}). \
             Name more Sentinels in --from; SENTINEL RESET {} makes a Sentinel forget those that are gone \
             for good",
            self.watching.len(),
            silent.join("; "),
            self.name
        );
        Ok(())
    }

    /// Makes the Sentinels forget the master. Returns lines for the operator.
    pub fn release(mut self) -> Result<Vec<String>> {
        let name = &self.name;
        let mut lines = Vec::new();
        // The Sentinels that the operator named are handled last, so that after an interruption the next run
        // can still find the other Sentinels through them.
        for Sentinel { client, .. } in self.watching.iter_mut().rev() {
            client.call::<()>(&["SENTINEL", "REMOVE", name]).with_context(|| {
                format!(
                    "the switch is done, but the Sentinels still name the old master to clients: send \
                     each Sentinel the command SENTINEL REMOVE {name}"
                )
            })?;
        }
        if let Some(Sentinel { master, .. }) = self.watching.first() {
            let [ip, port, quorum] = ["ip", "port", "quorum"].map(|name| field(master, name));
            let addresses: Vec<&str> = self.watching.iter().map(|one| one.client.address.as_str()).collect();
            lines.push(format!(
                "the Sentinels {} have forgotten {name}. Their previous setting was: SENTINEL MONITOR {name} {ip} {port} {quorum}",
                addresses.join(", ")
            ));
        }
        lines.extend(self.silent.iter().map(|(address, why)| {
            format!("warning: the Sentinel {address} may still name the old master. Stop it, or send it SENTINEL REMOVE {name} ({why})")
        }));
        Ok(lines)
    }
}
