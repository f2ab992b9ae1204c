//! The compiled form of a geolocation database. It is stored in backups, so it must stay readable.
//!
//! | part | encoding |
//! | --- | --- |
//! | header | `RUNGGEO` and the version, 1 |
//! | places | a count, then for each: continent (2 bytes), country (2), subdivision (3), latitude and longitude (2 each) |
//! | IPv4 ranges, IPv6 ranges | a count, then for each: the distance from the previous start, and the number of its place (from 1; 0 is none) |
//!
//! Counts, distances and numbers are LEB128. IPv6 distances count /64 networks.

use std::io::{self, BufReader, Read};

use rung_api::Coordinates;

use super::Ranges;

const HEADER: &[u8; 8] = b"RUNGGEO\x01";
pub(super) const MAX_PLACES: usize = 1 << 20;
pub(super) const MAX_RANGES: usize = 1 << 25;
/// Coordinates are rounded to half a degree, at most 56 km, which merges most places of a region.
const STEPS_PER_DEGREE: f64 = 2.0;
const NO_COORDINATE: i16 = i16::MIN;

/// Why a compiled table cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum TableError {
    #[error("it cannot be read: {0}")]
    Read(#[from] io::Error),
    #[error("its format is unknown to this version of Rung")]
    UnknownFormat,
    #[error("it is damaged: {0}")]
    Damaged(&'static str),
}

/// Where a network is. Codes are padded with zeros, and all zeros if they are unknown.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Place {
    pub(super) continent: [u8; 2],
    pub(super) country: [u8; 2],
    pub(super) subdivision: [u8; 3],
    /// Latitude and longitude, in steps.
    pub(super) position: Option<[i16; 2]>,
}

impl Place {
    pub(super) fn position_of(point: Coordinates) -> [i16; 2] {
        [point.latitude(), point.longitude()].map(|it| (it * STEPS_PER_DEGREE).round() as i16)
    }

    pub(super) fn coordinates(&self) -> Option<Coordinates> {
        let [latitude, longitude] = self.position?.map(|it| f64::from(it) / STEPS_PER_DEGREE);
        Coordinates::new(latitude, longitude)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Family {
    V4,
    V6,
}

/// The low bits of a key that are always zero.
fn unused_bits(family: Family) -> u32 {
    if family == Family::V4 { 32 } else { 0 }
}

pub(super) fn write(places: &[Place], v4: &Ranges, v6: &Ranges) -> Vec<u8> {
    let mut out = HEADER.to_vec();
    write_number(places.len() as u64, &mut out);
    for place in places {
        out.extend(place.continent.iter().chain(&place.country).chain(&place.subdivision));
        out.extend(place.position.unwrap_or([NO_COORDINATE; 2]).map(i16::to_be_bytes).concat());
    }
    for (family, ranges) in [(Family::V4, v4), (Family::V6, v6)] {
        write_number(ranges.starts.len() as u64, &mut out);
        let mut previous = 0;
        for (start, place) in ranges.starts.iter().zip(&ranges.values) {
            write_number((start - previous) >> unused_bits(family), &mut out);
            write_number(u64::from(*place), &mut out);
            previous = *start;
        }
    }
    out
}

fn write_number(mut number: u64, out: &mut Vec<u8>) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Reads the parts of a table, which must be requested in their order.
pub(super) struct Reader<R>(BufReader<R>);

impl<R: Read> Reader<R> {
    pub(super) fn new(table: R) -> Result<Self, TableError> {
        let mut reader = Self(BufReader::new(table));
        if reader.bytes()? != *HEADER {
            return Err(TableError::UnknownFormat);
        }
        Ok(reader)
    }

    pub(super) fn places(&mut self) -> Result<Vec<Place>, TableError> {
        let mut places = Vec::new();
        for _ in 0..self.count(MAX_PLACES)? {
            let (continent, country, subdivision) = (self.bytes()?, self.bytes()?, self.bytes()?);
            let position = [i16::from_be_bytes(self.bytes()?), i16::from_be_bytes(self.bytes()?)];
            let position = (position[0] != NO_COORDINATE).then_some(position);
            places.push(Place { continent, country, subdivision, position });
        }
        Ok(places)
    }

    /// Reads the ranges of a family, and replaces each place's number by its entry in `values`.
    pub(super) fn ranges(&mut self, family: Family, values: &[u32]) -> Result<Ranges, TableError> {
        let mut ranges = Ranges::new();
        let mut start = 0u64;
        for _ in 0..self.count(MAX_RANGES)? {
            let distance = self.number()?.checked_mul(1 << unused_bits(family));
            start = distance
                .and_then(|distance| start.checked_add(distance))
                .ok_or(TableError::Damaged("a range is past the last address"))?;
            let value = usize::try_from(self.number()?).ok().and_then(|place| values.get(place));
            ranges.set_from(start, *value.ok_or(TableError::Damaged("a place is missing"))?);
        }
        ranges.starts.shrink_to_fit();
        ranges.values.shrink_to_fit();
        Ok(ranges)
    }

    pub(super) fn finish(mut self) -> Result<(), TableError> {
        match self.0.read(&mut [0])? {
            0 => Ok(()),
            _ => Err(TableError::Damaged("data follows its end")),
        }
    }

    fn bytes<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.0.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    fn number(&mut self) -> Result<u64, TableError> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let [byte] = self.bytes()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        Err(TableError::Damaged("a number is too long"))
    }

    fn count(&mut self, max: usize) -> Result<usize, TableError> {
        let count = usize::try_from(self.number()?).ok().filter(|count| *count <= max);
        count.ok_or(TableError::Damaged("a count is too large"))
    }
}
