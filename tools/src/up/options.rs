//! The configuration that all nodes start with: the cluster's secrets, and the options that `up` was given,
//! now or earlier.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_protocol::resp::quoting;
use holdfast_server::config::directives::{DIRECTIVES, find};
use holdfast_server::config::{Invocation, SharedConfig};
use holdfast_server::platform::replace_file;
use holdfast_storage::platform::random;

use super::cluster_file::LocalClusterConfig;

/// File in the cluster's directory with the options that the nodes were last started with.
const OPTIONS: &str = "options.conf";

/// The first lines of each node's configuration. The user's options follow, and can override them.
pub(super) fn defaults(dir: &Path, config: &LocalClusterConfig) -> Result<String> {
    if config.replica_set.is_none() {
        return secrets(dir, &["cluster-secret"]);
    }
    let secrets = secrets(dir, &["cluster-secret", "proxy-secret"])?;
    // A proxy's clients never count as local, so protected mode would refuse them. On a loopback address that
    // mode protects nothing, because only this machine can reach the nodes and the proxy.
    let is_loopback = config.host.parse().is_ok_and(|host: IpAddr| host.is_loopback());
    Ok(if is_loopback { secrets + "protected-mode no\n" } else { secrets })
}

/// The configuration lines with these secrets, each of which is made when it is first needed. They are not
/// passed on the command line, where every user of this machine could read them.
fn secrets(dir: &Path, names: &[&str]) -> Result<String> {
    let path = dir.join("cluster-secret.conf");
    let mut text = match fs::read_to_string(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            "# Made by holdfast up; all nodes of this cluster share these lines.\n".to_owned()
        }
        read => read.with_context(|| format!("cannot read {}", path.display()))?,
    };
    let missing = Vec::from_iter(names.iter().filter(|name| value_of(name, &text).is_none()));
    for name in &missing {
        let mut secret = [0; 32];
        random::fill(&mut secret).context("cannot create a secret")?;
        let secret: String = secret.iter().map(|byte| format!("{byte:02x}")).collect();
        text = format!("{}\n{name} {secret}\n", text.trim_end());
    }
    if !missing.is_empty() {
        // Only this user can read the new file.
        replace_file(&path, text.as_bytes()).with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(text)
}

/// Keeps the nodes' options for the next start. Only this user can read them.
pub(super) fn keep_options(dir: &Path, options: &str) -> Result<()> {
    let path = dir.join(OPTIONS);
    let options: String = lasting(options).flat_map(|line| [line, "\n"]).collect();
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

/// The name of the setting in a configuration line; empty for a comment. A new line replaces the kept lines
/// with the same name. The name contains no password, so it may be shown.
fn name_of(line: &str) -> String {
    let mut words = line.split([' ', '\t', '\n', '"', '\'']).filter(|word| !word.is_empty());
    let first = words.next().filter(|word| !word.starts_with('#')).and_then(|word| word.split('=').next());
    let name = first.unwrap_or_default().to_ascii_lowercase();
    let name = find(&name).map_or(&*name, |index| DIRECTIVES[index].name);
    // These directives have one line for each user, file, or list of client classes.
    let which = match name {
        "user" | "include" => Vec::from_iter(words.next()),
        "client-output-buffer-limit" => words.filter(|word| word.starts_with(char::is_alphabetic)).collect(),
        _ => Vec::new(),
    };
    [&[name], &which[..]].concat().join(" ")
}

/// The lines that are kept for later starts. `users-from-file` is for one start only, because it would keep
/// overriding the stored users.
fn lasting(options: &str) -> impl Iterator<Item = &str> {
    options.lines().filter(|line| name_of(line) != "users-from-file")
}

/// Returns the names of the options that differ between two configurations. Options that apply to only one
/// start are ignored.
pub(super) fn changed_names(one: &str, other: &str) -> BTreeSet<String> {
    let [one, other] = [one, other].map(|options| BTreeSet::from_iter(lasting(options)));
    one.symmetric_difference(&other).map(|line| name_of(line)).filter(|name| !name.is_empty()).collect()
}

/// Returns the options for this start: the `kept` lines from the last start that `--forget` does not remove
/// and that are not given again, followed by the options after `--`. Also returns the names of the kept lines
/// that stay.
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

/// The words after `--` as lines of redis.conf. A line break precedes each line. An option that no node would
/// start with is refused here, before it is saved.
fn lines_of(words: &[String]) -> Result<String> {
    let Ok(Invocation::Run { source: None, options }) = Invocation::parse(words.iter().map(Into::into))
    else {
        bail!("the words after -- are not options: write, for example, -- --maxmemory 1gb")
    };
    let mut text = String::new();
    for line in &options {
        match &*line.words[0].to_ascii_lowercase() {
            // The nodes would accept this option, but could then never form a cluster.
            "witness" => bail!(
                "options after -- are for every node, and a cluster of only witnesses would hold no data. To \
                 try a witness, start one with holdfast server, and run holdfast cluster add"
            ),
            "replica-set" => bail!("--replica-set is an option of holdfast up itself: put it before --"),
            "port" | "service-port" | "sentinel-port" => {
                bail!(
                    "holdfast up gives each node its ports. To choose a different range of ports, put \
                     --port before --"
                )
            }
            "replicaof" | "slaveof" | "sentinel" => {
                bail!("a master with replicas and Sentinels is a replica set. Run holdfast up --replica-set")
            }
            "cluster-enabled" if line.words[1..] == ["no"] => {
                bail!(
                    "--cluster-enabled no is not supported here: one Redis without slots is a replica set \
                     (holdfast up --replica-set), or a lone node (holdfast server)"
                )
            }
            name if name.contains('=') => bail!("--{}: write a space before the value, not =", name_of(name)),
            // The included file is not checked here; the nodes read it.
            "include" => {}
            _ => drop(SharedConfig::load(None, std::slice::from_ref(line))?),
        }
        text += &format!("\n{}", line.words[0]);
        text.extend(line.words[1..].iter().map(|word| format!(" {}", quoting::quoted(word.as_bytes()))));
    }
    Ok(text)
}

/// The password that the nodes were last started with.
pub(super) fn kept_password(dir: &Path) -> Option<String> {
    password(&kept_options(dir).ok()?)
}

pub(super) fn password(configuration: &str) -> Option<String> {
    value_of("requirepass", configuration)
}

/// The secret to start a proxy with, or `None` if no proxy is wanted. Nodes with TLS get no proxy, because
/// the proxy's port would be a way in without TLS.
pub(super) fn proxy_secret(configuration: &str) -> Option<String> {
    value_of("proxy-secret", configuration).filter(|_| !has_tls(configuration))
}

pub(super) fn has_tls(configuration: &str) -> bool {
    value_of("tls-port", configuration).is_some_and(|port| port != "0")
}

fn value_of(name: &str, configuration: &str) -> Option<String> {
    let words = |line: &str| quoting::split(line.as_bytes()).ok().filter(|words| words.len() == 2);
    let mut lines = configuration.lines().filter_map(words);
    let line = lines.rfind(|words| words[0].eq_ignore_ascii_case(name.as_bytes()))?;
    String::from_utf8(line[1].clone()).ok().filter(|value| !value.is_empty())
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

    #[test]
    fn an_option_that_no_node_would_take_is_refused_without_showing_a_password() {
        for (words, why) in [("--maxmemroy 1gb", "maxmemory"), ("--requirepass=hunter2", "not =")] {
            let error = merged("", &[], &format!("--requirepass hunter2 {words}")).unwrap_err().to_string();
            assert!(error.contains(why) && !error.contains("hunter2"), "{error}");
        }
        assert_eq!(merged("", &[], "--requirepass --hunter2").unwrap().0, "requirepass --hunter2\n");
    }

    #[test]
    fn an_option_replaces_no_line_that_sets_something_else() {
        let kept = "user CN=alice on\nclient-output-buffer-limit normal 0 0 0 pubsub 1mb 0 0\n";
        let given = "--user CN=bob on --client-output-buffer-limit normal 1mb 0 0";
        assert!(merged(kept, &[], given).unwrap().0.starts_with(kept));
    }

    #[test]
    fn a_directory_from_before_the_proxy_keeps_its_secret_and_gets_one_for_the_proxy() {
        let (dir, both) = (tempfile::tempdir().unwrap(), ["cluster-secret", "proxy-secret"]);
        let old = secrets(dir.path(), &both[..1]).unwrap();
        let new = secrets(dir.path(), &both).unwrap();
        assert!(new.starts_with(&old) && proxy_secret(&new).is_some_and(|secret| !old.contains(&secret)));
        assert_eq!(secrets(dir.path(), &both).unwrap(), new);
    }

    #[test]
    fn protected_mode_stays_on_where_other_machines_can_connect() {
        for (host, mode) in [("127.0.0.1", Some("no")), ("192.0.2.1", None), ("0.0.0.0", None)] {
            let dir = tempfile::tempdir().unwrap();
            let config = serde_json::json!({"version": 1, "host": host, "first_port": 7000, "masters": 1,
                "replicas": 2, "replica_set": "main", "formed": true});
            let lines = defaults(dir.path(), &serde_json::from_value(config).unwrap()).unwrap();
            assert_eq!(value_of("protected-mode", &lines).as_deref(), mode, "{host}");
        }
    }

    #[test]
    fn options_in_another_order_are_no_change() {
        assert!(changed_names("hz 5\nsave\n", "# a\nsave\nusers-from-file yes\nhz 5\n").is_empty());
        assert_eq!(Vec::from_iter(changed_names("hz 5\nsave\n", "hz 6\n")), ["hz", "save"]);
    }
}
