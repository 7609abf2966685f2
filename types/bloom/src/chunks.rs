//! The chunks of BF.SCANDUMP and BF.LOADCHUNK. The first chunk is the filter's header, and each further chunk
//! is a run of its blocks. A chunk's *iterator* is the number of items up to the end of the chunk, so a chunk
//! that is repeated, left out or out of order is recognised.

use holdfast_extension::{ExtensionType, Invalid};

use crate::bits::BLOCK_BYTES;
use crate::filter::Filter;
use crate::format::Operation;

/// A chunk has at most this many blocks, which is less than 1 MiB.
const CHUNK_BLOCKS: usize = 256;

/// A piece of a dumped filter.
pub struct Chunk {
    /// The position after this chunk.
    pub iterator: usize,
    /// The chunk's contents.
    pub bytes: Vec<u8>,
}

/// The chunk that follows the position `iterator`; `None` at the end. The first position is 0.
pub fn after(filter: &Filter, iterator: usize) -> Option<Chunk> {
    let end = if iterator == 0 { 1 } else { iterator.saturating_add(CHUNK_BLOCKS).min(filter.item_count()) };
    let items = Vec::from_iter((iterator..end).map(|index| filter.item(index)));
    (iterator < end).then(|| Chunk { iterator: end, bytes: items.concat() })
}

/// The operation that loads a chunk into `filter`, or that creates a filter from the first chunk.
///
/// # Errors
/// When the bytes are not the chunk that has to come next.
pub fn load(filter: Option<&Filter>, iterator: usize, bytes: &[u8]) -> Result<Vec<u8>, Invalid> {
    let is_next = |filter: &Filter| {
        filter.takes_blocks_of(bytes.len())
            && iterator == filter.item_count() + bytes.len().div_ceil(BLOCK_BYTES)
    };
    match filter {
        None if iterator == 1 => Filter::from_header(bytes).map(|_| Operation::LoadHeader(bytes).to_bytes()),
        Some(filter) if is_next(filter) => Ok(Operation::LoadBlocks(bytes).to_bytes()),
        None | Some(_) => Err(Invalid),
    }
}
