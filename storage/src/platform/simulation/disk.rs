//! The disk of a simulated machine: everything below `/simulated/<machine>/`, in memory. It can fail, fill
//! up, and lose or tear what was not synced, as a real disk can. This file has the operations; their data
//! structures are in `file_tree.rs` and `contents.rs`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::file_tree::{Change, DirectoryInode, FileInode, Handle, Inode, ROOT_INODE, State, error};
pub use super::file_tree::{Faults, PowerCut};

/// Root of all simulated disks: `/simulated/<machine>/…`.
pub const ROOT: &str = "/simulated";

thread_local! {
    static DISKS: RefCell<BTreeMap<String, Arc<Disk>>> = const { RefCell::new(BTreeMap::new()) };
}

/// The disk that holds this path; it is created on first use. `None` when the path is on a real disk.
pub(crate) fn of(path: &Path) -> Option<Arc<Disk>> {
    let below = path.strip_prefix(ROOT).ok()?;
    let machine = below.components().next()?;
    super::world()?;
    Some(machine_disk(&machine.as_os_str().to_string_lossy()))
}

/// The disk of a machine; it is created on first use.
///
/// # Panics
/// Outside a simulated world.
pub fn machine_disk(machine: &str) -> Arc<Disk> {
    let world = super::world().expect("a simulated disk is part of a simulated world");
    DISKS.with(|disks| {
        let mut disks = disks.borrow_mut();
        let disk = disks.entry(machine.to_owned()).or_insert_with(|| {
            let mut boot = [0; 16];
            world.fill_random(&mut boot);
            Arc::new(Disk::new(machine, boot))
        });
        disk.clone()
    })
}

/// Deletes all disks.
pub(super) fn delete_all() {
    let disks = DISKS.try_with(|disks| std::mem::take(&mut *disks.borrow_mut()));
    drop(disks);
}

/// A machine's disk.
#[derive(Debug)]
pub struct Disk {
    root: PathBuf,
    state: Mutex<State>,
}

/// How a file is opened.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Open {
    Read,
    ReadWrite,
    CreateNew,
}

impl Disk {
    fn new(machine: &str, boot: [u8; 16]) -> Self {
        let root = Inode::Directory(DirectoryInode::default());
        Self {
            root: Path::new(ROOT).join(machine),
            state: Mutex::new(State {
                boot,
                inodes: BTreeMap::from([(ROOT_INODE, root)]),
                next_inode: ROOT_INODE + 1,
                journal: Vec::new(),
                handles: BTreeMap::new(),
                next_handle: 1,
                faults: BTreeMap::new(),
            }),
        }
    }

    /// The id of the machine's current boot.
    pub fn boot_id(&self) -> [u8; 16] {
        self.state.lock().boot
    }

    /// The power fails and comes back. Everything that was synced is kept; what happens to the rest is
    /// random. Files that were open can no longer be used, locks are released, and the boot id changes.
    pub fn cut_power(&self, rng: &mut fastrand::Rng) -> PowerCut {
        let cut = self.state.lock().cut_power(rng);
        self.note(format_args!("power cut: {cut:?}"));
        cut
    }

    /// Simulates the death of the process that works below `directory`. The process's open files can no
    /// longer be used and its locks are released. Everything that it wrote is kept.
    pub fn kill(&self, directory: &Path) {
        let mut state = self.state.lock();
        let dead = state.handles.iter().filter(|(_, handle)| handle.path.starts_with(directory));
        let dead: Vec<u64> = dead.map(|(number, _)| *number).collect();
        dead.into_iter().for_each(|number| state.close(number));
    }

    /// Sets the faults of the files below `directory`. Faults that were set for a subdirectory take
    /// precedence there.
    pub fn set_faults(&self, directory: &Path, faults: Faults) {
        self.state.lock().faults.insert(directory.to_owned(), faults);
        self.note(format_args!("{}: {faults:?}", directory.display()));
    }

    /// Removes the faults that were set for `directory`.
    pub fn clear_faults(&self, directory: &Path) {
        self.state.lock().faults.remove(directory);
        self.note(format_args!("{}: healed", directory.display()));
    }

    /// Whether this directory has used up the number of changes that [`Faults::changes_left`] allows, so that
    /// all further operations fail.
    pub fn has_stopped(&self, directory: &Path) -> bool {
        self.state.lock().check_not_stopped(directory).is_err()
    }

    /// How long a sync of the file takes, in simulated time.
    pub fn sync_delay(&self, path: &Path) -> Duration {
        self.state.lock().faults_of(path).map_or(Duration::ZERO, |faults| faults.sync_delay)
    }

    /// See [`Faults::background_delay`].
    pub fn background_delay(&self, path: &Path) -> Duration {
        self.state.lock().faults_of(path).map_or(Duration::ZERO, |faults| faults.background_delay)
    }

    /// Whether syncs of the file hang.
    pub fn hangs(&self, path: &Path) -> bool {
        self.state.lock().faults_of(path).is_some_and(|faults| faults.hangs)
    }

    /// Flips a random bit in the durable contents of the file. Returns the offset of its byte; `None` when
    /// nothing in the file is durable.
    ///
    /// # Errors
    /// When the file does not exist.
    pub fn flip_random_bit(&self, path: &Path, rng: &mut fastrand::Rng) -> io::Result<Option<u64>> {
        let at = self.state.lock().file_at(&self.parts(path)?)?.contents.flip_random_bit(rng);
        self.note(format_args!("{}: a bit of byte {at:?} was flipped", path.display()));
        Ok(at)
    }

    /// All files below `directory`, in order.
    ///
    /// # Errors
    /// When the directory does not exist.
    pub fn files(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        let mut found = Vec::new();
        for name in self.list(directory)? {
            let path = directory.join(name);
            match self.files(&path) {
                Ok(below) => found.extend(below),
                Err(error) if error.raw_os_error() == Some(libc::ENOTDIR) => found.push(path),
                Err(error) => return Err(error),
            }
        }
        Ok(found)
    }

    /// A checksum of the whole disk, synced and not synced. Disks with equal contents have equal checksums.
    pub fn fingerprint(&self) -> u32 {
        let state = self.state.lock();
        let mut hasher = crc32fast::Hasher::new();
        for (number, inode) in &state.inodes {
            hasher.update(&number.to_le_bytes());
            match inode {
                Inode::File(file) => file.contents.fingerprint(&mut hasher),
                Inode::Directory(directory) => {
                    for (name, inode) in directory.entries.iter().chain(&directory.durable) {
                        hasher.update(name.as_bytes());
                        hasher.update(&inode.to_le_bytes());
                    }
                }
            }
        }
        hasher.finalize()
    }

    fn note(&self, what: std::fmt::Arguments<'_>) {
        if let Some(world) = super::world() {
            world.note(format_args!("disk {}: {what}", self.root.display()));
        }
    }

    fn parts<'p>(&self, path: &'p Path) -> io::Result<Vec<&'p str>> {
        let below = path.strip_prefix(&self.root).map_err(|_| error(libc::EXDEV))?;
        let part = |component| match component {
            Component::Normal(name) => name.to_str().ok_or_else(|| error(libc::EINVAL)),
            _ => Err(error(libc::EINVAL)),
        };
        below.components().map(part).collect()
    }

    pub(crate) fn open(self: &Arc<Self>, path: &Path, how: Open) -> io::Result<File> {
        let parts = self.parts(path)?;
        let mut state = self.state.lock();
        state.check_not_stopped(path)?;
        let inode = match (state.find(&parts), how) {
            (Ok(_), Open::CreateNew) => return Err(error(libc::EEXIST)),
            (Ok(inode), _) => {
                state.file(inode)?;
                inode
            }
            (Err(missing), Open::Read) => return Err(missing),
            (Err(_), _) => {
                state.check_writes(path)?;
                let file = FileInode { created_path: path.to_owned(), ..FileInode::default() };
                state.make(&parts, Inode::File(file))?
            }
        };
        let number = state.next_handle;
        state.next_handle += 1;
        let handle = Handle { inode, path: path.to_owned(), is_writable: how != Open::Read };
        state.handles.insert(number, handle);
        Ok(File { disk: self.clone(), number })
    }

    pub(crate) fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let mut state = self.state.lock();
        state.check_not_stopped(path)?;
        let file = state.file_at(&self.parts(path)?)?;
        let mut bytes = vec![0; file.contents.length() as usize];
        file.contents.read(&mut bytes, 0);
        Ok(bytes)
    }

    pub(crate) fn sync_directory(&self, path: &Path) -> io::Result<()> {
        let parts = self.parts(path)?;
        let mut state = self.state.lock();
        let inode = state.find(&parts)?;
        state.directory(inode)?;
        state.begin_change(path)?;
        if let Some(number) = state.faults_of(path).and_then(|faults| faults.sync_error) {
            return Err(error(number));
        }
        state.commit_directory(inode);
        state.sweep();
        Ok(())
    }

    pub(crate) fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let from_parts = self.parts(from)?;
        let to_parts = self.parts(to)?;
        let mut state = self.state.lock();
        let inode = state.find(&from_parts)?;
        state.check_writes(to)?;
        if let Ok(replaced) = state.find(&to_parts)
            && let Inode::Directory(directory) = &state.inodes[&replaced]
            && !directory.entries.is_empty()
        {
            return Err(error(libc::ENOTEMPTY));
        }
        let (from_directory, from_name) = state.parent(&from_parts)?;
        let (to_directory, to_name) = state.parent(&to_parts)?;
        state.change(vec![
            Change { directory: from_directory, name: from_name, to: None },
            Change { directory: to_directory, name: to_name, to: Some(inode) },
        ]);
        Ok(())
    }

    pub(crate) fn remove_file(&self, path: &Path) -> io::Result<()> {
        let parts = self.parts(path)?;
        let mut state = self.state.lock();
        state.file_at(&parts)?;
        state.begin_change(path)?;
        state.unlink(&parts)
    }

    pub(crate) fn remove_directory(&self, path: &Path) -> io::Result<()> {
        let parts = self.parts(path)?;
        let mut state = self.state.lock();
        let inode = state.find(&parts)?;
        let names: Vec<String> = state.directory(inode)?.entries.keys().cloned().collect();
        drop(state);
        for name in names {
            let below = path.join(name);
            match self.remove_file(&below) {
                Err(error) if error.raw_os_error() == Some(libc::EISDIR) => self.remove_directory(&below)?,
                other => other?,
            }
        }
        let mut state = self.state.lock();
        state.begin_change(path)?;
        state.unlink(&parts)
    }

    pub(crate) fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let parts = self.parts(path)?;
        let mut state = self.state.lock();
        for end in 1..=parts.len() {
            match state.find(&parts[..end]) {
                Ok(inode) => drop(state.directory(inode)?),
                Err(_) => {
                    state.check_writes(path)?;
                    state.make(&parts[..end], Inode::Directory(DirectoryInode::default()))?;
                }
            }
        }
        Ok(())
    }

    pub(crate) fn exists(&self, path: &Path) -> io::Result<bool> {
        let state = self.state.lock();
        state.check_not_stopped(path)?;
        match state.find(&self.parts(path)?) {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    pub(crate) fn is_directory(&self, path: &Path) -> io::Result<bool> {
        let parts = self.parts(path)?;
        let state = self.state.lock();
        state.check_not_stopped(path)?;
        let inode = state.find(&parts)?;
        Ok(matches!(state.inodes[&inode], Inode::Directory(_)))
    }

    /// A number that is higher for files and directories created later.
    pub(crate) fn age_number(&self, path: &Path) -> io::Result<u64> {
        let parts = self.parts(path)?;
        let state = self.state.lock();
        state.check_not_stopped(path)?;
        state.find(&parts)
    }

    pub(crate) fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let parts = self.parts(path)?;
        let mut state = self.state.lock();
        state.check_not_stopped(path)?;
        let inode = state.find(&parts)?;
        Ok(state.directory(inode)?.entries.keys().cloned().collect())
    }
}

/// An open file of a simulated disk. Every operation fails after the death of its process or machine.
#[derive(Debug)]
pub(crate) struct File {
    disk: Arc<Disk>,
    number: u64,
}

impl File {
    /// Runs `work` on the file's inode.
    fn with<R>(&self, work: impl FnOnce(&mut State, u64, &Path) -> io::Result<R>) -> io::Result<R> {
        let mut state = self.disk.state.lock();
        let handle = state.handles.get(&self.number).ok_or_else(|| error(libc::EIO))?;
        let inode = handle.inode;
        let path = handle.path.clone();
        state.check_not_stopped(&path)?;
        work(&mut state, inode, &path)
    }

    fn with_writable<R>(&self, work: impl FnOnce(&mut State, u64) -> io::Result<R>) -> io::Result<R> {
        self.with(|state, inode, path| {
            if !state.handles.get(&self.number).is_some_and(|handle| handle.is_writable) {
                return Err(error(libc::EBADF));
            }
            state.check_writes(path)?;
            work(state, inode)
        })
    }

    pub(crate) fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.with_writable(|state, inode| {
            let end = offset + bytes.len() as u64;
            let room = state.allocate(inode, end)?.min(end).saturating_sub(offset) as usize;
            state.file(inode)?.contents.write(&bytes[..room], offset);
            if room < bytes.len() { Err(error(libc::ENOSPC)) } else { Ok(()) }
        })
    }

    pub(crate) fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        self.with(|state, inode, _| Ok(state.file(inode)?.contents.read(bytes, offset)))
    }

    pub(crate) fn len(&self) -> io::Result<u64> {
        self.with(|state, inode, _| Ok(state.file(inode)?.contents.length()))
    }

    pub(crate) fn set_len(&self, length: u64) -> io::Result<()> {
        self.with_writable(|state, inode| {
            let file = state.file(inode)?;
            file.contents.set_length(length);
            let freed = file.allocated.saturating_sub(length);
            file.allocated -= freed;
            let created_path = file.created_path.clone();
            state.free_space(&created_path, freed);
            Ok(())
        })
    }

    pub(crate) fn reserve(&self, offset: u64, length: u64) -> io::Result<()> {
        self.with_writable(|state, inode| {
            let end = offset + length;
            let before = state.file(inode)?.allocated;
            let reached = state.allocate(inode, end)?;
            if reached < end {
                let file = state.file(inode)?;
                file.allocated = before;
                let created_path = file.created_path.clone();
                state.free_space(&created_path, reached - before);
                return Err(error(libc::ENOSPC));
            }
            let contents = &mut state.file(inode)?.contents;
            contents.set_length(contents.length().max(end));
            Ok(())
        })
    }

    pub(crate) fn try_lock(&self) -> io::Result<bool> {
        self.with(|state, inode, _| {
            let owner = &mut state.file(inode)?.locked_by;
            Ok(*owner.get_or_insert(self.number) == self.number)
        })
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        self.with(|state, inode, path| {
            state.begin_change(path)?;
            let failure = state.faults_of(path).and_then(|faults| faults.sync_error);
            let contents = &mut state.file(inode)?.contents;
            match failure {
                Some(number) => {
                    contents.fail_sync();
                    Err(error(number))
                }
                None => {
                    contents.sync();
                    Ok(())
                }
            }
        })
    }
}

impl Drop for File {
    fn drop(&mut self) {
        self.disk.state.lock().close(self.number);
    }
}
