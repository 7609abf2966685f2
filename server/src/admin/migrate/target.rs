//! The target server of a MIGRATE. This node connects to the target as a client. Each step may take the whole
//! timeout, as in Redis.

use std::io;

use holdfast_commands::context::CommandResult;
use holdfast_protocol::command_table::CommandError;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::platform::{self, TcpStream};

/// The maximum length of a line in the target's reply. Redis never sends a longer line.
const LINE_BYTES_MAX: usize = 64 << 10;
/// Requests are written in chunks of this many bytes, and the timeout applies to each chunk separately.
const PIECE_BYTES: usize = 64 << 10;

/// The address of the other server.
pub struct Address {
    host: String,
    /// `None`: the client has given no valid port.
    port: Option<u16>,
    /// How long each step may take, ms.
    pub timeout_ms: u64,
}

impl Address {
    /// Reads the client's arguments.
    pub fn new(host: &[u8], port: &[u8], timeout_ms: u64) -> Self {
        let port = str::from_utf8(port).ok().and_then(|port| port.parse().ok());
        Self { host: String::from_utf8_lossy(host).into_owned(), port, timeout_ms }
    }
}

/// A connection to the other server.
pub struct Target {
    stream: TcpStream,
    timeout_ms: u64,
    /// The buffers that wait to be sent. A long argument stays in its own buffer, so that it is not copied.
    unsent: Vec<Vec<u8>>,
    unread: Vec<u8>,
}

fn lost(what: &str) -> CommandError {
    CommandError::Text(format!("IOERR error or timeout {what}").into())
}

impl Target {
    /// Connects to the other server.
    ///
    /// # Errors
    /// IOERR, with Redis's text, when connecting fails or takes too long. The other steps fail in the same
    /// way.
    pub async fn connect(address: &Address) -> CommandResult<Self> {
        let timeout_ms = address.timeout_ms;
        let connected = match address.port {
            Some(port) => platform::within_ms(timeout_ms, platform::connect(&address.host, port)).await,
            None => None,
        };
        let stream = connected.and_then(Result::ok).ok_or_else(|| lost("connecting to the client"))?;
        Ok(Self { stream, timeout_ms, unsent: Vec::new(), unread: Vec::new() })
    }

    /// Buffers a request for [`Self::send`].
    pub fn add(&mut self, args: Vec<Vec<u8>>) {
        self.push(format!("*{}\r\n", args.len()).into());
        for word in args {
            self.push(format!("${}\r\n", word.len()).into());
            self.push(word);
            self.push(b"\r\n".into());
        }
    }

    fn push(&mut self, bytes: Vec<u8>) {
        match self.unsent.last_mut() {
            Some(last) if last.len() + bytes.len() <= PIECE_BYTES => last.extend(bytes),
            _ => self.unsent.push(bytes),
        }
    }

    /// Bytes that were added since the last [`Self::send`].
    pub fn unsent_bytes(&self) -> usize {
        self.unsent.iter().map(Vec::len).sum()
    }

    /// Sends the buffered requests.
    ///
    /// # Errors
    /// IOERR when sending fails or takes too long.
    pub async fn send(&mut self) -> CommandResult {
        for unsent in std::mem::take(&mut self.unsent) {
            for piece in unsent.chunks(PIECE_BYTES) {
                let sent = platform::within_ms(self.timeout_ms, self.stream.write_all(piece)).await;
                sent.and_then(Result::ok).ok_or_else(|| lost("writing to target instance"))?;
            }
        }
        Ok(())
    }

    /// Reads the next reply. The inner result is the server's answer to one request.
    ///
    /// # Errors
    /// IOERR when no reply comes in time, or when the connection fails.
    pub async fn reply(&mut self) -> CommandResult<CommandResult> {
        let line = platform::within_ms(self.timeout_ms, self.line()).await;
        let line = line.and_then(Result::ok).ok_or_else(|| lost("reading to target instance"))?;
        Ok(match line.strip_prefix(b"-") {
            Some(error) => {
                let error = String::from_utf8_lossy(error);
                Err(CommandError::Text(format!("ERR Target instance replied with error: {error}").into()))
            }
            None => Ok(()),
        })
    }

    async fn line(&mut self) -> io::Result<Vec<u8>> {
        loop {
            if let Some(end) = self.unread.windows(2).position(|pair| pair == b"\r\n") {
                let mut line: Vec<u8> = self.unread.drain(..end + 2).collect();
                line.truncate(end);
                return Ok(line);
            }
            if self.unread.len() > LINE_BYTES_MAX {
                return Err(io::ErrorKind::InvalidData.into());
            }
            if self.stream.read_buf(&mut self.unread).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    /// Sends a request and waits for its reply.
    ///
    /// # Errors
    /// IOERR when the exchange fails or takes too long, or else the error with which the server replies.
    pub async fn call(&mut self, args: &[&[u8]]) -> CommandResult {
        self.add(args.iter().map(|word| word.to_vec()).collect());
        self.send().await?;
        self.reply().await?
    }
}
