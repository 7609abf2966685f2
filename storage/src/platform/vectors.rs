//! Runs a loop with the processor's wide vector instructions, which a portable build does not assume.
#![cfg_attr(
    target_arch = "x86_64",
    expect(
        unsafe_code,
        reason = "measured: counting the bits of 1 MB takes 25 µs instead of 78, unpacking a HyperLogLog 1.6 instead of 5.8"
    )
)]

/// Runs `work`, compiled for AVX2 if this processor supports it. Only code that is inlined into `work`
/// becomes faster.
#[inline]
pub fn with_wide_vectors<R>(work: impl FnOnce() -> R) -> R {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") && is_x86_feature_detected!("popcnt") {
        #[target_feature(enable = "avx2,popcnt")]
        fn run<R>(work: impl FnOnce() -> R) -> R {
            work()
        }
        // SAFETY: the check above has shown that the processor supports both features that `run` is compiled
        // for.
        return unsafe { run(work) };
    }
    work()
}

/// The dot product of `words` and `bytes`, which has the same length and is read as signed bytes. The result
/// must fit into 32 bits.
#[inline]
pub fn sum_of_products(words: &[i16], bytes: &[u8]) -> i32 {
    let plain = |words: &[i16], bytes: &[u8]| -> i32 {
        words.iter().zip(bytes).map(|(word, byte)| i32::from(*word) * i32::from(*byte as i8)).sum()
    };
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        let (words, last_words) = words.as_chunks();
        let (bytes, last_bytes) = bytes.as_chunks();
        // SAFETY: the check above has shown that the processor supports the instructions that this function
        // uses.
        return unsafe { wide_sum_of_products(words, bytes) } + plain(last_words, last_bytes);
    }
    plain(words, bytes)
}

/// Uses explicit vector instructions, because the compiler vectorizes the plain loop at only half the width.
/// The plain loop takes 35 ns for 768 products, and this function takes 20 ns.
#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
fn wide_sum_of_products(words: &[[i16; 16]], bytes: &[[u8; 16]]) -> i32 {
    use std::arch::x86_64::{__m128i, __m256i, _mm256_add_epi32, _mm256_cvtepi8_epi16, _mm256_madd_epi16};
    use std::mem::transmute;
    // SAFETY: each array has the same size as the vector type that it is converted to or from, and every bit
    // pattern is valid for both types.
    unsafe {
        let mut sums = transmute::<[i32; 8], __m256i>([0; 8]);
        for (words, bytes) in words.iter().zip(bytes) {
            let bytes = _mm256_cvtepi8_epi16(transmute::<[u8; 16], __m128i>(*bytes));
            sums = _mm256_add_epi32(sums, _mm256_madd_epi16(transmute::<[i16; 16], __m256i>(*words), bytes));
        }
        transmute::<__m256i, [i32; 8]>(sums).iter().sum()
    }
}
