//! A client that speaks raw RESP to a node's data port, so that tests see the exact replies, errors included.

use std::fmt;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

/// One reply.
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
}

impl Reply {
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
        read_reply(&mut self.stream)
    }
}

/// Reads one reply of RESP2 or RESP3.
///
/// # Errors
/// `UnexpectedEof` when the input ends before the reply does. `InvalidData` when the bytes are not RESP. Any
/// error of the input.
pub fn read_reply(input: &mut impl BufRead) -> io::Result<Reply> {
    let line = read_line(input)?;
    let bad = || io::Error::new(io::ErrorKind::InvalidData, format!("not RESP: {line:?}"));
    let (kind, rest) = line.split_at_checked(1).ok_or_else(bad)?;
    let number = || rest.parse::<i64>().map_err(|_| bad());
    Ok(match kind {
        "+" => Reply::Simple(rest.to_owned()),
        "-" => Reply::Error(rest.to_owned()),
        ":" => Reply::Integer(number()?),
        "_" => Reply::Null,
        "#" => Reply::Boolean(rest == "t"),
        "," => Reply::Double(rest.parse().map_err(|_| bad())?),
        "$" | "=" => match number()? {
            -1 => Reply::Null,
            length => {
                let mut bytes = vec![0; length as usize + 2];
                input.read_exact(&mut bytes)?;
                bytes.truncate(length as usize);
                if kind == "=" {
                    bytes.drain(..4);
                }
                Reply::Bulk(bytes)
            }
        },
        "*" | "~" | ">" => match number()? {
            -1 => Reply::Null,
            count => Reply::Array((0..count).map(|_| read_reply(input)).collect::<io::Result<_>>()?),
        },
        "%" => {
            let pairs = (0..number()?).map(|_| Ok((read_reply(input)?, read_reply(input)?)));
            Reply::Map(pairs.collect::<io::Result<_>>()?)
        }
        _ => return Err(bad()),
    })
}

/// Reads a line, without its end.
fn read_line(input: &mut impl BufRead) -> io::Result<String> {
    let mut line = Vec::new();
    input.read_until(b'\n', &mut line)?;
    if line.last() != Some(&b'\n') {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let end = line.len() - line.iter().rev().take_while(|&&byte| byte == b'\n' || byte == b'\r').count();
    Ok(String::from_utf8_lossy(&line[..end]).into_owned())
}

/// A command as a RESP array of bulk strings.
pub fn encode<W: AsRef<[u8]>>(args: &[W]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", args.len()).into_bytes();
    for word in args {
        let word = word.as_ref();
        bytes.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        bytes.extend_from_slice(word);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}
