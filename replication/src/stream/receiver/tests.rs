//! Tests of replica state that is not visible in any message.

use holdfast_cluster::gossip::view::View;
use holdfast_cluster::registry::Registry;
use holdfast_ids::{SlotId, SlotSequence};
use holdfast_net::wire::hello::Identity;
use holdfast_storage::store::StoreConfig;

use super::full_copy::{COPY_PAUSE_MAX_MS, pause_before_copy_ms};
use super::*;

#[tokio::test(flavor = "current_thread")]
async fn an_error_about_data_that_were_replaced_does_not_count_for_the_new_data() {
    let directory = tempfile::tempdir().unwrap();
    let store = Store::open(directory.path(), StoreConfig::default()).unwrap().0;
    let (id, shard) = (store.node_id(), store.shard_id());
    let me = SharedIdentity::new(Identity::new(id, "secret"));
    let member = ShardMember::new(store, 1, u64::MAX);
    let status = Status::new(Arc::new(View::initial(id, &Arc::new(Registry::default()))));
    let context = ReceiverContext::new(me, member, status, AddressBook::default(), 1000, 1);
    let target = FollowTarget { master: NodeId([2; 20]), shard, epoch: Epoch(1) };
    let (_stop, stopped) = watch::channel(false);
    let mut task = FollowTask {
        context,
        target,
        stopped,
        copy: None,
        applying: None,
        last_logged: None,
        failing_since_ms: None,
        failed_copies: 0,
        received_lsn: None,
    };
    for how in ["truncated", "thrown away", "copied"] {
        let slot = SlotId::new(1).unwrap();
        let gap =
            ReplayError::Gap { slot, known: SlotSequence::ZERO, found: SlotSequence(2), lsn: Lsn::ZERO };
        task.applying = Some(platform::spawn_blocking(move || Ok(Err(gap))));
        let replaced = match how {
            "truncated" => task.truncate_at(Lsn::ZERO).await,
            "thrown away" => task.start_over().await,
            _ => task.begin_copy(Lsn::ZERO, Vec::new(), 0).await,
        };
        replaced.unwrap();
        assert!(task.applying.is_none(), "data that were {how} would be thrown away for an old error");
    }
}

#[test]
fn a_copy_that_fails_again_and_again_is_tried_less_and_less_often() {
    let pauses: Vec<u64> = (0..40).map(pause_before_copy_ms).collect();
    assert_eq!(pauses[0], 0);
    assert!(pauses.is_sorted() && pauses[1] >= 1000 && pauses[3] >= 5000);
    assert_eq!(pauses[39], COPY_PAUSE_MAX_MS);
}

#[test]
fn a_copy_quarantines_snapshots_that_hold_changes_which_the_shard_has_given_up() {
    for has_master_all in [true, false] {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::open(directory.path(), StoreConfig::default()).unwrap().0;
        let mut scratch = holdfast_storage::slots::Scratch::default();
        let mut locked = store.lock(&[SlotId::from_key(b"key")], 1, &mut scratch);
        locked
            .mutate(&holdfast_storage::mutation::Mutation::SetInteger { key: b"key"[..].into(), value: 1 })
            .unwrap();
        locked.commit().unwrap();
        let end = store.log().end().lsn;
        store.log().write_up_to(end).unwrap();
        store.checkpoint().unwrap();
        let history = vec![(Epoch(3), if has_master_all { end } else { Lsn::ZERO })];
        CopyIn::begin(&store, store.shard_id(), Epoch(3), Lsn(1 << 20), history).unwrap();
        assert_eq!(directory.path().join("quarantine/node/images").exists(), !has_master_all);
    }
}
