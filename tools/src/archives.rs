//! Finds a cluster's archive, asks the masters to bring it up to date, and describes its contents.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use holdfast_archive::ArchiveError;
use holdfast_archive::catalog::{self, Catalog, Occurrence};
use holdfast_archive::losses::{Loss, losses};
use holdfast_archive::names::TimelineId;
use holdfast_archive::objects::Objects;
use holdfast_archive::plan::{PointInTime, plan};
use holdfast_archive::setup;
use holdfast_archive::timeline::Timeline;
use holdfast_ids::{ClusterId, ShardId};
use holdfast_protocol::resp::quoting;
use holdfast_server::platform::time::utc;

use crate::client::login::Login;
use crate::client::named_node::NamedNode;
use crate::client::nodes::NodeClient;
use crate::client::servers::{Masters, connect_for_writes};
use crate::print::human_bytes;
use crate::wait::wait_until;

/// How long to wait for the masters' pending uploads before the archive is read as it is.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// Which archive a command reads.
#[derive(Args, Clone, Default)]
pub struct ArchiveOptions {
    /// s3://bucket/path or file:///path; default: the nodes' `archive` setting. For S3, set
    /// AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, and AWS_REGION or AWS_ENDPOINT_URL
    #[arg(long, value_name = "URL", help_heading = "Archive")]
    pub archive: Option<String>,
    /// A prefix of the cluster's id, if the archive contains several clusters; `holdfast wal ls URL` lists
    /// them
    #[arg(long, value_name = "ID", help_heading = "Archive")]
    pub cluster: Option<String>,
    /// Leave out this shard, or this timeline of its log (SHARD/TIMELINE)
    #[arg(long, value_name = "SHARD", value_parser = parse_shard, help_heading = "Archive")]
    pub without: Vec<String>,
    /// Which occurrence to use if a clock was set back, so that the same time occurred twice. Use `last` if
    /// the clock was ahead before it was set back, and `first` if the clock was correct
    #[arg(long, value_name = "first|last", value_parser = parse_occurrence, help_heading = "Archive")]
    pub occurrence: Option<Occurrence>,
    /// The keys of an encrypted archive.
    #[command(flatten)]
    pub keys: KeyOption,
    /// A node of the running cluster. Its masters first upload what the archive lacks.
    #[command(flatten)]
    pub node: NamedNode,
}

/// The `--archive-key-file` option, which every command that opens an archive accepts.
#[derive(Args, Clone, Default)]
pub struct KeyOption {
    /// The key file of an encrypted archive or backup; default: the node's `archive-key-file` setting
    #[arg(
        long,
        value_name = "FILE",
        env = "HOLDFAST_ARCHIVE_KEY_FILE",
        global = true,
        help_heading = "Archive"
    )]
    pub archive_key_file: Option<String>,
}

impl KeyOption {
    /// Opens the storage at this URL. `node` is a node's reply to HF.ARCHIVE POSITION, which names the key
    /// file to use if the command line gives none.
    ///
    /// # Errors
    /// When the URL or the key file cannot be used.
    pub fn open(&self, url: &str, creates: bool, node: Option<&Position>) -> Result<Arc<dyn Objects>> {
        let file = self.archive_key_file.as_deref().or(node.map(|node| node.text("key_file")));
        match holdfast_archive::platform::open(url, creates, file.unwrap_or_default()) {
            Err(error @ ArchiveError::Key(_)) if self.archive_key_file.is_none() => {
                bail!(
                    "{error}. This path comes from the node's configuration. Name a copy of the key file on this machine with --archive-key-file"
                )
            }
            opened => Ok(opened?),
        }
    }
}

fn parse_occurrence(text: &str) -> Result<Occurrence, &'static str> {
    match text {
        "first" => Ok(Occurrence::First),
        "last" => Ok(Occurrence::Last),
        _ => Err("the value must be `first` or `last`"),
    }
}

/// Advice for the operator about a shard whose archived history has forked. `heads` are the last timelines of
/// its branches.
pub fn fork_advice(heads: &[TimelineId]) -> String {
    let without: Vec<String> =
        heads.iter().map(|head| format!("--without {}/{}", head.shard, head.number)).collect();
    format!(
        "The archive contains diverging histories (branches) of this shard. Possible causes: a failover \
         has lost writes, a node on a copy of a directory has written to the archive, or an older \
         directory was put back. If the correct master is running, `holdfast archive repair` chooses that \
         master's branch permanently. Otherwise, exclude the wrong branch: {}",
        without.join(" or ")
    )
}

fn parse_shard(text: &str) -> Result<String, &'static str> {
    let is_valid = text.len() >= 8 && text.chars().all(|letter| letter.is_ascii_hexdigit() || letter == '/');
    is_valid.then(|| text.to_owned()).ok_or("give at least the first 8 digits of a shard's id")
}

/// A master's answer to HF.ARCHIVE POSITION.
pub struct Position(BTreeMap<String, String>);

impl Position {
    /// Sends `HF.ARCHIVE` with the subcommand `word`: POSITION, UPLOAD or REPAIR.
    ///
    /// # Errors
    /// When the node does not answer, or refuses.
    pub fn ask(node: &mut NodeClient, word: &str) -> Result<Self> {
        node.call(&["HF.ARCHIVE", word]).map(Self)
    }

    /// Returns a field of the reply, or an empty string if the field is missing.
    pub fn text(&self, field: &str) -> &str {
        self.0.get(field).map_or("", String::as_str)
    }

    /// A field that is a number.
    pub fn number(&self, field: &str) -> u64 {
        self.text(field).parse().unwrap_or_default()
    }
}

/// Asks these masters to upload all acknowledged writes to the archive, and waits for the uploads. Returns
/// one error message for each master that has not finished its upload.
pub fn bring_up_to_date(masters: &mut [NodeClient], url: &str) -> Vec<String> {
    let asked: Vec<_> = masters.iter_mut().map(|master| Position::ask(master, "UPLOAD")).collect();
    let began = Instant::now();
    let wait = |(master, asked): (&mut NodeClient, Result<Position>)| -> Result<()> {
        let asked = asked?;
        ensure!(
            is_same_url(asked.text("url"), url),
            "{} has a different archive setting: {:?}",
            master.address,
            asked.text("url")
        );
        let left = UPLOAD_TIMEOUT.saturating_sub(began.elapsed());
        let has_uploaded = wait_until(left, Duration::from_millis(20), || {
            let now = Position::ask(master, "POSITION")?;
            if now.number("published_ms") >= asked.number("now_ms") && now.number("reuploading") == 0 {
                return Ok(true);
            }
            // Tolerate an error at first: it may date from before the storage recovered.
            let has_failed = !now.text("error").is_empty() && began.elapsed() > UPLOAD_TIMEOUT / 10;
            ensure!(!has_failed, "{}: {}", master.address, now.text("error"));
            ensure!(
                now.number("leads") == 1 || began.elapsed() < UPLOAD_TIMEOUT / 10,
                "{} is not the master of its shard now",
                master.address
            );
            Ok(false)
        })?;
        ensure!(has_uploaded, "{} is still uploading", master.address);
        Ok(())
    };
    masters
        .iter_mut()
        .zip(asked)
        .filter_map(|pair| wait(pair).err())
        .map(|error| format!("{error:#}"))
        .collect()
}

fn is_same_url(one: &str, other: &str) -> bool {
    one.trim_end_matches('/') == other.trim_end_matches('/')
}

/// An open archive.
pub struct Archive {
    /// Its URL.
    pub url: String,
    /// The catalog of each cluster in the archive that matches `--cluster`.
    pub catalogs: Vec<Catalog>,
    /// The cluster of the node that was asked, if that node uploads to this archive.
    pub running: Option<ClusterId>,
    /// Whether the operator has chosen a cluster with `--cluster`.
    is_chosen: bool,
}

impl ArchiveOptions {
    /// The credentials for connecting to the nodes.
    pub fn login(&self) -> &Login {
        &self.node.login
    }

    /// Turns `--into` into a plain address, and takes the login from it if it is a URL. The target also
    /// becomes the node that is asked for the archive, unless the command line names another node.
    /// `HOLDFAST_NODE` is ignored, because it must not decide whose data is copied.
    ///
    /// # Errors
    /// When `into` does not name a node.
    pub fn note_target(&mut self, into: &mut String) -> Result<()> {
        let target = NamedNode::parse(into, self.login().clone()).context("--into")?;
        for node in [&target, &self.node].into_iter().filter(|node| node.is_typed) {
            if let Some(database @ 1..) = node.database {
                bail!(
                    "keys are restored to the databases that they came from: leave /{database} out of the URL. To restore only one database, use holdfast restore --database {database}"
                );
            }
        }
        // Ignore an error here. If the node does not answer, the later step that needs the node reports it.
        *into = target.data_address().unwrap_or_else(|_| target.address());
        if self.node.is_typed {
            self.node.login = target.login
        } else {
            self.node = NamedNode { is_typed: false, ..target }
        }
        Ok(())
    }

    /// Opens and lists the archive.
    ///
    /// # Errors
    /// When neither the options nor the node name an archive, or it cannot be read, or is empty.
    pub fn open(&self) -> Result<Archive> {
        let login = self.login();
        let mut address = self.node.address();
        let ask = |mut node: NodeClient| Position::ask(&mut node, "POSITION");
        let asked = self.node.data_address().and_then(|found| {
            address = found;
            let own = ask(NodeClient::at(&address, login)?)?;
            // A witness (a member that only votes) has no archive, so ask the master of its replica set.
            Ok(match own.text("url") {
                "" => connect_for_writes(&address, login).and_then(ask).unwrap_or(own),
                _ => own,
            })
        });
        let (url, asked) = match (&self.archive, asked) {
            (Some(url), asked) => {
                (url.clone(), asked.ok().filter(|asked| is_same_url(asked.text("url"), url)))
            }
            (None, Ok(asked)) if asked.text("url").is_empty() => bail!(
                "{address} has no archive. Name an archive or a backup with --archive URL. If you have neither, `holdfast wal diff DIR…` and `wal history KEY DIR…` read the nodes' own logs"
            ),
            (None, asked) => {
                let asked =
                    asked.context("name a node with --node HOST:PORT, or the archive with --archive URL")?;
                (asked.text("url").to_owned(), Some(asked))
            }
        };
        if asked.is_some() {
            let mut reached = Vec::new();
            let mut troubles = Vec::new();
            for connected in Masters::ask(&address, login)?.connect(login) {
                match connected {
                    Ok(master) => reached.push(master),
                    Err(error) => troubles.push(error.to_string()),
                }
            }
            for trouble in troubles.into_iter().chain(bring_up_to_date(&mut reached, &url)) {
                eprintln!("warning: the archive may lack the newest writes: {trouble}");
            }
        }
        let objects = self.keys.open(&url, false, asked.as_ref())?;
        let mut clusters = catalog::clusters(&*objects).with_context(|| url.clone())?;
        clusters.retain(|cluster| {
            self.cluster.as_ref().is_none_or(|wanted| cluster.to_string().starts_with(wanted))
        });
        let read = |cluster| Catalog::read(objects.clone(), cluster, &self.without);
        let mut catalogs =
            clusters.into_iter().map(read).collect::<Result<Vec<_>, _>>().with_context(|| url.clone())?;
        catalogs.retain(|catalog| !catalog.timelines.is_empty());
        catalogs.iter_mut().for_each(|catalog| catalog.occurrence = self.occurrence);
        ensure!(
            !catalogs.is_empty(),
            "{url} has no archive and no backup{}",
            if self.cluster.is_some() { " of this --cluster" } else { "" }
        );
        Ok(Archive {
            url,
            catalogs,
            is_chosen: self.cluster.is_some(),
            running: asked.and_then(|asked| asked.text("cluster").parse().ok()),
        })
    }
}

impl Archive {
    /// Returns the catalog of the archive's only cluster or, if there are several, that of the running
    /// cluster.
    ///
    /// # Errors
    /// When several clusters match, or a shard has forked.
    pub fn into_one(mut self) -> Result<Catalog> {
        let running = self.running;
        self.prefer(|catalog| Some(catalog.cluster) == running);
        ensure!(self.catalogs.len() == 1, "{}", self.several());
        if let Some(heads) = self.catalogs[0].fork() {
            let shard = short(heads[0].shard);
            let advice = fork_advice(&heads);
            bail!("the shard {shard} has more than one branch. {advice}\n\n{}", self.contents());
        }
        Ok(self.catalogs.remove(0))
    }

    /// Chooses the archived cluster whose data the operator wants. `own` is the cluster of the node that the
    /// operator named. Without --cluster, a cluster other than `own` is chosen only if it is the only cluster
    /// in the archive, and the named node does not upload to this archive.
    ///
    /// # Errors
    /// When the operator has to choose with --cluster.
    pub fn meant(&self, own: Option<ClusterId>) -> Result<&Catalog> {
        match (self.catalogs.iter().find(|catalog| Some(catalog.cluster) == own), &self.catalogs[..]) {
            (Some(catalog), _) => Ok(catalog),
            (None, [only]) if self.is_chosen || own.is_none() || self.running != own => Ok(only),
            (None, [_]) => bail!(
                "{} contains no data of this cluster, only data of another cluster. To use that other cluster, name it with --cluster ID\n\n{}",
                self.url,
                self.contents()
            ),
            (None, _) => bail!("{}", self.several()),
        }
    }

    /// If any cluster in the archive matches `is_meant`, drops the clusters that do not match.
    pub fn prefer(&mut self, is_meant: impl Fn(&Catalog) -> bool) {
        if self.catalogs.iter().any(&is_meant) {
            self.catalogs.retain(is_meant);
        }
    }

    /// The error for an archive with several clusters.
    pub fn several(&self) -> String {
        format!("{} has several clusters: choose one with --cluster ID\n\n{}", self.url, self.contents())
    }

    /// Describes which points in time can be restored for each shard, and lists the restore points.
    pub fn contents(&self) -> String {
        self.catalogs.iter().map(contents).collect::<Vec<_>>().join("\n\n")
    }
}

/// Parses a key from the command line. In double quotes it may have the escapes that this program prints,
/// such as `\xff`.
pub fn key_of(word: &OsStr) -> Vec<u8> {
    let is_quoted = word.as_bytes().starts_with(b"\"");
    match quoting::split(word.as_bytes()).ok().filter(|args| is_quoted && args.len() == 1) {
        Some(mut args) => args.remove(0),
        None => word.as_bytes().to_vec(),
    }
}

/// The prefix of a shard's id that is shown in output.
pub fn short(shard: ShardId) -> String {
    shard.to_string()[..8].to_owned()
}

/// The name by which the operator refers to writes that a failover has lost: the shard, and the time at which
/// the lost log ends.
pub fn loss_name(loss: &Loss<'_>) -> String {
    format!("{}-{}", short(loss.timeline.id.shard), loss.at_ms)
}

fn contents(catalog: &Catalog) -> String {
    let mut lines = vec![format!("cluster {}", catalog.cluster)];
    let describe = |timeline: &Timeline| {
        let span = |(first_ms, last_ms): (u64, u64)| {
            if timeline.id.is_backup {
                format!(
                    "slot snapshots taken at {}, which can be restored only if the backup has a restore point",
                    utc(first_ms)
                )
            } else {
                format!("every point in time from {} to {}", utc(first_ms), utc(last_ms))
            }
        };
        let points_in_time = match timeline.whole_spans(&*catalog.objects) {
            Err(error) => error.to_string(),
            Ok(spans) if spans.is_empty() => {
                "no point in time can be restored: the slot snapshots are incomplete, or objects are missing"
                    .to_owned()
            }
            Ok(spans) => spans.into_iter().map(span).collect::<Vec<_>>().join(", then objects are MISSING, "),
        };
        let heads = catalog.heads(timeline.id.shard);
        let fork = match heads.len() > 1 && heads.iter().any(|head| head.id == timeline.id) {
            true => "; ONE OF SEVERAL BRANCHES",
            false if timeline.is_overruled => "; a branch that was not chosen",
            false => "",
        };
        format!(
            "{points_in_time}{fork}; LSN {} to {}, {}, timeline {}",
            timeline.first(),
            timeline.end(),
            human_bytes(timeline.bytes),
            timeline.id.number
        )
    };
    for (shard, gone_ms) in catalog.shards() {
        let own = catalog.timelines.iter().filter(|timeline| timeline.id.shard == shard);
        let mut rows: Vec<String> = own.map(describe).collect();
        if rows.is_empty() {
            rows.push(
                "NOTHING is archived. Check that the shard's nodes have this `archive` setting. If the archive is a folder, all machines must share that folder"
                    .into(),
            );
        }
        rows.extend(gone_ms.filter(|ms| *ms > 0).map(|ms| format!("no slots since {}", utc(ms))));
        lines.extend(rows.into_iter().map(|row| format!("  shard {}  {row}", short(shard))));
    }
    for loss in losses(catalog) {
        lines.push(format!(
            "  a failover may have lost writes up to {}: holdfast restore --lost-writes {} reads those \
             writes",
            utc(loss.at_ms),
            loss_name(&loss)
        ));
    }
    for name in &catalog.restore_points {
        lines.push(format!(
            "  restore point {name}  {}",
            catalog
                .restore_point(name)
                .map_or_else(|error| error.to_string(), |restore_point| utc(restore_point.at_ms))
        ));
    }
    lines.join("\n")
}

/// Checks that the newest point in time and each backup can be restored, with their users. Listing the
/// archive does not reveal something that is missing entirely, such as a shard, but planning a restore does.
pub(crate) fn check_restorable(catalog: &Catalog) -> Result<()> {
    let mut points_in_time = Vec::from_iter(catalog.is_continuous().then_some(PointInTime::Newest));
    let mut newest_ms = 0;
    for name in &catalog.restore_points {
        let point = catalog.restore_point(name)?;
        if let Some(backup) = &point.backup {
            newest_ms = backup.timelines.iter().map(|it| it.1).fold(newest_ms.max(point.at_ms), u64::max);
            points_in_time.push(PointInTime::RestorePoint(point));
        }
    }
    ensure!(
        !points_in_time.is_empty(),
        "nothing of the cluster {} can be restored from this archive",
        catalog.cluster
    );
    let mut later = catalog.timelines.iter().filter(|it| it.id.is_backup && it.id.number > newest_ms);
    if let Some(timeline) = later.next().filter(|_| !catalog.is_continuous()) {
        bail!(
            "the newest backup, {}, has no restore point, so a restore would use an older backup. Either \
             the backup is still running, or it has failed, or its restore point was lost. Make a new \
             backup",
            timeline.id.folder()
        );
    }
    for point_in_time in points_in_time {
        for cut in plan(catalog, &point_in_time)?.iter().filter(|cut| !cut.is_gone) {
            setup::at(&*catalog.objects, cut.timeline, None)?;
        }
    }
    Ok(())
}
