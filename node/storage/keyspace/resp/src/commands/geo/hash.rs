//! Geohashes of 52 bits: the interleaved cell numbers of a longitude and a latitude.

use std::ops::Range;

/// The radius of the sphere and the limit of the Web Mercator projection, as in Redis.
const EARTH_RADIUS: f64 = 6_372_797.560_856;
const MAX_LATITUDE: f64 = 85.051_128_78;
const MAX_LONGITUDE: f64 = 180.0;
/// Bits per coordinate.
const BITS: u32 = 26;
const CELLS: f64 = (1 << BITS) as f64;
/// A search covers its area with at most this many cells in each direction.
const MAX_SPAN: i64 = 4;

/// A position in degrees.
#[derive(Clone, Copy, Debug)]
pub struct Point {
    pub longitude: f64,
    pub latitude: f64,
}

/// The number of the cell that a coordinate is in. It is out of range if the coordinate is.
fn cell(degrees: f64, max: f64) -> i64 {
    ((degrees + max) / (2.0 * max) * CELLS).floor() as i64
}

fn center(cell: u64, max: f64) -> f64 {
    let edge = |cell: u64| -max + cell as f64 / CELLS * (2.0 * max);
    ((edge(cell) + edge(cell + 1)) / 2.0).clamp(-max, max)
}

fn interleave(longitude: i64, latitude: i64) -> u64 {
    let spread =
        |cell: i64| (0..32).map(|bit| ((cell as u64 >> bit) & 1) << (2 * bit)).sum::<u64>();
    (spread(longitude) << 1) | spread(latitude)
}

impl Point {
    /// `None` outside the area that can be indexed.
    pub fn new(longitude: f64, latitude: f64) -> Option<Self> {
        let is_valid = longitude.abs() <= MAX_LONGITUDE && latitude.abs() <= MAX_LATITUDE;
        is_valid.then_some(Self { longitude, latitude })
    }

    /// The center of a geohash's cell.
    pub fn from_score(score: f64) -> Self {
        let gather = |bits: u64| (0..32).map(|bit| ((bits >> (2 * bit)) & 1) << bit).sum();
        Self {
            longitude: center(gather(score as u64 >> 1), MAX_LONGITUDE),
            latitude: center(gather(score as u64), MAX_LATITUDE),
        }
    }

    pub fn score(self) -> u64 {
        interleave(cell(self.longitude, MAX_LONGITUDE), cell(self.latitude, MAX_LATITUDE))
    }

    /// The usual string of 11 characters, whose latitudes reach the poles.
    pub fn standard_hash(self) -> Vec<u8> {
        const DIGITS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let bits = interleave(cell(self.longitude, MAX_LONGITUDE), cell(self.latitude, 90.0));
        let digits = (1..=10).map(|place| DIGITS[(bits >> (2 * BITS - 5 * place)) as usize % 32]);
        digits.chain(*b"0").collect()
    }

    /// Meters along a meridian.
    pub fn north_south_distance(self, other: Self) -> f64 {
        EARTH_RADIUS * (other.latitude.to_radians() - self.latitude.to_radians()).abs()
    }

    /// Meters along a great circle, by the haversine formula.
    pub fn distance(self, other: Self) -> f64 {
        let half_sine = |from: f64, to: f64| ((to.to_radians() - from.to_radians()) / 2.0).sin();
        let across = half_sine(self.longitude, other.longitude);
        if across == 0.0 {
            return self.north_south_distance(other);
        }
        let along = half_sine(self.latitude, other.latitude);
        let cosines = self.latitude.to_radians().cos() * other.latitude.to_radians().cos();
        2.0 * EARTH_RADIUS * (along * along + cosines * across * across).sqrt().min(1.0).asin()
    }

    /// Disjoint ranges of scores that include every point up to so many meters east or west,
    /// and north or south.
    pub fn covering_scores(self, east_west: f64, north_south: f64) -> Vec<Range<u64>> {
        let height = (north_south / EARTH_RADIUS).to_degrees();
        let narrowest = (self.latitude.abs() + height).min(MAX_LATITUDE).to_radians().cos();
        let half_angle = (east_west / EARTH_RADIUS / 2.0).min(std::f64::consts::FRAC_PI_2);
        let width = 2.0 * (half_angle.sin() / narrowest).min(1.0).asin().to_degrees();
        // One more cell on each side absorbs rounding errors.
        let west = cell(self.longitude - width, MAX_LONGITUDE) - 1;
        let east = cell(self.longitude + width, MAX_LONGITUDE) + 1;
        let row = |latitude: f64| cell(latitude.clamp(-MAX_LATITUDE, MAX_LATITUDE), MAX_LATITUDE);
        let (south, north) =
            ((row(self.latitude - height) - 1).max(0), row(self.latitude + height));
        let is_coarse_enough = |shift: &u32| {
            (east >> shift) - (west >> shift) < MAX_SPAN
                && ((north + 1) >> shift) - (south >> shift) < MAX_SPAN
        };
        let shift = (0..BITS).find(is_coarse_enough).unwrap_or(BITS);
        let (columns, mut cells) = (1 << (BITS - shift), Vec::new());
        for column in west >> shift..=east >> shift {
            for row in south >> shift..=(north + 1) >> shift {
                // Longitudes wrap around, but exactly 180 degrees has a column of its own.
                cells.push(interleave(column.rem_euclid(columns), row));
                if column.rem_euclid(columns) == 0 {
                    cells.push(interleave(columns, row));
                }
            }
        }
        cells.sort_unstable();
        cells.dedup();
        cells.into_iter().map(|cell| cell << (2 * shift)..(cell + 1) << (2 * shift)).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn point() -> impl Strategy<Value = Point> {
        let degrees = |max: f64| prop_oneof![6 => -max..max, 1 => Just(max), 1 => Just(-max)];
        (degrees(MAX_LONGITUDE), degrees(MAX_LATITUDE))
            .prop_map(|(longitude, latitude)| Point { longitude, latitude })
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 3000,
            rng_seed: prop::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn a_search_covers_the_edge_of_its_circle(center in point(), far in point(), zoom in 0..24) {
            let between = |from: f64, to: f64| to + (from - to) * (1.0 - 0.5_f64.powi(zoom));
            let longitude = between(center.longitude, far.longitude);
            let score = Point { longitude, latitude: between(center.latitude, far.latitude) }.score();
            let radius = center.distance(Point::from_score(score as f64));
            let ranges = center.covering_scores(radius, radius);
            prop_assert_eq!(ranges.iter().filter(|range| range.contains(&score)).count(), 1);
        }
    }
}
