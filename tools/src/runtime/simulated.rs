//! Threads, time, connections and output of a simulated world. `real.rs` describes the functions.

use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TryRecvError, TrySendError};
use std::time::Duration;

use holdfast_storage::platform::simulation::{jobs, world};
use holdfast_storage::platform::threads::sleep;
use redis::{ConnectionLike, RedisResult, Value};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
pub use tokio::time::Instant;
use turmoil::net::TcpStream;

/// How often a simulated thread polls a channel while it waits.
const POLL: Duration = Duration::from_millis(2);

fn within<T>(timeout: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    jobs::wait_for(tokio::time::timeout(timeout, work)).ok_or(io::ErrorKind::Unsupported)??
}

/// A socket, and how long a read or a write may take.
struct Stream(TcpStream, Duration);

impl io::Read for Stream {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        within(self.1, self.0.read(bytes))
    }
}

/// The simulated replacement for [`redis::Connection`]. It does not support TLS.
pub struct Connection(Stream, redis::Parser);

pub fn connect(client: &redis::Client, timeout: Duration) -> RedisResult<Connection> {
    let address = client.get_connection_info().addr().to_string();
    Ok(Connection(Stream(within(timeout, TcpStream::connect(address))?, timeout), redis::Parser::new()))
}

impl Connection {
    pub fn set_read_timeout(&mut self, timeout: Option<Duration>) -> RedisResult<()> {
        self.0.1 = timeout.unwrap_or(Duration::MAX);
        Ok(())
    }

    pub fn send_packed_command(&mut self, bytes: &[u8]) -> RedisResult<()> {
        Ok(within(self.0.1, self.0.0.write_all(bytes))?)
    }

    pub fn recv_response(&mut self) -> RedisResult<Value> {
        self.1.parse_value(&mut self.0)
    }
}

impl ConnectionLike for Connection {
    fn req_packed_command(&mut self, bytes: &[u8]) -> RedisResult<Value> {
        self.send_packed_command(bytes).and_then(|()| self.recv_response())
    }

    fn req_packed_commands(&mut self, bytes: &[u8], offset: usize, count: usize) -> RedisResult<Vec<Value>> {
        self.send_packed_command(bytes)?;
        let all: RedisResult<Vec<Value>> = (0..offset + count).map(|_| self.recv_response()).collect();
        Ok(all?.split_off(offset))
    }

    fn get_db(&self) -> i64 {
        0
    }

    fn check_connection(&mut self) -> bool {
        redis::cmd("PING").exec(self).is_ok()
    }

    fn is_open(&self) -> bool {
        true
    }
}

/// The simulated replacement for [`std::thread::JoinHandle`]. A panic ends the whole simulation.
pub struct JoinHandle<T>(Rc<Cell<Option<T>>>);

impl<T> JoinHandle<T> {
    pub fn is_finished(&self) -> bool {
        Rc::strong_count(&self.0) == 1
    }

    pub fn join(self) -> Result<T, ()> {
        while !self.is_finished() {
            sleep(POLL);
        }
        self.0.take().ok_or(())
    }
}

pub fn spawn<T: 'static>(work: impl FnOnce() -> T + 'static) -> JoinHandle<T> {
    let result = Rc::new(Cell::new(None));
    let handle = JoinHandle(result.clone());
    tokio::task::spawn_local(jobs::run(move || result.set(Some(work()))));
    handle
}

pub fn in_parallel<I, T>(items: impl IntoIterator<Item = I>, work: impl Fn(I) -> T) -> Vec<T> {
    let mut all = Vec::from_iter(items.into_iter().map(|item| (Some(item), None)));
    let work = &work;
    jobs::run_scoped(
        all.iter_mut()
            .map(|(item, result)| Box::new(move || *result = item.take().map(work)) as Box<dyn FnOnce()>),
    );
    all.into_iter().filter_map(|(_, result)| result).collect()
}

pub fn send<T>(sender: &SyncSender<T>, mut value: T) -> bool {
    loop {
        match sender.try_send(value) {
            Err(TrySendError::Full(back)) => value = back,
            sent => return sent.is_ok(),
        }
        sleep(POLL);
    }
}

pub fn receive<T>(receiver: &Receiver<T>, timeout: Duration) -> Result<T, RecvTimeoutError> {
    let began = Instant::now();
    loop {
        match receiver.try_recv() {
            Ok(value) => return Ok(value),
            Err(TryRecvError::Disconnected) => return Err(RecvTimeoutError::Disconnected),
            Err(TryRecvError::Empty) if began.elapsed() >= timeout => return Err(RecvTimeoutError::Timeout),
            Err(TryRecvError::Empty) => sleep(POLL),
        }
    }
}

/// Adds the line to the trace, after `> `.
pub fn print_line(line: impl std::fmt::Display) {
    world().inspect(|world| world.note(format_args!("> {line}")));
}
