//! Runs the commands of the runbook, or of other pages, exactly as they are printed there. A test
//! names the beginning of a command, and fails when the document has no such command. Only what differs
//! between machines is replaced: directories, addresses, the journal.

use std::io::Write as _;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};

use crate::book::{RUNBOOK, pages};

/// Runs commands of the document, as an operator would.
pub struct Operator {
    tools: tempfile::TempDir,
    document: &'static str,
    variables: &'static [(&'static str, &'static str)],
}

impl Operator {
    /// An operator who has this binary installed as `holdfast`.
    ///
    /// # Panics
    /// When no temporary directory can be made.
    pub fn with(binary: &str) -> Self {
        let tools = tempfile::tempdir().expect("a temporary directory");
        std::os::unix::fs::symlink(Path::new(binary), tools.path().join("holdfast"))
            .expect("a link to the binary");
        Self { tools, document: pages(&[RUNBOOK]), variables: &[] }
    }

    /// The same operator, who has exported these variables.
    pub fn with_variables(self, variables: &'static [(&'static str, &'static str)]) -> Self {
        Self { variables, ..self }
    }

    /// The same operator with another page.
    pub fn reading(self, document: &'static str) -> Self {
        Self { document, ..self }
    }

    /// Runs the document's command that begins with `begins`, in a shell. Each `(old, new)` in `replaced` is
    /// substituted in the command first. Questions are answered with `yes`.
    ///
    /// # Panics
    /// When the document has no such command, or the command does not contain one of the texts.
    pub fn run(&self, begins: &str, replaced: &[(&str, &str)]) -> Output {
        let mut shell = self.shell(begins, replaced);
        shell.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut shell = shell.spawn().expect("a shell");
        // Most commands ask nothing and may have ended already.
        shell.stdin.take().expect("it is piped").write_all(b"yes\n").ok();
        shell.wait_with_output().expect("the shell ends")
    }

    /// Starts a server with the document's command that begins with `begins`. The returned process is the
    /// server itself.
    ///
    /// # Panics
    /// As [`Self::run`].
    pub fn start(&self, begins: &str, replaced: &[(&str, &str)]) -> Child {
        self.shell(begins, replaced).stdout(Stdio::null()).spawn().expect("a shell")
    }

    /// The shell that would run the document's command.
    ///
    /// # Panics
    /// As [`Self::run`].
    pub fn shell(&self, begins: &str, replaced: &[(&str, &str)]) -> Command {
        let line = command(self.document, begins);
        let mut line = line.unwrap_or_else(|| panic!("the page has no command {begins:?}"));
        for (from, to) in replaced {
            assert!(line.contains(from), "{from:?} is not in {line:?}");
            line = line.replace(from, to);
        }
        let path = std::env::var("PATH").unwrap_or_default();
        let path = format!("{}:{path}", self.tools.path().display());
        let mut shell = Command::new("sh");
        let is_one = !line.contains(['|', '&']);
        shell.args(["-c", &if is_one { format!("exec {line}") } else { line }]);
        shell.envs(self.variables.iter().copied()).env("PATH", path).stdin(Stdio::piped());
        shell
    }
}

/// The first command of the document that begins with `begins`, in a code block or as inline code in a
/// sentence.
fn command(document: &str, begins: &str) -> Option<String> {
    let mut is_block = false;
    for line in document.lines() {
        if line.trim_start().starts_with("```") {
            is_block = !is_block;
        } else if is_block && line.trim_start().starts_with(begins) {
            return Some(line.trim().to_owned());
        } else if !is_block
            && let Some(found) = line.split('`').skip(1).step_by(2).find(|code| code.starts_with(begins))
        {
            return Some(found.to_owned());
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_found_in_code_blocks_and_inline_code() {
        let runbook = pages(&[RUNBOOK]);
        assert_eq!(
            command(runbook, "holdfast cli info persistence").as_deref(),
            Some("holdfast cli info persistence | grep scrub")
        );
        assert!(
            command(runbook, "holdfast salvage").is_some_and(|line| line.contains("/var/lib/holdfast/7000"))
        );
        assert_eq!(command(runbook, "what is no command"), None);
    }
}
