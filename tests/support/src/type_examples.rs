//! The example commands of an extension type, from the file `examples.txt` in its folder. The tests that all
//! such types share know a type only through these commands.
//!
//! Each line is a [`Role`] in lower case, followed by a command. In a command, `KEY` stands for the key, `#`
//! for a number that the test chooses, and a word such as `1..500` for all numbers of that range.

use std::path::{Path, PathBuf};

/// What a command of the examples is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// Creates a small value.
    Small,
    /// Creates a value of more than 1 MiB, which is saved and sent in several parts.
    Large,
    /// Changes an existing value, differently for each `#`.
    Change,
    /// Reads the value. The replies must depend on nothing but the value.
    Read,
    /// Needs more than 100 MiB of memory when it runs on a missing key.
    Oversized,
    /// Arguments for the test of how costs grow, if the test cannot derive them from the command's row. The
    /// word `NEW` stands for a missing key.
    Measured,
    /// The name of a command that the test of how costs grow cannot call.
    Unmeasured,
}

/// The folder that contains a folder for each extension type.
pub fn types_folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../types")
}

/// The examples of one type.
pub struct Examples(String);

impl Examples {
    /// Reads the examples of the type with this folder name.
    ///
    /// # Panics
    /// When the file cannot be read.
    pub fn of(folder: &str) -> Self {
        let path = types_folder().join(folder).join("examples.txt");
        Self(std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display())))
    }

    /// The commands with this role, each as one line.
    ///
    /// # Panics
    /// When a role that every type needs has no command.
    pub fn commands(&self, role: Role, key: &str, number: usize) -> Vec<String> {
        let start = format!("{role:?} ").to_lowercase();
        let expand = |word: &str| {
            let range =
                word.split_once("..").and_then(|(first, last)| first.parse().ok().zip(last.parse().ok()));
            match range {
                Some((first, last)) => Vec::from_iter((first..=last).map(|it: u32| it.to_string())).join(" "),
                None => word.replace("KEY", key).replace('#', &number.to_string()),
            }
        };
        let lines = self.0.lines().filter_map(|line| line.strip_prefix(&start));
        let commands =
            Vec::from_iter(lines.map(|line| Vec::from_iter(line.split(' ').map(expand)).join(" ")));
        let is_optional = matches!(role, Role::Measured | Role::Unmeasured);
        assert!(is_optional || !commands.is_empty(), "examples.txt needs a line that begins with {start:?}");
        commands
    }
}
