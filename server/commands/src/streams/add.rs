//! XADD and XTRIM: add entries, and remove the oldest ones.

use holdfast_protocol::command_table::arguments::{OptionReader, integer};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::resp::Arguments;
use holdfast_storage::log::ELEMENT_BYTES_MAX;
use holdfast_storage::mutation::Mutation;
use holdfast_storage::types::limits::STREAM_NODE_MAX_ENTRIES;
use holdfast_storage::types::stream::{Keep, StreamId};

use super::delete::{References, Trim};
use super::idempotency::Message;
use super::ids::{id, id_of_new, reply_id};
use crate::context::{CommandResult, DataContext, TypedValues};

/// The arguments of IDMP (producer and message ID), or of IDMPAUTO (producer only).
#[derive(Clone, Copy)]
struct Sender<'a> {
    producer: &'a [u8],
    name: Option<&'a [u8]>,
}

impl<'a> Sender<'a> {
    fn parse(options: &mut OptionReader<'a>, is_named: bool) -> CommandResult<Self> {
        let producer = options.value()?;
        let name = if is_named { Some(options.value()?) } else { None };
        match (producer, name) {
            ([], None) => {
                Err(CommandError::text("ERR syntax error, IDMPAUTO requires a non-empty producer ID"))
            }
            ([], Some(_)) => {
                Err(CommandError::text("ERR syntax error, IDMP requires a non-empty producer ID"))
            }
            (_, Some([])) => {
                Err(CommandError::text("ERR syntax error, IDMP requires a non-empty idempotent ID"))
            }
            _ => Ok(Self { producer, name }),
        }
    }
}

/// The parsed arguments between the key and the ID of XADD, or after the key of XTRIM.
struct TrimArguments<'a> {
    trim: Option<Trim>,
    sender: Option<Sender<'a>>,
    must_exist: bool,
    /// Index of the argument with XADD's ID.
    id_at: usize,
}

const NOT_APPROXIMATE: &str = "ERR syntax error, LIMIT cannot be used without the special ~ option";

impl<'a> TrimArguments<'a> {
    /// Parses the options of XADD (if `adds` is set) or XTRIM. `is_passed_on` means that an import is
    /// replaying the command in the form in which Redis propagated it to its replicas. In that form the ID is
    /// explicit and the trimming is exact, but LIMIT and IDMP are still present.
    fn parse(arguments: Arguments<'a>, adds: bool, is_passed_on: bool) -> CommandResult<Self> {
        let mut options = OptionReader::after(arguments, 2);
        let mut keep = None;
        let mut is_approximate = false;
        let mut limit = None;
        let mut sender = None;
        let mut must_exist = false;
        let mut id_at = arguments.len();
        let mut references = None;
        while let Some(word) = options.next_word() {
            if adds && word == b"*" {
                id_at = options.position();
                break;
            }
            let has_more = options.remaining() > 0;
            let is_length = options.is("MAXLEN") && has_more;
            let is_id = options.is("MINID") && has_more;
            let is_named = options.is("IDMP") && options.remaining() > 1;
            if is_length || is_id {
                if keep.is_some() {
                    return Err(CommandError::text(
                        "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
                    ));
                }
                let mut value = options.value()?;
                is_approximate = value == b"~" && options.remaining() > 0;
                if is_approximate || value == b"=" && options.remaining() > 0 {
                    value = options.value()?;
                }
                keep = Some(if is_length {
                    let kept = u64::try_from(integer(value)?);
                    Keep::Newest(
                        kept.map_err(|_| CommandError::text("ERR The MAXLEN argument must be >= 0."))?,
                    )
                } else {
                    Keep::From(id(value, 0)?)
                });
            } else if options.is("LIMIT") && has_more {
                let value = u64::try_from(options.integer()?);
                limit = Some(value.map_err(|_| CommandError::text("ERR The LIMIT argument must be >= 0."))?);
            } else if let (None, Some(chosen)) = (references, References::of(word)) {
                references = Some(chosen);
            } else if adds && (is_named || options.is("IDMPAUTO") && has_more) {
                if sender.is_some() {
                    return Err(CommandError::text(
                        "ERR syntax error, IDMP/IDMPAUTO specified multiple times",
                    ));
                }
                sender = Some(Sender::parse(&mut options, is_named)?);
            } else if adds && options.is("NOMKSTREAM") {
                must_exist = true;
            } else if adds {
                id_at = options.position();
                id_of_new(word)?;
                if sender.is_some() && !is_passed_on {
                    return Err(CommandError::text(
                        "ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs",
                    ));
                }
                break;
            } else {
                return Err(options.refuse());
            }
        }
        let Some(keep) = keep else {
            return match limit {
                Some(1..) => Err(CommandError::text(
                    "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy",
                )),
                Some(0) if adds => Err(CommandError::text(NOT_APPROXIMATE)),
                _ if adds => Ok(Self { trim: None, sender, must_exist, id_at }),
                _ => {
                    Err(CommandError::text("ERR syntax error, XTRIM must be called with a trimming strategy"))
                }
            };
        };
        if limit.is_some() && !is_approximate && !is_passed_on {
            return Err(CommandError::text(NOT_APPROXIMATE));
        }
        // Approximate trimming stops after this many entries, so that no command takes long. The next XADD
        // continues it.
        let usual = match STREAM_NODE_MAX_ENTRIES.get() as u64 {
            0 => 10_000,
            entries => (100 * entries).min(1_000_000),
        };
        let limit = is_approximate.then(|| limit.unwrap_or(usual));
        let references = references.unwrap_or(References::Keep);
        Ok(Self { trim: Some(Trim { keep, limit, references }), sender, must_exist, id_at })
    }
}

/// `XADD key [NOMKSTREAM] [KEEPREF|DELREF|ACKED] [IDMPAUTO pid|IDMP pid iid] [MAXLEN|MINID [=|~] threshold
/// [LIMIT count]] *|id field value [field value …]`
pub fn xadd(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let TrimArguments { trim, sender, must_exist, id_at } =
        TrimArguments::parse(arguments, true, data.is_import_target())?;
    let fields = arguments.get(id_at + 1..).unwrap_or_default();
    if fields.is_empty() || fields.len() % 2 == 1 {
        return Err(CommandError::wrong_arity(arguments));
    }
    let wanted = if arguments[id_at] == b"*" { None } else { Some(id_of_new(arguments[id_at])?) };
    if wanted == Some((0, Some(0))) {
        return Err(CommandError::text("ERR The ID specified in XADD must be greater than 0-0"));
    }
    let key = arguments[1];
    let now_ms = data.now_ms();
    let stream = data.stream(key)?;
    if stream.is_none() && must_exist {
        reply.null();
        return Ok(());
    }
    let message = sender.map(|Sender { producer, name }| Message::new(producer, name, fields)).transpose()?;
    if let (Some(message), Some(stream), None) = (&message, stream, wanted)
        && let Some(id) = message.earlier_entry(stream, now_ms)
    {
        reply_id(reply, id);
        return Ok(());
    }
    let last_id = stream.map_or(StreamId::MIN, |stream| stream.counters().last_id);
    let Some(next_id) = last_id.next() else {
        return Err(CommandError::text(
            "ERR The stream has exhausted the last possible ID, unable to add more items",
        ));
    };
    let id = match wanted {
        None if now_ms > last_id.ms => Some(StreamId { ms: now_ms, seq: 0 }),
        None => Some(next_id),
        Some((ms, None)) if ms == last_id.ms => Some(next_id).filter(|id| id.ms == ms),
        Some((ms, seq)) => Some(StreamId { ms, seq: seq.unwrap_or(0) }),
    };
    let Some(id) = id.filter(|id| *id > last_id) else {
        return Err(CommandError::text(
            "ERR The ID specified in XADD is equal or smaller than the target stream top item",
        ));
    };
    // An entry must fit in one log record.
    if fields.iter().map(|word| word.len() + size_of::<u64>()).sum::<usize>() > ELEMENT_BYTES_MAX {
        return Err(CommandError::text("ERR Elements are too large to be stored"));
    }
    let fields = fields.as_chunks().0.iter().map(|&[field, value]| (field.into(), value.into())).collect();
    let entry = Mutation::StreamAdd { key: key.into(), id, fields };
    if let Some(message) = message {
        let mutations: Vec<_> = [entry].into_iter().chain(message.remember(data, key, id)?).collect();
        data.mutate_all(&mutations)?;
    } else {
        data.mutate(&entry)?;
    }
    if let Some(trim) = trim {
        trim.apply(data, key)?;
    }
    reply_id(reply, id);
    Ok(())
}

/// `XTRIM key MAXLEN|MINID [=|~] threshold [LIMIT count] [KEEPREF|DELREF|ACKED]`
pub fn xtrim(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let trim = TrimArguments::parse(arguments, false, data.is_import_target())?.trim;
    let trimmed = trim.map_or(Ok(0), |trim| trim.apply(data, arguments[1]))?;
    reply.count(trimmed as usize);
    Ok(())
}
