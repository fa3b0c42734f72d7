//! The polygon of `GEOSEARCH BYPOLYGON`.
//!
//! As in Valkey, its edges are straight in the plane of longitude and latitude, so none crosses the
//! antimeridian.

use super::grid::Point;

/// Maximum vertices. Each slice of a search parses all of them.
pub(super) const VERTICES_MAX: usize = 4096;
/// This many edges cost one budget byte of a slice.
const EDGES_PER_BYTE: usize = 4;

/// A closed polygon, whose edges may cross each other.
#[derive(Clone, Debug)]
pub(super) struct Polygon {
    vertices: Vec<Point>,
    /// The south-west and north-east corners of the bounding box.
    low: Point,
    high: Point,
}

impl Polygon {
    /// The polygon through at least one vertex.
    pub(super) fn new(vertices: Vec<Point>) -> Self {
        let corner = |pick: fn(f64, f64) -> f64| {
            vertices.iter().fold(vertices[0], |corner, vertex| Point {
                longitude: pick(corner.longitude, vertex.longitude),
                latitude: pick(corner.latitude, vertex.latitude),
            })
        };
        Self { low: corner(f64::min), high: corner(f64::max), vertices }
    }

    /// The point from which distances are measured: the mean of the vertices on the sphere.
    pub(super) fn centre(&self) -> Point {
        let [mut x, mut y, mut z] = [0.0f64; 3];
        for vertex in &self.vertices {
            let (east, ahead) = vertex.longitude.to_radians().sin_cos();
            let (up, radius) = vertex.latitude.to_radians().sin_cos();
            x += radius * ahead;
            y += radius * east;
            z += up;
        }
        Point { longitude: y.atan2(x).to_degrees(), latitude: z.atan2(x.hypot(y)).to_degrees() }
    }

    /// The middle of the bounding box, and half of its width and height in degrees.
    pub(super) fn bounds(&self) -> (Point, (f64, f64)) {
        let Self { low, high, .. } = self;
        let middle = Point {
            longitude: low.longitude.midpoint(high.longitude),
            latitude: low.latitude.midpoint(high.latitude),
        };
        (middle, (high.longitude - middle.longitude, high.latitude - middle.latitude))
    }

    fn is_within_bounds(&self, point: Point) -> bool {
        (self.low.longitude..=self.high.longitude).contains(&point.longitude)
            && (self.low.latitude..=self.high.latitude).contains(&point.latitude)
    }

    /// The cost of [`Self::contains`], in budget bytes.
    pub(super) fn cost(&self, point: Point) -> usize {
        if self.is_within_bounds(point) { self.vertices.len() / EDGES_PER_BYTE } else { 0 }
    }

    /// Whether a ray from `point` to the east crosses an odd number of edges.
    pub(super) fn contains(&self, point: Point) -> bool {
        let crosses = |(from, to): &(&Point, &Point)| {
            (from.latitude > point.latitude) != (to.latitude > point.latitude) && {
                let share = (point.latitude - from.latitude) / (to.latitude - from.latitude);
                point.longitude < from.longitude + share * (to.longitude - from.longitude)
            }
        };
        let edges = self.vertices.last().into_iter().chain(&self.vertices).zip(&self.vertices);
        self.is_within_bounds(point) && edges.filter(crosses).count() % 2 == 1
    }
}
