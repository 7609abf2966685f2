//! A panic ends a node's process, unless it is a panic of sled. For each case this test starts itself again
//! in a new process, and tells it the case in an environment variable.

use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus};

use holdfast_storage::platform::{panics, threads};

const CASE: &str = "HOLDFAST_TEST_PANIC_CASE";

fn in_a_process_of_its_own(case: &str) -> ExitStatus {
    let program = std::env::current_exe().expect("a test knows its binary");
    let test = "a_panic_ends_the_process_unless_it_is_in_sled";
    let output = Command::new(program).args(["--exact", test]).env(CASE, case).output();
    output.expect("the test can be started").status
}

/// Panics on a thread with this name.
fn panic_on(name: &str, is_survived: bool) {
    let thread = threads::spawn(name, move || {
        if is_survived {
            panics::survive_on_this_thread();
        }
        panic!("on purpose");
    });
    assert!(thread.expect("a thread can be started").join().is_err());
}

#[test]
fn a_panic_ends_the_process_unless_it_is_in_sled() {
    if let Ok(case) = std::env::var(CASE) {
        panics::end_process_on_panic();
        return match case.as_str() {
            "caller of sled" => panic_on("node-state", true),
            name => panic_on(name, false),
        };
    }
    for survived in ["caller of sled", "sled-io-1", "log flusher"] {
        assert!(in_a_process_of_its_own(survived).success(), "{survived}");
    }
    for ended in ["worker-0", "bus"] {
        // Signal 6 is SIGABRT.
        assert_eq!(in_a_process_of_its_own(ended).signal(), Some(6), "{ended}");
    }
}
