//! The configuration that all nodes start with: the cluster's secret, and the options of this start or of the
//! last one.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use holdfast_protocol::resp::quoting;
use holdfast_server::platform::replace_file;
use holdfast_storage::platform::random;

use super::arguments::UpArguments;

/// File in the cluster's directory with the options that the nodes were last started with.
const OPTIONS: &str = "options.conf";

/// The configuration line with the cluster's secret, which is made at the first start. It is not passed on
/// the command line, where every user of this machine could read it.
pub(super) fn secret(dir: &Path) -> Result<String> {
    let path = dir.join("cluster-secret.conf");
    if !path.exists() {
        let mut secret = [0; 32];
        random::fill(&mut secret).context("cannot create a secret")?;
        let secret: String = secret.iter().map(|byte| format!("{byte:02x}")).collect();
        let text =
            format!("# Made by holdfast up; all nodes of this cluster have it.\ncluster-secret {secret}\n");
        // Only this user can read the new file.
        replace_file(&path, text.as_bytes()).with_context(|| format!("cannot write {}", path.display()))?;
    }
    fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
}

/// Keeps the nodes' options for the next start. Only this user can read them.
pub(super) fn keep_options(dir: &Path, options: &str) -> Result<()> {
    let path = dir.join(OPTIONS);
    // Drop `users-from-file`: it is for one start only, and would keep overriding the stored users.
    let options: String =
        options.split_inclusive('\n').filter(|line| !line.starts_with("users-from-file")).collect();
    replace_file(&path, options.as_bytes()).with_context(|| format!("cannot write {}", path.display()))
}

/// The nodes' options as lines of redis.conf: those given now, or else those of the last start.
pub(super) fn options(arguments: &UpArguments) -> Result<String> {
    let path = arguments.dir.join(OPTIONS);
    if arguments.options.is_empty() {
        return match fs::read_to_string(&path) {
            Ok(text) => Ok(text),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
            Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
        };
    }
    let mut text = "# The nodes' options at the last holdfast up.".to_owned();
    for word in &arguments.options {
        match word.strip_prefix("--") {
            // Refuse this early: the nodes would accept it, so it would be saved, and they could never form a
            // cluster.
            Some(name) if name.eq_ignore_ascii_case("witness") => bail!(
                "options after -- are for every node, and witnesses alone hold no data. To try a witness, start one with \
                 holdfast server, and run holdfast cluster add"
            ),
            Some(name) if name.eq_ignore_ascii_case("replica-set") => {
                bail!("--replica-set is an option of holdfast up itself: put it before --")
            }
            Some(name) => text += &format!("\n{name}"),
            None => text += &format!(" {}", quoting::quoted(word.as_bytes())),
        }
    }
    Ok(text + "\n")
}

/// The password that the nodes were last started with.
pub(super) fn kept_password(dir: &Path) -> Option<String> {
    password(&fs::read_to_string(dir.join(OPTIONS)).ok()?)
}

pub(super) fn password(configuration: &str) -> Option<String> {
    let words = |line: &str| quoting::split(line.as_bytes()).ok().filter(|words| words.len() == 2);
    let mut lines = configuration.lines().filter_map(words);
    let line = lines.rfind(|words| words[0].eq_ignore_ascii_case(b"requirepass"))?;
    String::from_utf8(line[1].clone()).ok().filter(|password| !password.is_empty())
}
