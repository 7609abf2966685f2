//! A user: whether it may log in, with which passwords, and its selectors.

use std::sync::Arc;

use ring::digest::{SHA256, digest};
use subtle::ConstantTimeEq;

use super::selector::{RuleError, SYNTAX, Selector, UNKNOWN_COMMAND};

/// A client runs as this user until it logs in as a different one.
pub const DEFAULT: &str = "default";

/// Limits on the number and the total size of the rules in one call. The cost of each rule grows with the
/// rules already present.
const RULES_MAX: usize = 4096;
const RULES_BYTES_MAX: usize = 128 << 10;

/// Returns the SHA-256 hash of a password, in hexadecimal digits. As in Redis, only the hash is kept.
pub fn hash_of(password: &[u8]) -> String {
    digest(&SHA256, password).as_ref().iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat()
}

/// A user.
#[derive(Clone, Debug)]
pub struct User {
    /// Its name.
    pub name: Arc<str>,
    is_on: bool,
    needs_no_password: bool,
    /// The flag `skip-sanitize-payload`. It has no effect, because payloads are always checked.
    skips_sanitizing: bool,
    /// The hashes of its passwords.
    pub passwords: Vec<String>,
    /// The user's selectors. The root selector, which is written without parentheses, comes first.
    pub selectors: Vec<Selector>,
    has_all_permissions: bool,
}

/// Why a user's rules are rejected. The texts are Redis's, where Redis has the same error.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub enum RulesError {
    /// One rule is invalid.
    #[error("Error in ACL SETUSER modifier '{rule}': {why}")]
    BadRule {
        /// The rule. It may be a password that lacks its `>`.
        rule: String,
        /// What is wrong with it.
        why: RuleError,
    },
    /// The selector that begins with this word has no closing parenthesis.
    #[error("Unmatched parenthesis in acl selector starting at '{0}'.")]
    UnclosedSelector(String),
    /// The stored text of the rules would be read back with another meaning.
    #[error("A pattern within a selector must not end with a parenthesis")]
    AmbiguousSelector,
    /// The rules exceed a limit.
    #[error("A user can have at most {RULES_MAX} rules, with {RULES_BYTES_MAX} bytes in total")]
    TooMany,
}

impl RulesError {
    /// The error's text for a log or a terminal. It quotes an invalid rule only if that is a command rule,
    /// because any other may be a password.
    pub fn without_secrets(&self) -> String {
        match self {
            Self::BadRule { rule, why } if *why == UNKNOWN_COMMAND => format!("'{rule}': {why}"),
            Self::BadRule { why, .. } => (*why).to_owned(),
            _ => self.to_string(),
        }
    }
}

impl User {
    /// A user that is switched off and may do nothing.
    pub fn new(name: &str, has_all_channels: bool) -> Self {
        Self {
            name: name.into(),
            is_on: false,
            needs_no_password: false,
            skips_sanitizing: false,
            passwords: Vec::new(),
            selectors: vec![Selector::new(has_all_channels)],
            has_all_permissions: false,
        }
    }

    /// Builds the user `default` from `requirepass`. This user has all permissions.
    pub fn from_password(requirepass: &str) -> Self {
        Self::from_passwords(requirepass, "")
    }

    /// Builds the user `default` from `requirepass`, with `requirepass-previous` as a second password unless
    /// that is empty.
    pub fn from_passwords(requirepass: &str, previous: &str) -> Self {
        let rule = |password: &str| format!("#{}", hash_of(password.as_bytes()));
        let login = match (requirepass, previous) {
            ("", _) => "nopass".to_owned(),
            (_, "") => rule(requirepass),
            _ => format!("{} {}", rule(requirepass), rule(previous)),
        };
        Self::from_text(DEFAULT, &format!("on {login} ~* &* +@all")).expect("valid rules")
    }

    /// Parses a user from the rules that [`Self::text`] has produced.
    ///
    /// # Errors
    /// As [`Self::with`].
    pub fn from_text(name: &str, text: &str) -> Result<Self, RulesError> {
        Self::new(name, false).applied(&text.split(' ').map(str::as_bytes).collect::<Vec<_>>(), false)
    }

    /// Checks the name of a new user.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn check_name(name: &[u8]) -> Result<&str, &'static str> {
        match str::from_utf8(name) {
            Ok("") | Err(_) => Err("Usernames must be UTF-8, and not empty"),
            Ok(name) if name.contains(|letter: char| letter.is_whitespace() || letter == '\0') => {
                Err("Usernames can't contain spaces or null characters")
            }
            Ok(name) => Ok(name),
        }
    }

    /// Whether this argument of ACL SETUSER is a valid rule, or a part of a selector, that contains no
    /// password or hash. Any other argument must be hidden, because it may be a password whose `>` was
    /// forgotten.
    pub fn is_rule_without_password(word: &[u8]) -> bool {
        let word = word.strip_prefix(b"(").unwrap_or(word);
        let is_rule = |rule: &[u8]| Self::new(DEFAULT, false).apply(rule, false).is_ok();
        word.split(u8::is_ascii_whitespace).all(|rule| {
            !matches!(rule, [b'>' | b'<' | b'#' | b'!', ..])
                && (is_rule(rule) || rule.strip_suffix(b")").is_some_and(is_rule))
        })
    }

    /// Returns this user with `rules` applied. `has_all_channels` is the channel default for new selectors
    /// and for `reset`.
    ///
    /// # Errors
    /// The first rule that is refused, and why, in Redis's words.
    pub fn with(self, rules: &[&[u8]], has_all_channels: bool) -> Result<Self, RulesError> {
        let user = self.applied(rules, has_all_channels)?;
        // Users are stored as text, so the text must parse back to the same user. With a rule such as `(~a)
        // +get)` it would not.
        let text = user.text();
        match Self::from_text(&user.name, &text) {
            Ok(again) if again.text() == text && again.selectors.len() == user.selectors.len() => Ok(user),
            Err(RulesError::TooMany) => Err(RulesError::TooMany),
            _ => Err(RulesError::AmbiguousSelector),
        }
    }

    fn applied(mut self, rules: &[&[u8]], has_all_channels: bool) -> Result<Self, RulesError> {
        let spaces = |rule: &&[u8]| rule.iter().filter(|byte| byte.is_ascii_whitespace()).count();
        if rules.iter().map(|rule| rule.len()).sum::<usize>() > RULES_BYTES_MAX
            || rules.len() + rules.iter().map(spaces).sum::<usize>() > RULES_MAX
        {
            return Err(RulesError::TooMany);
        }
        for rule in with_joined_selectors(rules)? {
            self.apply(&rule, has_all_channels).map_err(|why| {
                // Hide the argument of `<password` in the error, so that a mistyped password does not end up
                // in a log.
                let shown = if rule.starts_with(b"<") { b"<..." } else { &rule[..] };
                RulesError::BadRule { rule: String::from_utf8_lossy(shown).into_owned(), why }
            })?;
        }
        self.has_all_permissions = self.selectors[0].allows_everything();
        Ok(self)
    }

    fn apply(&mut self, rule: &[u8], has_all_channels: bool) -> Result<(), RuleError> {
        let text = |bytes| str::from_utf8(bytes).map_err(|_| "Patterns must be UTF-8");
        match (rule.to_ascii_lowercase().as_slice(), rule) {
            (b"", _) => {}
            (b"on", _) => self.is_on = true,
            (b"off", _) => self.is_on = false,
            (b"sanitize-payload", _) => self.skips_sanitizing = false,
            (b"skip-sanitize-payload", _) => self.skips_sanitizing = true,
            (b"nopass", _) => (self.needs_no_password, self.passwords) = (true, Vec::new()),
            (b"resetpass", _) => (self.needs_no_password, self.passwords) = (false, Vec::new()),
            (b"clearselectors", _) => self.selectors.truncate(1),
            (b"reset", _) => *self = Self::new(&self.name, has_all_channels),
            (_, [b'>', password @ ..]) => self.add_password(hash_of(password)),
            (_, [b'#', hash @ ..]) => self.add_password(checked_hash(hash)?),
            (_, [b'<', password @ ..]) => self.remove_password(&hash_of(password))?,
            (_, [b'!', hash @ ..]) => self.remove_password(&checked_hash(hash)?)?,
            (_, [b'(', inner @ .., b')']) => {
                let mut selector = Selector::new(has_all_channels);
                text(inner)?.split_ascii_whitespace().try_for_each(|rule| selector.apply(rule))?;
                self.selectors.push(selector);
            }
            (_, [b'(', ..]) => return Err(SYNTAX),
            _ => self.selectors[0].apply(text(rule)?)?,
        }
        Ok(())
    }

    fn add_password(&mut self, hash: String) {
        self.needs_no_password = false;
        if !self.passwords.contains(&hash) {
            self.passwords.push(hash);
        }
    }

    fn remove_password(&mut self, hash: &str) -> Result<(), RuleError> {
        let found = self.passwords.iter().position(|known| known == hash);
        self.passwords
            .remove(found.ok_or("The password you are trying to remove from the user does not exist")?);
        Ok(())
    }

    /// Its flags, as ACL GETUSER shows them.
    pub fn flags(&self) -> Vec<&'static str> {
        let sanitizing = if self.skips_sanitizing { "skip-sanitize-payload" } else { "sanitize-payload" };
        let flags = [
            Some(if self.is_on { "on" } else { "off" }),
            self.needs_no_password.then_some("nopass"),
            Some(sanitizing),
        ];
        flags.into_iter().flatten().collect()
    }

    /// Returns the ACL rules that describe this user, as ACL LIST shows them.
    pub fn text(&self) -> String {
        let mut words: Vec<String> = self.flags().into_iter().map(str::to_owned).collect();
        words.extend(self.passwords.iter().map(|hash| format!("#{hash}")));
        words.push(self.selectors[0].text());
        words.extend(self.selectors[1..].iter().map(|selector| format!("({})", selector.text())));
        words.join(" ")
    }

    /// Whether the user may do everything, so that permission checks can be skipped.
    pub fn has_all_permissions(&self) -> bool {
        self.has_all_permissions
    }

    /// Whether the user has `nopass`, regardless of whether it is enabled.
    pub fn needs_no_password(&self) -> bool {
        self.needs_no_password
    }

    /// Whether clients may log in as this user.
    pub fn is_on(&self) -> bool {
        self.is_on
    }

    /// Whether the user is enabled and needs no password.
    pub fn is_open(&self) -> bool {
        self.is_on && self.needs_no_password
    }

    /// Whether a client may log in with the password that has this hash.
    pub fn accepts(&self, hash: &str) -> bool {
        let is_known = self.passwords.iter().any(|known| known.as_bytes().ct_eq(hash.as_bytes()).into());
        self.is_on && (self.needs_no_password || is_known)
    }
}

fn checked_hash(hash: &[u8]) -> Result<String, RuleError> {
    if hash.len() == 64 && hash.iter().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f')) {
        Ok(String::from_utf8_lossy(hash).into_owned())
    } else {
        Err(
            "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters",
        )
    }
}

/// The rules, with each selector joined into one. A selector may span several arguments.
fn with_joined_selectors(words: &[&[u8]]) -> Result<Vec<Vec<u8>>, RulesError> {
    let mut rules = Vec::new();
    let mut rest = words;
    while let [first, ..] = rest {
        let last =
            if first.starts_with(b"(") { rest.iter().position(|word| word.ends_with(b")")) } else { Some(0) };
        let Some(last) = last else {
            return Err(RulesError::UnclosedSelector(String::from_utf8_lossy(first).into_owned()));
        };
        rules.push(rest[..=last].join(&b' '));
        rest = &rest[last + 1..];
    }
    Ok(rules)
}
