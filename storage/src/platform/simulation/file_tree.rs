//! The files and folders of a simulated disk: what programs see, what is durable, and what a power cut
//! leaves.
//!
//! A change of a directory (a name added, renamed or removed) is durable once the directory has been synced.
//! Until then the change is pending in a journal, and a power cut may keep or lose it. As in journaling file
//! systems, changes of one directory are kept in order: when one is lost, all later ones are lost too.
//! Different directories are independent. A rename is a single change that affects one or two directories.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::contents::Contents;

/// Faults of the files below a directory.
#[derive(Clone, Copy, Default, Debug)]
pub struct Faults {
    /// Writes and reservations fail with this error number.
    pub write_error: Option<i32>,
    /// Syncs fail with this error number, and the unsynced data never become durable.
    pub sync_error: Option<i32>,
    /// How long a sync of the log takes, in simulated time.
    pub sync_delay: Duration,
    /// The syncs of the log's own thread take this much longer. Syncs on a caller's thread are not affected.
    pub background_delay: Duration,
    /// Syncs of the log hang while this is set.
    pub hangs: bool,
    /// The disk is full after this many more bytes.
    pub space_left: Option<u64>,
    /// After this many more changes (writes, syncs and changes of directory entries), every operation fails
    /// and nothing changes any more. This simulates a power cut, or the death of a process, in the middle of
    /// an operation.
    pub changes_left: Option<u64>,
}

/// How a power cut treated the changes that were not synced.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct PowerCut {
    /// Number of unsynced sectors that reached the disk anyway.
    pub kept: u32,
    /// Sectors that did not reach the disk.
    pub lost: u32,
    /// Sectors of which only the first bytes reached the disk.
    pub torn: u32,
    /// Changes of directories that were kept.
    pub names_kept: u32,
    /// Changes of directories that were lost.
    pub names_lost: u32,
}

pub(super) const ROOT_INODE: u64 = 1;

pub(super) struct State {
    pub(super) boot: [u8; 16],
    pub(super) inodes: BTreeMap<u64, Inode>,
    pub(super) next_inode: u64,
    pub(super) journal: Vec<Transaction>,
    pub(super) handles: BTreeMap<u64, Handle>,
    pub(super) next_handle: u64,
    pub(super) faults: BTreeMap<PathBuf, Faults>,
}

impl std::fmt::Debug for State {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} inodes, {} open files", self.inodes.len(), self.handles.len())
    }
}

pub(super) enum Inode {
    File(FileInode),
    Directory(DirectoryInode),
}

#[derive(Default)]
pub(super) struct FileInode {
    pub(super) contents: Contents,
    /// Disk space is allocated to the file up to this offset.
    pub(super) allocated: u64,
    pub(super) locked_by: Option<u64>,
    /// The path under which the file was created. It decides which [`Faults::space_left`] the file's space
    /// counts against.
    pub(super) created_path: PathBuf,
}

#[derive(Default)]
pub(super) struct DirectoryInode {
    pub(super) entries: BTreeMap<String, u64>,
    pub(super) durable: BTreeMap<String, u64>,
}

/// Changes of directories that are kept or lost together.
pub(super) struct Transaction(pub(super) Vec<Change>);

pub(super) struct Change {
    pub(super) directory: u64,
    pub(super) name: String,
    pub(super) to: Option<u64>,
}

pub(super) struct Handle {
    pub(super) inode: u64,
    pub(super) path: PathBuf,
    pub(super) is_writable: bool,
}

pub(super) fn error(number: i32) -> io::Error {
    io::Error::from_raw_os_error(number)
}

impl State {
    pub(super) fn find(&self, parts: &[&str]) -> io::Result<u64> {
        let mut inode = ROOT_INODE;
        for part in parts {
            let Inode::Directory(directory) = &self.inodes[&inode] else {
                return Err(error(libc::ENOTDIR));
            };
            inode = *directory.entries.get(*part).ok_or_else(|| error(libc::ENOENT))?;
        }
        Ok(inode)
    }

    /// The inode of a path's parent directory, and the path's last component.
    pub(super) fn parent(&mut self, parts: &[&str]) -> io::Result<(u64, String)> {
        let (name, above) = parts.split_last().ok_or_else(|| error(libc::EINVAL))?;
        let directory = self.find(above)?;
        self.directory(directory)?;
        Ok((directory, (*name).to_owned()))
    }

    pub(super) fn directory(&mut self, inode: u64) -> io::Result<&mut DirectoryInode> {
        match self.inodes.get_mut(&inode) {
            Some(Inode::Directory(directory)) => Ok(directory),
            _ => Err(error(libc::ENOTDIR)),
        }
    }

    pub(super) fn file(&mut self, inode: u64) -> io::Result<&mut FileInode> {
        match self.inodes.get_mut(&inode) {
            Some(Inode::File(file)) => Ok(file),
            _ => Err(error(libc::EISDIR)),
        }
    }

    pub(super) fn file_at(&mut self, parts: &[&str]) -> io::Result<&mut FileInode> {
        let inode = self.find(parts)?;
        self.file(inode)
    }

    pub(super) fn faults_of(&self, path: &Path) -> Option<&Faults> {
        path.ancestors().find_map(|above| self.faults.get(above))
    }

    /// Fails when the changes that [`Faults::changes_left`] allows are used up.
    pub(super) fn check_not_stopped(&self, path: &Path) -> io::Result<()> {
        match self.faults_of(path).and_then(|faults| faults.changes_left) {
            Some(0) => Err(error(libc::EIO)),
            _ => Ok(()),
        }
    }

    /// Must be called before each change: counts it against [`Faults::changes_left`].
    pub(super) fn begin_change(&mut self, path: &Path) -> io::Result<()> {
        self.check_not_stopped(path)?;
        let above = path.ancestors().find(|above| self.faults.contains_key(*above));
        if let Some(above) = above
            && let Some(Faults { changes_left: Some(left), .. }) = self.faults.get_mut(above)
        {
            *left -= 1;
        }
        Ok(())
    }

    pub(super) fn check_writes(&mut self, path: &Path) -> io::Result<()> {
        self.begin_change(path)?;
        match self.faults_of(path).and_then(|faults| faults.write_error) {
            Some(number) => Err(error(number)),
            None => Ok(()),
        }
    }

    /// Takes space for a file up to offset `end`, or as much as is left. Returns the offset up to which the
    /// file has space.
    pub(super) fn allocate(&mut self, inode: u64, end: u64) -> io::Result<u64> {
        let file = self.file(inode)?;
        let allocated = file.allocated;
        let created_path = file.created_path.clone();
        let mut more = end.saturating_sub(allocated);
        let above = created_path.ancestors().find(|above| self.faults.contains_key(*above));
        if let Some(above) = above
            && let Some(faults) = self.faults.get_mut(above)
            && let Some(left) = &mut faults.space_left
        {
            more = more.min(*left);
            *left -= more;
        }
        let reached = allocated + more;
        self.file(inode)?.allocated = reached;
        Ok(reached)
    }

    pub(super) fn free_space(&mut self, created_path: &Path, bytes: u64) {
        let above = created_path.ancestors().find(|above| self.faults.contains_key(*above));
        if let Some(above) = above
            && let Some(faults) = self.faults.get_mut(above)
            && let Some(left) = &mut faults.space_left
        {
            *left += bytes;
        }
    }

    pub(super) fn make(&mut self, parts: &[&str], inode: Inode) -> io::Result<u64> {
        let (directory, name) = self.parent(parts)?;
        let number = self.next_inode;
        self.next_inode += 1;
        self.inodes.insert(number, inode);
        self.change(vec![Change { directory, name, to: Some(number) }]);
        Ok(number)
    }

    pub(super) fn unlink(&mut self, parts: &[&str]) -> io::Result<()> {
        let (directory, name) = self.parent(parts)?;
        self.change(vec![Change { directory, name, to: None }]);
        Ok(())
    }

    pub(super) fn change(&mut self, changes: Vec<Change>) {
        for Change { directory, name, to } in &changes {
            let entries = self.directory(*directory).map(|directory| &mut directory.entries);
            match (entries, to) {
                (Ok(entries), Some(to)) => drop(entries.insert(name.clone(), *to)),
                (Ok(entries), None) => drop(entries.remove(name)),
                (Err(_), _) => {}
            }
        }
        self.journal.push(Transaction(changes));
    }

    pub(super) fn make_durable(&mut self, transaction: Transaction) {
        for Change { directory, name, to } in transaction.0 {
            let Ok(directory) = self.directory(directory) else { continue };
            match to {
                Some(to) => drop(directory.durable.insert(name, to)),
                None => drop(directory.durable.remove(&name)),
            }
        }
    }

    /// Makes the directory's changes durable, and all earlier changes that they depend on.
    pub(super) fn commit_directory(&mut self, inode: u64) {
        let mut touched = BTreeSet::from([inode]);
        let mut rest = Vec::new();
        let mut durable = Vec::new();
        for transaction in std::mem::take(&mut self.journal).into_iter().rev() {
            if transaction.0.iter().any(|change| touched.contains(&change.directory)) {
                touched.extend(transaction.0.iter().map(|change| change.directory));
                durable.push(transaction);
            } else {
                rest.push(transaction);
            }
        }
        rest.reverse();
        self.journal = rest;
        durable.into_iter().rev().for_each(|transaction| self.make_durable(transaction));
    }

    /// Removes inodes that no name, pending change or open file refers to, and frees their space.
    pub(super) fn sweep(&mut self) {
        let mut reached = BTreeSet::new();
        let mut next: Vec<u64> = self.handles.values().map(|handle| handle.inode).collect();
        next.push(ROOT_INODE);
        for change in self.journal.iter().flat_map(|transaction| &transaction.0) {
            next.extend(change.to.into_iter().chain([change.directory]));
        }
        while let Some(inode) = next.pop() {
            if reached.insert(inode)
                && let Some(Inode::Directory(directory)) = self.inodes.get(&inode)
            {
                next.extend(directory.entries.values().chain(directory.durable.values()));
            }
        }
        let gone: Vec<u64> = self.inodes.keys().filter(|inode| !reached.contains(inode)).copied().collect();
        for inode in gone {
            if let Some(Inode::File(file)) = self.inodes.remove(&inode) {
                self.free_space(&file.created_path, file.allocated);
            }
        }
    }

    pub(super) fn close(&mut self, number: u64) {
        let Some(handle) = self.handles.remove(&number) else { return };
        if let Ok(file) = self.file(handle.inode)
            && file.locked_by == Some(number)
        {
            file.locked_by = None;
        }
    }

    pub(super) fn cut_power(&mut self, rng: &mut fastrand::Rng) -> PowerCut {
        let mut cut = PowerCut::default();
        rng.fill(&mut self.boot);
        let open: Vec<u64> = self.handles.keys().copied().collect();
        open.into_iter().for_each(|number| self.close(number));
        let chance = [0.0, 0.5, 0.9, 1.0][rng.usize(..4)];
        let mut broken_off = BTreeSet::new();
        for transaction in std::mem::take(&mut self.journal) {
            let follows_a_loss = transaction.0.iter().any(|change| broken_off.contains(&change.directory));
            if !follows_a_loss && rng.f64() < chance {
                cut.names_kept += 1;
                self.make_durable(transaction);
            } else {
                cut.names_lost += 1;
                broken_off.extend(transaction.0.iter().map(|change| change.directory));
            }
        }
        for inode in self.inodes.values_mut() {
            match inode {
                Inode::Directory(directory) => directory.entries = directory.durable.clone(),
                Inode::File(file) => {
                    let [kept, lost, torn] = file.contents.cut_power(rng);
                    (cut.kept, cut.lost, cut.torn) = (cut.kept + kept, cut.lost + lost, cut.torn + torn);
                }
            }
        }
        self.sweep();
        cut
    }
}
