//! Pipelines of the whole vocabulary, cut anywhere, with key events and tracking: a node must send what
//! Valkey 9.1 or Redis 8.8 sends. `HOLDFAST_TEST_SEED` is the first seed, and `HOLDFAST_TEST_ROUNDS` their
//! number.

use holdfast_harness::client::{Client, encode};
use holdfast_harness::differential::conversation::{Conversation, Phrase};
use holdfast_harness::peers::{self, Peer};
use holdfast_harness::process::Node;
use holdfast_test_support::long_run::setting;
use holdfast_test_support::needs::cannot_run;
use holdfast_test_support::reply::Reply;

use crate::BINARY;

const CONVERSATIONS: u64 = 200;
const PHRASES: usize = 80;
const EVENTS: [&str; 2] = ["--notify-keyspace-events", "EA"];

fn read_phrase(client: &mut Client) -> Vec<Reply> {
    let mut sent = Vec::new();
    while !sent.last().is_some_and(Phrase::ends_with) {
        sent.push(Reply::from(client.read_frame().expect("the server answers")));
    }
    sent
}

/// Sends the pieces, and returns what the node has sent for each of `count` phrases.
fn talk(node: &Node, pieces: &[Vec<u8>], count: usize) -> Vec<Vec<Reply>> {
    let mut client = node.client();
    pieces.iter().for_each(|piece| client.send_raw(piece).expect("the node reads"));
    let mut sent = Vec::from_iter((0..count).map(|_| read_phrase(&mut client)));
    // Invalidations follow the replies of their packet.
    for _ in 0..2 {
        client.send(&Phrase::plain([]).requests[0]).expect("the node reads");
        sent.push(read_phrase(&mut client));
    }
    sent
}

/// A peer gets one phrase at a time: Valkey 9.1 has stopped in the middle of such a pipeline.
fn ask_peer(peer: &Node, phrases: &[Phrase]) -> Vec<Vec<Reply>> {
    let mut client = peer.client();
    let ask = |phrase: &Phrase| {
        let bytes = Vec::from_iter(phrase.requests.iter().flat_map(|args| encode(args)));
        client.send_raw(&bytes).expect("the peer reads");
        read_phrase(&mut client)
    };
    phrases.iter().map(ask).collect()
}

fn invalidated_by(sent: &[Vec<Reply>]) -> Vec<String> {
    sent.iter().flat_map(|sent| Phrase::invalidated(sent)).collect()
}

/// A key that a peer invalidates in the phrase `index`, and the node neither as often nor from there on. The
/// node may invalidate a key earlier, or once for several writes of one packet, or with all keys (`nil`).
fn first_missing(theirs: &[Vec<Reply>], ours: &[Vec<Reply>], index: usize) -> Option<String> {
    let count = |sent: &[Vec<Reply>], key: &str| invalidated_by(sent).iter().filter(|it| *it == key).count();
    let is_missing = |key: &String| {
        count(&ours[index..], key) + count(&ours[index..], "nil") == 0
            && count(ours, key) < count(&theirs[..=index], key)
    };
    Phrase::invalidated(&theirs[index]).into_iter().find(is_missing)
}

/// Whether the phrase may show a difference that `docs/status.md` lists: BITFIELD … OVERFLOW FAIL.
fn is_known(phrase: &Phrase) -> bool {
    let text = phrase.to_string().to_lowercase();
    text.contains("bitfield") && text.contains("fail")
}

#[test]
fn pipelines_get_the_replies_messages_and_invalidations_of_the_peers() {
    let peers: Vec<Peer> = peers::newest().into_iter().filter(Peer::is_recent).collect();
    if peers.len() < 2 {
        return cannot_run("the newest Valkey and Redis are not installed");
    }
    let start = |peer| Node::temporary_peer(peer, &[&EVENTS[..], &["--hz", "500"]].concat());
    let (node, others) = (Node::temporary(BINARY, &EVENTS), Vec::from_iter(peers.iter().map(start)));
    let (first, rounds) = (setting("HOLDFAST_TEST_SEED").unwrap_or(1), setting("HOLDFAST_TEST_ROUNDS"));
    let (mut differences, mut compared) = (Vec::new(), 0);
    for seed in first..first + rounds.unwrap_or(CONVERSATIONS) {
        let mut conversation = Conversation::new(seed, Some(peers[seed as usize % 2].family));
        let mut phrases = vec![conversation.opening()];
        phrases.extend((0..PHRASES).map(|_| conversation.phrase()));
        let pieces = conversation.cut(&phrases);
        let ours = talk(&node, &pieces, phrases.len());
        let mut in_step = Vec::from_iter(others.iter().map(|other| ask_peer(other, &phrases)));
        for (index, phrase) in phrases.iter().enumerate() {
            let theirs = Vec::from_iter(in_step.iter().map(|sent| &sent[index][..]));
            if !phrase.is_alike(&ours[index], &theirs) {
                // With one peer left, the other might have answered as the node does.
                let is_judged = theirs.len() == peers.len() && !is_known(phrase);
                let lines = String::from_iter([&ours[index][..]].iter().chain(&theirs).map(|sent| {
                    format!("\n  {}", Vec::from_iter(sent.iter().map(Reply::to_short_text)).join(" | "))
                }));
                differences
                    .extend(is_judged.then(|| format!("seed {seed}, phrase {index}: {phrase}{lines}")));
                break;
            }
            compared += 1;
            in_step.retain(|sent| phrase.is_alike(&ours[index], &[&sent[index]]));
            // An invalidation too many does no harm, and the two peers differ in that.
            let lacks = |sent: &Vec<Vec<Reply>>| first_missing(sent, &ours, index);
            if in_step.len() == peers.len()
                && let Some(keys) = in_step.iter().map(lacks).collect::<Option<Vec<_>>>()
            {
                let with_key =
                    (0..=index).filter(|at| *at == 0 || phrases[*at].to_string().contains(&keys[0]));
                let lines = String::from_iter(with_key.map(|at| {
                    let [ours, theirs] = [&ours, &in_step[0]].map(|sent| Phrase::invalidated(&sent[at]));
                    format!("\n  {at}: {:.300} invalidates {ours:?}, not {theirs:?}", phrases[at].to_string())
                }));
                differences.push(format!("seed {seed}, phrase {index} does not invalidate {keys:?}{lines}"));
                break;
            }
        }
    }
    assert!(differences.is_empty(), "the node's line comes first:\n{}", differences.join("\n"));
    assert!(rounds.is_some() || compared > CONVERSATIONS as usize * PHRASES / 2, "only {compared} phrases");
}
