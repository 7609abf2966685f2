//! Compares the standby's formats with stored samples of their bytes.

use holdfast_test_support::samples;

use super::*;
use crate::message_pack;

#[test]
fn notes_and_steps_have_the_bytes_of_the_samples() {
    let (id, position) = (Id([7; 20]), Position { lsn: 900, epoch: 3 });
    let standing = Standing { phase: Phase::Superseded, term: 5, switch: 4, is_switching: true };
    let (peer_name, kept, users) = ("a:1".into(), Some("/d".into()), vec!["app".into()]);
    let asked = Some(Asked { until_ms: 3, pause_ms: 2 });
    let (answer, is_peer_writable) = ("no".into(), true);
    let role = Role {
        standing,
        peer: id,
        peer_name,
        tokens: 9,
        asked,
        answer,
        users,
        kept,
        kept_by: id,
        is_peer_writable,
    };
    let (complete, is_mixed) = (Position { lsn: 800, epoch: 2 }, true);
    let shard = ShardProgress {
        position,
        moment_ms: 8,
        age_ms: 7,
        complete,
        is_mixed,
        behind_bytes: 6,
        slots: 1,
        snapshotted: position,
        spread_lsn: 700,
    };
    let shards = [(id, shard)].into();
    let (addresses, trouble) = (vec!["a:1".into()], "cut".into());
    let progress = Progress {
        shards,
        uncopied: 2,
        tokens: 9,
        addresses,
        trouble,
        heard_ms: 10,
        stopped: "slot 1".into(),
        attached_at: complete,
        is_doubtful: true,
        equal_ms: 4,
        loss_epoch: Some(3),
    };
    let origin = Some(Origin { shard: id, snapshot_lsn: 800, token: 9, link: Link::Lost });
    let slot = SlotState { origin, arriving: [(id, Arrival { from: id, token: Some(11) })].into() };
    let mut steps = Vec::new();
    (0..).map_while(Step::of).for_each(|step| step.push(&mut steps, 0x102, &[b"a", b"b"]));
    let written = [
        ("role", encode(&role)),
        ("opened", encode(&Opened { position, slots: SlotList(vec![(1, 5)]) })),
        ("needs", encode(&Needs { lsn: 900, heard_ms: 10, format_level: 1 })),
        ("progress", encode(&progress)),
        ("slot", encode(&slot)),
        ("steps", steps),
    ];
    samples::check("standby", &written.map(|(name, bytes)| (name.to_owned(), bytes)));
    assert_eq!(decode::<Role>(&encode(&role)).unwrap(), role);
    let state = State { role: role.clone(), progress, slot_states: [(1, slot)].into(), ..State::default() };
    let read = Read {
        standby: id,
        from: position,
        furthest: complete,
        needed_lsn: 1,
        waits: true,
        digests: None,
        format_level: 1,
    };
    let messages = (state, read, ReadReply::Records(Head::default(), Vec::new()));
    let of_1_0 = samples::read("standby-messages").remove_entry("state, read, reply").unwrap();
    let read = decode::<(State, Read, ReadReply)>(&of_1_0.1).map(|read| encode(&read)).unwrap();
    assert_eq!(read, encode(&messages));
    samples::check("standby-messages", &[of_1_0, ("state, read, reply 2".to_owned(), read)]);
    samples::check_growth(&messages, |bytes| decode(&[&[VERSION], bytes].concat()));
    assert!(decode::<Role>(&[&[VERSION + 1], &encode(&role)[1..]].concat()).is_err());
    samples::check_growth(&Needs { lsn: 900, heard_ms: 10, format_level: 1 }, message_pack::decode);
}

#[test]
fn answers_of_a_source_have_the_bytes_of_the_samples_and_can_grow() {
    let (position, slots) = (Position { lsn: 900, epoch: 3 }, SlotList(vec![(1, 5)]));
    let state = State {
        opened: Some(Opened { position, slots: slots.clone() }),
        survey: Some(Survey { keys: 1, tokens: 2, is_moving: true }),
        ..State::default()
    };
    let head = Head {
        now_ms: 1,
        waited_ms: 2,
        end_lsn: 3,
        slots,
        tokens: 4,
        libraries_version: 5,
        users_version: 6,
        loss_epoch: 7,
        digests: vec![SlotDigest { slot: 1, lsn: 2, digest: 3, bytes: 4 }],
    };
    let chunks = vec![Chunk { records: b"ab".into(), to: position, is_open: true }];
    let replies =
        [ReadReply::Records(head, chunks), ReadReply::Gone(position), ReadReply::Diverged(position)];
    let pieces = vec![Piece::Image(b"ab".into()), Piece::End { slot: 1, token: 2, empty_at_lsn: Some(3) }];
    let of_1_0 = samples::read("standby-answers").remove_entry("State").unwrap();
    assert_eq!(message_pack::decode::<State>(&of_1_0.1).unwrap(), state);
    let written = [
        of_1_0,
        samples::of_growing("State 2", &State { has_indexes: true, ..state }, message_pack::decode),
        samples::of_growing("ReadReply", &replies, message_pack::decode),
        samples::of_growing("Copied", &Copied { pieces, done: Some(1), end: position }, message_pack::decode),
    ];
    samples::check("standby-answers", &written);
}
