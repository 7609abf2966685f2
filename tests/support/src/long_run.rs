//! Tests that can do more than an ordinary run has time for. `.ci/stress` runs them in full.

/// Whether tests run in full: with `HOLDFAST_TEST_LONG=1` in the environment.
pub fn is_long_run() -> bool {
    std::env::var("HOLDFAST_TEST_LONG").is_ok_and(|value| value == "1")
}

/// The number in this variable of the environment, such as `HOLDFAST_TEST_SEED`.
pub fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|text| text.parse().ok())
}
