//! Runs a target under libFuzzer. `HOLDFAST_FUZZ_TARGET` names the target; the command line is libFuzzer's.
//! See `tests/fuzz/run`.
#![no_main]

use std::sync::LazyLock;

use holdfast_fuzz::{TARGETS, Target};

static TARGET: LazyLock<Target> = LazyLock::new(|| {
    let name = std::env::var("HOLDFAST_FUZZ_TARGET").unwrap_or_default();
    let names: Vec<&str> = TARGETS.iter().map(|(name, _)| *name).collect();
    let found = TARGETS.iter().find(|(known, _)| *known == name);
    found.unwrap_or_else(|| panic!("HOLDFAST_FUZZ_TARGET is {name:?}, and has to be one of {names:?}")).1
});

libfuzzer_sys::fuzz_target!(|input: &[u8]| TARGET(input));
