//! One set of permissions: commands, keys, channels and databases. A user has one such selector, and may have
//! more, which are written in parentheses. The rules are Redis's (redis.io, "ACL"); those about databases are
//! Valkey's.

use std::collections::BTreeSet;

use holdfast_protocol::command_table::{Category, CommandId, CommandSpec, RowNumber};
use holdfast_protocol::glob;
use holdfast_storage::number::parse_i64;

/// Why a rule is refused, in Redis's words.
pub type RuleError = &'static str;

pub const SYNTAX: RuleError = "Syntax error";
pub const UNKNOWN_COMMAND: RuleError = "Unknown command or category name in ACL";
const AFTER_ALL_KEYS: RuleError = "Adding a pattern after the * pattern changes nothing, because all keys are allowed. Put 'resetkeys' before it";
const AFTER_ALL_CHANNELS: RuleError = "Adding a pattern after the * pattern changes nothing, because all channels are allowed. Put \
    'resetchannels' before it";

/// The access to a key that a rule grants or a command needs. A command that needs neither flag sees only
/// metadata, such as a type or a length.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Access {
    pub reads: bool,
    pub writes: bool,
}

impl Access {
    pub const READ: Self = Self { reads: true, writes: false };
    pub const BOTH: Self = Self { reads: true, writes: true };

    fn covers(self, wanted: Self) -> bool {
        (self.reads || !wanted.reads) && (self.writes || !wanted.writes)
    }
}

#[derive(Clone, Debug)]
struct KeyPattern {
    text: String,
    access: Access,
    /// The pattern is a prefix followed by a star, as nearly all patterns are. Such a pattern is much faster
    /// to match.
    is_prefix: bool,
    /// A quick filter for keys: for every key that matches the pattern, the key's first eight bytes
    /// ([`head`]) equal this value once the mask is applied.
    head: u64,
    mask: u64,
    /// Whether comparing the first eight bytes of a key is enough to decide a match. A shorter key is padded
    /// with zeros, and the padding cannot cause a false match, because no pattern contains a zero byte.
    is_all_head: bool,
}

/// The key's first eight bytes, padded with zeros.
#[inline]
fn head(key: &[u8]) -> u64 {
    let short = || key.iter().rev().fold(0, |head, byte| head << 8 | u64::from(*byte));
    key.first_chunk().map_or_else(short, |bytes| u64::from_le_bytes(*bytes))
}

impl KeyPattern {
    #[inline(never)]
    fn matches(&self, key: &[u8]) -> bool {
        match self.text.as_bytes() {
            [prefix @ .., _] if self.is_prefix => key.starts_with(prefix),
            pattern => glob::matches(pattern, key),
        }
    }
}

/// One set of permissions. A single selector must grant all the permissions that a command needs.
#[derive(Clone, Debug)]
pub struct Selector {
    /// For each row of the command table, whether it is allowed.
    rows: Vec<bool>,
    /// Commands that are allowed only with this first argument (`+select|0`).
    first_arguments: Vec<(CommandId, String)>,
    /// The command rules that have produced `rows`, starting with `+@all` or `-@all`.
    command_rules: Vec<String>,
    keys: Vec<KeyPattern>,
    channels: Vec<String>,
    /// The allowed databases. `None` means that all databases are allowed.
    databases: Option<BTreeSet<i64>>,
}

impl Selector {
    /// A selector that allows nothing, except all channels if `acl-pubsub-default` says so.
    pub fn new(has_all_channels: bool) -> Self {
        Self {
            rows: vec![false; RowNumber::count()],
            first_arguments: Vec::new(),
            command_rules: vec!["-@all".to_owned()],
            keys: Vec::new(),
            channels: has_all_channels.then(|| "*".to_owned()).into_iter().collect(),
            databases: None,
        }
    }

    // ---- rules ----

    /// Applies one rule.
    pub(super) fn apply(&mut self, rule: &str) -> Result<(), RuleError> {
        if rule.contains(|letter: char| letter.is_whitespace() || letter == '\0') {
            return Err(SYNTAX);
        }
        let lower = rule.to_ascii_lowercase();
        match (lower.as_str(), rule.split_at_checked(1)) {
            ("allkeys", _) => return self.apply("~*"),
            ("allchannels", _) => return self.apply("&*"),
            ("allcommands", _) => return self.apply("+@all"),
            ("nocommands", _) => return self.apply("-@all"),
            ("resetkeys", _) => self.keys.clear(),
            ("resetchannels", _) => self.channels.clear(),
            ("alldbs", _) => self.databases = None,
            ("resetdbs", _) => self.databases = Some(BTreeSet::new()),
            (_, Some(("~", pattern))) => self.add_keys(pattern, Access::BOTH)?,
            (_, Some(("%", rest))) => {
                let (letters, pattern) = rest.split_once('~').unwrap_or((rest, ""));
                let access = match letters.to_ascii_uppercase().as_str() {
                    "R" => Access::READ,
                    "W" => Access { reads: false, writes: true },
                    "RW" | "WR" => Access::BOTH,
                    _ => return Err(SYNTAX),
                };
                self.add_keys(pattern, access)?;
            }
            (_, Some(("&", "*"))) => self.channels = vec!["*".to_owned()],
            (_, Some(("&", _))) if self.has_all_channels() => return Err(AFTER_ALL_CHANNELS),
            (_, Some(("&", pattern))) => {
                if !self.channels.iter().any(|known| known == pattern) {
                    self.channels.push(pattern.to_owned());
                }
            }
            (_, Some((sign @ ("+" | "-"), _))) => self.set_commands(&lower[1..], sign == "+")?,
            (lower, _) => {
                let numbers = lower.strip_prefix("db=").ok_or(SYNTAX)?.split(',');
                let number = |text: &str| match parse_i64(text.as_bytes()).ok_or(SYNTAX)? {
                    number @ 0..=0x7fff_ffff => Ok(number),
                    _ => Err("The provided database ID is out of range"),
                };
                self.databases = Some(numbers.map(number).collect::<Result<_, _>>()?);
            }
        }
        Ok(())
    }

    fn add_keys(&mut self, text: &str, mut access: Access) -> Result<(), RuleError> {
        if self.has_all_keys(Access::BOTH) && (text, access) != ("*", Access::BOTH) {
            return Err(AFTER_ALL_KEYS);
        }
        let known = self.keys.iter().position(|known| known.text == text);
        if let Some(before) = known.map(|index| self.keys[index].access) {
            access = Access { reads: access.reads || before.reads, writes: access.writes || before.writes };
        }
        let is_prefix = text.strip_suffix('*').is_some_and(|prefix| !prefix.contains(['*', '?', '[', '\\']));
        let prefix = &text.as_bytes()[..if is_prefix { text.len() - 1 } else { 0 }];
        let is_all_head = is_prefix && prefix.len() <= size_of::<u64>();
        let mask = head(&vec![0xff; prefix.len()]);
        let pattern =
            KeyPattern { text: text.to_owned(), access, is_prefix, head: head(prefix), mask, is_all_head };
        match known {
            _ if (text, access) == ("*", Access::BOTH) => self.keys = vec![pattern],
            Some(index) => self.keys[index] = pattern,
            None => self.keys.push(pattern),
        }
        Ok(())
    }

    /// Applies a rule with `+` or `-`. `name` is in lower case.
    fn set_commands(&mut self, name: &str, is_allowed: bool) -> Result<(), RuleError> {
        if name == "@all" {
            CommandId::all().for_each(|id| self.set_command(id, is_allowed));
            self.command_rules.clear();
        } else if name.starts_with('@') {
            let category =
                Category::ALL.iter().find(|category| category.name() == name).ok_or(UNKNOWN_COMMAND)?;
            for id in CommandId::all() {
                if id.spec().is_in(*category) {
                    self.set_command(id, is_allowed);
                }
                for spec in id.spec().subcommands.iter().filter(|spec| spec.is_in(*category)) {
                    self.rows[RowNumber::of(id, spec).number()] = is_allowed;
                }
            }
        } else if let Some((command, word)) = name.split_once('|') {
            let id = CommandId::lookup(command.as_bytes()).ok_or(UNKNOWN_COMMAND)?;
            let subcommand = |word: &str| id.spec().subcommand(word.as_bytes()).ok_or(UNKNOWN_COMMAND);
            match word.split_once('|') {
                None if !is_allowed || !word.is_empty() && !id.spec().subcommands.is_empty() => {
                    self.rows[RowNumber::of(id, subcommand(word)?).number()] = is_allowed;
                }
                None if word.is_empty() => return Err(SYNTAX),
                None => self.first_arguments.push((id, word.to_owned())),
                Some((word, _)) if is_allowed => {
                    return subcommand(word).and(Err("Allowing first-arg of a subcommand is not supported"));
                }
                Some(_) => return Err(UNKNOWN_COMMAND),
            }
        } else {
            self.set_command(CommandId::lookup(name.as_bytes()).ok_or(UNKNOWN_COMMAND)?, is_allowed);
        }
        // Earlier rules about the same name, or about its subcommands, have no effect any more.
        let is_replaced = |rule: &str| {
            rule[1..].strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
        };
        self.command_rules.retain(|rule| !is_replaced(rule));
        self.command_rules.push(format!("{}{name}", if is_allowed { '+' } else { '-' }));
        Ok(())
    }

    /// Allows or forbids a command with all its subcommands.
    fn set_command(&mut self, id: CommandId, is_allowed: bool) {
        let first = RowNumber::of(id, id.spec()).number();
        self.rows[first..=first + id.spec().subcommands.len()].fill(is_allowed);
        self.first_arguments.retain(|(of, _)| *of != id);
    }

    // ---- as text ----

    /// The rules about commands.
    pub fn commands_text(&self) -> String {
        self.command_rules.join(" ")
    }

    /// The rules about keys.
    pub fn keys_text(&self) -> String {
        let rule = |KeyPattern { text, access, .. }: &KeyPattern| match *access {
            Access::BOTH => format!("~{text}"),
            Access::READ => format!("%R~{text}"),
            _ => format!("%W~{text}"),
        };
        self.keys.iter().map(rule).collect::<Vec<_>>().join(" ")
    }

    /// The rules about channels.
    pub fn channels_text(&self) -> String {
        self.channels.iter().map(|pattern| format!("&{pattern}")).collect::<Vec<_>>().join(" ")
    }

    /// The rule about databases. `None`: all are allowed. The rule is then omitted, so that Redis can parse
    /// the rules, too.
    pub fn databases_text(&self) -> Option<String> {
        let numbers: Vec<String> = self.databases.as_ref()?.iter().map(i64::to_string).collect();
        Some(if numbers.is_empty() { "resetdbs".to_owned() } else { format!("db={}", numbers.join(",")) })
    }

    /// Returns ACL rules that reproduce this selector's permissions, regardless of the value of
    /// `acl-pubsub-default`.
    pub(super) fn text(&self) -> String {
        let reset = if self.has_all_channels() { "" } else { "resetchannels" };
        let databases = self.databases_text().unwrap_or_default();
        let parts =
            [self.keys_text(), reset.to_owned(), self.channels_text(), databases, self.commands_text()];
        parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(" ")
    }

    // ---- questions ----

    pub(super) fn allows_everything(&self) -> bool {
        !self.rows.contains(&false)
            && self.has_all_keys(Access::BOTH)
            && self.has_all_channels()
            && self.has_all_databases()
    }

    #[inline]
    pub(super) fn allows_command(
        &self,
        id: CommandId,
        spec: &'static CommandSpec,
        first: Option<&[u8]>,
    ) -> bool {
        let is_this = |(of, word): &(CommandId, String)| {
            *of == id && first.is_some_and(|first| first.eq_ignore_ascii_case(word.as_bytes()))
        };
        self.rows[RowNumber::of(id, spec).number()] || self.first_arguments.iter().any(is_this)
    }

    /// Whether a command without subcommands is allowed. Ignores rules that allow only a certain first
    /// argument.
    #[inline]
    pub(super) fn has_whole_command(&self, id: CommandId) -> bool {
        self.rows[RowNumber::for_command(id).number()]
    }

    pub(super) fn has_all_keys(&self, wanted: Access) -> bool {
        self.keys.iter().any(|pattern| pattern.text == "*" && pattern.access.covers(wanted))
    }

    #[inline(always)]
    pub(super) fn allows_key(&self, key: &[u8], wanted: Access) -> bool {
        let head = head(key);
        // This is a loop and not `Iterator::any`, because the compiler does not inline the closure of `any`,
        // which costs a third more instructions.
        for pattern in &self.keys {
            if head & pattern.mask == pattern.head
                && pattern.access.covers(wanted)
                && (pattern.is_all_head || pattern.matches(key))
            {
                return true;
            }
        }
        false
    }

    /// Whether one pattern allows all keys that begin with `prefix`. It does if it matches the prefix and
    /// ends with a star.
    pub(super) fn allows_prefix(&self, prefix: &str, wanted: Access) -> bool {
        let is_open = |text: &str| {
            let Some(front) = text.strip_suffix('*') else { return false };
            // The star must be neither escaped nor in brackets.
            !front.ends_with('\\')
                && (!front.contains('[') || !front.contains('\\') && front.rfind('[') < front.rfind(']'))
        };
        self.keys.iter().any(|pattern| {
            pattern.access.covers(wanted) && is_open(&pattern.text) && pattern.matches(prefix.as_bytes())
        })
    }

    fn has_all_channels(&self) -> bool {
        self.channels.first().is_some_and(|pattern| pattern == "*")
    }

    /// Whether the channel `name` is allowed. With `is_pattern`, `name` must equal an allowed pattern
    /// exactly.
    pub(super) fn allows_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        let fits = |allowed: &String| {
            if is_pattern { allowed.as_bytes() == name } else { glob::matches(allowed.as_bytes(), name) }
        };
        self.has_all_channels() || self.channels.iter().any(fits)
    }

    pub(super) fn has_all_databases(&self) -> bool {
        self.databases.is_none()
    }

    pub(super) fn allows_database(&self, number: i64) -> bool {
        self.databases.as_ref().is_none_or(|allowed| allowed.contains(&number))
    }
}
