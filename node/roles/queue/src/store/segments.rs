//! Segments: immutable runs of jobs with the same queue and priority, one row each.
//!
//! Removing a job only adds it to the segment's ranges in `segment_acks`. The segment is deleted
//! with its last job. `DESIGN.md` describes the format.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use rusqlite::{Connection, OptionalExtension, Result, Row, params};
use serde::{Deserialize, Serialize};

use super::{execute, record};
use crate::job::{Job, Sizes};
use crate::link::Message;

pub(super) const TABLES: &str = "
    CREATE TABLE IF NOT EXISTS segments(
        last INTEGER PRIMARY KEY, first INTEGER, slots BLOB, data BLOB);
    CREATE TABLE IF NOT EXISTS segment_acks(last INTEGER PRIMARY KEY, ranges BLOB)";

/// A segment ends with the job that reaches either limit. This bounds the space that one
/// unacknowledged job retains, and the cost of reading it.
const MAX_BYTES: usize = 64 << 10;
const MAX_JOBS: usize = 512;

/// The position and lengths of one job. Its header, properties and body are adjacent in `data`.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Slot {
    /// The distance of its place from that of the first job.
    distance: i64,
    offset: u32,
    header: u32,
    properties: u32,
    body: u32,
}

#[derive(Serialize, Deserialize)]
struct Header<'a> {
    at: i64,
    expires: Option<i64>,
    repeated: bool,
    exchange: &'a str,
    routing_key: &'a str,
}

/// The index of a stored segment.
pub(super) struct Segment {
    pub first: i64,
    pub last: i64,
    slots: Vec<Slot>,
    is_removed: Vec<bool>,
    is_changed: bool,
}

fn damaged(what: impl ToString) -> rusqlite::Error {
    let error = format!("a segment of jobs is damaged: {}", what.to_string());
    rusqlite::Error::FromSqlConversionFailure(0, rusqlite::types::Type::Blob, error.into())
}

fn encode_into(out: &mut Vec<u8>, value: &impl Serialize) -> Result<()> {
    let invalid = |error| rusqlite::Error::ToSqlConversionFailure(Box::new(error));
    rmp_serde::encode::write(out, value).map_err(invalid)
}

/// Stores the first of `jobs` as a segment, and returns their number. `jobs` must have the same
/// queue and priority, and follow all of their stored segments.
pub(super) fn append(connection: &Connection, jobs: &[(i64, Arc<Job>)]) -> Result<usize> {
    let Some(&(first, _)) = jobs.first() else { return Ok(0) };
    let (mut slots, mut data, mut last) = (Vec::new(), Vec::new(), first);
    for (place, job) in jobs.iter().take(MAX_JOBS) {
        let Message { exchange, routing_key, properties, body } = &job.message;
        let (at, expires, repeated, offset) = (job.at, job.expires, job.repeated, data.len());
        encode_into(&mut data, &Header { at, expires, repeated, exchange, routing_key })?;
        slots.push(Slot {
            distance: place - first,
            offset: offset as u32,
            header: (data.len() - offset) as u32,
            properties: properties.len() as u32,
            body: body.len() as u32,
        });
        data.extend_from_slice(properties);
        data.extend_from_slice(body);
        last = *place;
        if data.len() >= MAX_BYTES {
            break;
        }
    }
    if Segment::next(connection, first, last)?.is_some() {
        return Err(damaged("it overlaps a new one"));
    }
    let mut index = Vec::new();
    encode_into(&mut index, &slots)?;
    let sql = "INSERT INTO segments VALUES (?1, ?2, ?3, ?4)";
    execute(connection, sql, params![last, first, index, data])?;
    Ok(slots.len())
}

impl Segment {
    /// The first segment that overlaps the places `from..=to`.
    pub fn next(connection: &Connection, from: i64, to: i64) -> Result<Option<Self>> {
        let sql = "SELECT first, last, slots, ranges FROM segments \
                   LEFT JOIN segment_acks USING (last) \
                   WHERE last = (SELECT min(last) FROM segments WHERE last >= ?1) AND first <= ?2";
        connection.prepare_cached(sql)?.query_row([from, to], Self::from_row).optional()
    }

    fn from_row(row: &Row<'_>) -> Result<Self> {
        let slots: Vec<Slot> = record(row, 2)?;
        let mut is_removed = vec![false; slots.len()];
        if row.get_ref(3)?.as_blob_or_null()?.is_some() {
            for range in record::<Vec<Range<usize>>>(row, 3)? {
                is_removed.get_mut(range).ok_or_else(|| damaged("an invalid range"))?.fill(true);
            }
        }
        Ok(Self { first: row.get(0)?, last: row.get(1)?, slots, is_removed, is_changed: false })
    }

    /// The places and sizes of the remaining jobs, in order.
    pub fn jobs(&self) -> impl Iterator<Item = (i64, Sizes)> {
        let remaining = self.slots.iter().zip(&self.is_removed).filter(|(_, removed)| !**removed);
        remaining.map(|(slot, _)| (self.first.saturating_add(slot.distance), slot.sizes()))
    }

    fn position(&self, place: i64) -> Option<usize> {
        let distance = place.checked_sub(self.first)?;
        let position = self.slots.binary_search_by_key(&distance, |slot| slot.distance).ok()?;
        (!self.is_removed[position]).then_some(position)
    }

    /// Returns the job's size if it was here. The change is stored by [`Self::save`].
    pub fn remove(&mut self, place: i64) -> Option<Sizes> {
        let position = self.position(place)?;
        (self.is_removed[position], self.is_changed) = (true, true);
        Some(self.slots[position].sizes())
    }

    /// Appends the jobs at the ascending `places` to `out`, except those that are not here.
    pub fn read(
        &self,
        connection: &Connection,
        places: &[i64],
        out: &mut Vec<(i64, Job)>,
    ) -> Result<()> {
        let slot = |place: &i64| Some((*place, self.slots[self.position(*place)?]));
        let slots: Vec<_> = places.iter().filter_map(slot).collect();
        let (Some((_, first)), Some((_, last))) = (slots.first(), slots.last()) else {
            return Ok(());
        };
        // The jobs share one buffer, so it must not include the rest of the segment.
        let start = first.offset as usize;
        let mut select = connection.prepare_cached("SELECT data FROM segments WHERE last = ?1")?;
        let data = select.query_row([self.last], |row| {
            let data = row.get_ref(0)?.as_blob()?.get(start..last.end());
            data.map(Bytes::copy_from_slice).ok_or_else(|| damaged("its data is truncated"))
        })?;
        for (place, slot) in slots {
            let offset = (slot.offset as usize).checked_sub(start);
            let offset = offset.filter(|_| slot.end() - start <= data.len());
            out.push((place, slot.decode(&data, offset.ok_or_else(|| damaged("a bad offset"))?)?));
        }
        Ok(())
    }

    pub fn save(&self, connection: &Connection) -> Result<()> {
        if !self.is_changed {
            return Ok(());
        }
        if !self.is_removed.contains(&false) {
            execute(connection, "DELETE FROM segments WHERE last = ?1", [self.last])?;
            execute(connection, "DELETE FROM segment_acks WHERE last = ?1", [self.last])?;
            return Ok(());
        }
        let (mut ranges, mut end) = (Vec::new(), 0);
        for run in self.is_removed.chunk_by(bool::eq) {
            end += run.len();
            ranges.extend(run[0].then_some(end - run.len()..end));
        }
        let mut encoded = Vec::new();
        encode_into(&mut encoded, &ranges)?;
        let sql = "INSERT INTO segment_acks VALUES (?1, ?2) \
                   ON CONFLICT DO UPDATE SET ranges = excluded.ranges";
        execute(connection, sql, params![self.last, encoded]).map(drop)
    }
}

impl Slot {
    fn sizes(self) -> Sizes {
        Sizes { total: self.properties as usize + self.body as usize, body: self.body as usize }
    }

    fn end(self) -> usize {
        self.offset as usize + self.header as usize + self.sizes().total
    }

    /// `data` must contain the whole job at `start`.
    fn decode(self, data: &Bytes, start: usize) -> Result<Job> {
        let properties = start + self.header as usize;
        let body = properties + self.properties as usize;
        let Header { at, expires, repeated, exchange, routing_key } =
            rmp_serde::from_slice(&data[start..properties]).map_err(damaged)?;
        let message = Message {
            exchange: exchange.to_owned(),
            routing_key: routing_key.to_owned(),
            properties: data.slice(properties..body),
            body: data.slice(body..body + self.body as usize),
        };
        Ok(Job { message, at, expires, returns: 0, repeated, key: None })
    }
}
