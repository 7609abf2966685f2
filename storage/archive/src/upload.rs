//! Uploads one shard: its log, and now and then the images of the slots that have changed. Only a master does
//! it, and only with log that is committed and on its own disk. So the same LSN in the same epoch is always
//! the same bytes, and two masters that upload at once do no harm.

/// What a step works with, and how it uploads log.
mod step;
/// Finds where a new master continues.
mod resume;
/// Uploads the images for one index.
mod images;

use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_ids::{ClusterId, Lsn, ShardId};
use holdfast_storage::platform::clock;
use holdfast_storage::store::Store;

use crate::contents::{self, Complete, epoch_before};
use crate::error::Result;
use crate::names::{self, Object};
use crate::objects::Objects;
use images::Pass;
use resume::Start;
use step::{Leading, Step};
pub use step::{Progress, Role, Settings};

/// How often a master says how far the archive is complete, and a replica asks for it.
const COMPLETE_PERIOD_MS: u64 = 60_000;
/// Log that is this old gets an index, so that it can be deleted one day.
const INDEX_AGE_MS_MAX: u64 = 86_400_000;

/// Uploads one node's shard, step by step.
pub struct Uploader {
    objects: Arc<dyn Objects>,
    leading: Option<Leading>,
    /// The index that is being made for that stretch.
    pass: Option<Pass>,
    /// When `complete` is written or read next, monotonic clock, ms.
    next_complete_ms: u64,
    /// How far the archive is.
    pub progress: Progress,
}

impl Uploader {
    /// An uploader to this storage.
    pub fn new(objects: Arc<dyn Objects>) -> Self {
        Self { objects, leading: None, pass: None, next_complete_ms: 0, progress: Progress::default() }
    }

    /// The next steps upload all that is committed by then, and tell readers of the archive so.
    pub fn hurry(&mut self) {
        self.next_complete_ms = 0;
        self.leading.iter_mut().for_each(|leading| leading.next_round_ms = 0);
    }

    /// The next step lists the archive again, as a new master does, and mends what is missing there.
    pub fn begin_again(&mut self) {
        self.leading = None;
    }

    /// Does what is due, about one object's worth. Returns whether more is due at once.
    ///
    /// # Errors
    /// When the storage or the node's own disk fails. The next step tries again.
    pub fn step(&mut self, store: &Store, role: &dyn Fn() -> Role, settings: Settings) -> Result<bool> {
        // In this order: a node that ceases to be master begins a new era, and its log changes only then.
        let era = store.log().positions().era();
        let role = role();
        let place = (role.cluster, store.shard_id());
        if self
            .leading
            .take_if(|leading| leading.era != era || (leading.id.cluster, leading.id.shard) != place)
            .is_some()
        {
            (self.progress.stretch, self.next_complete_ms) = (None, 0);
        }
        if !role.leads {
            if self.leading.is_none() {
                self.progress.stretch = None;
                self.follow(place)?;
            }
            return Ok(false);
        }
        let mut step = Step { store, objects: &*self.objects, progress: &mut self.progress, settings };
        let Some(leading) = &mut self.leading else {
            self.leading = Some(step.begin(role.cluster, era)?);
            (self.pass, self.next_complete_ms) = (None, 0);
            return Ok(true);
        };
        if !step.can_continue(leading) {
            self.leading = None;
            return Ok(true);
        }
        if leading.shards != role.shards {
            // A master that has given away its last slots may be removed in a moment.
            (leading.shards, leading.next_round_ms) = (role.shards.clone(), 0);
        }
        let has_more = step.upload_log(leading)?;
        let shards = known_shards(&leading.complete, &role);
        let is_due = clock::monotonic_ms() >= self.next_complete_ms || shards != leading.complete.shards;
        if is_due && leading.round.is_none() && leading.next_round_ms > 0 && !settings.is_backup {
            step.check_kept(leading, leading.index.as_ref().map(|(name, _)| Object::Index(*name)))?;
            step.publish(leading, shards)?;
            self.next_complete_ms = clock::monotonic_ms() + COMPLETE_PERIOD_MS;
        }
        Ok(step.upload_images(leading, &mut self.pass, &role)? || has_more)
    }

    /// A replica learns how far its master has come, because it keeps the rest for when it takes over.
    fn follow(&mut self, (cluster, shard): (ClusterId, ShardId)) -> Result<()> {
        if clock::monotonic_ms() >= self.next_complete_ms {
            self.next_complete_ms = clock::monotonic_ms() + COMPLETE_PERIOD_MS;
            let complete = resume::newest_complete(&*self.objects, cluster, shard)?;
            self.progress.archived = complete.as_ref().map(|complete| Lsn(complete.lsn));
            self.progress.complete_ms = complete.map_or(0, |complete| complete.at_ms);
        }
        Ok(())
    }
}

/// The shards of `before` and those that have slots now, each with the time since which it has had none.
fn known_shards(before: &Complete, role: &Role) -> Vec<(contents::ShardBytes, Option<u64>)> {
    let gone = before.shards.iter().filter(|(shard, _)| !role.shards.contains(&ShardId(*shard)));
    let gone = gone.map(|&(shard, since_ms)| (shard, since_ms.or_else(|| Some(clock::wall_clock_ms()))));
    let all: BTreeSet<_> = gone.chain(role.shards.iter().map(|shard| (shard.0, None))).collect();
    all.into_iter().collect()
}

impl Step<'_> {
    fn begin(&mut self, cluster: ClusterId, era: u64) -> Result<Leading> {
        let Start { id, archived, index, weight, restorable_from_ms } =
            resume::find(self.store, self.objects, cluster, self.settings)?;
        let complete = resume::newest_complete(self.objects, cluster, id.shard)?.unwrap_or_default();
        (self.progress.stretch, self.progress.archived) = (Some(id), Some(archived));
        self.progress.restorable_from_ms = restorable_from_ms;
        Ok(Leading {
            id,
            era,
            archived,
            index,
            weight,
            round: None,
            next_round_ms: 0,
            complete,
            shards: BTreeSet::new(),
            newest: None,
            is_lost: false,
        })
    }

    fn publish(
        &mut self,
        leading: &mut Leading,
        shards: Vec<(contents::ShardBytes, Option<u64>)>,
    ) -> Result<()> {
        let epoch = epoch_before(&self.store.log().epoch_history(), leading.archived).0;
        let complete = Complete { lsn: leading.archived.0, epoch, at_ms: self.progress.complete_ms, shards };
        let name = leading.id.name(names::Object::Complete);
        if self.can_continue(leading) {
            self.put(&name, contents::encode(&name, &complete))?;
            self.progress.published_ms = complete.at_ms;
            leading.complete = complete;
        }
        Ok(())
    }

    fn is_index_due(&self, leading: &Leading) -> bool {
        let Some((name, index)) = &leading.index else { return true };
        let is_old = clock::wall_clock_ms().saturating_sub(name.at_ms) > INDEX_AGE_MS_MAX;
        let is_long = leading.weight >= self.settings.index_bytes && leading.weight >= index.stored_bytes();
        !self.settings.is_backup && leading.archived > name.end && (is_old || is_long)
    }

    /// Goes on with the next index, if one is due. Returns whether more of it can be done at once.
    fn upload_images(
        &mut self,
        leading: &mut Leading,
        running: &mut Option<Pass>,
        role: &Role,
    ) -> Result<bool> {
        let mut pass = match running.take() {
            Some(pass) => pass,
            // While the log is far behind, an index would make a restore read all that for nothing.
            None if leading.round.is_none() && self.is_index_due(leading) => Pass::new(leading, role),
            None => return Ok(false),
        };
        let has_more = pass.step(self, leading);
        *running = (!pass.is_done).then_some(pass);
        has_more
    }
}
