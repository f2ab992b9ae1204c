//! Geo-DNS: the database that locates clients, and the locations of data centers.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use rung_proto::Digest;
use serde::{Deserialize, Serialize};

/// Coordinates are stored in ten-thousandths of a degree, about 11 m.
const UNITS_PER_DEGREE: f64 = 10_000.0;

/// The geo-DNS configuration of a cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct GeoRouting {
    pub database: Option<GeoDatabase>,
    /// By data center.
    pub locations: BTreeMap<String, DcLocation>,
}

impl GeoRouting {
    pub fn is_empty(&self) -> bool {
        self.database.is_none() && self.locations.is_empty()
    }

    /// The digest under which the compiled database is stored.
    pub fn digest(&self) -> Option<Digest> {
        self.database.as_ref().map(|database| database.digest)
    }
}

/// An MMDB file that `ctl` has compiled and uploaded as a layer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct GeoDatabase {
    pub digest: Digest,
    /// The type in the file's metadata, such as `GeoLite2-City`.
    pub name: String,
    /// When the vendor built the file, in milliseconds since 1970.
    pub built_ms: u64,
    /// The number of networks that have a location.
    pub networks: u64,
    pub has_coordinates: bool,
}

impl GeoDatabase {
    /// The owner in the layer's marker. It is not a valid app name.
    pub const LAYER_OWNER: &'static str = ".geo";
    /// The path of the compiled table in the layer.
    pub const LAYER_FILE: &'static str = "table";
}

/// Where a data center is, and which areas it serves.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DcLocation {
    pub coordinates: Option<Coordinates>,
    /// ISO 3166 codes of countries (`DE`) and of their subdivisions (`US-CA`).
    pub countries: BTreeSet<String>,
    /// `AF`, `AN`, `AS`, `EU`, `NA`, `OC` or `SA`.
    pub continents: BTreeSet<String>,
}

impl DcLocation {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// A point on Earth, written as `LATITUDE,LONGITUDE` in decimal degrees.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Coordinates {
    latitude: i32,
    longitude: i32,
}

/// A string that is not a valid pair of coordinates.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "expected a latitude (-90 to 90) and a longitude (-180 to 180) in decimal degrees, such as \
     40.71,-74.01, got {got:?}"
)]
pub struct CoordinatesError {
    got: String,
}

impl Coordinates {
    /// Returns `None` if a value is out of range.
    pub fn new(latitude: f64, longitude: f64) -> Option<Self> {
        let units = |degrees: f64| (degrees * UNITS_PER_DEGREE).round() as i32;
        (latitude.abs() <= 90.0 && longitude.abs() <= 180.0)
            .then(|| Self { latitude: units(latitude), longitude: units(longitude) })
    }

    pub fn latitude(self) -> f64 {
        f64::from(self.latitude) / UNITS_PER_DEGREE
    }

    pub fn longitude(self) -> f64 {
        f64::from(self.longitude) / UNITS_PER_DEGREE
    }
}

impl FromStr for Coordinates {
    type Err = CoordinatesError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parsed = text.split_once(',').and_then(|(latitude, longitude)| {
            Self::new(latitude.trim().parse().ok()?, longitude.trim().parse().ok()?)
        });
        parsed.ok_or_else(|| CoordinatesError { got: text.chars().take(80).collect() })
    }
}

impl fmt::Display for Coordinates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{},{}", self.latitude(), self.longitude())
    }
}

impl TryFrom<String> for Coordinates {
    type Error = CoordinatesError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<Coordinates> for String {
    fn from(coordinates: Coordinates) -> Self {
        coordinates.to_string()
    }
}
