//! FORMAT: which bits of a layer an element sets. Stored filters depend on this: with any other function,
//! they would deny elements that they contain.
//!
//! ```text
//! hash      = XXH3 with 128 bits and without a seed, of the element's bytes
//! word(i)   = mix(low half of hash + i * (high half of hash | 1))                 modulo 2^64
//! mix(x)    = x ^= x >> 30, x *= 0xbf58476d1ce4e5b9, x ^= x >> 27, x *= 0x94d049bb133111eb, x ^= x >> 31
//! bit(i)    = i * slice bits + (word(i) * slice bits >> 64)                       for each slice i of the layer
//! ```
//!
//! The usual shortcut takes `low + i * high` modulo the number of bits, without mixing. Then two elements
//! share all their bits as soon as both halves agree modulo that number, which in a small filter happens more
//! often than a low error rate allows. `mix` is the last step of the generator SplitMix64.

use xxhash_rust::xxh3::xxh3_128;

/// The hash of an element. The log contains this hash instead of the element.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct ElementHash(pub(crate) u128);

impl ElementHash {
    pub(crate) fn of(element: &[u8]) -> Self {
        Self(xxh3_128(element))
    }

    /// The element's bit in each slice of a layer, counted from the layer's first bit.
    pub(crate) fn bits(self, slices: u8, slice_bytes: u32) -> impl Iterator<Item = u64> {
        let start = self.0 as u64;
        let step = (self.0 >> 64) as u64 | 1;
        let slice_bits = 8 * u64::from(slice_bytes);
        (0..u64::from(slices)).map(move |slice| {
            let word = mix(start.wrapping_add(slice.wrapping_mul(step)));
            slice * slice_bits + ((u128::from(word) * u128::from(slice_bits)) >> 64) as u64
        })
    }
}

fn mix(mut word: u64) -> u64 {
    word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The samples were computed from the description above, with the C library of xxHash. XXH3 has separate
    /// code for each of these lengths.
    #[test]
    fn elements_have_the_hashes_and_bits_of_version_1_1() {
        let samples: [(usize, u128, [u64; 3]); 7] = [
            (0, 0x99aa_06d3_0147_98d8_6001_c324_468d_497f, [706_680_455, 1_263_926_320, 2_302_852_165]),
            (3, 0xe3b5_5f57_945a_17cf_5f42_99fc_161c_9cbb, [514_729_609, 1_585_919_319, 1_611_353_755]),
            (8, 0xe1e4_432a_6221_7fe4_cfd5_0c61_c8bb_98c1, [488_438_198, 1_340_011_501, 2_057_174_721]),
            (16, 0x7295_0631_8276_07e2_8428_12cc_870d_cae2, [534_699_015, 1_066_038_888, 1_745_008_201]),
            (100, 0xda95_ef16_fd95_66f3_29b2_0ba5_f03e_c01e, [174_300_602, 1_107_788_651, 1_794_029_462]),
            (200, 0xcb03_9531_0643_ba0e_dd97_e9af_3609_d9f5, [366_314_658, 1_002_107_407, 1_978_724_280]),
            (2000, 0xa13b_fe33_eb39_8cbd_26af_7994_e0e2_0830, [743_386_559, 925_478_960, 1_851_971_244]),
        ];
        for (length, hash, bits) in samples {
            let element = Vec::from_iter((0..length).map(|index| index as u8));
            assert_eq!(ElementHash::of(&element).0, hash, "{length}");
            assert_eq!(Vec::from_iter(ElementHash(hash).bits(3, 100_000_000)), bits, "{length}");
        }
    }
}
