//! The repository has none of the sentences with which Redis and Valkey describe their commands, and HELP
//! shows ours.

use std::collections::{BTreeSet, HashSet};
use std::path::Path;
use std::process::Command;

use holdfast_harness::client::Reply;
use holdfast_harness::peers::{self, Peer};
use holdfast_harness::process::Node;
use holdfast_protocol::command_table::{CommandId, CommandSpec};
use holdfast_test_support::needs::cannot_run;

use crate::BINARY;

/// This many equal words in a row count as copied.
const RUN: usize = 8;

/// The words of a text in lower case. Line breaks, comment marks and punctuation do not count.
fn words(text: &str) -> Vec<String> {
    let text = text.replace("\\n", " ");
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric());
    words.filter(|word| !word.is_empty()).map(str::to_ascii_lowercase).collect()
}

/// What a peer says about its commands.
#[derive(Default)]
struct Documentation {
    texts: Vec<String>,
    /// The words of names and tokens. A run of only these is syntax, such as a list of options.
    syntax: HashSet<String>,
}

impl Documentation {
    fn read(&mut self, peer: &Peer) {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let options = ["--save", "", "--enable-debug-command", "yes", "--cluster-enabled", "yes"];
        let mut node = Node::from_program(&peer.command(), directory.path(), &options);
        node.start();
        let mut client = node.client();
        client.call(&["HELLO", "3"]);
        let Reply::Map(commands) = client.call(&["COMMAND", "DOCS"]) else { panic!("{peer}: COMMAND DOCS") };
        let mut containers = vec!["debug".to_owned()];
        for (name, docs) in &commands {
            self.syntax.extend(words(&name.text()));
            self.add("", docs);
            if matches!(docs, Reply::Map(fields) if fields.iter().any(|(field, _)| field.text() == "subcommands"))
            {
                containers.push(name.text());
            }
        }
        // The remarks on keys are in COMMAND's own reply.
        self.add("", &client.call(&["COMMAND"]));
        for container in containers {
            if let Reply::Array(lines) = client.call(&[&container, "HELP"]) {
                // A line of syntax begins at the margin, and ends the description before it.
                let lines: Vec<String> = lines.iter().map(Reply::text).collect();
                let descriptions = lines[1..].split(|line| !line.starts_with(' '));
                self.texts.extend(descriptions.map(<[String]>::concat).chain([lines[0].clone()]));
            }
        }
    }

    fn add(&mut self, field: &str, reply: &Reply) {
        match (field, reply) {
            (_, Reply::Map(fields)) => fields.iter().for_each(|(name, value)| self.add(&name.text(), value)),
            (_, Reply::Array(elements)) => elements.iter().for_each(|element| self.add(field, element)),
            ("token", Reply::Bulk(_)) => self.syntax.extend(words(&reply.text())),
            (_, Reply::Bulk(_)) => self.texts.push(reply.text()),
            _ => {}
        }
    }
}

#[test]
fn no_tracked_file_shares_eight_words_in_a_row_with_a_peers_documentation_of_commands() {
    let mut theirs = Documentation::default();
    let peers: Vec<Peer> = peers::newest().into_iter().chain(peers::installed_redis()).collect();
    if peers.is_empty() {
        return cannot_run("neither redis-server nor valkey-server is installed");
    }
    peers.iter().for_each(|peer| theirs.read(peer));
    let texts: Vec<Vec<String>> = theirs.texts.iter().map(|text| words(text)).collect();
    let is_prose = |run: &&[String]| !run.iter().all(|word| theirs.syntax.contains(word));
    let runs: HashSet<&[String]> = texts.iter().flat_map(|text| text.windows(RUN)).filter(is_prose).collect();
    assert!(runs.len() > 2000, "only {} runs of words were read from {}", runs.len(), peers::listed(&peers));

    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let listed = Command::new("git")
        .args(["-c", "safe.directory=*", "ls-files", "-z"])
        .current_dir(&repository)
        .output();
    let names = match listed {
        Ok(output) if output.status.success() => String::from_utf8(output.stdout).expect("names of files"),
        other => return cannot_run(format!("git does not list the tracked files: {other:?}")),
    };
    let mut shared = BTreeSet::new();
    // In the copy of .ci/in-copy, git also lists the files that were added to the checkout since the run
    // began.
    for name in names.split_terminator('\0').filter(|name| repository.join(name).exists()) {
        let bytes = std::fs::read(repository.join(name)).unwrap_or_else(|error| panic!("{name}: {error}"));
        let ours = words(&String::from_utf8_lossy(&bytes));
        let found = ours.windows(RUN).filter(|run| runs.contains(run));
        shared.extend(found.map(|run| format!("{name}: {}", run.join(" "))));
    }
    assert!(shared.is_empty(), "say these in your own words: {shared:#?}");
}

#[test]
fn help_of_every_container_shows_the_rows_of_its_subcommands() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let alone = Node::started(BINARY, &directory.path().join("alone"), &["--enable-debug-command", "yes"]);
    let in_cluster = Node::started(BINARY, &directory.path().join("cluster"), &["--cluster-enabled", "yes"]);
    let help = |name: &str| -> Vec<String> {
        let node = if name == "cluster" { &in_cluster } else { &alone };
        node.client().call(&[name, "HELP"]).array().iter().map(Reply::text).collect()
    };
    let containers: Vec<&CommandSpec> =
        CommandId::all().map(CommandId::spec).filter(|spec| !spec.subcommands.is_empty()).collect();
    assert!(containers.len() > 15);
    for container in containers {
        let lines = help(container.name);
        assert_eq!(lines.len(), 1 + 2 * container.subcommands.len(), "{lines:#?}");
        for (spec, shown) in container.subcommands.iter().zip(lines[1..].chunks(2)) {
            let name = shown[0].split(' ').next().expect("a name").to_lowercase();
            assert_eq!(format!("{}|{name}", container.name), spec.name);
            assert_eq!(shown[1].trim(), spec.documentation.summary);
        }
    }
    assert!(help("debug").contains(&"SLEEP <seconds>".to_owned()));
}
