//! Positions on the earth, stored in sorted sets: GEOADD, and the commands that read and search them.

mod cell;
mod polygon;
mod shape;
mod arguments;
pub mod members;
mod query;
pub mod search;

pub use arguments::{position, unit_m};
pub use cell::GeoPosition;
pub use shape::distance_m;

#[cfg(test)]
mod tests;
