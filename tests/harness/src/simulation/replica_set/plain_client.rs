//! A client that knows nothing of clusters. It connects to the service port of any member, and keeps that
//! connection for as long as it works.

use std::cell::{Cell, RefCell};
use std::fmt::Display;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;

use super::super::connection::Connection;
use super::super::findings::Finding;
use super::super::trace::note;
use super::excuses::{Activity, Excuse, Excuses};
use crate::client::{Reply, encode};

/// The errors of a master whose disk is full or has failed. A lone Redis has them, too.
const DISK_ERRORS: [&str; 2] = ["MISCONF ", "OOM "];
/// Pause before a client connects again.
const RECONNECT_PAUSE: Duration = Duration::from_millis(50);

/// What happens in a run. It decides what clients may expect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Trouble {
    /// Only handovers: no connection is closed, and no client gets an error.
    Handovers,
    /// Members also shut down cleanly: a request whose connection is closed has not run.
    Stops,
    /// Masters are lost, but a majority stays: a connection is closed only with an [`Excuse`].
    Elections,
    /// Any fault: a request without an answer may have run.
    Faults,
}

impl Trouble {
    /// Whether a request can have run although its connection was closed before the reply.
    pub(super) fn has_unknown_outcomes(self) -> bool {
        matches!(self, Self::Elections | Self::Faults)
    }
}

/// What all clients of a run share.
pub(super) struct Clients {
    /// The service ports.
    pub(super) addresses: Vec<SocketAddr>,
    pub(super) trouble: Trouble,
    /// How long a client waits for a reply.
    pub(super) timeout: Duration,
    /// The longest pause between two requests of a client.
    pub(super) pause: Duration,
    /// Whether clients are to end after their present request.
    pub(super) is_over: Cell<bool>,
    /// The number of clients that have not ended.
    pub(super) running: Cell<usize>,
    /// What clients have seen that they must not see.
    pub(super) findings: RefCell<Vec<String>>,
    /// Which connections may be closed under [`Trouble::Elections`].
    pub(super) excuses: Excuses,
}

impl Clients {
    /// Whether the last request of the connection with this name may have run without a reply.
    pub(super) fn may_lack_a_reply(&self, connection: &str) -> bool {
        self.trouble == Trouble::Faults || self.excuses.closed.borrow().contains_key(connection)
    }
}

/// The connection has ended, or the client has given it up.
pub(super) struct Closed;

/// One client.
pub(super) struct PlainClient {
    pub(super) all: Rc<Clients>,
    pub(super) rng: fastrand::Rng,
    /// The name of its present connection. No other connection has it.
    pub(super) name: String,
    /// The database that it selects on each connection.
    pub(super) database: usize,
    role: String,
    /// The member that it tries first.
    first_member: usize,
    attempts: usize,
    is_brief: bool,
    connection: Option<Connection>,
    activity: Activity,
    /// Whether the client has read a reply since it last sent a request.
    has_read: bool,
}

fn now() -> Duration {
    turmoil::sim_elapsed().expect("clients run on simulated hosts")
}

impl Drop for PlainClient {
    fn drop(&mut self) {
        self.all.running.set(self.all.running.get() - 1);
    }
}

impl PlainClient {
    /// Clients with consecutive numbers begin at different members.
    pub(super) fn new(all: &Rc<Clients>, role: &str, number: usize, database: usize, seed: u64) -> Self {
        all.running.set(all.running.get() + 1);
        Self {
            all: all.clone(),
            rng: fastrand::Rng::with_seed(seed),
            name: String::new(),
            database,
            role: format!("{role}{number}"),
            first_member: number,
            attempts: 0,
            is_brief: false,
            connection: None,
            activity: Activity::default(),
            has_read: false,
        }
    }

    /// Makes it a client that closes each connection after a few requests.
    pub(super) fn brief(mut self) -> Self {
        self.is_brief = true;
        self
    }

    /// Sets the excuse that the client's next requests give for closing its connection.
    pub(super) fn set_excuse(&mut self, excuse: Option<Excuse>) {
        self.activity.excuse = excuse;
    }

    /// Whether the client is to send another request on its present connection.
    pub(super) fn stays(&mut self) -> bool {
        self.goes_on() && (!self.is_brief || self.rng.bool())
    }

    /// Whether the client is to send another request.
    pub(super) fn goes_on(&self) -> bool {
        !self.all.is_over.get()
    }

    /// Gives up the present connection, and tries the members in turn until it has a session. Returns `false`
    /// when the run is over.
    pub(super) async fn connect(&mut self) -> bool {
        self.connection = None;
        while self.goes_on() {
            if self.attempts > 0 {
                sleep(RECONNECT_PAUSE).await;
            }
            let member = (self.first_member + self.attempts) % self.all.addresses.len();
            self.attempts += 1;
            self.name = format!("{}.{}", self.role, self.attempts);
            self.activity = Activity { member, asked_at: now(), ..Activity::default() };
            self.has_read = false;
            self.connection = Connection::open(self.all.addresses[member], self.all.timeout).await.ok();
            self.activity.address = self.connection.as_ref().and_then(Connection::local_address);
            if self.connection.is_some() && self.begin_session().await.is_ok() {
                note(format_args!("client {} is connected to n{member}", self.name));
                return true;
            }
        }
        false
    }

    async fn begin_session(&mut self) -> Result<(), Closed> {
        self.expect(&["SELECT", &self.database.to_string()], "OK").await?;
        self.expect(&["CLIENT", "SETNAME", &self.name.clone()], "OK").await
    }

    /// Notes that the client has seen something that it must not see. It gives its connection up then.
    pub(super) fn find(&self, finding: Finding, what: impl Display) -> Closed {
        let text = format!("{finding}: client {}: {what}", self.name);
        note(format_args!("FINDING {text}"));
        self.all.findings.borrow_mut().push(text);
        Closed
    }

    fn on_closed(&self, error: &std::io::Error) -> Closed {
        let is_silent = error.kind() == std::io::ErrorKind::TimedOut;
        match self.all.trouble {
            Trouble::Handovers => self.find(Finding::Closed, error),
            Trouble::Stops if is_silent => self.find(Finding::Closed, error),
            Trouble::Elections => match self.all.excuses.excuse(&self.name, self.activity) {
                // Only a member that has a fault may leave its clients waiting.
                Some(excuse) if !is_silent || excuse == Excuse::OwnMember => {
                    note(format_args!("client {} has lost its connection: {excuse:?}", self.name));
                    Closed
                }
                _ => self.find(Finding::Closed, format!("{error}, {:?}", self.activity)),
            },
            Trouble::Stops | Trouble::Faults => {
                note(format_args!("client {} has lost its connection: {error}", self.name));
                Closed
            }
        }
    }

    /// Waits for a random time between two requests.
    pub(super) async fn pause(&mut self) {
        sleep(self.all.pause.mul_f64(self.rng.f64())).await;
    }

    /// Sends requests. Now and then it pauses in the middle of one.
    pub(super) async fn send(&mut self, bytes: &[u8]) -> Result<(), Closed> {
        let cut = if self.rng.u32(..6) == 0 { self.rng.usize(1..bytes.len()) } else { bytes.len() };
        self.write(&bytes[..cut]).await?;
        if cut < bytes.len() {
            self.pause().await;
            self.write(&bytes[cut..]).await?;
        }
        Ok(())
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<(), Closed> {
        if std::mem::take(&mut self.has_read) {
            (self.activity.asked_at, self.activity.is_blocking) = (now(), false);
        }
        let sent = self.connection.as_mut().ok_or(Closed)?.send(bytes).await;
        sent.map_err(|error| self.on_closed(&error))
    }

    /// Reads the next reply. `blocked` is added to the usual timeout. After an error the client gives its
    /// connection up.
    pub(super) async fn read(&mut self, blocked: Duration) -> Result<Reply, Closed> {
        (self.has_read, self.activity.is_blocking) = (true, !blocked.is_zero());
        let read = self.connection.as_mut().ok_or(Closed)?.read_within(self.all.timeout + blocked).await;
        match read.map_err(|error| self.on_closed(&error))? {
            Reply::Error(text) => Err(self.on_error(&text)),
            reply => {
                self.all.excuses.note_reply(now());
                Ok(reply)
            }
        }
    }

    /// Reads the next reply, if one comes within `time`.
    pub(super) async fn read_within(&mut self, time: Duration) -> Result<Option<Reply>, Closed> {
        match self.connection.as_mut().ok_or(Closed)?.read_within(time).await {
            Ok(Reply::Error(text)) => Err(self.on_error(&text)),
            Ok(reply) => Ok(Some(reply)),
            Err(error) if error.kind() == std::io::ErrorKind::TimedOut => Ok(None),
            Err(error) => Err(self.on_closed(&error)),
        }
    }

    /// Judges an error reply.
    pub(super) fn on_error(&self, text: &str) -> Closed {
        if self.all.trouble == Trouble::Faults && DISK_ERRORS.iter().any(|code| text.contains(code)) {
            note(format_args!("client {}: {text}", self.name));
            return Closed;
        }
        self.find(Finding::ErrorReply, text)
    }

    /// Sends a command and waits for its reply.
    pub(super) async fn call(&mut self, args: &[&str]) -> Result<Reply, Closed> {
        self.send(&encode(args)).await?;
        self.read(Duration::ZERO).await
    }

    /// Sends a command whose reply must be `wanted` if the session is intact.
    pub(super) async fn expect(&mut self, args: &[&str], wanted: &str) -> Result<(), Closed> {
        self.send(&encode(args)).await?;
        self.expect_reply(wanted).await
    }

    /// Reads a reply that must be `wanted` if the session is intact.
    pub(super) async fn expect_reply(&mut self, wanted: &str) -> Result<(), Closed> {
        match self.read(Duration::ZERO).await?.flat() {
            reply if reply == wanted => Ok(()),
            reply => Err(self.find(Finding::Session, format!("{reply:?} instead of {wanted:?}"))),
        }
    }

    /// Checks that the connection still has its name and its database.
    pub(super) async fn check_session(&mut self) -> Result<(), Closed> {
        let info = self.call(&["CLIENT", "INFO"]).await?.flat();
        let wanted = [format!(" name={} ", self.name), format!(" db={} ", self.database)];
        if wanted.iter().all(|field| info.contains(field)) {
            Ok(())
        } else {
            Err(self.find(Finding::Session, format!("{info:?} lacks one of {wanted:?}")))
        }
    }
}
