//! Reads positions, units and distances, and refuses wrong ones with Redis's error texts.

use holdfast_protocol::command_table::arguments::{OptionReader, float, float_or, integer, is};
use holdfast_protocol::command_table::errors::CommandError;

use super::cell::{GeoPosition, LATITUDE_MAX, LONGITUDE_MAX};
use super::polygon::Polygon;
use super::shape::Form;
use crate::context::CommandResult;

/// Reads a position from its longitude and latitude.
pub fn position(longitude: &[u8], latitude: &[u8]) -> CommandResult<GeoPosition> {
    let longitude = float(longitude)?;
    let latitude = float(latitude)?;
    if longitude.abs() > LONGITUDE_MAX || latitude.abs() > LATITUDE_MAX {
        let text = format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}");
        return Err(CommandError::Text(text.into()));
    }
    Ok(GeoPosition { longitude, latitude })
}

/// The length of a unit in metres.
pub fn unit_m(name: &[u8]) -> CommandResult<f64> {
    const UNITS: [(&str, f64); 4] = [("m", 1.0), ("km", 1000.0), ("ft", 0.3048), ("mi", 1609.34)];
    match UNITS.iter().find(|(unit, _)| is(name, unit)) {
        Some(&(_, metres)) => Ok(metres),
        None => Err(CommandError::text("ERR unsupported unit provided. please use M, KM, FT, MI")),
    }
}

/// Reads a radius and its unit. Returns the circle, and the unit's length in metres.
pub fn circle(radius: &[u8], unit: &[u8]) -> CommandResult<(Form, f64)> {
    let radius = float_or(radius, "ERR need numeric radius")?;
    if radius < 0.0 {
        return Err(CommandError::text("ERR radius cannot be negative"));
    }
    Ok((Form::Circle { radius }, unit_m(unit)?))
}

/// Reads a width, a height and their unit. Returns the rectangle, and the unit's length in metres.
pub fn rectangle(width: &[u8], height: &[u8], unit: &[u8]) -> CommandResult<(Form, f64)> {
    let width = float_or(width, "ERR need numeric width")?;
    let height = float_or(height, "ERR need numeric height")?;
    if width < 0.0 || height < 0.0 {
        return Err(CommandError::text("ERR height or width cannot be negative"));
    }
    Ok((Form::Rectangle { width, height }, unit_m(unit)?))
}

/// Reads the number of a polygon's vertices, and their positions.
pub fn polygon(options: &mut OptionReader<'_>) -> CommandResult<Polygon> {
    let Some(count) = integer(options.value()?).ok().and_then(|count| i32::try_from(count).ok()) else {
        return Err(CommandError::text("ERR invalid number of vertices"));
    };
    if count < 3 || count as usize > options.remaining() / 2 {
        return Err(CommandError::text("ERR GEOSEARCH BYPOLYGON must have at least 3 vertices"));
    }
    let vertices = (0..count).map(|_| position(options.value()?, options.value()?));
    Ok(Polygon::new(vertices.collect::<CommandResult<_>>()?))
}
