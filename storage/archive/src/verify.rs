//! Checks all that an archive promises, without a node: it reads every object, and finds the moments and
//! marks that cannot be restored.

use holdfast_ids::ShardId;

use crate::catalog::Catalog;
use crate::error::{ArchiveError, Result};
use crate::names::StretchId;
use crate::plan::{Moment, PlanError, plan};
use crate::soundness::{Garbled, KnownIndexes};

/// What was found.
#[derive(Default, Debug)]
pub struct Verified {
    /// Garbled objects that no master knows of.
    pub garbled: Garbled,
    /// Each shard that has lost moments which `archive-keep` promises, and up to which time, ms since 1970.
    pub lost: Vec<(ShardId, u64)>,
    /// The first and the last moment of each stretch between which nothing is missing, ms since 1970.
    pub whole: Vec<(ShardId, u64, u64)>,
    /// The marks that cannot be restored though they should, and why.
    pub lost_marks: Vec<(String, String)>,
}

/// Reads all objects of the catalog. `advance` gets the size of each.
///
/// # Errors
/// When the storage fails. Damage is a finding.
pub fn verify(catalog: &Catalog, now_ms: u64, advance: &mut dyn FnMut(u64)) -> Result<Verified> {
    let (objects, mut verified, mut promised_ms) = (&*catalog.objects, Verified::default(), 0);
    for stretch in catalog.stretches.iter().filter(|stretch| !stretch.is_overruled) {
        let garbled = stretch.read_all(&catalog.objects, advance)?;
        let (shard, mut sound) = (stretch.id.shard, stretch.clone());
        sound.forget_named(garbled.keys());
        verified.garbled.extend(garbled);
        if stretch.id.is_backup {
            continue;
        }
        let since_ms = sound.whole_since_ms(objects, &mut KnownIndexes::new())?;
        verified.whole.extend(since_ms.map(|since_ms| (shard, since_ms, sound.last_ms())));
        let heads = catalog.heads(shard);
        let newest = heads.last().and_then(|head| head.complete.clone()).unwrap_or_default();
        verified.lost.extend(sound.lost_until_ms(objects, since_ms, &newest, now_ms)?.map(|ms| (shard, ms)));
        if heads.last().is_some_and(|head| head.id == stretch.id) {
            let is_there =
                |number| catalog.stretches.iter().any(|own| own.id == StretchId { number, ..stretch.id });
            let gone = newest.succeeds.iter().filter(|tip| {
                !is_there(tip.number) && !catalog.is_left_out(&format!("{shard}/{:013}", tip.number))
            });
            let lost_ms = gone.filter_map(|tip| newest.lost_with(stretch.id, tip, now_ms)).max();
            verified.lost.extend(lost_ms.map(|ms| (shard, ms)));
        }
        let kept_ms =
            newest.keep_ms.map_or(since_ms.unwrap_or_default(), |keep_ms| now_ms.saturating_sub(keep_ms));
        promised_ms = promised_ms.max(kept_ms).max(newest.given_up_ms);
    }
    for name in &catalog.marks {
        let planned = catalog.mark(name).map_err(PlanError::from).and_then(|mark| {
            let is_promised = mark.backup.is_some() || mark.at_ms >= promised_ms;
            if is_promised { plan(catalog, &Moment::Mark(mark)).map(drop) } else { Ok(()) }
        });
        match planned {
            Err(PlanError::Archive(error)) if !matches!(error, ArchiveError::Damaged { .. }) => {
                return Err(error);
            }
            Err(error) => verified.lost_marks.push((name.clone(), error.to_string())),
            Ok(()) => {}
        }
    }
    Ok(verified)
}
