//! Types the tutorial and the README's commands into a shell that has only holdfast and a few standard
//! programs, and compares the screen with the page.

use std::process::Command;

use holdfast_harness::book::pages;
use holdfast_harness::ports::free_ports;
use holdfast_harness::terminal::Terminal;
use holdfast_harness::timers::LONG_TIMERS;
use holdfast_test_support::wait::{TIMEOUT, wait_for};

use crate::{SMALL_LOG, SUITE};

/// The ports of `holdfast up --replica-set`.
const PORTS: std::ops::Range<u16> = 7000..7010;
/// The standard programs, as far as the pages use them. This test also runs where only a shell is installed.
const PROGRAMS: &str = r#"
    cat() { read -r line <"$1"; echo "$line"; }
    yes() { while echo "$*"; do :; done 2>/dev/null; }
    head() { left=$2; while [ $((left -= 1)) -ge 0 ] && read -r line; do echo "$line"; done; }
    tail() { while read -r line; do last=$line; done; echo "$last"; }
"#;
/// Where the tutorial's reader works.
const FOLDER: &str = "/home/ada/tutorial";
/// How `up` lists the options that this test adds.
const ADDED_OPTIONS: &str =
    ", cluster-lease-time, cluster-node-timeout, replica-lag-max, slow-replica-wait, wal-segment-size";

#[test]
fn the_tutorial_prints_what_it_shows() {
    follow(pages(&["start/tutorial"]), 12);
}

#[test]
fn the_pages_about_documents_and_agents_print_what_they_show() {
    follow(pages(&["applications/documents"]), 5);
    follow(pages(&["applications/agents"]), 4);
}

#[test]
fn the_commands_of_the_readme_print_what_it_shows() {
    let readme = include_str!("../../README.md").replace("target/debug/holdfast", "holdfast");
    follow(&readme.replace("cargo run --", "holdfast"), 4);
}

/// A shell in an empty folder. Its nodes are stopped when it is dropped.
struct Shell(tempfile::TempDir, u16);

impl Shell {
    fn run(&self, line: &str) -> String {
        let mut shell = Command::new("/bin/sh");
        shell
            .args(["-c", &format!("{PROGRAMS}{line}")])
            .current_dir(self.0.path())
            .env_clear()
            .env("PATH", self.0.path());
        shell.env("HOLDFAST_NODE", format!("127.0.0.1:{}", self.1));
        Terminal::start(shell).screen()
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        self.run("holdfast down");
    }
}

/// Runs the lines that begin with `$` in the page's `console` blocks. There must be `at_least` so many. Only
/// what a shared machine needs is changed: other ports, long timers and a small log.
fn follow(page: &str, at_least: usize) {
    let shell = Shell(tempfile::tempdir().unwrap(), free_ports(PORTS.len() as u16));
    std::os::unix::fs::symlink(SUITE.binary, shell.0.path().join("holdfast")).unwrap();
    let folder = shell.0.path().canonicalize().unwrap().display().to_string();
    let moved = |port: u16| (shell.1 + port - PORTS.start).to_string();
    let marked =
        PORTS.fold(page.to_owned(), |page, port| page.replace(&port.to_string(), &format!("<{port}>")));
    let page = PORTS.fold(marked, |page, port| page.replace(&format!("<{port}>"), &moved(port)));
    let blocks = page.split("```console").skip(1).map(|block| block.split("```").next().unwrap());
    let steps = Vec::from_iter(blocks.flat_map(|block| block.split("\n$ ").skip(1)));
    assert!(steps.len() >= at_least, "{steps:?}");
    let mut screen = String::new();
    for (number, step) in steps.into_iter().enumerate() {
        let (line, shown) = step.split_once('\n').unwrap_or((step, ""));
        let line = if number == 0 {
            let (own, of_nodes) = line.split_once(" -- ").unwrap_or((line, ""));
            format!(
                "{own} --port {} -- {of_nodes} {} {}",
                shell.1,
                LONG_TIMERS.join(" "),
                SMALL_LOG.join(" ")
            )
        } else if line.starts_with("holdfast undo") {
            // The reader copies this line from the screen.
            screen.lines().find_map(|line| line.split_once("to undo it: ")).expect(&screen).1.to_owned()
        } else {
            line.to_owned()
        };
        let is_exact = line.contains("holdfast cli");
        // A person types more slowly than a failover ends, so these commands may be repeated.
        let may_repeat = line.starts_with("holdfast cli") || line.starts_with("holdfast status");
        wait_for(&line, TIMEOUT, || {
            screen = shell.run(&line).replace(&folder, FOLDER);
            screen = screen.replace(ADDED_OPTIONS, "");
            let is_same =
                if is_exact { screen.trim() == shown.trim() } else { shape(&screen) == shape(shown) };
            assert!(is_same || may_repeat, "$ {line}\n{screen}");
            (!is_same).then(|| screen.clone())
        });
    }
}

/// A screen without what differs from run to run: numbers, ids, units of size, the order of lines, and the
/// warnings about this machine.
fn shape(screen: &str) -> Vec<Vec<&str>> {
    let is_id = |word: &str| word.len() == 8 && word.bytes().all(|it| it.is_ascii_hexdigit());
    let is_variable = |word: &&str| {
        word.contains(|letter: char| letter.is_ascii_digit())
            || word.contains("iB")
            || *word == "B"
            || is_id(word)
    };
    let lines = screen.lines().filter(|line| !line.is_empty() && !line.starts_with("warning "));
    let mut lines = Vec::from_iter(
        lines.map(|line| Vec::from_iter(line.split_whitespace().filter(|word| !is_variable(word)))),
    );
    lines.sort();
    lines
}
