//! The files of a data directory at one point in time, as `cp -a` would copy them while the node is paused.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use holdfast_storage::platform::files;
use holdfast_storage::platform::simulation::disk::{Disk, ROOT};

/// Blocks of zeros take no space.
const BLOCK: usize = 4096;

struct SavedFile {
    /// Its path below the directory.
    name: PathBuf,
    length: u64,
    /// The blocks that are not zero, with their offsets.
    blocks: Vec<(u64, Vec<u8>)>,
}

impl SavedFile {
    fn read(path: &Path, name: PathBuf) -> io::Result<Self> {
        let bytes = files::read(path)?;
        let blocks = bytes.chunks(BLOCK).enumerate();
        let used = blocks.filter(|(_, block)| block.iter().any(|byte| *byte != 0));
        let blocks = used.map(|(number, block)| ((number * BLOCK) as u64, block.to_vec())).collect();
        Ok(Self { name, length: bytes.len() as u64, blocks })
    }

    fn write(&self, path: &Path) -> io::Result<()> {
        let file = files::create_new(path)?;
        file.set_len(self.length)?;
        self.blocks.iter().try_for_each(|(offset, block)| file.write_all_at(block, *offset))?;
        file.sync_all()
    }
}

/// A copy of a data directory.
pub struct DiskSnapshot(Vec<SavedFile>);

impl DiskSnapshot {
    /// Copies a directory of a simulated disk.
    ///
    /// # Errors
    /// When it cannot be read.
    pub fn take(disk: &Disk, directory: &Path) -> io::Result<Self> {
        let saved = disk.files(directory)?.into_iter().map(|path| {
            let name = path.strip_prefix(directory).unwrap_or(&path).to_owned();
            SavedFile::read(&path, name)
        });
        saved.collect::<io::Result<_>>().map(Self)
    }

    /// Puts the copy in the place of a directory that no process uses, durably.
    ///
    /// # Errors
    /// When it cannot be written.
    pub fn put(&self, directory: &Path) -> io::Result<()> {
        if files::exists(directory)? {
            files::remove_directory(directory)?;
        }
        let mut folders = BTreeSet::new();
        for file in &self.0 {
            let path = directory.join(&file.name);
            let folder = path.parent().unwrap_or(directory);
            files::create_dir_all(folder)?;
            folders.extend(folder.ancestors().map(Path::to_owned));
            file.write(&path)?;
        }
        let is_on_a_disk = |folder: &&PathBuf| folder.starts_with(ROOT) && folder.components().count() > 2;
        folders.iter().filter(is_on_a_disk).try_for_each(|folder| files::sync_directory(folder))
    }
}
