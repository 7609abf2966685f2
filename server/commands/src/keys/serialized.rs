//! DUMP RESTORE RESTORE-ASKING: values in Redis's own format.

use holdfast_protocol::command_table::arguments::{OptionReader, integer};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::mutation::{DeleteReason, Expiry, Mutation};
use holdfast_storage::rdb::{self, Dialect, Payload};

use crate::context::{CommandResult, DataContext, whole};
use crate::results::check_cold_read;

/// DUMP key
pub fn dump(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let value = whole(data.get(arguments[1]))?;
    check_cold_read(data, value.map_or(0, |value| value.cold_bytes()))?;
    match value.and_then(|value| Payload::of(value, data.now_ms(), Dialect::Redis)) {
        Some(payload) => reply.bulk_in_place(payload.length, |out| payload.write(out)),
        None => reply.null(),
    }
    Ok(())
}

/// The options of RESTORE.
#[derive(Default)]
struct RestoreOptions {
    replaces: bool,
    /// ABSTTL: the TTL argument is a Unix time instead of a duration.
    is_absolute: bool,
    idle_seconds: Option<u64>,
    frequency: Option<u8>,
}

impl RestoreOptions {
    fn parse(arguments: &[&[u8]]) -> CommandResult<Self> {
        let mut this = Self::default();
        let mut options = OptionReader::after(arguments, 4);
        while options.next_word().is_some() {
            let has_value = options.remaining() > 0;
            if options.is("REPLACE") {
                this.replaces = true;
            } else if options.is("ABSTTL") {
                this.is_absolute = true;
            } else if options.is("IDLETIME") && has_value && this.frequency.is_none() {
                let text = "ERR Invalid IDLETIME value, must be >= 0";
                this.idle_seconds = Some(up_to(options.integer()?, u64::MAX, text)?);
            } else if options.is("FREQ") && has_value && this.idle_seconds.is_none() {
                let text = "ERR Invalid FREQ value, must be >= 0 and <= 255";
                this.frequency = Some(up_to(options.integer()?, u8::MAX.into(), text)? as u8);
            } else {
                return Err(CommandError::Syntax);
            }
        }
        Ok(this)
    }
}

fn up_to(number: i64, most: u64, refusal: &'static str) -> CommandResult<u64> {
    u64::try_from(number).ok().filter(|number| *number <= most).ok_or(CommandError::Text(refusal.into()))
}

/// `RESTORE key ttl payload [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]`
pub fn restore(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[1];
    let options = RestoreOptions::parse(arguments)?;
    let exists = data.touch(key).is_some();
    if exists && !options.replaces {
        return Err(CommandError::Text("BUSYKEY Target key name already exists.".into()));
    }
    let ttl_ms = up_to(integer(arguments[2])?, u64::MAX, "ERR Invalid TTL value, must be >= 0")?;
    // Subtract the size of the payload from the available memory, because the payload occupies memory, too.
    let room = data.memory_left().saturating_sub(arguments[3].len());
    let value = rdb::read_within(arguments[3], room).map_err(|fault| match fault {
        rdb::PayloadFault::TooLarge => CommandError::Oom,
        fault => CommandError::err(fault),
    })?;
    let expiry = match ttl_ms {
        0 => Expiry::Clear,
        at_ms if options.is_absolute => Expiry::At(at_ms),
        ttl_ms => Expiry::At(data.now_ms().saturating_add(ttl_ms)),
    };
    if matches!(expiry, Expiry::At(at_ms) if at_ms <= data.now_ms()) {
        if exists {
            data.mutate(&Mutation::Delete { key: key.into(), reason: DeleteReason::Command })?;
        }
    } else {
        data.put_value(key, value, expiry)?;
        if let Some(seconds) = options.idle_seconds {
            data.keyspace(key).set_idle_seconds(key, seconds);
        }
        if let Some(frequency) = options.frequency {
            data.keyspace(key).set_frequency(key, frequency);
        }
    }
    reply.ok();
    Ok(())
}
