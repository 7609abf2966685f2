//! Reads pages of the book in `docs`, for tests that do what these pages say.

use std::fs;
use std::path::Path;

/// The folder of the runbook.
pub const RUNBOOK: &str = "operations/runbook";

/// The text of these pages, one after the other. A name is a path below `docs` without its ending. A folder
/// stands for all its pages, in the order of their names.
///
/// # Panics
/// When a page is missing.
pub fn pages(names: &[&str]) -> &'static str {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs");
    let files = names.iter().flat_map(|name| match fs::read_dir(docs.join(name)) {
        Ok(entries) => {
            let mut files = Vec::from_iter(entries.map(|entry| entry.expect("an entry").path()));
            files.sort();
            files
        }
        Err(_) => vec![docs.join(name).with_extension("md")],
    });
    let read = |file| fs::read_to_string(&file).unwrap_or_else(|error| panic!("{file:?}: {error}"));
    files.map(read).collect::<String>().leak()
}
