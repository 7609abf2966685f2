//! A client that speaks raw RESP to a node's data port, so that tests see the exact replies, errors included.

use std::fmt;
use std::io::{self, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::str::FromStr;
use std::time::Duration;

use holdfast_test_support::frame::Frame;
pub use holdfast_test_support::frame::encode;

/// One reply, with the same variant for RESP types that mean the same to a client.
#[derive(Clone, PartialEq, Debug)]
pub enum Reply {
    /// `+…`
    Simple(String),
    /// `-…`
    Error(String),
    /// `:…`
    Integer(i64),
    /// `$…`
    Bulk(Vec<u8>),
    /// `$-1`, `*-1` or `_`
    Null,
    /// `*…`, `~…`, `>…`
    Array(Vec<Reply>),
    /// `%…`
    Map(Vec<(Reply, Reply)>),
    /// `,…`
    Double(f64),
    /// `#…`
    Boolean(bool),
}

impl Reply {
    /// Whether this is the answer to PING.
    pub fn is_pong(&self) -> bool {
        *self == Self::Simple("PONG".into())
    }

    /// Whether this is OK.
    pub fn is_ok(&self) -> bool {
        *self == Self::Simple("OK".into())
    }

    /// Whether this is an error that begins with this code.
    pub fn is_error_code(&self, code: &str) -> bool {
        matches!(self, Self::Error(text) if text.split(' ').next() == Some(code))
    }

    /// The value of an integer reply.
    ///
    /// # Panics
    /// When the reply is not an integer.
    pub fn integer(&self) -> i64 {
        match self {
            Self::Integer(value) => *value,
            other => panic!("an integer was expected, not {other}"),
        }
    }

    /// The text of a bulk or simple string.
    ///
    /// # Panics
    /// When the reply is not a string.
    pub fn text(&self) -> String {
        match self {
            Self::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            Self::Simple(text) => text.clone(),
            other => panic!("a string was expected, not {other}"),
        }
    }

    /// The elements of an array.
    ///
    /// # Panics
    /// When the reply is not an array.
    pub fn array(self) -> Vec<Reply> {
        match self {
            Self::Array(elements) => elements,
            other => panic!("an array was expected, not {other}"),
        }
    }

    /// All texts and numbers of the reply, nested ones included, separated by spaces.
    pub fn flat(&self) -> String {
        let all = |replies: &[Self]| replies.iter().map(Self::flat).collect::<Vec<_>>().join(" ");
        match self {
            Self::Simple(text) | Self::Error(text) => text.clone(),
            Self::Integer(number) => number.to_string(),
            Self::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            Self::Array(replies) => all(replies),
            Self::Map(pairs) => pairs
                .iter()
                .map(|(name, value)| format!("{} {}", name.flat(), value.flat()))
                .collect::<Vec<_>>()
                .join(" "),
            other => format!("{other:?}"),
        }
    }
}

impl From<Frame> for Reply {
    fn from(frame: Frame) -> Self {
        match frame {
            Frame::Line(b'+', text) => Self::Simple(text),
            Frame::Line(b'-', text) => Self::Error(text),
            Frame::Line(b':', text) => Self::Integer(text.parse().expect("the parser has checked it")),
            Frame::Line(b',', text) => Self::Double(text.parse().expect("the parser has checked it")),
            Frame::Line(b'#', text) => Self::Boolean(text == "t"),
            Frame::Line(..) => Self::Null,
            Frame::Blob(b'=', bytes) => Self::Bulk(bytes["txt:".len()..].to_vec()),
            Frame::Blob(_, bytes) => Self::Bulk(bytes),
            Frame::Aggregate(b'%', elements) => {
                let mut elements = elements.into_iter().map(Self::from);
                Self::Map(std::iter::from_fn(|| elements.next().zip(elements.next())).collect())
            }
            Frame::Aggregate(_, elements) => Self::Array(elements.into_iter().map(Self::from).collect()),
        }
    }
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bulk(bytes) => write!(f, "{:?}", String::from_utf8_lossy(bytes)),
            other => write!(f, "{other:?}"),
        }
    }
}

/// The address of a node. A port alone means this machine.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Address(pub SocketAddr);

impl From<u16> for Address {
    fn from(port: u16) -> Self {
        Self((Ipv4Addr::LOCALHOST, port).into())
    }
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Self {
        Self(address)
    }
}

/// A connection to a node.
pub struct Client {
    stream: BufReader<TcpStream>,
}

impl Client {
    /// Connects to a node.
    ///
    /// # Errors
    /// When no connection is established within 5 s.
    pub fn connect(at: impl Into<Address>) -> io::Result<Self> {
        Self::connect_to(at.into().0, Duration::from_secs(5))
    }

    /// Connects to a node on any machine.
    ///
    /// # Errors
    /// When no connection is established within `timeout`.
    pub fn connect_to(address: SocketAddr, timeout: Duration) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&address, timeout)?;
        stream.set_read_timeout(Some(Duration::from_secs(120)))?;
        stream.set_nodelay(true)?;
        Ok(Self { stream: BufReader::new(stream) })
    }

    /// Whether the node has closed the connection. Sends nothing, because a client that only waits for events
    /// must notice it, too.
    pub fn is_closed(&self) -> bool {
        let stream = self.stream.get_ref();
        let look = || {
            stream.set_nonblocking(true)?;
            let seen = stream.peek(&mut [0]);
            stream.set_nonblocking(false)?;
            seen
        };
        match look() {
            Ok(count) => count == 0,
            Err(error) => error.kind() != io::ErrorKind::WouldBlock,
        }
    }

    /// Sets how long a reply may take.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.stream.get_ref().set_read_timeout(Some(timeout)).expect("a timeout can be set");
    }

    /// Sets how long sending may make no progress.
    pub fn set_send_timeout(&mut self, timeout: Duration) {
        self.stream.get_ref().set_write_timeout(Some(timeout)).expect("a timeout can be set");
    }

    /// Ends the connection at once. Dropping the client may not: a process that another test is starting has
    /// a copy of the socket for a moment.
    pub fn disconnect(self) {
        self.stream.get_ref().shutdown(std::net::Shutdown::Both).expect("the client is connected");
    }

    /// Sends a command and waits for its reply.
    ///
    /// # Errors
    /// When the connection fails.
    pub fn try_call<W: AsRef<[u8]>>(&mut self, args: &[W]) -> io::Result<Reply> {
        self.send(args)?;
        self.read()
    }

    /// Sends a command and waits for its reply.
    ///
    /// # Panics
    /// When the connection fails.
    pub fn call<W: AsRef<[u8]>>(&mut self, args: &[W]) -> Reply {
        self.try_call(args).expect("the node answers")
    }

    /// As [`Self::call`], for a command whose arguments are separated by spaces.
    pub fn call_line(&mut self, line: &str) -> Reply {
        self.call(&Vec::from_iter(line.split(' ')))
    }

    /// As [`Self::call_line`]. Returns the reply as [`Reply::flat`] does.
    pub fn say(&mut self, line: &str) -> String {
        self.call_line(line).flat()
    }

    /// Runs commands as [`Self::call_line`] does. Returns the last reply.
    ///
    /// # Panics
    /// When one of them fails.
    pub fn run_all(&mut self, lines: &[&str]) -> Reply {
        let mut reply = Reply::Null;
        for line in lines {
            reply = self.call_line(line);
            assert!(!matches!(reply, Reply::Error(_)), "{line}: {reply}");
        }
        reply
    }

    /// A field of INFO, asked on this connection.
    ///
    /// # Panics
    /// When there is no such field, or it is not of this type.
    pub fn info<T: FromStr>(&mut self, name: &str) -> T {
        let text = self.call(&["INFO", "everything"]).text();
        let value = field(&text, name).and_then(|value| value.parse().ok());
        value.unwrap_or_else(|| panic!("INFO has no {name} of the expected type:\n{text}"))
    }

    /// Sends a command.
    ///
    /// # Errors
    /// When the connection fails.
    pub fn send<W: AsRef<[u8]>>(&mut self, args: &[W]) -> io::Result<()> {
        self.stream.get_mut().write_all(&encode(args))
    }

    /// Sends bytes as they are.
    ///
    /// # Errors
    /// When the connection fails.
    pub fn send_raw(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.get_mut().write_all(bytes)
    }

    /// Reads one reply.
    ///
    /// # Errors
    /// When the connection fails or the bytes are not RESP.
    pub fn read(&mut self) -> io::Result<Reply> {
        self.read_frame().map(Reply::from)
    }

    /// As [`Self::read`], but keeps the exact RESP types.
    pub fn read_frame(&mut self) -> io::Result<Frame> {
        Frame::read(&mut self.stream)
    }
}

/// The value of a field in a text of `name:value` lines.
pub fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}
