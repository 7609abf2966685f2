//! Records what a real program sends, and replays it without the program's own time. A recording is made anew
//! in each run, because it contains the scripts of the program's authors.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use holdfast_harness::client::{Client, Reply, encode};
use holdfast_harness::foreign_clients::python_with;
use holdfast_protocol::resp::as_client::Answer;

/// The programs in `tests/clients/recorded_programs.py`.
pub const PROGRAMS: [&str; 6] = ["cacheops", "dramatiq", "arq", "limits", "bitmapist", "walrus"];

const PYTHON_PACKAGES: [&str; 8] = [
    "django-cacheops==7.2",
    "Django==5.2.20",
    "dramatiq==2.2.1",
    "arq==0.28.0",
    "limits==5.8.0",
    "bitmapist==3.119",
    "walrus==0.9.8",
    "redis==5.3.1",
];

/// Requests that a client sends together, before it reads their replies.
#[derive(Clone, Default)]
pub struct Exchange {
    /// The client's connection, from 0 in the order of connecting.
    connection: usize,
    bytes: Vec<u8>,
    requests: usize,
}

impl Exchange {
    /// These requests, each with spaces between its arguments, on the first connection.
    pub fn of(requests: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        let mut exchange = Self::default();
        for request in requests {
            exchange.bytes.extend(encode(&Vec::from_iter(request.as_ref().split(' '))));
            exchange.requests += 1;
        }
        exchange
    }

    /// The same requests, and a `WAIT 1` in the same packet.
    pub fn with_wait(&self) -> Self {
        let bytes = [&self.bytes[..], &encode(&["WAIT", "1", "0"])].concat();
        Self { bytes, requests: self.requests + 1, ..*self }
    }
}

/// Runs one of [`PROGRAMS`] against the server at `port`. Returns the program's requests in order.
///
/// # Errors
/// When the program cannot be installed, or fails.
pub fn record(program: &str, port: u16, rounds: u64) -> Result<Vec<Exchange>> {
    let tests = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
    let python = python_with("recorded", &format!("{tests}/../target/tmp"), &PYTHON_PACKAGES);
    let python = python.map_err(|why| anyhow!("{program} cannot be installed: {why}"))?;
    let listener = TcpListener::bind("127.0.0.1:0")?;
    listener.set_nonblocking(true)?;
    let mut command = Command::new("timeout");
    command.args(["--foreground", "300"]).arg(python).arg(format!("{tests}/clients/recorded_programs.py"));
    command.args([program, &listener.local_addr()?.port().to_string(), &rounds.to_string()]);
    let (mut child, (recorder, recorded)) = (command.stdin(Stdio::null()).spawn()?, mpsc::channel());
    let mut relays = Vec::new();
    while child.try_wait()?.is_none() {
        let Ok((client, _)) = listener.accept() else {
            std::thread::sleep(Duration::from_millis(2));
            continue;
        };
        let (recorder, connection) = (recorder.clone(), relays.len());
        relays.push(std::thread::spawn(move || relay(client, port, connection, &recorder)));
    }
    ensure!(child.wait()?.success(), "{program} has failed");
    relays.into_iter().try_for_each(|relay| relay.join().expect("a relay does not panic"))?;
    Ok(recorded.try_iter().collect())
}

fn relay(
    mut client: TcpStream,
    port: u16,
    connection: usize,
    recorder: &mpsc::Sender<Exchange>,
) -> Result<()> {
    let mut server = TcpStream::connect(("127.0.0.1", port))?;
    [&client, &server].into_iter().try_for_each(|socket| socket.set_nodelay(true))?;
    let (mut replies, mut to_client) = (server.try_clone()?, client.try_clone()?);
    std::thread::spawn(move || std::io::copy(&mut replies, &mut to_client));
    let (mut bytes, mut buffer) = (Vec::new(), vec![0; 1 << 20]);
    while let Ok(count @ 1..) = client.read(&mut buffer) {
        bytes.extend_from_slice(&buffer[..count]);
        let (mut rest, mut requests) = (&bytes[..], 0);
        // A request has the form of an array reply.
        while Answer::read(&mut rest).is_some() {
            requests += 1;
            if rest.is_empty() {
                recorder.send(Exchange { connection, bytes: bytes.clone(), requests })?;
                server.write_all(&std::mem::take(&mut bytes))?;
                break;
            }
        }
    }
    Ok(server.shutdown(Shutdown::Both)?)
}

/// The connections on which exchanges are replayed.
pub struct Replay(Vec<Client>);

impl Replay {
    /// Opens the connections that `exchanges` need.
    ///
    /// # Errors
    /// When the server cannot be reached.
    pub fn connect(port: u16, exchanges: &[Exchange]) -> Result<Self> {
        let last = exchanges.iter().map(|exchange| exchange.connection).max().unwrap_or(0);
        Ok(Self((0..=last).map(|_| Client::connect(port)).collect::<Result<_, _>>()?))
    }

    /// Sends each exchange when the one before it is answered.
    ///
    /// # Errors
    /// When a connection fails, or a reply is an error that a recorded program does not expect.
    pub fn run(&mut self, exchanges: &[Exchange]) -> Result<()> {
        for Exchange { connection, bytes, requests } in exchanges {
            let client = &mut self.0[*connection];
            client.send_raw(bytes)?;
            for _ in 0..*requests {
                let reply = client.read()?;
                let is_expected = reply.is_error_code("NOSCRIPT");
                ensure!(is_expected || !matches!(reply, Reply::Error(_)), "a request is answered {reply}");
            }
        }
        Ok(())
    }
}
