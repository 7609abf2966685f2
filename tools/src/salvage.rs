//! `holdfast salvage`: lets a node start again when its log is damaged and cannot be repaired from another
//! member of its shard. `holdfast_storage::repair::salvage` decides what can be kept. This file prints what
//! would be lost, and checks whether another member holds the data.

use std::collections::BTreeSet;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use holdfast_cluster::registry::change::NodeRecord;
use holdfast_ids::SlotId;
use holdfast_raft::offline::OfflineGroup;
use holdfast_server::platform::time::utc;
use holdfast_storage::data_dir::DataDir;
use holdfast_storage::repair::at_start::{Extent, repair_log};
use holdfast_storage::repair::member_log::MemberLog;
use holdfast_storage::repair::salvage::{
    Keys, Losses, LostPlace, LostSlotSnapshot, RecordsAfterGap, Salvage, SlotWithGap,
};
use holdfast_storage::standby::saved_role;

use crate::client::login::Login;
use crate::client::nodes::NodeClient;
use crate::cluster::show;
use crate::print::quoted;

/// Most lines printed for each kind of loss. The rest are only counted.
const LINES_MAX: usize = 50;
/// How long another member may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Arguments of `holdfast salvage`.
#[derive(Args)]
pub struct SalvageArguments {
    /// The directory of the stopped node
    dir: PathBuf,
    /// Directory of another member of the shard, stopped or copied to this machine: the damaged parts of the
    /// log are restored from there, and nothing is lost
    #[arg(long, value_name = "DIR", conflicts_with_all = ["accept_loss", "keep_later"])]
    with: Option<PathBuf>,
    /// Continue without the data that is listed as lost. Without this option, nothing is changed
    #[arg(long)]
    accept_loss: bool,
    /// Also apply a slot's records that come after a lost record. Keys that the lost record changed may then
    /// contain values that they never had
    #[arg(long)]
    keep_later: bool,
}

/// Another member of the node's shard, as the node's own directory knows it.
struct OtherMember {
    name: String,
    is_in_sync: bool,
    answers: bool,
}

/// Prints what is lost. With `--accept-loss`, rewrites the directory so that the node starts with the data
/// that is left.
///
/// # Errors
/// When the directory is in use or its log is not damaged, when another member that has the data is
/// reachable, or when the disk fails.
pub fn salvage(arguments: &SalvageArguments, out: &mut dyn Write) -> Result<()> {
    let dir = &arguments.dir;
    if arguments.accept_loss || arguments.with.is_some() {
        crate::permissions::check_owner(dir)?;
    }
    if let Some(other) = &arguments.with {
        return repair_from_member(dir, other, out);
    }
    let known = others(dir, out)?;
    let has_metadata = known.is_some();
    let others = known.unwrap_or_default();
    if DataDir::open_read_only(dir)?.identity().outdated {
        return accept_outdated(dir, &others, arguments.accept_loss, out);
    }
    let later = if arguments.keep_later { RecordsAfterGap::Apply } else { RecordsAfterGap::LeaveOut };
    let salvage = Salvage::examine(dir, threads(), later)?;
    let losses = salvage.losses();
    if losses.is_interrupted {
        writeln!(
            out,
            "An earlier salvage was interrupted after it had stopped using the old log. The output of that salvage says what was lost. {} keys are left.",
            salvage.keys()
        )?;
    } else if losses.need_no_salvage() && !has_metadata {
        bail!(
            "the data in {} need no salvage. Only the metadata are damaged, and a salvage cannot restore the metadata",
            dir.display()
        );
    } else if losses.need_no_salvage() && losses.harmless.is_empty() {
        bail!("the log in {} is valid: start the node", dir.display());
    }
    if !losses.is_interrupted {
        write!(out, "{}", describe_losses(losses, salvage.keys()))?;
    }
    for other in &others {
        let sync = if other.is_in_sync { "in sync" } else { "not in sync" };
        let answers = if other.answers { "answers" } else { "does not answer" };
        writeln!(
            out,
            "Another member of this shard: {}, {sync} when this node stopped; it {answers}.",
            other.name
        )?;
    }
    if let Some(other) = others.iter().find(|other| other.is_in_sync && other.answers) {
        bail!(
            "{} has this shard's data: nothing needs to be lost. Start this node: it repairs its log automatically from that member. If this node \
             logs that no member holds the damaged records any more, move {} away and start the node empty, as a replica",
            other.name,
            dir.display()
        );
    }
    if !arguments.accept_loss {
        if !losses.slots.is_empty() && !arguments.keep_later {
            writeln!(
                out,
                "\nWith --keep-later, slots are not rolled back: their later records are applied, too. Keys that a lost record \
                 changed may\nthen have contents that they never had."
            )?;
        }
        if losses.need_no_salvage() {
            writeln!(
                out,
                "\nNothing is changed. Start the node: it continues without the damaged part. Only if the node refuses to start, run this again with \
                 --accept-loss."
            )?;
            return Ok(());
        }
        let aim = if losses.lose_nothing() {
            "rebuild the slot snapshots"
        } else {
            "continue without the lost data"
        };
        writeln!(out, "\nNothing is changed. To {aim}, run this again with --accept-loss.")?;
        if !losses.lose_nothing() && others.iter().any(|other| other.is_in_sync) {
            writeln!(
                out,
                "First try to start a member that was in sync: that member holds the data that this node has lost."
            )?;
        }
        return Ok(());
    }
    saved_role::put_back(&salvage).context(
        "it is not known whether this node is a standby, or superseded by another cluster; in both cases \
         it would have to refuse writes. To continue anyway, delete the file that the following error \
         names",
    )?;
    let kept = salvage.accept()?;
    writeln!(
        out,
        "\nDone: start the node{}.",
        if has_metadata { "" } else { " as a standalone node (--cluster-enabled no)" }
    )?;
    if let Some(kept) = kept {
        let kept = kept.display();
        writeln!(
            out,
            "The old log is in {kept}. To print its readable records, including those that were not applied, run:\n  holdfast wal dump {kept} \
             --past-damage --slot SLOT"
        )?;
    }
    for other in others.iter().filter(|other| other.is_in_sync) {
        let name = &other.name;
        writeln!(
            out,
            "{name} was in sync, so it has everything that this node has lost: this node waits for that \
             member, and then replicates from it. If that member is permanently lost, start this node and \
             make it master: `holdfast cluster accept-loss` with this node's address. Then remove the lost \
             member: CLUSTER FORGET with its id."
        )?;
    }
    Ok(())
}

fn threads() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Handles a data directory that is an old copy, from before the node's last start. The node is allowed to
/// start on it, unless another member has newer data.
fn accept_outdated(dir: &Path, others: &[OtherMember], accept_loss: bool, out: &mut dyn Write) -> Result<()> {
    writeln!(
        out,
        "The data in {} are from before this node's last start: an older copy of the directory was put in its place. All writes made after that copy are \
         missing, and so are all keys of slots that moved to this shard after that copy.",
        dir.display()
    )?;
    if let Some(other) = others.iter().find(|other| other.is_in_sync) {
        bail!(
            "{} was in sync and has the newer data: start it. This node then copies all data from that member",
            other.name
        );
    }
    if !accept_loss {
        writeln!(
            out,
            "\nNothing is changed. If no other member holds the shard's data, you can continue without the newer writes: run this again \
             with --accept-loss."
        )?;
        return Ok(());
    }
    DataDir::open_offline(dir)?.accept_outdated()?;
    writeln!(out, "\nDone: start the node.")?;
    Ok(())
}

/// Repairs the log with the records that the other member's log has at the same LSNs.
fn repair_from_member(dir: &Path, other: &Path, out: &mut dyn Write) -> Result<()> {
    let own = DataDir::open_read_only(dir)?;
    let its = DataDir::open_read_only(other)?;
    let shard = own.identity().shard;
    let others_shard = its.identity().shard;
    ensure!(
        shard == others_shard,
        "{} belongs to shard {others_shard}, and {} to shard {shard}: their logs have nothing in common",
        other.display(),
        dir.display()
    );
    let mut log = MemberLog::open(&its.wal(), shard)?;
    let repaired = repair_log(dir, Extent::WholeLog, &mut log).with_context(|| {
        format!(
            "not all damage could be repaired. `holdfast salvage {}`, without --with, shows what is lost",
            dir.display()
        )
    })?;
    for place in &repaired.places {
        writeln!(out, "put back: {place}")?;
    }
    for kept in &repaired.kept {
        writeln!(out, "The damaged file is kept: {}", kept.display())?;
    }
    // The other member's log cannot repair damaged slot snapshots, or a missing end of this log.
    ensure!(
        Salvage::examine(dir, threads(), RecordsAfterGap::LeaveOut)?.losses().need_no_salvage(),
        "there is damage that --with does not repair. `holdfast salvage {}`, without --with, shows it",
        dir.display()
    );
    ensure!(!repaired.places.is_empty(), "the log in {} is valid: start the node", dir.display());
    writeln!(
        out,
        "\nDone, nothing is lost: start the node. If the other member is damaged, too, it repairs its log automatically from this node."
    )?;
    Ok(())
}

/// Returns the other members of the node's shard. If the node's metadata are damaged or missing, prints that
/// to `out` and returns `None`.
fn others(dir: &Path, out: &mut dyn Write) -> Result<Option<Vec<OtherMember>>> {
    let data = DataDir::open_offline(dir)?;
    let identity = data.identity();
    if !identity.in_group {
        return Ok(Some(Vec::new()));
    }
    let opened = match OfflineGroup::open(&data.metadata(), data.boot()) {
        Ok(group) if group.known().group.is_none() => Err(format!("{} is empty", data.metadata().display())),
        opened => opened.map_err(|error| error.to_string()),
    };
    let group = match opened {
        Ok(group) => group,
        Err(error) if error.contains(holdfast_ids::NEEDS_NEWER) => bail!(error),
        Err(error) => {
            writeln!(
                out,
                "It is not known whether another member of this shard has the data: {error}.\nWithout valid metadata, the node can start only \
                 as a standalone node (--cluster-enabled no). `holdfast import` can then copy its keys into a cluster."
            )?;
            return Ok(None);
        }
    };
    let registry = &group.known().registry;
    let Some((shard, shard_config)) = registry.shard_of(identity.node) else { return Ok(Some(Vec::new())) };
    let members =
        registry.nodes.values().filter(|record| record.shard == shard && record.id != identity.node);
    let other = |record: &NodeRecord| OtherMember {
        name: format!("{} ({})", show::address(record), record.id),
        is_in_sync: shard_config.in_sync.contains(&record.id),
        answers: NodeClient::at_within(CONNECT_TIMEOUT, &show::address(record), &Login::default()).is_ok(),
    };
    Ok(Some(members.map(other).collect()))
}

/// Describes the losses.
fn describe_losses(losses: &Losses, keys: u64) -> String {
    let mut lines = Vec::new();
    for lost in &losses.harmless {
        lines.push(format!(
            "harmless: {} at offset {} (LSN {} to {}): {}. Nothing is lost there",
            lost.path.display(),
            lost.offset,
            lost.from_lsn,
            lost.to_lsn,
            lost.what
        ));
    }
    let rebuilt = |(slot, what)| {
        format!("damaged: the snapshot of slot {slot}: {what}. The snapshot can be rebuilt from the log")
    };
    lines.extend(losses.rebuilt.iter().take(LINES_MAX).map(rebuilt));
    lines.extend(and_more(losses.rebuilt.len(), "slots that can be rebuilt"));
    lines.extend(
        losses.snapshots.iter().take(LINES_MAX).map(|(slot, snapshot)| lost_snapshot(*slot, snapshot)),
    );
    lines.extend(and_more(losses.snapshots.len(), "slots whose snapshot is damaged"));
    if let Some(what) = &losses.unknown_snapshots {
        lines.push(format!("LOST: {what}. It is unknown which slots are rolled back or empty"));
    }
    lines.extend(losses.places.iter().take(LINES_MAX).map(lost_place));
    lines.extend(and_more(losses.places.len(), "parts of the log that cannot be read"));
    lines.extend(losses.slots.iter().take(LINES_MAX).map(|(slot, ended)| slot_with_gap(*slot, ended)));
    lines.extend(and_more(losses.slots.len(), "slots that are rolled back"));
    if !losses.doubtful.is_empty() {
        let slots: Vec<String> = losses.doubtful.iter().take(LINES_MAX).map(SlotId::to_string).collect();
        lines.push(format!("DOUBTFUL: keys that a lost record changed, in slots {}", slots.join(" ")));
        lines.extend(and_more(losses.doubtful.len(), "slots"));
    }
    if !losses.in_part.named.is_empty() {
        lines.push(format!(
            "IN PART: commands over several slots, such as RENAME, may be applied only to some of their keys{}",
            keys_text(&losses.in_part)
        ));
    }
    let lost = losses.places.iter().flat_map(|place| &place.slots);
    let touched: BTreeSet<SlotId> = lost
        .chain(losses.slots.keys())
        .chain(losses.snapshots.keys())
        .chain(&losses.doubtful)
        .copied()
        .collect();
    let is_open = losses.places.iter().any(|place| !place.all_slots_known);
    lines.push(match (touched.len(), is_open) {
        (count, _) if losses.unknown_snapshots.is_some() => format!(
            "Slots that are known to lose writes: {count} of 16384. Any other slot may also be empty or out of date. {keys} keys are left."
        ),
        (0, false) => format!("Nothing is lost. {keys} keys are there after the salvage."),
        (count, false) => {
            format!("Slots that lose writes: {count} of 16384. All others lose nothing. {keys} keys are left.")
        }
        (count, true) => format!(
            "Slots that are known to lose writes: {count} of 16384. For some damaged parts of the log it is not known \
             which slots they affected: a slot without later records may lack its newest writes, too. {keys} keys are left."
        ),
    });
    lines.push(String::new());
    lines.join("\n")
}

fn and_more(count: usize, what: &str) -> Option<String> {
    (count > LINES_MAX).then(|| format!("and {} more {what}", count - LINES_MAX))
}

fn lost_place(place: &LostPlace) -> String {
    let LostPlace { lost, slots, all_slots_known, keys, written_ms: (after, before) } = place;
    let slots: Vec<String> = slots.iter().map(SlotId::to_string).collect();
    let slots = match (slots.is_empty(), all_slots_known) {
        (true, _) => "not known".to_owned(),
        (false, true) => slots.join(" "),
        (false, false) => format!("{} and perhaps others", slots.join(" ")),
    };
    let time = |ms: Option<u64>, otherwise: &str| ms.map_or_else(|| otherwise.to_owned(), utc);
    format!(
        "LOST: {} at offset {} (LSN {} to {}): {}\n      written from {} to {}; slot {slots}{}",
        lost.path.display(),
        lost.offset,
        lost.from_lsn,
        lost.to_lsn,
        lost.what,
        time(*after, "the log's beginning"),
        time(*before, "its end"),
        keys_text(keys),
    )
}

fn lost_snapshot(slot: SlotId, snapshot: &LostSlotSnapshot) -> String {
    format!(
        "LOST: slot {slot} as of its newest checkpoint, {} keys: {}. The log does not reach back far enough to rebuild it.",
        snapshot.keys, snapshot.what
    )
}

fn slot_with_gap(slot: SlotId, ended: &SlotWithGap) -> String {
    let SlotWithGap { newest_ms, left_out, from_lsn, written_ms: (first, last), keys } = ended;
    let as_of = newest_ms.map_or_else(|| "its newest checkpoint".to_owned(), utc);
    format!(
        "GOES BACK: slot {slot}, to {as_of}. {left_out} later records, from LSN {from_lsn} on, are not applied, because \
         a record before them is lost;\n      \
         written from {} to {}{}",
        utc(*first),
        utc(*last),
        keys_text(keys),
    )
}

fn keys_text(keys: &Keys) -> String {
    if keys.named.is_empty() {
        return String::new();
    }
    let names: Vec<String> = keys.named.iter().map(|key| quoted(key)).collect();
    format!("; keys {}{}", names.join(" "), if keys.and_more { " and more" } else { "" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshots_of_unknown_slots_are_a_loss() {
        let losses = Losses { unknown_snapshots: Some("a file is gone".into()), ..Losses::default() };
        assert!(!describe_losses(&losses, 1).contains("Nothing is lost"));
    }
}
