//! What the group's log keeps through restarts.

use holdfast_cluster::{AvailabilityZone, Placement};
use holdfast_ids::{FormatLevel, NEEDS_NEWER, NodeId};
use holdfast_test_support::samples;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::{CommittedLeaderId, RaftLogReader};

use super::*;
use crate::messages::LoggedChange;

fn log_id(term: u64, index: u64) -> LogId<u64> {
    LogId::new(CommittedLeaderId::new(term, 1), index)
}

fn entry(term: u64, index: u64) -> Entry {
    let change = holdfast_cluster::Change::BumpEpoch { node: NodeId([index as u8; 20]) };
    Entry { log_id: log_id(term, index), payload: EntryPayload::Normal(LoggedChange(change)) }
}

fn snapshot(index: u64, bytes: usize) -> StoredSnapshot {
    let meta = SnapshotMeta {
        last_log_id: Some(log_id(1, index)),
        snapshot_id: index.to_string(),
        ..SnapshotMeta::default()
    };
    StoredSnapshot { meta, registry: vec![index as u8; bytes] }
}

fn open(directory: &Path) -> LogStore {
    LogStore::open(directory, BootId::default()).unwrap()
}

async fn ids(store: &mut LogStore) -> Vec<(u64, u64)> {
    let entries = store.try_get_log_entries(..).await.unwrap();
    entries.iter().map(|entry| (entry.log_id.leader_id.term, entry.log_id.index)).collect()
}

const GROUP: Group = Group { cluster: ClusterId([1; 20]), founder: true };

#[test]
fn records_have_the_bytes_of_the_samples() {
    let (group, vote) = (Some(GROUP), Some(Vote::new_committed(3, 7)));
    let (purged, committed) = (Some(log_id(1, 2)), Some(log_id(1, 4)));
    let records = [
        ("Begin", Record::Begin(GROUP)),
        ("Vote", Record::Vote(Vote::new(3, 7))),
        ("Entry", Record::Entry(entry(2, 6))),
        ("Truncate", Record::Truncate(6)),
        ("Purge", Record::Purge(log_id(1, 2))),
        ("Snapshot", Record::Snapshot(snapshot(2, 10))),
        ("Synced", Record::Synced(SyncedRecord::whole(&Registry::default(), committed))),
        ("Committed", Record::Committed(committed)),
        ("State", Record::State { group, vote, purged, committed }),
        ("State of a new group", Record::State { group, vote: None, purged: None, committed: None }),
    ];
    let written = records.map(|(name, record)| {
        let bytes = body::encode(&record).unwrap();
        assert_eq!(body::encode(&body::decode::<Record>(&bytes).unwrap()).unwrap(), bytes, "{name}");
        if !matches!(record, Record::Synced(_)) {
            samples::check_growth(&record, body::decode);
        }
        (name.to_owned(), bytes)
    });
    samples::check("metadata-log", &written);
    // A registry omits its last field while that field is empty, but a later version that appends a field
    // writes all earlier ones.
    let placement = Placement { zone: AvailabilityZone("eu".into()), is_preferred: false };
    let registry = Registry { placements: [(NodeId([1; 20]), placement)].into(), ..Registry::default() };
    samples::check_growth(&Record::Synced(SyncedRecord::whole(&registry, committed)), body::decode);
}

#[tokio::test]
async fn votes_entries_and_truncations_survive_a_restart() {
    let temp = tempfile::tempdir().unwrap();
    let mut store = open(temp.path());
    store.begin(GROUP).await.unwrap();
    store.save_vote(&Vote::new(3, 7)).await.unwrap();
    store.blocking_append((0..10).map(|index| entry(1, index))).await.unwrap();
    store.truncate(log_id(1, 6)).await.unwrap();
    store.blocking_append([entry(2, 6)]).await.unwrap();
    store.save_committed(Some(log_id(1, 4))).await.unwrap();
    store.save_snapshot(snapshot(2, 10)).await.unwrap();
    store.purge(log_id(1, 2)).await.unwrap();
    let durable = store.inner.log.positions().durable_lsn();
    assert_eq!(durable, store.inner.log.end().lsn, "everything was durable before it was answered");
    drop(store);
    let mut store = open(temp.path());
    assert_eq!(store.group(), Some(GROUP));
    assert_eq!(store.read_vote().await.unwrap(), Some(Vote::new(3, 7)));
    assert_eq!(ids(&mut store).await, [(1, 3), (1, 4), (1, 5), (2, 6)]);
    assert_eq!(store.read_committed().await.unwrap(), Some(log_id(1, 4)));
    let state = store.get_log_state().await.unwrap();
    assert_eq!((state.last_purged_log_id, state.last_log_id), (Some(log_id(1, 2)), Some(log_id(2, 6))));
}

/// A log whose entry 1 is of a later version. A new leader has replaced the entries from `truncated_from` on.
async fn log_with_later_entry(truncated_from: u64) -> tempfile::TempDir {
    let temp = tempfile::tempdir().unwrap();
    let mut store = open(temp.path());
    store.begin(GROUP).await.unwrap();
    let change = LoggedChange(Change::RaiseFormatLevel { level: FormatLevel::PLAYED });
    let later = Entry { log_id: log_id(1, 1), payload: EntryPayload::Normal(change) };
    store.blocking_append([entry(1, 0), later, entry(1, 2)]).await.unwrap();
    store.truncate(log_id(1, truncated_from)).await.unwrap();
    store.blocking_append([entry(2, truncated_from)]).await.unwrap();
    temp
}

#[tokio::test]
async fn an_entry_of_a_later_version_stops_a_start_only_if_it_is_not_void() {
    for (truncated_from, opens) in [(1, true), (2, false)] {
        let temp = log_with_later_entry(truncated_from).await;
        match LogStore::open(temp.path(), BootId::default()) {
            Ok(mut store) => assert!(opens && ids(&mut store).await == [(1, 0), (2, 1)]),
            Err(error) => assert!(!opens && error.to_string().contains(NEEDS_NEWER), "{error}"),
        }
    }
}

#[tokio::test]
async fn damage_that_hides_whether_a_later_versions_entry_is_void_is_named() {
    let temp = log_with_later_entry(1).await;
    // Damage in the later entry's own batch would be found before that entry is read.
    let mut store = open(temp.path());
    store.blocking_append([entry(2, 2)]).await.unwrap();
    store.blocking_append([entry(2, 3)]).await.unwrap();
    drop(store);
    let found = reader::read(temp.path(), Lsn::ZERO, &mut |_: &RecordView<'_>| Ok(())).unwrap();
    let path = &found.segments[0].path;
    let mut bytes = std::fs::read(path).unwrap();
    let node_of_entry_2 = bytes.windows(20).rposition(|id| id == [2; 20]).unwrap();
    bytes[node_of_entry_2] = 3;
    std::fs::write(path, bytes).unwrap();
    let error = LogStore::open(temp.path(), BootId::default()).err().unwrap().to_string();
    assert!(error.contains("damage at offset") && !error.contains(NEEDS_NEWER), "{error}");
}

#[tokio::test]
async fn the_log_lacks_a_change_only_if_it_has_all_entries_that_could_hold_it() {
    let temp = tempfile::tempdir().unwrap();
    let mut store = open(temp.path());
    store.begin(GROUP).await.unwrap();
    store.blocking_append((0..10).map(|index| entry(1, index))).await.unwrap();
    store.save_snapshot(snapshot(2, 10)).await.unwrap();
    store.purge(log_id(1, 2)).await.unwrap();
    let sixth = Change::BumpEpoch { node: NodeId([6; 20]) };
    let lacks = |after, last| store.lacks(&sixth, Some(log_id(1, after)), last);
    assert!(lacks(2, log_id(1, 5)) && lacks(6, log_id(1, 9)));
    assert!(!lacks(5, log_id(1, 6)));
    assert!(!lacks(1, log_id(1, 5)), "entry 2 is in the snapshot");
    assert!(!lacks(6, log_id(2, 9)), "these are not the committed entries");
}

#[tokio::test]
async fn the_log_of_a_new_group_has_nothing_of_the_former_group() {
    let temp = tempfile::tempdir().unwrap();
    let mut store = open(temp.path());
    store.begin(GROUP).await.unwrap();
    store.save_vote(&Vote::new(3, 7)).await.unwrap();
    store.blocking_append([entry(1, 0)]).await.unwrap();
    let other = Group { cluster: ClusterId([2; 20]), founder: false };
    store.begin(other).await.unwrap();
    drop(store);
    let mut store = open(temp.path());
    assert_eq!(store.group(), Some(other));
    assert_eq!(store.read_vote().await.unwrap(), None);
    assert_eq!(ids(&mut store).await, []);
}

#[tokio::test]
async fn the_files_do_not_grow_for_ever() {
    let temp = tempfile::tempdir().unwrap();
    let mut store = open(temp.path());
    store.begin(GROUP).await.unwrap();
    store.save_vote(&Vote::new(9, 9)).await.unwrap();
    for round in 0..40u64 {
        store.blocking_append((0..1000).map(|n| entry(1, round * 1000 + n))).await.unwrap();
        store.save_snapshot(snapshot(round * 1000 + 989, 3 << 20)).await.unwrap();
        store.purge(log_id(1, round * 1000 + 989)).await.unwrap();
    }
    let stats = store.inner.log.stats();
    assert!(stats.segments <= 3, "{} segments", stats.segments);
    drop(store);
    let mut store = open(temp.path());
    assert_eq!(ids(&mut store).await.len(), 10);
    assert_eq!(store.group(), Some(GROUP));
    assert_eq!(store.read_vote().await.unwrap(), Some(Vote::new(9, 9)));
}

#[test]
fn a_missing_entry_is_detected() {
    let mut state = State::default();
    assert_eq!(state.first_hole(), None);
    for index in [4, 5, 7] {
        state.apply(Record::Entry(entry(1, index)));
    }
    assert_eq!(state.first_hole(), Some(6));
    state.apply(Record::Purge(log_id(1, 6)));
    assert_eq!(state.first_hole(), None);
    state.apply(Record::Purge(log_id(1, 6)));
    state.apply(Record::Truncate(7));
    state.apply(Record::Entry(entry(2, 8)));
    assert_eq!(state.first_hole(), Some(7), "between the snapshot and the first entry");
}

#[tokio::test]
async fn the_newest_snapshot_survives_restarts_and_rewriting_of_the_log() {
    let temp = tempfile::tempdir().unwrap();
    let mut store = open(temp.path());
    store.begin(GROUP).await.unwrap();
    assert!(!store.is_founded());
    store.blocking_append((0..10).map(|index| entry(1, index))).await.unwrap();
    store.save_snapshot(snapshot(5, 3 << 20)).await.unwrap();
    store.save_snapshot(snapshot(3, 10)).await.unwrap();
    drop(store);
    let mut store = open(temp.path());
    assert_eq!(store.snapshot(), Some(snapshot(5, 3 << 20)), "an older one does not replace it");
    store.purge(log_id(1, 5)).await.unwrap();
    drop(store);
    let mut store = open(temp.path());
    assert_eq!(store.snapshot(), Some(snapshot(5, 3 << 20)));
    assert!(store.is_founded());
    assert_eq!(ids(&mut store).await[0], (1, 6));
    let other = Group { cluster: ClusterId([2; 20]), founder: false };
    store.begin(other).await.unwrap();
    drop(store);
    let store = open(temp.path());
    assert_eq!(store.snapshot(), None);
    assert!(!store.is_founded());
}

#[tokio::test]
async fn entries_are_purged_only_when_their_snapshot_is_durable() {
    let temp = tempfile::tempdir().unwrap();
    let mut store = open(temp.path());
    store.begin(GROUP).await.unwrap();
    store.blocking_append((0..10).map(|index| entry(1, index))).await.unwrap();
    store.save_snapshot(snapshot(3, 10)).await.unwrap();
    let mut purging = store.clone();
    let purge = tokio::spawn(async move { purging.purge(log_id(1, 5)).await });
    platform::sleep_ms(50).await;
    assert!(!purge.is_finished());
    assert_eq!(ids(&mut store).await.len(), 10);
    store.save_snapshot(snapshot(5, 10)).await.unwrap();
    purge.await.unwrap().unwrap();
    assert_eq!(ids(&mut store).await.len(), 4);
    let mut purging = store.clone();
    let purge = tokio::spawn(async move { purging.purge(log_id(1, 7)).await });
    platform::sleep_ms(20).await;
    store.fail();
    assert!(purge.await.unwrap().is_err(), "who waits for a snapshot that will not come hears of it");
}

#[tokio::test]
async fn writes_for_a_group_that_the_node_has_left_are_refused() {
    let temp = tempfile::tempdir().unwrap();
    let mut store = open(temp.path());
    store.begin(GROUP).await.unwrap();
    let mut former = store.clone();
    store.begin(Group { cluster: ClusterId([2; 20]), founder: false }).await.unwrap();
    assert!(former.save_vote(&Vote::new(3, 7)).await.is_err());
    assert!(former.save_snapshot(snapshot(5, 10)).await.is_err());
    store.save_vote(&Vote::new(1, 1)).await.unwrap();
    drop((store, former));
    let mut store = open(temp.path());
    assert_eq!(store.read_vote().await.unwrap(), Some(Vote::new(1, 1)));
    assert_eq!(store.snapshot(), None);
}

#[test]
fn the_error_for_a_damaged_log_says_what_to_do() {
    let path = std::path::PathBuf::from("/data/metadata/0.wal");
    let damaged = OpenError::Header { path, source: HeaderFault::Damaged("no magic") };
    let text = LogStoreError::from(damaged).to_string();
    assert!(text.contains("/data/metadata/0.wal") && text.contains("add the node, empty"), "{text}");
}

#[tokio::test]
async fn a_synced_registry_survives_restarts_until_raft_has_brought_as_much() {
    let temp = tempfile::tempdir().unwrap();
    let mut store = open(temp.path());
    store.begin(Group { cluster: GROUP.cluster, founder: false }).await.unwrap();
    let mut registry = Registry::default();
    let [one, two] = [1, 2].map(|n| seed(n).0);
    registry.apply(&holdfast_cluster::Change::Found { cluster: GROUP.cluster, node: seed(1).1 });
    let join = |n| holdfast_cluster::Change::AddNode { node: seed(n).1, epoch: Epoch::ZERO, claims: vec![] };
    registry.apply(&join(2));
    // So many that the log is written as a whole again in between.
    for round in 0..SYNCED_STEPS_MAX as u64 + 20 {
        let node = if round % 2 == 0 { one } else { two };
        registry.apply(&holdfast_cluster::Change::BumpEpoch { node });
        store.save_synced(&Arc::new(registry.clone()), Some(log_id(1, round))).await.unwrap();
    }
    assert!(store.synced().unwrap().steps < 100);
    drop(store);
    let mut store = open(temp.path());
    let synced = store.synced().unwrap();
    assert_eq!((&*synced.registry, synced.entry), (&registry, Some(log_id(1, SYNCED_STEPS_MAX as u64 + 19))));
    assert!(store.newest_entry_ms() > 0);
    store.save_committed(Some(log_id(1, 7))).await.unwrap();
    assert!(store.synced().is_some(), "Raft is behind");
    store.save_committed(Some(log_id(2, SYNCED_STEPS_MAX as u64 + 19))).await.unwrap();
    drop(store);
    assert!(open(temp.path()).synced().is_none());
}

#[tokio::test]
async fn a_node_that_joins_a_cluster_keeps_the_addresses_that_it_can_ask_until_raft_brings_the_registry() {
    let temp = tempfile::tempdir().unwrap();
    let seeds: Vec<NodeRecord> = (0..3).map(|n| seed(n).1).collect();
    let mut store = open(temp.path());
    store.begin_knowing(Group { cluster: GROUP.cluster, founder: false }, &seeds).await.unwrap();
    drop(store);
    let mut store = open(temp.path());
    let kept: Option<Vec<_>> = store.synced().map(|synced| synced.registry.nodes.values().cloned().collect());
    assert_eq!(kept, Some(seeds));
    store.save_committed(Some(log_id(1, 1))).await.unwrap();
    drop(store);
    assert!(open(temp.path()).synced().is_none());
}

fn seed(n: u8) -> (NodeId, NodeRecord) {
    let address =
        holdfast_cluster::NodeAddress { ip: "10.0.0.1".into(), port: 1, bus_port: 2, ..Default::default() };
    let record = NodeRecord {
        id: NodeId([n; 20]),
        address,
        zone: holdfast_ids::Zone::default(),
        shard: ShardId([n; 20]),
        incarnation: holdfast_ids::Incarnation(1),
        no_failover: false,
    };
    (record.id, record)
}

#[tokio::test]
async fn only_a_current_leader_that_replaces_a_committed_entry_shows_a_fork() {
    let temp = tempfile::tempdir().unwrap();
    let mut store = open(temp.path());
    store.begin(GROUP).await.unwrap();
    store.save_vote(&Vote::new(3, 7)).await.unwrap();
    store.blocking_append((0..10).map(|index| entry(1, index))).await.unwrap();
    store.save_committed(Some(log_id(1, 4))).await.unwrap();
    let is_fork = |term, entry| {
        let (vote, entries) = (Vote::new_committed(term, 7), vec![entry]);
        let append =
            openraft::raft::AppendEntriesRequest { vote, prev_log_id: None, entries, leader_commit: None };
        store.is_contradicted_by(&append)
    };
    assert!(is_fork(3, entry(3, 4)));
    assert!(!is_fork(3, entry(3, 5)) && !is_fork(3, entry(1, 4)) && !is_fork(2, entry(2, 4)));
}
