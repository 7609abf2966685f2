//! One connection that follows redirections, and reconnects after it was lost.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use redis::Value;

use crate::client::named_node::NamedNode;
use crate::client::nodes::{NodeClient, address_text, parse_address};
use crate::client::retry::reconnecting;

/// A command that is redirected more often than this is in a loop.
const REDIRECTIONS_MAX: usize = 16;
/// Blocking commands and subscriptions wait for as long as the user does.
const NO_TIMEOUT: Duration = Duration::from_secs(u32::MAX as u64);

/// The connection, and the state that must be restored on a new connection.
pub(super) struct Session {
    /// MOVED changes its host and port, SELECT changes its database, and AUTH changes its login.
    node: NamedNode,
    client: Option<NodeClient>,
    /// Whether the session is between MULTI and EXEC. No redirection is followed then, because another node
    /// would run the commands at once.
    in_transaction: bool,
    /// Whether WATCH is in effect. If the session changed to another connection, EXEC would not notice
    /// changes of the watched keys.
    is_watching: bool,
    /// The commands since MULTI. They change the connection only at EXEC.
    queued: Vec<Vec<Vec<u8>>>,
}

impl Session {
    /// # Errors
    /// When the node does not answer, or refuses the login or the database.
    pub(super) fn open(node: NamedNode) -> Result<Self> {
        let client = Some(connect(&node, &node.host, node.port)?);
        Ok(Self { node, client, in_transaction: false, is_watching: false, queued: Vec::new() })
    }

    /// The node that gets the next command.
    pub(super) fn address(&self) -> String {
        self.node.address()
    }

    /// The text before the cursor.
    pub(super) fn prompt(&self) -> String {
        let database = self.node.database.filter(|database| *database != 0).map(|it| format!("[{it}]"));
        let mark = if self.in_transaction { "(TX)" } else { "" };
        format!("{}{}{mark}> ", self.node.address(), database.unwrap_or_default())
    }

    /// Sends a command to the node that serves it, and returns the reply, which may be an error.
    ///
    /// # Errors
    /// When the connection fails. The command is not repeated, as it may have run. The next call reconnects.
    pub(super) fn call(&mut self, words: &[Vec<u8>]) -> Result<Value> {
        let request = redis::Cmd::new().arg(words).get_packed_command();
        let name = words[0].to_ascii_lowercase();
        if self.client.is_none() && (self.in_transaction || self.is_watching) {
            if matches!(&*name, b"exec" | b"discard" | b"unwatch") {
                self.in_transaction = false;
                self.is_watching = false;
            }
            bail!(
                "not sent: the connection was lost after MULTI or WATCH. Send DISCARD, and then start the transaction again"
            );
        }
        let mut asked = None;
        for _ in 0..REDIRECTIONS_MAX {
            let reply = match &mut asked {
                Some(other) => exchange(other, &request)?,
                None => {
                    let connect = || connect(&self.node, &self.node.host, self.node.port);
                    reconnecting(&mut self.client, connect, |client| exchange(client, &request))?
                }
            };
            let redirection = self.redirection(&reply).filter(|_| !self.in_transaction && !self.is_watching);
            let Some((is_moved, host, port)) = redirection else {
                self.note(&name, words, &reply);
                return Ok(reply);
            };
            let mut other = connect(&self.node, &host, port)
                .with_context(|| format!("{} redirects", self.node.address()))?;
            if is_moved {
                self.node.host = host;
                self.node.port = port;
                self.client = Some(other);
                asked = None;
            } else {
                other.call::<()>(&["ASKING"])?;
                asked = Some(other);
            }
        }
        bail!(
            "redirected {REDIRECTIONS_MAX} times, last to {}",
            address_text(&self.node.host, self.node.port)
        )
    }

    /// The next message of a subscription or of MONITOR.
    ///
    /// # Errors
    /// When the connection fails.
    pub(super) fn receive(&mut self) -> Result<Value> {
        let received = self.client.as_mut().context("the connection was lost")?.receive();
        received.inspect_err(|_| self.client = None)
    }

    /// Whether a redirection is MOVED rather than ASK, and the host and port that it names.
    fn redirection(&self, reply: &Value) -> Option<(bool, String, u16)> {
        let Value::ServerError(error) = reply else { return None };
        let is_moved = ["ASK", "MOVED"].into_iter().position(|code| code == error.code())? == 1;
        let (host, port) = parse_address(error.details()?.split(' ').nth(1)?).ok()?;
        // An empty host means the host of the node that sent the redirection.
        Some((is_moved, if host.is_empty() { self.node.host.clone() } else { host }, port))
    }

    /// Records how a command has changed the connection's state.
    fn note(&mut self, name: &[u8], words: &[Vec<u8>], reply: &Value) {
        let text = |word: &Vec<u8>| String::from_utf8_lossy(word).into_owned();
        match (name, &words[1..], *reply == Value::Okay) {
            _ if self.in_transaction && matches!(reply, Value::SimpleString(it) if it == "QUEUED") => {
                self.queued.push(words.to_vec())
            }
            (b"multi", _, true) => (self.in_transaction, self.queued) = (true, Vec::new()),
            (b"watch", _, true) => self.is_watching = true,
            (b"unwatch", _, true) => self.is_watching = false,
            (b"exec" | b"discard", [], _) if self.in_transaction => {
                self.in_transaction = false;
                self.is_watching = false;
                for (words, reply) in
                    std::mem::take(&mut self.queued).iter().zip(reply.as_sequence().unwrap_or_default())
                {
                    self.note(&words[0].to_ascii_lowercase(), words, reply);
                }
            }
            (b"reset", [], _) => {
                (self.in_transaction, self.is_watching, self.node.database) = (false, false, None)
            }
            (b"select", [database], true) => self.node.database = text(database).parse().ok(),
            (b"auth", [user @ .., password], true) => {
                self.node.login.user = user.first().map(text);
                self.node.login.password = Some(text(password));
            }
            (b"hello", options, _) if !matches!(reply, Value::ServerError(_)) => {
                if let Some(auth) = options.windows(3).find(|it| it[0].eq_ignore_ascii_case(b"auth")) {
                    self.note(b"auth", auth, &Value::Okay);
                }
            }
            _ => {}
        }
    }
}

/// Connects to `host` and `port` with the login and the database of `node`.
fn connect(node: &NamedNode, host: &str, port: u16) -> Result<NodeClient> {
    let mut client = NodeClient::connect(host, port, &node.login)?;
    if let Some(database) = node.database.filter(|database| *database != 0) {
        client.call::<()>(&["SELECT", &database.to_string()])?;
    }
    client.set_answer_timeout(NO_TIMEOUT).map(|()| client)
}

fn exchange(client: &mut NodeClient, request: &[u8]) -> Result<Value> {
    let mut attempt = || {
        client.send(request)?;
        loop {
            match client.receive()? {
                // An invalidation is not the reply to this command.
                Value::Push { kind: redis::PushKind::Invalidate, .. } => {}
                reply => return anyhow::Ok(reply),
            }
        }
    };
    attempt().context("the connection was lost, and the command may or may not have run")
}
