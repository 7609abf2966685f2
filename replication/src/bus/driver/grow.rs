//! Handles the first start of a formerly lone node as a member. The node founds a cluster that continues its
//! log. In a replica set the node also takes all slots, so that its clients are served at once. A node that
//! has never received a write takes no slots, because it may be one of several nodes that
//! `holdfast cluster create` is about to form into a cluster.

use holdfast_cluster::interface::OwnRecord;
use holdfast_cluster::registry::change::Change;
use holdfast_ids::{ClusterId, Epoch, FormatLevel, SlotId, SlotRange, SlotSequence};
use holdfast_net::links::SharedIdentity;
use holdfast_raft::MetadataGroup;
use holdfast_storage::store::Store;

use super::membership::{found_cluster, random};
use crate::bus::config::StartError;

/// Whether the directory has never belonged to a cluster member, and has an epoch or data that a new cluster
/// must continue.
pub(super) fn is_of_lone_node(store: &Store, myself: &OwnRecord) -> bool {
    !store.directory().identity().in_group
        && (store.log().epoch() > Epoch::ZERO || takes_slots(store, myself))
}

/// Whether the node takes all slots: it is a data member of a replica set, and has ever had a write. It need
/// not hold keys now: an application's queue may happen to be empty at the restart.
fn takes_slots(store: &Store, myself: &OwnRecord) -> bool {
    let is_written =
        |id| store.slots().with(id, |slot| slot.sequence() > SlotSequence(0) || slot.holds_keys());
    myself.address.replica_set.as_ref().is_some_and(|member| !member.is_witness)
        && SlotId::all().any(is_written)
}

/// Founds a cluster that keeps this lone node's data. It is safe to repeat this until the data directory has
/// been marked as belonging to a cluster member.
pub(super) async fn found_with_data(
    group: &MetadataGroup,
    me: &SharedIdentity,
    store: &Store,
    myself: &OwnRecord,
) -> Result<(), StartError> {
    let node = store.node_id();
    let takes_slots = takes_slots(store, myself);
    // A lone node's archive uses the shard id as its cluster id. Reusing that id continues the archive.
    let cluster = ClusterId(if takes_slots { store.shard_id().0 } else { random()? });
    found_cluster(group, me, store, myself, cluster).await?;
    // Begin a new epoch, because a power cut may have lost records of the previous epoch that a client has
    // already seen.
    let epoch = store.log().epoch().number().next();
    group.propose(Change::SetConfigEpoch { node, epoch }).await.map_err(StartError::NotGrown)?;
    let level = store.directory().identity().format_level;
    if level > FormatLevel::FIRST && (takes_slots || store.slots().key_count() > 0) {
        group.propose(Change::RaiseFormatLevel { level }).await.map_err(StartError::NotGrown)?;
    }
    if takes_slots {
        let slots = SlotRange::fold(SlotId::all());
        group.propose(Change::AssignSlots { node, slots }).await.map_err(StartError::NotGrown)?;
        tracing::info!(
            keys = store.slots().key_count(),
            "this lone node is the master of a replica set now, and holds the only copy of the data: add two members with `holdfast cluster create`"
        );
    }
    Ok(())
}
