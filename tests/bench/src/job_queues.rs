//! Real job queues as load: programs in `tests/clients` that send empty jobs and work them off.

use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, anyhow};
use holdfast_harness::foreign_clients::node_modules_with;

/// A job queue's library, and the command that uses it.
#[derive(Clone, Copy)]
pub struct Library {
    /// Its name in reports.
    pub name: &'static str,
    command: &'static [&'static str],
}

/// All libraries.
pub const LIBRARIES: [Library; 2] = [
    Library { name: "BullMQ", command: &["node", "bullmq_rate.js"] },
    Library { name: "Sidekiq", command: &["sidekiq", "-r", "./sidekiq_rate.rb"] },
];

const NODE_PACKAGES: [&str; 2] = ["bullmq@6.9.14", "ioredis@6.2.0"];

impl Library {
    /// Sends `jobs` jobs, `senders` at a time, and returns the jobs done per second.
    ///
    /// # Errors
    /// When the library cannot be installed, or fails.
    pub fn run(self, port: u16, senders: u32, jobs: u64) -> Result<f64> {
        let tests = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
        let modules = node_modules_with("bullmq", &format!("{tests}/../target/tmp"), &NODE_PACKAGES);
        let modules = modules.map_err(|why| anyhow!("BullMQ cannot be installed: {why}"))?;
        let mut command = Command::new("timeout");
        command.args(["--foreground", "120"]).args(self.command).current_dir(format!("{tests}/clients"));
        command.env("NODE_PATH", &modules).env("PORTS", port.to_string()).env("SENDERS", senders.to_string());
        let output = command.env("JOBS", jobs.to_string()).stdin(Stdio::null()).output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        let rate = text.lines().find_map(|line| line.strip_prefix("rate ")?.parse().ok());
        rate.with_context(|| {
            format!("{} gives no rate: {}", self.name, String::from_utf8_lossy(&output.stderr))
        })
    }
}
