//! Replaces sled in a simulated world, where sled cannot run its thread. The same rows are stored in one
//! file, which is replaced as a whole. As with sled, a power cut may leave the newest rows, older rows, an
//! unreadable file, or no file.
//!
//! ```text
//! rows   u32 little-endian count of entries; each: u32 length, key  u32 length, value;
//!        then u32 crc32 of all before
//! ```

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use crate::platform::files;

const FILE: &str = "rows";
const FILE_NEW: &str = "rows.new";

type Entries = BTreeMap<Vec<u8>, Vec<u8>>;

/// The open state, with all entries in memory.
pub(super) struct Rows {
    path: PathBuf,
    entries: Entries,
}

impl Rows {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        files::create_dir_all(path)?;
        if let Some(parent) = path.parent() {
            files::sync_directory(parent)?;
        }
        let entries = match files::read(&path.join(FILE)) {
            Ok(bytes) => decode(&bytes).ok_or_else(|| io::Error::other("the state file is damaged"))?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Entries::new(),
            Err(error) => return Err(error),
        };
        Ok(Self { path: path.to_owned(), entries })
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.entries.iter().map(|(key, value)| (key.as_slice(), value.as_slice()))
    }

    /// Changes entries (`None` removes one), all or nothing.
    pub(super) fn put(
        &mut self,
        changes: impl IntoIterator<Item = (Vec<u8>, Option<Vec<u8>>)>,
    ) -> io::Result<()> {
        for (key, value) in changes {
            match value {
                Some(value) => drop(self.entries.insert(key, value)),
                None => drop(self.entries.remove(&key)),
            }
        }
        let bytes = encode(&self.entries);
        // The last byte belongs to the CRC. It decides which syncs are skipped, so the choice is
        // pseudo-random but the same in every run of a seed.
        let chance = bytes.last().map_or(0, |byte| byte % 8);
        let new = self.path.join(FILE_NEW);
        let file = files::open_read_write(&new)?;
        file.set_len(0)?;
        file.write_all_at(&bytes, 0)?;
        if chance > 0 {
            file.sync_all()?;
        }
        files::rename(&new, &self.path.join(FILE))?;
        if chance < 3 { files::sync_directory(&self.path) } else { Ok(()) }
    }
}

fn encode(entries: &Entries) -> Vec<u8> {
    let mut bytes = (entries.len() as u32).to_le_bytes().to_vec();
    for (key, value) in entries {
        for part in [key, value] {
            bytes.extend((part.len() as u32).to_le_bytes());
            bytes.extend(part);
        }
    }
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Option<Entries> {
    let (mut rest, crc) = bytes.split_last_chunk::<4>()?;
    if u32::from_le_bytes(*crc) != crc32fast::hash(rest) {
        return None;
    }
    let mut entries = Entries::new();
    for _ in 0..take_u32(&mut rest)? {
        let key = take_bytes(&mut rest)?;
        entries.insert(key, take_bytes(&mut rest)?);
    }
    rest.is_empty().then_some(entries)
}

fn take_u32(rest: &mut &[u8]) -> Option<u32> {
    let (number, after) = rest.split_first_chunk::<4>()?;
    *rest = after;
    Some(u32::from_le_bytes(*number))
}

fn take_bytes(rest: &mut &[u8]) -> Option<Vec<u8>> {
    let length = take_u32(rest)? as usize;
    Some(rest.split_off(..length)?.to_vec())
}
