//! Encodes geographic coordinates as sorted-set scores (geohashes).
//!
//! A score interleaves 26 bits each of longitude and latitude, as Redis documents. The members in a
//! cell of any coarser grid therefore form one score range, and a search visits at most nine cells.

use std::ops::Range;

/// Bits of each coordinate.
const BITS: u32 = 26;
const LONGITUDE_MAX: f64 = 180.0;
/// Where the Web Mercator projection ends.
pub(super) const LATITUDE_MAX: f64 = 85.051_128_78;
/// The Earth's radius in metres, as in Redis.
pub(super) const EARTH_RADIUS: f64 = 6_372_797.560_856;

/// A geographic position, in degrees.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Point {
    pub(super) longitude: f64,
    pub(super) latitude: f64,
}

impl Point {
    /// Whether the coordinates are within the encodable range.
    pub(super) fn is_valid(self) -> bool {
        self.longitude.abs() <= LONGITUDE_MAX && self.latitude.abs() <= LATITUDE_MAX
    }

    /// The middle of the cell with this score.
    pub(super) fn of_score(score: f64) -> Self {
        let middle = |bits: u64, max: f64| {
            let edge = |step: u64| -max + step as f64 / f64::from(1 << BITS) * (2.0 * max);
            ((edge(gather(bits)) + edge(gather(bits) + 1)) / 2.0).clamp(-max, max)
        };
        let bits = score as u64;
        Self { longitude: middle(bits >> 1, LONGITUDE_MAX), latitude: middle(bits, LATITUDE_MAX) }
    }

    pub(super) fn score(self) -> f64 {
        self.bits(LATITUDE_MAX) as f64
    }

    /// The standard geohash, whose latitudes reach the poles. Its last character is always `0`.
    pub(super) fn geohash(self) -> [u8; 11] {
        let bits = self.bits(90.0);
        let letters = b"0123456789bcdefghjkmnpqrstuvwxyz";
        std::array::from_fn(|at| match at {
            10 => b'0',
            _ => letters[(bits >> (47 - 5 * at)) as usize % 32],
        })
    }

    fn bits(self, latitude_max: f64) -> u64 {
        let column = step_of(self.longitude, LONGITUDE_MAX, BITS);
        interleave(column, step_of(self.latitude, latitude_max, BITS))
    }

    /// The great-circle distance to `other`, in metres.
    pub(super) fn distance(self, other: Self) -> f64 {
        let here = self.latitude.to_radians();
        let there = other.latitude.to_radians();
        let across = ((other.longitude.to_radians() - self.longitude.to_radians()) / 2.0).sin();
        if across == 0.0 {
            return EARTH_RADIUS * (there - here).abs();
        }
        let up = ((there - here) / 2.0).sin();
        let haversine = up * up + here.cos() * there.cos() * across * across;
        2.0 * EARTH_RADIUS * haversine.sqrt().min(1.0).asin()
    }
}

/// Returns disjoint score ranges that cover the points within so many degrees of longitude and
/// latitude from `centre`, starting with the centre's cell.
pub(super) fn cells_around(centre: Point, across: f64, up: f64) -> Vec<Range<f64>> {
    const ROUNDING: f64 = 1e-9;
    let across = across + ROUNDING;
    let up = up + ROUNDING;
    // The finest grid in which the area ends within the neighbours of its centre's cell.
    let covers = |bits: &u32| {
        let cells = f64::from(1 << bits);
        across <= 2.0 * LONGITUDE_MAX / cells && up <= 2.0 * LATITUDE_MAX / cells
    };
    let bits = (1..=BITS).rfind(covers).unwrap_or(1);
    let column = step_of(centre.longitude, LONGITUDE_MAX, bits) as i64;
    let row = step_of(centre.latitude, LATITUDE_MAX, bits) as i64;
    let last = (1 << bits) - 1;
    let shift = 2 * (BITS - bits);
    let is_reached = |step: i64, middle: f64, reach: f64, max: f64| {
        let edge = |step: i64| -max + step as f64 / f64::from(1 << bits) * (2.0 * max);
        edge(step) <= middle + reach && edge(step + 1) >= middle - reach
    };
    let mut cells = Vec::new();
    for (east, north) in
        [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)]
    {
        let first = interleave(((column + east) & last) as u64, ((row + north) & last) as u64);
        let scores = (first << shift) as f64..((first + 1) << shift) as f64;
        if is_reached(column + east, centre.longitude, across, LONGITUDE_MAX)
            && is_reached(row + north, centre.latitude, up, LATITUDE_MAX)
            && !cells.contains(&scores)
        {
            cells.push(scores);
        }
    }
    cells
}

/// Quantizes a coordinate to one of `2^bits` steps from `-max` to `max`.
fn step_of(degrees: f64, max: f64, bits: u32) -> u64 {
    (((degrees + max) / (2.0 * max) * f64::from(1 << bits)) as u64).min((1 << bits) - 1)
}

/// Masks that keep groups of 1, 2, 4... bits, each with as many zeros before it.
const GROUPS: [u64; 6] = [
    0x5555_5555_5555_5555,
    0x3333_3333_3333_3333,
    0x0f0f_0f0f_0f0f_0f0f,
    0x00ff_00ff_00ff_00ff,
    0x0000_ffff_0000_ffff,
    0x0000_0000_ffff_ffff,
];

fn interleave(column: u64, row: u64) -> u64 {
    let spread = |bits| (0..5).rfold(bits, |bits: u64, n| (bits | bits << (1 << n)) & GROUPS[n]);
    spread(column) << 1 | spread(row)
}

/// Every other bit, from the lowest on.
fn gather(bits: u64) -> u64 {
    (0..5).fold(bits & GROUPS[0], |bits, n| (bits | bits >> (1 << n)) & GROUPS[n + 1])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn palermo_is_where_the_pages_of_redis_have_it() {
        let palermo = Point { longitude: 13.361389, latitude: 38.115556 };
        assert_eq!(palermo.score(), 3_479_099_956_230_698.0);
        assert_eq!(&Point::of_score(palermo.score()).geohash(), b"sqc8b49rny0");
    }
}
