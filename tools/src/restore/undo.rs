//! `holdfast undo`: restores the data removed by the command in one line of `holdfast wal diff`, and nothing
//! else.

use std::ffi::OsString;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::Args;

use super::into_cluster::{self, RestoreOptions};
use super::reading::{Memory, Wanted};
use super::removed::Accident;
use crate::accident::{Kind, Place};
use crate::archives::ArchiveOptions;
use crate::client::servers::Servers;

/// Arguments of `holdfast undo`.
#[derive(Args)]
pub struct UndoArguments {
    /// The kind of operation that removed the data
    kind: Kind,
    /// The place of that operation in the log of each shard, as `holdfast wal diff` prints it
    #[arg(required = true, value_name = "PLACE")]
    places: Vec<Place>,
    /// The client whose deletions to undo, as `holdfast wal diff` prints it: NAME/USER@ADDRESS
    #[arg(long, required_if_eq("kind", "deletions"))]
    writer: Option<String>,
    /// The node or cluster to restore the keys into, in the same form as --node. Default: the node given with
    /// --node
    #[arg(long, value_name = "HOST:PORT")]
    into: Option<String>,
    /// Only keys that match this pattern, as SCAN's MATCH
    #[arg(long)]
    pattern: Option<String>,
    /// Restore only this key; may be repeated. In double quotes, as in '"a\xff"', the key may contain the
    /// escapes that holdfast prints
    #[arg(long, value_name = "KEY", conflicts_with = "pattern")]
    only: Vec<OsString>,
    /// List in this file the keys that exist now and are left unchanged, one on each line
    #[arg(long, value_name = "FILE", conflicts_with = "replace")]
    list_kept: Option<PathBuf>,
    /// Also restore the old values of keys that were written or deleted again since
    #[arg(long)]
    replace: bool,
    /// Show what would be restored, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    memory: Memory,
    #[command(flatten)]
    from: ArchiveOptions,
}

/// Restores the data, and prints the result.
///
/// # Errors
/// When the archive does not have the places or is damaged, or the target refuses keys.
pub fn undo(mut arguments: UndoArguments) -> Result<()> {
    arguments.memory.apply_to_cold_files();
    let into = &mut arguments.into.take().unwrap_or_else(|| arguments.from.node.address());
    arguments.from.note_target(into)?;
    let UndoArguments { kind, places, writer, from, .. } = &arguments;
    let servers = Servers::for_target(into, from.login())?;
    let cluster = into_cluster::cluster_at(into, from.login());
    let mut archive = from.open()?;
    archive.prefer(|catalog| catalog.timelines.iter().any(|timeline| places[0].is_in(timeline.id)));
    ensure!(archive.catalogs.len() == 1, "{} has no log that contains the range {}", archive.url, places[0]);
    let catalog = &archive.catalogs[0];
    ensure!(
        from.cluster.is_some() || cluster == Some(catalog.cluster),
        "this happened in the cluster {0}, and {into} does not report that it belongs to that cluster. To restore the keys into {into} anyway, add --cluster {0}",
        catalog.cluster
    );
    let wanted = Wanted::new(arguments.pattern.as_deref(), &arguments.only);
    let accident =
        Accident::find(catalog, (*kind, places, writer.clone()), wanted, arguments.memory.bytes())?;
    let options =
        RestoreOptions { replaces: arguments.replace, is_dry: arguments.dry_run, raises_tokens: false };
    into_cluster::restore(&accident, &servers, options, arguments.list_kept.as_deref())
}
