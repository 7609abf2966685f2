//! Runs a loop with the processor's wide vector instructions, which a portable build does not assume.
#![cfg_attr(
    target_arch = "x86_64",
    expect(
        unsafe_code,
        reason = "measured: counting the bits of 1 MB takes 25 µs instead of 78, unpacking a HyperLogLog 1.6 instead of 5.8"
    )
)]

/// Runs `work`, compiled for AVX2 if this processor has it. Only code that is inlined into `work` gains.
#[inline]
pub fn with_wide_vectors<R>(work: impl FnOnce() -> R) -> R {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") && is_x86_feature_detected!("popcnt") {
        #[target_feature(enable = "avx2,popcnt")]
        fn run<R>(work: impl FnOnce() -> R) -> R {
            work()
        }
        // SAFETY: the processor has both features.
        return unsafe { run(work) };
    }
    work()
}
