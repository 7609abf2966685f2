//! The programs that are measured: holdfast, and the peers of `--peer`. They are chosen once, at the start.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use anyhow::{Context as _, Result, ensure};
use holdfast_harness::peers::{self, Family, Peer};

/// The programs with their names in reports. holdfast is the first.
static CHOSEN: OnceLock<Vec<(Peer, String)>> = OnceLock::new();

/// One of the programs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// This build of holdfast, or the one that `HOLDFAST_TEST_BINARIES` names.
    Holdfast,
    /// The peer with this index.
    Peer(usize),
}

impl Kind {
    /// The peer of the sections that compare only two servers.
    pub const FIRST_PEER: Self = Self::Peer(0);
    /// The two servers of such a section, in the order of the report.
    pub const BOTH: [Self; 2] = [Self::Holdfast, Self::FIRST_PEER];

    /// holdfast and all peers, in the order of the report.
    pub fn all() -> Vec<Self> {
        std::iter::once(Self::Holdfast).chain((0..chosen().len() - 1).map(Self::Peer)).collect()
    }

    /// Its index in [`Self::all`].
    pub fn index(self) -> usize {
        match self {
            Self::Holdfast => 0,
            Self::Peer(index) => index + 1,
        }
    }

    /// The program.
    pub fn program(self) -> &'static Peer {
        &chosen()[self.index()].0
    }

    /// The program's name in reports. A peer's name includes its version.
    pub fn name(self) -> &'static str {
        &chosen()[self.index()].1
    }

    /// Whether it is a build of holdfast. A peer may be one, too.
    pub fn is_holdfast(self) -> bool {
        self.program().family == Family::Holdfast
    }
}

fn chosen() -> &'static [(Peer, String)] {
    CHOSEN.get().expect("the programs are chosen at the start")
}

/// Chooses the peers in `names`, or the newest peers if `names` is empty.
///
/// # Errors
/// When a name is no server, or no peer is installed.
pub fn choose(names: &[String]) -> Result<()> {
    let named = |name: &String| {
        let wrong = || format!("--peer {name}: its --version is not that of Valkey, Redis or holdfast");
        Peer::named(name).with_context(wrong)
    };
    let peers =
        if names.is_empty() { peers::newest() } else { names.iter().map(named).collect::<Result<_>>()? };
    ensure!(!peers.is_empty(), "neither valkey-server nor redis-server is installed; name one with --peer");
    let holdfast = match other_build() {
        Some(path) => Peer::at(&path).with_context(|| format!("cannot run {}", path.display()))?,
        None => {
            let myself = std::env::current_exe().context("cannot find my own binary")?;
            Peer::for_this_build(myself.to_str().context("the path of this binary is not UTF-8")?)
        }
    };
    let with_name = |peer: Peer| {
        let name = if peer.family == Family::Holdfast { peer.program.clone() } else { peer.to_string() };
        (peer, name)
    };
    let all = std::iter::once((holdfast, "holdfast".to_owned())).chain(peers.into_iter().map(with_name));
    CHOSEN.get_or_init(|| all.collect());
    Ok(())
}

/// The program to measure instead of this build: the one in the directory that the environment variable
/// `HOLDFAST_TEST_BINARIES` names. `None` when it is not set.
fn other_build() -> Option<PathBuf> {
    std::env::var_os("HOLDFAST_TEST_BINARIES").map(|directory| Path::new(&directory).join("holdfast"))
}

/// The versions of all programs, and holdfast's commit, for a report.
pub fn versions() -> String {
    let build = match other_build() {
        Some(path) => format!("the build in {}", path.display()),
        None if cfg!(debug_assertions) => format!("{}, **debug build: the figures mean nothing**", commit()),
        None => format!("{}, optimised build", commit()),
    };
    let peers: Vec<Peer> = chosen()[1..].iter().map(|(peer, _)| peer.clone()).collect();
    let tool = |name| output_of(Command::new(name).arg("--version")).unwrap_or_else(|| format!("no {name}"));
    let (holdfast, peers) = (Kind::Holdfast.program(), peers::listed(&peers));
    format!("{holdfast} ({build}) beside {peers}; {}, {}", tool("redis-benchmark"), tool("redis-cli"))
}

/// The commit of the sources that this binary was built from. git is asked at run time, because a build
/// script would relink all tests after each commit. The sources may have changed since the build; the result
/// then says so.
fn commit() -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let git = |args: &[&str]| {
        let sources = ["--", "*.rs", "*.json", "*.toml", "Cargo.lock"];
        output_of(Command::new("git").arg("-C").arg(&root).args(args).args(sources))
    };
    let head = output_of(Command::new("git").arg("-C").arg(&root).args(["rev-parse", "--short", "HEAD"]));
    let (Some(head), Some(changes), Some(files)) =
        (head, git(&["status", "--porcelain"]), git(&["ls-files"]))
    else {
        return "unknown commit".to_owned();
    };
    let changed_at = |path: &Path| path.metadata().and_then(|file| file.modified()).ok();
    let built_at = changed_at(Path::new(&Kind::Holdfast.program().program));
    if files.lines().any(|file| changed_at(&root.join(file)) > built_at) {
        format!("commit {head}, **but built before the last change of its sources**")
    } else if changes.is_empty() {
        format!("commit {head}")
    } else {
        format!("commit {head} **with changes**")
    }
}

fn output_of(command: &mut Command) -> Option<String> {
    let output = command.output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
