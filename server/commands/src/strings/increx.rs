//! INCREX: changes a counter within limits and sets its expiry time, in one step. Rate limiters need this.

use holdfast_protocol::command_table::arguments::{integer, is};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::mutation::{DeleteReason, Expiry, Mutation};
use holdfast_storage::number::long_double::LongDouble;
use holdfast_storage::slots::{LockedSlots, Refusal};
use holdfast_storage::types::StringRef;

use super::options::{AllowedOptions, SetOptions};
use crate::context::{CommandResult, DataContext, TypedValues};

/// The types of numbers that INCREX supports.
trait Number: Copy {
    /// Error wording for text that does not parse as this type.
    const NOT_VALID: &'static str;
    /// The error when the increment that SATURATE applies does not fit in this type.
    const TOO_FAR: &'static str;
    /// The lowest and the highest finite number.
    fn extremes() -> [Self; 2];
    fn parse(text: &[u8]) -> Option<Self>;
    fn is_below(self, other: Self) -> bool;
    /// Saturating addition. The flag is `false` if the sum had to be clamped to the type's range.
    fn plus(self, increment: Self) -> (Self, bool);
    /// The difference. `None` when it does not fit in the type.
    fn minus(self, other: Self) -> Option<Self>;
}

impl Number for i64 {
    const NOT_VALID: &'static str = "not an integer or out of range";
    const TOO_FAR: &'static str = "ERR applied increment would overflow";

    fn extremes() -> [Self; 2] {
        [Self::MIN, Self::MAX]
    }

    fn parse(text: &[u8]) -> Option<Self> {
        integer(text).ok()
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
    const NOT_VALID: &'static str = "not a valid float";
    const TOO_FAR: &'static str = "ERR applied increment would be Infinity";

    fn extremes() -> [Self; 2] {
        [-Self::MAX, Self::MAX]
    }

    fn parse(text: &[u8]) -> Option<Self> {
        LongDouble::parse(text)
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

/// Parses a number. `name` identifies the argument in the error message.
fn read<N: Number>(name: &str, text: &[u8]) -> CommandResult<N> {
    N::parse(text).ok_or_else(|| CommandError::Text(format!("ERR {name} is {}", N::NOT_VALID).into()))
}

/// The type of the numbers, with the increment.
#[derive(Clone, Copy)]
enum Increment {
    Integer(i64),
    Float(LongDouble),
}

/// The parsed request. The bounds are kept as text at first, because their type depends on BYINT or BYFLOAT,
/// which may come later in the request.
#[derive(Default)]
struct IncrexArguments<'a> {
    options: SetOptions<'a>,
    increment: Option<Increment>,
    lowest: Option<&'a [u8]>,
    highest: Option<&'a [u8]>,
    saturates: bool,
    only_first_expiry: bool,
}

/// The bounds of the result, and its expiry time.
struct Limits<N> {
    lowest: N,
    highest: N,
    at_ms: Option<u64>,
}

impl<'a> IncrexArguments<'a> {
    fn parse(args: &[&'a [u8]]) -> CommandResult<Self> {
        let mut parsed = Self::default();
        let mut args = args.iter().copied();
        while let Some(word) = args.next() {
            let is = |name| is(word, name);
            let mut value = || args.next().ok_or(CommandError::Syntax);
            let has_expiry = parsed.options.time.is_some() || parsed.options.persist;
            if is("BYINT") && parsed.increment.is_none() {
                parsed.increment = Some(Increment::Integer(read("Increment", value()?)?));
            } else if is("BYFLOAT") && parsed.increment.is_none() {
                let increment: LongDouble = read("Increment", value()?)?;
                if !increment.is_finite() {
                    return Err(CommandError::text("ERR BYFLOAT increment cannot be Infinity"));
                }
                parsed.increment = Some(Increment::Float(increment));
            } else if is("LBOUND") && parsed.lowest.is_none() {
                parsed.lowest = Some(value()?);
            } else if is("UBOUND") && parsed.highest.is_none() {
                parsed.highest = Some(value()?);
            } else if is("SATURATE") && !parsed.saturates {
                parsed.saturates = true;
            } else if is("ENX") && !parsed.only_first_expiry {
                parsed.only_first_expiry = true;
            } else if has_expiry || !parsed.options.take(word, &mut args, AllowedOptions::GetEx) {
                return Err(CommandError::Syntax);
            }
            if parsed.only_first_expiry && parsed.options.persist {
                return Err(CommandError::Syntax);
            }
        }
        Ok(parsed)
    }

    fn limits<N: Number>(&self, now_ms: u64) -> CommandResult<Limits<N>> {
        let [lowest, highest] = N::extremes();
        let lowest = self.lowest.map_or(Ok(lowest), |text| read("LBOUND", text))?;
        let highest = self.highest.map_or(Ok(highest), |text| read("UBOUND", text))?;
        if highest.is_below(lowest) {
            return Err(CommandError::text("ERR LBOUND can't be greater than UBOUND"));
        }
        if self.only_first_expiry && self.options.time.is_none() {
            return Err(CommandError::text("ERR ENX flag requires an expiration"));
        }
        let at_ms = self.options.time.map(|time| time.at_ms(now_ms, "increx")).transpose()?;
        Ok(Limits { lowest, highest, at_ms })
    }

    /// The new number, and what was added to it. `None` when nothing changes.
    fn compute<N: Number>(
        &self,
        current: N,
        increment: N,
        limits: &Limits<N>,
    ) -> CommandResult<Option<(N, N)>> {
        let (sum, fits) = current.plus(increment);
        let (result, is_within) = if sum.is_below(limits.lowest) {
            (limits.lowest, false)
        } else if limits.highest.is_below(sum) {
            (limits.highest, false)
        } else {
            (sum, fits)
        };
        if !is_within && !self.saturates {
            return Ok(None);
        }
        // Compute the amount that was really added, because rounding can make it differ from the requested
        // increment.
        let added = result.minus(current).ok_or(CommandError::text(N::TOO_FAR))?;
        Ok(Some((result, added)))
    }

    /// Stores the new number and its expiry time.
    fn store(
        &self,
        data: &mut LockedSlots<'_>,
        key: &[u8],
        value: &[u8],
        at_ms: Option<u64>,
    ) -> Result<(), Refusal> {
        let keeps = self.only_first_expiry && data.expiry_ms(key).is_some();
        let expiry = match at_ms.filter(|_| !keeps) {
            Some(at_ms) if at_ms <= data.now_ms() => {
                if data.touch(key).is_some() {
                    data.mutate(&Mutation::Delete { key: key.into(), reason: DeleteReason::Command })?;
                }
                return Ok(());
            }
            Some(at_ms) => Expiry::At(at_ms),
            None => Expiry::Keep,
        };
        data.mutate(&Mutation::SetString { key: key.into(), value: value.into(), expiry })?;
        // PERSIST is applied as a separate mutation, because it triggers its own keyspace event.
        if self.options.persist && data.expiry_ms(key).is_some() {
            data.mutate(&Mutation::Persist { key: key.into() })?;
        }
        Ok(())
    }
}

/// `INCREX key [BYINT increment|BYFLOAT increment] [LBOUND lowest] [UBOUND highest] [SATURATE] [EX seconds|PX
/// milliseconds|EXAT time|PXAT time-ms|PERSIST] [ENX]`: replies with the new number, and with what was added
/// to it. If the result would be out of bounds, the number does not change, and the reply reports an
/// increment of 0.
pub fn increx(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[1];
    let parsed = IncrexArguments::parse(&arguments[2..])?;
    match parsed.increment.unwrap_or(Increment::Integer(1)) {
        Increment::Float(increment) => {
            let limits = parsed.limits(data.now_ms())?;
            let current = match data.string(key)? {
                None => LongDouble::ZERO,
                Some(StringRef::Int(number)) => LongDouble::from(number),
                Some(StringRef::Bytes(bytes)) => LongDouble::parse(bytes).ok_or(CommandError::NotAFloat)?,
            };
            if !current.is_finite() {
                return Err(CommandError::text("ERR value cannot be Infinity"));
            }
            let result = parsed.compute(current, increment, &limits)?;
            let (now, added) = result.unwrap_or((current, LongDouble::ZERO));
            let now = now.to_string();
            if result.is_some() {
                parsed.store(data, key, now.as_bytes(), limits.at_ms)?;
            }
            reply.array(2);
            reply.double_text(now.as_bytes());
            reply.double_text(added.to_string().as_bytes());
        }
        Increment::Integer(increment) => {
            let limits = parsed.limits(data.now_ms())?;
            let current = match data.string(key)? {
                None => 0,
                Some(StringRef::Int(number)) => number,
                Some(StringRef::Bytes(bytes)) => integer(bytes)?,
            };
            let result = parsed.compute(current, increment, &limits)?;
            let (now, added) = result.unwrap_or((current, 0));
            if result.is_some() {
                parsed.store(data, key, itoa::Buffer::new().format(now).as_bytes(), limits.at_ms)?;
            }
            reply.array(2);
            reply.integer(now);
            reply.integer(added);
        }
    }
    Ok(())
}
