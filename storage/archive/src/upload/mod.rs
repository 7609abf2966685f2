//! Uploads one shard: its log, and periodically the snapshots of the slots that have changed. Only a master
//! uploads, and it uploads only log that is committed and on its own disk. So the same LSN in the same epoch
//! always holds the same bytes, and an old master's last upload does no harm. Before each upload, the master
//! reads the claim in the timeline's `complete` object to detect any other writer.

/// The state of a step, and the upload of log.
mod step;
/// Finds where a new master continues.
mod resume;
/// Uploads the slot snapshots for one index.
mod slot_snapshots;
/// Uploads the users and the configuration.
mod setup;
/// Schedules checks, and repairs the damage that they find.
mod checks;

use std::sync::Arc;

use holdfast_ids::{Lsn, ShardId};
use holdfast_storage::platform::{clock, random};
use holdfast_storage::store::Store;

use crate::check::{Check, Findings};
use crate::contents::{self, Complete, epoch_before};
use crate::error::Result;
use crate::names;
use crate::objects::Objects;
use crate::setup::Setup;
use crate::timeline::ShardListing;
use checks::Checks;
pub use checks::Verdict;
use slot_snapshots::Pass;
use step::{MasterState, Step, known_shards};
pub use step::{Progress, Role, Settings};

/// How often a master writes `complete`, and a replica reads it.
const COMPLETE_PERIOD_MS: u64 = 60_000;

/// Uploads one node's shard, step by step.
pub struct Uploader {
    objects: Arc<dyn Objects>,
    /// A random number that identifies this uploader when it claims the right to write to a timeline.
    writer: u64,
    master: Option<MasterState>,
    /// The state of the timeline that this master had to leave. It is kept until the master has a new
    /// timeline.
    left: Option<MasterState>,
    /// The pass that is building the next index.
    pass: Option<Pass>,
    /// When `complete` is written or read next, monotonic clock, ms.
    next_complete_ms: u64,
    /// When a replica last saw its master's `complete` change, monotonic clock, ms.
    followed_ms: u64,
    checks: Checks,
    /// The node's users and configuration. The next steps upload them if they have changed.
    pub setup: Option<Arc<Setup>>,
    /// The progress of the upload.
    pub progress: Progress,
}

impl Uploader {
    /// An uploader to this storage.
    pub fn new(objects: Arc<dyn Objects>) -> Self {
        Self {
            objects,
            writer: random::seed(),
            master: None,
            left: None,
            pass: None,
            next_complete_ms: 0,
            followed_ms: 0,
            checks: Checks::default(),
            setup: None,
            progress: Progress::default(),
        }
    }

    /// Makes the next steps upload everything committed by then, check that the newest point in time is
    /// complete, and publish that to readers of the archive.
    pub fn hurry(&mut self) {
        self.next_complete_ms = 0;
        self.checks.hurry();
        self.master.iter_mut().for_each(|master| (master.next_round_ms, master.next_setup_ms) = (0, 0));
    }

    /// Makes the next check read all objects. Repairable damage is repaired, other losses are accepted, and a
    /// fork is resolved in favour of this log. [`Verdict::is_repairing`] shows when the repair is over.
    pub fn repair(&mut self) {
        self.hurry();
        self.checks.begin_repair();
    }

    /// What the checks have found.
    pub fn verdict(&self) -> &Verdict {
        &self.checks.verdict
    }

    /// The check that is due, if any. No further check is returned until [`Self::take`] has received its
    /// result.
    pub fn next_check(&mut self, store: &Store, settings: Settings) -> Option<Check> {
        self.checks.next(&self.objects, store, self.master.as_ref()?, self.progress.uploaded_bytes, settings)
    }

    /// Takes the result of a check. The next step acts on it.
    pub fn take(&mut self, findings: Result<Findings>) {
        self.checks.take(findings);
    }

    /// As [`Self::step`], and runs any due check on this thread.
    ///
    /// # Errors
    /// As [`Self::step`].
    pub fn step_and_check(
        &mut self,
        store: &Store,
        role: &dyn Fn() -> Role,
        settings: Settings,
    ) -> Result<bool> {
        let has_more = self.step(store, role, settings)?;
        let Some(check) = self.next_check(store, settings) else { return Ok(has_more) };
        self.take(check.run());
        self.step(store, role, settings).map(|_| true)
    }

    /// Does the work that is due, uploading about one object at most. Returns whether more is due at once.
    ///
    /// # Errors
    /// When the storage or the node's own disk fails. The next step tries again.
    pub fn step(&mut self, store: &Store, role_now: &dyn Fn() -> Role, settings: Settings) -> Result<bool> {
        // Read the log's history version before the role. A node that stops being master increments the
        // version before its log changes, so such a change is noticed.
        let history_version = store.log().positions().history_version();
        let role = role_now();
        let place = (role.cluster, store.shard_id());
        // A planned change of master loses no record, so the old master's history version does not change.
        // The role must therefore be checked as well.
        let is_over = |own: &mut MasterState| {
            role.follows || own.history_version != history_version || (own.id.cluster, own.id.shard) != place
        };
        if self.master.take_if(is_over).or(self.left.take_if(is_over)).is_some() {
            self.progress.timeline = None;
            self.next_complete_ms = 0;
            self.checks.reset();
        }
        if !role.is_master {
            if self.master.is_none() {
                self.progress.timeline = None;
                self.follow(&role, place.1, settings)?;
            }
            return Ok(false);
        }
        let mut step = Step { store, objects: &*self.objects, progress: &mut self.progress, settings };
        let Some(master) = &mut self.master else {
            self.master =
                resume::begin(&mut step, role_now, history_version, self.writer, self.left.as_ref())?;
            if let Some(master) = &mut self.master {
                self.left = None;
                self.pass = None;
                self.next_complete_ms = 0;
                self.checks.reset();
                step.upload_setup(master, self.setup.as_ref())?;
                self.checks.look_if_due(&step, master, &role)?;
            }
            return Ok(self.master.is_some());
        };
        if !step.can_continue(master) {
            self.checks.verdict.damage = Some(
                "this master cannot continue its timeline (its unbroken copy of the log in the \
                    archive), and is looking for another timeline to upload to"
                    .into(),
            );
            self.left = self.master.take();
            return Ok(true);
        }
        if master.shards != role.shards {
            // Upload at once: a master that has given away its last slots may soon be removed.
            master.shards = role.shards.clone();
            master.next_round_ms = 0;
            self.checks.next_look_ms = 0;
        }
        self.checks.act(&mut step, master, &mut self.pass, &role);
        let has_more = step.upload_log(master)? | self.checks.refill(&mut step, master)?;
        let shards = known_shards(&master.complete, &role);
        if (&shards, settings.keep_ms) != (&master.complete.shards, master.complete.keep_ms) {
            master.has_news = true;
        }
        self.checks.look_if_due(&step, master, &role)?;
        step.upload_setup(master, self.setup.as_ref())?;
        let is_due = clock::monotonic_ms() >= self.next_complete_ms || master.has_news;
        if is_due && master.round.is_none() && master.next_round_ms > 0 && !settings.is_backup {
            step.publish(master, shards)?;
            self.next_complete_ms = clock::monotonic_ms() + COMPLETE_PERIOD_MS;
        }
        let has_more = step.upload_snapshots(master, &mut self.pass, &role)? || has_more;
        self.checks.note_doubt(master);
        Ok(has_more || !step.can_continue(master))
    }

    /// On a replica: reads how far the master has archived, so that the replica keeps the remaining log for a
    /// takeover. Also checks that the replica sees the same storage as its master, because it will write to
    /// that storage after a takeover.
    fn follow(&mut self, role: &Role, shard: ShardId, settings: Settings) -> Result<()> {
        let now_ms = clock::monotonic_ms();
        if now_ms < self.next_complete_ms {
            return Ok(());
        }
        let listed = self.objects.list(&names::complete_folder(role.cluster), "")?;
        let listing = ShardListing::from_completes(&*self.objects, &listed, shard)?;
        let complete = resume::newest_complete(&listing.timelines);
        let at_ms = complete.map_or(0, |complete| complete.at_ms);
        if std::mem::replace(&mut self.progress.complete_ms, at_ms) != at_ms || self.followed_ms == 0 {
            self.followed_ms = now_ms;
        }
        self.progress.archived = complete.map(|complete| Lsn(complete.lsn));
        let stands_still = now_ms - self.followed_ms > 2 * (COMPLETE_PERIOD_MS + settings.delay_ms);
        let is_absent = complete.is_none() || stands_still;
        let absent = Vec::from_iter((is_absent && role.shards.contains(&shard)).then_some(shard));
        // Retry soon even if the shard has no slots: it may get some at any time.
        self.next_complete_ms = now_ms + self.checks.note_absent(absent, is_absent, COMPLETE_PERIOD_MS);
        Ok(())
    }
}

impl Step<'_> {
    fn publish(
        &mut self,
        master: &mut MasterState,
        shards: Vec<(contents::ShardBytes, Option<u64>)>,
    ) -> Result<()> {
        self.check_claim(master)?;
        let complete = Complete {
            lsn: master.archived.0,
            epoch: epoch_before(&self.store.log().epoch_history(), master.archived).0,
            at_ms: self.progress.complete_ms,
            shards,
            keep_ms: self.settings.keep_ms,
            ..master.complete.clone()
        };
        let name = master.id.name(names::Object::Complete);
        if self.can_continue(master) {
            self.put(&name, contents::encode(&name, &complete))?;
            self.progress.published_ms = complete.at_ms;
            master.complete = complete;
            master.has_news = false;
        }
        Ok(())
    }

    /// Continues building the next index, if one is due. Returns whether more work can be done at once.
    fn upload_snapshots(
        &mut self,
        master: &mut MasterState,
        running: &mut Option<Pass>,
        role: &Role,
    ) -> Result<bool> {
        let mut pass = match running.take() {
            Some(pass) => pass,
            // Wait until the log has caught up, or a restore from this index would replay the backlog.
            None if master.round.is_none() && slot_snapshots::is_due(self, master) => {
                Pass::new(self, master, role)
            }
            None => return Ok(false),
        };
        let has_more = pass.step(self, master);
        *running = (!pass.is_done).then_some(pass);
        has_more
    }
}
