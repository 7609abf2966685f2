//! A node whose Lua runs under AddressSanitizer, and a client of it.

use std::time::Duration;

use holdfast_harness::client::{Client, Reply};
use holdfast_harness::process::Node;
use tempfile::TempDir;

/// The command line that starts the program. Address randomization is off, because the sanitizer of gcc 12
/// cannot start at some addresses that newer kernels choose. Leak detection is off, because a node does not
/// free its memory at exit.
pub const PROGRAM: [&str; 5] =
    ["env", "ASAN_OPTIONS=detect_leaks=0", "setarch", "-R", env!("CARGO_BIN_EXE_holdfast-sanitized")];

/// The node and its client.
pub struct Sanitized {
    node: Node,
    client: Client,
    _directory: TempDir,
}

impl Sanitized {
    /// A node that gives scripts all the time they need.
    pub fn new() -> Self {
        Self::with(&["--busy-reply-threshold", "0"])
    }

    /// A node with these options. It has one worker, so that all scripts run in the same Lua state.
    pub fn with(options: &[&str]) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let (program, options) =
            ([&PROGRAM[..], &["server"]].concat(), [&["--io-threads", "1"], options].concat());
        let mut node = Node::from_program(&program, directory.path(), &options);
        node.start();
        let mut client = node.client();
        client.set_timeout(Duration::from_secs(300));
        Self { node, client, _directory: directory }
    }

    /// Sends a command. If the node ends, the test fails with the sanitizer's report.
    #[track_caller]
    pub fn call(&mut self, args: &[&str]) -> Reply {
        match self.client.try_call(args) {
            Ok(reply) => reply,
            Err(error) => panic!("no reply ({error}) to {}\n{}", args.join(" "), self.node.log()),
        }
    }

    /// Runs a script without keys.
    #[track_caller]
    pub fn eval(&mut self, script: &str) -> Reply {
        self.call(&["EVAL", script, "0"])
    }

    /// Asserts that a script fails, with this text in its error.
    #[track_caller]
    pub fn refuses(&mut self, script: &str, text: &str) {
        let reply = self.eval(script);
        assert!(matches!(&reply, Reply::Error(error) if error.contains(text)), "{script}: {reply}");
    }
}
