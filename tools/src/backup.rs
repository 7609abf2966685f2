//! `holdfast backup`: an archive that runs once. Each master makes the objects, and this program stores them.
//! So a folder is one of this machine, and the nodes need no access to the storage. When all have sent their
//! images, a mark gives the moment; the log up to it follows.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use holdfast_archive::contents::Mark;
use holdfast_archive::names::{self, Object};
use holdfast_archive::objects::Objects;
use holdfast_ids::Lsn;
use holdfast_server::time::utc;
use indicatif::{ProgressBar, ProgressStyle};

use crate::archives::{DEFAULT_NODE, KeyOption, Position};
use crate::login::Login;
use crate::mark::{connect_to_masters, present_moment, store};
use crate::nodes::NodeClient;
use crate::print::{counted, human_bytes, print_line};

/// A master may need this long for an answer, and for the log up to the mark.
const PATIENCE: Duration = Duration::from_secs(60);

/// Arguments of `holdfast backup`.
#[derive(Args)]
pub struct BackupArguments {
    /// s3://bucket/path, or file:///path on this machine. It may have earlier backups; they stay
    url: String,
    /// Any node of the cluster, or a lone node
    #[arg(long, value_name = "HOST:PORT", default_value = DEFAULT_NODE)]
    node: String,
    #[command(flatten)]
    keys: KeyOption,
    #[command(flatten)]
    login: Login,
}

/// What the threads of the masters share.
struct Backup {
    objects: Arc<dyn Objects>,
    bar: ProgressBar,
    /// Number of masters whose images are stored.
    imaged: AtomicUsize,
    mark: OnceLock<(Mark, Instant)>,
    has_failed: AtomicBool,
}

/// Makes the backup.
///
/// # Errors
/// When a master or the storage fails. What was written until then is never taken for a backup.
pub fn backup(arguments: &BackupArguments) -> Result<()> {
    let (began, url) = (Instant::now(), &arguments.url);
    let mut masters = connect_to_masters(&arguments.node, &arguments.login)?;
    let first = Position::ask(&mut masters[0], "POSITION")?;
    let cluster = first.text("cluster").parse()?;
    let objects = arguments.keys.open(url, true, Some(&first))?;
    let is_free = objects.list(&names::complete_folder(cluster), "")?.is_empty();
    ensure!(
        is_free,
        "{url} is this cluster's archive: `holdfast mark NAME` keeps a moment there. For a backup give another path"
    );
    let mut senders =
        masters.iter().map(|master| master.connect_again(&arguments.login)).collect::<Result<Vec<_>>>()?;
    let bar = ProgressBar::no_length()
        .with_style(ProgressStyle::with_template("{spinner} {bytes} stored, {bytes_per_sec}")?);
    let backup = Backup {
        objects,
        bar,
        imaged: AtomicUsize::new(0),
        mark: OnceLock::new(),
        has_failed: AtomicBool::new(false),
    };
    let done = std::thread::scope(|scope| {
        let receive = |master| backup.receive(master).inspect_err(|_| backup.has_failed.store(true, SeqCst));
        let threads: Vec<_> = senders.iter_mut().map(|master| scope.spawn(move || receive(master))).collect();
        while backup.imaged.load(SeqCst) < masters.len() && !backup.has_failed.load(SeqCst) {
            std::thread::sleep(Duration::from_millis(10));
        }
        // New connections, because `timeout` may have closed the others.
        let mut marked = || {
            masters =
                masters.iter().map(|master| master.connect_again(&arguments.login)).collect::<Result<_>>()?;
            present_moment(&mut masters).map(|(mark, _)| backup.mark.get_or_init(|| (mark, Instant::now())))
        };
        let marked = (!backup.has_failed.load(SeqCst))
            .then(&mut marked)
            .transpose()
            .inspect_err(|_| backup.has_failed.store(true, SeqCst));
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))?;
        marked?.context("a master has failed")
    });
    backup.bar.finish_and_clear();
    let (mark, _) = done.context("there is no backup; run this again")?;
    let name = format!("backup-{}", utc(mark.at_ms).replace(['-', ':'], ""));
    store(&backup.objects, cluster, &name, mark)?;
    let (shards, bytes, seconds) = (
        counted(mark.shards.len() as u64, "shard"),
        human_bytes(backup.bar.position()),
        began.elapsed().as_secs_f64(),
    );
    print_line(format!("{shards} as of {}: {bytes} in {seconds:.1} s", utc(mark.at_ms)));
    print_line(format!("To bring it back: holdfast restore --archive {url} --until {name} --into HOST:PORT"));
    Ok(())
}

impl Backup {
    /// Stores one master's objects until they reach the mark, or another master has failed.
    fn receive(&self, master: &mut NodeClient) -> Result<()> {
        master.set_answer_timeout(PATIENCE)?;
        let (mut shard, mut end) = (None, Lsn::ZERO);
        while !self.has_failed.load(SeqCst) {
            if let Some((mark, marked)) = self.mark.get() {
                let place = mark
                    .shards
                    .iter()
                    .find(|(id, ..)| Some(*id) == shard)
                    .context("a master has changed its shard")?;
                if end.0 >= place.1 {
                    break;
                }
                ensure!(marked.elapsed() < PATIENCE, "{} does not commit its newest writes", master.address);
            }
            let Some((name, bytes)) = master.call::<Option<(String, Vec<u8>)>>(&["HF.ARCHIVE", "BACKUP"])?
            else {
                continue;
            };
            let (stretch, object) = names::parse(&name)
                .with_context(|| format!("{} has sent an object {name:?}", master.address))?;
            self.bar.inc(bytes.len() as u64);
            self.objects.put(&name, bytes)?;
            match object {
                Object::Log(log) => end = end.max(log.end),
                Object::Index(index) => {
                    (shard, end) = (Some(stretch.shard.0), end.max(index.end));
                    self.imaged.fetch_add(1, SeqCst);
                }
                Object::Images(..) | Object::Complete => {}
            }
        }
        Ok(())
    }
}
