//! The options of SET, SETEX, GETEX, MSETEX, INCREX and DELEX, besides key and value.

use std::mem::discriminant;

use holdfast_protocol::command_table::arguments::{integer, is};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::types::StringRef;
use xxhash_rust::xxh3::xxh3_64;

use crate::context::CommandResult;

/// An expiry time as a client gives it: relative to now, or as a Unix time.
#[derive(Clone, Copy)]
pub struct TimeOption<'a> {
    number: &'a [u8],
    unit_ms: i64,
    absolute: bool,
}

impl<'a> TimeOption<'a> {
    /// A time `number` seconds from now.
    pub fn seconds(number: &'a [u8]) -> Self {
        Self { number, unit_ms: 1000, absolute: false }
    }

    /// A time `number` milliseconds from now.
    pub fn milliseconds(number: &'a [u8]) -> Self {
        Self { number, unit_ms: 1, absolute: false }
    }

    /// The time in milliseconds since 1970. The error names `command`.
    ///
    /// # Errors
    /// When the text is not an integer, or the number is not positive or too large.
    pub fn at_ms(&self, now_ms: u64, command: &'static str) -> CommandResult<u64> {
        self.from(1, now_ms, command)
    }

    /// As [`Self::at_ms`], but 0 is allowed, too.
    ///
    /// # Errors
    /// As [`Self::at_ms`].
    pub fn at_ms_or_now(&self, now_ms: u64, command: &'static str) -> CommandResult<u64> {
        self.from(0, now_ms, command)
    }

    fn from(&self, lowest: i64, now_ms: u64, command: &'static str) -> CommandResult<u64> {
        let number = integer(self.number)?;
        let base = if self.absolute { 0 } else { i64::try_from(now_ms).unwrap_or(i64::MAX) };
        let at_ms = (number >= lowest).then(|| number.checked_mul(self.unit_ms)?.checked_add(base)).flatten();
        at_ms.map(i64::unsigned_abs).ok_or(CommandError::InvalidExpire { command })
    }

    fn is_alike(&self, other: &Self) -> bool {
        (self.unit_ms, self.absolute) == (other.unit_ms, other.absolute)
    }
}

/// The digest of a string, for [`ValueCondition`] and DIGEST.
pub fn digest(string: StringRef<'_>) -> String {
    format!("{:016x}", xxh3_64(string.bytes(&mut itoa::Buffer::new())))
}

/// A condition for a key's current value.
#[derive(Clone, Copy)]
pub enum ValueCondition<'a> {
    /// IFEQ: the key's value is equal to this value.
    Equal(&'a [u8]),
    /// IFNE: the key's value differs from this value, or the key is missing.
    NotEqual(&'a [u8]),
    /// IFDEQ: the key's value has this digest.
    DigestEqual(&'a [u8]),
    /// IFDNE: the key's value has a different digest, or the key is missing.
    DigestNotEqual(&'a [u8]),
}

impl<'a> ValueCondition<'a> {
    /// Parses the condition keyword `word`, and takes its operand from `rest`. `None` when `word` is not a
    /// condition, or nothing follows.
    pub fn read(word: &[u8], rest: &mut impl Iterator<Item = &'a [u8]>) -> Option<Self> {
        let kind = if is(word, "ifeq") {
            Self::Equal
        } else if is(word, "ifne") {
            Self::NotEqual
        } else if is(word, "ifdeq") {
            Self::DigestEqual
        } else if is(word, "ifdne") {
            Self::DigestNotEqual
        } else {
            return None;
        };
        rest.next().map(kind)
    }

    /// Whether the condition holds for the key's value `present`, which is `None` if the key is missing.
    ///
    /// # Errors
    /// When a digest has the wrong length. As in Redis, that is not checked when the key is missing.
    pub fn is_met(self, present: Option<StringRef<'_>>) -> CommandResult<bool> {
        let is_value = |value| present.is_some_and(|string| string.bytes(&mut itoa::Buffer::new()) == value);
        let has_digest = |given: &[u8]| match present.map(digest) {
            Some(digest) if digest.len() != given.len() => {
                Err(CommandError::Text("ERR must be exactly 16 hexadecimal characters".into()))
            }
            digest => Ok(digest.is_some_and(|digest| is(given, &digest))),
        };
        Ok(match self {
            Self::Equal(value) => is_value(value),
            Self::NotEqual(value) => !is_value(value),
            Self::DigestEqual(given) => has_digest(given)?,
            Self::DigestNotEqual(given) => !has_digest(given)?,
        })
    }
}

/// The options that a command accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum AllowedOptions {
    /// NX XX IFEQ IFNE IFDEQ IFDNE GET KEEPTTL EX PX EXAT PXAT
    Set,
    /// NX XX KEEPTTL EX PX EXAT PXAT
    MsetEx,
    /// PERSIST EX PX EXAT PXAT. INCREX accepts the same expiry options.
    GetEx,
}

/// The parsed options of a request.
#[derive(Default)]
pub struct SetOptions<'a> {
    /// NX: only if the key is missing.
    pub only_new: bool,
    /// XX: only if the key exists.
    pub only_existing: bool,
    /// Only if this condition for the key's value is true.
    pub condition: Option<ValueCondition<'a>>,
    /// GET: reply with the value that the key had before.
    pub get: bool,
    /// KEEPTTL: keep the expiry time.
    pub keep_expiry: bool,
    /// PERSIST: remove the expiry time.
    pub persist: bool,
    /// EX, PX, EXAT, PXAT: the new expiry time.
    pub time: Option<TimeOption<'a>>,
}

impl<'a> SetOptions<'a> {
    /// Parses the words after the key and the value.
    ///
    /// # Errors
    /// A syntax error for a word that the command does not accept, for words that exclude each other, and for
    /// a time without a number.
    pub fn parse(args: &[&'a [u8]], allowed: AllowedOptions) -> CommandResult<Self> {
        let mut options = Self::default();
        let mut args = args.iter().copied();
        while let Some(word) = args.next() {
            if !options.take(word, &mut args, allowed) {
                return Err(CommandError::Syntax);
            }
        }
        Ok(options)
    }

    /// Parses one option, with its value from `rest`. Returns `false` when it is not an option of the
    /// command, or when an earlier one excludes it.
    pub fn take(
        &mut self,
        word: &[u8],
        rest: &mut impl Iterator<Item = &'a [u8]>,
        allowed: AllowedOptions,
    ) -> bool {
        if allowed == AllowedOptions::Set
            && let Some(condition) = ValueCondition::read(word, rest)
        {
            // Like an expiry option, the same kind of condition may be repeated, and the last one wins.
            let is_alike = |earlier: ValueCondition<'a>| discriminant(&earlier) == discriminant(&condition);
            return !self.only_new
                && !self.only_existing
                && self.condition.replace(condition).is_none_or(is_alike);
        }
        self.take_flag(word, allowed) || self.take_time(word, rest)
    }

    fn take_flag(&mut self, word: &[u8], allowed: AllowedOptions) -> bool {
        let is = |name| is(word, name);
        let flag = if is("persist") && allowed == AllowedOptions::GetEx && self.time.is_none() {
            &mut self.persist
        } else if allowed == AllowedOptions::GetEx {
            return false;
        } else if is("nx") && !self.only_existing && self.condition.is_none() {
            &mut self.only_new
        } else if is("xx") && !self.only_new && self.condition.is_none() {
            &mut self.only_existing
        } else if is("get") && allowed == AllowedOptions::Set {
            &mut self.get
        } else if is("keepttl") && self.time.is_none() {
            &mut self.keep_expiry
        } else {
            return false;
        };
        *flag = true;
        true
    }

    fn take_time(&mut self, word: &[u8], rest: &mut impl Iterator<Item = &'a [u8]>) -> bool {
        let is = |name| is(word, name);
        let (unit_ms, absolute) = if is("ex") {
            (1000, false)
        } else if is("px") {
            (1, false)
        } else if is("exat") {
            (1000, true)
        } else if is("pxat") {
            (1, true)
        } else {
            return false;
        };
        let Some(number) = rest.next() else { return false };
        let time = TimeOption { number, unit_ms, absolute };
        if self.keep_expiry || self.persist || self.time.is_some_and(|earlier| !earlier.is_alike(&time)) {
            return false;
        }
        self.time = Some(time);
        true
    }
}
