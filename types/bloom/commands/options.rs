//! The options with which BF.RESERVE and BF.INSERT create a filter.

use std::num::NonZeroU16;

use holdfast_bloom::{CAPACITY_MAX, ERROR_RATE_MIN, EXPANSION_MAX, Settings};
use holdfast_protocol::command_table::arguments::{OptionReader, float_or, integer_or};
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};

/// The defaults are those of Redis.
const ERROR_RATE: f64 = 0.01;
const CAPACITY: u64 = 100;
const EXPANSION: u16 = 2;

/// The options that a command has given.
#[derive(Default)]
pub(super) struct Creation {
    pub(super) error_rate: Option<f64>,
    pub(super) capacity: Option<u64>,
    expansion: Option<u16>,
    is_nonscaling: bool,
}

impl Creation {
    pub(super) fn set_error_rate(&mut self, text: &[u8]) -> CommandResult {
        let rate = float_or(text, "ERR bad error rate")?;
        if !(ERROR_RATE_MIN..1.0).contains(&rate) {
            return Err(CommandError::err(format_args!(
                "error rate must be in the range [{ERROR_RATE_MIN:e}, 1)"
            )));
        }
        self.error_rate = Some(rate);
        Ok(())
    }

    pub(super) fn set_capacity(&mut self, text: &[u8]) -> CommandResult {
        let capacity = u64::try_from(integer_or(text, "ERR bad capacity")?).ok();
        let out_of_range =
            || CommandError::err(format_args!("capacity must be in the range [1, {CAPACITY_MAX}]"));
        self.capacity = Some(capacity.filter(|it| (1..=CAPACITY_MAX).contains(it)).ok_or_else(out_of_range)?);
        Ok(())
    }

    /// Takes the current option, which must be EXPANSION or NONSCALING.
    pub(super) fn take_scaling(&mut self, options: &mut OptionReader<'_>) -> CommandResult {
        if options.is("NONSCALING") {
            self.is_nonscaling = true;
        } else if options.is("EXPANSION") {
            let expansion = u16::try_from(integer_or(options.value()?, "ERR bad expansion")?).ok();
            let out_of_range =
                || CommandError::err(format_args!("expansion must be in the range [0, {EXPANSION_MAX}]"));
            self.expansion = Some(expansion.filter(|it| *it <= EXPANSION_MAX).ok_or_else(out_of_range)?);
        } else {
            return Err(options.refuse());
        }
        Ok(())
    }

    /// Whether the options ask for a filter that both scales and does not scale.
    pub(super) fn is_contradictory(&self) -> bool {
        self.is_nonscaling && self.expansion.is_some_and(|expansion| expansion > 0)
    }

    /// The new filter's settings. NONSCALING has the same effect as an expansion of 0.
    pub(super) fn settings(&self) -> Settings {
        let expansion = if self.is_nonscaling { 0 } else { self.expansion.unwrap_or(EXPANSION) };
        Settings { error_rate: self.error_rate.unwrap_or(ERROR_RATE), expansion: NonZeroU16::new(expansion) }
    }

    /// The capacity of the new filter's first layer.
    pub(super) fn first_capacity(&self) -> u64 {
        self.capacity.unwrap_or(CAPACITY)
    }
}
