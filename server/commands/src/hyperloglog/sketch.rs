//! A HyperLogLog as the bytes of a string. The format is Redis's:
//!
//! ```text
//! 0   "HYLL"
//! 4   0: the registers are dense, 1: they are sparse
//! 5   three bytes, not used
//! 8   the count as it was last computed, little-endian; its highest bit says that it is out of date
//! 16  the registers: see `dense` and `sparse`
//! ```

use std::borrow::Cow;
use std::ops::Range;

use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::types::StringRef;
use holdfast_storage::types::limits::HLL_SPARSE_MAX_BYTES;

use super::registers::{REGISTERS, Registers};
use super::sparse::{self, Raised, runs};
use super::{dense, estimate, hash};
use crate::context::CommandResult;

const MAGIC: &[u8] = b"HYLL";
const FORM: usize = 4;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
/// The position of the cached count in the string's bytes.
pub const COUNT: Range<usize> = 8..16;
const OUTDATED: u8 = 0x80;
const HEADER: usize = COUNT.end;

fn is_sketch(bytes: &[u8]) -> bool {
    bytes.starts_with(MAGIC)
        && match bytes.get(FORM) {
            Some(&DENSE) => bytes.len() == HEADER + dense::BYTES,
            Some(&SPARSE) => bytes.len() >= HEADER,
            _ => false,
        }
}

/// A HyperLogLog, as the bytes of its string. Copy-on-write.
pub struct Sketch<'a>(Cow<'a, [u8]>);

fn corrupted() -> CommandError {
    CommandError::Text("INVALIDOBJ Corrupted HLL object detected".into())
}

impl<'a> Sketch<'a> {
    /// A sketch without elements.
    pub fn empty() -> Self {
        let mut bytes = vec![0; HEADER];
        bytes[..MAGIC.len()].copy_from_slice(MAGIC);
        bytes[FORM] = SPARSE;
        sparse::append(&mut bytes, 0, REGISTERS);
        Self(bytes.into())
    }

    /// Reads the sketch that a string contains.
    ///
    /// # Errors
    /// WRONGTYPE when the string is not a sketch.
    pub fn read(string: StringRef<'a>) -> CommandResult<Self> {
        match string {
            StringRef::Bytes(bytes) if is_sketch(bytes) => Ok(Self(bytes.into())),
            _ => Err(CommandError::Text("WRONGTYPE Key is not a valid HyperLogLog string value.".into())),
        }
    }

    /// The sketch as a string.
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the sketch as a string.
    pub fn into_bytes(self) -> Vec<u8> {
        self.0.into_owned()
    }

    /// Whether the registers are in the dense form.
    pub fn is_dense(&self) -> bool {
        self.0[FORM] == DENSE
    }

    fn registers(&self) -> &[u8] {
        &self.0[HEADER..]
    }

    /// The count as it was last computed. `None` when it is out of date.
    pub fn cached_count(&self) -> Option<u64> {
        let count = self.0[COUNT].iter().rev().fold(0, |count, byte| count << 8 | u64::from(*byte));
        (self.0[COUNT.end - 1] & OUTDATED == 0).then_some(count)
    }

    /// Marks the count as out of date.
    pub fn invalidate_count(&mut self) {
        self.0.to_mut()[COUNT.end - 1] |= OUTDATED;
    }

    /// Computes the count.
    ///
    /// # Errors
    /// INVALIDOBJ when the number of registers is wrong; the same for the methods below.
    pub fn count(&self) -> CommandResult<u64> {
        if self.is_dense() {
            let mut registers = [0; REGISTERS];
            self.merge_into(&mut registers)?;
            return Ok(estimate::of_registers(&registers));
        }
        Ok(estimate::of_histogram(&sparse::histogram(self.registers()).ok_or_else(corrupted)?))
    }

    /// Adds an element. Returns whether that has changed a register.
    pub fn add(&mut self, element: &[u8]) -> CommandResult<bool> {
        let (index, rank) = hash::register_and_rank(element);
        self.raise(index, rank)
    }

    /// Raises register `index` to `rank`. Returns `false` if the register had that rank or a higher one
    /// already.
    pub fn raise(&mut self, index: usize, rank: u8) -> CommandResult<bool> {
        if !self.is_dense() {
            match self.raise_sparse(index, rank) {
                Raised::Yes => return Ok(true),
                Raised::WasHigher => return Ok(false),
                Raised::TooLong => self.make_dense()?,
                Raised::Corrupted => return Err(corrupted()),
            }
        }
        let is_higher = rank > dense::rank(self.registers(), index);
        if is_higher {
            dense::set_rank(&mut self.0.to_mut()[HEADER..], index, rank);
        }
        Ok(is_higher)
    }

    fn raise_sparse(&mut self, index: usize, rank: u8) -> Raised {
        if rank > sparse::RANK_MAX {
            return Raised::TooLong;
        }
        sparse::raise(self.0.to_mut(), HEADER, index, rank, HLL_SPARSE_MAX_BYTES.get())
    }

    /// Raises each of `registers` to the rank that it has in this sketch, if that is higher.
    pub fn merge_into(&self, registers: &mut Registers) -> CommandResult {
        if self.is_dense() {
            dense::merge_into(self.registers(), registers);
            return Ok(());
        }
        let mut position = 0;
        for run in runs(self.registers()) {
            let end = position + run.registers;
            let raised = registers.get_mut(position..end).ok_or_else(corrupted)?;
            raised.iter_mut().for_each(|known| *known = run.rank.max(*known));
            position = end;
        }
        if position == REGISTERS { Ok(()) } else { Err(corrupted()) }
    }

    /// Converts the registers to the dense form.
    pub fn make_dense(&mut self) -> CommandResult {
        if self.is_dense() {
            return Ok(());
        }
        let mut registers = [0; REGISTERS];
        self.merge_into(&mut registers)?;
        self.set_dense(&registers);
        Ok(())
    }

    /// Replaces the registers, and stores them in the dense form.
    pub fn set_dense(&mut self, registers: &Registers) {
        let mut bytes = vec![0; HEADER + dense::BYTES];
        bytes[..HEADER].copy_from_slice(&self.0[..HEADER]);
        bytes[FORM] = DENSE;
        dense::write(registers, &mut bytes[HEADER..]);
        self.0 = bytes.into();
    }

    /// The runs of sparse registers as PFDEBUG shows them. `None` when the registers are dense.
    pub fn runs_as_text(&self) -> Option<String> {
        let shown = |run: sparse::Run| match run {
            sparse::Run { rank: 0, registers, bytes: 1 } => format!("z:{registers}"),
            sparse::Run { rank: 0, registers, .. } => format!("Z:{registers}"),
            sparse::Run { rank, registers, .. } => format!("v:{rank},{registers}"),
        };
        (!self.is_dense()).then(|| runs(self.registers()).map(shown).collect::<Vec<_>>().join(" "))
    }
}
