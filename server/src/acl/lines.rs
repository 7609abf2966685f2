//! FORMAT: users as lines of text, as ACL LIST shows them: `user NAME RULE …`. The lines are in the
//! configuration, or in `aclfile`. A lone node also stores them in its log, as one string:
//!
//! ```text
//! slot 0, database SYSTEM, key "#users":   user NAME RULE …\n   for each user
//! ```

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use holdfast_cluster::registry::stored_users::UserRules;

use super::user::{DEFAULT, User};
use crate::config::file::Origin;
use crate::config::{Config, Line};
use crate::platform;

/// The key under which a node without a cluster stores its users. No library of functions can have this name.
pub const STORED_KEY: &[u8] = b"#users";

/// Formats the users as text, with one `user NAME RULE …` line for each user.
pub fn text_of(rules: &UserRules) -> String {
    rules.iter().map(|(name, rules)| format!("user {name} {rules}\n")).collect::<Vec<_>>().concat()
}

/// Reads what [`text_of`] has written.
pub fn rules_of(text: &[u8]) -> UserRules {
    let user = |line: &str| {
        let (name, rules) = line.strip_prefix("user ")?.split_once(' ')?;
        Some((name.to_owned(), rules.to_owned()))
    };
    String::from_utf8_lossy(text).lines().filter_map(user).collect()
}

/// Where `aclfile` is. A relative path begins at the data directory, as in Redis.
pub fn aclfile(config: &Config) -> Option<PathBuf> {
    (!config.aclfile.is_empty()).then(|| Path::new(&config.dir).join(&config.aclfile))
}

/// The users in `aclfile`, or else in the configuration's `user` lines.
///
/// # Errors
/// The errors of all invalid lines, each with its origin.
pub fn read_configured(config: &Config, user_lines: &[Line]) -> Result<UserRules, String> {
    let Some(path) = aclfile(config) else { return read(user_lines, config) };
    if let Some(line) = user_lines.first() {
        return Err(format!(
            "{}: users must be defined either in the configuration or in aclfile, not in both; move this line to aclfile",
            line.origin
        ));
    }
    let cannot =
        |why: &dyn std::fmt::Display| format!("Error loading ACLs, opening file '{}': {why}", path.display());
    let bytes = platform::read_file(&path).map_err(|error| cannot(&error))?;
    let text = String::from_utf8(bytes).map_err(|_| cannot(&"it is not UTF-8"))?;
    let line = |(index, line): (usize, &str)| {
        let words: Vec<String> = line.split_ascii_whitespace().map(str::to_owned).collect();
        let origin = Origin::File { path: path.as_path().into(), number: index + 1 };
        (!words.first()?.starts_with('#')).then_some(Line { origin, words })
    };
    read(&text.lines().enumerate().filter_map(line).collect::<Vec<_>>(), config)
}

fn read(lines: &[Line], config: &Config) -> Result<UserRules, String> {
    let (mut rules, mut errors) = (UserRules::new(), Vec::new());
    let mut origins: BTreeMap<&str, &Origin> = BTreeMap::new();
    for Line { origin, words } in lines {
        let mut read_line = || {
            // As for any directive, one argument may hold the whole line: --user "app on +get".
            let words: Vec<&str> = match words.as_slice() {
                [first, all] => std::iter::once(first.as_str()).chain(all.split_ascii_whitespace()).collect(),
                words => words.iter().map(String::as_str).collect(),
            };
            let (name, words) = match words[..] {
                [first, name, ref words @ ..] if first.eq_ignore_ascii_case("user") => {
                    (User::check_name(name.as_bytes())?, words)
                }
                _ => {
                    return Err("The line should start with user keyword followed by the username".to_owned());
                }
            };
            // A later file overrides an earlier one, as for any directive.
            if origins.insert(name, origin).is_some_and(|before| is_same_file(before, origin)) {
                return Err(format!("Duplicate user '{name}' found"));
            }
            let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
            let has_all_channels = config.new_users_have_all_channels();
            let user = User::new(name, has_all_channels).with(&words, has_all_channels);
            let user = user.map_err(|error| {
                format!("Error in user declaration '{name}': {}", error.without_secrets())
            })?;
            rules.insert(name.to_owned(), user.text());
            Ok(())
        };
        errors.extend(read_line().err().map(|why: String| format!("{origin}: {why}")));
    }
    if errors.is_empty() { Ok(rules) } else { Err(errors.join("; ")) }
}

/// Removes the user `default` if it has all permissions and no password other than `requirepass`. Redis
/// writes such a line into every file that it rewrites, and that line must not disable `requirepass`.
pub fn remove_plain_default(rules: &mut UserRules, requirepass: &str) {
    let is_plain = |text: &String| {
        ["", requirepass].iter().any(|password| *text == User::from_password(password).text())
    };
    rules.retain(|name, text| name != DEFAULT || !is_plain(text));
}

fn is_same_file(one: &Origin, other: &Origin) -> bool {
    match (one, other) {
        (Origin::File { path: one, .. }, Origin::File { path: other, .. }) => one == other,
        _ => std::mem::discriminant(one) == std::mem::discriminant(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_users_have_the_text_that_they_had_in_version_1() {
        let text = concat!(
            "user app on sanitize-payload #ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad ",
            "%R~a* resetchannels &b db=1 -@all +get (~* &* +@all -del)\n"
        );
        let user =
            User::from_text("app", "on >abc %R~a* &b db=1 +get (allkeys allchannels +@all -del)").unwrap();
        let rules = UserRules::from([("app".to_owned(), user.text())]);
        assert_eq!((text_of(&rules).as_str(), rules_of(text.as_bytes())), (text, rules));
    }
}
