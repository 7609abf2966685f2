//! An integer of 1 to 64 bits at any position in a string: its type, its limits, its bytes. The highest bit
//! comes first.

use std::ops::{Range, RangeInclusive};

use holdfast_protocol::command_table::arguments::is;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::number;

use crate::context::CommandResult;

/// What to write when a number does not fit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Overflow {
    /// Write its lowest bits. The higher ones are lost.
    Wrap,
    /// Write the nearest number that fits.
    Saturate,
    /// Write nothing.
    Fail,
}

impl Overflow {
    /// Parses the argument of OVERFLOW.
    pub fn parse(word: &[u8]) -> CommandResult<Self> {
        if is(word, "WRAP") {
            Ok(Self::Wrap)
        } else if is(word, "SAT") {
            Ok(Self::Saturate)
        } else if is(word, "FAIL") {
            Ok(Self::Fail)
        } else {
            Err(CommandError::Text("ERR Invalid OVERFLOW type specified".into()))
        }
    }
}

/// The type of an integer: `u8`, `i64`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IntegerType {
    is_signed: bool,
    /// Number of bits.
    pub bits: u32,
}

impl IntegerType {
    /// Parses a type. It can have up to 64 bits with a sign, but only 63 without, because a reply cannot
    /// contain larger numbers.
    pub fn parse(word: &[u8]) -> CommandResult<Self> {
        const INVALID: &str = "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.";
        let (is_signed, bits, bits_max) = match word {
            [b'i', bits @ ..] => (true, bits, 64),
            [b'u', bits @ ..] => (false, bits, 63),
            _ => return Err(CommandError::Text(INVALID.into())),
        };
        let bits = number::parse_i64(bits).filter(|bits| (1..=bits_max).contains(bits));
        bits.map(|bits| Self { is_signed, bits: bits as u32 }).ok_or(CommandError::Text(INVALID.into()))
    }

    fn limits(self) -> RangeInclusive<i128> {
        if self.is_signed {
            -(1 << (self.bits - 1))..=(1 << (self.bits - 1)) - 1
        } else {
            0..=(1 << self.bits) - 1
        }
    }

    /// Decodes the lowest bits of `bits` as a number of this type. Bits above the type's size are ignored.
    fn number(self, bits: u64) -> i64 {
        let unused = 64 - self.bits;
        if self.is_signed { (bits << unused) as i64 >> unused } else { (bits << unused >> unused) as i64 }
    }

    /// Returns the value that the subcommand SET reads `number` as, before overflow is handled. As in Redis,
    /// a negative number is read as a very large positive one in two cases: if the type is unsigned, or if
    /// the type has fewer than 64 bits and the number is more than 2^63 - 1 below the type's maximum.
    pub fn given(self, number: i64) -> i128 {
        let lowest = self.limits().end() - i128::from(i64::MAX);
        let is_low = self.bits < 64 && i128::from(number) < lowest;
        if !self.is_signed || is_low { (number as u64).into() } else { number.into() }
    }

    /// Applies the overflow rule to `number`. Returns the number to store, or `None` if nothing may be
    /// stored.
    pub fn fit(self, number: i128, overflow: Overflow) -> Option<i64> {
        let limits = self.limits();
        match overflow {
            _ if limits.contains(&number) => Some(number as i64),
            Overflow::Wrap => Some(self.number(number as u64)),
            Overflow::Saturate => Some(number.clamp(*limits.start(), *limits.end()) as i64),
            Overflow::Fail => None,
        }
    }
}

/// An integer's position and type.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Field {
    /// Offset of its first bit in the string.
    pub offset: u64,
    /// Its type.
    pub kind: IntegerType,
}

impl Field {
    /// The range of bytes of the string that contain the integer. These are at most nine bytes.
    pub fn bytes(self) -> Range<u64> {
        self.offset / 8..(self.offset + u64::from(self.kind.bits)).div_ceil(8)
    }

    /// Number of bits after the integer in its last byte.
    fn bits_behind(self) -> u64 {
        self.bytes().end * 8 - self.offset - u64::from(self.kind.bits)
    }

    /// Reads the number out of its bytes.
    pub fn read(self, bytes: &[u8]) -> i64 {
        self.kind.number((joined(bytes) >> self.bits_behind()) as u64)
    }

    /// Writes the number into its bytes.
    pub fn write(self, bytes: &mut [u8], number: i64) {
        let mask = u128::from(u64::MAX >> (64 - self.kind.bits));
        let others = joined(bytes) & !(mask << self.bits_behind());
        let all = others | (u128::from(number as u64) & mask) << self.bits_behind();
        bytes.copy_from_slice(&all.to_be_bytes()[size_of::<u128>() - bytes.len()..]);
    }
}

fn joined(bytes: &[u8]) -> u128 {
    bytes.iter().fold(0, |joined, byte| joined << 8 | u128::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_written_number_is_read_back_and_other_bits_stay() {
        let mut rng = fastrand::Rng::with_seed(6);
        for _ in 0..5000 {
            let is_signed = rng.bool();
            let kind = IntegerType { is_signed, bits: rng.u32(1..=63 + u32::from(is_signed)) };
            let field = Field { offset: rng.u64(..64), kind };
            let before: [u8; 20] = std::array::from_fn(|_| rng.u8(..));
            let mut after = before;
            let number = kind.fit(rng.i64(..).into(), Overflow::Wrap).unwrap();
            let place = field.bytes().start as usize..field.bytes().end as usize;
            field.write(&mut after[place.clone()], number);
            assert_eq!(field.read(&after[place]), number, "{field:?}");
            let bit = |bytes: &[u8], place: u64| bytes[place as usize / 8] >> (7 - place % 8) & 1;
            let own = field.offset..field.offset + u64::from(kind.bits);
            for place in (0..160).filter(|place| !own.contains(place)) {
                assert_eq!(bit(&before, place), bit(&after, place), "{field:?}");
            }
        }
    }
}
