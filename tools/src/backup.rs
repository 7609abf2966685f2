//! `holdfast backup`: an archive that is written once. Each master creates the objects, and this program
//! stores them. So a folder is local to this machine, and the nodes need no access to the storage. When all
//! masters have sent their slot snapshots, a restore point fixes the backup's point in time, and the masters
//! send the log up to that point.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use holdfast_archive::contents::{self, RestorePoint, ShardBytes};
use holdfast_archive::names::{self, Object};
use holdfast_archive::objects::Objects;
use holdfast_ids::{ClusterId, Lsn};
use holdfast_server::platform::time::utc;
use indicatif::{ProgressBar, ProgressStyle};

use crate::archives::{KeyOption, Position};
use crate::client::login::Login;
use crate::client::named_node::NamedNode;
use crate::client::nodes::NodeClient;
use crate::print::{counted, human_bytes, print_line};
use crate::restore_point::{
    RestorePointArguments, connect_to_masters, prepare, present_point_in_time, store,
};

/// Timeout for a master's answer, and for its log up to the restore point.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Arguments of `holdfast backup`.
#[derive(Args)]
pub struct BackupArguments {
    /// s3://bucket/path, or file:///path on this machine. Earlier backups at this URL are kept
    url: String,
    #[command(flatten)]
    keys: KeyOption,
    #[command(flatten)]
    node: NamedNode,
}

/// State shared by the threads, one for each master.
struct Backup {
    objects: Arc<dyn Objects>,
    bar: ProgressBar,
    /// Number of masters whose slot snapshots are stored.
    snapshotted: AtomicUsize,
    restore_point: OnceLock<(RestorePoint, Instant)>,
    has_failed: AtomicBool,
}

/// Makes the backup.
///
/// # Errors
/// When a master or the storage fails. The objects written until then never count as a backup.
pub fn backup(arguments: &BackupArguments) -> Result<()> {
    let url = &arguments.url;
    let mut masters = connect_to_masters(&arguments.node)?;
    let first = Position::ask(&mut masters[0], "POSITION")?;
    let cluster = first.text("cluster").parse()?;
    let objects = arguments.keys.open(url, true, Some(&first))?;
    let name =
        |restore_point: &RestorePoint| format!("backup-{}", utc(restore_point.at_ms).replace(['-', ':'], ""));
    let name = make(masters, &arguments.node.login, objects, cluster, &name, None)?;
    print_line(format!(
        "To restore this backup: holdfast restore --archive {url} --cluster {cluster:.8} --until {name} --into HOST:PORT",
        cluster = cluster.to_string()
    ));
    Ok(())
}

/// `holdfast restore-point --keep`: stores a backup in the cluster's archive, under the name of the restore
/// point.
///
/// # Errors
/// As [`backup`], and when the cluster has no archive or the name is taken.
pub fn kept_restore_point(arguments: &RestorePointArguments) -> Result<()> {
    let (masters, first, objects) = prepare(arguments)?;
    let cluster = first.text("cluster").parse()?;
    let days = arguments.keep.filter(|days| *days > 0);
    let name = make(masters, &arguments.node.login, objects, cluster, &|_| arguments.name.clone(), days)?;
    let kept = days.map_or("for ever".to_owned(), |days| format!("for {}", counted(days.into(), "day")));
    print_line(format!(
        "The restore point is kept {kept}. To restore keys from it: holdfast restore --until {name} \
         --into HOST:PORT"
    ));
    Ok(())
}

/// Stores a backup, and returns its name.
fn make(
    mut masters: Vec<NodeClient>,
    login: &Login,
    objects: Arc<dyn Objects>,
    cluster: ClusterId,
    name: &dyn Fn(&RestorePoint) -> String,
    keep_days: Option<u16>,
) -> Result<String> {
    let began = Instant::now();
    let mut senders = masters.iter().map(|master| master.connect_again(login)).collect::<Result<Vec<_>>>()?;
    let bar = ProgressBar::no_length()
        .with_style(ProgressStyle::with_template("{spinner} {bytes} stored, {bytes_per_sec}")?);
    let backup = Backup {
        objects,
        bar,
        snapshotted: AtomicUsize::new(0),
        restore_point: OnceLock::new(),
        has_failed: AtomicBool::new(false),
    };
    let done = std::thread::scope(|scope| {
        let receive = |master| backup.receive(master).inspect_err(|_| backup.has_failed.store(true, SeqCst));
        let threads: Vec<_> = senders.iter_mut().map(|master| scope.spawn(move || receive(master))).collect();
        while backup.snapshotted.load(SeqCst) < masters.len() && !backup.has_failed.load(SeqCst) {
            std::thread::sleep(Duration::from_millis(10));
        }
        // Reconnect: the nodes' `timeout` may have closed the idle connections.
        let mut marked = || {
            masters = masters.iter().map(|master| master.connect_again(login)).collect::<Result<_>>()?;
            present_point_in_time(&mut masters).map(|(restore_point, _)| {
                backup.restore_point.get_or_init(|| (restore_point, Instant::now()))
            })
        };
        let marked = (!backup.has_failed.load(SeqCst))
            .then(&mut marked)
            .transpose()
            .inspect_err(|_| backup.has_failed.store(true, SeqCst));
        let join = |thread: std::thread::ScopedJoinHandle<'_, _>| {
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        };
        let timelines = threads.into_iter().map(join).collect::<Result<Vec<Option<_>>>>()?;
        let (restore_point, _) = marked?.context("a master has failed")?;
        let keep_until_ms = keep_days.map(|days| restore_point.at_ms + u64::from(days) * 86_400_000);
        let kept = contents::Backup { timelines: timelines.into_iter().flatten().collect(), keep_until_ms };
        anyhow::Ok(RestorePoint { backup: Some(kept), ..restore_point.clone() })
    });
    backup.bar.finish_and_clear();
    let restore_point = done.context("no backup was made; run this command again")?;
    let name = name(&restore_point);
    store(&backup.objects, cluster, &name, &restore_point)?;
    let shards = counted(restore_point.shards.len() as u64, "shard");
    let bytes = human_bytes(backup.bar.position());
    let seconds = began.elapsed().as_secs_f64();
    print_line(format!("{shards} as of {}: {bytes} in {seconds:.1} s", utc(restore_point.at_ms)));
    Ok(name)
}

impl Backup {
    /// Receives one master's objects and stores them, until they cover the log up to the restore point, or
    /// until the backup of another master has failed. Returns the master's shard, and the number of its
    /// timeline.
    fn receive(&self, master: &mut NodeClient) -> Result<Option<(ShardBytes, u64)>> {
        master.set_answer_timeout(TIMEOUT)?;
        let mut shard = None;
        let mut end = Lsn::ZERO;
        while !self.has_failed.load(SeqCst) {
            if let Some((restore_point, marked)) = self.restore_point.get() {
                let place = restore_point
                    .shards
                    .iter()
                    .find(|(id, ..)| shard.is_some_and(|(own, _)| own == *id))
                    .context("a master has moved to another shard during the backup")?;
                if end.0 >= place.1 {
                    break;
                }
                ensure!(
                    marked.elapsed() < TIMEOUT,
                    "{} has not committed its newest writes in time for the backup",
                    master.address
                );
            }
            let Some((name, bytes)) = master.call::<Option<(String, Vec<u8>)>>(&["HF.ARCHIVE", "BACKUP"])?
            else {
                continue;
            };
            let (timeline, object) = names::parse(&name).with_context(|| {
                format!("{} has sent an object with the invalid name {name:?}", master.address)
            })?;
            self.bar.inc(bytes.len() as u64);
            self.objects.put(&name, bytes)?;
            match object {
                Object::Log(log) => end = end.max(log.end),
                Object::Index(index) => {
                    (shard, end) = (Some((timeline.shard.0, timeline.number)), end.max(index.end));
                    self.snapshotted.fetch_add(1, SeqCst);
                }
                Object::Images(..) | Object::Setup(_) | Object::Complete => {}
            }
        }
        Ok(shard)
    }
}
