//! A real browser: Debian's chromium, driven by chromedriver over the WebDriver protocol.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use holdfast_test_support::wait::{TIMEOUT, wait_for};
use serde_json::{Value, json};

use crate::{ports, web};

/// The programs that `Browser` needs.
pub const PROGRAMS: [&str; 3] = ["chromium", "chromedriver", "curl"];

/// A browser with one window. It is stopped when this is dropped. All methods panic when it fails.
pub struct Browser {
    driver: Child,
    session: String,
    _profile: tempfile::TempDir,
}

impl Browser {
    /// Opens an address.
    pub fn open(url: &str) -> Self {
        let (port, profile) = (ports::free_port(), tempfile::tempdir().expect("a temporary directory"));
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "chromedriver", &format!("--port={port}")]);
        let driver = command.env("TMPDIR", profile.path()).stdout(Stdio::null()).process_group(0).spawn();
        let driver = driver.expect("chromedriver is installed");
        let mut browser =
            Self { driver, session: format!("http://127.0.0.1:{port}/session"), _profile: profile };
        wait_for("chromedriver", TIMEOUT, || (web::get(port, "/status").0 != 200).then(String::new));
        // Chromium's sandbox does not start as root. With `--remote-debugging-pipe`, Chromium exits when
        // chromedriver does.
        let options =
            ["--headless", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--no-proxy-server"];
        let options = [&options[..], &["--remote-debugging-pipe", "--hide-scrollbars"]].concat();
        let wanted = json!({"capabilities": {"alwaysMatch": {"goog:chromeOptions": {"args": options}}}});
        let id = browser.post("", &wanted)["sessionId"].as_str().expect("a session has an id").to_owned();
        browser.session += &format!("/{id}");
        browser.post("/url", &json!({"url": url}));
        browser
    }

    fn post(&self, path: &str, body: &Value) -> Value {
        let (url, kind) = (format!("{}{path}", self.session), "Content-Type: application/json");
        let (status, answer) = web::curl(&["--header", kind, "--data-binary", &body.to_string(), &url]);
        assert_eq!(status, 200, "{body}: {answer}");
        serde_json::from_str::<Value>(&answer).expect("the driver answers with JSON")["value"].take()
    }

    fn devtools(&self, command: &str, parameters: &Value) -> Value {
        self.post("/goog/cdp/execute", &json!({"cmd": command, "params": parameters}))
    }

    /// The value of an expression of JavaScript.
    pub fn evaluate(&self, expression: &str) -> Value {
        self.post("/execute/sync", &json!({"script": format!("return {expression}"), "args": []}))
    }

    /// The text that a reader sees, with one space between all words.
    pub fn text(&self) -> String {
        let text = self.evaluate("document.body.innerText");
        text.as_str().unwrap_or_default().split_whitespace().collect::<Vec<_>>().join(" ")
    }

    /// Sets the screen's `width` in CSS pixels, and its colour `scheme`: `light` or `dark`.
    pub fn set_screen(&self, width: u32, scheme: &str) {
        let size = json!({"width": width, "height": 400, "deviceScaleFactor": 1, "mobile": false});
        self.devtools("Emulation.setDeviceMetricsOverride", &size);
        let media = json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]});
        self.devtools("Emulation.setEmulatedMedia", &media);
    }

    /// Writes a picture of the page as PNG, cut off at this height.
    pub fn save_picture(&self, path: &Path, height_max: u64) {
        let size = self.evaluate("[innerWidth, document.documentElement.scrollHeight]");
        let clip = json!({"x": 0, "y": 0, "width": size[0], "height": size[1].as_u64().min(Some(height_max)), "scale": 1});
        let picture =
            self.devtools("Page.captureScreenshot", &json!({"clip": clip, "captureBeyondViewport": true}));
        std::fs::write(path, picture["data"].as_str().expect("a picture"))
            .expect("the picture can be written");
        let decoded = Command::new("base64").arg("--decode").arg(path).output().expect("base64 is installed");
        std::fs::write(path, decoded.stdout).expect("the picture can be written");
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        web::curl(&["--request", "DELETE", &self.session]);
        let group = rustix::process::Pid::from_child(&self.driver);
        let killed = rustix::process::kill_process_group(group, rustix::process::Signal::KILL);
        if let Err(error) = killed.map_err(Into::into).and_then(|()| self.driver.wait()) {
            eprintln!("the browser could not be stopped: {error}");
        }
    }
}
