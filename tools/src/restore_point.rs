//! `holdfast restore-point`: gives a name to the current point in time. All masters hold writes back while
//! the ends of their logs are read. So if a restore point contains a write, it also contains every write
//! acknowledged before that one was sent, in every shard.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use holdfast_archive::catalog::Catalog;
use holdfast_archive::contents::{self, RestorePoint};
use holdfast_archive::names::{is_restore_point_name, restore_points_folder};
use holdfast_archive::objects::Objects;
use holdfast_archive::plan::{PointInTime, plan};
use holdfast_ids::{ClusterId, ShardId};
use holdfast_server::platform::time::utc;

use crate::archives::{KeyOption, Position, bring_up_to_date};
use crate::client::named_node::NamedNode;
use crate::client::nodes::NodeClient;
use crate::client::servers::Masters;
use crate::print::print_line;

/// Length of the CLIENT PAUSE, so that writes resume even if this program dies.
const PAUSE: Duration = Duration::from_secs(1);
const TRIES: usize = 3;

/// Arguments of `holdfast restore-point`.
#[derive(Args)]
pub struct RestorePointArguments {
    /// The name for `holdfast restore --until NAME`: a letter, then letters, digits, `-`, `_` and `.`
    pub(crate) name: String,
    /// Keep the restore point for this many days, even beyond `archive-keep`; 0 means for ever. This stores a
    /// copy of all data, as a backup does
    #[arg(long, value_name = "DAYS")]
    pub(crate) keep: Option<u16>,
    /// The archive's URL on this machine, if it differs from the nodes' `archive`
    #[arg(long, value_name = "URL")]
    archive: Option<String>,
    #[command(flatten)]
    keys: KeyOption,
    #[command(flatten)]
    pub(crate) node: NamedNode,
}

/// Connects to all masters with slots.
pub(crate) fn connect_to_masters(node: &NamedNode) -> Result<Vec<NodeClient>> {
    let masters = Masters::ask(&node.data_address()?, &node.login)?;
    ensure!(!masters.addresses.is_empty(), "{} knows no master with slots", masters.asked);
    masters.connect(&node.login).collect()
}

/// Returns connections to the masters, the first master's reply to HF.ARCHIVE POSITION, and the masters'
/// archive. Checks that the restore point's name is not in use in that archive.
pub(crate) fn prepare(
    arguments: &RestorePointArguments,
) -> Result<(Vec<NodeClient>, Position, std::sync::Arc<dyn Objects>)> {
    let name = &arguments.name;
    ensure!(
        is_restore_point_name(name),
        "a restore point's name must begin with a letter, and may have up to 100 letters, digits, `-`, `_` and `.`"
    );
    let mut masters = connect_to_masters(&arguments.node)?;
    let first = Position::ask(&mut masters[0], "POSITION")?;
    let own_url = first.text("url");
    let cluster = first.text("cluster").parse()?;
    ensure!(
        !own_url.is_empty(),
        "{} has no archive. To save the current data without an archive, use `holdfast backup URL`",
        masters[0].address
    );
    // Upload first, because users are not in the log, so a point in time has only the users that were
    // uploaded before it. This also waits for the node to create the archive's folder. Errors are ignored,
    // because a permanent error will occur again later.
    bring_up_to_date(&mut masters, own_url);
    let objects =
        arguments.keys.open(arguments.archive.as_deref().unwrap_or(own_url), false, Some(&first))?;
    let is_free = objects.get(&format!("{}/{name}", restore_points_folder(cluster)), None)?.is_none();
    ensure!(is_free, "the restore point {name} already exists, and cannot be replaced: choose another name");
    Ok((masters, first, objects))
}

/// Makes the restore point, and returns when it can be restored.
///
/// # Errors
/// When a master does not answer or has no archive, or the name is taken. There is no restore point then.
pub fn restore_point(arguments: &RestorePointArguments) -> Result<()> {
    let name = &arguments.name;
    let (mut masters, first, objects) = prepare(arguments)?;
    let own_url = first.text("url");
    let cluster = first.text("cluster").parse()?;
    let (restore_point, waited) = present_point_in_time(&mut masters)?;
    if let Some(trouble) = bring_up_to_date(&mut masters, own_url).first() {
        bail!("no restore point was made, because the archive does not contain the newest writes: {trouble}");
    }
    store(&objects, cluster, name, &restore_point)?;
    let waited_ms = waited.as_secs_f64() * 1000.0;
    print_line(format!(
        "{name} is {}; writes waited for {waited_ms:.0} ms. To restore keys from it: holdfast restore \
         --until {name} --into HOST:PORT",
        utc(restore_point.at_ms)
    ));
    Ok(())
}

/// Writes a restore point, after checking that the archive contains everything that is needed to restore it.
pub(crate) fn store(
    objects: &std::sync::Arc<dyn Objects>,
    cluster: ClusterId,
    name: &str,
    restore_point: &RestorePoint,
) -> Result<()> {
    let catalog = Catalog::read(objects.clone(), cluster, &[])?;
    plan(&catalog, &PointInTime::RestorePoint(restore_point.clone())).context("no restore point was made")?;
    let name = format!("{}/{name}", restore_points_folder(cluster));
    Ok(objects.put(&name, contents::encode(&name, restore_point))?)
}

/// Pauses writes on all masters, and reads the ends of their logs. Returns these ends as a restore point, and
/// how long the pause lasted.
pub(crate) fn present_point_in_time(masters: &mut [NodeClient]) -> Result<(RestorePoint, Duration)> {
    for master in &mut *masters {
        let is_free = Position::ask(master, "POSITION")?.number("paused") == 0;
        ensure!(
            is_free,
            "{} has paused writes already (CLIENT PAUSE, or a handover): retry in a few seconds",
            master.address
        );
    }
    for _ in 0..TRIES {
        let began = Instant::now();
        let ms = PAUSE.as_millis().to_string();
        let mut paused = 0;
        let pausing = masters.iter_mut().try_for_each(|master| {
            master.call::<()>(&["CLIENT", "PAUSE", &ms, "WRITE"]).map(|()| paused += 1)
        });
        let positions: Result<Vec<Position>> = pausing
            .and_then(|()| masters.iter_mut().map(|master| Position::ask(master, "POSITION")).collect());
        // Leave a margin, because the nodes' clocks may run a little faster than this one.
        let is_in_time = began.elapsed() < PAUSE * 4 / 5;
        let ended: Vec<Result<()>> =
            masters[..paused].iter_mut().map(|master| master.call(&["CLIENT", "UNPAUSE"])).collect();
        let positions = positions?;
        let waited = began.elapsed();
        ended.into_iter().collect::<Result<()>>()?;
        let shards: BTreeSet<&str> = positions.iter().map(|position| position.text("shard")).collect();
        let is_same = |position: &Position| {
            position.number("leads") == 1 && position.text("shards").split(' ').eq(shards.iter().copied())
        };
        ensure!(
            positions.iter().all(is_same),
            "the cluster's masters changed while this command ran, or a master is not serving: try again"
        );
        // Another client may have ended the pause.
        if is_in_time && positions.iter().all(|position| position.number("paused") == 1) {
            let place = |position: &Position| {
                Ok((
                    position.text("shard").parse::<ShardId>()?.0,
                    position.number("end_lsn"),
                    position.number("end_epoch"),
                ))
            };
            let at_ms = positions.iter().map(|position| position.number("now_ms")).max().unwrap_or_default();
            return Ok((
                RestorePoint {
                    at_ms,
                    shards: positions.iter().map(place).collect::<Result<_>>()?,
                    backup: None,
                },
                waited,
            ));
        }
    }
    bail!(
        "cannot pause all masters at the same point in time: in each of {TRIES} attempts, the pause ended too early or pausing took too long. Try again"
    )
}
