//! Passwords: where requests and options contain them, and how they are kept out of the slow log and the
//! process list.

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt;

use holdfast_protocol::command_table::keys::migrate_password_args;
use holdfast_protocol::resp::{Arguments, quoting};

use crate::config::directives::find;
use crate::config::file::Origin;
use crate::config::{Line, has_credentials, is_secret};
use crate::platform;

/// When invoked under this name, the program acts as `holdfast server`. systemd units and scripts use a link
/// with this name.
pub const SERVER_NAME: &str = "holdfast-server";

/// What is shown in place of a password, as Redis does.
pub const REDACTED: &[u8] = b"(redacted)";

/// The environment variable that holds the process id and the unredacted arguments, if the arguments contain
/// a password. Only the process's own user can read its environment, but every user can read its command
/// line.
pub const ARGUMENTS: &str = "HOLDFAST_ARGUMENTS";

/// The environment variable from which members and proxies take `proxy-secret`.
pub const PROXY_SECRET: &str = "HOLDFAST_PROXY_SECRET";

/// The positions of a request's arguments that are passwords, or the names that go with them; ascending.
pub fn password_positions(arguments: Arguments<'_>) -> Vec<usize> {
    let is = |index: usize, word: &str| {
        arguments.get(index).is_some_and(|found| found.eq_ignore_ascii_case(word.as_bytes()))
    };
    if is(0, "auth") {
        (1..arguments.len()).collect()
    } else if is(0, "acl") && is(1, "setuser") {
        // Any rule may be a password whose `>` was forgotten.
        (2..arguments.len()).collect()
    } else if is(0, "hello") {
        // Options begin after the version, which may be missing. AUTH takes two arguments, SETNAME one.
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
        let mut index = 6;
        let mut found = Vec::new();
        while index < arguments.len() && !is(index, "keys") {
            let words = migrate_password_args(arguments[index]);
            found.extend((index + 1..=index + words).filter(|&index| index < arguments.len()));
            index += words + 1;
        }
        found
    } else if (is(0, "config") || is(0, "hf.config")) && is(1, "set") {
        in_config_set(arguments)
    } else if is(0, "acl") && is(1, "dryrun")
        || is(0, "command") && (is(1, "getkeys") || is(1, "getkeysandflags"))
    {
        // These commands take another command as their arguments. A command nested one level deeper is hidden
        // without being parsed.
        let start = arguments.len().min(if is(0, "acl") { 3 } else { 2 });
        if is(start, "command") || is(start + 1, "dryrun") {
            (start..arguments.len()).collect()
        } else {
            password_positions(&arguments[start..]).iter().map(|index| start + index).collect()
        }
    } else {
        Vec::new()
    }
}

/// The positions of passwords in CONFIG SET. They must be hidden even after a mistyped name or a missing
/// value, and when a password contains a space.
fn in_config_set(arguments: Arguments<'_>) -> Vec<usize> {
    let text = |index: usize| String::from_utf8_lossy(arguments[index]);
    let mut found = Vec::new();
    let mut follows_secret = false;
    for index in 2..arguments.len() {
        let word = text(index);
        let is_hidden = if index.is_multiple_of(2) {
            find(&word).is_none() && (follows_secret || is_secret(&word) || word.contains(['=', ' ']))
        } else {
            find(&text(index - 1)).is_none() || is_secret(&text(index - 1))
        };
        if is_hidden || has_credentials(&word) {
            found.push(index);
        }
        follows_secret |= is_secret(&word);
    }
    found
}

/// The program's name and arguments. If they contain passwords, the program first re-executes itself with a
/// redacted command line, and passes the real one in [`ARGUMENTS`].
pub fn command_line() -> Vec<OsString> {
    let given: Vec<OsString> = std::env::args_os().collect();
    // Check the process id, because a child process inherits the variable and must ignore it.
    let own = format!("{} ", platform::process_id());
    let kept = std::env::var(ARGUMENTS).ok();
    if let Some(Ok(words)) =
        kept.as_ref().and_then(|kept| Some(quoting::split(kept.strip_prefix(&own)?.as_bytes())))
    {
        return words.into_iter().map(OsString::from_vec).collect();
    }
    if let [name, arguments @ ..] = &given[..]
        && let shown = without_passwords(arguments)
        && shown != arguments
    {
        let words: Vec<String> = given.iter().map(|word| quoting::quoted(word.as_encoded_bytes())).collect();
        let error = platform::start_again(name, &shown, ARGUMENTS, (own + &words.join(" ")).as_ref());
        eprintln!("holdfast: passwords given as options stay visible in the process list: {error}");
    }
    given
}

/// The arguments of a node or a tool, as the process list shows them.
fn without_passwords(arguments: &[OsString]) -> Vec<OsString> {
    let redacted = String::from_utf8_lossy(REDACTED);
    // If the current option is a secret: the number of its values so far. The first value may begin with
    // `--`.
    let mut secret_values: Option<usize> = None;
    let shown = |word: &OsString| -> OsString {
        let text = word.to_string_lossy();
        let is_option =
            text.starts_with('-') && secret_values.is_none_or(|count| count > 0 && text.starts_with("--"));
        if is_option {
            let (name, is_secret) = match text.strip_prefix("--") {
                Some(rest) => {
                    let name = rest.split([' ', '=']).next().unwrap_or_default();
                    (&text[..2 + name.len()], is_secret(name))
                }
                None => ("-a", text.starts_with("-a")),
            };
            secret_values = is_secret.then_some(usize::from(name != text));
            if is_secret && name != text {
                return format!("{name}={redacted}").into();
            }
        } else if let Some(count) = &mut secret_values {
            *count += 1;
            return redacted.as_ref().into();
        }
        if has_credentials(&text) { redacted.as_ref().into() } else { word.clone() }
    };
    arguments.iter().map(shown).collect()
}

/// Reads the options of a node that have their own environment variable. Each variable's value is used
/// literally, so a container's secret needs no quoting.
///
/// # Errors
/// When a value is not valid UTF-8.
pub fn of_variables() -> io::Result<Vec<Line>> {
    let mut all = Vec::new();
    for (variable, name) in [
        ("HOLDFAST_REQUIREPASS", "requirepass"),
        ("HOLDFAST_REQUIREPASS_PREVIOUS", "requirepass-previous"),
        ("HOLDFAST_CLUSTER_SECRET", "cluster-secret"),
        ("HOLDFAST_CLUSTER_SECRET_PREVIOUS", "cluster-secret-previous"),
        (PROXY_SECRET, "proxy-secret"),
        ("HOLDFAST_PROXY_SECRET_PREVIOUS", "proxy-secret-previous"),
    ] {
        let Some(value) = std::env::var_os(variable).filter(|value| !value.is_empty()) else { continue };
        let value = value.into_string().map_err(|_| io::Error::other(format!("{variable} is not UTF-8")))?;
        all.push(Line { origin: Origin::Environment(variable), words: vec![name.to_owned(), value] });
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_for_another_server_are_found() {
        let found = |text: &str| password_positions(&text.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        assert_eq!(found("migrate h 1 key 0 5 COPY AUTH secret"), [8]);
        assert_eq!(found("MIGRATE h 1  0 5 auth2 user secret KEYS auth key"), [7, 8]);
        assert_eq!(found("COMMAND GETKEYS MIGRATE h 1 key 0 5 AUTH secret"), [9]);
        assert_eq!(found("ACL DRYRUN app AUTH secret"), [4]);
        assert!(found("MIGRATE h 1 auth 0 5 AUTH").is_empty());
    }

    #[test]
    fn a_config_set_with_a_mistake_shows_no_password() {
        let found = |text: &str| password_positions(&text.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        assert_eq!(found("config set archive s3://id:pw@bucket hz 5"), [3]);
        assert_eq!(found("config set archive https://host/x?token=pw"), [3]);
        assert_eq!(found("config set cluster_secret pw"), [2, 3]);
        assert_eq!(found("config set hz requirepass pw"), [4]);
        assert_eq!(found("config set requirepass two words"), [3, 4]);
        assert_eq!(found("config set requirepass=pw x"), [2, 3]);
        assert!(found("config set archive s3://bucket/path").is_empty());
    }

    #[test]
    fn the_process_list_shows_no_password() {
        for (given, shown) in [
            ("server --requirepass a b --dir requirepass", "server --requirepass # # --dir requirepass"),
            ("server --cluster-secret --x --port 1", "server --cluster-secret # --port 1"),
            ("server --masterauth_pw --user app >pw", "server --masterauth=# --user # #"),
            ("status --password=pw --port 1", "status --password=# --port 1"),
            ("status -a pw --tls -apw", "status -a # --tls -a=#"),
            (
                "import --from-password pw --sentinel-password -pw",
                "import --from-password # --sentinel-password #",
            ),
            ("import --from redis://u:pw@h:1 --to=u:pw@h:2", "import --from # #"),
            ("import --from redis://h:1 --to h:2", "import --from redis://h:1 --to h:2"),
            ("server --tls-auth-clients no --bind * -::*", "server --tls-auth-clients no --bind * -::*"),
        ] {
            let words: Vec<OsString> = given.split(' ').map(|word| word.replace('_', " ").into()).collect();
            assert_eq!(
                without_passwords(&words).join(" ".as_ref() as &std::ffi::OsStr),
                *shown.replace('#', "(redacted)")
            );
        }
    }
}
