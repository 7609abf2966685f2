//! Which dialers a listener lets in, and what refused dialers learn.

use holdfast_ids::ClusterId;
use holdfast_test_support::samples;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf, duplex, split};

use super::*;
use crate::wire::member_key::MemberKey;

const ONE: NodeId = NodeId([1; 20]);
const TWO: NodeId = NodeId([2; 20]);

fn identity(node: NodeId, secret: &str) -> Identity {
    Identity::new(node, if secret.is_empty() { Secrets::default() } else { secret.into() })
}

/// What node one says when it dials.
fn hello(proof: ByteBuf) -> Hello {
    Hello {
        level: 1,
        newest_level: 1,
        kind: FrameKind::Gossip.number(),
        node: Id::new(ONE.0),
        dialed: Some(Id::new(TWO.0)),
        has_secret: true,
        start: Start::default(),
        proofs: vec![proof],
    }
}

/// What node two says to a dialer that is welcome.
fn welcome(proof: ByteBuf) -> Welcome {
    let start = Start { incarnation: 5, follows: vec![4], bus_port: 17_000 };
    let membership = Membership { cluster: ClusterId([8; 20]), key: Some(MemberKey([9; 32].into())) };
    Welcome { level: 1, node: Id::new(TWO.0), start, verdict: Verdict::Welcome, membership, proof }
}

/// A peer that has completed the TLS handshake, which needs no secret.
struct Stranger {
    binding: [u8; 32],
    reader: FrameReader<TlsReader<ReadHalf<DuplexStream>>>,
    writer: FrameWriter<TlsWriter<WriteHalf<DuplexStream>>>,
}

async fn stranger(socket: DuplexStream, dials: bool) -> Stranger {
    let (socket, certificates) = (split(socket), Certificates::default());
    let (reader, writer) = if dials {
        tls::dial(socket, &certificates).await.unwrap()
    } else {
        tls::accept(socket, &certificates).await.unwrap()
    };
    Stranger {
        binding: reader.channel_binding().unwrap(),
        reader: FrameReader::new(reader, FrameKind::Hello),
        writer: FrameWriter::new(writer, FrameKind::Hello),
    }
}

/// Builds a hello with `make` from the channel binding, and sends it to node two, which has the secret "s".
/// Returns why it is refused. A refused dialer must get no answer.
async fn refusal_of(make: impl FnOnce(&[u8; 32]) -> Hello) -> Option<HelloError> {
    let (near, far) = duplex(4096);
    let dialing = async {
        let Stranger { binding, mut reader, mut writer } = stranger(near, true).await;
        send(&mut writer, &make(&binding)).await.unwrap();
        reader.next().await.unwrap()
    };
    let accepting = async { accept(split(far), &identity(TWO, "s"), "").await.err() };
    let (answer, refusal) = tokio::join!(dialing, accepting);
    assert_eq!(answer.is_none(), refusal.is_some());
    refusal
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
    for secret in ["s", &"long".repeat(100)] {
        for dialed in [None, Some(TWO)] {
            let (one, two) = meet(secret, secret, dialed).await;
            assert_eq!(one.unwrap(), (TWO, FrameKind::Metadata));
            assert_eq!(two.unwrap(), (ONE, FrameKind::Metadata));
        }
    }
}

#[tokio::test(flavor = "current_thread")]
async fn a_wrong_or_missing_secret_is_refused_and_the_dialer_learns_nothing() {
    for (theirs, ours, none) in [("a", "b", false), ("", "b", true), ("a", "", false), ("", "", true)] {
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
async fn long_and_short_frames_arrive_and_cannot_be_read_on_their_way() {
    let ((dialer, tap_a), (tap_b, listener)) = (duplex(1 << 20), duplex(1 << 20));
    let bodies = [1, 0, 3000, 100_000, 2].map(|count| b"a value".repeat(count));
    let dialing = async {
        let mut one = dial(split(dialer), &identity(ONE, "s"), FrameKind::LogStream, None, "").await.unwrap();
        for body in &bodies {
            one.writer.send(body).await.unwrap();
        }
    };
    let accepting = async {
        let mut two = accept(split(listener), &identity(TWO, "s"), "").await.unwrap();
        for body in &bodies {
            assert!(two.reader.next().await.unwrap().unwrap() == *body);
        }
        assert!(two.reader.next().await.unwrap().is_none());
    };
    let ((), (), recorded) = tokio::join!(dialing, accepting, eavesdrop(tap_a, tap_b));
    assert_eq!(recorded[..2], [22, 3], "a record of the TLS handshake");
    assert!(!recorded.windows(7).any(|bytes| bytes == b"a value" || bytes == &ONE.0[..7]));
}

#[tokio::test(flavor = "current_thread")]
async fn a_proof_counts_only_for_its_role_and_its_session() {
    let mut earlier = [0; 32];
    let honest = refusal_of(|binding| {
        earlier = *binding;
        hello(prove(b"s", PROOF_OF_DIALER, binding))
    });
    assert!(honest.await.is_none());
    for refusal in [
        refusal_of(|_| hello(prove(b"s", PROOF_OF_DIALER, &earlier))).await,
        refusal_of(|binding| hello(prove(b"s", PROOF_OF_LISTENER, binding))).await,
        refusal_of(|_| hello(ByteBuf::new())).await,
    ] {
        assert!(matches!(refusal, Some(HelloError::Secret { claimed: ONE, .. })), "{refusal:?}");
    }
}

#[tokio::test(flavor = "current_thread")]
async fn an_attacker_between_two_nodes_can_neither_pass_a_proof_on_nor_send_it_back() {
    let (near, far) = duplex(4096);
    let attacker = async {
        let Stranger { mut reader, mut writer, .. } = stranger(far, false).await;
        let hello: Hello = receive(&mut reader).await.unwrap();
        send(&mut writer, &welcome(hello.proofs[0].clone())).await.unwrap();
        refusal_of(|_| hello).await
    };
    let one = identity(ONE, "s");
    let (dialed, passed_on) = tokio::join!(dial(split(near), &one, FrameKind::Gossip, None, ""), attacker);
    assert!(matches!(dialed.err(), Some(HelloError::Secret { claimed: TWO, .. })));
    assert!(matches!(passed_on, Some(HelloError::Secret { claimed: ONE, .. })));
}

#[tokio::test(flavor = "current_thread")]
async fn bytes_that_are_not_tls_get_only_an_alert() {
    let length_of_the_metadata = [0xff, 0xff, 0xff, 0x03, 1];
    for sent in [&b"GET / HTTP/1.1\r\n\r\n"[..], b"*1\r\n$4\r\nPING\r\n", &length_of_the_metadata] {
        let (mut near, far) = duplex(4096);
        near.write_all(sent).await.unwrap();
        assert!(matches!(accept(split(far), &identity(TWO, "s"), "").await, Err(HelloError::Tls(_))));
        let mut answer = Vec::new();
        near.read_to_end(&mut answer).await.unwrap();
        assert_eq!((answer[0], answer.len()), (21, 7));
    }
}

#[tokio::test(flavor = "current_thread")]
async fn a_program_that_is_too_old_for_the_cluster_is_told_so_and_only_meets_relatives() {
    let (old, upgraded) = (identity(ONE, "s"), identity(TWO, "s"));
    upgraded.format_level.store(7, Ordering::Relaxed);
    for kind in [FrameKind::Gossip, FrameKind::Relatives] {
        for (dialer, listener) in [(&old, &upgraded), (&upgraded, &old)] {
            let (near, far) = duplex(4096);
            let both =
                tokio::join!(dial(split(near), dialer, kind, None, ""), accept(split(far), listener, ""));
            let said =
                [both.0, both.1].map(|it| it.err().map(|error| error.to_string().contains(NEEDS_NEWER)));
            assert_eq!(
                said,
                [dialer, listener].map(|it| (kind == FrameKind::Gossip).then_some(it.node == ONE))
            );
        }
    }
}

#[tokio::test(flavor = "current_thread")]
#[ignore = "waits ten seconds: .ci/run runs it"]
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

#[test]
fn hellos_have_the_bytes_of_the_samples() {
    let proof = |role| prove(b"a secret", role, &[3; 32]);
    let written = [
        ("Hello", rmp_serde::to_vec(&hello(proof(PROOF_OF_DIALER)))),
        ("Welcome", rmp_serde::to_vec(&welcome(proof(PROOF_OF_LISTENER)))),
    ];
    samples::check_growth(
        &(hello(proof(PROOF_OF_DIALER)), welcome(ByteBuf::new())),
        crate::wire::body::decode,
    );
    samples::check("hello", &written.map(|(name, bytes)| (name.to_owned(), bytes.unwrap())));
}

#[tokio::test(flavor = "current_thread")]
async fn a_listener_accepts_the_current_and_the_previous_secret_only() {
    let two = Identity::new(TWO, Secrets { previous: Some(b"old".to_vec()), .."new".into() });
    for (secret, is_taken) in [("new", true), ("old", true), ("", false), ("other", false)] {
        let (near, far) = duplex(4096);
        let one = identity(ONE, secret);
        let dialing = async { dial(split(near), &one, FrameKind::Gossip, None, "").await.is_ok() };
        let accepting = async { accept(split(far), &two, "").await.is_ok() };
        let (dialed, accepted) = tokio::join!(dialing, accepting);
        assert_eq!((dialed, accepted), (is_taken, is_taken), "{secret:?}");
    }
}

/// A member that knows "s", accepts proxies that know "p" or "old", and has a member key.
fn member_with_proxies() -> Identity {
    let member = Identity::new(TWO, Secrets { of_proxies: vec!["p".into(), "old".into()], .."s".into() });
    member.secrets.set_membership(welcome(ByteBuf::new()).membership);
    member
}

/// Dials [`member_with_proxies`]. Returns what the dialer is told about the cluster, if it is let in.
async fn dial_with(secret: &str, kind: FrameKind) -> Option<Membership> {
    let (near, far) = duplex(4096);
    let dialing = async { dial(split(near), &identity(ONE, secret), kind, None, "").await.ok()?.membership };
    let accepting = async { accept(split(far), &member_with_proxies(), "").await.is_ok() };
    let (membership, is_accepted) = tokio::join!(dialing, accepting);
    assert_eq!(membership.is_some(), is_accepted);
    membership
}

#[tokio::test(flavor = "current_thread")]
async fn the_secrets_of_proxies_and_of_members_open_only_their_own_kinds_of_connections() {
    for kind in (2..=u8::MAX).filter_map(FrameKind::from_number) {
        for (secret, is_of_proxy) in [("s", false), ("p", true), ("old", true)] {
            let is_open = dial_with(secret, kind).await.is_some();
            assert_eq!(is_open, kind.is_of_proxy() == is_of_proxy, "{secret} for {kind:?}");
        }
    }
}

#[tokio::test(flavor = "current_thread")]
async fn a_proxy_is_not_told_the_member_key() {
    assert!(dial_with("s", FrameKind::Clients).await.unwrap().key.is_some());
    assert!(dial_with("p", FrameKind::ProxyClients).await.unwrap().key.is_none());
}

#[tokio::test(flavor = "current_thread")]
async fn a_node_without_a_proxy_secret_accepts_no_proxy() {
    for secret in ["", "s"] {
        let refusal = refusal_of(|binding| Hello {
            kind: FrameKind::ProxyClients.number(),
            ..hello(prove(secret.as_bytes(), PROOF_OF_PROXY, binding))
        });
        assert!(matches!(refusal.await, Some(HelloError::ProxySecret)));
    }
}
