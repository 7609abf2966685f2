//! FORMAT: the key with which the members of a cluster without `cluster-secret` authenticate each other. The
//! node that founds the cluster makes it, and a node that joins fetches it. No command shows it.
//!
//! ```text
//! metadata/member-key    32 random bytes, then their XXH3 as u64, little-endian
//! ```

use std::fmt::{self, Debug};
use std::io::{self, ErrorKind};
use std::path::Path;

use holdfast_storage::platform::files;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteArray;
use xxhash_rust::xxh3::xxh3_64;

use crate::platform;

const FILE: &str = "member-key";
/// Temporary file. The metadata group's log removes leftovers with such a name when it opens.
const NEW_FILE: &str = "member-key.new";

/// The key of one cluster.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct MemberKey(pub(super) ByteArray<32>);

impl Debug for MemberKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MemberKey")
    }
}

impl MemberKey {
    /// A new key.
    ///
    /// # Errors
    /// When the operating system gives no random bytes.
    pub fn random() -> io::Result<Self> {
        let mut bytes = [0; 32];
        platform::random::fill(&mut bytes)?;
        Ok(Self(bytes.into()))
    }

    fn encode(self) -> Vec<u8> {
        [&self.0[..], &xxh3_64(&*self.0).to_le_bytes()].concat()
    }

    /// The key in this directory of a metadata group; `None` if its cluster has none.
    ///
    /// # Errors
    /// When the file cannot be read, or is damaged.
    pub fn read(metadata: &Path) -> io::Result<Option<Self>> {
        let bytes = match files::read(&metadata.join(FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read?,
        };
        let key =
            bytes.first_chunk::<32>().map(|key| Self((*key).into())).filter(|key| key.encode() == bytes);
        let damaged =
            || io::Error::new(ErrorKind::InvalidData, "the file is damaged; copy it from another member");
        key.map(Some).ok_or_else(damaged)
    }

    /// Replaces the key in this directory, durably. Only the node's user can read it.
    ///
    /// # Errors
    /// When the file cannot be written or removed.
    pub fn write(key: Option<Self>, metadata: &Path) -> io::Result<()> {
        let (path, new) = (metadata.join(FILE), metadata.join(NEW_FILE));
        match key {
            None if files::exists(&path)? => files::remove_file(&path)?,
            None => return Ok(()),
            Some(key) => {
                if files::exists(&new)? {
                    files::remove_file(&new)?;
                }
                let file = files::create_new_private(&new)?;
                file.write_all_at(&key.encode(), 0)?;
                file.sync_all()?;
                files::rename(&new, &path)?;
            }
        }
        files::sync_directory(metadata)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_has_the_documented_file_and_damage_is_noticed() {
        let directory = tempfile::tempdir().unwrap();
        let (metadata, path) = (directory.path(), directory.path().join(FILE));
        MemberKey::write(Some(MemberKey([7; 32].into())), metadata).unwrap();
        let mut bytes = std::fs::read(&path).unwrap();
        assert_eq!(bytes, [&[7; 32][..], &xxh3_64(&[7; 32]).to_le_bytes()].concat());
        assert_eq!(*MemberKey::read(metadata).unwrap().unwrap().0, [7; 32]);
        bytes[3] ^= 1;
        std::fs::write(&path, bytes).unwrap();
        assert!(MemberKey::read(metadata).is_err());
        MemberKey::write(None, metadata).unwrap();
        assert!(MemberKey::read(metadata).unwrap().is_none());
    }
}
