//! Passwords: where requests and options contain them, and how they are kept out of the slow log and the
//! process list.

use std::ffi::{OsStr, OsString};
use std::io;
use std::path::Path;

use crate::command_table::keys::migrate_password_words;
use crate::config::{Line, is_secret, secret_lines};
use crate::platform;
use crate::resp::{Arguments, quoting};

/// Under this name the program is `holdfast server`. Units and scripts call it so, by a link.
pub const SERVER_NAME: &str = "holdfast-server";

/// What is shown in place of a password, as Redis does.
pub const REDACTED: &[u8] = b"(redacted)";

/// The environment variable for options with passwords, one line of redis.conf each. Only the process's own
/// user can read its environment, but every user can read its command line.
pub const ENVIRONMENT: &str = "HOLDFAST_SECRET_OPTIONS";

/// The positions of a request's arguments that are passwords, or the names that go with them.
pub fn password_positions(arguments: Arguments<'_>) -> Vec<usize> {
    let is = |index: usize, word: &str| {
        arguments.get(index).is_some_and(|found| found.eq_ignore_ascii_case(word.as_bytes()))
    };
    let after = |words: usize, is_found: &dyn Fn(usize) -> bool| {
        let found = (0..arguments.len()).filter(|&index| is_found(index));
        found.flat_map(|index| index + 1..=index + words).filter(|&index| index < arguments.len()).collect()
    };
    if is(0, "auth") {
        (1..arguments.len()).collect()
    } else if is(0, "acl") && is(1, "setuser") {
        // Any rule may be a password whose `>` was forgotten.
        (2..arguments.len()).collect()
    } else if is(0, "hello") {
        // Options begin after the version, which may be missing. AUTH takes two words, SETNAME one.
        let mut index = if is(1, "auth") { 1 } else { 2 };
        let mut found = Vec::new();
        while index < arguments.len() {
            if is(index, "auth") {
                found.extend((index + 1..=index + 2).filter(|&index| index < arguments.len()));
                index += 3;
            } else {
                index += 2;
            }
        }
        found
    } else if is(0, "migrate") {
        let (mut index, mut found) = (6, Vec::new());
        while index < arguments.len() && !is(index, "keys") {
            let words = migrate_password_words(arguments[index]);
            found.extend((index + 1..=index + words).filter(|&index| index < arguments.len()));
            index += words + 1;
        }
        found
    } else if is(0, "config") && is(1, "set") {
        after(1, &|index| {
            index >= 2 && index.is_multiple_of(2) && str::from_utf8(arguments[index]).is_ok_and(is_secret)
        })
    } else {
        Vec::new()
    }
}

/// Removes passwords from this process's command line, which every user of the machine can read. For that the
/// program starts again in the same process, with these options in [`ENVIRONMENT`]. This function returns
/// only when there is nothing to hide, or when that failed.
pub fn hide_from_process_list() {
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_default();
    let (rest, secrets) = split(arguments, Path::new(&name).ends_with(SERVER_NAME));
    if secrets.is_empty() {
        return;
    }
    let known = std::env::var_os(ENVIRONMENT).unwrap_or_default();
    let error = platform::start_again(&name, &rest, ENVIRONMENT, &joined(known, &secrets));
    eprintln!("holdfast: passwords given as options stay visible in the process list: {error}");
}

/// Separates the options that hold passwords. Returns the other arguments, and these options as lines of
/// redis.conf. Options are a node's after `server` and after `--`; before that `--user` is a tool's.
fn split(
    arguments: impl IntoIterator<Item = OsString>,
    mut are_of_node: bool,
) -> (Vec<OsString>, Vec<String>) {
    let mut rest = Vec::new();
    let mut secrets: Vec<String> = Vec::new();
    let mut is_in_secret = false;
    for word in arguments {
        let text = word.to_str();
        are_of_node |= text == Some("--") || text == Some("server") && rest.is_empty();
        if let Some(name) = text.and_then(|text| text.strip_prefix("--")) {
            is_in_secret = are_of_node && is_secret(name);
            if is_in_secret {
                secrets.push(name.to_owned());
                continue;
            }
        }
        match (text, secrets.last_mut()) {
            (Some(text), Some(line)) if is_in_secret => {
                line.push(' ');
                line.push_str(&quoting::quoted(text.as_bytes()));
            }
            _ => rest.push(word),
        }
    }
    (rest, secrets)
}

fn joined(mut known: OsString, lines: &[String]) -> OsString {
    for line in lines {
        if !known.is_empty() {
            known.push("\n");
        }
        known.push(line);
    }
    known
}

/// The options in [`ENVIRONMENT`]. [`hide_from_process_list`] or the parent process has put them there.
///
/// # Errors
/// When a line cannot be read.
pub fn options() -> io::Result<Vec<Line>> {
    lines(&std::env::var_os(ENVIRONMENT).unwrap_or_default())
}

/// The options of a node that have an environment variable of their own. Its value is taken as it is, so a
/// container's secret needs no quoting.
///
/// # Errors
/// When a value is no text.
pub fn of_variables() -> io::Result<Vec<Line>> {
    let mut all = Vec::new();
    for (variable, name) in
        [("HOLDFAST_REQUIREPASS", "requirepass"), ("HOLDFAST_CLUSTER_SECRET", "cluster-secret")]
    {
        let Some(value) = std::env::var_os(variable).filter(|value| !value.is_empty()) else { continue };
        let value = value.into_string().map_err(|_| io::Error::other(format!("{variable} is not UTF-8")))?;
        let line = secret_lines(format!("{name} x").as_bytes(), variable).map_err(io::Error::other)?;
        all.extend(line.into_iter().map(|line| Line { words: vec![name.to_owned(), value.clone()], ..line }));
    }
    Ok(all)
}

/// The password that [`ENVIRONMENT`] contains for this option, if any.
///
/// # Errors
/// When a line cannot be read.
pub fn given(name: &str) -> io::Result<Option<String>> {
    let line = options()?.into_iter().rfind(|line| line.words[0].eq_ignore_ascii_case(name));
    Ok(line.and_then(|line| line.words.into_iter().nth(1)).filter(|password| !password.is_empty()))
}

fn lines(text: &OsStr) -> io::Result<Vec<Line>> {
    secret_lines(text.as_encoded_bytes(), ENVIRONMENT).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_for_another_server_are_found() {
        let found = |text: &str| password_positions(&text.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        assert_eq!(found("migrate h 1 key 0 5 COPY AUTH secret"), [8]);
        assert_eq!(found("MIGRATE h 1  0 5 auth2 user secret KEYS auth key"), [7, 8]);
        assert!(found("MIGRATE h 1 auth 0 5 AUTH").is_empty());
    }

    #[test]
    fn options_with_passwords_leave_the_command_line_and_are_read_back() {
        let words =
            "server --port 7000 --requirepass a\"b c --cluster-secret s --dir requirepass --masterauth";
        let words = words.split(' ').map(OsString::from).collect::<Vec<_>>();
        let (rest, secrets) = split(words, false);
        assert_eq!(rest.join(OsStr::new(" ")), "server --port 7000 --dir requirepass");
        let read = lines(&joined("masteruser u".into(), &secrets)).unwrap();
        let read: Vec<&[String]> = read.iter().map(|line| &line.words[..]).collect();
        let expected: [&[&str]; 4] =
            [&["masteruser", "u"], &["requirepass", "a\"b", "c"], &["cluster-secret", "s"], &["masterauth"]];
        assert_eq!(read, expected);
    }
}
