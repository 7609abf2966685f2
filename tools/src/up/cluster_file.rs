//! FORMAT: the nodes of a local cluster, as `cluster.json` in its directory. Only `holdfast up` and
//! `holdfast down` read it.
//!
//! ```text
//! {
//!   "version": 1,
//!   "host": "127.0.0.1",
//!   "first_port": 7000,
//!   "masters": 3,
//!   "replicas": 1,
//!   "formed": true
//! }
//! ```
//!
//! For a replica set, the file lists one master with two replicas, and has `"replica_set": "main"` before
//! `formed`.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_server::platform::replace_file;
use serde::{Deserialize, Serialize};

use super::arguments::UpArguments;

const CONFIG_VERSION: u32 = 1;

/// The number and the addresses of the nodes.
#[derive(Serialize, Deserialize, PartialEq, Eq, Debug)]
pub(super) struct LocalClusterConfig {
    version: u32,
    pub(super) host: String,
    pub(super) first_port: u16,
    pub(super) masters: u16,
    pub(super) replicas: u16,
    /// The name of the replica set; `None` for a cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) replica_set: Option<String>,
    /// Whether the cluster was formed. Until then the next `up` forms it.
    pub(super) formed: bool,
}

impl LocalClusterConfig {
    fn path(dir: &Path) -> PathBuf {
        dir.join("cluster.json")
    }

    pub(super) fn load(dir: &Path) -> Result<Option<Self>> {
        let path = Self::path(dir);
        let text = match fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error).with_context(|| format!("cannot read {}", path.display())),
        };
        let config: Self =
            serde_json::from_str(&text).with_context(|| format!("{} is damaged", path.display()))?;
        ensure!(config.version <= CONFIG_VERSION, "{} was written by a newer holdfast", path.display());
        Ok(Some(config))
    }

    pub(super) fn save(&self, dir: &Path) -> Result<()> {
        let path = Self::path(dir);
        replace_file(&path, &serde_json::to_vec_pretty(self)?)
            .with_context(|| format!("cannot write {}", path.display()))
    }

    pub(super) fn ports(&self) -> impl Iterator<Item = u16> {
        let count = self.masters * (1 + self.replicas);
        self.first_port..self.first_port + count
    }

    /// The service port and the Sentinel port of the member on `port`; `None` in a cluster.
    pub(super) fn set_ports(&self, port: u16) -> Option<[u16; 2]> {
        let count = self.masters * (1 + self.replicas);
        self.replica_set.as_ref().map(|_| [port + count, port + 2 * count])
    }

    /// The members of each shard, the master first, as indexes into [`Self::ports`].
    pub(super) fn shards(&self) -> Vec<Vec<usize>> {
        let (masters, nodes) = (usize::from(self.masters), self.ports().count());
        (0..masters).map(|master| (master..nodes).step_by(masters).collect()).collect()
    }
}

/// The cluster stored in `--dir`, which no argument may contradict; a new one if the directory has none.
pub(super) fn config_for(arguments: &UpArguments) -> Result<LocalClusterConfig> {
    let UpArguments { replica_set, masters, replicas, host, port, dir, .. } = arguments;
    let found = LocalClusterConfig::load(dir)?;
    let new = LocalClusterConfig {
        version: CONFIG_VERSION,
        host: "127.0.0.1".to_owned(),
        first_port: 7000,
        masters: if replica_set.is_some() { 1 } else { 3 },
        replicas: if replica_set.is_some() { 2 } else { 1 },
        replica_set: None,
        formed: false,
    };
    let base = found.as_ref().unwrap_or(&new);
    let wanted = LocalClusterConfig {
        host: host.as_ref().unwrap_or(&base.host).clone(),
        first_port: port.unwrap_or(base.first_port),
        masters: masters.unwrap_or(base.masters),
        replicas: replicas.unwrap_or(base.replicas),
        replica_set: replica_set.clone().or_else(|| base.replica_set.clone()),
        ..*base
    };
    if let Some(found) = found.filter(|found| *found != wanted) {
        let kind = match &found.replica_set {
            Some(name) => format!("the replica set {name}"),
            None => format!("a cluster of {} masters with {} replicas each", found.masters, found.replicas),
        };
        bail!(
            "{0} holds {kind} at {1} from port {2}. To start it: holdfast up --dir {0}. To start a \
             different set of nodes, use another --dir",
            dir.display(),
            found.host,
            found.first_port,
        );
    }
    Ok(wanted)
}

/// Refuses a layout that `up` does not create, and tells the user what holdfast calls the equivalent layout.
pub(super) fn check_layout(arguments: &UpArguments) -> Result<()> {
    const SET: &str = "holdfast up --replica-set";
    let UpArguments { replica_set, masters, replicas, sentinel, .. } = arguments;
    ensure!(
        !sentinel,
        "there are no separate Sentinels: each member of a replica set answers as a Sentinel. Run {SET}"
    );
    match (replica_set, masters, replicas) {
        (Some(_), None | Some(1), None | Some(2)) | (None, None | Some(3..), _) => Ok(()),
        (Some(_), ..) => bail!(
            "--replica-set starts one master and two replicas: leave out --masters and --replicas. More \
             members join with holdfast cluster add. Several masters are a cluster: for that, leave out \
             --replica-set"
        ),
        (None, Some(1), Some(0)) => bail!(
            "one master without replicas is a lone node, which holdfast up does not start. Run holdfast \
             server"
        ),
        (None, Some(1), _) => bail!("one master with replicas is a replica set. Run {SET}"),
        (None, Some(masters), _) => bail!(
            "--masters {masters} is refused: failover needs a majority of masters, and with fewer than \
             three the loss of one machine leaves no majority. Use at least three masters; or, for one \
             master with replicas, run {SET}"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_known_cluster_has_the_text_that_it_had_in_version_1() {
        const TEXT: &str = r#"{
  "version": 1,
  "host": "127.0.0.1",
  "first_port": 7000,
  "masters": 3,
  "replicas": 1,
  "formed": true
}"#;
        let directory = tempfile::tempdir().unwrap();
        let config = LocalClusterConfig {
            version: 1,
            host: "127.0.0.1".to_owned(),
            first_port: 7000,
            masters: 3,
            replicas: 1,
            replica_set: None,
            formed: true,
        };
        config.save(directory.path()).unwrap();
        assert_eq!(fs::read_to_string(directory.path().join("cluster.json")).unwrap(), TEXT);
        assert_eq!(LocalClusterConfig::load(directory.path()).unwrap(), Some(config));
    }

    #[test]
    fn each_master_gets_its_replicas() {
        let config = LocalClusterConfig {
            version: 1,
            host: String::new(),
            first_port: 7000,
            masters: 3,
            replicas: 2,
            replica_set: None,
            formed: false,
        };
        assert_eq!(config.shards(), [[0, 3, 6], [1, 4, 7], [2, 5, 8]]);
        assert_eq!(config.ports().count(), 9);
    }
}
