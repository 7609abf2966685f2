//! Two workers sell the same tickets under a lock: `fenced-lock [PORT…]`. One of them sleeps for longer than
//! its lock lasts, and does not know that the other one has the lock now. Its late write is refused, because
//! it has an older token.
//!
//! The master that stores the lock may die meanwhile: its replica has the lock too, and issues higher tokens.

use std::thread::sleep;
use std::time::Duration;

use redis::cluster::{ClusterClient, ClusterConnection};
use redis::{Cmd, FromRedisValue, RedisResult, cmd};

// The hash tag puts both keys into one slot, so that HF.FENCED can check the lock and change the number in
// one step.
const LOCK: &str = "{tickets}lock";
const LEFT: &str = "{tickets}left";
const LOCK_MS: u64 = 2000;

struct Worker {
    client: ClusterClient,
    connection: ClusterConnection,
}

impl Worker {
    fn new(ports: &[String]) -> RedisResult<Self> {
        let client = ClusterClient::new(ports.iter().map(|port| format!("redis://127.0.0.1:{port}")))?;
        Ok(Self { connection: client.get_connection()?, client })
    }

    /// Sends a command until it is answered: a replica takes over after about a second.
    fn call<T: FromRedisValue>(&mut self, command: &Cmd) -> RedisResult<T> {
        loop {
            match command.query(&mut self.connection) {
                Err(error) if error.is_io_error() => sleep(Duration::from_millis(100)),
                answer => return answer,
            }
            if let Ok(connection) = self.client.get_connection() {
                self.connection = connection;
            }
        }
    }

    /// Waits for the lock and returns its token. An owner that asks twice, because the first answer was lost,
    /// gets the same token.
    fn lock(&mut self, owner: &str) -> RedisResult<u64> {
        loop {
            if let Some(token) = self.call(cmd("HF.LOCK").arg(LOCK).arg(owner).arg("PX").arg(LOCK_MS))? {
                return Ok(token);
            }
            sleep(Duration::from_millis(50));
        }
    }

    /// Sells a ticket, unless `token` no longer holds the lock. Returns the number of tickets left.
    fn sell(&mut self, token: u64) -> RedisResult<u32> {
        let left: u32 = self.call(cmd("HF.FENCED").arg(LOCK).arg(token).arg("GET").arg(LEFT))?;
        // SET instead of DECR: it does no harm if it arrives twice.
        let () = self.call(cmd("HF.FENCED").arg(LOCK).arg(token).arg("SET").arg(LEFT).arg(left - 1))?;
        Ok(left - 1)
    }
}

fn main() -> RedisResult<()> {
    let mut ports: Vec<String> = std::env::args().skip(1).collect();
    if ports.is_empty() {
        ports = (7000..7006).map(|port| port.to_string()).collect();
    }
    let (mut anna, mut bert) = (Worker::new(&ports)?, Worker::new(&ports)?);
    let () = anna.call(cmd("SET").arg(LEFT).arg(10))?;

    let old_token = anna.lock("anna")?;
    println!("anna has the lock with token {old_token}, and falls asleep");
    sleep(Duration::from_millis(LOCK_MS + 1000));
    let token = bert.lock("bert")?;
    println!("bert has the lock with token {token}");
    println!("bert sells a ticket: {} are left", bert.sell(token)?);
    match anna.sell(old_token) {
        Ok(left) => println!("anna sells a ticket without the lock: {left} are left"),
        Err(error) => println!("anna wakes up and is refused: {error}"),
    }
    bert.call(cmd("HF.UNLOCK").arg(LOCK).arg(token))
}
