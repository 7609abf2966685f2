//! Skips tests on a machine that lacks something they need.

/// Reports that the calling test is skipped, and why. With `CI=true` in the environment the test fails
/// instead, because a skipped test looks like one that passed.
///
/// # Panics
/// With `CI=true`.
#[track_caller]
pub fn skip_test(reason: impl std::fmt::Display) {
    let is_ci = std::env::var("CI").is_ok_and(|value| value == "true");
    assert!(!is_ci, "this test cannot run here, and with CI=true it must: {reason}");
    println!("SKIPPED: {reason}");
}
