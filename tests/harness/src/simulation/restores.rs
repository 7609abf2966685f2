//! Restores points in time of a run from the run's archive, and compares the restored data with what the
//! clients were told.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use holdfast_archive::catalog::{self, Catalog};
use holdfast_archive::objects::Objects;
use holdfast_archive::plan::{PlanError, PointInTime, plan};
use holdfast_archive::prune::prune;
use holdfast_archive::records::Records;
use holdfast_archive::restore::{Restored, restore};
use holdfast_archive::timeline::CLOCKS_DIFFER_MS_MAX;
use holdfast_ids::{DatabaseId, SlotId};
use holdfast_server::lifecycle::simulation::{ARCHIVE_STATES, REPAIRS};
use holdfast_storage::types::ValueRef;

use super::archive::{Archive, Intrusion, Noted};
use super::findings::Finding;
use super::load::Load;
use super::run::Simulation;
use super::trace::note;
use crate::history::Tick;

/// Number of noted moments that are restored after a run, each by restore point and by time.
const MOMENTS: usize = 30;
/// A key that is written at the beginning and never again, so that later indexes use its first slot snapshot.
pub const WRITTEN_ONCE: &str = "once";
/// After the last fault the masters have looked at their archive within this time, and repaired it.
const REUPLOAD_TIME: Duration = Duration::from_secs(8);
/// A restore may omit writes from this much before its time, ms. docs/reference/archive.md promises this.
const OMITTED_MS_MAX: u64 = 1000;

fn restored(catalog: &Catalog, moment: &PointInTime, slots: &[SlotId]) -> Result<Restored, PlanError> {
    Ok(restore(&catalog.objects, &plan(catalog, moment)?, slots, &mut |_| ())?)
}

/// If a clock went back, the writes of both occurrences of a time fit the clients' view. So this checks the
/// other half of the promise: a restore to `at_ms` is refused, or omits no write with a clearly earlier time.
fn check_omitted_writes(catalog: &Catalog, at_ms: u64) -> Result<(), String> {
    // `check_moment` has decided whether a refusal is legitimate.
    let Ok(cuts) = plan(catalog, &PointInTime::Time(at_ms)) else { return Ok(()) };
    for (cut, chunk) in cuts.iter().flat_map(|cut| cut.later_log.iter().map(move |chunk| (cut, *chunk))) {
        let mut records = Records::new(&catalog.objects, cut.timeline, &[chunk]);
        while let Some(record) = records.take().map_err(|error| format!("after Time({at_ms}): {error}"))? {
            let (lsn, record_ms) = (record.lsn, record.header.wall_clock_ms);
            if lsn >= cut.lsn && record_ms + OMITTED_MS_MAX < at_ms {
                return Err(format!("Time({at_ms}) omits the write of {record_ms} at LSN {lsn}"));
            }
        }
    }
    Ok(())
}

impl Simulation {
    /// Checks the archive, if the run has one. The load must have ended.
    ///
    /// # Errors
    /// The first moment whose restored data are wrong.
    pub fn check_archive(&mut self, load: &Load) -> Result<(), String> {
        let Some(archive) = self.archive.take() else { return Ok(()) };
        archive.storage.is_valid.store(true, Relaxed);
        self.run_for(if archive.intrusion.is_some() { REUPLOAD_TIME } else { Duration::from_secs(3) });
        self.coverage.add("archive-intrusions", archive.intrusion.is_some().into());
        let checked = self.wait_for_ok(&archive).and_then(|()| self.check_moments(&archive, load));
        checked.map_err(|what| format!("{}: {what}", Finding::Archive))
    }

    /// Waits until all masters report their archive as `ok`. Like an operator, it repairs only forks that a
    /// master reports. So a master that wrongly reports `ok` is not repaired, and the restore exposes it.
    fn wait_for_ok(&mut self, archive: &Archive) -> Result<(), String> {
        let mut troubles = Vec::new();
        for _ in 0..REUPLOAD_TIME.as_secs() {
            troubles.clear();
            for (master, _) in self.shards() {
                let id = self.nodes[master].store().ok_or("a master does not run")?.node_id();
                let (state, is_repairing) =
                    ARCHIVE_STATES.with_borrow(|states| states.get(&id).copied()).unwrap_or_default();
                let has_clone = archive.intrusion.is_some_and(|kind| kind != Intrusion::Deletion);
                if state == "forked" && !is_repairing && (has_clone || archive.may_lose) {
                    self.coverage.add("archive-forks", 1);
                    REPAIRS.with_borrow_mut(|asked| asked.insert(id));
                }
                troubles.extend((state != "ok" || is_repairing).then(|| format!("n{master} says {state}")));
            }
            if troubles.is_empty() {
                return Ok(());
            }
            self.run_for(Duration::from_secs(1));
        }
        Err(troubles.join(", "))
    }

    fn check_moments(&mut self, archive: &Archive, load: &Load) -> Result<(), String> {
        let objects: Arc<dyn Objects> = archive.storage.clone();
        let [cluster] = catalog::clusters(&*objects).map_err(|error| error.to_string())?[..] else {
            return Err("not one cluster".into());
        };
        let read = || Catalog::read(objects.clone(), cluster, &[]).map_err(|error| error.to_string());
        let catalog = read()?;
        if !archive.may_lose
            && archive.intrusion.is_none()
            && catalog.timelines.iter().any(|timeline| timeline.has_lost_records())
        {
            return Err("it has records that were never committed".into());
        }
        let slots: BTreeSet<SlotId> =
            self.watched.iter().copied().chain([SlotId::from_key(WRITTEN_ONCE.as_bytes())]).collect();
        let slots = Vec::from_iter(slots);
        self.check_newest(&catalog, &slots)?;
        let living = catalog.shards().into_iter().filter(|(_, gone_ms)| gone_ms != &Some(0));
        let shards: BTreeSet<[u8; 20]> = living.map(|(shard, _)| shard.0).collect();
        let has_all = |noted: &&Noted| {
            shards.iter().all(|shard| noted.restore_point.shards.iter().any(|(own, ..)| own == shard))
        };
        let mut restore_points: Vec<&Noted> = archive.noted.iter().filter(has_all).collect();
        self.rng.shuffle(&mut restore_points);
        for noted in restore_points.into_iter().take(if archive.may_lose { 0 } else { MOMENTS }) {
            let mut restore_point = noted.restore_point.clone();
            restore_point.shards.retain(|(shard, ..)| shards.contains(shard));
            self.check_moment(
                &catalog,
                &PointInTime::RestorePoint(restore_point),
                &slots,
                (noted.at, noted.at),
                load,
                archive,
            )?;
            // The clocks differ, so a time may mean any moment from when the first clock shows it until the
            // last clock shows it.
            let at_ms = noted.clocks.0.midpoint(noted.clocks.1);
            let first = archive.noted.iter().take_while(|noted| noted.latest_so_far_ms < at_ms).last();
            let last =
                archive.noted.iter().rev().take_while(|noted| noted.earliest_until_next_ms > at_ms).last();
            if archive.noted.iter().all(|noted| noted.clocks.1 - noted.clocks.0 < CLOCKS_DIFFER_MS_MAX) {
                let between = (first.map_or(0, |noted| noted.at), last.map_or(Tick::MAX, |noted| noted.at));
                self.check_moment(&catalog, &PointInTime::Time(at_ms), &slots, between, load, archive)?;
                check_omitted_writes(&catalog, at_ms)?;
            }
        }
        let horizon_ms = archive.noted[archive.noted.len() * 3 / 4].clocks.0 + CLOCKS_DIFFER_MS_MAX;
        for own in catalog
            .shards()
            .keys()
            .filter_map(|shard| catalog.of_shard(*shard).rfind(|timeline| timeline.complete.is_some()))
        {
            let mut pruned = || {
                prune(&*objects, own.id, horizon_ms, 0)
                    .map(|pruned| self.coverage.add("archive-deleted", pruned.deleted))
            };
            // The folder of a shard that has left may be gone by now.
            pruned().or_else(|error| {
                if catalog.shards()[&own.id.shard].is_some() { Ok(()) } else { Err(error.to_string()) }
            })?;
        }
        self.check_newest(&read()?, &slots).map_err(|what| format!("after old objects were deleted: {what}"))
    }

    fn check_newest(&mut self, catalog: &Catalog, slots: &[SlotId]) -> Result<(), String> {
        let newest = restored(catalog, &PointInTime::Newest, slots)
            .map_err(|error| format!("the newest moment: {error}"))?;
        let mut served = self.served_digests(slots)?;
        // Time passes while the nodes are asked, so a shard may just have been handed over.
        if served.len() < slots.len() {
            self.run_for(Duration::from_secs(1));
            served = self.served_digests(slots)?;
        }
        let digest =
            |slot: &SlotId| newest.slots.get(slot).map_or(0, |data| data.keyspace(DatabaseId::ZERO).digest());
        match slots.iter().find(|slot| served.get(slot) != Some(&digest(slot))) {
            Some(slot) => Err(format!("at the newest moment slot {slot} is not what its master has")),
            None => Ok(()),
        }
    }

    /// The digest of each of these slots at its master. A slot without a master is left out.
    fn served_digests(&mut self, slots: &[SlotId]) -> Result<BTreeMap<SlotId, u64>, String> {
        let mut served = BTreeMap::new();
        for (master, _) in self.shards() {
            let (store, ranges) =
                (self.nodes[master].store().ok_or("a master does not run")?, self.ranges_of(master));
            for &slot in slots
                .iter()
                .filter(|slot| ranges.iter().any(|&(first, last)| (first..=last).contains(&slot.number())))
            {
                served
                    .insert(slot, store.slots().with(slot, |data| data.keyspace(DatabaseId::ZERO).digest()));
            }
        }
        Ok(served)
    }

    /// The sets must have all that was acknowledged before `first`, and nothing that was sent after `last`.
    fn check_moment(
        &mut self,
        catalog: &Catalog,
        moment: &PointInTime,
        slots: &[SlotId],
        (first, last): (Tick, Tick),
        load: &Load,
        archive: &Archive,
    ) -> Result<(), String> {
        let restored = match restored(catalog, moment, slots) {
            Ok(restored) if restored.on_their_way.is_empty() => restored,
            // These refusals are legitimate: a master's newest records may never have been committed, and a
            // member has no log from before its full copy.
            Ok(_) | Err(PlanError::Lacks(_) | PlanError::TooEarly | PlanError::TimeCameTwice(..)) => {
                self.coverage.add("moments-refused", 1);
                return Ok(());
            }
            // After an intrusion, an old moment may have been deleted, or have two histories. The newest
            // moment must never be refused.
            Err(error)
                if archive.intrusion.is_some_and(|kind| {
                    kind == Intrusion::Deletion || matches!(error, PlanError::Forked(_))
                }) =>
            {
                self.coverage.add("moments-refused", 1);
                return Ok(());
            }
            Err(error) => return Err(format!("{moment:?}: {error}")),
        };
        for name in load.ledger.names() {
            let keys = restored
                .slots
                .get(&SlotId::from_key(name.as_bytes()))
                .map(|data| data.keyspace(DatabaseId::ZERO));
            let found: BTreeSet<u64> = match keys.and_then(|keys| keys.peek(name.as_bytes(), 0)) {
                Some(ValueRef::Set(set)) => {
                    set.iter().filter_map(|member| std::str::from_utf8(&member).ok()?.parse().ok()).collect()
                }
                _ => BTreeSet::new(),
            };
            load.ledger
                .judge_between(&name, &found, first, last)
                .map_err(|what| format!("{moment:?}, from {first} to {last}: {what}"))?;
        }
        note(format_args!("CHECK the moment from {first} to {last} is restored"));
        self.coverage.add("moments-restored", 1);
        Ok(())
    }
}
