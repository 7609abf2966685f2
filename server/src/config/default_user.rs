//! The line `user default …` that CONFIG REWRITE of Redis and Valkey puts into every file. holdfast has no
//! ACL, so it accepts the line only if the line forbids nothing that `requirepass` allows.

use ring::digest::{SHA256, digest};

/// A line that gives the default user all rights.
pub struct DefaultUser {
    /// The SHA-256 of each of its passwords, in hexadecimal digits. Empty for `nopass`.
    hashes: Vec<String>,
}

impl DefaultUser {
    /// `None`: this is another line, or it withholds a right.
    pub fn read(line: &[String]) -> Option<Self> {
        let [directive, user, rules @ ..] = line else { return None };
        if !directive.eq_ignore_ascii_case("user") || user != "default" {
            return None;
        }
        let (mut hashes, mut rights) = (Vec::new(), Vec::new());
        for rule in rules {
            match (rule.strip_prefix('>'), rule.strip_prefix('#')) {
                (Some(password), _) => hashes.push(hash_of(password)),
                (_, Some(hash)) => hashes.push(hash.to_owned()),
                _ => rights.push(rule.to_ascii_lowercase()),
            }
        }
        const NEEDED: [&[&str]; 4] =
            [&["on"], &["~*", "allkeys"], &["&*", "allchannels"], &["+@all", "allcommands"]];
        const HARMLESS: [&str; 4] = ["nopass", "alldbs", "sanitize-payload", "skip-sanitize-payload"];
        let has = |name: &&str| rights.iter().any(|right| right == name);
        let is_known =
            |right: &str| HARMLESS.contains(&right) || NEEDED.iter().any(|names| names.contains(&right));
        // With neither a password nor `nopass`, no client could log in.
        let is_open = NEEDED.iter().all(|names| names.iter().any(has))
            && rights.iter().all(|right| is_known(right))
            && has(&"nopass") == hashes.is_empty();
        is_open.then_some(Self { hashes })
    }

    /// Whether every client that `requirepass` lets in may log in by this line, too.
    pub fn allows(&self, requirepass: &str) -> bool {
        self.hashes.is_empty() || !requirepass.is_empty() && self.hashes.contains(&hash_of(requirepass))
    }
}

fn hash_of(password: &str) -> String {
    let hash = digest(&SHA256, password.as_bytes());
    hash.as_ref().iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat()
}
