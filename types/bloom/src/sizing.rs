//! Chooses the size of each layer, so that the whole filter keeps its error rate however far it grows.
//!
//! Only the master computes a size. The log contains the result, so these formulas may change, and may round
//! differently on another machine.

use std::num::NonZeroU16;

/// The most bytes of bits in one filter. This is also the usual limit of a string.
pub const BYTES_MAX: usize = 512 << 20;
/// The most layers in one filter. A lookup reads every layer, so this bounds its time.
pub(crate) const LAYERS_MAX: usize = 1024;
/// The largest capacity that a client may ask for.
pub const CAPACITY_MAX: u64 = 1 << 30;
/// The largest factor by which a layer's capacity may exceed that of the previous layer.
pub const EXPANSION_MAX: u16 = 1 << 15;
/// The lowest error rate. Far below this rate, collisions of the 128-bit hashes would dominate.
pub const ERROR_RATE_MIN: f64 = 1e-20;
/// A higher error rate is treated as this one, as in Redis. A false positive does not count towards the
/// capacity, so with a high rate a layer would have nearly all its bits set before it counts as full.
const USED_RATE_MAX: f64 = 0.25;
/// The layers aim at this share of the requested rate. The real rate of a filter scatters around its aim,
/// especially if the filter is small.
const AIMED_SHARE: f64 = 0.75;

/// What a client chooses when it creates a filter, besides the first layer's capacity.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Settings {
    /// The highest acceptable share of false positives, from [`ERROR_RATE_MIN`] up to but excluding 1.
    pub error_rate: f64,
    /// The factor by which each layer's capacity exceeds the previous one's. `None` means that the filter
    /// never gets a second layer.
    pub expansion: Option<NonZeroU16>,
}

/// The dimensions of a layer. A layer consists of equal slices, and an element sets one bit in each slice.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Shape {
    /// The number of elements that the layer takes.
    pub capacity: u32,
    /// The number of slices.
    pub slices: u8,
    /// The size of each slice.
    pub slice_bytes: u32,
}

impl Shape {
    /// The size of the layer's bits.
    pub fn bytes(self) -> usize {
        usize::from(self.slices) * self.slice_bytes as usize
    }
}

impl Settings {
    /// The rate of false positives that the layer with this index may have when it is full.
    pub fn rate_of_layer(self, index: usize) -> f64 {
        // The shares 1/2, 1/6, 1/12 … add up to less than 1, and shrink more slowly than powers of two. So
        // late layers need few additional bits.
        let divisor = if self.expansion.is_some() { (index + 1) * (index + 2) } else { 1 };
        AIMED_SHARE * self.error_rate.min(USED_RATE_MAX) / divisor as f64
    }

    /// The shape of the layer with this index; `None` if the layer alone would exceed [`BYTES_MAX`].
    pub(crate) fn shape_of_layer(self, index: usize, capacity: u64) -> Option<Shape> {
        let rate = self.rate_of_layer(index);
        let slices = (-rate.log2()).ceil();
        // A false positive hits a set bit in every slice, so this share of each slice's bits may be set.
        let fill = rate.powf(slices.recip());
        // Solves `1 - (1 - 1 / slice_bits) ^ capacity = fill`. The usual approximation is too optimistic for
        // small slices.
        let slice_bits = -((-fill).ln_1p() / capacity as f64).exp_m1().recip();
        // A cast of a float saturates, so a slice that is too large stays too large.
        let slice_bytes = (slice_bits / 8.0).ceil() as u32;
        let shape = Shape { capacity: capacity.try_into().ok()?, slices: slices as u8, slice_bytes };
        (shape.bytes() <= BYTES_MAX).then_some(shape)
    }
}
