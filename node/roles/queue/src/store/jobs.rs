//! The jobs of all queues, ordered by place.
//!
//! Jobs that are published together share a [segment](super::segments). A job has a row in `jobs`
//! instead if it is large, has a deduplication key, was requeued or delayed, was published alone,
//! or was stored before format 13. No job is in both.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use rusqlite::{Connection, OptionalExtension, Result, params};

use super::segments::{self, Segment};
use super::{SLICE, execute, job};
use crate::job::{Job, Sizes, priority_of, queue_of, sequence_of};
use crate::link::Message;

/// A larger job gains nothing from a segment.
const MAX_SEGMENT_JOB_BYTES: usize = 16 << 10;
const MAX_OPEN_SEGMENTS: usize = 256;

const SELECT: &str = "SELECT at, expires, returns, repeated, key, exchange, routing_key, \
                      properties, body, place FROM jobs";

/// Changes the jobs within one transaction, which must end with [`JobWriter::flush`].
pub(super) struct JobWriter<'a> {
    pub connection: &'a Connection,
    /// Larger jobs get a row.
    pub max_segment_job_bytes: usize,
    /// New jobs that are not stored yet, by ascending sequence number.
    appended: Vec<(i64, Arc<Job>)>,
    /// Segments that may have unsaved removals, by their last place.
    open: BTreeMap<i64, Segment>,
    /// Places that no segment spans. It saves a query for each of many adjacent rows.
    gap: Range<i64>,
}

impl<'a> JobWriter<'a> {
    pub fn new(connection: &'a Connection) -> Self {
        Self {
            connection,
            max_segment_job_bytes: MAX_SEGMENT_JOB_BYTES,
            appended: Vec::new(),
            open: BTreeMap::new(),
            gap: 0..0,
        }
    }

    /// Adds a job whose sequence number is higher than that of every stored one.
    pub fn append(&mut self, place: i64, job: &Arc<Job>) -> Result<()> {
        let is_plain = job.key.is_none() && job.returns == 0;
        if is_plain && job.size() <= self.max_segment_job_bytes {
            self.appended.push((place, Arc::clone(job)));
            return Ok(());
        }
        self.insert_row(place, job)
    }

    pub fn insert_row(&self, place: i64, job: &Job) -> Result<()> {
        let Job { message, at, expires, returns, repeated, key } = job;
        let Message { exchange, routing_key, properties, body } = message;
        let sql = "INSERT INTO jobs VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10)";
        let (properties, body) = (&properties[..], &body[..]);
        let row = params![
            place,
            at,
            expires,
            returns,
            repeated,
            key,
            exchange,
            routing_key,
            properties,
            body
        ];
        execute(self.connection, sql, row).map(drop)
    }

    /// The segment whose places span `place`.
    fn segment(&mut self, place: i64) -> Result<Option<&mut Segment>> {
        let is_appended = |(first, _): &(i64, _)| sequence_of(*first) <= sequence_of(place);
        if self.appended.first().is_some_and(is_appended) || self.open.len() > MAX_OPEN_SEGMENTS {
            self.flush()?;
        }
        if self.gap.contains(&place) {
            return Ok(None);
        }
        if self.open.range(place..).next().is_none_or(|(_, segment)| segment.first > place) {
            let next = Segment::next(self.connection, place, i64::MAX)?;
            let end = next.as_ref().map_or(i64::MAX, |segment| segment.first);
            let Some(segment) = next.filter(|segment| segment.first <= place) else {
                self.gap = place..end;
                return Ok(None);
            };
            self.open.insert(segment.last, segment);
        }
        Ok(self.open.range_mut(place..).next().map(|(_, segment)| segment))
    }

    /// Deletes a job and its deduplication key, and returns its size if it existed. The size of
    /// a job without a key saves a query if it is `known`.
    pub fn delete(&mut self, place: i64, known: Option<Sizes>) -> Result<Option<Sizes>> {
        if let Some(size) = self.segment(place)?.and_then(|segment| segment.remove(place)) {
            return Ok(Some(size));
        }
        let size = if known.is_some() { known } else { self.delete_key(place)? };
        let deleted = execute(self.connection, "DELETE FROM jobs WHERE place = ?1", [place])?;
        Ok(size.filter(|_| deleted == 1))
    }

    fn delete_key(&self, place: i64) -> Result<Option<Sizes>> {
        let sql = "SELECT length(body), length(properties), key FROM jobs WHERE place = ?1";
        let found = self.connection.prepare_cached(sql)?.query_row([place], |row| row.try_into());
        let Some((body, properties, key)): Option<(u32, u32, Option<String>)> = found.optional()?
        else {
            return Ok(None);
        };
        if let Some(key) = key {
            let sql = "DELETE FROM keys WHERE queue = ?1 AND key = ?2";
            execute(self.connection, sql, params![queue_of(place), key])?;
        }
        Ok(Some(Sizes { total: (body + properties) as usize, body: body as usize }))
    }

    /// Removes and returns a job. Its deduplication key stays.
    pub fn take(&mut self, place: i64) -> Result<Option<Job>> {
        let (connection, mut found) = (self.connection, Vec::new());
        if let Some(segment) = self.segment(place)? {
            segment.read(connection, &[place], &mut found)?;
            segment.remove(place);
        }
        if let Some((_, job)) = found.pop() {
            return Ok(Some(job));
        }
        let job = read_row(connection, place)?;
        execute(connection, "DELETE FROM jobs WHERE place = ?1", [place])?;
        Ok(job)
    }

    /// The first [`SLICE`] places after `behind`, up to `last`.
    pub fn places(&mut self, behind: i64, last: i64) -> Result<Vec<i64>> {
        self.flush()?;
        let mut places = Vec::new();
        for segment in segments_in(self.connection, behind, last) {
            places.extend(segment?.jobs().map(|(place, _)| place).filter(|it| *it > behind));
            if places.len() >= SLICE as usize {
                break;
            }
        }
        let sql = "SELECT place FROM jobs WHERE place > ?1 AND place <= ?2 ORDER BY place LIMIT ?3";
        let mut statement = self.connection.prepare_cached(sql)?;
        for place in statement.query_map(params![behind, last, SLICE], |row| row.get(0))? {
            places.push(place?);
        }
        places.sort_unstable();
        places.truncate(SLICE as usize);
        Ok(places)
    }

    /// Stores all changes.
    pub fn flush(&mut self) -> Result<()> {
        for segment in std::mem::take(&mut self.open).values() {
            segment.save(self.connection)?;
        }
        self.gap = 0..0;
        let mut appended = std::mem::take(&mut self.appended);
        appended.sort_unstable_by_key(|(place, _)| *place);
        let lane = |(place, _): &(i64, Arc<Job>)| (queue_of(*place), priority_of(*place));
        for mut run in appended.chunk_by(|one, next| lane(one) == lane(next)) {
            while run.len() > 1 {
                run = &run[segments::append(self.connection, run)?..];
            }
            run.iter().try_for_each(|(place, job)| self.insert_row(*place, job))?;
        }
        Ok(())
    }
}

/// The segments with places after `behind`. `last` must be the last place of a queue.
fn segments_in(
    connection: &Connection,
    behind: i64,
    last: i64,
) -> impl Iterator<Item = Result<Segment>> {
    let mut behind = Some(behind);
    std::iter::from_fn(move || {
        let from = behind.take()?.checked_add(1)?;
        let segment = Segment::next(connection, from, last).transpose()?;
        behind = segment.as_ref().ok().map(|segment| segment.last);
        Some(segment)
    })
}

/// The first jobs of a queue after `behind`, until their total cost reaches `max_cost`, and whether
/// they are all. `last` is the queue's last place.
pub(crate) fn read(
    connection: &Connection,
    behind: i64,
    last: i64,
    max_cost: usize,
) -> Result<(Vec<(i64, Job)>, bool)> {
    let (mut jobs, mut cost, mut end) = (Vec::new(), 0, last);
    for segment in segments_in(connection, behind, last) {
        let (segment, mut places) = (segment?, Vec::new());
        for (place, size) in segment.jobs().filter(|(place, _)| *place > behind) {
            if cost >= max_cost {
                end = place - 1;
                break;
            }
            cost += size.cost();
            places.push(place);
        }
        segment.read(connection, &places, &mut jobs)?;
        if end < last {
            break;
        }
    }
    let sql = format!("{SELECT} WHERE place > ?1 AND place <= ?2 ORDER BY place");
    let mut statement = connection.prepare_cached(&sql)?;
    let (mut rows, mut cost) = (statement.query([behind, end])?, 0);
    while let Some(row) = rows.next()? {
        let place: i64 = row.get(9)?;
        if cost >= max_cost {
            end = place - 1;
            break;
        }
        let job = job(row)?;
        cost += job.cost();
        jobs.push((place, job));
    }
    jobs.retain(|(place, _)| *place <= end);
    jobs.sort_by_key(|(place, _)| *place);
    Ok((jobs, end == last))
}

pub(crate) fn read_one(connection: &Connection, place: i64) -> Result<Option<Job>> {
    let mut found = Vec::new();
    if let Some(segment) = Segment::next(connection, place, place)? {
        segment.read(connection, &[place], &mut found)?;
    }
    found.pop().map_or_else(|| read_row(connection, place), |(_, job)| Ok(Some(job)))
}

fn read_row(connection: &Connection, place: i64) -> Result<Option<Job>> {
    let sql = format!("{SELECT} WHERE place = ?1");
    connection.prepare_cached(&sql)?.query_row([place], job).optional()
}

/// The total body size of a queue with the places `first..=last`.
pub(super) fn body_bytes(connection: &Connection, (first, last): (i64, i64)) -> Result<i64> {
    let sql = "SELECT coalesce(sum(length(body)), 0) FROM jobs WHERE place BETWEEN ?1 AND ?2";
    let mut bytes: i64 =
        connection.prepare_cached(sql)?.query_row([first, last], |it| it.get(0))?;
    for segment in segments_in(connection, first - 1, last) {
        bytes += segment?.jobs().map(|(_, size)| size.body as i64).sum::<i64>();
    }
    Ok(bytes)
}
