//! A polygon, as Valkey defines it: its sides are straight lines on a map of longitudes and latitudes, and
//! none crosses the 180th meridian.

use super::cell::{Area, GeoPosition};

/// An area that is given by its vertices.
#[derive(Clone, Debug)]
pub struct Polygon {
    vertices: Vec<GeoPosition>,
    /// The smallest rectangle around the polygon.
    pub bounds: Area,
}

impl Polygon {
    pub fn new(vertices: Vec<GeoPosition>) -> Self {
        let nothing = Area { west: f64::MAX, east: f64::MIN, south: f64::MAX, north: f64::MIN };
        let bounds = vertices.iter().fold(nothing, |bounds, vertex| Area {
            west: bounds.west.min(vertex.longitude),
            east: bounds.east.max(vertex.longitude),
            south: bounds.south.min(vertex.latitude),
            north: bounds.north.max(vertex.latitude),
        });
        Self { vertices, bounds }
    }

    pub fn vertex_count(&self) -> usize {
        self.vertices.len()
    }

    /// The position from which distances are measured: the vertices' 3D mean, projected onto the sphere.
    pub fn center(&self) -> GeoPosition {
        let sum = self.vertices.iter().fold([0.0; 3], |[x, y, z], vertex| {
            let longitude = vertex.longitude.to_radians();
            let latitude = vertex.latitude.to_radians();
            [x + latitude.cos() * longitude.cos(), y + latitude.cos() * longitude.sin(), z + latitude.sin()]
        });
        let [x, y, z] = sum.map(|sum| sum / self.vertices.len() as f64);
        GeoPosition { longitude: y.atan2(x).to_degrees(), latitude: z.atan2(x.hypot(y)).to_degrees() }
    }

    /// Whether the position is in the bounding box. [`Self::contains`] tests the sides only if it is.
    pub fn is_near(&self, position: GeoPosition) -> bool {
        let Area { west, east, south, north } = self.bounds;
        (west..=east).contains(&position.longitude) && (south..=north).contains(&position.latitude)
    }

    /// Whether the position is inside: ray casting finds an odd number of sides to its east.
    pub fn contains(&self, position: GeoPosition) -> bool {
        let GeoPosition { longitude, latitude } = position;
        let is_to_the_east = |(from, to): &(&GeoPosition, &GeoPosition)| {
            let width = to.longitude - from.longitude;
            let height = to.latitude - from.latitude;
            (from.latitude > latitude) != (to.latitude > latitude)
                && longitude < from.longitude + width * (latitude - from.latitude) / height
        };
        let sides = self.vertices.iter().zip(self.vertices.last().into_iter().chain(&self.vertices));
        self.is_near(position) && sides.filter(is_to_the_east).count() % 2 == 1
    }
}
