//! Writes manual pages and the completions for shells, for packages. Both come from the texts of `--help`.

use std::path::Path;

use anyhow::{Context as _, Result};
use clap::Command;
use clap_complete::Shell;

/// Writes the folders `man` and `completions` into `folder`.
///
/// # Errors
/// When a file cannot be written.
pub fn write(mut command: Command, folder: &Path) -> Result<()> {
    let pages = folder.join("man");
    let completions = folder.join("completions");
    let mut write = || {
        std::fs::create_dir_all(&pages)?;
        std::fs::create_dir_all(&completions)?;
        clap_mangen::generate_to(command.clone(), &pages)?;
        [Shell::Bash, Shell::Zsh, Shell::Fish].into_iter().try_for_each(|shell| {
            clap_complete::generate_to(shell, &mut command, "holdfast", &completions).map(drop)
        })
    };
    write().with_context(|| format!("write to {}", folder.display()))
}
