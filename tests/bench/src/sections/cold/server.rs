//! The servers that the section compares, and the cost of a load on one of them.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_harness::client::{Client, Reply};
use holdfast_harness::memory_limit::MemoryLimit;
use holdfast_harness::peers;
use holdfast_harness::ports::free_port;

use crate::load_generator::{self, Class, Until};
use crate::machine::{cpu_seconds, written_bytes};
use crate::programs::Kind;
use crate::sections::context::SectionContext;

/// `maxmemory` at full scale.
pub const MAXMEMORY_BYTES: u64 = 256 << 20;
/// The memory that the manual asks for with this `maxmemory`. It includes the page cache, which would
/// otherwise hide every read.
pub const CGROUP_BYTES: u64 = 2 * MAXMEMORY_BYTES + (128 << 20);
/// How long a start or a checkpoint may take.
const TIMEOUT: Duration = Duration::from_secs(600);

/// One of the compared servers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Subject {
    /// holdfast with `maxdata`, in the cgroup.
    Cold,
    /// holdfast without any limit.
    InMemory,
    /// Kvrocks, in the cgroup.
    Kvrocks,
}

impl Subject {
    /// The subjects that are installed.
    pub fn all() -> Vec<Self> {
        [Self::Cold, Self::InMemory].into_iter().chain(kvrocks().exists().then_some(Self::Kvrocks)).collect()
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Cold => "holdfast with maxdata",
            Self::InMemory => "holdfast, all in memory",
            Self::Kvrocks => "Kvrocks",
        }
    }
}

fn kvrocks() -> PathBuf {
    peers::installed("kvrocks", "kvrocks")
}

/// What a load has cost the server.
#[derive(Clone, Copy)]
pub struct Cost {
    /// Processor time for each request, in µs.
    pub processor_us: f64,
    /// Bytes written to the disk for each request; NaN if the kernel does not report them.
    pub written_bytes: f64,
    /// The longest time that a request has waited for its reply, in ms.
    pub longest_ms: f64,
}

/// A running server, which is killed when it is dropped.
pub struct ColdServer {
    pub subject: Subject,
    port: u16,
    command: Command,
    child: Child,
    directory: PathBuf,
    /// `None` for [`Subject::InMemory`], and if this process may not create a cgroup.
    pub limit: Option<MemoryLimit>,
}

impl ColdServer {
    /// Starts a lone node.
    pub fn start(context: &SectionContext<'_>, subject: Subject) -> Result<Self> {
        let port = free_port();
        let directory = context.below.join(format!("cold-{port}"));
        std::fs::create_dir(&directory).context("cannot make a data directory")?;
        let limit =
            (subject != Subject::InMemory).then(|| MemoryLimit::new(port, CGROUP_BYTES).ok()).flatten();
        let mut words = Vec::from_iter(limit.iter().flat_map(MemoryLimit::wrapper));
        match subject {
            Subject::Kvrocks => words.push(kvrocks().display().to_string()),
            _ => words.extend(Kind::Holdfast.program().command().into_iter().map(str::to_owned)),
        }
        let mut command = Command::new(&words[0]);
        command
            .args(&words[1..])
            .args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--dir"])
            .arg(&directory);
        if subject == Subject::Cold {
            // The slots themselves take some megabytes, at any scale.
            let maxmemory = context.count(MAXMEMORY_BYTES).max(8 << 20);
            command.args(["--maxmemory", &maxmemory.to_string(), "--maxdata", &(16 * maxmemory).to_string()]);
        }
        let log = File::create(directory.join("output"))?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let child = command.spawn().with_context(|| format!("cannot start {}", subject.name()))?;
        let mut server = Self { subject, port, command, child, directory, limit };
        server.wait_until_serves()?;
        Ok(server)
    }

    fn wait_until_serves(&mut self) -> Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        while !self.ask(&["PING"]).is_ok_and(|reply| reply.is_pong()) {
            if let Some(status) = self.child.try_wait()? {
                let log = std::fs::read_to_string(self.directory.join("output"))?;
                bail!("{} ended with {status}:\n{log}", self.subject.name());
            }
            ensure!(Instant::now() < deadline, "{} does not answer after {TIMEOUT:?}", self.subject.name());
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    }

    /// Sends a command on a new connection.
    pub fn ask(&self, args: &[&str]) -> Result<Reply> {
        let mut client = Client::connect(self.port)?;
        client.set_timeout(TIMEOUT);
        Ok(client.try_call(args)?)
    }

    /// A number from holdfast's INFO.
    pub fn number(&self, name: &str) -> Result<f64> {
        Ok(Client::connect(self.port)?.info(name))
    }

    /// Sends `count` requests.
    pub fn load(&self, class: Class<'_>, count: u64) -> Result<Cost> {
        let pid = self.child.id();
        let written = || written_bytes(pid).map_or(f64::NAN, |bytes| bytes as f64);
        let (seconds_before, written_before) = (cpu_seconds(pid)?, written());
        let outcome = load_generator::run(self.port, 1, &mut [class], Until::Requests(count))
            .with_context(|| format!("the load on {}", self.subject.name()))?;
        Ok(Cost {
            processor_us: (cpu_seconds(pid)? - seconds_before) * 1e6 / count as f64,
            written_bytes: (written() - written_before) / count as f64,
            longest_ms: outcome.latency_us(0, 1.0) / 1000.0,
        })
    }

    /// Kills the server and starts it again. Returns the processor seconds until it serves.
    pub fn restart(&mut self) -> Result<f64> {
        self.child.kill()?;
        self.child.wait()?;
        self.child = self.command.spawn()?;
        self.wait_until_serves()?;
        cpu_seconds(self.child.id())
    }
}

impl Drop for ColdServer {
    fn drop(&mut self) {
        let removed = self
            .child
            .kill()
            .and_then(|()| self.child.wait())
            .and_then(|_| std::fs::remove_dir_all(&self.directory));
        if let Err(error) = removed {
            eprintln!("holdfast-bench: {} cannot be removed: {error}", self.directory.display());
        }
    }
}
