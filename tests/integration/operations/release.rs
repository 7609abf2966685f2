//! The scripts that guard a release.

use std::path::Path;
use std::process::{Command, Output};

use holdfast_harness::notices;

fn script(name: &str) -> Command {
    Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("../.ci").join(name))
}

fn said(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn every_part_of_the_program_has_its_licence_text_in_the_image() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    // Any program will do, and a small one is packed faster.
    let output =
        script("package").args(["image", "/bin/true"]).arg(folder.path()).output().expect("it starts");
    assert!(output.status.success(), "{}", said(&output));
    notices::assert_complete(&folder.path().join("root/usr/share/doc/holdfast"));
}

#[test]
fn without_the_database_of_advisories_only_a_release_fails() {
    let empty = tempfile::tempdir().expect("a temporary directory");
    for (options, succeeds) in [(&[][..], true), (&["--strict"], false)] {
        let output =
            script("advisories").args(options).env("ADVISORY_DB", empty.path()).output().expect("it starts");
        assert!(said(&output).contains("NOT CHECKED"), "{}", said(&output));
        assert_eq!(output.status.success(), succeeds, "{options:?}");
    }
}
