//! Targets for what other nodes send, or anything else that reaches the port.

use bytes::BytesMut;
use holdfast_cluster::registry::Registry;
use holdfast_ids::NodeId;
use holdfast_net::wire::certificates::Certificates;
use holdfast_net::wire::frame::{FrameCodec, FrameKind};
use holdfast_net::wire::log_stream::Message;
use holdfast_net::wire::{
    body, gossip as gossip_format, hello as hello_format, slot_migration as migration_format, tls,
};
use holdfast_raft::messages::{Answer, LoggedChange, PackedRegistry, Request};
use holdfast_server::client::forwarding::messages as forwarding;
use tokio::io::AsyncWriteExt;
use tokio_util::codec::{Decoder, Encoder};

use crate::checksums::next_part;

/// Frames of any kind, read in one piece and byte by byte.
pub fn frame(input: &[u8]) {
    let Some((&kind, input)) = input.split_first() else { return };
    let Some(kind) = FrameKind::from_number(kind % 10) else { return };
    let read = |pieces: usize| {
        let (mut codec, mut source, mut bodies) = (FrameCodec::new(kind), BytesMut::new(), Vec::new());
        for piece in input.chunks(pieces.max(1)) {
            source.extend_from_slice(piece);
            loop {
                match codec.decode(&mut source) {
                    Ok(Some(body)) => bodies.push(body),
                    Ok(None) => break,
                    Err(_) => return bodies,
                }
            }
        }
        bodies
    };
    assert_eq!(read(input.len()), read(1), "a frame is the same however it arrives");
}

/// The first bytes on a connection, from a stranger who does not know the secret: in place of the TLS
/// handshake, and after it.
pub fn hello(mut input: &[u8]) {
    let me = hello_format::Identity::new(NodeId([1; 20]), "secret");
    let (raw, mut frames) = (input, BytesMut::new());
    let mut codec = FrameCodec::new(FrameKind::Hello);
    while !input.is_empty() {
        let body = next_part(&mut input);
        // Now and then, send something that is no frame.
        if body.first() == Some(&0xff) || codec.encode(body, &mut frames).is_err() {
            frames.extend_from_slice(body);
        }
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.expect("a runtime can be made").block_on(async {
        let (near, mut far) = tokio::io::duplex(1 << 20);
        far.write_all(raw).await.expect("the other half is there");
        far.shutdown().await.expect("the other half is there");
        let accepted = hello_format::accept(tokio::io::split(near), &me, "").await;
        assert!(accepted.is_err(), "a peer without the secret was accepted");

        let (near, far) = tokio::io::duplex(1 << 20);
        let stranger = async {
            let halves = tls::dial(tokio::io::split(far), &Certificates::default()).await;
            let (_reader, mut writer) = halves.expect("the handshake takes no secret");
            // The node may have hung up already.
            writer.write_all(&frames).await.ok();
            writer.shutdown().await.ok();
        };
        let listener = async { hello_format::accept(tokio::io::split(near), &me, "").await.is_ok() };
        assert!(!tokio::join!(stranger, listener).1, "a peer without the secret was accepted");
    });
}

/// A gossip message that can be read must be the same after it was written and read again.
pub fn gossip(input: &[u8]) {
    let Ok(message) = gossip_format::decode(input) else { return };
    let text = format!("{message:?}");
    let bytes = gossip_format::encode(message).expect("what was read can be written");
    let again = gossip_format::decode(&bytes).expect("what was written can be read");
    assert_eq!(format!("{again:?}"), text);
}

/// Requests, answers, changes and the registry of the metadata group. The registry must accept any change
/// that the group has decided.
pub fn metadata(input: &[u8]) {
    let Some((&kind, input)) = input.split_first() else { return };
    match kind % 4 {
        0 => drop(body::decode::<Request>(input)),
        1 => drop(body::decode::<Answer>(input)),
        2 => {
            let mut input = input;
            let mut registry = Registry::default();
            while !input.is_empty() {
                if let Ok(change) = body::decode::<LoggedChange>(next_part(&mut input)) {
                    registry.apply(&change.0);
                }
            }
            let packed = body::encode(&PackedRegistry(registry.clone())).expect("a registry can be written");
            let again = body::decode::<PackedRegistry>(&packed).expect("what was written can be read");
            assert_eq!(again.0, registry);
        }
        _ => drop(body::decode::<PackedRegistry>(input)),
    }
}

/// Messages between a master and its replica.
pub fn log_stream(input: &[u8]) {
    let Ok(message) = Message::decode(input) else { return };
    let bytes = message.encode().expect("what was read can be written");
    let again = Message::decode(&bytes).expect("what was written can be read");
    assert_eq!(format!("{again:?}"), format!("{message:?}"));
}

/// Messages between the masters of two shards while slots move.
pub fn slot_migration(input: &[u8]) {
    let Ok(message) = migration_format::Message::decode(input) else { return };
    let bytes = message.encode().expect("what was read can be written");
    assert_eq!(migration_format::Message::decode(&bytes).expect("what was written can be read"), message);
}

/// A frame of a link that forwards clients.
pub fn clients(mut input: &[u8]) {
    while let Some(message) = forwarding::Message::read(&mut input) {
        let mut written = Vec::new();
        message.write(&mut written);
        assert_eq!(forwarding::Message::read(&mut &written[..]), Some(message));
        drop(body::decode::<forwarding::Opening>(message.body));
        drop(body::decode::<forwarding::Carried>(message.body));
        drop(body::decode::<forwarding::Handover>(message.body));
    }
}
