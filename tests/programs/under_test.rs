//! The program under test: `holdfast`, built with the tests, so that they can start it as a real process.

#[global_allocator]
static ALLOCATOR: holdfast_storage::Allocator = holdfast_storage::Allocator;

fn main() -> std::process::ExitCode {
    holdfast_harness::process::die_with_test();
    if let Some(number) = std::env::var("HOLDFAST_SABOTAGE").ok().and_then(|text| text.parse().ok()) {
        holdfast_storage::platform::sabotage::set_in_process(number);
    }
    if std::env::var("HOLDFAST_LATER_VERSION").is_ok_and(|it| it == "true") {
        holdfast_ids::FormatLevel::play_later();
    }
    holdfast_tools::main()
}
