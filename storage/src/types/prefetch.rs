//! Prefetch hints: they tell the processor which memory will be read soon.
#![expect(
    unsafe_code,
    reason = "measured: in a batch of 16 requests half the time was spent waiting for memory, one line after the other"
)]

/// Usual size of a cache line in bytes.
pub(crate) const LINE: usize = 64;

/// Begins to fetch the cache line of this address. Any address is allowed, mapped or not.
pub fn prefetch<T>(address: *const T) {
    #[cfg(all(target_arch = "x86_64", not(miri)))]
    // SAFETY: a prefetch is only a hint: it changes nothing that a program can see, and never faults. All
    // x86-64 processors have it.
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(address.cast());
    }
    #[cfg(all(target_arch = "aarch64", not(miri)))]
    // SAFETY: as above.
    unsafe {
        std::arch::asm!("prfm pldl1keep, [{}]", in(reg) address, options(nostack, preserves_flags, readonly));
    }
    #[cfg(any(not(any(target_arch = "x86_64", target_arch = "aarch64")), miri))]
    let _ = address;
}

/// Begins to fetch all cache lines of a value.
#[inline]
pub fn prefetch_all<T: ?Sized>(value: &T) {
    let first = std::ptr::from_ref(value).cast::<u8>();
    (0..size_of_val(value)).step_by(LINE).for_each(|at| prefetch(first.wrapping_add(at)));
}
