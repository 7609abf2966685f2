//! A connection to any of the servers, whose replies keep their exact RESP types.

use std::io;

use holdfast_test_support::reply::Reply;

use crate::client::Client;

/// A client of the node or of a peer.
pub struct Connection(Client);

impl Connection {
    /// Connects and switches to this version of RESP.
    pub fn open(port: u16, protocol: u8) -> io::Result<Self> {
        let mut connection = Self(Client::connect(port)?);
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
        self.0.send(args)
    }

    /// Waits for the next reply.
    pub fn receive(&mut self) -> io::Result<Reply> {
        self.0.read_frame().map(Reply::from)
    }
}
