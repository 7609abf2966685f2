//! FORMAT: the notes of a source and its standby, and what HF.STANDBY exchanges with `holdfast standby`.
//! The notes are in slot 0 of the system's database, so they are logged and replicated with the data.
//!
//! ```text
//! value    = version u8 = 1 | MessagePack, a struct as an array of its fields
//! items    = (kind u8 | slot u16 | length u32 | bytes)…      little endian
//! records  = items; kind is the record's flags, bytes are its body, slot is 65535 unless it has mutations
//! steps    = items; kind is a `Step`
//!
//! :standby role            string: Role
//! :standby opened          string: Opened
//! :standby needs           hash at the source: a standby's cluster id → Needs
//! :standby progress        string at the standby: Progress
//! :standby slots           hash at the standby: slot, as a decimal number → SlotState
//! :standby staged SLOT ID  list at the standby: pieces of steps that are applied later, all at once;
//!                          each is its length u32 and an LZ4 block
//! :standby replaced        only in the log, in any slot: the flush that follows is not a client's
//! ```

use std::collections::BTreeMap;
use std::fmt;

use holdfast_ids::{ShardId, SlotId, SlotRange};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

const VERSION: u8 = 1;
/// Size of the header in front of each item, in bytes.
const ITEM_HEAD_BYTES: usize = 7;
/// The slot of a record that has no mutations.
pub const NO_SLOT: u16 = u16::MAX;

/// The bytes are damaged, or a newer version has written them.
#[derive(Debug, thiserror::Error)]
#[error("the standby's data have an unknown format: use the same version of holdfast on both sides")]
pub struct UnknownFormat;

/// Encodes a value of this module.
pub fn encode(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = vec![VERSION];
    rmp_serde::encode::write(&mut bytes, value).expect("writing to memory cannot fail");
    bytes
}

/// Decodes what [`encode`] has returned.
///
/// # Errors
/// When the bytes are not such a value.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, UnknownFormat> {
    match bytes.split_first() {
        Some((&VERSION, rest)) => crate::message_pack::decode(rest).map_err(|_| UnknownFormat),
        _ => Err(UnknownFormat),
    }
}

/// Appends an item whose bytes are the concatenation of `parts`. Together, the parts must be shorter than 4
/// GiB.
pub fn push_item(out: &mut Vec<u8>, kind: u8, slot: u16, parts: &[&[u8]]) {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    let ([low, high], [a, b, c, d]) = (slot.to_le_bytes(), (length as u32).to_le_bytes());
    out.extend_from_slice(&[kind, low, high, a, b, c, d]);
    parts.iter().for_each(|part| out.extend_from_slice(part));
}

/// Takes the first item from `bytes`: its kind, its slot and its bytes.
///
/// # Errors
/// When `bytes` end before the item does.
pub fn take_item<'b>(bytes: &mut &'b [u8]) -> Result<(u8, u16, &'b [u8]), UnknownFormat> {
    let (&[kind, low, high, a, b, c, d], rest) =
        bytes.split_first_chunk::<ITEM_HEAD_BYTES>().ok_or(UnknownFormat)?;
    let item;
    (item, *bytes) = rest.split_at_checked(u32::from_le_bytes([a, b, c, d]) as usize).ok_or(UnknownFormat)?;
    Ok((kind, u16::from_le_bytes([low, high]), item))
}

/// What a master of the standby does with an item of a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// Applies a record's body to the slot, except for its changes of the system's database.
    Apply = 0,
    /// Deletes the slot's keys.
    Flush = 1,
    /// Appends to the steps that are staged (stored to be applied later) for the slot. The item begins with
    /// the [`Id`] of the shard that the steps come from.
    Stage = 2,
    /// Applies the steps that are staged for the slot and this [`Id`], and deletes them.
    Unstage = 3,
    /// Deletes these staged steps.
    Discard = 4,
    /// Stores the [`SlotState`].
    SetSlot = 5,
    /// Stores the [`Progress`].
    SetProgress = 6,
    /// Deletes all of the standby's stored state except the [`Role`].
    Reset = 7,
    /// Compares the slot with the source's [`SlotDigest::digest`], which is the item: u64, little endian.
    Compare = 8,
}

impl Step {
    /// The step with this number.
    pub fn of(kind: u8) -> Option<Self> {
        use Step::*;
        let all = [Apply, Flush, Stage, Unstage, Discard, SetSlot, SetProgress, Reset, Compare];
        all.get(usize::from(kind)).copied()
    }

    /// Appends this step to a batch.
    pub fn push(self, steps: &mut Vec<u8>, slot: u16, parts: &[&[u8]]) {
        push_item(steps, self as u8, slot, parts);
    }
}

/// The id of a node, a shard or a cluster. Only its first eight digits are displayed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug, Serialize, Deserialize)]
pub struct Id(#[serde(with = "serde_bytes")] pub [u8; 20]);

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&ShardId(self.0).to_string()[..8])
    }
}

/// A position in a shard's log. Two positions with the same LSN refer to the same records only if they also
/// have the same epoch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug, Serialize, Deserialize)]
pub struct Position {
    /// Where the next record begins.
    pub lsn: u64,
    /// The epoch of the record that ends at `lsn`.
    pub epoch: u64,
}

/// Slots, as the first and the last of each range.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct SlotList(Vec<(u16, u16)>);

impl SlotList {
    /// These ranges.
    pub fn of(ranges: &[SlotRange]) -> Self {
        Self(ranges.iter().map(|range| (range.first.number(), range.last.number())).collect())
    }

    /// The slots, in order.
    pub fn slots(&self) -> impl Iterator<Item = SlotId> + '_ {
        self.0.iter().flat_map(|&(first, last)| (first..=last).map_while(SlotId::new))
    }

    /// Number of slots.
    pub fn count(&self) -> usize {
        self.0.iter().map(|&(first, last)| (first..=last).len()).sum()
    }

    /// The first slot's number; `None` without slots.
    pub fn first(&self) -> Option<u16> {
        self.0.first().map(|range| range.0)
    }
}

/// Whether a master's cluster takes writes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug, Serialize, Deserialize)]
pub enum Phase {
    /// The cluster accepts writes, except during a switch to the standby.
    #[default]
    Open,
    /// The cluster is a standby, and rejects writes.
    Following,
    /// The other cluster was promoted. This cluster may have writes that the other cluster lacks.
    #[serde(rename = "Fenced")]
    Superseded,
}

/// The part of a [`Role`] that decides who may write (`tools/src/standby/rules/mod.rs`).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug, Serialize, Deserialize)]
pub struct Standing {
    /// Whether the cluster takes writes.
    pub phase: Phase,
    /// Identifies the newest switch or promotion that this master knows of. A later one has a higher term.
    pub term: u64,
    /// The term of the newest switch that was begun.
    pub switch: u64,
    /// Whether the newest planned switch between source and standby has neither completed nor been aborted,
    /// as far as this master knows.
    pub is_switching: bool,
}

impl Standing {
    /// Whether clients may write.
    pub fn takes_writes(self) -> bool {
        self.phase == Phase::Open && !self.is_switching
    }
}

/// A master's role in a pair of clusters. It changes only by compare-and-set.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Role {
    /// Whether it takes writes.
    pub standing: Standing,
    /// The other cluster; zeros for none.
    pub peer: Id,
    /// The other cluster, as the operator has named it.
    pub peer_name: String,
    /// When the master begins to accept writes, its fencing tokens are raised above this value.
    pub tokens: i64,
    /// The operator's request for a switch. It is stored only at the standby's first master.
    pub asked: Option<Asked>,
    /// The standby service's answer to the last request for a switch. It is stored only at the standby's
    /// first master.
    pub answer: String,
    /// The users that were copied from the source, and are therefore deleted when the source deletes them.
    /// They are stored only at the standby's first master.
    pub users: Vec<String>,
    /// The folder in which the writes that only this master has are preserved. It is empty if there are no
    /// such writes, and `None` if that has not been checked yet.
    pub kept: Option<String>,
    /// The node that has preserved the writes in `kept`.
    pub kept_by: Id,
    /// This cluster was promoted, and the other one is not known to reject writes: both may take writes.
    pub is_peer_writable: bool,
}

impl Role {
    /// [`Self::kept`], if it applies to this node. After a failover, the quarantined writes may be lost
    /// together with the old master, so the new master makes its own copy.
    pub fn kept_at(&self, node: Id) -> Option<&str> {
        self.kept.as_deref().filter(|path| path.is_empty() || self.kept_by == node)
    }
}

/// An operator's request for a planned switch, in which the standby takes over from the source.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Asked {
    /// The request expires after this time, by the master's clock, in ms since 1970.
    pub until_ms: u64,
    /// The switch may stop writes for this many ms.
    pub pause_ms: u64,
}

/// The point at which a master began to accept writes after a switch or a promotion.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Opened {
    /// The end of the master's log at that point.
    pub position: Position,
    /// Its slots.
    pub slots: SlotList,
}

/// What a standby still needs of a shard's log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Needs {
    /// The standby needs the log from this LSN on.
    pub lsn: u64,
    /// When the standby last reported this LSN, in ms since 1970.
    pub heard_ms: u64,
    /// See [`Read::format_level`]; 0 until the standby has read the log for the first time.
    #[serde(default)]
    pub format_level: u16,
}

/// How far one master of the standby has replicated one shard of the source.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct ShardProgress {
    /// The standby's master has applied the shard's log up to this position.
    pub position: Position,
    /// The standby's master has every write that the shard acknowledged before this time, by the source's
    /// clock, in ms since 1970. It is 0 until the first copy is complete.
    pub moment_ms: u64,
    /// How long ago `moment_ms` was when this progress was stored, in ms. It is measured with a monotonic
    /// clock.
    pub age_ms: u64,
    /// The standby's master has applied all records up to this position to all of its slots. This lies before
    /// `position` while some slots are still waiting for their snapshots.
    pub complete: Position,
    /// Snapshots have replaced only some of the master's slots, so transactions over several slots may be
    /// only partly present.
    pub is_mixed: bool,
    /// Bytes of log after `position`, as of the last contact with the shard.
    pub behind_bytes: u64,
    /// Number of slots that the standby's master has from this shard.
    pub slots: u16,
    /// The slot snapshots that the master has received may contain the effect of records up to this position,
    /// which can be beyond `position`.
    pub snapshotted: Position,
    /// The end of the last transaction that changed both slots of this master and slots of another master of
    /// the standby.
    pub spread_lsn: u64,
}

/// The replication progress of one master of the standby.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Progress {
    /// The progress for each shard of the source.
    pub shards: BTreeMap<Id, ShardProgress>,
    /// Number of the master's slots that were never copied.
    pub uncopied: u16,
    /// The highest fencing token that the source is known to have reached.
    pub tokens: i64,
    /// The addresses of the source's nodes.
    pub addresses: Vec<String>,
    /// Why replication does not advance; empty if nothing is wrong.
    pub trouble: String,
    /// When this was stored, by the master's own clock, in ms since 1970.
    pub heard_ms: u64,
    /// Which slots wait for an operator, and why; empty if none does.
    pub stopped: String,
    /// The end of the master's own log when a standby service attached to it. If the log no longer contains
    /// this position, it has been salvaged since.
    pub attached_at: Position,
    /// The master has lost data, or a slot differs from the source. So the master's slots are not known to
    /// match a past state of the source, until a comparison has found all of them equal.
    pub is_doubtful: bool,
    /// A comparison that was made after this time found every slot equal to the source's slot. The time is by
    /// the source's clock, in ms since 1970. 0 means that there has been no such comparison yet.
    pub equal_ms: u64,
    /// The source's [`Head::loss_epoch`] at the last time when every slot was known to replicate the source
    /// shard that owns it. `None` until that has been the case once.
    pub loss_epoch: Option<u64>,
}

impl Progress {
    /// Whether the master has all of its slots, and no partly applied transaction.
    pub fn is_whole(&self) -> bool {
        self.moment_ms().is_some() && !self.is_doubtful && self.shards.values().all(|shard| !shard.is_mixed)
    }

    /// What is wrong with the master's data. Unlike [`Self::trouble`], this is valid even when no standby
    /// service is running.
    pub fn defect(&self) -> Option<&str> {
        match self.stopped.as_str() {
            "" if self.is_doubtful => Some(
                "the standby has lost data, and not all of its slots have been compared with the source since then",
            ),
            "" => None,
            stopped => Some(stopped),
        }
    }

    /// The master has every write that the source acknowledged before this time; `None` during the first
    /// copy.
    pub fn moment_ms(&self) -> Option<u64> {
        let moments = self.shards.values().filter(|shard| shard.slots > 0).map(|shard| shard.moment_ms);
        moments.min().filter(|ms| *ms > 0 && self.uncopied == 0)
    }

    /// The age of [`Self::moment_ms`] when the master's own clock shows `now_ms`. A jump of that clock in
    /// either direction increases the result, until the progress is stored again.
    pub fn behind_ms(&self, now_ms: u64) -> Option<u64> {
        let ages = self.shards.values().filter(|shard| shard.slots > 0).map(|shard| shard.age_ms);
        Some(self.moment_ms().and(ages.max())?.saturating_add(now_ms.abs_diff(self.heard_ms)))
    }

    /// Bytes of the source's logs that the master had not applied as of the last contact with the source.
    pub fn behind_bytes(&self) -> u64 {
        self.shards.values().fold(0, |sum, shard| sum.saturating_add(shard.behind_bytes))
    }
}

/// The shard whose records a slot of the standby follows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Origin {
    /// The shard.
    pub shard: Id,
    /// The slot's snapshot contains the effect of the source shard's records below this LSN.
    pub snapshot_lsn: u64,
    /// A fencing token of the slot from the time of its snapshot or its migration. Tokens grow from owner to
    /// owner, so they order the migrations in the logs of different shards.
    pub token: i64,
    /// Whether the source shard's later records can be applied to the slot's data.
    pub link: Link,
}

/// How a slot of the standby relates to its [`Origin`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Link {
    /// The slot applies the source shard's records.
    Follows,
    /// The slot's data is a past state of the source shard, but the shard no longer has the log that follows
    /// that state.
    Skipped,
    /// The source shard has handed the slot over to another shard.
    Left,
    /// The source may lack the slot's data, because the source shard has gone back in time, or the slot came
    /// from elsewhere.
    Lost,
    /// The data differed from the shard's at the same position.
    Differs,
}

/// A slot's migration between two shards of the source. The standby stores the arriving data aside until the
/// migration ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Arrival {
    /// The shard that hands the slot over.
    pub from: Id,
    /// See [`Origin::token`]. It is set once all of the slot's data has arrived, except for the latest
    /// writes.
    pub token: Option<i64>,
}

/// Where the data of a slot of the standby come from.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct SlotState {
    /// `None`: the slot was never copied.
    pub origin: Option<Origin>,
    /// The shards of the source to which the slot is migrating.
    pub arriving: BTreeMap<Id, Arrival>,
}

/// Facts about a master that can be found only by examining all of its slots.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Survey {
    /// Number of keys in the master's slots.
    pub keys: u64,
    /// The highest fencing token that any of the master's slots would issue next.
    pub tokens: i64,
    /// Whether a slot is migrating from or to the master.
    pub is_moving: bool,
}

/// A node's answer to HF.STANDBY STATE, ATTACH and CHANGE.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize)]
pub struct State {
    /// The node's cluster; zeros while the node belongs to none.
    pub cluster: Id,
    /// A counter that changes when the members of the node's cluster change.
    pub registry_version: u64,
    /// Whether the node serves as the master of its shard. The fields below are set only if it does.
    pub is_master: bool,
    /// The node itself.
    pub node: Id,
    /// Its shard.
    pub shard: Id,
    /// All shards of the node's cluster.
    pub shards: Vec<Id>,
    /// Its slots.
    pub slots: SlotList,
    /// Number of databases that the node's clients can select.
    pub databases: u16,
    /// Number of the highest database that has keys.
    pub highest_database: u8,
    /// Where its log begins.
    pub first: Position,
    /// The node's log can be read up to this position.
    pub safe: Position,
    /// Where its log ends.
    pub end: Position,
    /// The node's wall clock, in ms since 1970.
    pub now_ms: u64,
    /// Its role.
    pub role: Role,
    /// When a switch or a promotion opened the node to writes; `None` if the node's log has lost that
    /// position since.
    pub opened: Option<Opened>,
    /// How far the node has replicated the source.
    pub progress: Progress,
    /// Whether a standby service is sending batches to the node.
    pub is_attached: bool,
    /// Whether the node rejects writes, because of its role or because of an import.
    pub is_closed: bool,
    /// Bytes of memory that count towards the node's `maxmemory`, without the internal notes of a standby.
    pub memory_bytes: u64,
    /// The node's `maxmemory`; 0 means no limit.
    pub maxmemory: u64,
    /// See [`Head::users_version`].
    pub users_version: u64,
    /// Why the node cannot write its log; empty if it can.
    pub cannot_write: String,
    /// Set only in the answers to STATE FULL and CHANGE.
    pub survey: Option<Survey>,
    /// Filled only in the answer to ATTACH.
    pub slot_states: BTreeMap<u16, SlotState>,
    /// The clusters from which the node's cluster was recovered. This field is set even if the node is not a
    /// master.
    #[serde(default)]
    pub ancestors: Vec<Id>,
    /// The format level that the node uses.
    pub format_level: u16,
    /// Whether the node has the setting `requirepass-previous`.
    pub has_previous_password: bool,
    /// Whether the node has the definition of a search index. This field and the later ones exist since
    /// version 1.1.
    #[serde(default)]
    pub has_indexes: bool,
    /// Whether the node's layout or settings make search impossible.
    #[serde(default)]
    pub cannot_search: bool,
    /// Whether the node is building a search index.
    #[serde(default)]
    pub builds_indexes: bool,
}

/// The argument of HF.STANDBY READ.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Read {
    /// The standby's cluster.
    pub standby: Id,
    /// Where to begin.
    pub from: Position,
    /// The furthest position that any master of the standby has reached. The source's log must contain this
    /// position, too.
    pub furthest: Position,
    /// The log from this LSN on must be kept.
    pub needed_lsn: u64,
    /// Whether to wait a moment if there are no new records.
    pub waits: bool,
    /// Requests digests of slots: the first slot, and the maximum number of slots. The source reads about a
    /// kilobyte of data for each requested slot, and always at least one slot.
    pub digests: Option<(u16, u16)>,
    /// The highest format level that both the standby service and the standby support.
    pub format_level: u16,
}

/// The digest of the clients' data in a slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SlotDigest {
    /// The slot.
    pub slot: u16,
    /// The data are as of this LSN.
    pub lsn: u64,
    /// See [`super::digest`].
    pub digest: u64,
    /// The memory of the data, bytes.
    pub bytes: u64,
}

/// Consecutive records.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize)]
pub struct Chunk {
    /// The records. Without their headers they are shorter than in the log.
    #[serde(with = "serde_bytes")]
    pub records: Vec<u8>,
    /// Where they end.
    pub to: Position,
    /// Whether the chunk's last group of records continues in the next chunk.
    pub is_open: bool,
}

/// The state of a shard of the source at one point in time.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize)]
pub struct Head {
    /// The time at which this state was taken, in ms since 1970.
    pub now_ms: u64,
    /// How long the request had waited when this state was taken, in ms.
    pub waited_ms: u64,
    /// All acknowledged writes were below this LSN.
    pub end_lsn: u64,
    /// Its slots.
    pub slots: SlotList,
    /// The highest fencing token that the shard would issue next, as of a few seconds earlier.
    pub tokens: i64,
    /// A counter on this node that changes when the shard's function libraries change.
    pub libraries_version: u64,
    /// A counter on this node that changes when the ACL users, the settings or the stored scripts change.
    pub users_version: u64,
    /// A counter that changes whenever the shard's cluster may have lost writes, or has taken slots from
    /// their owner.
    pub loss_epoch: u64,
    /// The digests that were asked for, in the order of the slots.
    pub digests: Vec<SlotDigest>,
}

/// The answer to HF.STANDBY READ.
#[derive(Debug, Serialize, Deserialize)]
pub enum ReadReply {
    /// Committed records; there may be none.
    Records(Head, Vec<Chunk>),
    /// The log no longer contains the requested position. The log can be read from the given position on.
    Gone(Position),
    /// The standby has records that are not in this log's history. The log can be read from the given
    /// position on.
    Diverged(Position),
}

/// A part of the answer to HF.STANDBY COPY.
#[derive(Debug, Serialize, Deserialize)]
pub enum Piece {
    /// Chunks of a slot's snapshot. The snapshot may begin anew.
    Image(#[serde(with = "serde_bytes")] Vec<u8>),
    /// The slot is complete.
    End {
        /// The slot.
        slot: u16,
        /// See [`Origin::token`].
        token: i64,
        /// Set if the slot is empty, and so had no snapshot: see [`Origin::snapshot_lsn`].
        empty_at_lsn: Option<u64>,
    },
}

/// The answer to HF.STANDBY COPY.
#[derive(Default, Debug, Serialize, Deserialize)]
pub struct Copied {
    /// Snapshots. A slot that the shard does not serve gets no [`Piece::End`].
    pub pieces: Vec<Piece>,
    /// Number of requested slots that have been processed; `None` if more pieces follow.
    pub done: Option<usize>,
    /// The slot snapshots contain no changes from records after this position.
    pub end: Position,
}

#[cfg(test)]
mod tests;
