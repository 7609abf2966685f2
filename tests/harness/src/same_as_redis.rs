//! Scenarios with several clients, run on a node and on redis-server. Both have to give the same answers,
//! word for word.

use holdfast_test_support::wait::wait_until;

use crate::client::Client;
use crate::process::{Binary, Node};

/// A server on which a scenario is played, and the answers so far.
pub struct RecordedServer<'n> {
    /// The server.
    pub node: &'n Node,
    /// Every answer, in the order in which it was read.
    pub answers: Vec<String>,
}

impl RecordedServer<'_> {
    /// A new client.
    pub fn client(&self) -> Client {
        self.node.client()
    }

    /// Sends a command and records the answer.
    pub fn ask(&mut self, client: &mut Client, args: &str) {
        let args: Vec<&str> = args.split(' ').collect();
        let reply = client.call(&args);
        self.answers.push(format!("{}: {reply}", args.join(" ")));
    }

    /// Reads the client's next answer or message, and records it under this name.
    pub fn record_next(&mut self, name: &str, client: &mut Client) {
        self.answers.push(format!("{name}: {}", client.read().expect("an answer")));
    }

    /// A new client that is blocked in this command. Returns when it is blocked.
    pub fn blocked_client(&self, args: &str) -> Client {
        let mut client = self.client();
        self.block(&mut client, args);
        client
    }

    /// Lets the client block in this command. Returns when it is blocked.
    pub fn block(&self, client: &mut Client, args: &str) {
        let before = self.blocked_count();
        client.send(&args.split(' ').collect::<Vec<_>>()).expect("sent");
        self.wait_until_blocked(before + 1);
    }

    fn blocked_count(&self) -> usize {
        self.client().info("blocked_clients")
    }

    /// Waits until this many clients are blocked.
    pub fn wait_until_blocked(&self, count: usize) {
        wait_until(&format!("{count} blocked clients"), || self.blocked_count() == count);
    }
}

/// Plays the scenario on a holdfast node and on redis-server, and panics when their answers differ.
pub fn assert_same_as_redis(binary: Binary, scenario: impl Fn(&mut RecordedServer<'_>)) {
    let play_on = |node: Node| {
        let mut server = RecordedServer { node: &node, answers: Vec::new() };
        // Right after its start, a node holds writes back for a moment. Clients with such writes would count
        // as blocked.
        drop(server.client().call(&["DEL", "q"]));
        scenario(&mut server);
        server.answers
    };
    // Two workers, so that a blocked client and the client that serves it can be on different workers.
    let ours = play_on(Node::temporary(binary, &["--io-threads", "2"]));
    let theirs = play_on(Node::redis_server());
    let length = ours.len().max(theirs.len());
    let differ: Vec<usize> = (0..length).filter(|&place| ours.get(place) != theirs.get(place)).collect();
    if let Some(first) = differ.first() {
        let before = &ours[first.saturating_sub(5)..*first.min(&ours.len())];
        let shown = differ.iter().take(10).map(|&place| {
            format!("holdfast:     {:?}\nredis-server: {:?}\n", ours.get(place), theirs.get(place))
        });
        panic!("after {before:#?}\n{}", shown.collect::<String>());
    }
}
