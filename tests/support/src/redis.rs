//! A real redis-server to compare with. Unit tests that use it are ignored, and run in the second tier.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};

use crate::child::KillOnDrop;
use crate::frame::encode;
use crate::needs::cannot_run;
use crate::reply::Reply;
use crate::wait::wait_until;

/// A running redis-server that stores no data on disk. It is stopped when this is dropped.
pub struct RedisServer {
    _process: KillOnDrop,
    directory: tempfile::TempDir,
}

impl RedisServer {
    /// Starts a redis-server.
    ///
    /// # Panics
    /// When it is not installed.
    pub fn start() -> Self {
        Self::start_at(0)
    }

    /// As [`Self::start`]. The server also listens on this port.
    pub fn start_at(port: u16) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("socket");
        let mut command = Command::new("redis-server");
        command.args(["--port", &port.to_string(), "--bind", "127.0.0.1"]);
        command.args(["--save", "", "--appendonly", "no", "--unixsocket"]).arg(&socket);
        command.arg("--dir").arg(directory.path()).stdout(Stdio::null()).stderr(Stdio::null());
        let child = command.spawn().unwrap_or_else(|error| cannot_run(format!("redis-server: {error}")));
        Self { _process: KillOnDrop(child), directory }
    }

    /// Connects a client that speaks RESP2 or RESP3, and empties the server.
    pub fn connect(&self, is_resp3: bool) -> RedisClient {
        let socket = self.directory.path().join("socket");
        let mut client = RedisClient::when_connected(|| UnixStream::connect(&socket));
        if is_resp3 {
            client.call(&[b"HELLO".to_vec(), b"3".to_vec()]);
        }
        client.call(&[b"FLUSHALL".to_vec()]);
        client
    }
}

/// A connection to a server.
trait Stream: Read + Write + Send {}

impl Stream for UnixStream {}

impl Stream for TcpStream {}

/// A client of a [`RedisServer`], or of another server.
pub struct RedisClient {
    stream: Box<dyn Stream>,
    unread: Vec<u8>,
}

impl RedisClient {
    fn when_connected<S: Stream + 'static>(connect: impl Fn() -> std::io::Result<S>) -> Self {
        let mut stream = None;
        wait_until("the server listens", || connect().map(|it| stream = Some(it)).is_ok());
        Self { stream: Box::new(stream.expect("it was waited for")), unread: Vec::new() }
    }

    /// Connects to the server on this port of this machine. Waits until it listens.
    pub fn at(port: u16) -> Self {
        Self::when_connected(|| TcpStream::connect(("127.0.0.1", port)))
    }

    /// Sends a command, given as arguments separated by spaces, and waits for its reply.
    pub fn run(&mut self, command: &str) -> Reply {
        self.call(&args(command))
    }

    /// Sends a command and waits for its reply.
    pub fn call(&mut self, args: &[Vec<u8>]) -> Reply {
        let encoded = self.encoded(args);
        Reply::decode(&encoded).expect("a whole reply").0
    }

    /// As [`Self::call`], but returns the reply as it was received.
    pub fn encoded(&mut self, args: &[Vec<u8>]) -> Vec<u8> {
        self.stream.write_all(&encode(args)).unwrap();
        let mut chunk = vec![0; 1 << 16];
        loop {
            if let Some((_, length)) = Reply::decode(&self.unread) {
                return self.unread.drain(..length).collect();
            }
            let count = self.stream.read(&mut chunk).unwrap();
            assert!(count > 0, "redis-server closed the connection");
            self.unread.extend_from_slice(&chunk[..count]);
        }
    }
}

/// Splits a command into its arguments. `''` is an empty argument.
pub fn args(command: &str) -> Vec<Vec<u8>> {
    command.split_whitespace().map(|word| word.replace("''", "").into_bytes()).collect()
}
