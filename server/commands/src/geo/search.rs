//! Search for members within an area: GEOSEARCH GEOSEARCHSTORE, and their older forms GEORADIUS and
//! GEORADIUSBYMEMBER. It reads only the ranges of scores that the area touches.

use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::resp::ReplyWriter;
use holdfast_storage::slots::LockedSlots;
use holdfast_storage::types::{ScoreBound, SortedSet};

use super::cell::GeoPosition;
use super::members::{reply_distance, reply_position};
use super::query::{Around, GeoQuery, SearchVariant, Target};
use super::shape::{Form, Shape};
use crate::context::{CommandResult, DataContext, TypedValues};
use crate::results::check_memory;
use crate::sorted_sets::range::gather;

/// `GEOSEARCH key FROMMEMBER member|FROMLONLAT longitude latitude BYRADIUS radius unit|BYBOX width height
/// unit [ASC|DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]`. `BYPOLYGON count longitude
/// latitude …` takes the place of both FROM… and BY….
pub fn geosearch(context: &mut DataContext<'_, '_>) -> CommandResult {
    search(context, SearchVariant { around: Around::Options, may_store: false })
}

/// `GEOSEARCHSTORE destination source …`: takes the options of GEOSEARCH without WITH…, and STOREDIST.
pub fn geosearchstore(context: &mut DataContext<'_, '_>) -> CommandResult {
    search(context, SearchVariant { around: Around::Options, may_store: true })
}

/// `GEORADIUS key longitude latitude radius unit [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]]
/// [ASC|DESC] [STORE key] [STOREDIST key]`
pub fn georadius(context: &mut DataContext<'_, '_>) -> CommandResult {
    search(context, SearchVariant { around: Around::Position, may_store: true })
}

/// As GEORADIUS, without STORE and STOREDIST
pub fn georadius_ro(context: &mut DataContext<'_, '_>) -> CommandResult {
    search(context, SearchVariant { around: Around::Position, may_store: false })
}

/// GEORADIUSBYMEMBER key member radius unit, and the options of GEORADIUS
pub fn georadiusbymember(context: &mut DataContext<'_, '_>) -> CommandResult {
    search(context, SearchVariant { around: Around::Member, may_store: true })
}

/// As GEORADIUSBYMEMBER, without STORE and STOREDIST
pub fn georadiusbymember_ro(context: &mut DataContext<'_, '_>) -> CommandResult {
    search(context, SearchVariant { around: Around::Member, may_store: false })
}

fn search(context: &mut DataContext<'_, '_>, variant: SearchVariant) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let set = data.sorted_set(arguments[variant.source()])?;
    let mut query = GeoQuery::parse(arguments, variant, set)?;
    let shape = query.take_shape();
    let area = set.zip(shape.as_ref());
    area.map_or(Ok(()), |(set, shape)| check_work(set, shape))?;
    let found = area.into_iter().flat_map(|(set, shape)| find(set, shape, &query));
    let unit_m = shape.as_ref().map_or(1.0, |shape| shape.unit_m);
    let Some(Target { key, with_distances }) = query.target else {
        show(reply, &select(data, found, &query)?, &query, unit_m);
        return Ok(());
    };
    let score = |found: &Found<'_>| if with_distances { found.distance_m / unit_m } else { found.score };
    // A result that is stored needs to be sorted only if COUNT limits it to the nearest members.
    let result = if query.count.is_some_and(|count| !query.any && count < set.map_or(0, SortedSet::len)) {
        gather(data, select(data, found, &query)?.iter().map(|hit| (score(hit), hit.member)))?
    } else {
        gather(data, found.map(|hit| (score(&hit), hit.member)))?
    };
    reply.count(result.store(data, key)?);
    Ok(())
}

struct Found<'s> {
    member: &'s [u8],
    score: f64,
    position: GeoPosition,
    distance_m: f64,
    /// Number of members that were found before this one.
    number: usize,
}

/// The members in the cells that the area touches, with their scores.
fn candidates<'s>(set: &'s SortedSet, shape: &Shape) -> impl Iterator<Item = (&'s [u8], f64)> + use<'s> {
    shape.cells().into_iter().flat_map(move |cell| {
        let scores = cell.scores();
        let first = set.count_below_score(ScoreBound::Before(scores.start));
        set.iter_from(first).take_while(move |(_, score)| *score < scores.end)
    })
}

/// Rejects a search that would lock its slot for too long. The work can be large, because each member near a
/// polygon is compared with each side of the polygon.
fn check_work(set: &SortedSet, shape: &Shape) -> CommandResult {
    const COMPARISONS_MAX: usize = 1 << 30;
    let Form::Polygon(polygon) = &shape.form else { return Ok(()) };
    let most = COMPARISONS_MAX / polygon.vertex_count();
    let mut near =
        candidates(set, shape).filter(|(_, score)| polygon.is_near(GeoPosition::from_score(*score)));
    if set.len() > most && near.nth(most).is_some() {
        let text = format!(
            "ERR more than {most} members are near this polygon, too many to compare with each of its sides. \
             Use fewer vertices, or a smaller area"
        );
        return Err(CommandError::Text(text.into()));
    }
    Ok(())
}

/// The members within the area.
fn find<'s>(set: &'s SortedSet, shape: &Shape, query: &GeoQuery<'_>) -> impl Iterator<Item = Found<'s>> {
    let enough = query.count.filter(|_| query.any).unwrap_or(usize::MAX);
    let found = candidates(set, shape).filter_map(|(member, score)| {
        let position = GeoPosition::from_score(score);
        shape.distance_to(position).map(|distance_m| Found { member, score, position, distance_m, number: 0 })
    });
    found.take(enough).enumerate().map(|(number, found)| Found { number, ..found })
}

/// The members that the client asked for, in the requested order.
fn select<'s>(
    data: &LockedSlots<'_>,
    found: impl Iterator<Item = Found<'s>>,
    query: &GeoQuery<'_>,
) -> CommandResult<Vec<Found<'s>>> {
    let mut kept = Vec::new();
    let most = query.count.unwrap_or(usize::MAX).saturating_mul(2).max(4096);
    for member in found {
        if kept.len() == most {
            kept = in_order(kept, query);
        } else if kept.len() == kept.capacity() {
            check_memory(data, 2 * size_of_val(&kept[..]))?;
        }
        kept.push(member);
    }
    Ok(in_order(kept, query))
}

fn in_order<'s>(mut found: Vec<Found<'s>>, query: &GeoQuery<'_>) -> Vec<Found<'s>> {
    let count = query.count.unwrap_or(usize::MAX);
    let Some(descending) = query.descending() else {
        found.truncate(count);
        return found;
    };
    let compare = |one: &Found<'_>, other: &Found<'_>| {
        let ascending = one.distance_m.total_cmp(&other.distance_m);
        let order = if descending { ascending.reverse() } else { ascending };
        order.then(one.number.cmp(&other.number))
    };
    if count < found.len() {
        found.select_nth_unstable_by(count, compare);
        found.truncate(count);
    }
    found.sort_unstable_by(compare);
    found
}

fn show(reply: &mut ReplyWriter<'_>, found: &[Found<'_>], query: &GeoQuery<'_>, unit_m: f64) {
    let details = [query.with_distance, query.with_score, query.with_position];
    let details = details.into_iter().filter(|&is_wanted| is_wanted).count();
    reply.array(found.len());
    for Found { member, score, position, distance_m, .. } in found {
        if details > 0 {
            reply.array(1 + details);
        }
        reply.bulk(member);
        if query.with_distance {
            reply_distance(reply, distance_m / unit_m);
        }
        if query.with_score {
            reply.integer(*score as i64);
        }
        if query.with_position {
            reply_position(reply, *position);
        }
    }
}
