//! A HyperLogLog's registers.

/// The number of registers of a HyperLogLog. An element's hash selects a register and gives a rank (one more
/// than the length of a run of zero bits). Each register holds the highest rank that it has seen.
pub const REGISTERS: usize = 1 << 14;

/// The ranks of all registers, one byte each.
pub type Registers = [u8; REGISTERS];
