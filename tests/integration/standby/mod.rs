//! A standby, with real processes: following, switches, promotions, and the drill of
//! docs/operations/standby.md.

/// Services, writers and a link that can fail.
pub mod support;
/// What comes along, and what the source may do meanwhile.
mod following;
/// Planned switches, with a fault at every step.
mod switches;
/// The source is lost.
mod losses;
mod promotions;
