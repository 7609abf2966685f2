//! Converts positions to scores of a sorted set, and back. A score has 52 bits, which alternate between the
//! longitude and the latitude, the highest bits first. So the positions whose scores begin with the same bits
//! fill one cell of a grid, and they are one range of the sorted set.

use std::ops::Range;

/// Highest longitude in degrees.
pub const LONGITUDE_MAX: f64 = 180.0;
/// Highest latitude in degrees. The poles have no score.
pub const LATITUDE_MAX: f64 = 85.051_128_78;
/// Number of bits for the longitude, and for the latitude. Each bit halves the range.
const SCORE_STEPS: u32 = 26;

/// A position on the earth, in degrees.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct GeoPosition {
    /// East of Greenwich.
    pub longitude: f64,
    /// North of the equator.
    pub latitude: f64,
}

impl GeoPosition {
    /// The position for a score: the middle of the smallest cell.
    pub fn from_score(score: f64) -> Self {
        let bits = score_bits(score);
        let cell = Cell { column: every_second(bits >> 1), row: every_second(bits), steps: SCORE_STEPS };
        let Area { west, east, south, north } = cell.area();
        Self {
            longitude: f64::midpoint(west, east).clamp(-LONGITUDE_MAX, LONGITUDE_MAX),
            latitude: f64::midpoint(south, north).clamp(-LATITUDE_MAX, LATITUDE_MAX),
        }
    }

    /// The score for the position.
    pub fn score(self) -> f64 {
        Cell::of(self, SCORE_STEPS).bits() as f64
    }

    /// The position as a geohash.org string. Its grid, unlike that of the scores, reaches the poles.
    pub fn letters(self) -> [u8; 11] {
        const LETTERS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        const POLE: f64 = 90.0;
        let bits = Cell::within(self, POLE, SCORE_STEPS).bits();
        // The bits are enough for ten letters, and two are left over. As in Redis, the last letter contains
        // no information.
        std::array::from_fn(|index| match index {
            0..10 => LETTERS[(bits >> (47 - 5 * index)) as usize % 32],
            _ => LETTERS[0],
        })
    }
}

/// The bits of a score. ZADD can store scores that are not positions. They are read as Redis reads them on
/// x86-64.
fn score_bits(score: f64) -> u64 {
    const TOO_LARGE: f64 = 18_446_744_073_709_551_616.0;
    match score {
        ..0.0 => score as i64 as u64,
        TOO_LARGE.. => 0,
        _ => score as u64,
    }
}

/// The edges of an area in degrees.
#[derive(Clone, Copy, Debug)]
pub struct Area {
    pub west: f64,
    pub east: f64,
    pub south: f64,
    pub north: f64,
}

/// A cell of a grid with `2^steps` columns and rows, counted from the south-west.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cell {
    column: u32,
    row: u32,
    steps: u32,
}

impl Cell {
    /// The cell that contains the position. A position at the eastern or northern edge of the grid has a
    /// column or row of its own, after the last.
    pub fn of(position: GeoPosition, steps: u32) -> Self {
        Self::within(position, LATITUDE_MAX, steps)
    }

    fn within(position: GeoPosition, latitude_max: f64, steps: u32) -> Self {
        let count = f64::from(1 << steps);
        let number = |degrees: f64, max: f64| ((degrees + max) / (max + max) * count) as u32;
        let column = number(position.longitude, LONGITUDE_MAX);
        let row = number(position.latitude, latitude_max);
        Self { column, row, steps }
    }

    /// The cell `columns` to the east and `rows` to the north. Columns and rows wrap around.
    pub fn neighbour(self, columns: i32, rows: i32) -> Self {
        let moved = |number: u32, by: i32| match by {
            0 => number,
            _ => number.wrapping_add_signed(by) % (1 << self.steps),
        };
        Self { column: moved(self.column, columns), row: moved(self.row, rows), steps: self.steps }
    }

    fn bits(self) -> u64 {
        spread(self.column) << 1 | spread(self.row)
    }

    /// The range of scores that all positions in the cell have.
    pub fn scores(self) -> Range<f64> {
        let score = |bits: u64| (bits << (2 * (SCORE_STEPS - self.steps))) as f64;
        score(self.bits())..score(self.bits() + 1)
    }

    /// The edges of the cell.
    pub fn area(self) -> Area {
        let count = f64::from(1 << self.steps);
        let degrees = |number: u32, max: f64| f64::from(number) / count * (max + max) - max;
        Area {
            west: degrees(self.column, LONGITUDE_MAX),
            east: degrees(self.column.wrapping_add(1), LONGITUDE_MAX),
            south: degrees(self.row, LATITUDE_MAX),
            north: degrees(self.row.wrapping_add(1), LATITUDE_MAX),
        }
    }
}

/// Inserts a zero bit before every bit.
fn spread(number: u32) -> u64 {
    let halves = [
        (16, 0x0000_ffff_0000_ffff),
        (8, 0x00ff_00ff_00ff_00ff),
        (4, 0x0f0f_0f0f_0f0f_0f0f),
        (2, 0x3333_3333_3333_3333),
        (1, 0x5555_5555_5555_5555),
    ];
    halves.into_iter().fold(u64::from(number), |bits, (shift, mask)| (bits | bits << shift) & mask)
}

/// Takes every second bit, beginning with the lowest. Reverses [`spread`].
fn every_second(bits: u64) -> u32 {
    let halves = [
        (1, 0x3333_3333_3333_3333),
        (2, 0x0f0f_0f0f_0f0f_0f0f),
        (4, 0x00ff_00ff_00ff_00ff),
        (8, 0x0000_ffff_0000_ffff),
        (16, 0x0000_0000_ffff_ffff),
    ];
    let first = bits & 0x5555_5555_5555_5555;
    halves.into_iter().fold(first, |bits, (shift, mask)| (bits | bits >> shift) & mask) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_is_read_back_from_its_score() {
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..10_000 {
            let position = GeoPosition {
                longitude: (rng.f64() * 2.0 - 1.0) * LONGITUDE_MAX,
                latitude: (rng.f64() * 2.0 - 1.0) * LATITUDE_MAX,
            };
            let found = GeoPosition::from_score(position.score());
            assert!((found.longitude - position.longitude).abs() < 3e-6, "{position:?} {found:?}");
            assert!((found.latitude - position.latitude).abs() < 2e-6, "{position:?} {found:?}");
            assert_eq!(found.score(), position.score());
            for steps in 1..=SCORE_STEPS {
                assert!(Cell::of(position, steps).scores().contains(&position.score()));
            }
        }
    }

    #[test]
    fn the_grid_wraps_around_the_earth() {
        let cell = Cell { column: 0, row: 3, steps: 2 };
        assert_eq!(cell.neighbour(-1, 1), Cell { column: 3, row: 0, steps: 2 });
        assert_eq!(cell.neighbour(1, 0), Cell { column: 1, row: 3, steps: 2 });
    }
}
