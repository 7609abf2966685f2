//! The dense form: six bits for each register, the lowest bits first. So four registers take three bytes.

use super::estimate::Histogram;
use super::registers::{REGISTERS, Registers};

/// Size of all registers in bytes.
pub const BYTES: usize = REGISTERS * 6 / 8;

const MASK: u32 = 0x3f;

fn joined([low, middle, high]: [u8; 3]) -> u32 {
    u32::from_le_bytes([low, middle, high, 0])
}

fn of_group(group: [u8; 3]) -> [u8; 4] {
    let joined = joined(group);
    [0, 6, 12, 18].map(|shift| (joined >> shift & MASK) as u8)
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

/// All ranks, in order.
pub fn ranks(bytes: &[u8]) -> impl Iterator<Item = u8> {
    bytes.as_chunks::<3>().0.iter().flat_map(|group| of_group(*group))
}

/// Number of registers with each rank.
pub fn histogram(bytes: &[u8]) -> Histogram {
    let mut histogram = [0; 64];
    for group in bytes.as_chunks::<3>().0 {
        of_group(*group).iter().for_each(|rank| histogram[usize::from(*rank)] += 1);
    }
    histogram
}

/// Appends all registers to `bytes`.
pub fn append(registers: &Registers, bytes: &mut Vec<u8>) {
    for ranks in registers.as_chunks::<4>().0 {
        let joined = ranks.iter().rev().fold(0, |joined, rank| joined << 6 | u32::from(*rank));
        bytes.extend_from_slice(&joined.to_le_bytes()[..3]);
    }
}
