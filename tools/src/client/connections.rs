//! Connections for batches of commands with keys: to the source and to the target of an import or a restore.

use std::collections::BTreeMap;
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use holdfast_protocol::node_line::parse_fields;
use redis::cluster::{ClusterConnection, cluster_pipe};
use redis::{Arg, Cmd, FromRedisValue, RedisError, RedisResult, ServerError, Value, cmd};

use super::errors::{Failure, describe};
pub(crate) use super::errors::{answer_of, text_of};
use super::login::Login;
use super::nodes::{NodeClient, address_text};
use super::retry::{is_passing, through_failovers};
use super::servers::{Servers, connect_for_writes, parse_keyspace};

/// If a master of the target does not answer a batch within this time, it is considered hung, and may have
/// been replaced.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of a batch grows by one second for each multiple of this many bytes, because the link may be
/// slow.
const BYTES_PER_SECOND: usize = 64 << 10;

/// A connection to one database of a lone node, of the master of a replica set, or of a cluster.
/// It follows failovers.
pub(crate) struct Connection<'s> {
    servers: &'s Servers,
    database: i64,
    pub(crate) limits: Limits,
    /// `None` after a failure.
    link: Option<Link>,
}

/// The replies to a batch, or the first error among them.
pub(crate) type Answers = Result<Vec<Value>, ServerError>;

enum Link {
    Alone(Box<redis::Connection>),
    Cluster(Box<ClusterConnection>),
}

impl Link {
    fn connect(servers: &Servers, database: i64) -> Result<Self> {
        let address = &servers.masters()?.asked;
        let login = &servers.login;
        let mut node = connect_for_writes(address, login)?;
        let cannot = || {
            format!(
                "cannot use database {database} of {address} (the number of databases is set by `databases` for \
                 a node, and by `cluster-databases` for a cluster)"
            )
        };
        // Check the database first, because the cluster client would report a refused database in the same
        // way as a node that is down.
        if database != 0 {
            node.call::<()>(&["SELECT", &database.to_string()]).with_context(cannot)?;
        }
        if node.replica_set()?.is_some() || !node.is_in_cluster_mode()? {
            let mut connection = connect(&node.address, login)?;
            cmd("SELECT").arg(database).query::<()>(&mut connection).map_err(failed).with_context(cannot)?;
            return Ok(Self::Alone(Box::new(connection)));
        }
        let builder = login.cluster_client(address)?.database_id(database);
        let builder = builder.connection_timeout(ANSWER_TIMEOUT).response_timeout(ANSWER_TIMEOUT);
        let connection =
            builder.build().with_context(cannot)?.get_connection().map_err(failed).with_context(cannot)?;
        Ok(Self::Cluster(Box::new(connection)))
    }
}

/// Converts an error of the client library into an error whose cause [`Failure::of`] can find.
fn failed(error: RedisError) -> anyhow::Error {
    Failure::from(&error).saying(describe(&error))
}

/// Converts a server's error reply into an error that ends the tool.
pub(crate) fn refused(answer: ServerError) -> anyhow::Error {
    anyhow!(text_of(&answer))
        .context("the target refused a command; keys that were copied earlier remain in the target")
}

/// The approximate size of a request in bytes.
fn bytes_of(command: &Cmd) -> usize {
    const FRAME_BYTES: usize = 16;
    let length = |argument| if let Arg::Simple(bytes) = argument { <[u8]>::len(bytes) } else { 0 };
    command.args_iter().map(|argument| length(argument) + FRAME_BYTES).sum()
}

impl Connection<'_> {
    /// Runs commands that are safe to retry, and that have one key each. If one command is rejected, the
    /// others have still run.
    pub(crate) fn run(&mut self, mut commands: &[Cmd]) -> Result<Answers> {
        let mut all = Ok(Vec::new());
        while !commands.is_empty() {
            let mut bytes = 0;
            let fitting = commands.iter().take_while(|command| {
                bytes += bytes_of(command);
                bytes <= self.limits.batch
            });
            let batch;
            (batch, commands) = commands.split_at(fitting.count().max(1));
            let answers = through_failovers(|| self.run_once(batch))?;
            all = all.and_then(|before| Ok([before, answers?].concat()));
        }
        Ok(all)
    }

    /// As [`Self::run`], but an error reply ends the tool.
    pub(crate) fn demand(&mut self, commands: &[Cmd]) -> Result<Vec<Value>> {
        self.run(commands)?.map_err(refused)
    }

    /// Runs the commands as one batch, without retrying. If the outer `Result` is an error, it is unknown
    /// whether the commands have run.
    pub(crate) fn run_once(&mut self, commands: &[Cmd]) -> Result<Answers> {
        let mut link = self.link.take().map_or_else(|| Link::connect(self.servers, self.database), Ok)?;
        let bytes = commands.iter().map(bytes_of).sum::<usize>();
        let commands = commands.to_vec();
        let timeout = ANSWER_TIMEOUT + Duration::from_secs((bytes / BYTES_PER_SECOND) as u64);
        // The client library would wait a whole timeout for each command of the batch. So another thread does
        // the waiting, and is abandoned after a timeout.
        let (sender, receiver) = mpsc::channel();
        std::thread::spawn(move || {
            let answers = match &mut link {
                Link::Alone(connection) => batch(commands).query(connection),
                Link::Cluster(connection) => {
                    let mut pipe = cluster_pipe();
                    commands.into_iter().for_each(|command| _ = pipe.add_command(command));
                    pipe.query(connection)
                }
            };
            sender.send((link, answers)).ok();
        });
        let lost = |why| Failure::NoAnswer.saying(why);
        let (link, answers) =
            receiver.recv_timeout(timeout).map_err(|_| lost("a master does not answer".into()))?;
        let answers = match answers {
            Ok(answers) => Ok(answers),
            Err(error) => Err(answer_of(&error)
                .filter(|answer| !is_passing(answer))
                .ok_or_else(|| lost(describe(&error)))?),
        };
        self.link = Some(link);
        Ok(answers)
    }
}

/// The sizes in bytes that the nodes of a target accept from a client without closing its connection.
#[derive(Clone, Copy)]
pub(crate) struct Limits {
    /// The longest argument.
    pub(crate) longest: usize,
    /// Maximum number of bytes that are sent at once. A larger value is sent in pieces.
    pub(crate) batch: usize,
}

impl Limits {
    /// Asks all members, because any of them may become a master.
    pub(crate) fn of(servers: &Servers) -> Self {
        /// The fallback limits. `longest` is Redis's default for the longest argument, and `batch` is half of
        /// the lowest request size limit that a node can have.
        const UNKNOWN: Limits = Limits { longest: 512 << 20, batch: 512 << 10 };
        const BATCH_BYTES_MAX: usize = 4 << 20;
        let of_node = |address: &String| {
            let mut node = servers.connect(address).ok()?;
            let mut get = |name| node.call::<(String, usize)>(&["CONFIG", "GET", name]).ok().map(|it| it.1);
            let longest = get("proto-max-bulk-len")?.min(get("client-query-buffer-limit")? / 2);
            let batch = if get("maxmemory-clients") == Some(0) { BATCH_BYTES_MAX } else { UNKNOWN.batch };
            Some(Self { longest, batch: batch.min(longest) })
        };
        let lower =
            |a: Self, b: Self| Self { longest: a.longest.min(b.longest), batch: a.batch.min(b.batch) };
        servers.addresses().iter().filter_map(of_node).reduce(lower).unwrap_or(UNKNOWN)
    }
}

/// The lone node, or the cluster, that gets the keys.
pub(crate) struct Target<'s> {
    pub(crate) servers: &'s Servers,
    pub(crate) limits: Limits,
    databases: BTreeMap<i64, Connection<'s>>,
}

impl<'s> Target<'s> {
    pub(crate) fn new(servers: &'s Servers) -> Self {
        Self { servers, limits: Limits::of(servers), databases: BTreeMap::new() }
    }

    /// A connection to this database.
    pub(crate) fn database(&mut self, database: i64) -> &mut Connection<'s> {
        let Self { servers, limits, .. } = *self;
        self.databases.entry(database).or_insert(Connection { servers, database, limits, link: None })
    }

    /// Runs `work` with a connection to each master that owns slots, and again after a failover.
    pub(crate) fn with_masters<T>(&self, mut work: impl FnMut(Vec<NodeClient>) -> Result<T>) -> Result<T> {
        through_failovers(|| {
            work(self.servers.masters()?.connect(&self.servers.login).collect::<Result<_>>()?)
        })
    }
}

fn connect(address: &str, login: &Login) -> Result<redis::Connection> {
    let cannot = || format!("cannot connect to {address}");
    let client = login.client(address).with_context(cannot)?;
    let mut connection = client.get_connection().map_err(failed).with_context(cannot)?;
    if let Some(args) = login.auth_command() {
        cmd(args[0]).arg(&args[1..]).query::<()>(&mut connection).map_err(failed).with_context(cannot)?;
    }
    Ok(connection)
}

fn batch(commands: Vec<Cmd>) -> redis::Pipeline {
    let mut pipe = redis::pipe();
    commands.into_iter().for_each(|command| _ = pipe.add_command(command));
    pipe
}

/// A command whose first argument is a key.
pub(crate) fn command(name: &str, key: &[u8]) -> Cmd {
    let mut command = cmd(name);
    command.arg(key);
    command
}

/// One node whose keys are copied.
pub(crate) struct Source {
    connection: redis::Connection,
    address: String,
    /// The source is a node without a cluster.
    pub(crate) is_alone: bool,
    /// The source's error reply to the last call of [`Self::ask`].
    refusal: Option<ServerError>,
}

impl Source {
    pub(crate) fn connect(host: &str, port: u16, login: &Login, is_alone: bool) -> Result<Self> {
        let address = address_text(host, port);
        Ok(Self { connection: connect(&address, login)?, address, is_alone, refusal: None })
    }

    /// Runs the commands as one batch.
    pub(crate) fn ask<T: FromRedisValue>(&mut self, commands: &[Cmd]) -> Result<T> {
        let answer = batch(commands.to_vec()).query(&mut self.connection);
        self.refusal = answer.as_ref().err().and_then(answer_of);
        answer.with_context(|| format!("{} did not answer as expected", self.address))
    }

    /// The source's error reply to the last call of [`Self::ask`]; `None` when the call succeeded or got no
    /// reply.
    pub(crate) fn refusal(&self) -> Option<&ServerError> {
        self.refusal.as_ref()
    }

    /// As [`Self::ask`], but error replies to single commands are returned among the answers.
    pub(crate) fn ask_each(&mut self, commands: &[Cmd]) -> Result<Vec<RedisResult<Value>>> {
        let answers = batch(commands.to_vec()).ignore_errors().query(&mut self.connection);
        answers.with_context(|| format!("{} did not answer as expected", self.address))
    }

    /// The databases that have keys.
    pub(crate) fn databases(&mut self) -> Result<Vec<i64>> {
        let (keyspace,): (String,) = self.ask(&[cmd("INFO").arg("keyspace").clone()])?;
        Ok(parse_keyspace(parse_fields(&keyspace)).into_keys().map(u64::cast_signed).collect())
    }

    pub(crate) fn select(&mut self, database: i64) -> Result<()> {
        self.ask::<((),)>(&[cmd("SELECT").arg(database).clone()]).map(|_| ())
    }
}
