//! Writes keys into a new data directory. The data are built in a subfolder, so an interrupted restore leaves
//! nothing that a node would mistake for its data.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context as _, Result, anyhow, ensure};
use holdfast_archive::setup::Setup;
use holdfast_cluster::registry::passwords::Passwords;
use holdfast_commands::locks::is_lock;
use holdfast_commands::partitioned_set::Directory;
use holdfast_ids::{DatabaseId, SlotId};
use holdfast_net::wire::password_file;
use holdfast_server::acl::DEFAULT;
use holdfast_server::acl::lines::STORED_KEY;
use holdfast_storage::data_dir::{DataDir, DataDirError, cold_marker};
use holdfast_storage::platform::files::sync_directory;
use holdfast_storage::store::NewDirectory;
use holdfast_storage::types::{StringRef, ValueRef};

use super::into_cluster::print_locks;
use super::reading::{Reading, Source as _};
use crate::print::{counted, print_line};

/// Checks that the directory is missing or empty, apart from the remains of an interrupted restore.
pub(super) fn check(directory: &Path) -> Result<()> {
    let mut entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let found = entries
        .find(|entry| !["lost+found", NewDirectory::UNFINISHED].iter().any(|name| entry.file_name() == *name))
        .map(|entry| entry.path());
    ensure!(
        found.is_none(),
        "--dir needs a new or empty directory, and nothing is overwritten: {} is in the way. Choose \
         another directory",
        found.unwrap_or_default().display()
    );
    Ok(())
}

pub(super) fn restore(
    reading: &Reading,
    directory: &Path,
    raises_tokens: bool,
    setup: Option<&Setup>,
) -> Result<()> {
    let unfinished = directory.join(NewDirectory::UNFINISHED);
    if unfinished.exists() {
        // Opening the directory fails with `Locked` while another restore is writing to it.
        if let Err(error @ DataDirError::Locked { .. }) = DataDir::open_offline(&unfinished) {
            return Err(error.into());
        }
        std::fs::remove_dir_all(&unfinished)
            .with_context(|| format!("cannot delete {}", unfinished.display()))?;
    }
    let (keys, databases) = match write(reading, &unfinished, raises_tokens, setup) {
        Ok(counts) => counts,
        Err(error) if !unfinished.exists() || std::fs::remove_dir_all(&unfinished).is_ok() => {
            return Err(error);
        }
        Err(error) => {
            return Err(error).with_context(|| format!("delete {} before you retry", unfinished.display()));
        }
    };
    let moved = (|| {
        for entry in std::fs::read_dir(&unfinished)?.collect::<Result<Vec<_>, _>>()? {
            std::fs::rename(entry.path(), directory.join(entry.file_name()))?;
        }
        std::fs::remove_dir(&unfinished)?;
        sync_directory(directory)
    })();
    moved.with_context(|| format!("cannot move the files out of {}", unfinished.display()))?;
    // Suggest `--databases`, because a node hides the keys of databases beyond its setting.
    let databases = if databases > 1 { format!(" --databases {databases}") } else { String::new() };
    print_line(format!(
        "{} restored. To serve them: holdfast server --dir {} --port 6390{databases}",
        counted(keys, "key"),
        directory.display()
    ));
    Ok(())
}

/// Writes the data directory. Returns the number of keys, and the number of databases that these keys need.
fn write(reading: &Reading, root: &Path, raises_tokens: bool, setup: Option<&Setup>) -> Result<(u64, u8)> {
    let mut directory = NewDirectory::create(root)?;
    let mut keys = 0;
    let mut sets = BTreeSet::new();
    let mut locks = 0;
    let mut databases = 0;
    let had_maxdata = |setup: &Setup| setup.config.iter().any(|line| line.starts_with("maxdata "));
    let mut needs_cold_files = setup.is_some_and(had_maxdata);
    let extras = reading.for_each_key(&mut |key| {
        if is_lock(key.value, key.expiry_ms) {
            locks += 1;
            return Ok(());
        }
        needs_cold_files |= matches!(key.value, ValueRef::List(list) if list.cold_bytes() > 0);
        if key.database.is_selectable() {
            (keys, databases) = (keys + 1, databases.max(key.database.0 + 1));
        }
        if let Some(set) = Directory::from_value(Some(key.value)).filter(|_| !reading.is_all()) {
            sets.insert((key.slot, set.id.set_key(key.slot)));
            sets.extend((0..set.parts).flat_map(|part| {
                [set.part_key(part), set.open_key(part)].map(|name| (set.slot(part), name))
            }));
        }
        Ok(directory.add(key.slot, key.database, key.name, key.value, key.expiry_ms)?)
    })?;
    if !sets.is_empty() {
        reading.read(&sets.iter().map(|(slot, _)| *slot).collect(), &mut |key| {
            let is_part = key.database == DatabaseId::PARTS && sets.contains(&(key.slot, key.name.to_vec()));
            Ok(if is_part {
                directory.add(key.slot, key.database, key.name, key.value, key.expiry_ms)
            } else {
                Ok(())
            }?)
        })?;
    }
    for (name, (slot, stored)) in &extras.libraries {
        directory.add(*slot, DatabaseId::SYSTEM, name, ValueRef::String(StringRef::Bytes(stored)), None)?;
    }
    if let Some(Setup { users, .. }) = setup.filter(|setup| reading.is_all() && !setup.users.is_empty()) {
        let users = ValueRef::String(StringRef::Bytes(users.as_bytes()));
        directory.add(SlotId::default(), DatabaseId::SYSTEM, STORED_KEY, users, None)?;
    }
    if let Some(Setup { retired, configured, .. }) = setup {
        let mut record = Passwords { retired: retired.clone(), ..Passwords::default() };
        if reading.is_all() && !configured.is_empty() {
            record.configured.insert(DEFAULT.to_owned(), configured.clone());
        }
        password_file::save(root, record.into()).context("cannot save the node's record of its passwords")?;
    }
    // The configuration is not restored. Without the marker, the first start would use no cold files.
    cold_marker::set(root, needs_cold_files)
        .context("cannot record that the data may not fit into memory")?;
    print_locks(locks);
    if raises_tokens {
        directory.raise_tokens(extras.token)?;
    }
    directory.finish().map_err(|error| anyhow!(error))?;
    Ok((keys, databases))
}
