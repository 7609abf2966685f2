//! Tools for tests: run commands on real slots and a real log without a server, and run the same commands on
//! a real redis-server to compare the replies.

mod compare;
mod tester;

pub use compare::{compare_exchanged, compare_random, compare_script};
pub use tester::CommandTester;
