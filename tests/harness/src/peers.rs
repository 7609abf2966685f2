//! Finds the servers to compare holdfast with: Valkey, the newest Redis, and the redis-server in `PATH`.
//! `.ci/install` installs the first two below `$HOLDFAST_PEERS`, as `valkey/bin/valkey-server` and
//! `redis/bin/redis-server`. A server that is not there is looked for in `PATH`.

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Where the newest peers are, unless `HOLDFAST_PEERS` names another directory.
const DIRECTORY: &str = "/opt/holdfast-peers";

/// The project that a server program comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Family {
    /// A build of holdfast.
    Holdfast,
    /// Valkey.
    Valkey,
    /// Redis.
    Redis,
}

impl Family {
    /// Its name, as `--version` prints it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Holdfast => "holdfast",
            Self::Valkey => "Valkey",
            Self::Redis => "Redis",
        }
    }
}

/// A server program on this machine. It is shown as `Valkey 9.1.0`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Peer {
    /// Its project.
    pub family: Family,
    /// Its version, such as `9.1.0`.
    pub version: String,
    /// Its path, or its name in `PATH`.
    pub program: String,
}

impl Peer {
    /// A program that was built together with this one.
    pub fn for_this_build(program: &str) -> Self {
        let version = env!("CARGO_PKG_VERSION").to_owned();
        Self { family: Family::Holdfast, version, program: program.to_owned() }
    }

    /// Asks this program for its version. `None` when it cannot be started, or is no server that we know.
    pub fn at(program: impl AsRef<Path>) -> Option<Self> {
        let program = program.as_ref().to_str()?;
        let output = Command::new(program).arg("--version").stdin(Stdio::null()).output().ok()?;
        Self::from_version_line(program, &String::from_utf8_lossy(&output.stdout))
    }

    fn from_version_line(program: &str, line: &str) -> Option<Self> {
        let (family, version) = match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["holdfast", version, ..] => (Family::Holdfast, version),
            ["Valkey", "server", version, ..] => (Family::Valkey, version.strip_prefix("v=")?),
            ["Redis", "server", version, ..] => (Family::Redis, version.strip_prefix("v=")?),
            _ => return None,
        };
        Some(Self { family, version: version.to_owned(), program: program.to_owned() })
    }

    /// The peer that a user means by `valkey`, by `redis`, or by the name or path of a program.
    pub fn named(name: &str) -> Option<Self> {
        match name {
            "valkey" => valkey(),
            "redis" => newest_redis(),
            program => Self::at(program),
        }
    }

    /// The command line that starts a node. The node's options follow it.
    pub fn command(&self) -> Vec<&str> {
        let is_server = self.family != Family::Holdfast || self.program.ends_with("holdfast-server");
        if is_server { vec![&self.program] } else { vec![&self.program, "server"] }
    }

    /// Whether it is at least the version whose commands holdfast has: Valkey 9.1 or Redis 8.8.
    pub fn is_recent(&self) -> bool {
        let numbers: Vec<u32> = self.version.split('.').map_while(|part| part.parse().ok()).collect();
        match self.family {
            Family::Holdfast => true,
            Family::Valkey => numbers >= vec![9, 1],
            Family::Redis => numbers >= vec![8, 8],
        }
    }
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.family.name(), self.version)
    }
}

fn find(folder: &str, program: &str) -> Option<Peer> {
    Peer::at(installed(folder, program)).or_else(|| Peer::at(program))
}

/// The directory of what the tests need and the system does not have.
pub fn directory() -> PathBuf {
    std::env::var_os("HOLDFAST_PEERS").map_or_else(|| DIRECTORY.into(), PathBuf::from)
}

/// Where `.ci/install` installs this program.
pub fn installed(folder: &str, program: &str) -> PathBuf {
    directory().join(folder).join("bin").join(program)
}

/// Valkey's server.
pub fn valkey() -> Option<Peer> {
    find("valkey", "valkey-server")
}

/// The newest redis-server. Where only the one in `PATH` is installed, it is that one.
pub fn newest_redis() -> Option<Peer> {
    find("redis", "redis-server")
}

/// The redis-server in `PATH`, usually Debian's.
pub fn installed_redis() -> Option<Peer> {
    Peer::at("redis-server")
}

/// Valkey and the newest Redis, each if it is installed.
pub fn newest() -> Vec<Peer> {
    valkey().into_iter().chain(newest_redis()).collect()
}

/// The names and versions of these peers, for a report.
pub fn listed(peers: &[Peer]) -> String {
    peers.iter().map(Peer::to_string).collect::<Vec<_>>().join(" and ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_known_by_its_version_line() {
        let peer = |line| Peer::from_version_line("program", line);
        let valkey = peer("Valkey server v=9.1.0 sha=30d80890:0 malloc=jemalloc-5.3.0").unwrap();
        assert_eq!((valkey.to_string().as_str(), valkey.is_recent()), ("Valkey 9.1.0", true));
        assert!(!peer("Redis server v=7.0.15 sha=00000000:0").unwrap().is_recent());
        assert!(peer("Redis server v=8.10.1 sha=00000000:0").unwrap().is_recent());
        assert_eq!(peer("holdfast 1.0.0").unwrap().command(), ["program", "server"]);
        assert_eq!(peer("GNU bash, version 5.2"), None);
    }
}
