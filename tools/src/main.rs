//! The `holdfast` command.

#[global_allocator]
static ALLOCATOR: holdfast_storage::Allocator = holdfast_storage::Allocator;

fn main() -> std::process::ExitCode {
    holdfast_tools::main()
}
