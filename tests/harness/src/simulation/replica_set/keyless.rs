//! A version that is kept in a function library and in the name of a key, and readers that ask for it without
//! declaring a key. No reader may get a version older than the one that was acknowledged before it asked.

use std::cell::Cell;
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;

use super::super::findings::Finding;
use super::plain_client::{Closed, PlainClient};
use crate::client::encode;

/// The database of the key.
pub(super) const DATABASE: usize = 11;
/// Precedes the version in each reply.
const MARK: &str = "version_";
const READS: [&[&str]; 6] = [
    &["FCALL", "current", "0"],
    &["FUNCTION", "LIST", "WITHCODE"],
    &["KEYS", "*"],
    &["EVAL", "return redis.call('keys', '*')", "0"],
    &["EVAL", "return redis.call('randomkey')", "0"],
    &["EVAL", "return redis.call('scan', 0, 'count', 100000)[2]", "0"],
];
/// Time between two writes or two reads.
const PERIOD: Duration = Duration::from_millis(250);
/// A reader with this many unanswered requests gives its connection up.
const UNANSWERED_MAX: usize = 40;

/// What the writer and the readers have seen.
#[derive(Default)]
pub(super) struct Versions {
    /// The newest version whose write was acknowledged.
    pub(super) acknowledged: Cell<u64>,
    /// The number of replies that were checked.
    pub(super) checked: Cell<u64>,
}

impl Versions {
    /// Writes versions until the run is over.
    pub(super) async fn write(self: Rc<Self>, mut client: PlainClient) {
        let mut version = 0;
        while client.connect().await {
            while client.goes_on() {
                version += 1;
                if self.write_one(&mut client, version).await.is_err() {
                    break;
                }
                sleep(PERIOD).await;
            }
        }
    }

    async fn write_one(&self, client: &mut PlainClient, version: u64) -> Result<(), Closed> {
        let name = format!("{MARK}{version}");
        let library = format!(
            "#!lua name=versions\nredis.register_function('current', function() return '{name}' end)"
        );
        // The transaction of a closed connection may still arrive, after later ones. It must not run then.
        client.expect(&["SELECT", "10"], "OK").await?;
        client.expect(&["WATCH", "turn"], "OK").await?;
        client.expect(&["MULTI"], "OK").await?;
        let (turn, select) = (["SET", "turn", &name], ["SELECT", &DATABASE.to_string()].map(str::to_owned));
        for command in [
            &turn[..],
            &[&select[0], &select[1]],
            &["FLUSHDB"],
            &["SET", &name, ""],
            &["FUNCTION", "LOAD", "REPLACE", &library],
        ] {
            client.expect(command, "QUEUED").await?;
        }
        if client.call(&["EXEC"]).await?.flat().ends_with("versions") {
            self.acknowledged.set(version);
        }
        Ok(())
    }

    /// Reads until the run is over. It goes on asking while it gets no replies, so that a member that wakes
    /// from a pause finds requests that were sent after it was replaced.
    pub(super) async fn read(self: Rc<Self>, mut client: PlainClient) {
        while client.connect().await {
            // A reply that waits for the log hides all later ones, so most connections keep to one kind.
            let kinds = match client.rng.usize(..=READS.len()) {
                kind if kind < READS.len() => kind..kind + 1,
                _ => 0..READS.len(),
            };
            let mut asked = VecDeque::new();
            while client.goes_on()
                && asked.len() < UNANSWERED_MAX
                && self.ask(&mut client, kinds.clone(), &mut asked).await.is_ok()
            {}
        }
    }

    async fn ask(
        &self,
        client: &mut PlainClient,
        kinds: Range<usize>,
        asked: &mut VecDeque<(usize, u64)>,
    ) -> Result<(), Closed> {
        let (read, oldest) = (client.rng.usize(kinds), self.acknowledged.get());
        if oldest > 0 {
            asked.push_back((read, oldest));
            client.send(&encode(READS[read])).await?;
        }
        while let Some(reply) = client.read_within(PERIOD).await? {
            let ((read, oldest), reply) = (asked.pop_front().expect("a request was sent"), reply.flat());
            let digits =
                reply.split_once(MARK).and_then(|it| it.1.split(|it: char| !it.is_ascii_digit()).next());
            if digits.and_then(|digits| digits.parse().ok()) < Some(oldest) {
                return Err(
                    client.find(Finding::StaleRead, format!("{:?} after {oldest}: {reply}", READS[read]))
                );
            }
            self.checked.set(self.checked.get() + 1);
        }
        Ok(())
    }
}
