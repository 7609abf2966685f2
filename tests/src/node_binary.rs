//! The program under test: `holdfast`, built with the tests, so that they can start it as a real process.

#[global_allocator]
static ALLOCATOR: holdfast_storage::Allocator = holdfast_storage::Allocator;

fn main() -> std::process::ExitCode {
    if std::env::var_os(holdfast_tests::process::DIE_WITH_STDIN).is_some() {
        std::thread::spawn(|| {
            let end = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
            eprintln!("the test process has ended ({end:?}), so this node ends, too");
            std::process::abort();
        });
    }
    holdfast_tools::main()
}
