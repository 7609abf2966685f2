//! A link to a master on which a test plays the proxy, and may send anything.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use holdfast_harness::proxy::{SECRET, bus_address};
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_ids::NodeId;
use holdfast_net::links::connect::{BusConnection, connect};
use holdfast_net::platform::{runtime, within_ms};
use holdfast_net::wire::body;
use holdfast_net::wire::frame::FrameKind;
use holdfast_net::wire::hello::Identity;
use holdfast_server::client::forwarding::messages::{Carried, Kind, Message, Opening, Start};
use holdfast_server::client::forwarding::route_report::{Role, RouteReport};
use tokio::runtime::Runtime;

/// The id that the proxy claims for each of its clients.
pub const CLAIMED_ID: u64 = 4242;

/// Shorter than the node timeout, after which the master would close this silent link for another reason than
/// the one that a test expects.
const ANSWER_TIME: Duration = Duration::from_secs(45);

pub struct Link {
    runtime: Runtime,
    connection: BusConnection,
    epoch: u64,
    channel: u64,
    received: VecDeque<(Kind, u64, Vec<u8>)>,
    /// Everything that the master has sent.
    pub seen: Vec<u8>,
}

impl Link {
    /// Connects to the first member, as the proxy whose id consists of this byte.
    pub fn new(set: &ReplicaSet, id: u8) -> Self {
        let (runtime, identity) = (runtime().unwrap(), Identity::new(NodeId([id; 20]), SECRET));
        let dial = |kind| runtime.block_on(connect(&identity, bus_address(set, 0), kind, None)).unwrap().0;
        let mut reports = dial(FrameKind::ProxyRoutes);
        let mut next =
            || body::decode::<RouteReport>(&runtime.block_on(reports.reader.next()).unwrap().unwrap());
        let report = std::iter::repeat_with(|| next().unwrap()).take(100).find(|it| it.role == Role::Master);
        let (connection, epoch) = (dial(FrameKind::ProxyClients), report.unwrap().epoch);
        Self { runtime, connection, epoch, channel: 0, received: VecDeque::new(), seen: Vec::new() }
    }

    /// Sends a frame. A failure is ignored, because the master may close the link at any time.
    pub fn send_frame(&mut self, frame: &[u8]) {
        let sending = within_ms(ANSWER_TIME.as_millis() as u64, self.connection.writer.send(frame));
        self.runtime.block_on(sending).expect("the master takes the frame or closes the link").ok();
    }

    /// A frame with one message on the newest channel.
    pub fn frame(&self, kind: Kind, body: &[u8]) -> Vec<u8> {
        let mut frame = Vec::new();
        Message { kind, channel: self.channel, body }.write(&mut frame);
        frame
    }

    pub fn send(&mut self, kind: Kind, body: &[u8]) {
        self.send_frame(&self.frame(kind, body));
    }

    /// Opens a new channel for a client that claims to be local.
    pub fn open_with(&mut self, start: Start, change: impl FnOnce(&mut Opening)) {
        self.channel += 1;
        let (address, epoch) = ("127.0.0.1:0".parse().unwrap(), self.epoch);
        let mut opening = Opening {
            id: CLAIMED_ID,
            address,
            local_address: address,
            connected_at_ms: 0,
            epoch,
            start,
            holder: 1,
            resumable: None,
        };
        change(&mut opening);
        self.send(Kind::Open, &body::encode(&opening).unwrap());
    }

    pub fn open(&mut self, start: Start) {
        self.open_with(start, |_| ());
    }

    /// The body of the next message of this kind on the newest channel or on none. Returns `None` if the
    /// channel or the link ends first.
    pub fn next(&mut self, wanted: Kind) -> Option<Vec<u8>> {
        let deadline = Instant::now() + ANSWER_TIME;
        loop {
            while let Some((kind, channel, body)) = self.received.pop_front() {
                match kind {
                    _ if channel != self.channel && channel != 0 => {}
                    _ if kind == wanted && !(kind == Kind::Data && body.is_empty()) => return Some(body),
                    Kind::Close => return None,
                    _ => {}
                }
            }
            let left_ms = deadline.saturating_duration_since(Instant::now()).as_millis() as u64;
            let frame = self.runtime.block_on(within_ms(left_ms, self.connection.reader.next()));
            let frame = frame.unwrap_or_else(|| panic!("no {wanted:?} has come")).ok()??;
            self.seen.extend_from_slice(&frame);
            let mut rest = &frame[..];
            while let Some(Message { kind, channel, body }) = Message::read(&mut rest) {
                self.received.push_back((kind, channel, body.to_vec()));
            }
        }
    }

    /// Sends an inline command, and returns the first output. That is empty if the channel has ended.
    pub fn say(&mut self, line: &str) -> String {
        self.send(Kind::Data, format!("{line}\r\n").as_bytes());
        String::from_utf8(self.next(Kind::Data).unwrap_or_default()).unwrap()
    }

    /// Runs `lines` in a new session, and returns the session's state.
    pub fn state_after(&mut self, lines: &[&str]) -> Start {
        self.open(Start::New(None));
        for line in lines {
            let reply = self.say(line);
            assert!(reply.starts_with(['+', '*']), "{line}: {reply}");
        }
        self.send(Kind::Recall, &[]);
        body::decode::<Carried>(&self.next(Kind::Return).unwrap()).unwrap().start
    }

    /// Whether the master runs a session that begins with `start`.
    pub fn is_accepted(&mut self, start: &Start) -> bool {
        self.open(start.clone());
        let reply = self.say("PING");
        self.send(Kind::Close, &[]);
        reply.to_uppercase().contains("PONG")
    }

    /// Waits until the master has closed the link.
    pub fn assert_closed(mut self) {
        self.channel = u64::MAX;
        assert_eq!(self.next(Kind::Open), None);
    }
}
