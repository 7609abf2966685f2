//! Chooses the cluster and the point in time that the operator means. Explains which guarantees that point in
//! time gives, or why it cannot be restored.

use anyhow::{Result, anyhow, bail};
use holdfast_archive::catalog::Catalog;
use holdfast_archive::losses::losses;
use holdfast_archive::names::is_restore_point_name;
use holdfast_archive::plan::{Cut, PlanError, PointInTime, plan};
use holdfast_archive::timeline::CLOCKS_DIFFER_MS_MAX;
use holdfast_server::platform::time::{self, utc};
use holdfast_storage::platform::clock::wall_clock_ms;

use crate::archives::{Archive, fork_advice, loss_name, short};

/// A point in time that can be restored.
pub(super) struct Chosen<'a> {
    pub catalog: &'a Catalog,
    pub cuts: Vec<Cut>,
    /// Notes for the operator about this point in time.
    pub lines: Vec<String>,
}

/// Resolves `--until` to a point in time of this cluster in the archive.
pub(super) fn choose<'a>(archive: &Archive, catalog: &'a Catalog, until: Option<&str>) -> Result<Chosen<'a>> {
    let at_ms = until
        .filter(|until| !is_restore_point_name(until))
        .map(time::parse)
        .transpose()
        .map_err(|why| anyhow!(why))?;
    let now_ms = wall_clock_ms();
    if let Some(at_ms) = at_ms.filter(|at_ms| *at_ms > now_ms + CLOCKS_DIFFER_MS_MAX) {
        bail!(
            "{} is in the future: it is {} now. Times are UTC, unless they end with a zone such as +01:00",
            utc(at_ms),
            utc(now_ms)
        );
    }
    let url = &archive.url;
    let contents = || contents(archive, catalog);
    let point_in_time = match (until, at_ms) {
        (_, Some(at_ms)) if !catalog.is_continuous() => bail!(
            "{url} does not contain the point in time {}. To restore a backup, give its name\n\n{}",
            utc(at_ms),
            contents()
        ),
        (_, Some(at_ms)) => PointInTime::Time(at_ms),
        (Some(name), None) if catalog.restore_points.iter().any(|restore_point| restore_point == name) => {
            PointInTime::RestorePoint(catalog.restore_point(name)?)
        }
        (Some(name), None) => bail!(
            "{url} has no restore point {name}, and the name is not a time such as '2026-12-23 14:02:59' or -10m\n\n{}",
            contents()
        ),
        (None, None) if catalog.is_continuous() => PointInTime::Newest,
        (None, None) if let Some(newest) = catalog.restore_points.last() => {
            PointInTime::RestorePoint(catalog.restore_point(newest)?)
        }
        (None, None) => bail!("{url} has no complete backup\n\n{}", contents()),
    };
    let cuts = plan(catalog, &point_in_time).map_err(|error| explain(archive, catalog, &error))?;
    Ok(Chosen { catalog, lines: describe(archive, &point_in_time, &cuts), cuts })
}

/// For `--lost-writes`: chooses the last archived state of a former master whose newest writes were lost in a
/// failover.
pub(super) fn choose_loss<'a>(archive: &Archive, catalog: &'a Catalog, name: &str) -> Result<Chosen<'a>> {
    let url = &archive.url;
    let Some(loss) = losses(catalog).into_iter().find(|loss| loss_name(loss) == name) else {
        bail!(
            "{url} has no lost writes named {name}. A loss is listed below once the new master has uploaded to the archive\n\n{}",
            contents(archive, catalog)
        );
    };
    let cut = loss.cut(catalog).map_err(|error| anyhow!("{url}: {error}"))?;
    let mut lines = vec![format!(
        "Reading {url} as the old master had it at {}, which is the time of that master's last archived \
         write before the failover",
        utc(cut.at_ms)
    )];
    if catalog.shards().len() > 1 {
        lines.push(format!("These are only the keys of the shard {}", short(cut.timeline.shard)));
    }
    Ok(Chosen { catalog, cuts: vec![cut], lines })
}

/// Describes the archive's contents, for an error about this cluster.
fn contents(archive: &Archive, catalog: &Catalog) -> String {
    match archive.catalogs.len() {
        1 => archive.contents(),
        _ => format!(
            "This concerns the cluster {}; --cluster ID chooses another cluster\n\n{}",
            catalog.cluster,
            archive.contents()
        ),
    }
}

fn explain(archive: &Archive, catalog: &Catalog, error: &PlanError) -> anyhow::Error {
    let advice = match error {
        PlanError::Archive(error) => return anyhow!("{}: {error}", archive.url),
        PlanError::Lacks(shard) => format!(
            "Choose a point in time that the archive contains for this shard, or restore the other shards with --without {}",
            short(*shard)
        ),
        PlanError::Forked(heads) => fork_advice(heads),
        PlanError::TimeCameTwice(..) => {
            "Add --occurrence last if the clock had been ahead before it was set back, or --occurrence \
             first if the clock was right until it was set back, or if the master only stalled"
                .to_owned()
        }
        PlanError::TooEarly => "Choose a later point in time".to_owned(),
    };
    anyhow!("{error}. {advice}. Times are UTC\n\n{}", contents(archive, catalog))
}

fn describe(archive: &Archive, point_in_time: &PointInTime, cuts: &[Cut]) -> Vec<String> {
    let times = || cuts.iter().filter(|cut| !cut.is_gone).map(|cut| cut.at_ms);
    let first = utc(times().min().unwrap_or_default());
    let last = utc(times().max().unwrap_or_default());
    let (what, caveat) = match point_in_time {
        PointInTime::RestorePoint(_) => (format!("as of {first}, consistent across all shards"), ""),
        PointInTime::Time(_) => (
            format!("as of {first}"),
            "Each shard is restored to this time by its master's clock. If the masters' clocks differed, the shards differ by as much",
        ),
        PointInTime::Newest => (
            format!("with all archived writes, up to {last}"),
            "Each shard is restored up to its last archived write, so the shards may end at different times",
        ),
    };
    let mut lines = vec![format!("Reading {} {what}", archive.url)];
    if cuts.len() > 1 && !caveat.is_empty() {
        let earliest = if matches!(point_in_time, PointInTime::Newest) {
            format!(", the earliest to {first}")
        } else {
            String::new()
        };
        lines.push(format!("{caveat}{earliest}"));
    }
    for cut in cuts.iter().filter(|cut| cut.clock_went_back) {
        lines.push(format!(
            "warning: a clock of the shard {} went back. The shard's log is restored up to LSN {}, where this time first occurred; later writes have earlier times",
            short(cut.timeline.shard),
            cut.lsn
        ));
    }
    lines
}
