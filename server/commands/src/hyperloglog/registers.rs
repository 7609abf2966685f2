//! A HyperLogLog's registers.

/// Number of registers. Each register holds the highest rank of the elements that belong to it.
pub const REGISTERS: usize = 1 << 14;

/// The ranks of all registers, one byte each.
pub type Registers = [u8; REGISTERS];
