//! The dense form: six bits for each register, the lowest bits first. So four registers take three bytes.

use holdfast_storage::platform::vectors::with_wide_vectors;

use super::registers::{REGISTERS, Registers};

/// Size of all registers in bytes.
pub const BYTES: usize = REGISTERS * 6 / 8;

const MASK: u32 = 0x3f;

#[inline(always)]
fn joined([low, middle, high]: [u8; 3]) -> u32 {
    u32::from_le_bytes([low, middle, high, 0])
}

/// Decodes the four ranks that are packed into three bytes. The bits are shifted within one word, so that the
/// compiler can vectorise the code.
#[inline(always)]
fn of_group(group: [u8; 3]) -> [u8; 4] {
    let word = joined(group);
    (word & MASK | word << 2 & MASK << 8 | word << 4 & MASK << 16 | word << 6 & MASK << 24).to_le_bytes()
}

/// The rank of one register.
pub fn rank(bytes: &[u8], index: usize) -> u8 {
    of_group(bytes.as_chunks::<3>().0[index / 4])[index % 4]
}

/// Sets the rank of one register.
pub fn set_rank(bytes: &mut [u8], index: usize, rank: u8) {
    let group = &mut bytes.as_chunks_mut::<3>().0[index / 4];
    let shift = index % 4 * 6;
    let [low, middle, high, _] = (joined(*group) & !(MASK << shift) | u32::from(rank) << shift).to_le_bytes();
    *group = [low, middle, high];
}

/// Raises each of `registers` to the rank that it has in `bytes`, if that is higher.
pub fn merge_into(bytes: &[u8], registers: &mut Registers) {
    let mut ranks = [0; REGISTERS];
    with_wide_vectors(|| {
        for (ranks, group) in ranks.as_chunks_mut().0.iter_mut().zip(bytes.as_chunks().0) {
            *ranks = of_group(*group);
        }
    });
    with_wide_vectors(|| {
        registers.iter_mut().zip(&ranks).for_each(|(known, rank)| *known = *rank.max(known))
    });
}

/// Writes all registers to `bytes`.
pub fn write(registers: &Registers, bytes: &mut [u8]) {
    with_wide_vectors(|| {
        for (group, ranks) in bytes.as_chunks_mut().0.iter_mut().zip(registers.as_chunks().0) {
            let word = u32::from_le_bytes(*ranks);
            let joined =
                word & MASK | word >> 2 & MASK << 6 | word >> 4 & MASK << 12 | word >> 6 & MASK << 18;
            *group = [joined as u8, (joined >> 8) as u8, (joined >> 16) as u8];
        }
    });
}
