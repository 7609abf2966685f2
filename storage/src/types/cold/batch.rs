//! Collects short pieces of data, so that one write gives each of them a place of its own.

use super::place::Place;
use super::store::store;

/// A batch should be written once it has this many bytes.
const FULL_BYTES: usize = 256 << 10;

/// Pieces that wait to be written. Each has a `T` that tells the caller what the piece belongs to.
pub(crate) struct Batch<T> {
    bytes: Vec<u8>,
    lengths: Vec<u32>,
    owners: Vec<T>,
}

impl<T> Batch<T> {
    pub(crate) fn new() -> Self {
        Self { bytes: Vec::new(), lengths: Vec::new(), owners: Vec::new() }
    }

    /// Adds the piece that `append` appends to the vector. A piece must be shorter than 4 GiB.
    pub(crate) fn add(&mut self, owner: T, append: impl FnOnce(&mut Vec<u8>)) {
        let start = self.bytes.len();
        append(&mut self.bytes);
        self.lengths.push((self.bytes.len() - start).try_into().expect("a piece is shorter than 4 GiB"));
        self.owners.push(owner);
    }

    /// The total length of the pieces.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Whether the batch should be written before more is added.
    pub(crate) fn is_full(&self) -> bool {
        self.bytes.len() >= FULL_BYTES
    }

    /// Writes the pieces, and empties the batch. Returns no places if the write has failed, so the data must
    /// stay where they are.
    pub(crate) fn write(&mut self) -> impl Iterator<Item = (T, Place)> + use<T> {
        let places =
            if self.owners.is_empty() { None } else { store().write_divided(&self.bytes, &self.lengths) };
        self.bytes.clear();
        self.lengths.clear();
        std::mem::take(&mut self.owners).into_iter().zip(places.unwrap_or_default())
    }
}
