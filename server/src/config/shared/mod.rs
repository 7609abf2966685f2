//! The configuration at run time: what the workers read, and CONFIG GET, SET and REWRITE.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

use arc_swap::{ArcSwap, Cache, Guard};
use holdfast_protocol::glob;
use holdfast_storage::platform::locks::Mutex;

use super::directives::{DIRECTIVES, Directive, Secrecy, Status, find, is_noticeable, is_user, stand_in};
use super::file::{ConfigError, ConfigErrors, Line, Source, lines};
use super::rewrite;
use super::settings::Config;
use super::values::Values;
use crate::platform;

/// The node's configuration. Reading takes no lock.
#[derive(Debug)]
pub struct SharedConfig {
    current: Arc<ArcSwap<Config>>,
    values: Mutex<Values>,
    /// The values that the node was started with, or that it has last written with CONFIG REWRITE.
    first: ArcSwap<Values>,
    /// The directives that were set explicitly when the node started.
    given: Vec<&'static str>,
    file: Option<PathBuf>,
    not_needed: Vec<String>,
    user_lines: Vec<Line>,
}

/// What a client of CONFIG GET or SET may do, beyond running the command.
#[derive(Clone, Copy, Debug)]
pub struct Caller {
    /// The client's user may run ACL SETUSER, so seeing a password gives the client no extra access.
    pub manages_users: bool,
    /// `enable-protected-configs` allows the client's address, and this node cannot have missed changes of
    /// the users.
    pub may_set_protected: bool,
}

impl Caller {
    /// A client without restrictions.
    pub const ADMINISTRATOR: Self = Self { manages_users: true, may_set_protected: true };

    fn may_see(self, directive: &Directive) -> bool {
        directive.secrecy == Secrecy::Public || directive.secrecy == Secrecy::Password && self.manages_users
    }
}

const PROTECTED: &str = "can't set protected config. With enable-protected-configs local, connect to 127.0.0.1 on the node's \
    machine; the node must be able to reach its cluster. Otherwise change the configuration file, and restart \
    the node";

/// Why CONFIG SET has changed nothing, in Redis's words.
#[derive(Debug, PartialEq, Eq)]
pub enum SetError {
    /// No directive of this name.
    Unknown(String),
    /// The directive does not accept the value.
    Refused {
        /// The name that the client has used.
        name: String,
        /// What is wrong.
        why: String,
    },
}

impl fmt::Display for SetError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown(name) => {
                write!(f, "ERR Unknown option or number of arguments for CONFIG SET - '{name}'")
            }
            Self::Refused { name, why } => {
                write!(f, "ERR CONFIG SET failed (possibly related to argument '{name}') - {why}")
            }
        }
    }
}

impl std::error::Error for SetError {}

impl SharedConfig {
    /// Reads a configuration. The lines of the source override the defaults, and the options override both.
    ///
    /// # Errors
    /// All lines that cannot be used.
    pub fn load(source: Option<&Source>, options: &[Line]) -> Result<Self, ConfigErrors> {
        let mut values = Values::default();
        let mut not_needed: Vec<String> = Vec::new();
        let mut errors = Vec::new();
        let mut user_lines = Vec::new();
        let mut given = Vec::new();
        let lines = source.map(lines).unwrap_or_default();
        for line in lines.into_iter().chain(options.iter().cloned().map(Ok)) {
            if let Ok(line) = &line
                && is_user(&line.words[0])
            {
                user_lines.push(line.clone());
                continue;
            }
            let read = line.and_then(|line| match values.add_line(&line.words) {
                Ok(directive) => Ok((line, directive)),
                Err(problem) => Err(ConfigError { text: line.text(), origin: line.origin, problem }),
            });
            let (line, directive) = match read {
                Ok(read) => read,
                Err(error) => {
                    errors.push(error);
                    continue;
                }
            };
            given.push(directive.name);
            if let Some(value) = stand_in(&line.words) {
                not_needed.push(format!("{}: '{}' is taken as '{value}'", line.origin, line.text()));
            }
            if let Status::NotNeeded(why) = directive.status {
                let note = format!("'{}' is accepted and has no effect: {why}", directive.name);
                if !not_needed.iter().any(|known| known.ends_with(&note)) {
                    not_needed.push(format!("{}: {note}", line.origin));
                }
            }
        }
        if !errors.is_empty() {
            return Err(ConfigErrors(errors));
        }
        let file = match source {
            Some(Source::File(path)) => Some(platform::absolute(path)),
            _ => None,
        };
        Ok(Self {
            current: Arc::new(ArcSwap::from_pointee(values.config())),
            first: ArcSwap::from_pointee(values.clone()),
            given,
            values: Mutex::new(values),
            file,
            not_needed,
            user_lines,
        })
    }

    /// The newest configuration.
    pub fn snapshot(&self) -> Guard<Arc<Config>> {
        self.current.load()
    }

    /// A cached handle for code that reads the configuration on every command. Its `load` returns the newest
    /// configuration, and costs only a comparison while nothing has changed.
    pub fn cached(&self) -> Cache<Arc<ArcSwap<Config>>, Arc<Config>> {
        Cache::new(self.current.clone())
    }

    /// The newest configuration, for code that does not have the node. `load` returns it.
    pub fn shared(&self) -> Arc<ArcSwap<Config>> {
        self.current.clone()
    }

    /// The file that the configuration was read from, if there is one.
    pub fn file(&self) -> Option<&Path> {
        self.file.as_deref()
    }

    /// Returns one message for each configured directive that holdfast accepts but ignores, and for each
    /// value that holdfast replaces with another value. These messages are logged at startup.
    pub fn not_needed(&self) -> &[String] {
        &self.not_needed
    }

    /// Returns one message for each directive that is set to a value whose missing effect users would notice.
    /// These messages are logged as warnings at startup.
    pub fn warnings(&self) -> Vec<String> {
        let warning = |directive: &Directive| {
            let Status::NotNeeded(why) = directive.status else { return None };
            let value = self.value(directive.name).filter(|value| value != directive.default)?;
            Some(format!(
                "'{} {value}' has no effect: {why}. Check that nothing relies on it",
                directive.name
            ))
        };
        DIRECTIVES.iter().filter(|directive| is_noticeable(directive)).filter_map(warning).collect()
    }

    /// The lines that describe users. They are not checked yet.
    pub fn user_lines(&self) -> &[Line] {
        &self.user_lines
    }

    /// The lines of all directives that differ from their defaults, without secrets.
    pub fn public_lines(&self) -> Vec<String> {
        self.values.lock().lines_that_differ(&Values::default())
    }

    /// The present value of a directive, as CONFIG GET shows it.
    pub fn value(&self, name: &str) -> Option<String> {
        Some(self.values.lock().text(find(name)?).to_owned())
    }

    /// The value in the node's file or options; `None` if they have no such line.
    pub fn configured_value(&self, name: &str) -> Option<String> {
        let index = find(name)?;
        let Directive { name, default, .. } = &DIRECTIVES[index];
        Some(self.first.load().text(index).to_owned())
            .filter(|text| text != default || self.given.contains(name))
    }

    /// The value that the directive would have after a restart, if no value were stored for all nodes.
    pub fn value_at_start(&self, name: &str) -> Option<String> {
        Some(self.first.load().text(find(name)?).to_owned())
    }

    /// Whether `text` is a valid value of the directive, and differs from the current value.
    pub fn would_change(&self, name: &str, text: &[u8]) -> bool {
        let mut values = self.values.lock().clone();
        str::from_utf8(text).is_ok_and(|text| matches!(values.set(name, text), Ok((_, true))))
    }

    /// CONFIG GET: all names that match one of the patterns, older names included, with their values.
    /// Secrets that the caller may not see are left out.
    pub fn get(&self, patterns: &[&[u8]], caller: Caller) -> Vec<(&'static str, String)> {
        let values = self.values.lock();
        let fits =
            |name: &str| patterns.iter().any(|pattern| glob::matches_ignoring_case(pattern, name.as_bytes()));
        let names = DIRECTIVES.iter().enumerate().flat_map(|(index, directive)| {
            [Some(directive.name), directive.alias].into_iter().flatten().map(move |name| (index, name))
        });
        names
            .filter(|&(index, name)| fits(name) && caller.may_see(&DIRECTIVES[index]))
            .map(|(index, name)| (name, values.text(index).to_owned()))
            .collect()
    }

    /// CONFIG SET: sets all pairs or none. A directive that cannot change at run time may be set to the value
    /// that it has, so that a client can set a whole configuration without knowing which directives these
    /// are. Returns the names of the directives that have changed. The caller must apply those that are not
    /// read from [`Self::snapshot`] at every use.
    ///
    /// # Errors
    /// The first pair that cannot be set. Nothing has changed then.
    pub fn set(&self, pairs: &[(&[u8], &[u8])], caller: Caller) -> Result<Vec<&'static str>, SetError> {
        self.set_if(pairs, caller, |_, _| Ok(()))
    }

    /// Like [`Self::set`], but only if `accepts` agrees. `accepts` is called with the old and the new
    /// configuration, and only if they differ. No other change can happen between that call and this change.
    ///
    /// # Errors
    /// As [`Self::set`], and the refusal of `accepts`.
    pub fn set_if(
        &self,
        pairs: &[(&[u8], &[u8])],
        caller: Caller,
        accepts: impl FnOnce(&Config, &Config) -> Result<(), String>,
    ) -> Result<Vec<&'static str>, SetError> {
        let mut values = self.values.lock();
        let mut next = values.clone();
        let mut seen: Vec<usize> = Vec::new();
        let mut changed = Vec::new();
        for &(name, text) in pairs {
            let name = String::from_utf8_lossy(name).into_owned();
            let refused = |why: &str| SetError::Refused { name: name.clone(), why: why.to_owned() };
            let Some(index) = find(&name) else { return Err(SetError::Unknown(name)) };
            if seen.contains(&index) {
                return Err(refused("duplicate parameter"));
            }
            seen.push(index);
            // Refuse even if the value equals the current one, because an OK would confirm a guessed secret.
            if !caller.may_see(&DIRECTIVES[index]) {
                return Err(refused(match DIRECTIVES[index].secrecy {
                    Secrecy::Hidden => "can't set immutable config",
                    _ => "only a user who may run ACL SETUSER can set a password",
                }));
            }
            let text = str::from_utf8(text).map_err(|_| refused("argument must be UTF-8"))?;
            let set = next.set(&name, text);
            if !DIRECTIVES[index].changes_at_run_time && !matches!(set, Ok((_, false))) {
                return Err(refused("can't set immutable config"));
            }
            let (directive, is_other) = set.map_err(|why| refused(&why))?;
            if is_other && directive.is_protected && !caller.may_set_protected {
                return Err(refused(PROTECTED));
            }
            if is_other {
                changed.push(directive.name);
            }
        }
        if let Some(&name) = changed.first() {
            let old = self.current.load();
            next.follow_ports(&old)
                .and_then(|()| accepts(&old, &next.config()))
                .map_err(|why| SetError::Refused { name: name.into(), why })?;
        }
        self.current.store(Arc::new(next.config()));
        *values = next;
        Ok(changed)
    }

    /// CONFIG REWRITE: puts the present values into the file, and the lines of `users` unless there is an
    /// `aclfile`. If the machine stops meanwhile, either the old or the new file is there.
    ///
    /// # Errors
    /// When there is no file, or when the file cannot be written. In the second case the error names the
    /// lines that the operator has to change by hand.
    pub fn rewrite(&self, users: &str) -> io::Result<()> {
        let Some(path) = self.file() else {
            return Err(io::Error::new(
                io::ErrorKind::NotFound,
                "The server is running without a config file",
            ));
        };
        let values = self.values.lock();
        let old = match platform::read_file(path) {
            Ok(old) => old,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            Err(error) => return Err(error),
        };
        let users = if self.snapshot().aclfile.is_empty() { users } else { "" };
        let new = rewrite::rewritten(&old, &values, users);
        let replace =
            if rewrite::has_secret(&new) { platform::replace_secret_file } else { platform::replace_file };
        replace(path, &new).inspect(|()| self.first.store(Arc::new(values.clone()))).map_err(|error| {
            let what = match values.lines_that_differ(&self.first.load()) {
                lines if lines.is_empty() => "no value has changed since this node was started".to_owned(),
                lines => format!("edit the file by hand, so that it says: {}", lines.join("; ")),
            };
            io::Error::new(
                error.kind(),
                format!("{error}: this node cannot write {}; {what}", path.display()),
            )
        })
    }
}

#[cfg(test)]
mod tests;
