//! Rules of the code's layout: which module may import which, where the system may be called, that formats
//! and documents are true, that files can be read. The checks read the sources and need no other crate. As a
//! package of their own they run within seconds, without a build of holdfast:
//!
//! ```text
//! cargo test -p holdfast-tidy
//! ```
//!
//! `TIDY_WRITE=1` writes the hashes of formats (`tidy/src/formats.rs`). Modules in layer order, lowest first.

#![cfg(test)]

/// Divides Rust source into tokens.
mod tokens;
/// The files of the repository.
mod source;
/// What checks find, compared with the table of exceptions.
mod findings;
/// The table of exceptions.
mod exceptions;
/// The modules of the crates, and where their paths lead.
mod modules;
/// The order of packages and modules.
mod layers;
/// Calls of the system outside of the platform modules.
mod platform;
/// Formats and their document.
mod formats;
/// Links and names of files in texts.
mod documents;
/// Rules of the book.
mod book;
/// Module docs, reasons for lint exceptions, safety comments, and sizes of files.
mod habits;
/// Commands that random tests do not send.
mod vocabulary;
/// Code that decides by the wording of a message.
mod wording;

use std::sync::LazyLock;

use findings::{expect_none, judge};
use layers::Package;
use modules::Modules;
use source::{Files, Source};

static FILES: LazyLock<Files> = LazyLock::new(source::read);
static SOURCES: LazyLock<Vec<Source>> = LazyLock::new(|| Source::all(&FILES));
static MODULES: LazyLock<Modules> = LazyLock::new(|| {
    Modules::read(&SOURCES, Package::all(&FILES).iter().flat_map(|package| package.roots(&FILES)))
});

#[test]
fn packages_depend_only_on_packages_above_them_in_the_workspace() {
    expect_none(&layers::packages_against_the_order(&Package::all(&FILES)));
}

#[test]
fn every_test_program_that_the_first_tier_leaves_out_is_named_and_run_later() {
    expect_none(&layers::programs_left_out_silently(&FILES));
}

#[test]
fn modules_import_only_modules_above_them_in_their_list() {
    expect_none(&layers::imports_against_the_order(&MODULES));
}

#[test]
fn files_do_not_import_each_other_in_a_circle() {
    expect_none(&layers::circles(&MODULES));
}

#[test]
fn only_the_platform_modules_reach_the_system() {
    let is_there = MODULES.all.iter().any(|module| module.name == "crate::platform");
    assert!(is_there, "no crate has a module `platform`: tell tidy/platform.rs its new name");
    judge(&platform::bypasses(&MODULES), exceptions::PLATFORM);
}

#[test]
fn every_format_is_in_its_document_as_it_is_in_the_code() {
    let (mut findings, document) = formats::check(&SOURCES, FILES[formats::DOCUMENT]);
    if std::env::var_os("TIDY_WRITE").is_some() {
        std::fs::write(source::root().join(formats::DOCUMENT), &document)
            .expect("the document can be written");
        findings = formats::check(&SOURCES, &document).0;
    }
    expect_none(&findings);
}

#[test]
fn every_format_has_a_file_of_its_own() {
    expect_none(&formats::formats_without_a_home(&SOURCES));
}

#[test]
fn links_in_documents_lead_somewhere() {
    expect_none(&documents::dead_links(&FILES));
}

#[test]
fn files_that_texts_name_exist() {
    expect_none(&documents::dead_paths(&FILES, &SOURCES));
}

#[test]
fn no_text_refers_to_a_document_that_is_not_here() {
    expect_none(&documents::unknown_documents(&FILES, &SOURCES));
}

#[test]
fn every_remedy_names_its_test() {
    expect_none(&documents::remedies_without_a_test(&FILES, &SOURCES));
}

#[test]
fn guides_are_short_and_every_page_is_in_the_book() {
    expect_none(&book::pages_against_the_rules(&FILES));
}

#[test]
fn every_error_line_is_in_the_runbook() {
    expect_none(&book::errors_without_a_row(&FILES, &SOURCES));
}

#[test]
fn every_file_says_what_it_is_for() {
    expect_none(&habits::files_without_a_head(&SOURCES));
}

#[test]
fn every_lint_that_is_switched_off_has_a_reason() {
    expect_none(&habits::lints_without_a_reason(&SOURCES));
}

#[test]
fn every_unsafe_block_says_why_it_is_valid() {
    expect_none(&habits::unsafe_without_a_proof(&SOURCES));
}

#[test]
fn comments_are_no_wider_than_the_code() {
    expect_none(&habits::wide_comments(&SOURCES));
}

#[test]
fn no_decision_depends_on_the_wording_of_a_message() {
    expect_none(&wording::matches_of_prose(&SOURCES));
    expect_none(&wording::frozen_texts_without_a_message(&SOURCES));
}

#[test]
fn no_match_stands_in_for_an_if() {
    expect_none(&habits::matches_on_unit(&SOURCES));
}

#[test]
fn no_file_is_too_long() {
    expect_none(&habits::long_files(&FILES));
}

#[test]
fn every_command_is_sent_by_the_random_conversations_or_excused() {
    expect_none(&vocabulary::unsent_commands(&FILES));
}
