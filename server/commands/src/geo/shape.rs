//! The area of a search: which positions are in it, and which cells of the grid it touches. Distances are
//! those on a sphere. Each formula has the same steps as in Redis, so that both servers find the same members
//! and print the same digits.

use super::cell::{Area, Cell, GeoPosition, LATITUDE_MAX, LONGITUDE_MAX};
use super::polygon::Polygon;

const EARTH_RADIUS_M: f64 = 6_372_797.560_856;
/// Half the length of the equator in the projection that determines the size of the cells.
const HALF_EQUATOR_M: f64 = 20_037_726.37;
/// A degree in radians.
const DEGREE: f64 = std::f64::consts::PI / 180.0;
const STEPS_MAX: i32 = 26;

/// The distance between two positions in metres.
pub fn distance_m(from: GeoPosition, to: GeoPosition) -> f64 {
    let half_sine = |from: f64, to: f64| ((to * DEGREE - from * DEGREE) / 2.0).sin();
    let east = half_sine(from.longitude, to.longitude);
    if east == 0.0 {
        return north_m(from, to);
    }
    let north = half_sine(from.latitude, to.latitude);
    let cosines = (from.latitude * DEGREE).cos() * (to.latitude * DEGREE).cos();
    let square = north * north + cosines * east * east;
    // Rounding may make `square` larger than 1. Limit it, so that the distance does not exceed the distance
    // between opposite points of the earth.
    2.0 * EARTH_RADIUS_M * square.sqrt().min(1.0).asin()
}

/// How far one position is north or south of the other, in metres.
fn north_m(from: GeoPosition, to: GeoPosition) -> f64 {
    EARTH_RADIUS_M * (to.latitude * DEGREE - from.latitude * DEGREE).abs()
}

/// The form of an area, in the unit that the client chose.
#[derive(Clone, Debug)]
pub enum Form {
    Circle { radius: f64 },
    Rectangle { width: f64, height: f64 },
    Polygon(Polygon),
}

/// The area of a search.
#[derive(Clone, Debug)]
pub struct Shape {
    pub center: GeoPosition,
    pub form: Form,
    /// The length of the unit in metres.
    pub unit_m: f64,
}

impl Shape {
    /// The distance of a position from the centre in metres. `None` when it is outside the area.
    pub fn distance_to(&self, position: GeoPosition) -> Option<f64> {
        if let Form::Rectangle { width, height } = self.form {
            let beside = GeoPosition { longitude: self.center.longitude, latitude: position.latitude };
            if north_m(position, self.center) > height * self.unit_m / 2.0
                || distance_m(position, beside) > width * self.unit_m / 2.0
            {
                return None;
            }
        }
        if matches!(&self.form, Form::Polygon(polygon) if !polygon.contains(position)) {
            return None;
        }
        let distance_m = distance_m(self.center, position);
        let is_too_far = matches!(self.form, Form::Circle { radius } if distance_m > radius * self.unit_m);
        (!is_too_far).then_some(distance_m)
    }

    /// The cells that the area touches, nine at most, in the order in which Redis searches them.
    pub fn cells(&self) -> Vec<Cell> {
        /// The cell in the middle and its neighbours: columns to the east and rows to the north.
        const AROUND: [(i32, i32); 9] =
            [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];
        let edges = self.edges();
        let mut steps = self.steps();
        let (middle, fewest_steps) = match self.form {
            // The centre of a wide polygon can lie far outside it. So use the nearest point of its bounding
            // box, and allow much larger cells.
            Form::Polygon(_) => (edges.nearest_to(self.center), 1),
            _ => (self.center, (steps - 1).max(1)),
        };
        while steps > fewest_steps && edges.reach_beyond_neighbours_of(Cell::of(middle, steps)) {
            steps -= 1;
        }
        let center = Cell::of(middle, steps);
        let area = center.area();
        let is_touched = |columns: i32, rows: i32| {
            let is_apart = rows < 0 && area.south < edges.south
                || rows > 0 && area.north > edges.north
                || columns < 0 && area.west < edges.west
                || columns > 0 && area.east > edges.east;
            steps < 2 || !is_apart
        };
        let mut cells = Vec::with_capacity(AROUND.len());
        for (columns, rows) in AROUND {
            let cell = center.neighbour(columns, rows);
            // If there are few columns, a neighbour to the east can be a neighbour to the west, too.
            if is_touched(columns, rows) && !cells.contains(&cell) {
                cells.push(cell);
            }
        }
        cells
    }

    /// The grid precision (number of halvings) at which a cell is about as large as the search area.
    fn steps(&self) -> u32 {
        const WIDE_CELLS: f64 = 66.0;
        const WIDER_CELLS: f64 = 80.0;
        let radius = match self.form {
            Form::Circle { radius } => radius,
            Form::Rectangle { width, height } => {
                ((width / 2.0) * (width / 2.0) + (height / 2.0) * (height / 2.0)).sqrt()
            }
            Form::Polygon(Polygon { bounds: Area { west, east, south, north }, .. }) => {
                let corners = [(west, south), (west, north), (east, south), (east, north)];
                let to = |(longitude, latitude)| distance_m(self.center, GeoPosition { longitude, latitude });
                corners.map(to).into_iter().fold(0.0, f64::max)
            }
        };
        let mut radius_m = radius * self.unit_m;
        if radius_m == 0.0 {
            return STEPS_MAX as u32;
        }
        let mut steps = -1;
        while radius_m < HALF_EQUATOR_M {
            radius_m *= 2.0;
            steps += 1;
        }
        // Towards the poles a cell has the same size in degrees, but a smaller one in metres.
        let latitude = self.center.latitude.abs();
        steps -= i32::from(latitude > WIDE_CELLS) + i32::from(latitude > WIDER_CELLS);
        steps.clamp(1, STEPS_MAX) as u32
    }

    fn edges(&self) -> Edges {
        let GeoPosition { longitude, latitude } = self.center;
        let (width_m, height_m) = match self.form {
            Form::Circle { radius } => (self.unit_m * radius, self.unit_m * radius),
            Form::Rectangle { width, height } => (self.unit_m * (width / 2.0), self.unit_m * (height / 2.0)),
            Form::Polygon(Polygon { bounds: Area { west, east, south, north }, .. }) => {
                return Edges { west, east, south, north };
            }
        };
        let north = height_m / EARTH_RADIUS_M / DEGREE;
        // The area covers the most degrees of longitude at its edge nearest to a pole.
        let outermost = if latitude < 0.0 { latitude - north } else { latitude + north };
        let east = width_m / EARTH_RADIUS_M / (outermost * DEGREE).cos() / DEGREE;
        Edges {
            west: longitude - east,
            east: longitude + east,
            south: latitude - north,
            north: latitude + north,
        }
    }
}

/// The edges of an area in degrees. They can be outside the valid range.
struct Edges {
    west: f64,
    east: f64,
    south: f64,
    north: f64,
}

impl Edges {
    /// Clamps `position` to these edges. The result is never on the grid's eastern or northern edge, which
    /// belong to no cell.
    fn nearest_to(&self, position: GeoPosition) -> GeoPosition {
        const MARGIN: f64 = 1e-7;
        GeoPosition {
            longitude: position.longitude.clamp(self.west, self.east).min(LONGITUDE_MAX - MARGIN),
            latitude: position.latitude.clamp(self.south, self.north).min(LATITUDE_MAX - MARGIN),
        }
    }

    fn reach_beyond_neighbours_of(&self, cell: Cell) -> bool {
        cell.neighbour(0, 1).area().north < self.north
            || cell.neighbour(0, -1).area().south > self.south
            || cell.neighbour(1, 0).area().east < self.east
            || cell.neighbour(-1, 0).area().west > self.west
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_area_touches_few_scores() {
        let center = GeoPosition { longitude: 13.4, latitude: 52.5 };
        let shape = Shape { center, form: Form::Circle { radius: 1.0 }, unit_m: 1000.0 };
        let cells = shape.cells();
        assert!((1..=9).contains(&cells.len()));
        let scores: f64 = cells.iter().map(|cell| cell.scores().end - cell.scores().start).sum();
        assert!(scores / 2f64.powi(52) < 1e-6, "{scores}");
    }

    #[test]
    fn every_position_of_a_polygon_is_in_one_of_its_cells() {
        let mut rng = fastrand::Rng::with_seed(2);
        for _ in 0..20_000 {
            let (east, north) = (rng.f64() * 360.0 - 180.0, rng.f64() * 170.0 - 85.0);
            let size = 10f64.powf(rng.f64() * 5.0 - 2.0);
            let mut near = || GeoPosition {
                longitude: (east + (rng.f64() - 0.5) * size).clamp(-LONGITUDE_MAX, LONGITUDE_MAX),
                latitude: (north + (rng.f64() - 0.5) * size).clamp(-LATITUDE_MAX, LATITUDE_MAX),
            };
            let polygon = Polygon::new(vec![near(), near(), near(), near()]);
            let shape = Shape { center: polygon.center(), form: Form::Polygon(polygon), unit_m: 1.0 };
            let position = near();
            if position.longitude < LONGITUDE_MAX && shape.distance_to(position).is_some() {
                let is_found = shape.cells().iter().any(|cell| cell.scores().contains(&position.score()));
                assert!(is_found, "{shape:?} {position:?}");
            }
        }
    }

    #[test]
    fn every_position_of_an_area_is_in_one_of_its_cells() {
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..20_000 {
            let center =
                GeoPosition { longitude: rng.f64() * 300.0 - 150.0, latitude: rng.f64() * 120.0 - 60.0 };
            let radius = 10f64.powf(rng.f64() * 3.0);
            let shape = Shape { center, form: Form::Circle { radius }, unit_m: 1000.0 };
            let off = |rng: &mut fastrand::Rng| (rng.f64() - 0.5) * radius / 40.0;
            let position = GeoPosition {
                longitude: center.longitude + off(&mut rng),
                latitude: center.latitude + off(&mut rng),
            };
            if shape.distance_to(position).is_some() {
                let is_found = shape.cells().iter().any(|cell| cell.scores().contains(&position.score()));
                assert!(is_found, "{shape:?} {position:?}");
            }
        }
    }
}
