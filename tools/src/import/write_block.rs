//! FORMAT: the write block that keeps clients from writing to the source after the switch, so that source and
//! target never both accept writes. It is `min-replicas-to-write 100000` at the masters and at their
//! replicas, which a failover may promote. The import first notes their old settings at the target.
//!
//! ```text
//! note = (address " " min-replicas-to-write " " min-replicas-max-lag ";")…
//! ```

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, ensure};

use super::sentinels::Sentinels;
use crate::client::errors::Failure;
use crate::client::nodes::{NodeClient, address_text};
use crate::client::servers::{Layout, Servers, followed_master};

/// The name of the pseudo-stream whose position stores the note with the servers' settings from before the
/// write block.
pub(super) const STREAM: &str = "fence";
const SETTINGS: [&str; 2] = ["min-replicas-to-write", "min-replicas-max-lag"];
const RAISED: [&str; 2] = ["100000", "10"];

/// The servers that are to be write-blocked.
#[derive(Default)]
pub(super) struct WriteBlock {
    pub masters: Vec<NodeClient>,
    pub replicas: Vec<NodeClient>,
    /// The Sentinels that could promote one of these servers.
    pub sentinels: Sentinels,
    /// The servers' settings before the write block, in the format given in the module docs.
    pub note: String,
    /// Warnings about servers where the write block may not hold.
    pub warnings: Vec<String>,
}

impl WriteBlock {
    /// Finds the servers and reads their settings. Nothing is changed.
    pub fn plan(source: &Servers, layout: &Layout) -> Result<Self> {
        let mut block = Self { sentinels: Sentinels::find(source), ..Self::default() };
        for address in &layout.masters {
            block.sentinels.check(address)?;
            let mut master = source.connect(address)?;
            let info = master.fields(&["INFO", "replication"])?;
            let connected: BTreeSet<String> = info.values().filter_map(|line| replica_in(line)).collect();
            for replica in connected.union(&block.sentinels.replicas) {
                match source.connect(replica) {
                    Ok(mut client) => {
                        if connected.contains(replica) || is_related(&mut client, address, &info)? {
                            block.replicas.push(client)
                        } else {
                            block.warnings.push(format!(
                                "{replica} is not write-blocked: the Sentinels list it as a replica, but \
                                 it is not related to the master by replication"
                            ))
                        }
                    }
                    // The replica is running and could be promoted, so it must not stay writable.
                    Err(error) if !Failure::of(&error).is_unreachable() => {
                        return Err(error.context(
                            "a replica cannot be write-blocked (made to refuse writes); the import's user \
                             must exist on each server",
                        ));
                    }
                    Err(error) => block.warnings.push(format!(
                        "the replica {replica} is not write-blocked, so it must not become master: {error:#}"
                    )),
                }
            }
            block.masters.push(master);
        }
        for node in block.masters.iter_mut().chain(&mut block.replicas) {
            block.note += &node.address;
            for name in SETTINGS {
                let (_, value): (String, u64) = node
                    .call(&["CONFIG", "GET", name])
                    .context("the switch needs the CONFIG command at the source")?;
                // Refuse a server that is already write-blocked, because the settings recorded for restoring
                // it later would be the write block itself.
                ensure!(
                    value.to_string() != RAISED[0],
                    "{} is write-blocked by an earlier switch: to lift the block, send it CONFIG SET {name} 0",
                    node.address
                );
                block.note += &format!(" {value}");
            }
            block.note.push(';');
        }
        Ok(block)
    }

    /// Blocks writes at the replicas, or at the masters.
    pub fn raise(&mut self, at_masters: bool) -> Result<()> {
        for node in if at_masters { &mut self.masters } else { &mut self.replicas } {
            if !set(node, RAISED)? {
                let address = &node.address;
                self.warnings.push(format!(
                    "CONFIG REWRITE has failed at {address}: after a restart that server accepts writes again"
                ));
            }
        }
        Ok(())
    }
}

/// Whether a server replicates this master or shares its history. Sentinels never forget a replica, so its
/// address may belong to an unrelated server by now.
fn is_related(server: &mut NodeClient, master: &str, of_master: &BTreeMap<String, String>) -> Result<bool> {
    let info = server.fields(&["INFO", "replication"])?;
    let ids = |info: &BTreeMap<String, String>| -> BTreeSet<String> {
        let ids = ["master_replid", "master_replid2"].into_iter().filter_map(|name| info.get(name).cloned());
        ids.filter(|id| id.bytes().any(|digit| digit != b'0')).collect()
    };
    Ok(followed_master(&info).is_some_and(|followed| followed == master)
        || !ids(&info).is_disjoint(&ids(of_master)))
}

/// The address in a line of INFO replication about a replica. The import's own connection has no port.
fn replica_in(line: &str) -> Option<String> {
    let (host, rest) = line.strip_prefix("ip=")?.split_once(",port=")?;
    let port: u16 = rest.split(',').next()?.parse().ok()?;
    (port > 0).then(|| address_text(host, port))
}

/// Sets `SETTINGS` to `values`. Returns whether they were also written to the configuration file.
fn set(node: &mut NodeClient, values: [&str; 2]) -> Result<bool> {
    for (name, value) in SETTINGS.into_iter().zip(values) {
        node.call::<()>(&["CONFIG", "SET", name, value])?;
    }
    Ok(node.call::<()>(&["CONFIG", "REWRITE"]).is_ok())
}

/// The servers of a note, and their settings before the write block. The masters come first.
pub(super) fn servers_in(note: &str) -> impl Iterator<Item = (&str, [&str; 2])> {
    note.split(';').filter_map(|server| match server.split(' ').collect::<Vec<_>>()[..] {
        [address, replicas, lag] => Some((address, [replicas, lag])),
        _ => None,
    })
}

/// Restores the settings of the servers in a note, and ends their pause.
///
/// # Errors
/// When some servers cannot be reached. The message says what to do on those servers by hand. The other
/// servers are restored.
pub(super) fn lift(source: &Servers, note: &str) -> Result<()> {
    let lift = |(address, values): (&str, [&str; 2])| {
        let lifted = source.connect(address).and_then(|mut node| {
            set(&mut node, values)?;
            node.call::<()>(&["CLIENT", "UNPAUSE"])
        });
        let by_hand = format!("CONFIG SET {} {}", SETTINGS[0], values[0]);
        lifted.err().map(|error| {
            format!("{address} may refuse writes until you send it {by_hand} and CONFIG REWRITE ({error:#})")
        })
    };
    let failed: Vec<String> = servers_in(note).filter_map(lift).collect();
    ensure!(failed.is_empty(), "{}", failed.join("; "));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_of_version_1_is_read_and_replicas_are_found() {
        assert_eq!(
            servers_in("a:1 0 10;[::1]:2 1 5;").collect::<Vec<_>>(),
            [("a:1", ["0", "10"]), ("[::1]:2", ["1", "5"])]
        );
        let found =
            ["ip=::1,port=7,state=online", "ip=10.0.0.1,port=0,state=online", "master"].map(replica_in);
        assert_eq!(found, [Some("[::1]:7".to_owned()), None, None]);
    }
}
