//! Which dialers a listener lets in, and what refused dialers learn.

use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf, duplex, split};

use super::*;
use crate::samples;

const ONE: NodeId = NodeId([1; 20]);
const TWO: NodeId = NodeId([2; 20]);

fn identity(node: NodeId, secret: &str) -> Identity {
    Identity::new(node, secret)
}

/// What the listener `node` says to a dialer that is welcome.
fn listener(node: NodeId) -> Vec<u8> {
    let start = Start { incarnation: 5, follows: vec![4], bus_port: 17_000 };
    encode(&Listener { node: Id::new(node.0), start, verdict: Verdict::Welcome }).unwrap()
}

type Ended = Result<(NodeId, FrameKind), HelloError>;

/// Node one dials node two. Returns the result of each side.
async fn meet(secret_of_one: &str, secret_of_two: &str, dialed: Option<NodeId>) -> (Ended, Ended) {
    let (near, far) = duplex(4096);
    let (one, two) = (identity(ONE, secret_of_one), identity(TWO, secret_of_two));
    // Each side drops its end when it is done, as if it closed a socket.
    let dialing = async {
        let connection = dial(split(near), &one, FrameKind::Metadata, dialed, "").await;
        connection.map(|it| (it.peer, it.kind()))
    };
    let accepting = async { accept(split(far), &two, "").await.map(|it| (it.peer, it.kind())) };
    tokio::join!(dialing, accepting)
}

#[tokio::test(flavor = "current_thread")]
async fn a_node_with_the_secret_is_accepted_and_each_side_learns_the_others_id() {
    for secret in ["", "s", &"long".repeat(100)] {
        for dialed in [None, Some(TWO)] {
            let (one, two) = meet(secret, secret, dialed).await;
            assert_eq!(one.unwrap(), (TWO, FrameKind::Metadata));
            assert_eq!(two.unwrap(), (ONE, FrameKind::Metadata));
        }
    }
}

#[tokio::test(flavor = "current_thread")]
async fn a_wrong_or_missing_secret_is_refused_and_the_dialer_learns_nothing() {
    for (theirs, ours, none) in [("a", "b", false), ("", "b", true), ("a", "", false), ("ab", "a", false)] {
        let (one, two) = meet(theirs, ours, None).await;
        let refused = two.unwrap_err();
        assert!(
            matches!(refused, HelloError::Secret { claimed: ONE, has_none } if has_none == none),
            "{refused}"
        );
        assert!(matches!(one.unwrap_err(), HelloError::HungUp));
    }
}

#[tokio::test(flavor = "current_thread")]
async fn a_hello_with_another_node_than_the_expected_one_fails_on_both_sides() {
    let wanted = NodeId([3; 20]);
    let (one, two) = meet("s", "s", Some(wanted)).await;
    for ended in [one, two] {
        let error = ended.unwrap_err();
        assert!(
            matches!(error, HelloError::AnotherNode { dialed, found: TWO } if dialed == wanted),
            "{error}"
        );
    }
}

#[tokio::test(flavor = "current_thread")]
async fn a_hello_with_itself_fails() {
    let (near, far) = duplex(4096);
    let me = identity(ONE, "s");
    let (one, two) =
        tokio::join!(dial(split(near), &me, FrameKind::Gossip, None, ""), accept(split(far), &me, ""));
    assert!(matches!(one.unwrap_err(), HelloError::Myself));
    assert!(matches!(two.unwrap_err(), HelloError::Myself));
}

/// Carries bytes both ways until either side closes its end. Returns what the dialer sent.
async fn eavesdrop(mut dialer: DuplexStream, mut listener: DuplexStream) -> Vec<u8> {
    let (mut sent, mut from_dialer, mut from_listener) = (Vec::new(), [0; 512], [0; 512]);
    loop {
        tokio::select! {
            read = dialer.read(&mut from_dialer) => match read.unwrap() {
                0 => return sent,
                count => {
                    sent.extend_from_slice(&from_dialer[..count]);
                    listener.write_all(&from_dialer[..count]).await.unwrap();
                }
            },
            read = listener.read(&mut from_listener) => match read.unwrap() {
                0 => return sent,
                count => dialer.write_all(&from_listener[..count]).await.unwrap(),
            },
        }
    }
}

#[tokio::test(flavor = "current_thread")]
async fn a_replayed_hello_is_refused() {
    let (dialer, tap_a) = duplex(4096);
    let (tap_b, listener) = duplex(4096);
    let (one, two) = (identity(ONE, "s"), identity(TWO, "s"));
    let dialing = async { dial(split(dialer), &one, FrameKind::LogStream, None, "").await.map(|_| ()) };
    let accepting = async { accept(split(listener), &two, "").await.map(|_| ()) };
    let (dialed, accepted, recorded) = tokio::join!(dialing, accepting, eavesdrop(tap_a, tap_b));
    dialed.unwrap();
    accepted.unwrap();
    assert!(recorded.len() > 100, "the hello and the proof");

    let (mut near, far) = duplex(4096);
    near.write_all(&recorded).await.unwrap();
    let error = accept(split(far), &two, "").await.map(|_| ()).unwrap_err();
    assert!(matches!(error, HelloError::Secret { claimed: ONE, has_none: false }), "{error}");
}

#[tokio::test(flavor = "current_thread")]
async fn a_proof_sent_back_to_its_sender_is_refused() {
    // Node two dials. The other end answers with what node two itself sent.
    let (near, far) = duplex(4096);
    let two = identity(TWO, "s");
    let mirror = async {
        let (reader, writer) = split(far);
        let mut reader = FrameReader::new(reader, FrameKind::Hello);
        let mut writer = FrameWriter::new(writer, FrameKind::Hello);
        let hello: Hello = receive(&mut reader).await.unwrap();
        send(&mut writer, &Challenge { version: NEWEST_VERSION, key: hello.key }).await.unwrap();
        let proof: Proof = receive(&mut reader).await.unwrap();
        send(&mut writer, &Welcome { listener: listener(ONE), digest: proof.digests[0] }).await.unwrap();
    };
    let (dialed, ()) = tokio::join!(dial(split(near), &two, FrameKind::Gossip, None, ""), mirror);
    assert!(matches!(dialed.map(|_| ()).unwrap_err(), HelloError::Secret { claimed: ONE, .. }));
}

#[tokio::test(flavor = "current_thread")]
async fn the_proof_covers_every_field_of_the_hello() {
    let hello = || Hello {
        magic: MAGIC.to_owned(),
        oldest_version: NEWEST_VERSION,
        newest_version: NEWEST_VERSION,
        kind: FrameKind::Gossip.number(),
        node: Id::new(ONE.0),
        dialed: None,
        has_secret: true,
        key: Key::new([9; 32]),
        start: Start::default(),
    };
    let challenge = Challenge { version: NEWEST_VERSION, key: Key::new([8; 32]) };
    let proof = |hello: &Hello, role| digest(b"s", role, hello, &challenge, &[]).into_array();
    let honest = proof(&hello(), PROOF_OF_DIALER);
    let others = [
        proof(&hello(), PROOF_OF_LISTENER),
        proof(&Hello { kind: FrameKind::Metadata.number(), ..hello() }, PROOF_OF_DIALER),
        proof(&Hello { node: Id::new(TWO.0), ..hello() }, PROOF_OF_DIALER),
        proof(&Hello { dialed: Some(Id::new([0; 20])), ..hello() }, PROOF_OF_DIALER),
        proof(&Hello { newest_version: 1, ..hello() }, PROOF_OF_DIALER),
        proof(&Hello { has_secret: false, ..hello() }, PROOF_OF_DIALER),
        proof(&Hello { key: Key::new([7; 32]), ..hello() }, PROOF_OF_DIALER),
        proof(&Hello { start: Start { incarnation: 1, ..Start::default() }, ..hello() }, PROOF_OF_DIALER),
        proof(&Hello { start: Start { follows: vec![1], ..Start::default() }, ..hello() }, PROOF_OF_DIALER),
        proof(&Hello { start: Start { bus_port: 1, ..Start::default() }, ..hello() }, PROOF_OF_DIALER),
        digest(b"s", PROOF_OF_DIALER, &hello(), &challenge, &[1]).into_array(),
    ];
    assert!(others.iter().all(|other| *other != honest));
}

#[tokio::test(flavor = "current_thread")]
async fn bytes_that_are_no_hello_get_no_answer() {
    let length_of_the_metadata = [0xff, 0xff, 0xff, 0x03];
    for sent in
        [&b"GET / HTTP/1.1\r\n\r\n"[..], b"*1\r\n$4\r\nPING\r\n", &length_of_the_metadata, b"\0\0\0\0"]
    {
        let (mut near, far) = duplex(4096);
        near.write_all(sent).await.unwrap();
        assert!(accept(split(far), &identity(TWO, "s"), "").await.is_err());
        let mut answer = Vec::new();
        near.read_to_end(&mut answer).await.unwrap();
        assert!(answer.is_empty(), "{answer:?}");
    }
}

#[tokio::test(flavor = "current_thread")]
async fn a_node_without_a_common_version_is_refused_with_its_versions() {
    let (near, far) = duplex(4096);
    let (_, writer) = split(near);
    let hello = Hello {
        magic: MAGIC.to_owned(),
        oldest_version: 7,
        newest_version: 9,
        kind: FrameKind::Gossip.number(),
        node: Id::new(ONE.0),
        dialed: None,
        has_secret: true,
        key: Key::new([9; 32]),
        start: Start::default(),
    };
    send(&mut FrameWriter::new(writer, FrameKind::Hello), &hello).await.unwrap();
    let error = accept(split(far), &identity(TWO, "s"), "").await.map(|_| ()).unwrap_err();
    assert!(matches!(error, HelloError::Version { oldest: 7, newest: 9, claimed: Some(ONE) }), "{error}");
}

#[tokio::test(flavor = "current_thread")]
async fn a_silent_connection_is_closed_after_the_time_limit() {
    let began = platform::now_ms();
    let (_near, far) = duplex(4096);
    assert!(matches!(
        accept(split(far), &identity(TWO, "s"), "").await.map(|_| ()),
        Err(HelloError::TooLate)
    ));
    assert!((HELLO_TIME_MS..HELLO_TIME_MS + 1500).contains(&(platform::now_ms() - began)));
}

#[tokio::test(flavor = "current_thread")]
async fn frames_sent_directly_after_the_hello_are_not_lost() {
    let (near, far) = duplex(4096);
    let (one, two) = (identity(ONE, "s"), identity(TWO, "s"));
    let dialing = async {
        let mut connection = dial(split(near), &one, FrameKind::Gossip, None, "").await.unwrap();
        connection.writer.send(b"from one").await.unwrap();
        connection.reader.next().await.unwrap().unwrap()
    };
    let accepting = async {
        let mut connection = accept(split(far), &two, "").await.unwrap();
        connection.writer.send(b"from two").await.unwrap();
        connection.reader.next().await.unwrap().unwrap()
    };
    let (at_one, at_two) = tokio::join!(dialing, accepting);
    assert_eq!((&at_one[..], &at_two[..]), (&b"from two"[..], &b"from one"[..]));
}

/// Stands between two nodes and passes the hello's four frames on. `change` gets each frame's number and body
/// and may change it.
async fn relay(
    near: DuplexStream,
    far: DuplexStream,
    mut change: impl FnMut(usize, Vec<u8>) -> Vec<u8>,
) -> Relayed {
    let ((from_dialer, to_dialer), (from_listener, to_listener)) = (split(near), split(far));
    let reader = |stream| FrameReader::new(stream, FrameKind::Hello);
    let (mut from_dialer, mut from_listener) = (reader(from_dialer), reader(from_listener));
    let writer = |stream| FrameWriter::new(stream, FrameKind::Hello);
    let (mut to_dialer, mut to_listener) = (writer(to_dialer), writer(to_listener));
    for number in 0..4 {
        let (from, to) = match number % 2 {
            0 => (&mut from_dialer, &mut to_listener),
            _ => (&mut from_listener, &mut to_dialer),
        };
        let Ok(Some(body)) = from.next().await else { break };
        if to.send(&change(number, body.to_vec())).await.is_err() {
            break;
        }
    }
    Relayed { from_dialer, to_listener }
}

/// What the relay keeps after the hello: its connection from the dialer and its connection to the listener.
struct Relayed {
    from_dialer: FrameReader<ReadHalf<DuplexStream>>,
    to_listener: FrameWriter<WriteHalf<DuplexStream>>,
}

#[tokio::test(flavor = "current_thread")]
async fn a_relayed_hello_leaves_a_connection_that_the_relay_can_neither_read_nor_use() {
    let ((near, tap_a), (tap_b, far)) = (duplex(4096), duplex(4096));
    let (one, two) = (identity(ONE, "s"), identity(TWO, "s"));
    let dialing = dial(split(near), &one, FrameKind::Metadata, Some(TWO), "");
    let accepting = accept(split(far), &two, "");
    let (one, two, relayed) = tokio::join!(dialing, accepting, relay(tap_a, tap_b, |_, body| body));
    let (mut one, mut two) = (one.unwrap(), two.unwrap());

    one.writer.send(b"the value of a key").await.unwrap();
    let mut seen = vec![0; 22 + 18];
    relayed.from_dialer.into_parts().0.read_exact(&mut seen).await.unwrap();
    assert!(!seen.windows(5).any(|bytes| bytes == b"value"), "{seen:?}");

    let (stream, _) = relayed.to_listener.into_parts();
    let mut forged = FrameWriter::new(stream, FrameKind::Metadata);
    forged.send(b"a change of the registry, and some more bytes").await.unwrap();
    let error = two.reader.next().await.unwrap_err();
    assert!(matches!(error, FrameError::Version { found: 1, expected: 2 }), "{error}");
}

#[tokio::test(flavor = "current_thread")]
async fn an_attacker_between_two_nodes_cannot_change_the_versions_that_they_agree_on() {
    // The newest version is changed in the dialer's hello (0), or the key in the listener's challenge (1).
    for changed in [0, 1] {
        let ((near, tap_a), (tap_b, far)) = (duplex(4096), duplex(4096));
        let change = |number: usize, body: Vec<u8>| match number {
            0 if changed == 0 => {
                let mut hello: Hello = rmp_serde::from_slice(&body).unwrap();
                hello.newest_version = 3;
                rmp_serde::to_vec(&hello).unwrap()
            }
            1 if changed == 1 => {
                let mut challenge: Challenge = rmp_serde::from_slice(&body).unwrap();
                challenge.key = Key::new([7; 32]);
                rmp_serde::to_vec(&challenge).unwrap()
            }
            _ => body,
        };
        let (one, two) = (identity(ONE, "s"), identity(TWO, "s"));
        let dialing = async { dial(split(near), &one, FrameKind::Gossip, None, "").await.map(|_| ()) };
        let accepting = async { accept(split(far), &two, "").await.map(|_| ()) };
        let relaying = async { drop(relay(tap_a, tap_b, change).await) };
        let (one, two, ()) = tokio::join!(dialing, accepting, relaying);
        assert!(one.is_err());
        assert!(matches!(two.unwrap_err(), HelloError::Secret { claimed: ONE, .. }));
    }
}

#[test]
fn hellos_have_the_bytes_of_the_samples() {
    let hello = Hello {
        magic: MAGIC.to_owned(),
        oldest_version: 2,
        newest_version: 2,
        kind: FrameKind::Gossip.number(),
        node: Id::new(ONE.0),
        dialed: Some(Id::new(TWO.0)),
        has_secret: true,
        key: Key::new([3; 32]),
        start: Start::default(),
    };
    let challenge = Challenge { version: 2, key: Key::new([4; 32]) };
    let proof = Proof { digests: vec![digest(b"a secret", PROOF_OF_DIALER, &hello, &challenge, &[])] };
    let listener = listener(TWO);
    let digest = digest(b"a secret", PROOF_OF_LISTENER, &hello, &challenge, &listener);
    let welcome = Welcome { listener, digest };
    let written = [
        ("Hello", rmp_serde::to_vec(&hello)),
        ("Challenge", rmp_serde::to_vec(&challenge)),
        ("Proof", rmp_serde::to_vec(&proof)),
        ("Welcome", rmp_serde::to_vec(&welcome)),
    ];
    samples::check("hello", &written.map(|(name, bytes)| (name.to_owned(), bytes.unwrap())));
}

#[tokio::test(flavor = "current_thread")]
async fn a_listener_accepts_the_current_and_the_previous_secret_only() {
    let two = Identity::new(TWO, Secrets { previous: vec![b"old".to_vec()], .."new".into() });
    for (secret, is_taken) in [("new", true), ("old", true), ("", false), ("other", false)] {
        let (near, far) = duplex(4096);
        let one = identity(ONE, secret);
        let dialing = async { dial(split(near), &one, FrameKind::Gossip, None, "").await.is_ok() };
        let accepting = async { accept(split(far), &two, "").await.is_ok() };
        let (dialed, accepted) = tokio::join!(dialing, accepting);
        assert_eq!((dialed, accepted), (is_taken, is_taken), "{secret:?}");
    }
}
