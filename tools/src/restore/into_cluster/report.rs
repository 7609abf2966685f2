//! Counts the outcomes of a restore's keys, and prints them.

use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};

use super::plan::{Outcome, RestoreOptions};
use crate::print::{counted, grouped, print_line, quoted};

/// Number of key names shown.
const EXAMPLES: usize = 3;
/// Maximum number of missing keys that a dry run lists. The same limit applies to keys that it would
/// overwrite.
const DRY_EXAMPLES: u64 = 20;
const CANNOT_LIST: &str = "cannot write the --list-kept file";

/// The number of keys with each [`Outcome`], and some of their names.
#[derive(Default)]
pub(super) struct Report {
    options: RestoreOptions,
    pub missing: u64,
    existing: u64,
    expired: u64,
    ended_again: u64,
    locks: u64,
    refused: u64,
    /// The first refused key, with the reason.
    first_refused: Option<String>,
    unmerged: Vec<String>,
    /// Some of the keys that exist.
    examples: Vec<String>,
    /// Receives the names of all existing keys.
    kept: Option<BufWriter<File>>,
}

impl Report {
    /// `list` is the file of `--list-kept`.
    pub fn new(options: RestoreOptions, list: Option<&Path>) -> Result<Self> {
        let create =
            |path: &Path| File::create(path).with_context(|| format!("cannot write {}", path.display()));
        Ok(Self { options, kept: list.map(create).transpose()?.map(BufWriter::new), ..Self::default() })
    }

    pub fn add(&mut self, name: &[u8], outcome: Outcome) -> Result<()> {
        let shown = || quoted(&name[..name.len().min(100)]);
        match outcome {
            Outcome::Missing => {
                self.missing += 1;
                if self.options.is_dry && self.missing <= DRY_EXAMPLES {
                    print_line(format!("missing: {}", shown()));
                }
            }
            Outcome::Existing => {
                self.existing += 1;
                if self.options.is_dry && self.options.replaces && self.existing <= DRY_EXAMPLES {
                    print_line(format!("would be overwritten: {}", shown()));
                }
                if self.examples.len() < EXAMPLES {
                    self.examples.push(shown());
                }
                if let Some(kept) = &mut self.kept {
                    writeln!(kept, "{}", quoted(name)).context(CANNOT_LIST)?;
                }
            }
            Outcome::Unmerged => self.unmerged.push(shown()),
            Outcome::Expired => self.expired += 1,
            Outcome::EndedAgain => self.ended_again += 1,
            Outcome::Lock => self.locks += 1,
            Outcome::Refused(why) => {
                self.refused += 1;
                self.first_refused.get_or_insert_with(|| format!("{}: {why}", shown()));
            }
        }
        Ok(())
    }

    fn key_count(&self) -> u64 {
        self.missing + self.existing + self.expired + self.ended_again + self.locks + self.refused
    }

    pub fn is_empty(&self) -> bool {
        self.key_count() == 0 && self.unmerged.is_empty()
    }

    /// Prints the summary. Fails if a key could not be restored.
    pub fn print(&mut self) -> Result<()> {
        self.kept.iter_mut().try_for_each(BufWriter::flush).context(CANNOT_LIST)?;
        let (come, exist) = match (self.options.is_dry, self.options.replaces) {
            (true, false) => ("are missing now and would come back", "exist and stay"),
            (true, true) => ("are missing now and would come back", "exist and would be replaced"),
            (false, false) => ("were missing and have come back", "exist and stay"),
            (false, true) => ("were missing and have come back", "existed and were replaced"),
        };
        let [all, missing, existing, expired] =
            [self.key_count(), self.missing, self.existing, self.expired].map(grouped);
        print_line(format!(
            "{all} keys match: {missing} {come}, {existing} {exist}, {expired} have expired since"
        ));
        print_locks(self.locks);
        if self.ended_again > 0 {
            print_line(format!(
                "Left out: {} that clients have since written again and that no longer exist; --replace restores the old values",
                counted(self.ended_again, "key")
            ));
        }
        if self.existing > 0 && !self.options.replaces {
            print_line(format!(
                "Keys that exist are not merged with their old values; --replace restores the old values, and --list-kept FILE lists all these keys. Examples: {}",
                self.examples.join(" ")
            ));
        }
        if !self.unmerged.is_empty() {
            let text = format!(
                "not replaced: {}, such as {}. The quarantine has only their newest changes, not their \
                 whole values; holdfast wal dump shows those changes",
                counted(self.unmerged.len() as u64, "key"),
                self.unmerged[..self.unmerged.len().min(EXAMPLES)].join(" ")
            );
            ensure!(self.options.is_dry, text);
            print_line(text);
        }
        let Some(first) = &self.first_refused else { return Ok(()) };
        bail!("the target rejects {}, such as {first}", counted(self.refused, "key"))
    }
}

/// Says that locks were left out, if any were.
pub fn print_locks(count: u64) {
    if count > 0 {
        print_line(format!(
            "Left out: {} of HF.LOCK. Newer fencing tokens may have been issued for these locks, so their \
             holders must acquire the locks again",
            counted(count, "lock")
        ));
    }
}
