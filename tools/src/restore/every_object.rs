//! The checks that `--verify` makes in addition to restoring one point in time: all objects, older points in
//! time, and restore points.

use anyhow::{Result, ensure};
use holdfast_archive::catalog::Catalog;
use holdfast_server::platform::time::utc;
use holdfast_storage::platform::clock::wall_clock_ms;

use crate::archives::{check_restorable, short};
use crate::print::{counted, print_line};
use crate::progress::new_bar;

/// Maximum number of faults that are printed.
const FAULTS_SHOWN: usize = 20;

/// Reads every object, and reports which points in time can be restored.
pub(super) fn verify(catalog: &Catalog) -> Result<()> {
    let bar = new_bar(catalog.timelines.iter().map(|timeline| timeline.bytes).sum());
    let verified = holdfast_archive::verify::verify(catalog, wall_clock_ms(), &mut |bytes| bar.inc(bytes));
    bar.finish_and_clear();
    let verified = verified?;
    for (shard, first_ms, last_ms) in &verified.whole {
        let shard = short(*shard);
        let first = utc(*first_ms);
        let last = utc(*last_ms);
        print_line(format!(
            "shard {shard}: the objects of every point in time from {first} to {last} are valid"
        ));
    }
    for timeline in catalog.timelines.iter().filter(|timeline| timeline.is_overruled) {
        print_line(format!(
            "left out: {}, a branch that was not chosen when the shard's history diverged",
            timeline.id.folder()
        ));
    }
    let heads = catalog.shards().into_keys().flat_map(|shard| catalog.heads(shard));
    for name in heads.flat_map(|head| &head.complete).flat_map(|complete| &complete.garbled) {
        print_line(format!("left out: {name}, which a master has found garbled (corrupt)"));
    }
    let garbled = verified.garbled.iter().map(|(object, what)| format!("{object}: {what}"));
    let lost = verified.lost.iter().map(|(shard, until_ms)| {
        format!("points in time of the shard {} before {} cannot be restored", short(*shard), utc(*until_ms))
    });
    let restore_points = verified.lost_restore_points.iter().map(|(name, why)| {
        format!(
            "the restore point {name} cannot be restored ({why}); delete {}/{name}",
            holdfast_archive::names::restore_points_folder(catalog.cluster)
        )
    });
    let faults: Vec<String> = lost.chain(restore_points).chain(garbled).collect();
    ensure!(
        faults.is_empty(),
        "the archive is damaged, {}:\n  {}\nPut valid objects back if you can. `holdfast archive repair` makes the masters repair what they can, and accepts the remaining damage; a damaged restore point or backup has to be deleted",
        counted(faults.len() as u64, "fault"),
        faults[..faults.len().min(FAULTS_SHOWN)].join("\n  ")
    );
    check_restorable(catalog)
}
