//! Tests with real sockets on free ports of 127.0.0.1.

use std::cell::Cell;
use std::sync::Once;

use holdfast_cluster::gossip::message::{Body, Header};
use holdfast_ids::Epoch;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::peer_error::{PeerError, SilenceLimit};
use super::*;
use crate::platform::{self, TcpStream};
use crate::wire::frame::FrameKind;
use crate::wire::hello::{self, Identity};
use crate::wire::secrets::Secrets;

const TIMEOUT_MS: u64 = holdfast_test_support::wait::TIMEOUT.as_millis() as u64;

/// Lets the links' tasks run meanwhile: they share the test's thread.
async fn wait_until(what: &str, is_so: impl Fn() -> bool) {
    let give_up_ms = platform::now_ms() + TIMEOUT_MS;
    while !is_so() {
        assert!(platform::now_ms() < give_up_ms, "waited in vain until {what}");
        platform::sleep_ms(5).await;
    }
}

struct Node {
    id: NodeId,
    address: SocketAddr,
    links: Links,
    events: mpsc::Receiver<ConnectionEvent>,
}

async fn node_at(number: u8, secret: &str, port: u16) -> Node {
    count_warnings();
    let id = NodeId([number; 20]);
    let listener = TcpListener::bind(("127.0.0.1", port)).await.unwrap();
    let address = listener.local_addr().unwrap();
    let (sender, events) = mpsc::channel(100);
    let me = SharedIdentity::new(Identity::new(id, secret));
    Node { id, address, links: Links::open(me, AddressBook::default(), vec![listener], sender), events }
}

async fn node(number: u8, secret: &str) -> Node {
    node_at(number, secret, 0).await
}

impl Node {
    fn message(&self, epoch: u64) -> Message {
        let header = Header { sender: self.id, epoch: Epoch(epoch), ..Header::default() };
        Message { header, body: Body::Ping(Vec::new()) }
    }

    fn ping(&mut self, other: &Node, epoch: u64) {
        let message = self.message(epoch);
        self.links.send_to_node(other.id, other.address, message);
    }

    async fn next_event(&mut self) -> Option<ConnectionEvent> {
        platform::within_ms(TIMEOUT_MS, self.events.recv()).await.flatten()
    }

    /// Sender and epoch of the next message.
    async fn next_gossip(&mut self) -> (NodeId, u64) {
        loop {
            match self.next_event().await.expect("a message") {
                ConnectionEvent::Received { message, from } => {
                    assert!(from.ip().is_loopback());
                    return (message.header.sender, message.header.epoch.0);
                }
                ConnectionEvent::Link { .. } | ConnectionEvent::LeftSilently { .. } => {}
                other => panic!("{other:?}"),
            }
        }
    }

    /// Waits for the link to come up or go down.
    async fn wait_for_link(&mut self, wanted: bool) {
        loop {
            match self.next_event().await.expect("news of the link") {
                ConnectionEvent::Link { connected, local, .. } if connected == wanted => {
                    assert_eq!(local.is_some(), wanted);
                    return;
                }
                _ => {}
            }
        }
    }
}

#[tokio::test(flavor = "current_thread")]
async fn gossip_arrives_in_order_and_both_ends_list_the_connection() {
    let (mut one, mut two) = (node(1, "s").await, node(2, "s").await);
    for epoch in 1..=20 {
        one.ping(&two, epoch);
    }
    for epoch in 1..=20 {
        assert_eq!(two.next_gossip().await, (one.id, epoch));
    }
    one.wait_for_link(true).await;
    let (at_one, at_two) = (one.links.list(), two.links.list());
    assert_eq!((at_one.len(), at_one[0].outgoing, at_one[0].node), (1, true, two.id));
    assert_eq!((at_two.len(), at_two[0].outgoing, at_two[0].node), (1, false, one.id));
    assert_eq!(at_one[0].send_buffer_bytes, 0);
}

#[tokio::test(flavor = "current_thread")]
async fn a_node_that_comes_back_is_dialed_again_and_gets_no_outdated_messages() {
    let (mut one, mut two) = (node(1, "s").await, node(2, "s").await);
    one.ping(&two, 1);
    assert_eq!(two.next_gossip().await, (one.id, 1));
    let (id, address) = (two.id, two.address);
    drop(two);
    one.wait_for_link(true).await;
    one.wait_for_link(false).await;
    assert!(one.links.list().is_empty());
    for epoch in 2..200 {
        let message = one.message(epoch);
        one.links.send_to_node(id, address, message);
    }
    // Long enough for a dial to fail and for waiting messages to be dropped.
    platform::sleep_ms(400).await;
    let mut two = node_at(2, "s", address.port()).await;
    one.wait_for_link(true).await;
    one.ping(&two, 1000);
    assert_eq!(two.next_gossip().await, (one.id, 1000));
}

#[tokio::test(flavor = "current_thread")]
async fn while_all_turns_are_taken_only_essential_nodes_are_dialed_and_refusals_are_still_noticed() {
    let (mut one, mut voter, mut other) = (node(1, "s").await, node(2, "s").await, node(3, "s").await);
    let common = one.links.common.clone();
    let turns = Vec::from_iter(std::iter::from_fn(|| common.pacing.try_turn(Some(other.id))));
    one.links.set_essential([voter.id].into());
    one.ping(&other, 1);
    for epoch in 1..=3 {
        one.links.drop_link(voter.id);
        one.ping(&voter, epoch);
        assert_eq!(voter.next_gossip().await, (one.id, epoch));
    }
    let (ended, address) = (NodeId([4; 20]), node(4, "s").await.address);
    common.members.learn_at(ended, address_book::NodeAddresses { bus: address, data: address });
    common.members.note_answer(ended, address);
    let message = one.message(1);
    one.links.send_to_node(ended, address, message);
    while !matches!(one.next_event().await.expect("a refusal"), ConnectionEvent::Refused { .. }) {}
    assert!(other.links.list().is_empty());
    drop(turns);
    assert_eq!(other.next_gossip().await, (one.id, 1));
}

#[tokio::test(flavor = "current_thread")]
async fn a_dropped_link_is_dialed_again_and_replaces_the_old_one_at_the_other_side() {
    let (mut one, mut two) = (node(1, "").await, node(2, "").await);
    one.ping(&two, 1);
    assert_eq!(two.next_gossip().await, (one.id, 1));
    one.links.drop_link(two.id);
    one.ping(&two, 2);
    assert_eq!(two.next_gossip().await, (one.id, 2));
    wait_until("only the new link is left", || two.links.list().len() == 1).await;
}

#[tokio::test(flavor = "current_thread")]
async fn a_newer_gossip_connection_replaces_an_older_one_that_never_ended() {
    let mut two = node(2, "s").await;
    let one = Identity::new(NodeId([1; 20]), "s");
    let (mut older, _) = connect::connect(&one, two.address, FrameKind::Gossip, None).await.unwrap();
    wait_until("it is accepted", || two.links.list().len() == 1).await;
    let (_newer, _) = connect::connect(&one, two.address, FrameKind::Gossip, None).await.unwrap();
    assert!(platform::within_ms(TIMEOUT_MS, older.reader.next()).await.unwrap().unwrap().is_none());
    assert_eq!(two.links.list().len(), 1);
    two.events.close();
}

#[tokio::test(flavor = "current_thread")]
async fn a_newer_gossip_connection_replaces_one_that_another_listener_accepted() {
    let mut listeners = Vec::new();
    for _ in 0..2 {
        listeners.push(TcpListener::bind("127.0.0.1:0").await.unwrap());
    }
    let addresses: Vec<_> = listeners.iter().map(|listener| listener.local_addr().unwrap()).collect();
    let (sender, _events) = mpsc::channel(100);
    let me = SharedIdentity::new(Identity::new(NodeId([2; 20]), "s"));
    let links = Links::open(me, AddressBook::default(), listeners, sender);
    let one = Identity::new(NodeId([1; 20]), "s");
    let (mut older, _) = connect::connect(&one, addresses[0], FrameKind::Gossip, None).await.unwrap();
    wait_until("it is accepted", || links.list().len() == 1).await;
    let (_newer, _) = connect::connect(&one, addresses[1], FrameKind::Gossip, None).await.unwrap();
    assert!(
        platform::within_ms(TIMEOUT_MS, older.reader.next()).await.expect("a hang-up").unwrap().is_none()
    );
    assert_eq!(links.list().len(), 1);
}

#[tokio::test(flavor = "current_thread")]
async fn an_address_that_cannot_be_reached_is_reported_and_whether_that_is_final() {
    let (mut one, two) = (node(1, "s").await, node(2, "another").await);
    let closed = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    // A wrong secret is not a final error: the listener just hangs up, which a stopping node does too.
    for (to, final_error) in [(closed, true), (two.address, false), (one.address, true)] {
        let message = one.message(1);
        one.links.send_to_address(to, message);
        let Some(ConnectionEvent::Unreached { address, error }) = one.next_event().await else {
            panic!("nothing about {to}")
        };
        assert_eq!((address, error.is_final()), (to, final_error), "{error}");
    }
}

#[tokio::test(flavor = "current_thread")]
async fn a_message_to_an_address_arrives_without_a_node_id() {
    let (mut one, mut two) = (node(1, "s").await, node(2, "s").await);
    let message = one.message(3);
    one.links.send_to_address(two.address, message);
    assert_eq!(two.next_gossip().await, (one.id, 3));
}

#[tokio::test(flavor = "current_thread")]
async fn no_gossip_is_sent_to_another_node_at_a_members_address() {
    let (mut one, mut two) = (node(1, "s").await, node(2, "s").await);
    let message = one.message(1);
    one.links.send_to_node(NodeId([9; 20]), two.address, message);
    let Some(ConnectionEvent::Found { node: there, address }) = one.next_event().await else {
        panic!("no news")
    };
    assert_eq!((there, address), (two.id, two.address));
    assert!(platform::within_ms(500, two.events.recv()).await.is_none());
    assert!(one.links.list().is_empty());
    // The address in its record is corrected: the link goes there now.
    let mut nine = node(9, "s").await;
    one.ping(&nine, 2);
    assert_eq!(nine.next_gossip().await, (one.id, 2));
}

#[tokio::test(flavor = "current_thread")]
async fn gossip_with_a_forged_sender_is_dropped_and_its_connection_closed() {
    let mut two = node(2, "s").await;
    let one = Identity::new(NodeId([1; 20]), "s");
    let (mut connection, _) = connect::connect(&one, two.address, FrameKind::Gossip, None).await.unwrap();
    let header = Header { sender: NodeId([3; 20]), ..Header::default() };
    let forged = gossip::encode(Message { header, body: Body::Ping(Vec::new()) }).unwrap();
    connection.writer.send(&forged).await.unwrap();
    let ended = platform::within_ms(TIMEOUT_MS, connection.reader.next()).await.expect("a hang-up");
    assert!(ended.unwrap().is_none());
    assert!(two.events.try_recv().is_err());
}

#[tokio::test(flavor = "current_thread")]
async fn connections_that_are_not_for_gossip_are_handed_to_the_driver() {
    let mut two = node(2, "s").await;
    let one = Identity::new(NodeId([1; 20]), "s");
    for wanted in [FrameKind::Metadata, FrameKind::LogStream, FrameKind::SlotMigration] {
        let (mut near, _) = connect::connect(&one, two.address, wanted, Some(two.id)).await.unwrap();
        let Some(ConnectionEvent::Connected { kind, mut connection, .. }) = two.next_event().await else {
            panic!("no connection")
        };
        assert_eq!((kind, connection.peer), (wanted, one.node));
        near.writer.send(b"a question").await.unwrap();
        assert_eq!(&connection.reader.next().await.unwrap().unwrap()[..], b"a question");
        connection.writer.send(b"an answer").await.unwrap();
        assert_eq!(&near.reader.next().await.unwrap().unwrap()[..], b"an answer");
    }
}

#[tokio::test(flavor = "current_thread")]
async fn a_node_with_a_new_secret_still_reaches_one_that_has_only_the_old_one() {
    let old = node(2, "old").await;
    let secrets = Secrets { previous: Some(b"old".to_vec()), .."new".into() };
    let one = Identity::new(NodeId([1; 20]), secrets);
    let (connection, _) = connect::connect(&one, old.address, FrameKind::Gossip, None).await.unwrap();
    assert_eq!(connection.peer, old.id);
    let third = node(3, "third").await;
    assert!(connect::connect(&one, third.address, FrameKind::Gossip, None).await.is_err());
}

thread_local! {
    static WARNINGS: Cell<usize> = const { Cell::new(0) };
}

/// Counts the warnings of each thread in [`WARNINGS`].
struct Warnings;

/// Makes [`WARNINGS`] count. This must be called before any test of this module can cause a warning.
///
/// A subscriber for one thread would not do. `tracing` asks only once for each line of code whether its
/// events are wanted, and may ask on another test's thread. If that thread had no subscriber, the line would
/// stay silent on all threads.
fn count_warnings() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| tracing::subscriber::set_global_default(Warnings).unwrap());
}

impl tracing::Subscriber for Warnings {
    fn enabled(&self, metadata: &tracing::Metadata<'_>) -> bool {
        *metadata.level() <= tracing::Level::WARN
    }
    fn new_span(&self, _: &tracing::span::Attributes<'_>) -> tracing::span::Id {
        tracing::span::Id::from_u64(1)
    }
    fn record(&self, _: &tracing::span::Id, _: &tracing::span::Record<'_>) {}
    fn record_follows_from(&self, _: &tracing::span::Id, _: &tracing::span::Id) {}
    fn event(&self, _: &tracing::Event<'_>) {
        WARNINGS.set(WARNINGS.get() + 1);
    }
    fn enter(&self, _: &tracing::span::Id) {}
    fn exit(&self, _: &tracing::span::Id) {}
}

#[tokio::test(flavor = "current_thread")]
async fn a_wrong_secret_is_logged_once_per_peer_not_per_attempt() {
    let mut two = node(2, "right").await;
    for (claimed, secret, expected) in [(1, "wrong", 1), (3, "", 2), (1, "wrong", 2)] {
        let stranger = Identity::new(NodeId([claimed; 20]), secret);
        for _ in 0..5 {
            let refused = connect::connect(&stranger, two.address, FrameKind::Gossip, None).await;
            assert!(matches!(refused, Err(connect::ConnectError::Hello { .. })));
        }
        wait_until("it is logged", || WARNINGS.get() >= expected).await;
        // Wait a little, to check that nothing more is logged.
        platform::sleep_ms(50).await;
        assert_eq!(WARNINGS.get(), expected, "node {claimed} with secret {secret:?}");
    }
    assert!(two.events.try_recv().is_err() && two.links.list().is_empty());
}

#[tokio::test(flavor = "current_thread")]
async fn a_node_with_a_wrong_secret_logs_one_warning_however_often_it_dials() {
    let two = node(2, "right").await;
    let mut one = node(1, "wrong").await;
    for _ in 0..10 {
        one.ping(&two, 1);
        platform::sleep_ms(100).await;
    }
    wait_until("each end has warned", || WARNINGS.get() >= 2).await;
    assert_eq!(WARNINGS.get(), 2);
    assert!(one.links.list().is_empty());
}

#[tokio::test(flavor = "current_thread")]
async fn too_many_silent_connections_keep_no_node_out() {
    let mut two = node(2, "s").await;
    let mut silent = Vec::new();
    for _ in 0..600 {
        silent.push(TcpStream::connect(two.address).await.unwrap());
    }
    let identity = Identity::new(NodeId([1; 20]), "s");
    for kind in [FrameKind::Gossip, FrameKind::Metadata, FrameKind::LogStream] {
        let connected = connect::connect(&identity, two.address, kind, Some(two.id)).await;
        assert!(connected.is_ok(), "{kind:?}: {:?}", connected.err());
    }
    assert!(two.next_event().await.is_some());
}

#[tokio::test(flavor = "current_thread")]
#[ignore = "waits ten seconds: .ci/run runs it"]
async fn connections_without_a_hello_get_no_answer_and_keep_no_node_out() {
    let mut two = node(2, "s").await;
    let mut silent = Vec::new();
    for _ in 0..50 {
        silent.push(TcpStream::connect(two.address).await.unwrap());
    }
    let mut garbage = TcpStream::connect(two.address).await.unwrap();
    garbage.write_all(&[0xff; 100]).await.unwrap();
    let mut answer = Vec::new();
    // A reset counts as closed too: the other side had not read all bytes.
    if garbage.read_to_end(&mut answer).await.is_ok() {
        assert!(answer.len() <= 7, "more than an alert of TLS");
    }
    answer.clear();
    let mut one = node(1, "s").await;
    one.ping(&two, 5);
    assert_eq!(two.next_gossip().await, (one.id, 5));
    for mut stranger in silent {
        let read = platform::within_ms(hello::HELLO_TIME_MS + 2000, stranger.read_to_end(&mut answer)).await;
        assert!(read.is_some() && answer.is_empty());
    }
}

#[tokio::test(flavor = "current_thread")]
async fn a_silent_peer_is_given_up_in_time_however_often_the_wait_for_it_is_interrupted() {
    let two = node(2, "s").await;
    let one = Identity::new(NodeId([1; 20]), "s");
    let (mut connection, _) = connect::connect(&one, two.address, FrameKind::Metadata, None).await.unwrap();
    let mut silence = SilenceLimit::new(300);
    let mut interruptions = 0;
    let ended = loop {
        if let Some(ended) = platform::within_ms(50, silence.next_body(&mut connection.reader)).await {
            break ended;
        }
        interruptions += 1;
        assert!(interruptions < 60, "the time begins again with each interruption");
    };
    assert!(matches!(ended, Err(PeerError::Silent(300))), "{ended:?}");
}
