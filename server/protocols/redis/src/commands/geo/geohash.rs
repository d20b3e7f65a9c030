//! Coordinates, and their encoding as scores.
//!
//! A score is a geohash of 52 bits: 26 bits of longitude alternate with 26 bits of latitude. So the points in one cell
//! of the grid have a contiguous range of scores. The constants are those of Redis, so that imported scores stay valid.

use std::ops::Range;

pub const BITS_PER_AXIS: u32 = 26;
pub const EARTH_RADIUS_METERS: f64 = 6_372_797.560_856;
pub const LONGITUDE: Axis = Axis { max: 180.0 };
/// The limit of the Web Mercator projection.
pub const LATITUDE: Axis = Axis { max: 85.051_128_78 };
/// Geohash strings cover the poles too.
const STANDARD_LATITUDE: Axis = Axis { max: 90.0 };
const STEPS: f64 = (1 << BITS_PER_AXIS) as f64;
const BASE32: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";

/// The degrees from `-max` to `max`, divided into equal steps.
#[derive(Clone, Copy, Debug)]
pub struct Axis {
    pub max: f64,
}

impl Axis {
    /// Converts a difference in degrees to a number of steps.
    pub fn steps(self, degrees: f64) -> f64 {
        degrees / (2.0 * self.max) * STEPS
    }

    /// As in Redis, `max` itself has the index 2^26, which needs one more bit.
    pub fn index(self, degrees: f64) -> u32 {
        self.steps(degrees.clamp(-self.max, self.max) + self.max) as u32
    }

    /// The middle of a step.
    fn degrees(self, index: u32) -> f64 {
        let edge = |index: f64| index / STEPS * (2.0 * self.max) - self.max;
        edge(index.into()).midpoint(edge(f64::from(index) + 1.0)).clamp(-self.max, self.max)
    }
}

/// A position in degrees.
#[derive(Clone, Copy)]
pub struct Point {
    pub longitude: f64,
    pub latitude: f64,
}

impl Point {
    pub fn new(longitude: f64, latitude: f64) -> Option<Self> {
        (longitude.abs() <= LONGITUDE.max && latitude.abs() <= LATITUDE.max)
            .then_some(Self { longitude, latitude })
    }

    pub fn from_score(score: f64) -> Self {
        let hash = score as u64;
        Self {
            longitude: LONGITUDE.degrees(even_bits(hash >> 1)),
            latitude: LATITUDE.degrees(even_bits(hash)),
        }
    }

    pub fn score(self) -> f64 {
        self.hash(LATITUDE) as f64
    }

    /// The standard geohash with 11 characters. As in Redis, the last character is always `0`.
    pub fn geohash(self) -> Vec<u8> {
        let hash = self.hash(STANDARD_LATITUDE);
        let digits =
            (1..=10).map(|position| (hash >> (2 * BITS_PER_AXIS - 5 * position)) as usize % BASE32.len());
        digits.chain([0]).filter_map(|digit| BASE32.get(digit).copied()).collect()
    }

    /// The great-circle distance in meters, from the haversine formula.
    pub fn distance(self, other: Self) -> f64 {
        let half_sine = |from: f64, to: f64| ((to.to_radians() - from.to_radians()) / 2.0).sin();
        let north = half_sine(self.latitude, other.latitude);
        let east = half_sine(self.longitude, other.longitude);
        let cosines = self.latitude.to_radians().cos() * other.latitude.to_radians().cos();
        2.0 * EARTH_RADIUS_METERS * (north * north + cosines * east * east).sqrt().min(1.0).asin()
    }

    fn hash(self, latitude: Axis) -> u64 {
        interleave(LONGITUDE.index(self.longitude), latitude.index(self.latitude))
    }
}

/// The scores in a cell that is `2^level` steps wide and high.
pub fn cell_scores(column: u32, row: u32, level: u32) -> Range<f64> {
    let cell = interleave(column, row);
    (cell << (2 * level)) as f64..((cell + 1) << (2 * level)) as f64
}

fn interleave(odd: u32, even: u32) -> u64 {
    let spread =
        |bits: u32| (0..u32::BITS).fold(0, |spread, bit| spread | u64::from(bits >> bit & 1) << (2 * bit));
    spread(odd) << 1 | spread(even)
}

fn even_bits(hash: u64) -> u32 {
    (0..u32::BITS).fold(0, |bits, bit| bits | ((hash >> (2 * bit) & 1) as u32) << bit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scores_and_distances_are_those_of_redis() {
        let palermo = Point::new(13.361_389, 38.115_556).unwrap().score();
        assert_eq!(palermo, 3_479_099_956_230_698.0);
        let (palermo, catania) = (Point::from_score(palermo), Point::from_score(3_479_447_370_796_909.0));
        assert_eq!(palermo.geohash(), b"sqc8b49rny0");
        assert_eq!(format!("{:.4}", palermo.distance(catania)), "166274.1516");
    }
}
