//! The input of every subcommand: nodes' directories, folders of them, or an archive.

use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use holdfast_archive::catalog::Catalog;
use holdfast_server::platform::time::{self, utc};

use super::archived;
use super::directories::Directories;
use super::folders::{LogFolder, is_archive, logs_at};
use super::query::{Query, Visit};
use crate::archives::{Archive, ArchiveOptions};
use crate::client::servers::use_time_of;

/// Which logs are read.
#[derive(Args)]
pub(super) struct Input {
    /// Directories of nodes, folders that contain such directories, or quarantined logs. Or one archive, as a
    /// URL or a folder. Default: the archive of --node
    #[arg(value_name = "DIR|URL")]
    places: Vec<PathBuf>,
    #[command(flatten)]
    pub options: ArchiveOptions,
}

/// What an [`Input`] names.
pub(super) enum Source {
    Logs(Vec<LogFolder>),
    Archive(Archive),
}

impl Input {
    /// The archive, if the operator has named it.
    pub fn url(&self) -> Result<Option<String>> {
        for place in &self.places {
            if let Some(url) = place.to_str().filter(|text| text.contains("://")) {
                return Ok(Some(url.to_owned()));
            }
            if is_archive(place)? {
                let folder =
                    place.canonicalize().with_context(|| format!("cannot read {}", place.display()))?;
                return Ok(Some(format!("file://{}", folder.display())));
            }
        }
        Ok(self.options.archive.clone())
    }

    pub fn open(&self) -> Result<Source> {
        let url = self.url()?;
        let is_one = self.places.len() + usize::from(self.options.archive.is_some()) < 2;
        ensure!(is_one || url.is_none(), "name either data directories or one archive, not both");
        if self.places.is_empty() || url.is_some() {
            return Ok(Source::Archive(ArchiveOptions { archive: url, ..self.options.clone() }.open()?));
        }
        let mut logs = Vec::new();
        for place in &self.places {
            ensure!(
                place.exists() || !place.to_string_lossy().contains(':'),
                "{} is not a directory; to name a running node, use --node",
                place.display()
            );
            logs.extend(logs_at(place)?);
        }
        Ok(Source::Logs(logs))
    }
}

/// The input of a subcommand that can continue past damage.
#[derive(Args)]
pub(super) struct Reading {
    /// Continue past damage in a node's log, and report the lost parts on standard error
    #[arg(long)]
    pub past_damage: bool,
    #[command(flatten)]
    pub input: Input,
}

impl Reading {
    pub fn open(&self) -> Result<Logs> {
        Ok(match self.input.open()? {
            Source::Logs(logs) => Logs::Directories(Directories { logs, past_damage: self.past_damage }),
            Source::Archive(archive) => {
                let running = archive.running;
                let catalog = archive.into_one()?;
                Logs::Archive { is_running: running == Some(catalog.cluster), catalog }
            }
        })
    }
}

/// The logs to read.
pub(super) enum Logs {
    Directories(Directories),
    Archive {
        catalog: Catalog,
        /// Whether the node that was asked belongs to the archived cluster.
        is_running: bool,
    },
}

impl Logs {
    /// Visits the records that the query needs, one shard after the other. Returns a note for each known gap.
    pub fn read(&self, query: &Query<'_>, visit: Visit<'_>) -> Result<Vec<String>> {
        match self {
            Self::Directories(directories) => directories.read(query, visit),
            Self::Archive { catalog, .. } => archived::read(catalog, query, visit),
        }
    }
}

/// From when to when the logs are read.
#[derive(Args)]
pub(super) struct Span {
    /// From this time on: '2026-12-23 14:00' (UTC, or with +01:00), or -10m for ten minutes ago
    #[arg(long, value_parser = checked_time, allow_hyphen_values = true, value_name = "TIME", default_value = "-1d")]
    since: String,
    /// Before this time; default: now
    #[arg(long, value_parser = checked_time, allow_hyphen_values = true, value_name = "TIME")]
    until: Option<String>,
}

fn checked_time(text: &str) -> Result<String, String> {
    time::parse(text).map(|_| text.to_owned())
}

impl Span {
    /// Interprets the times. If the operator has named a node, a time such as `-10m` refers to the clock of
    /// that node.
    pub fn times(&self, input: &Input) -> Result<Times> {
        let node = &input.options.node;
        if let Some(address) = node.is_typed.then(|| node.data_address().ok()).flatten() {
            use_time_of(&address, input.options.login());
        }
        let parse = |text: &String| time::parse(text).map_err(anyhow::Error::msg);
        Ok(Times { since: parse(&self.since)?, until: self.until.as_ref().map(parse).transpose()? })
    }
}

/// A [`Span`] in milliseconds since 1970.
pub(super) struct Times {
    since: u64,
    until: Option<u64>,
}

impl Times {
    /// The query for all records in this time span.
    pub fn query(&self) -> Result<Query<'static>> {
        let times = self.since..self.until.unwrap_or(u64::MAX);
        ensure!(!times.is_empty(), "--since {} is not before --until", utc(self.since));
        Ok(Query { times, ..Query::ALL })
    }

    /// The time span as text, for the end of a report.
    pub fn text(&self) -> String {
        format!("from {} to {}", utc(self.since), self.until.map_or("now".to_owned(), utc))
    }
}
