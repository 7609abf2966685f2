//! Tests that take long. An ordinary run shortens them, or ignores them (`#[ignore]`, with the reason);
//! `.ci/long` runs them in full.

/// Whether tests run in full: with `HOLDFAST_TEST_LONG=1` in the environment, as `.ci/long` sets it.
pub fn is_long_run() -> bool {
    std::env::var("HOLDFAST_TEST_LONG").is_ok_and(|value| value == "1")
}

/// The number in this variable of the environment, such as `HOLDFAST_TEST_SEED`.
pub fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|text| text.parse().ok())
}
