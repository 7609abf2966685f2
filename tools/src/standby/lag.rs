//! The progress of a standby, computed from what its masters have stored.

use std::collections::BTreeMap;

use holdfast_ids::SLOT_COUNT;
use holdfast_server::health::standby::BEHIND_MS_MAX;
use holdfast_server::platform::time::utc;
use holdfast_storage::standby::format::{Id, ShardProgress, State};
use serde::Serialize;

use super::side::Side;
use crate::print::{Colour, Painter, counted, human_bytes, table};

/// If a standby is fewer than this many seconds behind, its source is considered alive.
const ALIVE_S: f64 = 2.0;
/// While the standby service cannot attach to the standby's masters, it stores the reason there about once in
/// this many ms.
const REPORTED_MS: u64 = 5000;

/// How far a standby has replicated one shard of the source.
#[derive(Serialize)]
struct Shard {
    id: String,
    slots: u16,
    /// The standby has every write that was acknowledged before this time, in ms since 1970.
    moment_ms: Option<u64>,
    behind_bytes: u64,
}

/// How far a standby is behind its source.
#[derive(Serialize)]
pub struct Lag {
    pub is_well: bool,
    source: String,
    /// `None` while the copy is not complete.
    moment_ms: Option<u64>,
    behind_seconds: Option<f64>,
    behind_bytes: u64,
    uncopied_slots: usize,
    /// Whether some slots have been copied again while others have not been yet.
    is_mixed: bool,
    /// Whether the standby has lost data, or differs from the source.
    is_doubtful: bool,
    /// Whether some of the standby's masters have a transaction that other masters lack.
    pub is_torn: bool,
    /// The time, in ms since 1970, since which every slot has been compared and found equal to the source's.
    pub equal_ms: Option<u64>,
    pub is_followed: bool,
    pub trouble: Option<String>,
    shards: Vec<Shard>,
}

impl Lag {
    pub fn of(side: &Side) -> Self {
        let states = || side.masters.iter().map(|it| &it.state);
        let mut shards = BTreeMap::<Id, ShardProgress>::new();
        for (id, one) in states().flat_map(|it| &it.progress.shards).filter(|(_, one)| one.slots > 0) {
            let all = shards
                .entry(*id)
                .or_insert(ShardProgress { moment_ms: u64::MAX, ..ShardProgress::default() });
            (all.slots, all.moment_ms) =
                (all.slots.saturating_add(one.slots), all.moment_ms.min(one.moment_ms));
            all.behind_bytes = all.behind_bytes.max(one.behind_bytes);
        }
        let copied: usize = shards.values().map(|it| usize::from(it.slots)).sum();
        let uncopied_slots = usize::from(SLOT_COUNT).saturating_sub(copied);
        let moment_ms =
            states().map(|it| it.progress.moment_ms()).min().flatten().filter(|_| uncopied_slots == 0);
        let behind_ms = moment_ms.and(states().filter_map(|it| it.progress.behind_ms(it.now_ms)).max());
        let is_mixed = states().flat_map(|it| it.progress.shards.values()).any(|it| it.is_mixed);
        let is_new = |it: &&State| it.is_attached || it.now_ms < it.progress.heard_ms + REPORTED_MS;
        let reported =
            states().filter(is_new).map(|it| it.progress.trouble.clone()).find(|it| !it.is_empty());
        let is_followed = states().all(|it| it.is_attached);
        let cannot_write = side.masters.iter().find(|it| !it.state.cannot_write.is_empty());
        let own = cannot_write.map(|it| format!("{}: {}", it.address, it.state.cannot_write));
        let own = own.or_else(|| states().find_map(|it| it.progress.defect().map(str::to_owned)));
        let is_ahead = |(id, one): (&Id, &ShardProgress)| {
            let others = states().filter_map(|it| it.progress.shards.get(id));
            others.filter(|other| other.slots > 0).any(|other| other.position.lsn < one.spread_lsn)
        };
        let trouble =
            own.or(reported).or((!is_followed).then(|| "no holdfast standby follow is running".to_owned()));
        let shard = |(id, it): (&Id, &ShardProgress)| Shard {
            id: id.to_string(),
            slots: it.slots,
            moment_ms: Some(it.moment_ms).filter(|ms| *ms > 0),
            behind_bytes: it.behind_bytes,
        };
        Self {
            is_well: trouble.is_none() && !is_mixed && behind_ms.is_some_and(|ms| ms <= BEHIND_MS_MAX),
            source: states().map(|it| it.role.peer_name.clone()).max().unwrap_or_default(),
            moment_ms,
            behind_seconds: behind_ms.map(|ms| ms as f64 / 1000.0),
            behind_bytes: shards.values().map(|it| it.behind_bytes).sum(),
            uncopied_slots,
            is_mixed,
            is_doubtful: states().any(|it| it.progress.is_doubtful),
            is_torn: states().flat_map(|it| &it.progress.shards).any(is_ahead),
            equal_ms: states().map(|it| it.progress.equal_ms).min().filter(|ms| *ms > 0),
            is_followed,
            trouble,
            shards: shards.iter().map(shard).collect(),
        }
    }

    pub fn line(&self, name: &str) -> String {
        let source = &self.source;
        let bytes = human_bytes(self.behind_bytes);
        match self.behind_seconds {
            Some(_) if self.is_mixed => format!(
                "{name} is a standby of {source}. It is being COPIED AGAIN: transactions over several slots may have been applied only in part"
            ),
            Some(seconds) if self.trouble.is_some() => {
                format!("{name} is a standby of {source}, {seconds:.1} s and at least {bytes} behind")
            }
            Some(seconds) => format!("{name} is a standby of {source}, {seconds:.1} s and {bytes} behind"),
            None => format!(
                "{name} is a standby of {source}. Its copy is NOT COMPLETE: {} are missing",
                counted(self.uncopied_slots as u64, "slot")
            ),
        }
    }

    pub fn is_complete(&self) -> bool {
        self.moment_ms.is_some() && !self.is_mixed && !self.is_doubtful && !self.is_torn
    }

    pub fn is_source_alive(&self) -> bool {
        self.is_followed && self.behind_seconds.is_some_and(|seconds| seconds < ALIVE_S)
    }

    pub fn table(&self) -> String {
        let row = |it: &Shard| {
            let moment = it.moment_ms.map_or("-".to_owned(), utc);
            [it.id.clone(), it.slots.to_string(), moment, human_bytes(it.behind_bytes)]
                .map(|it| (it, Colour::Plain))
                .into()
        };
        let head = ["source's shard", "slots", "has every write before", "log to come"];
        table(Painter::for_stdout(), &head, &Vec::from_iter(self.shards.iter().map(row)))
    }
}
