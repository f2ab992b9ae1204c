//! Compiles an MMDB file with the record layout of the GeoLite2, GeoIP2 and DB-IP databases.

use std::collections::HashMap;
use std::net::IpAddr;

use maxminddb::{LookupResult, MaxMindDbError, Reader, WithinOptions};
use rung_api::Coordinates;
use serde::Deserialize;

use super::table::{self, MAX_PLACES, MAX_RANGES, Place};
use super::{Ranges, key};

const METADATA_MARKER: &[u8] = b"\xab\xcd\xefMaxMind.com";
/// The format requires the metadata to be within this distance of the end.
const MAX_METADATA_BYTES: usize = 128 << 10;
const SEPARATOR: [u8; 16] = [0; 16];
const MAX_NAME_CHARS: usize = 60;

/// Why a file cannot be used as a geolocation database.
#[derive(Debug, thiserror::Error)]
pub enum MmdbError {
    #[error("it is a {0} archive; extract the .mmdb file from it")]
    Archive(&'static str),
    #[error("it is a text file, such as a CSV export or an error page, and not an MMDB file")]
    Text,
    #[error("it does not end with MMDB metadata, so it is truncated or not an MMDB file")]
    NoMetadata,
    #[error("it is damaged: {0}")]
    Damaged(String),
    #[error("a record of this {name} database is damaged or has an unsupported layout: {cause}")]
    Record { name: String, cause: String },
    #[error("this {0} database has no countries or coordinates")]
    NoLocations(String),
    #[error("it has more than {MAX_RANGES} address ranges or {MAX_PLACES} places")]
    TooLarge,
}

impl From<MaxMindDbError> for MmdbError {
    fn from(error: MaxMindDbError) -> Self {
        Self::Damaged(error.to_string())
    }
}

/// The parts of an MMDB file that DNS needs.
#[derive(Debug)]
pub struct CompiledMmdb {
    /// The input of [`GeoMap::load`](super::GeoMap::load).
    pub table: Vec<u8>,
    /// The type in the file's metadata, such as `GeoLite2-City`.
    pub name: String,
    pub built_ms: u64,
    /// The number of networks that have a location.
    pub networks: u64,
    pub has_coordinates: bool,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct Record {
    continent: Area,
    country: Area,
    subdivisions: Vec<Area>,
    location: Location,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct Area {
    #[serde(alias = "code")]
    iso_code: String,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct Location {
    latitude: Option<f64>,
    longitude: Option<f64>,
}

impl Area {
    fn code<const N: usize>(&self) -> [u8; N] {
        let mut code = [0; N];
        if let Some(start) = code.get_mut(..self.iso_code.len()) {
            start.copy_from_slice(self.iso_code.as_bytes());
            start.make_ascii_uppercase();
        }
        code
    }
}

impl Record {
    /// `registered_country` is not used: it locates a network's owner, not its users.
    fn place(&self) -> Place {
        let point = self.location.latitude.zip(self.location.longitude);
        let point = point.and_then(|(latitude, longitude)| Coordinates::new(latitude, longitude));
        Place {
            continent: self.continent.code(),
            country: self.country.code(),
            subdivision: self.subdivisions.first().map(Area::code).unwrap_or_default(),
            position: point.map(Place::position_of),
        }
    }
}

/// Numbers the distinct places from 1.
#[derive(Default)]
struct Places {
    list: Vec<Place>,
    numbers: HashMap<Place, u32>,
    /// Many networks share a record, which is decoded only once.
    by_offset: HashMap<usize, u32>,
}

impl Places {
    fn number(&mut self, found: &LookupResult<'_, &[u8]>) -> Result<u32, MaxMindDbError> {
        let Some(offset) = found.offset() else { return Ok(0) };
        if let Some(number) = self.by_offset.get(&offset) {
            return Ok(*number);
        }
        let place = found.decode::<Record>()?.unwrap_or_default().place();
        let number = match place == Place::default() {
            true => 0,
            false => *self.numbers.entry(place).or_insert_with(|| {
                self.list.push(place);
                self.list.len() as u32
            }),
        };
        self.by_offset.insert(offset, number);
        Ok(number)
    }
}

/// Reads every network of an MMDB file.
///
/// # Errors
/// When it is another kind of file, is damaged, or has no locations.
pub fn compile_mmdb(file: &[u8]) -> Result<CompiledMmdb, MmdbError> {
    let reader = open(file)?;
    let metadata = reader.metadata();
    let printable = metadata.database_type.chars().filter(|c| !c.is_control());
    let name: String = printable.take(MAX_NAME_CHARS).collect();
    // A tree has one more leaf than nodes. The margin allows for subtrees that are shared.
    let max_leaves = (metadata.node_count as usize).saturating_mul(4);
    let (mut places, mut v4, mut v6) = (Places::default(), Ranges::new(), Ranges::new());
    let mut networks = 0;
    let leaves = reader.networks(WithinOptions::default().include_networks_without_data())?;
    for (index, found) in leaves.enumerate() {
        if index >= max_leaves {
            return Err(MmdbError::Damaged("its search tree has a cycle".to_owned()));
        }
        let found = found?;
        let number = places
            .number(&found)
            .map_err(|error| MmdbError::Record { name: name.clone(), cause: error.to_string() })?;
        if number == 0 {
            continue;
        }
        let network = found.network()?;
        let ranges = if network.is_ipv4() { &mut v4 } else { &mut v6 };
        add(ranges, network.ip(), network.prefix(), number);
        networks += 1;
        if ranges.starts.len() > MAX_RANGES || places.list.len() > MAX_PLACES {
            return Err(MmdbError::TooLarge);
        }
    }
    if networks == 0 {
        return Err(MmdbError::NoLocations(name));
    }
    Ok(CompiledMmdb {
        table: table::write(&places.list, &v4, &v6),
        name,
        built_ms: metadata.build_epoch.saturating_mul(1000),
        networks,
        has_coordinates: places.list.iter().any(|place| place.position.is_some()),
    })
}

/// Adds a network that follows all earlier ones. Of those within one /64, the last counts.
fn add(ranges: &mut Ranges, address: IpAddr, length: u8, place: u32) {
    let start = key(address);
    ranges.set_from(start, place);
    let last = start | u64::MAX.checked_shr(u32::from(length)).unwrap_or(0);
    if let Some(next) = last.checked_add(1) {
        ranges.set_from(next, 0);
    }
}

fn open(file: &[u8]) -> Result<Reader<&[u8]>, MmdbError> {
    let opened = Reader::from_source(file).map_err(MmdbError::from).and_then(|reader| {
        let metadata = reader.metadata();
        let tree_bytes = metadata.node_count as usize * usize::from(metadata.record_size) / 4;
        match file.get(tree_bytes..).is_some_and(|rest| rest.starts_with(&SEPARATOR)) {
            true => Ok(reader),
            false => Err(MmdbError::Damaged("its search tree has the wrong size".to_owned())),
        }
    });
    opened.map_err(|error| other_kind(file).unwrap_or(error))
}

/// Recognizes the files that are commonly mistaken for the database.
fn other_kind(file: &[u8]) -> Option<MmdbError> {
    let signatures: [(usize, &[u8], &str); 3] =
        [(0, b"\x1f\x8b", "gzip"), (0, b"PK\x03\x04", "zip"), (257, b"ustar", "tar")];
    for (offset, signature, kind) in signatures {
        if file.get(offset..).is_some_and(|rest| rest.starts_with(signature)) {
            return Some(MmdbError::Archive(kind));
        }
    }
    let end = &file[file.len().saturating_sub(MAX_METADATA_BYTES)..];
    if end.windows(METADATA_MARKER.len()).any(|window| window == METADATA_MARKER) {
        return None;
    }
    let is_text = |byte: &u8| !byte.is_ascii_control() || byte.is_ascii_whitespace();
    Some(match !file.is_empty() && file.iter().take(512).all(is_text) {
        true => MmdbError::Text,
        false => MmdbError::NoMetadata,
    })
}
