//! The table of all directives that holdfast, Redis 8 or Valkey 9 knows. Each directive is declared once, in
//! the file for its subject. The modules are in layer order, lowest first.

/// What a directive is, and how to declare one.
mod declaration;
/// Client connections and TLS.
pub(super) mod network;
/// The process, its log and its threads.
pub(super) mod process;
/// Passwords, users and permissions.
pub(super) mod access;
/// The data on disk and in memory.
pub(super) mod data;
/// Replica sets, the cluster and replication.
pub(super) mod cluster;
/// Metrics, the slow log, notifications and the time limits of scripts.
pub(super) mod monitoring;

use std::sync::LazyLock;

pub use declaration::{Directive, Secrecy, Status};

/// Every directive, in the order of a configuration file.
pub static DIRECTIVES: LazyLock<Vec<Directive>> = LazyLock::new(|| {
    [network::ROWS, process::ROWS, access::ROWS, data::ROWS, cluster::ROWS, monitoring::ROWS].concat()
});

/// The position in [`DIRECTIVES`] of the directive with this name, in upper or lower case.
pub fn find(name: &str) -> Option<usize> {
    DIRECTIVES.iter().position(|directive| directive.has_name(name))
}

/// The main name of the directive that has this name or alias.
pub fn main_name(name: &str) -> Option<&'static str> {
    find(name).map(|index| DIRECTIVES[index].name)
}

/// Whether the directive of this name holds a password. Also true for an unknown name that could be a
/// misspelling of such a directive, or a tool's password option.
pub fn is_secret(name: &str) -> bool {
    match find(name) {
        Some(index) => DIRECTIVES[index].secrecy != Secrecy::Public,
        None => {
            let name = name.to_ascii_lowercase();
            is_user(&name) || ["pas", "secr", "auth", "requ"].iter().any(|part| name.contains(part))
        }
    }
}

/// Whether this could be a URL with a password: before its host, or among its options.
pub fn has_credentials(word: &str) -> bool {
    let has_user = word.rsplit_once('@').is_some_and(|(user, _)| user.contains(':'));
    has_user || word.split_once("://").is_some_and(|(_, rest)| rest.contains(['?', '=']))
}

/// Whether a line that begins with `name` defines a user. Like `include`, such a line is not a directive in
/// the table.
pub fn is_user(name: &str) -> bool {
    name.eq_ignore_ascii_case("user")
}

/// Values of Valkey or Redis that holdfast lacks: the directive, its values, and what is used instead.
const STAND_INS: [(&str, &[&str], &str); 2] = [
    ("log-format", &["legacy", "logfmt"], "text"),
    ("cluster-slot-stats-enabled", &["cpu", "net", "mem"], "yes"),
];

/// The directives without effect whose absence changes what applications or scripts of an operator see. If
/// one of them is set to another value than its default, the node warns at startup.
const NOTICEABLE: [&str; 25] = [
    "daemonize",
    "log-timestamp-format",
    "locale-collate",
    "server_cpulist",
    "oom-score-adj",
    "shutdown-on-sigint",
    "shutdown-on-sigterm",
    "dbfilename",
    "appendfilename",
    "appenddirname",
    "list-compress-depth",
    "hash-seed",
    "key-memory-histograms",
    "cluster-announce-human-nodename",
    "cluster-manual-failover-timeout",
    "replica-serve-stale-data",
    "replica-read-only",
    "replica-announce-ip",
    "replica-announce-port",
    "replica-announced",
    "replica-ignore-maxmemory",
    "slowlog-entry-max-argc",
    "slowlog-entry-max-string-len",
    "lua-enable-deprecated-api",
    "mptcp",
];

/// Whether users would notice that this directive has no effect, if it is not at its default.
pub fn is_noticeable(directive: &Directive) -> bool {
    NOTICEABLE.contains(&directive.name)
}

/// The substitute for the value in `line`, if holdfast does not support that value.
pub fn stand_in(line: &[String]) -> Option<&'static str> {
    let (name, rest) = line.split_first()?;
    let (_, values, substitute) = STAND_INS.iter().find(|row| name.eq_ignore_ascii_case(row.0))?;
    let mut words = rest.iter().flat_map(|text| text.split_whitespace()).peekable();
    let is_listed = |word: &str| values.iter().any(|value| word.eq_ignore_ascii_case(value));
    (words.peek().is_some() && words.all(is_listed)).then_some(*substitute)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_default_is_valid_and_in_normal_form() {
        for directive in DIRECTIVES.iter() {
            let words = directive.kind.split(directive.default);
            assert_eq!(
                directive.kind.normalize(&words, directive.default).as_deref(),
                Ok(directive.default),
                "{}",
                directive.name
            );
        }
    }

    #[test]
    fn no_directive_that_keeps_strangers_out_is_ignored() {
        let guards = "bind protected-mode requirepass masterauth aclfile acl-pubsub-default rename-command unixsocketperm \
            enable-debug-command enable-protected-configs tls-port tls-cluster tls-replication tls-client-cert-file tls-auth-clients \
            tls-auth-clients-user tls-ca-cert-file tls-ca-cert-dir tls-protocols tls-ciphers tls-ciphersuites maxclients timeout \
            proto-max-bulk-len client-query-buffer-limit client-output-buffer-limit syslog-enabled socket-mark-id";
        for name in guards.split(' ') {
            assert!(!matches!(DIRECTIVES[find(name).unwrap()].status, Status::NotNeeded(_)), "{name}");
        }
    }

    #[test]
    fn only_directives_without_effect_are_listed_as_noticeable() {
        for name in NOTICEABLE {
            let directive = &DIRECTIVES[find(name).unwrap()];
            assert!(directive.name == name && matches!(directive.status, Status::NotNeeded(_)), "{name}");
        }
    }

    #[test]
    fn no_name_stands_for_two_directives() {
        let mut names: Vec<&str> =
            DIRECTIVES.iter().flat_map(|row| [Some(row.name), row.alias]).flatten().collect();
        let count = names.len();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), count);
    }

    #[test]
    fn names_are_found_in_any_case_and_by_their_older_name() {
        assert_eq!(find("MaxMemory").map(|index| DIRECTIVES[index].name), Some("maxmemory"));
        assert_eq!(
            find("min-slaves-to-write").map(|index| DIRECTIVES[index].name),
            Some("min-replicas-to-write")
        );
        assert_eq!(find("maxmemory "), None);
    }
}
