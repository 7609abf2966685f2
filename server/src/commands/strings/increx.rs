//! INCREX: changes a counter within limits and sets its expiry time, in one step. Rate limiters need this.

use holdfast_storage::long_double::LongDouble;
use holdfast_storage::mutation::{DeleteReason, Expiry, Mutation};
use holdfast_storage::slots::LockedSlots;
use holdfast_storage::types::StringRef;

use super::options::{AllowedOptions, SetOptions};
use crate::command_table::arguments::{integer, is};
use crate::command_table::errors::CommandError;
use crate::commands::context::{CommandResult, DataContext, TypedValues};

/// The types of numbers that INCREX supports.
trait Number: Copy {
    fn read(text: &[u8]) -> CommandResult<Self>;
    fn is_below(self, other: Self) -> bool;
    /// The sum. When it is too large or too small: the type's limit on that side, and `false`.
    fn plus(self, increment: Self) -> (Self, bool);
    /// The difference. `None` when it does not fit in the type.
    fn minus(self, other: Self) -> Option<Self>;
}

impl Number for i64 {
    fn read(text: &[u8]) -> CommandResult<Self> {
        integer(text)
    }

    fn is_below(self, other: Self) -> bool {
        self < other
    }

    fn plus(self, increment: Self) -> (Self, bool) {
        (self.saturating_add(increment), self.checked_add(increment).is_some())
    }

    fn minus(self, other: Self) -> Option<Self> {
        self.checked_sub(other)
    }
}

impl Number for LongDouble {
    fn read(text: &[u8]) -> CommandResult<Self> {
        LongDouble::parse(text).filter(LongDouble::is_finite).ok_or(CommandError::NotAFloat)
    }

    fn is_below(self, other: Self) -> bool {
        LongDouble::is_below(&self, &other)
    }

    fn plus(self, increment: Self) -> (Self, bool) {
        let sum = self + increment;
        match sum.is_finite() {
            true => (sum, true),
            false if increment.is_below(LongDouble::ZERO) => (-LongDouble::MAX, false),
            false => (LongDouble::MAX, false),
        }
    }

    fn minus(self, other: Self) -> Option<Self> {
        Some(self + -other).filter(LongDouble::is_finite)
    }
}

/// The parsed request. Its numbers are still texts.
#[derive(Default)]
struct IncrexArguments<'a> {
    options: SetOptions<'a>,
    is_float: bool,
    increment: Option<&'a [u8]>,
    lowest: Option<&'a [u8]>,
    highest: Option<&'a [u8]>,
    saturates: bool,
    only_first_expiry: bool,
}

impl<'a> IncrexArguments<'a> {
    fn parse(words: &[&'a [u8]]) -> CommandResult<Self> {
        let mut parsed = Self::default();
        let mut words = words.iter().copied();
        while let Some(word) = words.next() {
            let is = |name| is(word, name);
            let number = match () {
                () if is("BYINT") || is("BYFLOAT") => {
                    parsed.is_float = is("BYFLOAT");
                    &mut parsed.increment
                }
                () if is("LBOUND") => &mut parsed.lowest,
                () if is("UBOUND") => &mut parsed.highest,
                () if is("SATURATE") => {
                    parsed.saturates = true;
                    continue;
                }
                () if is("ENX") => {
                    parsed.only_first_expiry = true;
                    continue;
                }
                () if parsed.options.take(word, &mut words, AllowedOptions::IncrEx)? => continue,
                () => return Err(CommandError::Syntax),
            };
            if number.is_some() {
                return Err(CommandError::Syntax);
            }
            *number = Some(words.next().ok_or(CommandError::Syntax)?);
        }
        if parsed.only_first_expiry && parsed.options.time.is_none() {
            return Err(CommandError::Syntax);
        }
        Ok(parsed)
    }

    /// The new number, and what was added to it. `None` when nothing changes.
    fn compute<N: Number>(&self, current: N, exists: bool, one: N) -> CommandResult<Option<(N, N)>> {
        let read = |text: Option<&[u8]>| text.map(N::read).transpose();
        let (lowest, highest) = (read(self.lowest)?, read(self.highest)?);
        if lowest.zip(highest).is_some_and(|(lowest, highest)| highest.is_below(lowest)) {
            return Err(CommandError::Text("ERR LBOUND must not be above UBOUND".into()));
        }
        let increment = read(self.increment)?.unwrap_or(one);
        if exists && self.options.only_new || !exists && self.options.only_existing {
            return Ok(None);
        }
        let (sum, mut is_within) = current.plus(increment);
        let mut result = sum;
        if let Some(lowest) = lowest.filter(|&lowest| sum.is_below(lowest)) {
            (result, is_within) = (lowest, false);
        }
        if let Some(highest) = highest.filter(|&highest| highest.is_below(sum)) {
            (result, is_within) = (highest, false);
        }
        if !is_within && !self.saturates {
            return Ok(None);
        }
        let added = if is_within { Some(increment) } else { result.minus(current) };
        added.map(|added| Some((result, added))).ok_or(CommandError::Overflow)
    }

    /// Stores the new number and its expiry time.
    fn store(&self, data: &mut LockedSlots<'_>, key: &[u8], value: &[u8], at_ms: Option<u64>) {
        let keeps = self.only_first_expiry && data.expiry_ms(key).is_some();
        let expiry = match at_ms.filter(|_| !keeps) {
            Some(at_ms) if at_ms <= data.now_ms() => {
                if data.get(key).is_some() {
                    data.mutate(&Mutation::Delete { key: key.into(), reason: DeleteReason::Command });
                }
                return;
            }
            Some(at_ms) => Expiry::At(at_ms),
            None if self.options.persist => Expiry::Clear,
            None => Expiry::Keep,
        };
        data.mutate(&Mutation::SetString { key: key.into(), value: value.into(), expiry });
    }
}

/// INCREX key [NX|XX] [BYINT increment|BYFLOAT increment] [LBOUND lowest] [UBOUND highest] [SATURATE] [EX
/// seconds|PX milliseconds|EXAT time|PXAT time-ms|PERSIST] [ENX]: replies with the new number, and with what
/// was added to it. If the result would be out of bounds, the number does not change, and 0 was added.
pub fn increx(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[1];
    let parsed = IncrexArguments::parse(&arguments[2..])?;
    let at_ms = parsed.options.time.map(|time| time.at_ms(data.now_ms(), "increx")).transpose()?;
    let present = data.string(key)?;
    let exists = present.is_some();
    if parsed.is_float {
        let current = match present {
            None => LongDouble::ZERO,
            Some(StringRef::Int(number)) => LongDouble::from(number),
            Some(StringRef::Bytes(bytes)) => LongDouble::parse(bytes).ok_or(CommandError::NotAFloat)?,
        };
        let result = parsed.compute(current, exists, LongDouble::from(1))?;
        let (now, added) = result.unwrap_or((current, LongDouble::ZERO));
        let now = now.to_string();
        if result.is_some() {
            parsed.store(data, key, now.as_bytes(), at_ms);
        }
        reply.array(2);
        reply.double_text(now.as_bytes());
        reply.double_text(added.to_string().as_bytes());
        return Ok(());
    }
    let current = match present {
        None => 0,
        Some(StringRef::Int(number)) => number,
        Some(StringRef::Bytes(bytes)) => integer(bytes)?,
    };
    let result = parsed.compute(current, exists, 1)?;
    let (now, added) = result.unwrap_or((current, 0));
    if result.is_some() {
        parsed.store(data, key, itoa::Buffer::new().format(now).as_bytes(), at_ms);
    }
    reply.array(2);
    reply.integer(now);
    reply.integer(added);
    Ok(())
}
