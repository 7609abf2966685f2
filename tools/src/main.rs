//! The `holdfast` command. Its subcommands are in [`holdfast_tools`]; ARCHITECTURE.md maps all crates.

#[global_allocator]
static ALLOCATOR: holdfast_storage::Allocator = holdfast_storage::Allocator;

fn main() -> std::process::ExitCode {
    holdfast_tools::main()
}
