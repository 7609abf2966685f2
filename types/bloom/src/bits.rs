//! An array of bits in shared blocks. A clone shares all blocks, and setting a bit copies at most one block
//! and one group of pointers. So both stay cheap even for a large array.

use std::sync::Arc;

/// The size of every block except the last. Together with its reference counts, a block takes exactly 4 KiB,
/// so the allocator wastes nothing. A block is also an item of the stored value, so the size cannot change.
pub(crate) const BLOCK_BYTES: usize = 4080;
const GROUP_BLOCKS: usize = 256;
/// The memory that a block takes besides its bytes: the pointer to it, and its reference counts.
const BLOCK_OVERHEAD_BYTES: usize = size_of::<Block>() + 2 * size_of::<usize>();
const GROUP_OVERHEAD_BYTES: usize = size_of::<Group>() + size_of::<Vec<Block>>() + 2 * size_of::<usize>();
/// The most memory that setting one bit can copy.
pub(crate) const COPIED_BYTES_MAX: usize =
    BLOCK_BYTES + BLOCK_OVERHEAD_BYTES + GROUP_BLOCKS * size_of::<Block>() + GROUP_OVERHEAD_BYTES;

type Block = Arc<[u8]>;
type Group = Arc<Vec<Block>>;

/// Bit `n` is in byte `n / 8`, where it has the value `1 << n % 8`.
#[derive(Clone, Default)]
pub(crate) struct Bits {
    groups: Vec<Group>,
    bytes: usize,
}

/// The memory of an array of this many bytes, once none of its blocks is shared.
pub(crate) fn memory_of(bytes: usize) -> usize {
    let blocks = bytes.div_ceil(BLOCK_BYTES);
    bytes + blocks * BLOCK_OVERHEAD_BYTES + blocks.div_ceil(GROUP_BLOCKS) * GROUP_OVERHEAD_BYTES
}

impl Bits {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn block_count(&self) -> usize {
        self.bytes.div_ceil(BLOCK_BYTES)
    }

    pub(crate) fn block(&self, index: usize) -> &[u8] {
        &self.groups[index / GROUP_BLOCKS][index % GROUP_BLOCKS]
    }

    fn block_mut(&mut self, index: usize) -> &mut Block {
        &mut Arc::make_mut(&mut self.groups[index / GROUP_BLOCKS])[index % GROUP_BLOCKS]
    }

    /// Moves a block to newly allocated memory, and with a group's first block also the group. Whatever is
    /// shared stays where it is. Returns the number of copied bytes.
    pub(crate) fn relocate_block(&mut self, index: usize) -> usize {
        let group = &mut self.groups[index / GROUP_BLOCKS];
        let Some(blocks) = Arc::get_mut(group) else { return 0 };
        let block = &mut blocks[index % GROUP_BLOCKS];
        let mut bytes = 0;
        if Arc::strong_count(block) == 1 {
            *block = Block::from(&**block);
            bytes += block.len();
        }
        if index.is_multiple_of(GROUP_BLOCKS) {
            bytes += size_of_val(&blocks[..]);
            *group = Arc::new(blocks.clone());
        }
        bytes
    }

    pub(crate) fn is_set(&self, bit: u64) -> bool {
        let byte = (bit / 8) as usize;
        self.block(byte / BLOCK_BYTES)[byte % BLOCK_BYTES] & 1 << (bit % 8) != 0
    }

    pub(crate) fn set(&mut self, bit: u64) {
        if !self.is_set(bit) {
            let byte = (bit / 8) as usize;
            Arc::make_mut(self.block_mut(byte / BLOCK_BYTES))[byte % BLOCK_BYTES] |= 1 << (bit % 8);
        }
    }

    /// Appends a block. All earlier blocks must have the full size.
    pub(crate) fn push_block(&mut self, block: Block) {
        debug_assert!(self.bytes.is_multiple_of(BLOCK_BYTES) && (1..=BLOCK_BYTES).contains(&block.len()));
        self.bytes += block.len();
        match self.groups.last_mut() {
            Some(group) if group.len() < GROUP_BLOCKS => Arc::make_mut(group).push(block),
            _ => self.groups.push(Arc::new(vec![block])),
        }
    }

    /// Appends zeros until the array has this many bytes. The new blocks share their memory until bits are
    /// set in them, so even a huge layer is added without a pause for clearing memory.
    pub(crate) fn grow_to(&mut self, bytes: usize) {
        let end_of_last_block = bytes.min(self.bytes.next_multiple_of(BLOCK_BYTES));
        if end_of_last_block > self.bytes {
            let added = end_of_last_block - self.bytes;
            let last = self.block_mut(self.block_count() - 1);
            *last = last.iter().copied().chain(std::iter::repeat_n(0, added)).collect();
            self.bytes = end_of_last_block;
        }
        let mut zeros = None;
        while self.bytes + BLOCK_BYTES <= bytes {
            self.push_block(Arc::clone(zeros.get_or_insert_with(|| Block::from([0; BLOCK_BYTES]))));
        }
        if self.bytes < bytes {
            self.push_block(vec![0; bytes - self.bytes].into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bits_stay_where_they_are_while_the_array_grows() {
        let (mut bits, mut set) = (Bits::default(), Vec::new());
        for bytes in [1, 2, BLOCK_BYTES, BLOCK_BYTES + 1, 3 * BLOCK_BYTES + 7, 257 * BLOCK_BYTES + 1] {
            let first = 8 * bits.bytes() as u64;
            bits.grow_to(bytes);
            for bit in [first, 8 * bytes as u64 - 1] {
                bits.set(bit);
                set.push(bit);
            }
            assert_eq!(Vec::from_iter((0..8 * bytes as u64).filter(|bit| bits.is_set(*bit))), set);
        }
    }

    #[test]
    fn setting_a_bit_separates_one_block_and_one_group_from_a_clone() {
        let mut bits = Bits::default();
        bits.grow_to(1000 * BLOCK_BYTES);
        let clone = bits.clone();
        bits.set(8 * 300 * BLOCK_BYTES as u64);
        let separate = (0..1000).filter(|index| !std::ptr::eq(bits.block(*index), clone.block(*index)));
        assert_eq!(Vec::from_iter(separate), [300]);
        let shared = bits.groups.iter().zip(&clone.groups).map(|(one, other)| Arc::ptr_eq(one, other));
        assert_eq!(Vec::from_iter(shared), [true, false, true, true]);
    }
}
