//! Tests late offers, and how long the target holds commands for incoming slots.

use holdfast_cluster::registry::Registry;
use holdfast_net::links::connect::connect;
use holdfast_net::platform::TcpListener;
use holdfast_net::wire::frame::FrameKind;
use holdfast_net::wire::hello::{self, Identity};
use holdfast_storage::mutation::{Expiry, Mutation};
use holdfast_storage::slots::Scratch;

use super::super::context::tests::{Fixture, node, shard, slots, two_masters};
use super::*;
use crate::stream::replicas::ReplicationRole;

fn ids() -> Vec<SlotId> {
    slots().iter().flat_map(|range| range.slots()).collect()
}

/// Begins an incoming migration of `slots` at node 2.
async fn incoming<'a>(
    fixture: &'a Fixture,
    registry: &Registry,
    slots: &'a [SlotRange],
) -> IncomingMigration<'a> {
    let (context, epoch) = (&fixture.context, registry.shards[&shard(2)].epoch);
    let mastership = Mastership { shard: shard(2), epoch };
    fixture.mastership.send_replace(Some(mastership));
    IncomingMigration {
        context,
        mastership,
        source: node(1),
        slots,
        arrival: Some(begin(context, shard(1), &ids()).await.unwrap().unwrap()),
        agreed: None,
        held_until_ms: None,
        cancellations: context.cancellations.subscribe(),
    }
}

#[tokio::test(flavor = "current_thread")]
async fn slots_that_this_shard_has_by_now_are_not_taken_from_a_late_offer() {
    let mut registry = two_masters();
    registry.slots.set(&slots(), Some(shard(2)));
    let fixture = Fixture::of(2, &Arc::new(registry));
    let begun = begin(&fixture.context, shard(1), &ids()).await.unwrap();
    assert!(matches!(begun, Err(MigrationError::NotTheirs(_))), "their keys would be deleted");
}

/// The source may learn the decision earlier. If both masters sent clients to each other, the clients would
/// give up.
#[tokio::test(flavor = "current_thread")]
async fn clients_wait_here_for_the_decision_once_the_source_knows_that_everything_has_arrived() {
    let registry = Arc::new(two_masters());
    let (fixture, slots) = (Fixture::of(2, &registry), slots());
    let context = &fixture.context;
    let mut incoming = incoming(&fixture, &registry, &slots).await;
    context.replicas.set_role(ReplicationRole::Master(node(2)));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let source = async {
        let (stream, _) = listener.accept().await.unwrap();
        let accepted = hello::accept(stream.into_split(), &Identity::new(node(1), "secret"), "").await;
        let BusConnection { mut reader, mut writer, .. } = accepted.unwrap();
        // A busy target sends `Waiting`, or the source would time out.
        reader.next().await.unwrap();
        platform::sleep_ms(context.node_timeout_ms / 4 + 1).await;
        writer.send(&Message::Records { records: Vec::new() }.encode().unwrap()).await.unwrap();
        assert!(matches!(Message::decode(&reader.next().await.unwrap().unwrap()), Ok(Message::Waiting)));
        writer.send(&Message::Last { number: 1, tokens: Vec::new() }.encode().unwrap()).await.unwrap();
        while !matches!(Message::decode(&reader.next().await.unwrap().unwrap()), Ok(Message::Ready { .. })) {}
        platform::sleep_ms(2 * UNCOMMITTED_MS_MAX).await;
        assert!(context.member.store.slots().is_undecided(ids()[0]), "clients are sent to the source");
    };
    let target = async {
        let connected =
            connect(&context.me.identity(), address, FrameKind::SlotMigration, Some(node(1))).await;
        let BusConnection { mut reader, mut writer, .. } = connected.unwrap().0;
        incoming.run(&mut reader, &mut writer).await
    };
    tokio::select! {
        ended = target => panic!("{ended:?}"),
        () = source => {}
    }
}

/// No replica of node 2 answers, and neither does the metadata group.
#[tokio::test(flavor = "current_thread")]
async fn clients_wait_here_only_for_a_moment_while_nothing_is_committed_or_decided() {
    let registry = Arc::new(two_masters());
    let (fixture, slots) = (Fixture::of(2, &registry), slots());
    let (context, store) = (&fixture.context, fixture.context.member.store.clone());
    let mut incoming = incoming(&fixture, &registry, &slots).await;
    let (mut scratch, value) = (Scratch::default(), vec![7_u8; 2 * UNCOMMITTED_BYTES_MAX as usize]);
    let mut set = store.lock(&[SlotId::from_key(b"key")], 1, &mut scratch);
    let (key, value) = (b"key".as_slice().into(), value.as_slice().into());
    set.mutate(&Mutation::SetString { key, value, expiry: Expiry::Clear }).unwrap();
    set.commit().unwrap();

    let last = Message::Last { number: 1, tokens: Vec::new() }.encode().unwrap();
    let written = platform::within_ms(5000, incoming.write(last.into())).await;
    assert!(matches!(written, Some(Ok(AfterWrite::Complete(1, _)))), "clients wait for the commit");
    assert!(store.slots().is_undecided(ids()[0]));

    incoming.agreed = context.shard_as_master(incoming.mastership);
    incoming.hold_clients();
    let ended = platform::within_ms(4 * UNDECIDED_MS_MAX, incoming.end()).await;
    assert!(incoming.agreed.is_some() && ended.is_none(), "the slots may still become this shard's");
    assert!(!store.slots().is_undecided(ids()[0]), "clients wait for the decision");
}
