//! Parses the arguments of GEOSEARCH, GEORADIUS and related commands. Invalid arguments are rejected with
//! Redis's error texts, and are checked in the same order as in Redis.

use holdfast_protocol::command_table::arguments::OptionReader;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::resp::Arguments;
use holdfast_storage::types::SortedSet;

use super::arguments::{circle, polygon, position, rectangle};
use super::cell::GeoPosition;
use super::members::position_of;
use super::shape::{Form, Shape};
use crate::context::CommandResult;

/// How a command gives the area to search.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Around {
    /// GEORADIUS: by a longitude, a latitude and a radius.
    Position,
    /// GEORADIUSBYMEMBER: by a member and a radius.
    Member,
    /// GEOSEARCH: by options.
    Options,
}

/// The differences between the search commands.
#[derive(Clone, Copy)]
pub struct SearchVariant {
    pub around: Around,
    /// Whether the result can be stored. GEOSEARCHSTORE always stores it.
    pub may_store: bool,
}

impl SearchVariant {
    fn always_stores(self) -> bool {
        self.may_store && self.around == Around::Options
    }

    /// Index of the argument with the key to search.
    pub fn source(self) -> usize {
        if self.always_stores() { 2 } else { 1 }
    }
}

/// The key that receives the result.
#[derive(Clone, Copy)]
pub struct Target<'a> {
    pub key: &'a [u8],
    /// Whether the members' distances become their scores.
    pub with_distances: bool,
}

/// How the centre was given.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    Member,
    Position,
    /// Computed from the polygon's vertices.
    Polygon,
}

/// The parsed arguments of a search.
#[derive(Default)]
pub struct GeoQuery<'a> {
    center: Option<(Origin, GeoPosition)>,
    /// The form of the search area, and the length of its unit in metres.
    form: Option<(Form, f64)>,
    /// Whether the farthest members come first. `None` when the client did not ask for an order.
    descending: Option<bool>,
    /// Maximum number of members to return.
    pub count: Option<usize>,
    /// ANY: the first members found within the area suffice; they need not be the nearest.
    pub any: bool,
    pub with_distance: bool,
    pub with_score: bool,
    pub with_position: bool,
    pub target: Option<Target<'a>>,
}

impl<'a> GeoQuery<'a> {
    /// Parses all arguments. `set` is the sorted set to search, if the key exists.
    pub fn parse(
        arguments: Arguments<'a>,
        variant: SearchVariant,
        set: Option<&SortedSet>,
    ) -> CommandResult<Self> {
        let mut query = Self::default();
        let first_option = match variant.around {
            Around::Position => {
                query.center = Some((Origin::Position, position(arguments[2], arguments[3])?));
                query.form = Some(circle(arguments[4], arguments[5])?);
                6
            }
            Around::Member => {
                // As in Redis, the radius is not checked when the key is missing.
                if set.is_some() {
                    query.center = Some((Origin::Member, center(set, arguments[2])?));
                    query.form = Some(circle(arguments[3], arguments[4])?);
                }
                5
            }
            Around::Options => variant.source() + 1,
        };
        if variant.always_stores() {
            query.target = Some(Target { key: arguments[1], with_distances: false });
        }
        let mut options = OptionReader::after(arguments, first_option);
        while options.next_word().is_some() {
            let is_known = query.take_output(&options)
                || query.take_count(&mut options)?
                || query.take_target(&mut options, variant)?
                || variant.around == Around::Options && query.take_area(&mut options, set)?;
            if !is_known {
                return Err(options.refuse());
            }
        }
        query.check(arguments, variant)?;
        Ok(query)
    }

    fn take_output(&mut self, options: &OptionReader<'a>) -> bool {
        if options.is("WITHDIST") {
            self.with_distance = true;
        } else if options.is("WITHHASH") {
            self.with_score = true;
        } else if options.is("WITHCOORD") {
            self.with_position = true;
        } else if options.is("ASC") || options.is("DESC") {
            self.descending = Some(options.is("DESC"));
        } else {
            return false;
        }
        true
    }

    fn take_count(&mut self, options: &mut OptionReader<'a>) -> CommandResult<bool> {
        if options.is("ANY") {
            self.any = true;
        } else if options.is("COUNT") && options.remaining() > 0 {
            let count = usize::try_from(options.integer()?).ok().filter(|&count| count > 0);
            self.count = Some(count.ok_or(CommandError::Text("ERR COUNT must be > 0".into()))?);
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    fn take_target(&mut self, options: &mut OptionReader<'a>, variant: SearchVariant) -> CommandResult<bool> {
        let with_distances = options.is("STOREDIST");
        if !variant.may_store || !with_distances && !options.is("STORE") {
            return Ok(false);
        }
        match &mut self.target {
            Some(target) if variant.always_stores() => {
                target.with_distances = with_distances;
                Ok(with_distances)
            }
            target if options.remaining() > 0 => {
                *target = Some(Target { key: options.value()?, with_distances });
                Ok(true)
            }
            _ => Ok(false),
        }
    }

    fn take_area(&mut self, options: &mut OptionReader<'a>, set: Option<&SortedSet>) -> CommandResult<bool> {
        let may_be_from = |origin| self.center.is_none_or(|(known, _)| known == origin);
        let form = self.form.as_ref().map(|(form, _)| form);
        let remaining = options.remaining();
        if options.is("FROMMEMBER") && remaining > 0 && may_be_from(Origin::Member) {
            self.center = Some((Origin::Member, center(set, options.value()?)?));
        } else if options.is("FROMLONLAT") && remaining > 1 && may_be_from(Origin::Position) {
            self.center = Some((Origin::Position, position(options.value()?, options.value()?)?));
        } else if options.is("BYRADIUS") && remaining > 1 && matches!(form, None | Some(Form::Circle { .. }))
        {
            self.form = Some(circle(options.value()?, options.value()?)?);
        } else if options.is("BYBOX") && remaining > 2 && matches!(form, None | Some(Form::Rectangle { .. }))
        {
            self.form = Some(rectangle(options.value()?, options.value()?, options.value()?)?);
        } else if options.is("BYPOLYGON")
            && remaining > 1
            && may_be_from(Origin::Polygon)
            && matches!(form, None | Some(Form::Polygon(_)))
        {
            let polygon = polygon(options)?;
            self.center = Some((Origin::Polygon, polygon.center()));
            self.form = Some((Form::Polygon(polygon), 1.0));
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    fn check(&self, arguments: Arguments<'_>, variant: SearchVariant) -> CommandResult {
        let is_search = variant.around == Around::Options;
        let text = if self.target.is_some() && (self.with_distance || self.with_score || self.with_position) {
            let what = if is_search { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            format!("ERR {what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options")
        } else if is_search && (self.center.is_none() || self.form.is_none()) {
            let either =
                if self.center.is_none() { "FROMMEMBER or FROMLONLAT" } else { "BYRADIUS and BYBOX" };
            let command = String::from_utf8_lossy(arguments[0]);
            format!("ERR exactly one of {either} can be specified for {command}")
        } else if self.any && self.count.is_none() {
            "ERR the ANY argument requires COUNT argument".to_owned()
        } else {
            return Ok(());
        };
        Err(CommandError::Text(text.into()))
    }

    /// Removes the search area from the query and returns it. Returns `None` only if the key to search does
    /// not exist.
    pub fn take_shape(&mut self) -> Option<Shape> {
        let ((_, center), (form, unit_m)) = self.center.zip(self.form.take())?;
        Some(Shape { center, form, unit_m })
    }

    /// Whether the farthest members come first. `None`: they come in the order in which they are found. COUNT
    /// without ANY implies nearest first.
    pub fn descending(&self) -> Option<bool> {
        self.descending.or((self.count.is_some() && !self.any).then_some(false))
    }
}

/// The position of a member. If the key is missing, nothing is searched, and any position will do.
fn center(set: Option<&SortedSet>, member: &[u8]) -> CommandResult<GeoPosition> {
    let Some(set) = set else { return Ok(GeoPosition::default()) };
    position_of(set, member).ok_or(CommandError::Text("ERR could not decode requested zset member".into()))
}
