//! The sparse form, for few elements: runs of registers with the same rank.
//!
//! ```text
//! 00llllll            l + 1 registers without an element
//! 01llllll llllllll   the same, up to 16,384 of them
//! 1rrrrrll            l + 1 registers of rank r + 1
//! ```

use super::estimate::Histogram;
use super::registers::REGISTERS;

/// Highest rank that a run can have.
pub const RANK_MAX: u8 = 32;

const SHORT_MAX: usize = 64;
const RANKED_MAX: usize = 4;

/// Neighbouring registers with the same rank.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Run {
    /// The registers' rank. 0: no element belongs to them.
    pub rank: u8,
    /// Number of registers.
    pub registers: usize,
    /// Size of the run in bytes.
    pub bytes: usize,
}

impl Run {
    /// The run that begins at `offset`. As in Redis, a missing second byte counts as 0.
    fn at(bytes: &[u8], offset: usize) -> Option<Self> {
        let first = *bytes.get(offset)?;
        Some(match first >> 6 {
            0 => Self { rank: 0, registers: usize::from(first) + 1, bytes: 1 },
            1 => {
                let second = bytes.get(offset + 1).copied().unwrap_or(0);
                let registers = usize::from(first & 0x3f) << 8 | usize::from(second);
                Self { rank: 0, registers: registers + 1, bytes: 2 }
            }
            _ => Self { rank: (first >> 2 & 0x1f) + 1, registers: usize::from(first & 3) + 1, bytes: 1 },
        })
    }
}

/// All runs, in order.
pub fn runs(bytes: &[u8]) -> impl Iterator<Item = Run> {
    let mut offset = 0;
    std::iter::from_fn(move || {
        let run = Run::at(bytes, offset)?;
        offset += run.bytes;
        Some(run)
    })
}

/// Appends a run. If `rank` is not 0, `registers` must not exceed four.
pub fn append(bytes: &mut Vec<u8>, rank: u8, registers: usize) {
    match (rank, registers) {
        (_, 0) => {}
        (0, ..=SHORT_MAX) => bytes.push(registers as u8 - 1),
        (0, _) => bytes.extend_from_slice(&(0x4000 | (registers - 1) as u16).to_be_bytes()),
        _ => bytes.push(ranked(rank, registers)),
    }
}

fn ranked(rank: u8, registers: usize) -> u8 {
    debug_assert!((1..=RANK_MAX).contains(&rank) && (1..=RANKED_MAX).contains(&registers));
    0x80 | (rank - 1) << 2 | (registers as u8 - 1)
}

/// The result of [`raise`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Raised {
    /// The register has the new rank.
    Yes,
    /// The register had this rank already, or a higher one.
    WasHigher,
    /// The runs would take more bytes than allowed.
    TooLong,
    /// No run contains the register.
    Corrupted,
}

/// Raises register `index` to `rank`, which must not exceed [`RANK_MAX`]. The runs begin at `start`, and
/// `bytes` may grow to `bytes_max`.
pub fn raise(bytes: &mut Vec<u8>, start: usize, index: usize, rank: u8, bytes_max: usize) -> Raised {
    let mut offset = start;
    let mut previous = start;
    let mut first = 0;
    let run = loop {
        let Some(run) = Run::at(bytes, offset) else { return Raised::Corrupted };
        if index < first + run.registers {
            break run;
        }
        previous = offset;
        offset += run.bytes;
        first += run.registers;
    };
    if run.rank >= rank {
        return Raised::WasHigher;
    }
    let mut parts = Vec::with_capacity(5);
    append(&mut parts, run.rank, index - first);
    append(&mut parts, rank, 1);
    append(&mut parts, run.rank, first + run.registers - index - 1);
    if parts.len() > run.bytes && bytes.len() - run.bytes + parts.len() > bytes_max {
        return Raised::TooLong;
    }
    let end = bytes.len().min(offset + run.bytes);
    bytes.splice(offset..end, parts);
    join(bytes, previous);
    Raised::Yes
}

/// Joins neighbouring runs of the same rank. Like Redis, it looks at five runs from `offset` on, so that both
/// servers store the same bytes.
fn join(bytes: &mut Vec<u8>, mut offset: usize) {
    for _ in 0..5 {
        let Some(run) = Run::at(bytes, offset) else { return };
        let next = Run::at(bytes, offset + run.bytes);
        match next {
            Some(next)
                if run.rank > 0 && next.rank == run.rank && run.registers + next.registers <= RANKED_MAX =>
            {
                bytes[offset] = ranked(run.rank, run.registers + next.registers);
                bytes.remove(offset + 1);
            }
            _ => offset += run.bytes,
        }
    }
}

/// Number of registers with each rank. `None` when the runs do not add up to `REGISTERS`.
pub fn histogram(bytes: &[u8]) -> Option<Histogram> {
    let mut histogram = [0; 64];
    let mut registers = 0;
    for run in runs(bytes) {
        histogram[usize::from(run.rank)] += run.registers as u32;
        registers += run.registers;
    }
    (registers == REGISTERS).then_some(histogram)
}
