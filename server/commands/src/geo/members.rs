//! Commands that store and read the positions of members: GEOADD GEOPOS GEOHASH GEODIST.

use holdfast_protocol::command_table::arguments::is;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::resp::ReplyWriter;
use holdfast_storage::types::SortedSet;

use super::arguments::{position, unit_m};
use super::cell::GeoPosition;
use super::shape::distance_m;
use crate::context::{CommandResult, DataContext, TypedValues};
use crate::sorted_sets::{AddOptions, add_members};

/// `GEOADD key [NX|XX] [CH] longitude latitude member [longitude latitude member …]`
pub fn geoadd(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let mut options = AddOptions::default();
    let mut triples = &arguments[2..];
    while let Some((word, rest)) = triples.split_first() {
        let option = if is(word, "NX") {
            &mut options.only_new
        } else if is(word, "XX") {
            &mut options.only_existing
        } else if is(word, "CH") {
            &mut options.count_changes
        } else {
            break;
        };
        *option = true;
        triples = rest;
    }
    if triples.is_empty() || triples.len() % 3 != 0 || options.only_new && options.only_existing {
        return Err(CommandError::Syntax);
    }
    let (triples, _) = triples.as_chunks();
    let entries = triples
        .iter()
        .map(|&[longitude, latitude, member]| Ok((position(longitude, latitude)?.score(), member)));
    let entries = entries.collect::<CommandResult<Vec<_>>>()?;
    add_members(data, reply, arguments[1], &options, &entries)
}

/// The position of a member.
pub fn position_of(set: &SortedSet, member: &[u8]) -> Option<GeoPosition> {
    set.score(member).map(GeoPosition::from_score)
}

/// `GEOPOS key [member …]`
pub fn geopos(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let set = data.sorted_set(arguments[1])?;
    reply.array(arguments.len() - 2);
    for member in &arguments[2..] {
        match set.and_then(|set| position_of(set, member)) {
            Some(position) => reply_position(reply, position),
            None => reply.null_array(),
        }
    }
    Ok(())
}

/// `GEOHASH key [member …]`
pub fn geohash(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let set = data.sorted_set(arguments[1])?;
    reply.array(arguments.len() - 2);
    for member in &arguments[2..] {
        let letters = set.and_then(|set| position_of(set, member)).map(GeoPosition::letters);
        reply.bulk_or_null(letters.as_ref().map(<[u8; 11]>::as_slice));
    }
    Ok(())
}

/// `GEODIST key member member [M|KM|FT|MI]`
pub fn geodist(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let unit_m = match &arguments[4..] {
        [] => 1.0,
        [unit] => unit_m(unit)?,
        _ => return Err(CommandError::Syntax),
    };
    let set = data.sorted_set(arguments[1])?;
    let position = |member: &[u8]| set.and_then(|set| position_of(set, member));
    match position(arguments[2]).zip(position(arguments[3])) {
        Some((from, to)) => reply_distance(reply, distance_m(from, to) / unit_m),
        None => reply.null(),
    }
    Ok(())
}

/// Writes longitude and latitude, each with up to 17 digits after the decimal point.
pub fn reply_position(reply: &mut ReplyWriter<'_>, position: GeoPosition) {
    reply.array(2);
    for degrees in [position.longitude, position.latitude] {
        let text = with_17_decimals(degrees);
        reply.double_text(text.trim_end_matches('0').trim_end_matches('.').as_bytes());
    }
}

/// Gives the same result as `format!("{degrees:.17}")`, but avoids its slow arithmetic on numbers of a
/// thousand bits. `degrees` is at most 180.
fn with_17_decimals(degrees: f64) -> String {
    const SCALE: u128 = 10u128.pow(17);
    // The magnitude is `mantissa / 2^shift`. The shift can be capped, because with a greater shift the result
    // rounds to 0 anyway.
    let bits = degrees.abs().to_bits();
    let mantissa = bits & ((1 << 52) - 1) | 1 << 52;
    let shift = (1075 - (bits >> 52)).min(120);
    let exact = u128::from(mantissa) * SCALE;
    // Round to the nearest number. A value exactly in the middle is rounded to the even number.
    let rounded = ((exact + (1 << (shift - 1)) - 1 + (exact >> shift & 1)) >> shift) as u64;
    let sign = if degrees.is_sign_negative() { "-" } else { "" };
    format!("{sign}{}.{:017}", rounded / SCALE as u64, rounded % SCALE as u64)
}

/// Writes a distance with four digits after the decimal point, always as a string.
pub fn reply_distance(reply: &mut ReplyWriter<'_>, distance: f64) {
    let ten_thousandths = (distance * 10_000.0).round_ties_even() as u64;
    let whole = ten_thousandths / 10_000;
    let rest = ten_thousandths % 10_000;
    reply.bulk(format!("{whole}.{rest:04}").as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn degrees_are_rounded_as_the_standard_library_rounds_them() {
        let mut rng = fastrand::Rng::with_seed(1);
        let random = (0..20_000).map(|round| (rng.f64() - 0.5) * 360.0 / 2f64.powi(round % 80));
        let ties = (0..100).map(|number| f64::from(number) / f64::from(1 << 18));
        for degrees in random.chain(ties).chain([180.0, -180.0, -0.0]) {
            assert_eq!(with_17_decimals(degrees), format!("{degrees:.17}"));
        }
    }
}
