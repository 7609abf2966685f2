//! XNACK: a consumer gives entries back to its group, so that another one can claim them at once.

use std::collections::BTreeMap;

use holdfast_protocol::command_table::arguments::{at_least, integer, is};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::mutation::Mutation;
use holdfast_storage::types::stream::{DELIVERIES_MAX, StreamId};

use super::groups::no_key_or_group;
use super::ids::id;
use crate::context::{CommandResult, DataContext, TypedValues};

/// How XNACK changes an entry's delivery count.
#[derive(Clone, Copy)]
enum Deliveries {
    /// SILENT: the delivery count is decremented.
    OneLess,
    /// FAIL: the delivery count stays the same.
    Same,
    /// FATAL and RETRYCOUNT: the delivery count is set to this value.
    Set(u32),
}

impl Deliveries {
    fn after(self, before: u32) -> u32 {
        match self {
            Self::OneLess if before < DELIVERIES_MAX => before.saturating_sub(1),
            Self::OneLess | Self::Same => before,
            Self::Set(count) => count,
        }
    }
}

struct Request {
    deliveries: Deliveries,
    ids: Vec<StreamId>,
    forces: bool,
}

impl Request {
    fn parse(mode: &[u8], mut args: &[&[u8]]) -> CommandResult<Self> {
        let mut deliveries = if is(mode, "SILENT") {
            Deliveries::OneLess
        } else if is(mode, "FAIL") {
            Deliveries::Same
        } else if is(mode, "FATAL") {
            Deliveries::Set(DELIVERIES_MAX)
        } else {
            return Err(CommandError::text("ERR mode must be SILENT, FAIL, or FATAL"));
        };
        let mut ids = None;
        let mut forces = false;
        loop {
            args = match args {
                [] => break,
                [option, count, rest @ ..] if is(option, "IDS") => {
                    let count = at_least(count, 1, "ERR numids must be a positive integer")?;
                    let named = usize::try_from(count).ok().and_then(|count| rest.split_at_checked(count));
                    let (named, rest) =
                        named.ok_or(CommandError::text("ERR number of IDs doesn't match numids"))?;
                    ids = Some(named);
                    rest
                }
                [option, count, rest @ ..] if is(option, "RETRYCOUNT") => {
                    let count = u64::try_from(integer(count)?);
                    let count = count
                        .map_err(|_| CommandError::text("ERR Invalid RETRYCOUNT value, must be >= 0"))?;
                    deliveries = Deliveries::Set(u32::try_from(count).unwrap_or(DELIVERIES_MAX));
                    rest
                }
                [option, rest @ ..] if is(option, "FORCE") => {
                    forces = true;
                    rest
                }
                [option, ..] => {
                    let option = String::from_utf8_lossy(option);
                    return Err(CommandError::Text(
                        format!("ERR Unrecognized XNACK option '{option}'").into(),
                    ));
                }
            };
        }
        let ids = ids.ok_or(CommandError::text("ERR syntax error, expected IDS keyword"))?;
        Ok(Self { deliveries, ids: ids.iter().map(|text| id(text, 0)).collect::<Result<_, _>>()?, forces })
    }
}

/// `XNACK key group SILENT|FAIL|FATAL IDS numids id [id …] [RETRYCOUNT count] [FORCE]`
pub fn xnack(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[1];
    let name = arguments[2];
    let found = data.stream(key)?.and_then(|stream| Some((stream, stream.group(name)?)));
    let (stream, group) = found.ok_or_else(|| no_key_or_group(key, name))?;
    let Request { deliveries, ids, forces } = Request::parse(arguments[3], &arguments[4..])?;
    // Collect the delivery counts by ID, because the client may give the same ID twice.
    let mut counts = BTreeMap::new();
    let mut entries = Vec::new();
    for id in ids {
        let before = counts.get(&id).copied().or_else(|| group.pending(id).map(|pending| pending.count));
        let Some(before) = before.or_else(|| (forces && stream.get(id).is_some()).then_some(0)) else {
            continue;
        };
        counts.insert(id, deliveries.after(before));
        entries.push((id, deliveries.after(before)));
    }
    reply.count(entries.len());
    if !entries.is_empty() {
        data.mutate(&Mutation::Release { key: key.into(), group: name.into(), entries })?;
    }
    Ok(())
}
