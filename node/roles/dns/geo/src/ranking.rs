//! The data centers that a place prefers, best first.

use std::collections::{BTreeMap, BTreeSet};

use rung_api::{Coordinates, DcLocation};

use super::table::Place;

/// The length of an order. It bounds the number of distinct orders, each of which has precompiled
/// responses. A client whose data centers have all failed is treated as not located.
const MAX_ORDER: usize = 3;

type DcLocations = BTreeMap<String, DcLocation>;

/// Data centers that serve the place's subdivision, country and continent come first, in that
/// order, and then the others by distance. Empty if no rule applies.
pub(super) fn rank(place: &Place, locations: &DcLocations) -> Vec<String> {
    let text = |code: &[u8]| String::from_utf8_lossy(code).trim_end_matches('\0').to_owned();
    let country = text(&place.country);
    let subdivision = format!("{country}-{}", text(&place.subdivision));
    let serving = |code: &String, areas: fn(&DcLocation) -> &BTreeSet<String>| {
        let found = locations.iter().find(|(_, location)| areas(location).contains(code));
        found.map(|(dc, _)| dc.as_str())
    };
    let assigned = [
        serving(&subdivision, |location| &location.countries),
        serving(&country, |location| &location.countries),
        serving(&text(&place.continent), |location| &location.continents),
    ];
    complete(assigned.into_iter().flatten().collect(), place.coordinates(), locations)
}

/// A data center, followed by those nearest to it, if their coordinates are known.
pub fn failover_order(dc: &str, locations: &DcLocations) -> Vec<String> {
    complete(vec![dc], None, locations)
}

/// Appends data centers by their distance from the client, or else from the first data center.
fn complete(
    assigned: Vec<&str>,
    client: Option<Coordinates>,
    locations: &DcLocations,
) -> Vec<String> {
    let origin = client.or_else(|| locations.get(*assigned.first()?)?.coordinates);
    let mut by_distance: Vec<(f64, &str)> = locations
        .iter()
        .filter_map(|(dc, it)| Some((haversine(origin?, it.coordinates?), dc.as_str())))
        .collect();
    // The sort is stable, so the name breaks a tie.
    by_distance.sort_by(|a, b| a.0.total_cmp(&b.0));
    let mut seen = BTreeSet::new();
    let all = assigned.into_iter().chain(by_distance.into_iter().map(|(_, dc)| dc));
    all.filter(|dc| seen.insert(*dc)).take(MAX_ORDER).map(str::to_owned).collect()
}

/// A value that increases with the great-circle distance.
fn haversine(a: Coordinates, b: Coordinates) -> f64 {
    let half_sine_squared = |degrees: f64| (degrees.to_radians() / 2.0).sin().powi(2);
    let cosines = a.latitude().to_radians().cos() * b.latitude().to_radians().cos();
    half_sine_squared(a.latitude() - b.latitude())
        + cosines * half_sine_squared(a.longitude() - b.longitude())
}
