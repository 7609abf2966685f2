//! A real Prometheus, as Debian has it.

use std::fs::File;
use std::path::Path;
use std::process::Command;

use holdfast_test_support::child::KillOnDrop;
use holdfast_test_support::wait::{TIMEOUT, wait_for};
use serde_json::Value;

use crate::{ports, web};

/// A running Prometheus. It is stopped when this is dropped.
pub struct Prometheus {
    _process: KillOnDrop,
    port: u16,
    _data: tempfile::TempDir,
}

impl Prometheus {
    /// Starts it with this configuration file, and waits until it answers.
    ///
    /// # Panics
    /// When it does not start.
    pub fn start(config: &Path) -> Self {
        let (port, data) = (ports::free_port(), tempfile::tempdir().expect("a temporary directory"));
        let log = data.path().join("log");
        let child = Command::new("setpriv")
            .args(["--pdeathsig", "KILL", "prometheus"])
            .arg(format!("--config.file={}", config.display()))
            .arg(format!("--storage.tsdb.path={}", data.path().join("data").display()))
            .arg(format!("--web.listen-address=127.0.0.1:{port}"))
            .stderr(File::create(&log).expect("a file for its log"))
            .spawn()
            .expect("prometheus is installed");
        let started = Self { _process: KillOnDrop(child), port, _data: data };
        wait_for("Prometheus", TIMEOUT, || {
            (web::get(port, "/-/ready").0 != 200).then(|| std::fs::read_to_string(&log).unwrap_or_default())
        });
        started
    }

    /// The labels of each series that a query finds.
    ///
    /// # Panics
    /// When Prometheus refuses the query.
    pub fn query(&self, query: &str) -> Vec<Value> {
        let url = format!("http://127.0.0.1:{}/api/v1/query", self.port);
        let (status, body) = web::curl(&["--data-urlencode", &format!("query={query}"), &url]);
        assert_eq!(status, 200, "{query}: {body}");
        let answer: Value = serde_json::from_str(&body).expect("Prometheus answers with JSON");
        answer["data"]["result"]
            .as_array()
            .into_iter()
            .flatten()
            .map(|series| series["metric"].clone())
            .collect()
    }
}
