//! A dataset snapshot: all data as of one point in time, which is read while commands continue, and a file
//! that holds the snapshot until it is sent.

use std::collections::BTreeMap;
use std::io;

use holdfast_ids::{DatabaseId, SlotId};

use super::state::Store;
use crate::checkpoint::slot_snapshots::COPY_STEP_BYTES;
use crate::log::{AppendError, ReplyPoint};
use crate::platform::files;
use crate::slots::Scratch;
use crate::slots::copy::CopyNumber;
use crate::slots::in_flight::{self, Returning};
use crate::types::value_format::{self, ValueFault};
use crate::types::{Value, ValueRef};

/// Why there is no snapshot now.
#[derive(Debug, thiserror::Error)]
pub enum DatasetSnapshotError {
    /// This replica's slots lack some records of its log.
    #[error("this node is catching up with its master")]
    Incomplete,
    /// A slot is migrating, so the same keys may be in two shards.
    #[error("slots are moving")]
    Moving,
    /// A slot was emptied before the snapshot had read it.
    #[error("the data were flushed or replaced while the snapshot was being taken")]
    Replaced,
    /// Memory may have changes that the log lacks.
    #[error(transparent)]
    Log(#[from] AppendError),
    /// A part of a value cannot be read. That is a bug.
    #[error(transparent)]
    Value(#[from] ValueFault),
    /// The temporary file cannot be written or read.
    #[error("cannot write or read a temporary file in the node's directory: {0}")]
    File(#[from] io::Error),
}

/// The data as of one point in time. If a command changes data that were not read yet, the old data are kept
/// in memory until they are read.
pub struct DatasetSnapshot<'s> {
    store: &'s Store,
    /// The slots that were not read to their end.
    copies: Vec<(SlotId, CopyNumber)>,
    /// The snapshot reflects the log up to this point. It must not be sent before the log is committed up to
    /// here.
    pub point: ReplyPoint,
    /// The elements that were in flight (popped, but not yet confirmed), by the database and name of their
    /// list.
    pub returning: BTreeMap<(DatabaseId, Vec<u8>), Returning>,
}

impl Store {
    /// Begins a snapshot as of now. Locks all slots for a moment, so call it on a thread that may wait.
    ///
    /// # Errors
    /// When the data are incomplete, a slot is migrating, or the log has failed.
    pub fn dataset_snapshot(&self) -> Result<DatasetSnapshot<'_>, DatasetSnapshotError> {
        let (all, mut scratch): (Vec<SlotId>, _) = (SlotId::all().collect(), Scratch::default());
        // Lock and unlock all slots once, only to wait until long commands have finished. The second `lock`
        // should not have to wait, because it runs with `receiving` held, which stops a replica from
        // appending to its log.
        drop(self.lock(&all, 0, &mut scratch));
        let received = self.receiving.lock();
        let mut held = self.lock(&all, 0, &mut scratch);
        if !self.is_complete() || !received.waiting.is_empty() {
            return Err(DatasetSnapshotError::Incomplete);
        }
        if held.has_moving() {
            return Err(DatasetSnapshotError::Moving);
        }
        let point = ReplyPoint { lsn: self.log.end().lsn, reply_period: held.reply_period() };
        let returning = all.iter().flat_map(|id| in_flight::returning(held.slot(*id))).collect();
        let snapshot = DatasetSnapshot { store: self, copies: held.begin_copies(), point, returning };
        drop((held, received));
        self.log.write_up_to(point.lsn)?;
        self.check_log()?;
        Ok(snapshot)
    }

    /// An empty file on the log's disk. It has no name, so it is gone when it is dropped or the process ends.
    /// One thread at a time may call this.
    ///
    /// # Errors
    /// When the operating system reports an error.
    pub fn temporary_file(&self) -> io::Result<TemporaryFile> {
        // Recreate the data directory if it is missing, because an export is needed most when the directory
        // was deleted.
        files::create_dir_all(self.directory.root())?;
        let path = self.directory.root().join("temporary");
        if files::exists(&path)? {
            files::remove_file(&path)?;
        }
        let file = files::create_new_private(&path)?;
        files::remove_file(&path)?;
        Ok(TemporaryFile { file, length: 0 })
    }
}

impl DatasetSnapshot<'_> {
    /// Calls `each` with the database, the name, the value and the expiry time of every key, also of those
    /// that have expired. No slot is locked during a call.
    ///
    /// # Errors
    /// The first error of `each`, or when a slot was emptied before it was read.
    pub fn read<E: From<DatasetSnapshotError>>(
        mut self,
        mut each: impl FnMut(DatabaseId, &[u8], &SnapshotValue<'_>, Option<u64>) -> Result<(), E>,
    ) -> Result<(), E> {
        // Large values arrive in parts, interleaved with other values. The parts wait in a file until no
        // value is incomplete.
        let mut file = self.store.temporary_file().map_err(DatasetSnapshotError::File)?;
        let (mut waiting, mut parts) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        while let Some(&(id, copy)) = self.copies.last() {
            let stepped = self.store.slots.with_fairly(id, |slot| {
                slot.copy_more(copy, COPY_STEP_BYTES, &mut |database, key, expiry_ms, value, is_more| {
                    parts.push((database, key.to_vec(), value.into_owned(), expiry_ms, is_more));
                })
            });
            let stepped = stepped.ok_or(DatasetSnapshotError::Replaced)?;
            let closed = parts.len().saturating_sub(stepped.has_open_values.into());
            for (index, (database, key, part, expiry_ms, is_more)) in parts.drain(..).enumerate() {
                if index < closed && !is_more {
                    let value = value_format::decode(&part).map_err(DatasetSnapshotError::from)?;
                    drop(part);
                    each(database, &key, &SnapshotValue::Whole(value), expiry_ms)?;
                } else {
                    waiting.entry((database, key, expiry_ms)).or_default().push((file.length, part.len()));
                    file.append(self.store, &part).map_err(DatasetSnapshotError::File)?;
                }
            }
            if !stepped.has_open_values {
                for ((database, key, expiry_ms), places) in std::mem::take(&mut waiting) {
                    each(database, &key, &SnapshotValue::of(database, &file, &places)?, expiry_ms)?;
                }
                file.length = 0;
            }
            if stepped.is_done {
                self.copies.pop();
            }
        }
        Ok(())
    }
}

/// A value of a snapshot.
pub enum SnapshotValue<'f> {
    /// A value that is held in memory as a whole: a small value, a value of the system database, or a stream
    /// or a value of an extension type, whose parts are not valid values by themselves.
    Whole(Value),
    /// The offsets and lengths of the parts in a file.
    Parts(&'f TemporaryFile, &'f [(u64, usize)]),
}

impl<'f> SnapshotValue<'f> {
    fn of(
        database: DatabaseId,
        file: &'f TemporaryFile,
        places: &'f [(u64, usize)],
    ) -> Result<Self, DatasetSnapshotError> {
        let read = |&(offset, length)| file.read(offset, length);
        let mut value = value_format::decode(&read(&places[0])?)?;
        if places.len() > 1
            && database != DatabaseId::SYSTEM
            && !matches!(value, Value::Stream(_) | Value::Extension(_))
        {
            return Ok(Self::Parts(file, places));
        }
        for place in &places[1..] {
            value = value_format::append_part(value, &read(place)?)?;
        }
        Ok(Self::Whole(value))
    }

    /// The value, if it is in memory.
    pub fn whole(&self) -> Option<ValueRef<'_>> {
        if let Self::Whole(value) = self { Some(value.as_ref()) } else { None }
    }

    /// Calls `each` with each part of the value. Every part is a value of the same type, and together the
    /// parts contain all items.
    ///
    /// # Errors
    /// The first error of `each`, or when the file cannot be read.
    pub fn for_each_part(&self, mut each: impl FnMut(ValueRef<'_>) -> io::Result<()>) -> io::Result<()> {
        match self {
            Self::Whole(value) => each(value.as_ref()),
            Self::Parts(file, places) => places.iter().try_for_each(|&(offset, length)| {
                each(value_format::decode(&file.read(offset, length)?).map_err(io::Error::other)?.as_ref())
            }),
        }
    }
}

impl Drop for DatasetSnapshot<'_> {
    fn drop(&mut self) {
        for &(id, copy) in &self.copies {
            self.store.slots.with(id, |slot| slot.end_copy(copy));
        }
    }
}

/// See [`Store::temporary_file`].
pub struct TemporaryFile {
    file: files::File,
    length: u64,
}

impl TemporaryFile {
    /// Its length in bytes.
    pub fn length(&self) -> u64 {
        self.length
    }

    /// Appends bytes.
    ///
    /// # Errors
    /// `StorageFull` when the bytes would take disk space that the store's log and its next checkpoint need.
    pub fn append(&mut self, store: &Store, bytes: &[u8]) -> io::Result<()> {
        let (free, needed) = match store.disk_space() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                (files::free_bytes(store.directory.root())?, 0)
            }
            space => space?,
        };
        if free < needed + bytes.len() as u64 {
            let text = format!("{free} bytes are free, and the log and the next checkpoint need {needed}");
            return Err(io::Error::new(io::ErrorKind::StorageFull, text));
        }
        self.file.write_all_at(bytes, self.length)?;
        self.length += bytes.len() as u64;
        Ok(())
    }

    /// Up to `most` bytes from `offset` on.
    ///
    /// # Errors
    /// When the operating system reports an error.
    pub fn read(&self, offset: u64, most: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; self.length.saturating_sub(offset).min(most as u64) as usize];
        self.file.read_exact_at(&mut bytes, offset)?;
        Ok(bytes)
    }
}
