//! Verifies a whole archive without a node: reads every object, and finds the points in time and the restore
//! points that cannot be restored.

use holdfast_ids::ShardId;

use crate::catalog::Catalog;
use crate::error::{ArchiveError, Result};
use crate::names::TimelineId;
use crate::plan::{PlanError, PointInTime, plan};
use crate::validity::{Garbled, KnownIndexes};

/// The result of a verification.
#[derive(Default, Debug)]
pub struct Verified {
    /// Corrupt objects that no master knows of.
    pub garbled: Garbled,
    /// Each shard that has lost points in time which `archive-keep` promises, and up to which time, ms since
    /// 1970.
    pub lost: Vec<(ShardId, u64)>,
    /// For each timeline: its shard, and the start and end of its newest fully restorable span, ms since
    /// 1970.
    pub whole: Vec<(ShardId, u64, u64)>,
    /// Restore points that should be restorable but are not, each with the reason.
    pub lost_restore_points: Vec<(String, String)>,
}

/// Reads all objects of the catalog. `advance` gets the size of each.
///
/// # Errors
/// When the storage fails. Damage is reported in the result, not as an error.
pub fn verify(catalog: &Catalog, now_ms: u64, advance: &mut dyn FnMut(u64)) -> Result<Verified> {
    let objects = &*catalog.objects;
    let mut verified = Verified::default();
    let mut promised_ms = 0;
    for timeline in catalog.timelines.iter().filter(|timeline| !timeline.is_overruled) {
        let garbled = timeline.read_all(&catalog.objects, advance)?;
        let shard = timeline.id.shard;
        let mut valid = timeline.clone();
        valid.forget_named(garbled.keys());
        verified.garbled.extend(garbled);
        if timeline.id.is_backup {
            continue;
        }
        let since_ms = valid.whole_since_ms(objects, &mut KnownIndexes::new())?;
        verified.whole.extend(since_ms.map(|since_ms| (shard, since_ms, valid.last_ms())));
        let heads = catalog.heads(shard);
        let newest = heads.last().and_then(|head| head.complete.clone()).unwrap_or_default();
        verified.lost.extend(valid.lost_until_ms(objects, since_ms, &newest, now_ms)?.map(|ms| (shard, ms)));
        if heads.last().is_some_and(|head| head.id == timeline.id) {
            let is_there =
                |number| catalog.timelines.iter().any(|own| own.id == TimelineId { number, ..timeline.id });
            let gone = newest.succeeds.iter().filter(|tip| {
                !is_there(tip.number) && !catalog.is_left_out(&format!("{shard}/{:013}", tip.number))
            });
            let lost_ms = gone.filter_map(|tip| newest.lost_with(timeline.id, tip, now_ms)).max();
            verified.lost.extend(lost_ms.map(|ms| (shard, ms)));
        }
        let kept_ms =
            newest.keep_ms.map_or(since_ms.unwrap_or_default(), |keep_ms| now_ms.saturating_sub(keep_ms));
        promised_ms = promised_ms.max(kept_ms).max(newest.written_off_ms);
    }
    for name in &catalog.restore_points {
        let planned = catalog.restore_point(name).map_err(PlanError::from).and_then(|restore_point| {
            let is_promised = restore_point.backup.is_some() || restore_point.at_ms >= promised_ms;
            if is_promised {
                plan(catalog, &PointInTime::RestorePoint(restore_point)).map(drop)
            } else {
                Ok(())
            }
        });
        match planned {
            Err(PlanError::Archive(error)) if !matches!(error, ArchiveError::Damaged { .. }) => {
                return Err(error);
            }
            Err(error) => verified.lost_restore_points.push((name.clone(), error.to_string())),
            Ok(()) => {}
        }
    }
    Ok(verified)
}
