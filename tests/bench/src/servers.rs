//! holdfast and its peers as real processes: free ports, directories of their own, stopped by
//! process id.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_harness::client::{Client, Reply};
use holdfast_harness::cluster_view::field;
use holdfast_harness::ports::free_port;

use crate::machine::{CoreChoice, Cores};
use crate::programs::Kind;

/// The first argument that makes this binary run as a node.
pub const NODE_VERB: &str = "server";
/// Options of all servers: the log is on and is synced about once a second.
pub const OPTIONS: &[&str] = &["--appendonly", "yes", "--appendfsync", "everysec", "--save", ""];
/// The list that the LRANGE tests read. redis-benchmark would fill one in the same run, and that would be
/// measured too.
pub const RANGE_LIST: &str = "bench:range";
/// How long a server may take to start, to answer as expected, or to end a rewrite.
const TIMEOUT: Duration = Duration::from_secs(120);

/// How a server is started.
#[derive(Clone)]
pub struct Launch {
    /// The server to start.
    pub kind: Kind,
    /// Whether it runs as a cluster node. [`Server::start`] then gives it all slots.
    pub cluster: bool,
    /// Value of `--io-threads`.
    pub workers: u32,
    /// Value of `--appendfsync`.
    pub fsync: &'static str,
    /// The core it runs on.
    pub core: CoreChoice,
    /// Further options.
    pub options: Vec<String>,
}

impl Launch {
    /// The launch that most measurements use: a cluster node on the core of the servers.
    pub fn of(kind: Kind) -> Self {
        Self {
            kind,
            cluster: true,
            workers: 1,
            fsync: "everysec",
            core: CoreChoice::ServerCore,
            options: Vec::new(),
        }
    }

    /// Adds these options if the server is a build of holdfast.
    pub fn if_holdfast(self, options: &[&str]) -> Self {
        if self.kind.is_holdfast() { self.with(options) } else { self }
    }

    /// Adds these options if the server is Valkey or Redis.
    pub fn unless_holdfast(self, options: &[&str]) -> Self {
        if self.kind.is_holdfast() { self } else { self.with(options) }
    }

    /// Adds these options.
    pub fn with(mut self, options: &[&str]) -> Self {
        self.options.extend(options.iter().map(|&option| option.to_owned()));
        self
    }

    /// Turns automatic checkpoints and rewrites off: one of them could run while the other server is
    /// measured.
    pub fn without_rewrites(self) -> Self {
        let launch = self.if_holdfast(&["--checkpoint-log-size", "64gb"]);
        launch.unless_holdfast(&["--auto-aof-rewrite-percentage", "0"])
    }

    /// Sets `appendfsync`.
    pub fn with_fsync(mut self, fsync: &'static str) -> Self {
        self.fsync = fsync;
        self
    }

    /// Sets the cores on which the server runs.
    pub fn at(mut self, core: CoreChoice) -> Self {
        self.core = core;
        self
    }

    fn command(&self, cores: &Cores) -> Command {
        let args = self.kind.program().command();
        let mut command = cores.command_at(self.core, args[0]);
        command.args(&args[1..]).args(["--io-threads", &self.workers.to_string()]);
        command.args(OPTIONS.iter().map(|&word| if word == "everysec" { self.fsync } else { word }));
        command.args(["--cluster-enabled", if self.cluster { "yes" } else { "no" }]);
        command.args(&self.options);
        command
    }
}

/// A running server; killed when dropped.
pub struct Server {
    /// Its program.
    pub kind: Kind,
    /// Its port, on 127.0.0.1.
    pub port: u16,
    child: Child,
    launch: Launch,
    directory: PathBuf,
}

impl Server {
    /// Starts the server and waits until it serves; as a cluster node it takes all slots.
    ///
    /// # Errors
    /// When it is not installed or does not serve.
    pub fn start(launch: &Launch, below: &Path, cores: &Cores) -> Result<Self> {
        let mut server = Self::start_alone(launch, below, cores)?;
        if launch.cluster {
            server.take_all_slots()?;
        }
        Ok(server)
    }

    /// Starts the server and waits until it answers; it owns no slots.
    ///
    /// # Errors
    /// When it is not installed or does not answer.
    pub fn start_alone(launch: &Launch, below: &Path, cores: &Cores) -> Result<Self> {
        let port = free_port();
        let directory = below.join(format!("{}-{port}", launch.kind.program().family.name()));
        std::fs::create_dir(&directory).context("cannot make a data directory")?;
        let child = spawn(launch, port, &directory, cores)?;
        let kind = launch.kind;
        let launch = launch.clone();
        let mut server = Self { kind, port, child, launch, directory };
        server.wait_until_answers(|reply| reply.is_pong(), &["PING"])?;
        Ok(server)
    }

    /// Kills the server with SIGKILL and starts it again, without waiting until it answers.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn kill_and_spawn(&mut self, cores: &Cores) -> Result<()> {
        self.kill()?;
        self.child = spawn(&self.launch, self.port, &self.directory, cores)?;
        Ok(())
    }

    fn kill(&mut self) -> Result<()> {
        self.child
            .kill()
            .and_then(|()| self.child.wait())
            .with_context(|| format!("{} (pid {}) cannot be stopped", self.kind.name(), self.child.id()))?;
        Ok(())
    }

    fn take_all_slots(&mut self) -> Result<()> {
        let reply = self.ask(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"])?;
        ensure!(reply.is_ok(), "{} takes no slots: {reply}", self.kind.name());
        self.wait_until_answers(|reply| reply.to_string().contains("cluster_state:ok"), &["CLUSTER", "INFO"])
    }

    /// Repeats a command until the answer is good.
    ///
    /// # Errors
    /// When the server ends, or gives no good answer for two minutes.
    pub fn wait_until_answers(&mut self, is_good: fn(&Reply) -> bool, args: &[&str]) -> Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let answer = Client::connect(self.port).and_then(|mut client| client.try_call(args));
            if answer.as_ref().is_ok_and(is_good) {
                return Ok(());
            }
            if let Some(status) = self.child.try_wait()? {
                bail!("{} ended with {status}:\n{}", self.kind.name(), self.log_text());
            }
            ensure!(
                Instant::now() < deadline,
                "{} answers {args:?} with {answer:?} after {TIMEOUT:?}:\n{}",
                self.kind.name(),
                self.log_text()
            );
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    fn log_text(&self) -> String {
        std::fs::read_to_string(self.directory.join("log")).unwrap_or_default()
    }

    /// Its data directory.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The server's process id. taskset execs the server, so the child's id is the server's.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends a command on a new connection.
    ///
    /// # Errors
    /// When the server does not answer.
    pub fn ask(&self, args: &[&str]) -> Result<Reply> {
        let asked = || format!("{} is asked {}", self.kind.name(), args[0]);
        Client::connect(self.port).and_then(|mut client| client.try_call(args)).with_context(asked)
    }

    /// The text of a section of INFO.
    ///
    /// # Errors
    /// When the server does not answer.
    pub fn info(&self, section: &str) -> Result<String> {
        match self.ask(&["INFO", section])? {
            Reply::Bulk(text) => Ok(String::from_utf8_lossy(&text).into_owned()),
            other => bail!("{} answers INFO with {other}", self.kind.name()),
        }
    }

    /// A number from a section of INFO.
    ///
    /// # Errors
    /// When the server does not answer or has no such number.
    pub fn number(&self, section: &str, name: &str) -> Result<f64> {
        let text = self.info(section)?;
        let number = field(&text, name).and_then(|value| value.parse().ok());
        number.with_context(|| format!("INFO {section} of {} has no number {name}", self.kind.name()))
    }

    /// Whether a checkpoint or a rewrite runs.
    ///
    /// # Errors
    /// When the server does not answer.
    pub fn is_rewriting(&self) -> Result<bool> {
        let info = self.info("persistence")?;
        let runs = |name| field(&info, name).is_some_and(|value| value != "0");
        Ok(["rdb_bgsave_in_progress", "aof_rewrite_in_progress", "aof_rewrite_scheduled"]
            .into_iter()
            .any(runs))
    }

    /// Waits until no checkpoint and no rewrite runs.
    ///
    /// # Errors
    /// When the server does not answer, or it takes too long.
    pub fn wait_until_settled(&self) -> Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        while self.is_rewriting()? {
            ensure!(Instant::now() < deadline, "{} rewrites for over {TIMEOUT:?}", self.kind.name());
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    /// Asks for a checkpoint or rewrite and waits for its end.
    ///
    /// # Errors
    /// When the server refuses, or it takes too long.
    pub fn rewrite(&self) -> Result<()> {
        self.wait_until_settled()?;
        let written = if self.kind.is_holdfast() { self.number("log", "log_written_lsn")? } else { 0.0 };
        let reply = self.ask(&["BGREWRITEAOF"])?;
        ensure!(reply.to_string().contains("rewriting"), "BGREWRITEAOF is answered {reply}");
        // redis-server answers after it has forked, holdfast-server before its checkpoint begins.
        let deadline = Instant::now() + TIMEOUT;
        while self.kind.is_holdfast() && self.number("log", "log_checkpoint_lsn")? < written {
            ensure!(Instant::now() < deadline, "no checkpoint reaches {written} within {TIMEOUT:?}");
            std::thread::sleep(Duration::from_millis(10));
        }
        self.wait_until_settled()
    }

    /// Removes all keys, and creates the list that the LRANGE tests read.
    ///
    /// # Errors
    /// When the server refuses.
    pub fn empty(&self) -> Result<()> {
        let mut client = Client::connect(self.port)?;
        let mut expect = |command: &[&str], good: fn(&Reply) -> bool| -> Result<()> {
            let reply = client.try_call(command)?;
            ensure!(good(&reply), "{} answers {}: {reply}", self.kind.name(), command[0]);
            Ok(())
        };
        expect(&["FLUSHALL"], Reply::is_ok)?;
        for _ in 0..600 {
            expect(&["RPUSH", RANGE_LIST, "xxx"], |reply| matches!(reply, Reply::Integer(_)))?;
        }
        Ok(())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Err(error) = self.kill() {
            eprintln!("holdfast-bench: {error:#}");
        }
        // Remove the data now, because the data of all sections could fill the disk. The parent directory is
        // removed at the end of the run.
        if let Err(error) = std::fs::remove_dir_all(&self.directory) {
            eprintln!("holdfast-bench: {} cannot be removed: {error}", self.directory.display());
        }
    }
}

fn spawn(launch: &Launch, port: u16, directory: &Path, cores: &Cores) -> Result<Child> {
    let output = File::options().create(true).append(true).open(directory.join("log"))?;
    let mut command = launch.command(cores);
    command
        .args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--dir"])
        .arg(directory)
        .stdin(Stdio::null())
        .stdout(output.try_clone()?)
        .stderr(output);
    command.spawn().with_context(|| format!("cannot start {}", launch.kind.name()))
}
