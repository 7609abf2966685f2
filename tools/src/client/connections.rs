//! Connections for batches of commands with keys: to the source and to the target of an import or a restore.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use redis::cluster::{ClusterConnection, cluster_pipe};
use redis::{Arg, Cmd, FromRedisValue, RedisResult, ServerError, Value, cmd};

pub(crate) use super::errors::{answer_of, text_of};
use super::login::Login;
use super::nodes::{NodeClient, address_text, writable_node};

/// Context for the error of a failed command on the target.
pub(crate) const REFUSED: &str = "the target refused a command; keys that were copied before stay there";

/// A master of the target that does not answer a batch within this time has hung, and may have a successor.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
/// A batch gets one more second for this many bytes, because the link may be slow.
const BYTES_PER_SECOND: usize = 64 << 10;

/// A connection to one database of a lone node, of the master of a replica set, or of a cluster.
/// It is `None` after a timeout.
pub(crate) struct Connection(Option<Link>);

enum Link {
    Alone(redis::Connection),
    Cluster(Box<ClusterConnection>),
}

impl Connection {
    pub(crate) fn connect(address: &str, login: &Login, database: i64) -> Result<Self> {
        let (host, port) = writable_node(address, login)?;
        let cannot = || {
            format!(
                "cannot use database {database} of {address} (`databases` says how many a node has, `cluster-databases` how many a \
                 cluster has)"
            )
        };
        let mut node = NodeClient::connect(&host, port, login)?;
        if node.replica_set()?.is_some() || !node.is_in_cluster_mode()? {
            let mut connection = connect(&host, port, login)?;
            cmd("SELECT").arg(database).query::<()>(&mut connection).with_context(cannot)?;
            return Ok(Self(Some(Link::Alone(connection))));
        }
        let builder = login.cluster_client(address)?.database_id(database);
        let builder = builder.connection_timeout(ANSWER_TIMEOUT).response_timeout(ANSWER_TIMEOUT);
        let connection = builder.build().with_context(cannot)?.get_connection().with_context(cannot)?;
        Ok(Self(Some(Link::Cluster(Box::new(connection)))))
    }

    /// Runs the commands as one batch. Each command has one key. When one of them fails, the others have run
    /// nevertheless.
    pub(crate) fn run(&mut self, commands: &[Cmd]) -> RedisResult<Vec<Value>> {
        if commands.is_empty() {
            return Ok(Vec::new());
        }
        let timed_out = || io::Error::new(io::ErrorKind::TimedOut, "a master does not answer");
        let (mut link, commands) = (self.0.take().ok_or_else(timed_out)?, commands.to_vec());
        let length = |argument| if let Arg::Simple(bytes) = argument { <[u8]>::len(bytes) } else { 0 };
        let bytes: usize = commands.iter().flat_map(Cmd::args_iter).map(length).sum();
        let timeout = ANSWER_TIMEOUT + Duration::from_secs((bytes / BYTES_PER_SECOND) as u64);
        // The client library would wait a whole timeout for each command of the batch. So another thread
        // waits, and is left behind.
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
        let (link, answers) = receiver.recv_timeout(timeout).map_err(|_| timed_out())?;
        self.0 = Some(link);
        answers
    }
}

/// The longest argument in bytes that all of these nodes take (`proto-max-bulk-len`).
pub(crate) fn longest_argument(nodes: &[(String, u16)], login: &Login) -> usize {
    // Redis's default. It also holds for a node that does not show its configuration.
    const USUAL: usize = 512 << 20;
    let of_node = |(host, port): &(String, u16)| -> Option<usize> {
        let mut node = NodeClient::connect(host, *port, login).ok()?;
        let answer: Vec<String> = node.call(&["CONFIG", "GET", "proto-max-bulk-len"]).ok()?;
        answer.get(1)?.parse().ok()
    };
    nodes.iter().filter_map(of_node).fold(USUAL, usize::min)
}

/// The lone node, or the cluster, that gets the keys.
pub(crate) struct Target {
    address: String,
    pub(crate) login: Login,
    /// Host and port of each master that owns slots.
    pub(crate) masters: Vec<(String, u16)>,
    databases: BTreeMap<i64, Connection>,
}

impl Target {
    pub(crate) fn new(address: &str, login: &Login, masters: Vec<(String, u16)>) -> Self {
        let (address, login) = (address.to_owned(), login.clone());
        Self { address, login, masters, databases: BTreeMap::new() }
    }

    /// A connection to this database.
    pub(crate) fn database(&mut self, number: i64) -> Result<&mut Connection> {
        Ok(match self.databases.entry(number) {
            Entry::Occupied(connected) => connected.into_mut(),
            Entry::Vacant(new) => new.insert(Connection::connect(&self.address, &self.login, number)?),
        })
    }
}

fn connect(host: &str, port: u16, login: &Login) -> Result<redis::Connection> {
    let cannot = || format!("cannot connect to {}", address_text(host, port));
    let client = login.client(&address_text(host, port)).with_context(cannot)?;
    let mut connection = client.get_connection().with_context(cannot)?;
    if let Some(args) = login.auth_command() {
        cmd(args[0]).arg(&args[1..]).query::<()>(&mut connection).with_context(cannot)?;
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
        let connection = connect(host, port, login)?;
        Ok(Self { connection, address: address_text(host, port), is_alone, refusal: None })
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
        let number = |line: &str| line.strip_prefix("db")?.split_once(':')?.0.parse().ok();
        Ok(keyspace.lines().filter_map(number).collect())
    }

    pub(crate) fn select(&mut self, database: i64) -> Result<()> {
        self.ask::<((),)>(&[cmd("SELECT").arg(database).clone()]).map(|_| ())
    }
}
