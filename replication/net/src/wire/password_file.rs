//! FORMAT: the file in which a lone node remembers which passwords are valid, and which are retired. This
//! record is not stored in the log, because a node on which only a password was set must still count as
//! empty.
//!
//! ```text
//! passwords    [the record, as a registry has it] in MessagePack | crc32 of that, little-endian
//! ```

use std::io;
use std::path::Path;
use std::sync::Arc;

use holdfast_cluster::registry::passwords::Passwords;
use holdfast_storage::platform::files;
use serde::{Deserialize, Serialize};

use super::body;

const FILE: &str = "passwords";

#[derive(Serialize, Deserialize)]
struct Contents {
    #[serde(with = "super::pack")]
    record: Arc<Passwords>,
}

/// Loads the record of passwords from the node's directory `root`. If the directory has none, returns the
/// record of a node without passwords.
///
/// # Errors
/// Why the file cannot be read, and what to do.
pub fn load(root: &Path) -> Result<Arc<Passwords>, String> {
    let path = root.join(FILE);
    let bytes = match files::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Arc::default()),
        read => read.map_err(|error| format!("cannot read {}: {error}", path.display()))?,
    };
    let checked = bytes.split_last_chunk().filter(|(rest, crc)| crc32fast::hash(rest).to_le_bytes() == **crc);
    checked.and_then(|(rest, _)| Some(body::decode::<Contents>(rest).ok()?.record)).ok_or_else(|| {
        format!(
            "{} is damaged. Check that this node's configuration files contain no old password, then delete the damaged file",
            path.display()
        )
    })
}

/// Saves the record, durably.
///
/// # Errors
/// When the file cannot be written. The previous file then stays in place.
pub fn save(root: &Path, record: Arc<Passwords>) -> io::Result<()> {
    let mut bytes = body::encode(&Contents { record }).map_err(io::Error::other)?;
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    files::replace(root, FILE, &bytes)
}

#[cfg(test)]
mod tests {
    use holdfast_test_support::{files::flip, samples};

    use super::*;

    #[test]
    fn a_record_has_the_bytes_of_the_sample_and_damage_is_noticed() {
        let root = tempfile::tempdir().unwrap();
        let record =
            Arc::new(Passwords { retired: vec![("shop".into(), "#ab".into())], ..Passwords::default() });
        save(root.path(), record.clone()).unwrap();
        samples::check("passwords", &[("file".to_owned(), std::fs::read(root.path().join(FILE)).unwrap())]);
        assert_eq!(load(root.path()), Ok(record));
        flip(&root.path().join(FILE), 6);
        assert!(load(root.path()).unwrap_err().contains("damaged"));
    }
}
