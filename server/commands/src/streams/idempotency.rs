//! XADD's options IDMP and IDMPAUTO, and the commands XIDMPRECORD and XCFGSET. They let a producer resend a
//! message without adding a second entry to the stream. A message's name (its idempotent ID) is logged in the
//! same record as its entry, so every node that holds the entry also knows the name.

use std::borrow::Cow;

use holdfast_protocol::command_table::arguments::OptionReader;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::resp::Arguments;
use holdfast_storage::mutation::Mutation;
use holdfast_storage::slots::LockedSlots;
use holdfast_storage::types::Stream;
use holdfast_storage::types::limits::{STREAM_IDMP_DURATION, STREAM_IDMP_MAXSIZE};
use holdfast_storage::types::stream::{Retention, StreamId};
use ring::digest::{Context, SHA256};

use super::ids::id;
use crate::context::{CommandResult, DataContext, TypedValues};

/// Longest name of a producer or a message, bytes.
const NAME_BYTES_MAX: usize = 64 << 10;
/// The length in bytes of an idempotent ID that IDMPAUTO generates.
const DIGEST_BYTES: usize = 16;

fn text(text: impl Into<Cow<'static, str>>) -> CommandError {
    CommandError::Text(text.into())
}

/// Returns for how long, and in what number, the stream remembers idempotent IDs. If the stream has no such
/// settings yet, the server's configured defaults apply.
pub(super) fn retention_of(stream: Option<&Stream>) -> Retention {
    match stream.and_then(Stream::idempotency) {
        Some(known) => known.retention(),
        None => Retention {
            duration_s: STREAM_IDMP_DURATION.get() as u64,
            names_max: STREAM_IDMP_MAXSIZE.get() as u64,
        },
    }
}

fn set_retention(key: &[u8], Retention { duration_s, names_max }: Retention) -> Mutation<'_> {
    Mutation::IdempotencySet { key: key.into(), duration_s, names_max }
}

/// A message's identity: its producer and its idempotent ID (`name`).
pub(super) struct Message<'a> {
    producer: &'a [u8],
    name: Cow<'a, [u8]>,
}

impl<'a> Message<'a> {
    /// A message of `producer`. If `name` is `None` (IDMPAUTO), the digest of `fields` is used as its name.
    pub(super) fn new(
        producer: &'a [u8],
        name: Option<&'a [u8]>,
        fields: Arguments<'_>,
    ) -> CommandResult<Self> {
        let name = name.map_or_else(|| digest(fields).into(), Cow::Borrowed);
        if producer.len().max(name.len()) > NAME_BYTES_MAX {
            return Err(CommandError::too_long("a producer ID or an idempotent ID", NAME_BYTES_MAX));
        }
        Ok(Self { producer, name })
    }

    /// If the producer has already sent this message, returns the ID of the entry that was created then, and
    /// counts the message as a duplicate.
    pub(super) fn earlier_entry(&self, stream: &Stream, now_ms: u64) -> Option<StreamId> {
        let known = stream.idempotency()?;
        known.entry_of(self.producer, &self.name, now_ms).inspect(|_| known.count_duplicate())
    }

    /// The mutations that remember that the message became the entry `id`.
    pub(super) fn remember(
        self,
        data: &LockedSlots<'_>,
        key: &'a [u8],
        id: StreamId,
    ) -> CommandResult<impl Iterator<Item = Mutation<'a>> + use<'a>> {
        let stream = data.stream(key)?;
        // Log the retention settings with the stream's first idempotent ID, because a replica may be
        // configured with different defaults.
        let is_first = stream.and_then(Stream::idempotency).is_none();
        let first = is_first.then(|| set_retention(key, retention_of(stream)));
        let producer = self.producer.into();
        let name = self.name;
        let at_ms = data.now_ms();
        Ok(first.into_iter().chain([Mutation::IdempotencyAdd { key: key.into(), producer, name, id, at_ms }]))
    }
}

/// Computes a digest of the field-value pairs that does not depend on their order. The digest is
/// cryptographic, because a message is dropped as a duplicate if an earlier message has the same digest.
fn digest(fields: Arguments<'_>) -> Vec<u8> {
    let mut pairs: Vec<_> = fields.chunks(2).collect();
    pairs.sort_unstable();
    let mut context = Context::new(&SHA256);
    for word in pairs.into_iter().flatten() {
        context.update(&(word.len() as u64).to_le_bytes());
        context.update(word);
    }
    context.finish().as_ref()[..DIGEST_BYTES].to_vec()
}

/// XIDMPRECORD key pid iid stream-id
pub fn xidmprecord(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[1];
    let producer = arguments[2];
    let name = arguments[3];
    let id = id(arguments[4], 0)?;
    if producer.is_empty() {
        return Err(text("ERR producer ID must be non-empty"));
    }
    if name.is_empty() {
        return Err(text("ERR idempotent ID must be non-empty"));
    }
    let message = Message::new(producer, Some(name), &[])?;
    let stream = data.stream(key)?.ok_or(CommandError::NoSuchKey)?;
    if stream.get(id).is_none() {
        return Err(text("ERR No such message in stream"));
    }
    match stream.idempotency().and_then(|known| known.entry_of(producer, name, data.now_ms())) {
        Some(known) if known == id => {}
        Some(_) => return Err(text("ERR IID already exists for this producer with a different stream ID")),
        None => {
            let mutations: Vec<_> = message.remember(data, key, id)?.collect();
            data.mutate_all(&mutations)?;
        }
    }
    reply.ok();
    Ok(())
}

/// `XCFGSET key [IDMP-DURATION seconds] [IDMP-MAXSIZE count]`: changing a setting discards all idempotent IDs
/// that the stream remembers.
pub fn xcfgset(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[1];
    let stream = data.stream(key)?.ok_or(CommandError::NoSuchKey)?;
    let mut duration_s = None;
    let mut names_max = None;
    let mut options = OptionReader::after(arguments, 2);
    while options.next_word().is_some() {
        let (option, value, most, unit) = match options.remaining() {
            1.. if options.is("IDMP-DURATION") => {
                ("IDMP-DURATION", &mut duration_s, Retention::MAX.duration_s, "seconds")
            }
            1.. if options.is("IDMP-MAXSIZE") => {
                ("IDMP-MAXSIZE", &mut names_max, Retention::MAX.names_max, "entries")
            }
            _ => return Err(CommandError::Syntax),
        };
        if value.is_some() {
            return Err(text(format!("ERR {option} specified multiple times")));
        }
        *value = u64::try_from(options.integer()?).ok().filter(|number| (1..=most).contains(number));
        if value.is_none() {
            return Err(text(format!("ERR {option} must be between 1 and {most} {unit}")));
        }
    }
    if duration_s.or(names_max).is_none() {
        return Err(text("ERR At least one parameter must be specified"));
    }
    let before = retention_of(Some(stream));
    let wanted = Retention {
        duration_s: duration_s.unwrap_or(before.duration_s),
        names_max: names_max.unwrap_or(before.names_max),
    };
    if wanted != before || stream.idempotency().is_none() {
        data.mutate(&set_retention(key, wanted))?;
    }
    reply.ok();
    Ok(())
}
