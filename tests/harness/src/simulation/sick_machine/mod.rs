//! One machine of three is sick (partly broken) for a minute, and is then destroyed with its disk. The other
//! two machines must serve every acknowledged write, without an operator.

/// The sicknesses, and what they are combined with.
pub mod combination;
/// The clients: light writers and a bulk pipeline.
mod writers;
/// The runs and their checks.
mod runs;
/// A run in which the machines are far apart, and one is destroyed without having been sick.
mod distant_zones;
