//! The connection over which the import acts as a replica of a master of the source.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_protocol::resp::as_client::write_request;

use crate::client::login::Login;
use crate::client::nodes::parse_address;

/// A read returns after this time without bytes, so that the caller can do other things.
const TICK: Duration = Duration::from_millis(100);
/// A master sends something every 10 s. Redis replicas give up after this much silence, and so does the
/// import.
const SILENCE_MAX: Duration = Duration::from_secs(60);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Length of the marker that ends the RDB file in a diskless transfer, where the master does not know the
/// file's length in advance.
const MARK_BYTES: usize = 40;

/// The master has refused PSYNC, and retrying will not help.
#[derive(Debug)]
pub(super) struct Refused(String);

impl std::fmt::Display for Refused {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Refused {}

/// How a master has answered PSYNC.
pub(super) enum Answer {
    /// A full resynchronization: an RDB file follows, and then the replication stream with this id from this
    /// offset on.
    File(String, u64),
    /// A partial resynchronization: the replication stream continues, under this new id if the master names
    /// one.
    Continue(Option<String>),
}

trait Socket: Read + Write {}
impl<S: Read + Write> Socket for S {}

/// The replication connection to a master of the source.
pub(super) struct Link<'w> {
    socket: Box<dyn Socket>,
    /// Checked before each read; `false` ends the connection.
    is_wanted: &'w dyn Fn() -> bool,
    /// Bytes that were read from the socket, but not consumed yet.
    unread: Vec<u8>,
    buffer: Vec<u8>,
    heard: Instant,
}

impl<'w> Link<'w> {
    /// Connects, and sends PSYNC. It asks to continue the stream with this id after this offset if they are
    /// given, and otherwise for a full resynchronization.
    pub fn open(
        address: &str,
        login: &Login,
        after: Option<(&str, u64)>,
        is_wanted: &'w dyn Fn() -> bool,
    ) -> Result<(Self, Answer)> {
        let (host, port) = parse_address(address)?;
        let mut tried = (&*host, port)
            .to_socket_addrs()?
            .map(|address| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT));
        let first = tried.next().context("the source's host name does not resolve to an address")?;
        let mut tcp = first.or_else(|error| tried.find_map(Result::ok).ok_or(error))?;
        tcp.set_nodelay(true)?;
        tcp.set_write_timeout(Some(CONNECT_TIMEOUT))?;
        tcp.set_read_timeout(Some(CONNECT_TIMEOUT))?;
        let mut tls = login.tls_connection(&host)?;
        if let Some(tls) = &mut tls {
            tls.complete_io(&mut tcp)?;
        }
        tcp.set_read_timeout(Some(TICK))?;
        let socket: Box<dyn Socket> = match tls {
            Some(tls) => Box::new(rustls::StreamOwned::new(tls, tcp)),
            None => Box::new(tcp),
        };
        let mut link =
            Self { socket, is_wanted, unread: Vec::new(), buffer: vec![0; 256 << 10], heard: Instant::now() };
        // The replies are ignored: an error here either recurs at PSYNC or is harmless. Without `REPLCONF
        // version`, Valkey 9 refuses to send a file with hash fields that expire.
        let greetings =
            [vec!["REPLCONF", "capa", "eof", "capa", "psync2"], vec!["REPLCONF", "version", "9.1.0"]];
        for args in login.auth_command().into_iter().chain(greetings) {
            link.send(&args)?;
            link.line()?;
        }
        let (id, next) = after.map_or(("?", "-1".to_owned()), |(id, offset)| (id, (offset + 1).to_string()));
        link.send(&["PSYNC", id, &next])?;
        let line = link.line()?;
        let answer = match line.split(' ').collect::<Vec<_>>()[..] {
            ["+FULLRESYNC", id, offset] => Answer::File(id.to_owned(), offset.parse()?),
            ["+CONTINUE", ref id @ ..] => Answer::Continue(id.first().map(|id| (*id).to_owned())),
            ["-LOADING" | "-NOMASTERLINK" | "-MASTERDOWN" | "-BUSY", ..] => bail!("{line}"),
            _ => bail!(Refused(format!(
                "{address} refuses PSYNC ({line}). The user needs +psync and +replconf. If your Redis \
                 provider does not allow these commands, stop the writers and import without --follow, or \
                 import the server's dump.rdb"
            ))),
        };
        Ok((link, answer))
    }

    /// Sends a command.
    pub fn send(&mut self, args: &[&str]) -> io::Result<()> {
        let mut request = Vec::new();
        write_request(&mut request, args);
        self.socket.write_all(&request).and_then(|()| self.socket.flush())
    }

    fn read_more(&mut self) -> Result<()> {
        ensure!((self.is_wanted)(), "another server is the master now at the source");
        match self.socket.read(&mut self.buffer) {
            Ok(0) => bail!("the source has closed the connection"),
            Ok(length) => {
                self.unread.extend_from_slice(&self.buffer[..length]);
                self.heard = Instant::now();
            }
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted
                ) =>
            {
                ensure!(
                    self.heard.elapsed() < SILENCE_MAX,
                    "the source has been silent for {} s",
                    SILENCE_MAX.as_secs()
                );
            }
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Reads the next line that is not empty. A master sends empty lines while it creates its RDB file.
    fn line(&mut self) -> Result<String> {
        loop {
            let Some(end) = self.unread.iter().position(|byte| *byte == b'\n') else {
                self.read_more()?;
                continue;
            };
            let line = String::from_utf8_lossy(self.unread.drain(..=end).as_slice()).trim().to_owned();
            if !line.is_empty() {
                return Ok(line);
            }
        }
    }

    /// Passes the file to `take` in chunks.
    pub fn read_file(&mut self, mut take: impl FnMut(&[u8]) -> Result<()>) -> Result<()> {
        let line = self.line()?;
        let Some(mark) = line.strip_prefix("$EOF:") else {
            let length = line.strip_prefix('$').and_then(|length| length.parse::<usize>().ok());
            let mut left =
                length.with_context(|| format!("the source has sent {line:?} instead of an RDB file"))?;
            loop {
                let length = left.min(self.unread.len());
                take(self.unread.drain(..length).as_slice())?;
                left -= length;
                if left == 0 {
                    return Ok(());
                }
                self.read_more()?;
            }
        };
        // Nothing follows the marker until the master has received an acknowledgement.
        loop {
            take(self.unread.drain(..self.unread.len().saturating_sub(MARK_BYTES)).as_slice())?;
            if self.unread == mark.as_bytes() {
                self.unread.clear();
                return Ok(());
            }
            self.read_more()?;
        }
    }

    /// The next bytes of the stream; empty if none arrive within `TICK`.
    pub fn read_stream(&mut self) -> Result<std::vec::Drain<'_, u8>> {
        if self.unread.is_empty() {
            self.read_more()?;
        }
        Ok(self.unread.drain(..))
    }
}
