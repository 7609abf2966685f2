//! The clients that run through all tasks: a numbered writer, and a holder of locks.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use holdfast_harness::client::Reply;
use holdfast_harness::router::Router;

use crate::operations::long_lived::pair::soon;

/// Number of lists, and of locks. They are in different slots, so that every migration moves some of them.
pub const KEYS: usize = 12;

pub fn list_name(key: usize) -> String {
    format!("written:{key}")
}

/// The list element for a number. The letters make it easy to find in the output of `wal history`.
pub fn element(number: u64) -> String {
    format!("n{number}n")
}

#[derive(Default)]
struct Record {
    /// The nodes that the clients may use.
    ports: Vec<u16>,
    /// The acknowledged numbers of each list.
    acknowledged: [Vec<u64>; KEYS],
    /// The tokens of each lock, in the order in which they were issued.
    tokens: [Vec<i64>; KEYS],
}

/// The clients stop when this is dropped.
pub struct Clients(Arc<Mutex<Record>>);

/// Sends commands to any of the nodes, and tries another node after an error.
#[derive(Default)]
struct Connection(Option<Router>);

impl Connection {
    fn call(&mut self, ports: &[u16], words: &[&str]) -> Result<Reply, String> {
        let mut router =
            self.0.take().unwrap_or_else(|| Router::new(&[ports[fastrand::usize(..ports.len())]]));
        router.set_timeout(Duration::from_secs(5));
        match router.call(words).map_err(|error| error.to_string())? {
            Reply::Error(text) => Err(text),
            reply => {
                self.0 = Some(router);
                Ok(reply)
            }
        }
    }
}

fn work(shared: &Weak<Mutex<Record>>) {
    let mut connection = Connection::default();
    for number in 0_u64.. {
        let Some(record) = shared.upgrade() else { return };
        let ports = record.lock().unwrap().ports.clone();
        let (key, text) = (number as usize % KEYS, element(number));
        if connection.call(&ports, &["RPUSH", &list_name(key), &text]).is_ok() {
            record.lock().unwrap().acknowledged[key].push(number);
        }
        let lock = ["HF.LOCK", &format!("lock:{key}"), &text, "PX", "1"];
        if let Ok(Reply::Integer(token)) = connection.call(&ports, &lock) {
            record.lock().unwrap().tokens[key].push(token);
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}

impl Clients {
    pub fn start(ports: Vec<u16>) -> Self {
        let record = Arc::new(Mutex::new(Record { ports, ..Record::default() }));
        let shared = Arc::downgrade(&record);
        std::thread::spawn(move || work(&shared));
        Self(record)
    }

    fn record(&self) -> MutexGuard<'_, Record> {
        self.0.lock().unwrap()
    }

    pub fn use_ports(&self, ports: Vec<u16>) {
        self.record().ports = ports;
    }

    /// The numbers of a list that have been acknowledged so far.
    pub fn acknowledged(&self, key: usize) -> Vec<u64> {
        self.record().acknowledged[key].clone()
    }

    /// Sends a command that may be repeated, until a master runs it.
    pub fn call(&self, words: &[&str]) -> Reply {
        let ports = self.record().ports.clone();
        let mut connection = Connection::default();
        soon(words[0], || (0..20).find_map(|_| connection.call(&ports, words).ok()).ok_or_else(String::new))
    }

    /// Waits until every list and every lock was used again. Then checks that no acknowledged number is
    /// missing, and that no token has fallen.
    pub fn check(&self) {
        let counts = || {
            let Record { acknowledged, tokens, .. } = &*self.record();
            Vec::from_iter(acknowledged.iter().map(Vec::len).chain(tokens.iter().map(Vec::len)))
        };
        let before = counts();
        soon("more writes and tokens", || {
            let now = counts();
            now.iter().zip(&before).all(|(now, before)| now > before).then_some(()).ok_or(format!("{now:?}"))
        });
        for key in 0..KEYS {
            let acknowledged = self.acknowledged(key);
            // SORT counts as a write, so only a master answers it. A replica that has just lost its disk
            // would answer LRANGE with the little that it has copied so far.
            let list = self.call(&["SORT", &list_name(key), "ALPHA"]).array();
            let found = BTreeSet::from_iter(list.iter().map(Reply::text));
            assert_eq!(found.len(), list.len(), "list {key} has a number twice");
            let lost = acknowledged.iter().find(|number| !found.contains(&element(**number)));
            assert_eq!(lost, None, "list {key} lacks an acknowledged number");
            let tokens = self.record().tokens[key].clone();
            assert_eq!(tokens.windows(2).find(|pair| pair[1] <= pair[0]), None, "a token of lock {key} fell");
        }
    }
}
