//! FORMAT: the header file of a data directory, which says to which node and shard the directory belongs.
//!
//! ```text
//! node, 232 bytes, little-endian:
//!  +0  8 bytes magic "HFNODE\0\0"     +8 u16 format level: the directory has nothing of a higher one
//!  +10 u8 1: the node has been in a metadata group, so an empty metadata/ is a loss; 0: not yet, or not known
//!  +11 u8 1: the node has begun a log, so an empty wal/ is a loss; 0: not yet, or not known
//!  +12 u16 images/ has snapshots of at least this many slots; 0: not known
//!  +14 u8 1: all that the node has acknowledged is on its disk, whatever the boot id says; +15 1 byte zero
//!  +16 20 bytes node id               +36 20 bytes shard id
//!  +56 u64 incarnation                +64 16 bytes boot id of the machine when the log was last known to be complete;
//!                                     all 0xff: the node stopped with everything on its disk
//!                                     all 0xfe: the log was begun anew, and has not caught up since
//!  +80 u64 snapshots from: snapshot files with a lower number are void, whatever the manifest says
//!  +88 u64 covered lsn: every record of the shard's log below it is in the snapshot files; the log may begin there
//!  +96 u32 1: incomplete, the data must be copied from a master; 2: outdated, the cluster knows a later start of this node than
//!     these data are from; 0: complete
//!  +100 15 × u64 the starts before this one, newest first, back to the last that the cluster is known to have recorded; 0: none
//!  +220 u64 the numbers of the files with the newest snapshots, one for each slot, add up to at least this
//!  +228 u32 crc32 of bytes 0..228
//! ```
//!
//! The header is always replaced as a whole: written to `node.new`, synced, renamed, directory synced.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use holdfast_ids::{BootId, FormatLevel, Incarnation, Lsn, NEEDS_NEWER, NodeId, ShardId};

use crate::platform::files;

const HEADER_SIZE: usize = 232;
/// The header stores the incarnations of at most this many earlier starts of the node.
const EARLIER_STARTS: usize = 15;

const MAGIC: [u8; 8] = *b"HFNODE\0\0";
const MAGIC_AT: Range<usize> = 0..8;
const VERSION: Range<usize> = MAGIC_AT.end..MAGIC_AT.end + 2;
const IN_GROUP: usize = VERSION.end;
const HAS_LOG: usize = IN_GROUP + 1;
const SNAPSHOTTED: Range<usize> = HAS_LOG + 1..HAS_LOG + 3;
const SYNCED: usize = SNAPSHOTTED.end;
const NODE: Range<usize> = SNAPSHOTTED.end + 2..SNAPSHOTTED.end + 22;
const SHARD: Range<usize> = NODE.end..NODE.end + 20;
const INCARNATION: Range<usize> = SHARD.end..SHARD.end + 8;
const BOOT: Range<usize> = INCARNATION.end..INCARNATION.end + 16;
const SNAPSHOTS_FROM: Range<usize> = BOOT.end..BOOT.end + 8;
const COVERED: Range<usize> = SNAPSHOTS_FROM.end..SNAPSHOTS_FROM.end + 8;
const INCOMPLETE: Range<usize> = COVERED.end..COVERED.end + 4;
const EARLIER: Range<usize> = INCOMPLETE.end..INCOMPLETE.end + 8 * EARLIER_STARTS;
const FILE_SUM: Range<usize> = EARLIER.end..EARLIER.end + 8;
const CRC: Range<usize> = FILE_SUM.end..FILE_SUM.end + 4;
const _: () = assert!(CRC.end == HEADER_SIZE);

const INCOMPLETE_DATA: u32 = 1;
const OUTDATED_DATA: u32 = 2;

pub(super) const HEADER_FILE: &str = "node";

/// To which node and shard the directory belongs, and the node's state that must survive a restart.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Identity {
    /// The node.
    pub node: NodeId,
    /// The shard whose log is in `wal/`.
    pub shard: ShardId,
    /// Number of the node's newest start.
    pub incarnation: Incarnation,
    /// The boot id of the machine when the log was last known to have everything that the node ever
    /// acknowledged. This field is set by the first start, by a start after a clean stop, and by
    /// [`super::DataDir::mark_log_complete`]. Other starts do not change it, because a process may end before
    /// its node has caught up after a power cut, and the next start must still see that the log may lack its
    /// end.
    pub boot: BootId,
    /// Slot snapshot files with a number below this one are invalid.
    pub snapshots_from: u64,
    /// Every record of the shard's log below this LSN is in the slot snapshot files.
    pub covered_lsn: Lsn,
    /// Log and slot snapshots are not the shard's complete data, because a copy from a master was begun and
    /// not finished.
    pub incomplete: bool,
    /// The cluster has recorded a later start (incarnation) of this node than the one that wrote this
    /// directory, so the data may lack acknowledged writes. The data are kept until a copy from a master
    /// replaces them.
    pub outdated: bool,
    /// The previous incarnations, newest first. The list reaches back at least to the newest incarnation that
    /// the cluster is known to have recorded.
    pub earlier: EarlierStarts,
    /// The node has been in a metadata group. If `metadata/` is empty nevertheless, its contents are lost.
    pub in_group: bool,
    /// The node has begun a log. If `wal/` is empty nevertheless, the log is lost.
    pub has_log: bool,
    /// Everything that the node has acknowledged is on its disk, so a power cut cannot have lost any of it.
    pub synced: bool,
    /// A summary of the slot snapshots, as a lower bound. It is used to detect lost snapshot files.
    pub snapshots: SlotSnapshotTally,
    /// Only a program that knows this format level may open the directory.
    pub format_level: FormatLevel,
}

/// A summary of the newest snapshots of all slots. A newer snapshot is in a file with a higher number, so
/// both numbers of the tally only grow, until all snapshots are invalidated. If the manifest's tally is lower
/// than the header's, the manifest is stale. If the tally of the snapshot files is lower than the header's,
/// files were lost.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct SlotSnapshotTally {
    /// Number of slots with a snapshot.
    pub slots: u16,
    /// The sum, over these slots, of the number of the file with the slot's newest snapshot.
    pub file_sum: u64,
}

impl SlotSnapshotTally {
    /// Whether this tally is at least `noted`. That is the case if it describes the same slot snapshots as
    /// `noted`, or newer ones.
    pub fn reaches(self, noted: Self) -> bool {
        self.slots >= noted.slots && self.file_sum >= noted.file_sum
    }
}

/// The incarnations (numbers of the node's starts) before the current one. They prove to the cluster that the
/// directory is not an old copy from before the node's last start.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct EarlierStarts([Incarnation; EARLIER_STARTS]);

impl EarlierStarts {
    /// A list with only this start.
    pub fn only(start: Incarnation) -> Self {
        Self::default().with(start)
    }

    /// Returns a list that contains `oldest`, and the incarnations of this list that are later than `oldest`.
    pub(super) fn since(self, oldest: Incarnation) -> Self {
        self.0.into_iter().rev().filter(|start| *start > oldest).fold(Self::only(oldest), Self::with)
    }

    /// Adds a newer start. The oldest start is always kept.
    pub(super) fn with(mut self, newer: Incarnation) -> Self {
        let moving = match self.iter().count() {
            EARLIER_STARTS => EARLIER_STARTS - 2,
            count => count,
        };
        self.0.copy_within(..moving, 1);
        self.0[0] = newer;
        self
    }

    /// The starts, newest first.
    pub fn iter(&self) -> impl Iterator<Item = Incarnation> {
        self.0.into_iter().take_while(|start| *start > Incarnation::ZERO)
    }
}

/// Why a data directory cannot be used. The directory is unchanged, unless the error is [`DataDirError::Io`].
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// Another process is using the directory.
    #[error(
        "data directory {path} is in use by process {pid}: stop that process first, or give this node a directory of its own"
    )]
    Locked {
        /// The directory.
        path: PathBuf,
        /// The process id in the lock file.
        pid: String,
    },
    /// A newer version of holdfast wrote the directory.
    #[error(
        "{path} has format level {found}, and this program knows up to {}: {NEEDS_NEWER}",
        FormatLevel::newest()
    )]
    Newer {
        /// The header file.
        path: PathBuf,
        /// Its format level.
        found: u16,
    },
    /// The header is valid, but was written by a build from before the first release.
    #[error(
        "{path} was written before version 1.0: start the program that wrote it, and copy its keys with holdfast import"
    )]
    Older {
        /// The header file.
        path: PathBuf,
    },
    /// The header cannot be read.
    #[error(
        "{path} is damaged ({what}); refusing to guess whose data this is. Restore this file of {HEADER_SIZE} bytes from a backup; or, where \
         another node has the data, move the node's whole directory away, start the node empty and add it as a new replica"
    )]
    Damaged {
        /// The header file.
        path: PathBuf,
        /// The fault that was found.
        what: &'static str,
    },
    /// There are data, but the header file is missing.
    #[error(
        "{path} is missing, but {found} holds data: restore it from a backup, or move the directory away; refusing to guess \
         whose data this is"
    )]
    HeaderMissing {
        /// The header file.
        path: PathBuf,
        /// The subdirectory that holds data.
        found: PathBuf,
    },
    /// Holdfast has not used the directory before, and it contains Redis's data files.
    #[error(
        "{found} is a Redis data file, which holdfast does not load at startup; refusing to start empty in the same directory. Give this node another `dir`"
    )]
    OfRedis {
        /// The file or directory of Redis that was found.
        found: PathBuf,
    },
    /// The directory has no header file.
    #[error("{path} is not a data directory: it has no file {HEADER_FILE:?}")]
    Missing {
        /// The directory.
        path: PathBuf,
    },
    /// The directory belongs to another node.
    #[error("data directory {path} belongs to node {found}, not to {expected}: check `dir`")]
    OtherNode {
        /// The directory.
        path: PathBuf,
        /// The node to which the directory belongs.
        found: NodeId,
        /// The node that tried to open the directory.
        expected: NodeId,
    },
    /// A file operation failed.
    #[error("{action} {path}: {source}")]
    Io {
        /// The operation, as a verb.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
}

pub(super) fn io_error<'a>(
    action: &'static str,
    path: &'a Path,
) -> impl FnOnce(io::Error) -> DataDirError + 'a {
    move |source| DataDirError::Io { action, path: path.to_owned(), source }
}

pub(super) fn encode_header(identity: &Identity) -> [u8; HEADER_SIZE] {
    let mut bytes = [0; HEADER_SIZE];
    bytes[MAGIC_AT].copy_from_slice(&MAGIC);
    bytes[VERSION].copy_from_slice(&identity.format_level.0.to_le_bytes());
    bytes[IN_GROUP] = u8::from(identity.in_group);
    bytes[HAS_LOG] = u8::from(identity.has_log);
    bytes[SYNCED] = u8::from(identity.synced);
    bytes[SNAPSHOTTED].copy_from_slice(&identity.snapshots.slots.to_le_bytes());
    bytes[FILE_SUM].copy_from_slice(&identity.snapshots.file_sum.to_le_bytes());
    bytes[NODE].copy_from_slice(&identity.node.0);
    bytes[SHARD].copy_from_slice(&identity.shard.0);
    bytes[INCARNATION].copy_from_slice(&identity.incarnation.0.to_le_bytes());
    bytes[BOOT].copy_from_slice(&identity.boot.0);
    bytes[SNAPSHOTS_FROM].copy_from_slice(&identity.snapshots_from.to_le_bytes());
    bytes[COVERED].copy_from_slice(&identity.covered_lsn.0.to_le_bytes());
    let state =
        if identity.incomplete { INCOMPLETE_DATA } else { u32::from(identity.outdated) * OUTDATED_DATA };
    bytes[INCOMPLETE].copy_from_slice(&state.to_le_bytes());
    for (start, bytes) in identity.earlier.0.iter().zip(bytes[EARLIER].as_chunks_mut::<8>().0) {
        bytes.copy_from_slice(&start.0.to_le_bytes());
    }
    let crc = crc32fast::hash(&bytes[..CRC.start]);
    bytes[CRC].copy_from_slice(&crc.to_le_bytes());
    bytes
}

fn decode_header(path: &Path, bytes: &[u8]) -> Result<Identity, DataDirError> {
    let damaged = |what| DataDirError::Damaged { path: path.to_owned(), what };
    // Every version of the header begins with the magic and the version number, and ends with the CRC.
    let (checked, crc) = bytes
        .split_last_chunk()
        .filter(|(checked, _)| checked.len() >= VERSION.end)
        .ok_or(damaged("its length is wrong"))?;
    if checked[MAGIC_AT] != MAGIC {
        return Err(damaged("it does not begin with the signature of a header file"));
    }
    if u32::from_le_bytes(*crc) != crc32fast::hash(checked) {
        return Err(damaged(if bytes.len() == HEADER_SIZE {
            "its crc32 differs"
        } else {
            "its length is wrong"
        }));
    }
    let found = u16::from_le_bytes([checked[VERSION.start], checked[VERSION.start + 1]]);
    if FormatLevel(found) > FormatLevel::newest() {
        return Err(DataDirError::Newer { path: path.to_owned(), found });
    }
    let bytes =
        <&[u8; HEADER_SIZE]>::try_from(bytes).map_err(|_| DataDirError::Older { path: path.to_owned() })?;
    Ok(Identity {
        format_level: FormatLevel(found),
        node: NodeId(field(bytes, NODE)),
        shard: ShardId(field(bytes, SHARD)),
        incarnation: Incarnation(u64::from_le_bytes(field(bytes, INCARNATION))),
        boot: BootId(field(bytes, BOOT)),
        snapshots_from: u64::from_le_bytes(field(bytes, SNAPSHOTS_FROM)),
        covered_lsn: Lsn(u64::from_le_bytes(field(bytes, COVERED))),
        incomplete: u32::from_le_bytes(field(bytes, INCOMPLETE)) == INCOMPLETE_DATA,
        outdated: u32::from_le_bytes(field(bytes, INCOMPLETE)) == OUTDATED_DATA,
        earlier: EarlierStarts(std::array::from_fn(|index| {
            let at = EARLIER.start + 8 * index;
            Incarnation(u64::from_le_bytes(field(bytes, at..at + 8)))
        })),
        in_group: bytes[IN_GROUP] != 0,
        has_log: bytes[HAS_LOG] != 0,
        synced: bytes[SYNCED] != 0,
        snapshots: SlotSnapshotTally {
            slots: u16::from_le_bytes(field(bytes, SNAPSHOTTED)),
            file_sum: u64::from_le_bytes(field(bytes, FILE_SUM)),
        },
    })
}

/// The bytes of a header field. `at` must have the length `N`.
fn field<const N: usize>(bytes: &[u8; HEADER_SIZE], at: Range<usize>) -> [u8; N] {
    let mut value = [0; N];
    value.copy_from_slice(&bytes[at]);
    value
}

pub(super) fn read_header(root: &Path) -> Result<Identity, DataDirError> {
    let path = root.join(HEADER_FILE);
    match files::read(&path) {
        Ok(bytes) => decode_header(&path, &bytes),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err(DataDirError::Missing { path: root.to_owned() })
        }
        Err(error) => Err(io_error("read", &path)(error)),
    }
}

pub(super) fn write_header(root: &Path, identity: &Identity) -> Result<(), DataDirError> {
    files::replace(root, HEADER_FILE, &encode_header(identity))
        .map_err(io_error("write", &root.join(HEADER_FILE)))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::data_dir::DataDir;

    #[test]
    fn a_known_header_has_the_bytes_it_had_in_version_1() {
        let identity = Identity {
            node: NodeId([0xaa; 20]),
            shard: ShardId([0xbb; 20]),
            incarnation: Incarnation(3),
            boot: BootId([0xcc; 16]),
            snapshots_from: 4,
            covered_lsn: Lsn(5),
            incomplete: false,
            outdated: false,
            earlier: EarlierStarts::only(Incarnation(2)),
            in_group: false,
            has_log: false,
            synced: false,
            snapshots: SlotSnapshotTally::default(),
            format_level: FormatLevel::FIRST,
        };
        let mut golden = b"HFNODE\0\0\x01\0\0\0\0\0\0\0".to_vec();
        golden.extend([0xaa; 20]);
        golden.extend([0xbb; 20]);
        golden.extend([3, 0, 0, 0, 0, 0, 0, 0]);
        golden.extend([0xcc; 16]);
        golden.extend([4, 0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0]);
        golden.extend([0; 14 * 8 + 8]);
        golden.extend(crc32fast::hash(&golden).to_le_bytes());
        assert_eq!(encode_header(&identity).as_slice(), golden);
        assert_eq!(decode_header(Path::new("node"), &golden).unwrap(), identity);
        let snapshots = SlotSnapshotTally { slots: 0x0102, file_sum: 0x0304 };
        let incomplete =
            Identity { incomplete: true, in_group: true, has_log: true, synced: true, snapshots, ..identity };
        golden[10..15].copy_from_slice(&[1, 1, 2, 1, 1]);
        golden[220..222].copy_from_slice(&[4, 3]);
        golden[INCOMPLETE].copy_from_slice(&[1, 0, 0, 0]);
        let crc = crc32fast::hash(&golden[..CRC.start]);
        golden[CRC].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(encode_header(&incomplete).as_slice(), golden);
        assert_eq!(decode_header(Path::new("node"), &golden).unwrap(), incomplete);
        let outdated = Identity { incomplete: false, outdated: true, ..incomplete };
        assert_eq!(decode_header(Path::new("node"), &encode_header(&outdated)).unwrap(), outdated);
    }

    #[test]
    fn of_many_earlier_starts_the_newest_and_the_oldest_stay() {
        let starts = (2..40)
            .fold(EarlierStarts::only(Incarnation(1)), |starts, start| starts.with(Incarnation(start)));
        let kept: Vec<u64> = starts.iter().map(|start| start.0).collect();
        assert_eq!(kept.len(), EARLIER_STARTS);
        assert_eq!((kept[0], kept[1], kept[EARLIER_STARTS - 1]), (39, 38, 1));
    }

    #[test]
    fn a_damaged_truncated_or_newer_header_is_reported_and_never_replaced() {
        let dir = tempfile::tempdir().unwrap();
        drop(DataDir::open_or_create(dir.path(), None).unwrap());
        let path = dir.path().join("node");
        let whole = fs::read(&path).unwrap();
        let refused = |bytes: &[u8]| {
            fs::write(&path, bytes).unwrap();
            let error = DataDir::open_or_create(dir.path(), None).unwrap_err();
            assert!(error.to_string().contains(path.to_str().unwrap()), "{error}");
            assert_eq!(fs::read(&path).unwrap(), bytes);
            error
        };
        for at in 0..whole.len() {
            let mut damaged = whole.clone();
            damaged[at] ^= 0x10;
            assert!(matches!(refused(&damaged), DataDirError::Damaged { .. }), "byte {at}");
        }
        assert!(matches!(refused(&whole[..40]), DataDirError::Damaged { .. }));
        assert!(matches!(refused(b""), DataDirError::Damaged { .. }));
        let mut newer = whole.clone();
        newer[VERSION].copy_from_slice(&FormatLevel::PLAYED.0.to_le_bytes());
        let crc = crc32fast::hash(&newer[..CRC.start]);
        newer[CRC].copy_from_slice(&crc.to_le_bytes());
        assert!(
            matches!(refused(&newer), DataDirError::Newer { found, .. } if found == FormatLevel::PLAYED.0)
        );
        let shorter = &whole[..FILE_SUM.start];
        let older = [shorter, &crc32fast::hash(shorter).to_le_bytes()].concat();
        assert!(refused(&older).to_string().contains("holdfast import"));
    }
}
