//! The interface to an object storage: named objects, each written as a whole. Every call blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use holdfast_storage::platform::locks::Mutex;

use crate::error::{Result, damaged};

/// An object in a listing.
#[derive(Clone, Debug)]
pub struct Listed {
    /// Its whole name.
    pub name: String,
    /// Its size.
    pub bytes: u64,
    /// When it was written, by the storage's clock, ms since 1970. `None` if the storage has no clock.
    pub written_ms: Option<u64>,
}

/// An object storage. An error means that the storage did not answer, or refused the request.
pub trait Objects: Send + Sync {
    /// Writes an object. It is durable, and in every listing, when this returns.
    fn put(&self, name: &str, bytes: Vec<u8>) -> Result<()>;

    /// Reads an object, or a part of it. Returns `None` if there is no such object.
    fn get(&self, name: &str, part: Option<Range<u64>>) -> Result<Option<Bytes>>;

    /// All objects below a folder whose names are greater than `after`, in the order of their names.
    fn list(&self, folder: &str, after: &str) -> Result<Vec<Listed>>;

    /// The names of the top-level folders.
    fn folders(&self) -> Result<Vec<String>>;

    /// Deletes an object, if it exists.
    fn delete(&self, name: &str) -> Result<()>;

    /// Deletes the remains of uploads below a folder that were interrupted before this time, ms since 1970.
    /// They hold data but appear in no listing.
    fn delete_unfinished(&self, _folder: &str, _before_ms: u64) -> Result<()> {
        Ok(())
    }

    /// As [`Self::get`], for an object that must exist.
    fn read(&self, name: &str, part: Option<Range<u64>>) -> Result<Bytes> {
        self.get(name, part)?.ok_or_else(|| damaged(name, "the object is missing"))
    }
}

/// Objects in memory, for the simulation. The in-memory storage of `object_store` is not used, because it
/// needs an async runtime.
#[derive(Default)]
pub struct InMemory(Mutex<BTreeMap<String, Bytes>>);

impl Objects for InMemory {
    fn put(&self, name: &str, bytes: Vec<u8>) -> Result<()> {
        self.0.lock().insert(name.to_owned(), bytes.into());
        Ok(())
    }

    fn get(&self, name: &str, part: Option<Range<u64>>) -> Result<Option<Bytes>> {
        let cut = |bytes: &Bytes| {
            let within = |offset: u64| offset.min(bytes.len() as u64) as usize;
            part.map_or_else(|| bytes.clone(), |part| bytes.slice(within(part.start)..within(part.end)))
        };
        Ok(self.0.lock().get(name).map(cut))
    }

    fn list(&self, folder: &str, after: &str) -> Result<Vec<Listed>> {
        let (all, prefix) = (self.0.lock(), format!("{folder}/"));
        let below = all.range(prefix.clone()..).take_while(|(name, _)| name.starts_with(&prefix));
        let listed = |(name, bytes): (&String, &Bytes)| Listed {
            name: name.clone(),
            bytes: bytes.len() as u64,
            written_ms: None,
        };
        Ok(below.filter(|(name, _)| name.as_str() > after).map(listed).collect())
    }

    fn folders(&self) -> Result<Vec<String>> {
        let all = self.0.lock();
        let folders: BTreeSet<&str> = all.keys().filter_map(|name| Some(name.split_once('/')?.0)).collect();
        Ok(folders.into_iter().map(str::to_owned).collect())
    }

    fn delete(&self, name: &str) -> Result<()> {
        self.0.lock().remove(name);
        Ok(())
    }
}
