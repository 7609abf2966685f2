//! Threads, time, connections and output of the operating system.

use std::io::Write as _;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender};
pub use std::thread::{JoinHandle, spawn};
use std::time::Duration;
pub use std::time::Instant;

pub use redis::Connection;

/// Connects within `timeout`. The same timeout applies to each read and each write.
pub fn connect(client: &redis::Client, timeout: Duration) -> redis::RedisResult<Connection> {
    let connection = client.get_connection_with_timeout(timeout)?;
    connection.set_read_timeout(Some(timeout))?;
    connection.set_write_timeout(Some(timeout)).map(|()| connection)
}

/// Runs `work` for all items at once.
pub fn in_parallel<I: Send, T: Send>(
    items: impl IntoIterator<Item = I>,
    work: impl Fn(I) -> T + Sync,
) -> Vec<T> {
    std::thread::scope(|scope| {
        let threads = Vec::from_iter(items.into_iter().map(|item| scope.spawn(|| work(item))));
        let results = threads.into_iter().map(|thread| thread.join());
        results.map(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
    })
}

/// Waits for room in the channel. Returns `false` if its receiver is gone.
pub fn send<T>(sender: &SyncSender<T>, value: T) -> bool {
    sender.send(value).is_ok()
}

/// Waits for a value, at most for `timeout`.
pub fn receive<T>(receiver: &Receiver<T>, timeout: Duration) -> Result<T, RecvTimeoutError> {
    receiver.recv_timeout(timeout)
}

/// Prints a line. An error is ignored: when the reader has closed the pipe (`| head`), the work goes on.
pub fn print_line(line: impl std::fmt::Display) {
    writeln!(std::io::stdout(), "{line}").ok();
}
