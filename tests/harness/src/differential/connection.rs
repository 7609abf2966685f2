//! A connection to any of the servers, which decodes replies of RESP 2 and 3.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

use holdfast_test_support::reply::Reply;

use crate::client::encode;

/// A connection, and the bytes of replies that were not decoded yet.
pub struct Connection {
    stream: TcpStream,
    unread: Vec<u8>,
}

impl Connection {
    /// Connects and switches to this version of RESP.
    pub fn open(port: u16, protocol: u8) -> io::Result<Self> {
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(Duration::from_secs(60)))?;
        let mut connection = Self { stream, unread: Vec::new() };
        if protocol == 3 {
            connection.call(&["HELLO", "3"])?;
        }
        Ok(connection)
    }

    /// Sends a command and waits for its reply.
    pub fn call<W: AsRef<[u8]>>(&mut self, args: &[W]) -> io::Result<Reply> {
        self.send(args)?;
        self.receive()
    }

    /// Sends a command.
    pub fn send<W: AsRef<[u8]>>(&mut self, args: &[W]) -> io::Result<()> {
        self.stream.write_all(&encode(args))
    }

    /// Waits for the next reply.
    pub fn receive(&mut self) -> io::Result<Reply> {
        let mut chunk = [0; 1 << 14];
        loop {
            if let Some((reply, length)) = Reply::decode(&self.unread) {
                self.unread.drain(..length);
                return Ok(reply);
            }
            match self.stream.read(&mut chunk)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                count => self.unread.extend_from_slice(&chunk[..count]),
            }
        }
    }
}
