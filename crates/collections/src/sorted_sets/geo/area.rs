//! The shapes within which a geospatial search looks.

use std::ops::Range;

use super::grid::{EARTH_RADIUS, LATITUDE_MAX, Point, cells_around};
use super::polygon::Polygon;

/// The search area around a centre. Lengths are in metres.
#[derive(Clone, Debug)]
pub(super) enum Area {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
    Polygon(Polygon),
}

impl Area {
    /// Returns the distance of `point` from the centre, if the point is inside the area.
    pub(super) fn distance(&self, centre: Point, point: Point) -> Option<f64> {
        match *self {
            Self::Circle { radius } => Some(centre.distance(point)).filter(|it| *it <= radius),
            Self::Box { width, height } => {
                let corner = Point { latitude: point.latitude, ..centre };
                let is_inside = corner.distance(centre) <= height / 2.0
                    && corner.distance(point) <= width / 2.0;
                is_inside.then(|| centre.distance(point))
            }
            Self::Polygon(ref polygon) => polygon.contains(point).then(|| centre.distance(point)),
        }
    }

    /// The budget bytes that testing `point` costs beyond scanning its element.
    pub(super) fn cost(&self, point: Point) -> usize {
        if let Self::Polygon(polygon) = self { polygon.cost(point) } else { 0 }
    }

    /// Returns disjoint score ranges that cover the area, starting with the cell of its middle.
    pub(super) fn cells(&self, centre: Point) -> Vec<Range<f64>> {
        let (middle, (across, up)) = self.bounds(centre);
        cells_around(middle, across, up)
    }

    /// The area's middle, and its maximum extent from there in degrees of longitude and latitude.
    fn bounds(&self, centre: Point) -> (Point, (f64, f64)) {
        let (across, up) = match *self {
            Self::Circle { radius } => (radius, radius),
            Self::Box { width, height } => (width / 2.0, height / 2.0),
            Self::Polygon(ref polygon) => return polygon.bounds(),
        };
        let up = (up / EARTH_RADIUS).to_degrees();
        // A degree is shortest at the latitude that is nearest to a pole.
        let narrowest = (centre.latitude.abs() + up).min(LATITUDE_MAX).to_radians().cos();
        let sine = (across / EARTH_RADIUS / 2.0).min(1.5).sin() / narrowest;
        (centre, (2.0 * sine.min(1.0).asin().to_degrees(), up))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlane_seeded::prelude::*;

    proptest! {
        #[test]
        fn a_place_inside_a_triangle_is_found_in_one_of_its_cells(
            (longitude, latitude) in (-180.0..=180.0f64, -85.05..=85.05f64),
            scale in -2.0..2.6f64,
            corners in prop::array::uniform3((-1.0..1.0f64, -1.0..1.0f64)),
            weights in prop::collection::vec(prop::array::uniform3(0.01..1.0f64), 50),
        ) {
            let corners = corners.map(|(east, north)| Point {
                longitude: (longitude + east * 10f64.powf(scale)).clamp(-180.0, 180.0),
                latitude: (latitude + north * 10f64.powf(scale)).clamp(-85.05, 85.05),
            });
            let [a, b, c] = corners;
            let size = (b.longitude - a.longitude) * (c.latitude - a.latitude)
                - (c.longitude - a.longitude) * (b.latitude - a.latitude);
            let polygon = Polygon::new(corners.into());
            let (centre, area) = (polygon.centre(), Area::Polygon(polygon));
            let cells = area.cells(centre);
            for weights in weights.into_iter().filter(|_| size.abs() > 1e-6) {
                let mean = |of: fn(&Point) -> f64| {
                    let sum: f64 = corners.iter().zip(weights).map(|(it, weight)| of(it) * weight).sum();
                    sum / weights.iter().sum::<f64>()
                };
                let point = Point { longitude: mean(|it| it.longitude), latitude: mean(|it| it.latitude) };
                prop_assert!(area.distance(centre, point).is_some());
                prop_assert_eq!(cells.iter().filter(|cell| cell.contains(&point.score())).count(), 1);
            }
        }

        #[test]
        fn a_place_inside_an_area_is_in_one_of_its_cells(
            (longitude, latitude) in (-180.0..=180.0, -85.05..=85.05),
            scale in 0.0..7.7f64,
            is_box in any::<bool>(),
            offsets in prop::collection::vec((-4.0..4.0f64, -1.1..1.1f64), 200),
        ) {
            let (centre, metres) = (Point { longitude, latitude }, 10f64.powf(scale));
            let area = match is_box {
                true => Area::Box { width: 2.0 * metres, height: metres },
                false => Area::Circle { radius: metres },
            };
            let (cells, degrees) = (area.cells(centre), metres / 111_000.0);
            for (east, north) in offsets {
                let longitude = (centre.longitude + east.powi(3) * degrees + 180.0).rem_euclid(360.0) - 180.0;
                let score = Point { longitude, latitude: (latitude + north * degrees).clamp(-85.05, 85.05) }.score();
                if area.distance(centre, Point::of_score(score)).is_some() {
                    prop_assert_eq!(cells.iter().filter(|cell| cell.contains(&score)).count(), 1);
                }
            }
        }
    }
}
