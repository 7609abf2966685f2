//! Tests when the source closes slots, and which of their data remain at the old master.

use holdfast_net::platform::TcpListener;
use holdfast_net::wire::hello::{self, Identity};
use holdfast_storage::mutation::Mutation;
use holdfast_storage::slots::{MigrationPhase, Scratch};

use super::super::context::tests::{Fixture, node, shard, slots, two_masters};
use super::*;
use crate::stream::replicas::ReplicationRole;

#[tokio::test(flavor = "current_thread")]
async fn keys_are_deleted_also_when_their_slot_has_moved_on_to_a_third_shard() {
    const KEY: &[u8] = b"key";
    let slot = SlotId::from_key(KEY);
    for (owner, keys_left) in [(2, 0), (3, 0), (1, 1)] {
        let mut registry = two_masters();
        registry.slots.set(&[SlotRange { first: slot, last: slot }], Some(shard(owner)));
        let fixture = Fixture::of(1, &Arc::new(registry));
        let store = &fixture.context.member.store;
        let mut scratch = Scratch::default();
        let mut data = store.lock(&[slot], 1, &mut scratch);
        data.mutate(&Mutation::SetInteger { key: KEY.into(), value: 1 }).unwrap();
        data.commit().unwrap();
        let departure = OutgoingSlots::begin(store, shard(2), vec![slot]).unwrap().0;
        end(&fixture.context, Arc::new(departure), shard(1), true).await.unwrap();
        assert_eq!(store.slots().key_count(), keys_left, "shard {owner} has the slot");
    }
}

/// Plays the target: accepts everything, and answers each barrier after `round_trip_ms`.
async fn take_all(listener: TcpListener, round_trip_ms: u64) {
    let (stream, _) = listener.accept().await.unwrap();
    let accepted = hello::accept(stream.into_split(), &Identity::new(node(2), "secret"), "").await;
    let BusConnection { mut reader, mut writer, .. } = accepted.unwrap();
    while let Ok(Some(body)) = reader.next().await {
        let number = match Message::decode(&body).unwrap() {
            Message::Barrier { number } | Message::Near { number, .. } => number,
            _ => continue,
        };
        platform::sleep_ms(round_trip_ms).await;
        writer.send(&Message::Waiting.encode().unwrap()).await.unwrap();
        writer.send(&Message::Taken { number }.encode().unwrap()).await.unwrap();
    }
}

/// A migration of `slots()` from node 1 to a target that answers after the given delay.
async fn migration_of<'a>(
    fixture: &'a Fixture,
    ranges: &'a [SlotRange],
    slots: &'a [SlotId],
    round_trip_ms: u64,
) -> OutgoingMigration<'a> {
    let context = &fixture.context;
    let mastership = Mastership { shard: shard(1), epoch: context.registry().shards[&shard(1)].epoch };
    fixture.mastership.send_replace(Some(mastership));
    context.replicas.set_role(ReplicationRole::Master(node(1)));

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    platform::spawn(take_all(listener, round_trip_ms));
    let connected = connect(&context.me.identity(), address, FrameKind::SlotMigration, Some(node(2))).await;
    let BusConnection { reader, writer, .. } = connected.unwrap().0;
    let to = (node(2), shard(2));
    OutgoingMigration {
        context,
        mastership,
        ranges,
        slots,
        to,
        reader,
        writer,
        barriers: 0,
        fastest_ms: None,
    }
}

#[tokio::test(flavor = "current_thread")]
async fn a_distant_target_has_caught_up_after_a_few_round_trips() {
    let fixture = Fixture::of(1, &Arc::new(two_masters()));
    let mut outgoing = migration_of(&fixture, &[], &[], 3 * NEAR_MS).await;
    let (_cancel, cancellations) = watch::channel(0);
    outgoing.catch_up(fixture.context.member.store.log().end().lsn, &cancellations).await.unwrap();
    assert!(outgoing.barriers < 30, "{} round trips", outgoing.barriers);
}

/// The group has no leader, or the path to it is cut.
#[tokio::test(flavor = "current_thread")]
async fn slots_are_not_closed_while_the_metadata_group_does_not_answer() {
    let (fixture, ranges) = (Fixture::of(1, &Arc::new(two_masters())), slots());
    let context = &fixture.context;
    let ids: Vec<SlotId> = ranges.iter().flat_map(|range| range.slots()).collect();
    let mut outgoing = migration_of(&fixture, &ranges, &ids, 0).await;
    let (_cancel, cancellations) = watch::channel(0);
    let watching = async {
        let state = || context.member.store.slots().with(ids[0], |slot| slot.migration_phase());
        for _ in 0..100 {
            assert_eq!(state(), MigrationPhase::None, "clients would wait until the group answers");
            platform::sleep_ms(10).await;
        }
    };
    tokio::select! {
        moved = outgoing.run([1; 20], cancellations) => panic!("{moved:?}"),
        () = watching => {}
    }
    assert!(outgoing.barriers > 2, "it was about to close them");
}
