//! The configuration that all nodes start with: the cluster's secret, and the options that `up` was given,
//! now or earlier.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_protocol::resp::quoting;
use holdfast_server::config::directives::{DIRECTIVES, find};
use holdfast_server::platform::replace_file;
use holdfast_storage::platform::random;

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
        options.split_inclusive('\n').filter(|line| name_of(line) != "users-from-file").collect();
    replace_file(&path, options.as_bytes()).with_context(|| format!("cannot write {}", path.display()))
}

/// The options of the last start, as lines of redis.conf.
pub(super) fn kept_options(dir: &Path) -> Result<String> {
    let path = dir.join(OPTIONS);
    match fs::read_to_string(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        read => read.with_context(|| format!("cannot read {}", path.display())),
    }
}

/// What a line sets; empty for a comment. A new line replaces the kept lines of the same name. The name holds
/// no password, so it may be shown.
fn name_of(line: &str) -> String {
    let mut words = line.split([' ', '\t', '\n', '"', '\'', '=']).filter(|word| !word.is_empty());
    let name = words.next().filter(|word| !word.starts_with('#')).unwrap_or_default().to_ascii_lowercase();
    let name = find(&name).map_or(&*name, |index| DIRECTIVES[index].name);
    match (name, words.next()) {
        // These have a line for each user, file, or class of clients.
        ("user" | "include" | "client-output-buffer-limit", Some(which)) => format!("{name} {which}"),
        _ => name.to_owned(),
    }
}

/// The options of this start: the `kept` lines that are neither forgotten nor given again, and then the words
/// after `--`. Also returns the names of the kept lines that stay.
pub(super) fn merge(kept: &str, forget: &[String], words: &[String]) -> Result<(String, BTreeSet<String>)> {
    let given = lines_of(words)?;
    let mut names = BTreeSet::from_iter(kept.lines().map(name_of).filter(|name| !name.is_empty()));
    for name in forget.iter().map(|name| name_of(name)) {
        ensure!(names.remove(&name), "--forget {name}: no such option is kept. These are kept: {names:?}");
    }
    names.retain(|name| !given.lines().any(|line| name_of(line) == *name));
    let mut lines = vec!["# The nodes' options at the last holdfast up."];
    lines.extend(kept.lines().filter(|line| names.contains(&name_of(line))));
    Ok((lines.join("\n") + &given + "\n", names))
}

/// The words after `--` as lines of redis.conf. A line break precedes each line.
fn lines_of(words: &[String]) -> Result<String> {
    let mut text = String::new();
    for word in words {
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
            None if text.is_empty() => {
                bail!("the first word after -- is no option: write it as in -- --maxmemory 1gb")
            }
            None => text += &format!(" {}", quoting::quoted(word.as_bytes())),
        }
    }
    Ok(text)
}

/// The password that the nodes were last started with.
pub(super) fn kept_password(dir: &Path) -> Option<String> {
    password(&kept_options(dir).ok()?)
}

pub(super) fn password(configuration: &str) -> Option<String> {
    let words = |line: &str| quoting::split(line.as_bytes()).ok().filter(|words| words.len() == 2);
    let mut lines = configuration.lines().filter_map(words);
    let line = lines.rfind(|words| words[0].eq_ignore_ascii_case(b"requirepass"))?;
    String::from_utf8(line[1].clone()).ok().filter(|password| !password.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn merged(kept: &str, forget: &[&str], words: &str) -> Result<(String, String)> {
        let forget = Vec::from_iter(forget.iter().map(|name| (*name).to_owned()));
        let words = Vec::from_iter(words.split_whitespace().map(str::to_owned));
        let (text, names) = merge(kept, &forget, &words)?;
        Ok((text.split_once('\n').unwrap().1.replace('"', ""), Vec::from_iter(names).join(", ")))
    }

    #[test]
    fn an_option_stays_until_it_is_replaced_or_forgotten() {
        let kept = "# old\nrequirepass \"pw\"\nuser \"a on\"\nuser b on\nslave-priority 1\n";
        let (text, names) = merged(kept, &[], "--USER a off --replica-priority 2 --hz 5").unwrap();
        assert_eq!(text, "requirepass pw\nuser b on\nUSER a off\nreplica-priority 2\nhz 5\n");
        assert_eq!(names, "requirepass, user b");
        let (text, _) = merged(kept, &["requirepass", "user b"], "").unwrap();
        assert_eq!(text, "user a on\nslave-priority 1\n");
    }

    #[test]
    fn a_word_that_would_have_no_effect_is_refused() {
        assert!(merged("hz 5\n", &["requirepass"], "").unwrap_err().to_string().contains("hz"));
        assert!(merged("", &[], "requirepass pw").is_err());
    }
}
