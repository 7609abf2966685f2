//! The catalog of one cluster's archive: its timelines, its restore points, and which shards are needed to
//! restore a given point in time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use holdfast_ids::{ClusterId, ShardId};

use crate::branches::heads;
use crate::contents::{self, Complete, RestorePoint};
use crate::error::{ArchiveError, Result, damaged};
use crate::names::{self, TimelineId};
use crate::objects::Objects;
use crate::timeline::{self, Timeline};

/// Which log position is meant when a time occurs twice in a shard's log, because a clock went back.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Occurrence {
    /// The first occurrence: the clock was right until it went back.
    First,
    /// The last occurrence: the clock had been ahead.
    Last,
}

/// The contents of one cluster's archive, as found by listing its objects.
pub struct Catalog {
    /// The storage.
    pub objects: Arc<dyn Objects>,
    /// The cluster.
    pub cluster: ClusterId,
    /// Its timelines, by shard and then from old to new.
    pub timelines: Vec<Timeline>,
    /// The names of its restore points.
    pub restore_points: Vec<String>,
    /// Which occurrence the operator means if a time occurs twice in the log. With `None` such a time is
    /// refused.
    pub occurrence: Option<Occurrence>,
    /// What the operator has excluded: `shard` or `shard/timeline`. Each part may be abbreviated.
    without: Vec<String>,
}

/// The clusters that have something in this storage.
///
/// # Errors
/// When the storage does not answer.
pub fn clusters(objects: &dyn Objects) -> Result<Vec<ClusterId>> {
    let all: BTreeSet<ClusterId> = objects.folders()?.iter().filter_map(|name| name.parse().ok()).collect();
    Ok(all.into_iter().collect())
}

impl Catalog {
    /// Lists all objects of this cluster, except for the shards and timelines whose names begin with one of
    /// `without`.
    ///
    /// # Errors
    /// When the storage does not answer, or a `complete` object is damaged.
    pub fn read(objects: Arc<dyn Objects>, cluster: ClusterId, without: &[String]) -> Result<Self> {
        let mut catalog = Self {
            objects,
            cluster,
            timelines: Vec::new(),
            restore_points: Vec::new(),
            occurrence: None,
            without: without.to_vec(),
        };
        // Read the `complete` objects first, so that the listing has every object that they name.
        let completes = catalog.completes()?;
        let listed = catalog.objects.list(&cluster.to_string(), "")?;
        let mut timelines = timeline::of_listing(&listed);
        timelines.retain(|timeline| catalog.is_wanted(timeline.id));
        timeline::describe(&mut timelines, completes);
        let restore_points = format!("{}/", names::restore_points_folder(cluster));
        catalog.restore_points = listed
            .iter()
            .filter_map(|object| Some(object.name.strip_prefix(&restore_points)?.to_owned()))
            .collect();
        catalog.timelines = timelines;
        catalog.find_overruled();
        // Use only the lists of corrupt objects from the timelines that have no successor (the heads),
        // because objects that an older timeline lists may have been repaired since.
        let heads = catalog.shards().into_keys().flat_map(|shard| catalog.heads(shard));
        let garbled: Vec<String> =
            heads.flat_map(|head| &head.complete).flat_map(|said| &said.garbled).cloned().collect();
        catalog.timelines.iter_mut().for_each(|timeline| timeline.forget_named(&garbled));
        Ok(catalog)
    }

    fn find_overruled(&mut self) {
        for at in 0..self.timelines.len() {
            let (older, rest) = self.timelines.split_at_mut(at);
            rest[0].is_overruled =
                !rest[0].id.is_backup && older.iter().any(|older| older.succeeds(&rest[0]));
        }
    }

    /// The timelines in which this shard's history ends. There is only one, unless the history has forked.
    pub fn heads(&self, shard: ShardId) -> Vec<&Timeline> {
        heads(self.timelines.iter().filter(|timeline| timeline.id.shard == shard && !timeline.id.is_backup))
    }

    /// If any shard has forked, returns the timelines in which that shard's history ends.
    pub fn fork(&self) -> Option<Vec<TimelineId>> {
        let forked = self.shards().into_keys().map(|shard| self.heads(shard)).find(|heads| heads.len() > 1);
        forked.map(|heads| heads.iter().map(|head| head.id).collect())
    }

    /// Adds the log that was uploaded since the last listing, including that of new shards. It lists no new
    /// indexes.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn list_new_log(&mut self) -> Result<()> {
        let completes = self.completes()?;
        timeline::describe(&mut self.timelines, completes);
        for timeline in self.timelines.iter_mut().filter(|timeline| timeline.complete.is_some()) {
            timeline.list_new_log(&*self.objects)?;
        }
        self.find_overruled();
        Ok(())
    }

    fn completes(&self) -> Result<BTreeMap<TimelineId, Complete>> {
        let mut all = BTreeMap::new();
        for object in self.objects.list(&names::complete_folder(self.cluster), "")? {
            if let Some((id, _)) = names::parse(&object.name).filter(|(id, _)| self.is_wanted(*id)) {
                let read = contents::read(&*self.objects, &object.name).map_err(|error| match error {
                    ArchiveError::Damaged { object, what } => damaged(
                        &object,
                        format!("{what}. To correct the archive, run `holdfast archive repair`. If no master is left, move this object away, and name a time with --until"),
                    ),
                    other => other,
                });
                all.insert(id, read?);
            }
        }
        Ok(all)
    }

    fn is_wanted(&self, id: TimelineId) -> bool {
        !self.is_left_out(&format!("{}/{:013}", id.shard, id.number))
    }

    /// Whether the operator has excluded the shard or timeline with this name.
    pub fn is_left_out(&self, name: &str) -> bool {
        self.without.iter().any(|given| {
            let mut parts = name.split('/');
            given.split('/').all(|beginning| parts.next().is_some_and(|part| part.starts_with(beginning)))
        })
    }

    /// The remaining shards, if the operator has excluded a whole one.
    pub(crate) fn only_shards(&self) -> Option<Vec<ShardId>> {
        self.without.iter().any(|given| !given.contains('/')).then(|| self.shards().into_keys().collect())
    }

    /// Whether nodes have uploaded to this archive continuously. If not, it has only backups.
    pub fn is_continuous(&self) -> bool {
        let has_begun = |timeline: &Timeline| timeline.complete.is_some() || !timeline.indexes.is_empty();
        self.timelines.iter().any(|timeline| !timeline.id.is_backup && has_begun(timeline))
    }

    /// The timelines of this shard's history, from old to new. Timelines of backups are included only if
    /// there are no others.
    pub fn of_shard(&self, shard: ShardId) -> impl DoubleEndedIterator<Item = &Timeline> + Clone {
        self.history().filter(move |timeline| timeline.id.shard == shard)
    }

    fn history(&self) -> impl DoubleEndedIterator<Item = &Timeline> + Clone {
        let is_continuous = self.is_continuous();
        self.timelines
            .iter()
            .filter(move |timeline| !(timeline.is_overruled || is_continuous && timeline.id.is_backup))
    }

    /// All shards that are in the archive or should be, each with the time (ms since 1970) since which it has
    /// had no slots. `None` means that the shard has slots. 0 means that the shard was never seen with slots.
    pub fn shards(&self) -> BTreeMap<ShardId, Option<u64>> {
        // A shard whose master has reported nothing yet counts as having slots.
        let is_described = |shard| self.of_shard(shard).any(|timeline| timeline.complete.is_some());
        let found =
            self.history().map(|timeline| (timeline.id.shard, is_described(timeline.id.shard).then_some(0)));
        let mut completes: Vec<&Complete> =
            self.history().filter_map(|timeline| timeline.complete.as_ref()).collect();
        completes.sort_by_key(|complete| complete.at_ms);
        let said = completes
            .into_iter()
            .flat_map(|complete| &complete.shards)
            .map(|&(shard, since_ms)| (ShardId(shard), since_ms));
        let mut all: BTreeMap<ShardId, Option<u64>> = BTreeMap::new();
        all.extend(found.chain(said).filter(|(shard, _)| !self.is_left_out(&shard.to_string())));
        // A master reports that its last slots are gone only after it has uploaded all its log.
        for (shard, gone_ms) in &mut all {
            let own = self
                .of_shard(*shard)
                .filter_map(|timeline| timeline.complete.as_ref())
                .max_by_key(|complete| complete.at_ms);
            if let Some(own) =
                own.filter(|own| own.shards.iter().any(|(id, since_ms)| *id == shard.0 && since_ms.is_some()))
            {
                *gone_ms = gone_ms.map(|gone_ms| gone_ms.min(own.at_ms));
            }
        }
        all
    }

    /// Reads a restore point.
    ///
    /// # Errors
    /// When it is missing or damaged.
    pub fn restore_point(&self, name: &str) -> Result<RestorePoint> {
        contents::read(&*self.objects, &format!("{}/{name}", names::restore_points_folder(self.cluster)))
    }
}
