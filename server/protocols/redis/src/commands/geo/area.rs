//! The area of a search, and the geohash cells that cover it.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::f64::consts::FRAC_PI_2;
use std::ops::Range;

use super::geohash::{BITS_PER_AXIS, EARTH_RADIUS_METERS, LATITUDE, LONGITUDE, Point, cell_scores};

/// All sizes are in meters.
#[derive(Clone, Copy)]
pub enum Shape {
    Circle {
        radius: f64,
    },
    /// The width is measured at the latitude of each point.
    Rectangle {
        width: f64,
        height: f64,
    },
}

#[derive(Clone, Copy)]
pub struct Area {
    pub center: Point,
    pub shape: Shape,
}

impl Area {
    pub fn contains(self, point: Point) -> bool {
        match self.shape {
            Shape::Circle { radius } => self.center.distance(point) <= radius,
            Shape::Rectangle { width, height } => {
                let corner = Point { longitude: self.center.longitude, ..point };
                self.center.distance(corner) <= height / 2.0 && corner.distance(point) <= width / 2.0
            }
        }
    }

    /// Disjoint ranges of scores that include all points of the area. Each range is one of about nine cells.
    pub fn score_ranges(self) -> Vec<Range<f64>> {
        let Point { longitude, latitude } = self.center;
        let (half_width, half_height) = self.half_extents();
        let steps = LONGITUDE.steps(half_width).max(LATITUDE.steps(half_height));
        // Scores at longitude 180 are at least 2^53. There, an `f64` cannot represent the end of a cell of level 0.
        let level = (steps.log2().ceil() as u32).clamp(1, BITS_PER_AXIS);
        let column_of = |degrees| LONGITUDE.index(degrees) >> level;
        let row_of = |degrees| LATITUDE.index(degrees) >> level;
        // An area that crosses the antimeridian continues on the other side of the grid.
        let columns: BTreeSet<_> = [longitude - 360.0, longitude, longitude + 360.0]
            .into_iter()
            .filter(|middle| middle.abs() - half_width <= LONGITUDE.max)
            .flat_map(|middle| column_of(middle - half_width)..=column_of(middle + half_width))
            .collect();
        let rows = row_of(latitude - half_height)..=row_of(latitude + half_height);
        let mut cells: Vec<_> =
            rows.flat_map(|row| columns.iter().map(move |&column| (column, row))).collect();
        // Start in the center, so that `COUNT ANY` prefers near points. Unsorted replies then resemble those of Redis.
        cells.sort_by_key(|&(column, row)| {
            (column != column_of(longitude), row != row_of(latitude), Reverse((row, column)))
        });
        cells.into_iter().map(|(column, row)| cell_scores(column, row, level)).collect()
    }

    /// How many degrees of longitude and of latitude a point of the area can be away from the center.
    fn half_extents(self) -> (f64, f64) {
        let latitude = self.center.latitude.abs().to_radians();
        let (half_width, half_height) = match self.shape {
            Shape::Circle { radius } => {
                let angle = radius / EARTH_RADIUS_METERS;
                (longitude_difference(angle, latitude), angle)
            }
            Shape::Rectangle { width, height } => {
                let half_height = height / 2.0 / EARTH_RADIUS_METERS;
                let nearest_to_pole = (latitude + half_height).min(LATITUDE.max.to_radians());
                let quarter_width = longitude_difference(width / 4.0 / EARTH_RADIUS_METERS, nearest_to_pole);
                (quarter_width.map(|quarter| 2.0 * quarter), half_height)
            }
        };
        (half_width.map_or(LONGITUDE.max, f64::to_degrees), half_height.to_degrees())
    }
}

/// The largest difference in longitude within a circle. Returns `None` if the circle contains a pole. All values are in
/// radians.
fn longitude_difference(radius: f64, latitude: f64) -> Option<f64> {
    (radius + latitude < FRAC_PI_2).then(|| (radius.sin() / latitude.cos()).min(1.0).asin())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn coordinates() -> impl Strategy<Value = (f64, f64)> {
        let axis = |max: f64| prop_oneof![8 => -max..max, 1 => Just(-max), 1 => Just(max)];
        (axis(LONGITUDE.max), axis(LATITUDE.max))
    }

    #[test]
    fn a_small_area_at_longitude_180_covers_its_center() {
        let score = Point::new(180.0, -85.0).unwrap().score();
        let area = Area { center: Point::from_score(score), shape: Shape::Circle { radius: 0.01 } };
        assert!(area.score_ranges().iter().any(|range| range.contains(&score)));
    }

    proptest! {
        #[test]
        fn exactly_one_cell_covers_a_point_at_the_edge(a in coordinates(), b in coordinates(), zoom in 0..20) {
            let center = Point::new(a.0, a.1).unwrap();
            let towards = |from: f64, to: f64| from + (to - from) / 2_f64.powi(zoom);
            let score = Point { longitude: towards(a.0, b.0), latitude: towards(a.1, b.1) }.score();
            let point = Point::from_score(score);
            let corner = Point { longitude: center.longitude, ..point };
            let (width, height) = (2.0 * corner.distance(point) + 0.01, 2.0 * center.distance(corner) + 0.01);
            for shape in [Shape::Circle { radius: center.distance(point) + 0.01 }, Shape::Rectangle { width, height }] {
                let area = Area { center, shape };
                let ranges = area.score_ranges();
                prop_assert!(area.contains(point) && ranges.len() <= 20);
                prop_assert_eq!(ranges.iter().filter(|range| range.contains(&score)).count(), 1);
            }
        }
    }
}
