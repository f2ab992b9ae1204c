//! Applies a batch of operations to the tables.

use std::sync::Arc;

use rusqlite::{Connection, Result, params};

use super::jobs::JobWriter;
use super::{Counts, Op, Outcome, SLICE, encode, execute, job, next_due, reserve, tracking};
use crate::job::{Job, Sizes, place, places, priority_of, queue_of, sequence_of};
use crate::link::Message;

/// Executes the operations in order.
pub(crate) fn execute_all(connection: &Connection, ops: &[Op]) -> Result<Outcome> {
    execute_with(JobWriter::new(connection), ops)
}

pub(super) fn execute_with(mut jobs: JobWriter<'_>, ops: &[Op]) -> Result<Outcome> {
    let connection = jobs.connection;
    let mut outcome = Outcome::default();
    let mut delays = false;
    for op in ops {
        delays |= matches!(op, Op::Delay { .. } | Op::Retry { .. } | Op::Due { .. });
        outcome.apply(&mut jobs, op)?;
    }
    jobs.flush()?;
    for (queue, counts) in &outcome.counts {
        let sql = "UPDATE queues SET jobs = jobs + ?2, bytes = bytes + ?3, later = later + ?4 \
                   WHERE number = ?1";
        execute(connection, sql, params![queue, counts.jobs, counts.bytes, counts.later])?;
        tracking::add_body_bytes(connection, *queue, counts.bodies)?;
    }
    if delays {
        outcome.next_due = next_due(connection)?;
    }
    Ok(outcome)
}

impl Outcome {
    fn counts(&mut self, queue: u32) -> &mut Counts {
        self.counts.entry(queue).or_default()
    }

    fn apply(&mut self, jobs: &mut JobWriter<'_>, op: &Op) -> Result<()> {
        let connection = jobs.connection;
        match op {
            Op::Insert { place, job } => self.insert(jobs, *place, job)?,
            Op::Delay { queue, priority, due, job } => {
                if self.is_new(connection, *queue, job)? {
                    delay(connection, (*queue, *priority, *due), job)?;
                    self.counts(*queue).later += 1;
                }
            }
            Op::Delete { place, size } => self.delete(jobs, *place, *size)?,
            Op::Return { place } => {
                if let Some(mut job) = jobs.take(*place)? {
                    job.returns = job.returns.saturating_add(1);
                    jobs.insert_row(*place, &job)?;
                    self.ready.push((*place, job));
                }
            }
            Op::Retry { place, due } => self.retry(jobs, *place, *due)?,
            Op::Due { now, sequence, most } => self.due(jobs, *now, *sequence, *most)?,
            Op::Purge { queue, from, before, taken } => {
                let found = jobs.places(*from, places(*queue).1)?;
                self.purged_to = found.last().copied().filter(|_| found.len() == SLICE as usize);
                let goes = |place: &i64| sequence_of(*place) < *before && !taken.contains(place);
                for place in found.into_iter().filter(goes) {
                    self.delete(jobs, place, None)?;
                    self.purged += 1;
                }
            }
            Op::Clean { queue } => self.clean(jobs, *queue)?,
            Op::PutExchange { name, record } => {
                let sql = "INSERT OR REPLACE INTO exchanges VALUES (?1, ?2)";
                execute(connection, sql, params![name, encode(record)?])?;
            }
            Op::DropExchange { name } => {
                execute(connection, "DELETE FROM exchanges WHERE name = ?1", [name])?;
            }
            Op::PutQueue { number, record } => {
                let sql = "INSERT INTO queues VALUES (?1, ?2, 0, 0, 0) \
                           ON CONFLICT DO UPDATE SET record = excluded.record";
                execute(connection, sql, params![number, encode(record)?])?;
                tracking::body_bytes(connection, *number, record)?;
            }
            Op::PutMarks { queue, marks } => tracking::put_marks(connection, *queue, marks)?,
            Op::PutBinding(binding) => {
                let sql = "INSERT OR IGNORE INTO bindings VALUES (?1)";
                execute(connection, sql, [encode(binding)?])?;
            }
            Op::DropBinding(binding) => {
                execute(connection, "DELETE FROM bindings WHERE record = ?1", [encode(binding)?])?;
            }
            Op::SaveMemory(part) => {
                execute(connection, "INSERT INTO memory VALUES (?1)", [&part[..]])?;
            }
            Op::Reserve { next } => reserve(connection, *next)?,
        }
        Ok(())
    }

    /// Whether no job of the queue has its key, which then is taken.
    fn is_new(&mut self, connection: &Connection, queue: u32, job: &Job) -> Result<bool> {
        let Some(key) = &job.key else { return Ok(true) };
        let sql = "INSERT OR IGNORE INTO keys VALUES (?1, ?2)";
        Ok(execute(connection, sql, params![queue, key])? == 1)
    }

    fn insert(&mut self, jobs: &mut JobWriter<'_>, place: i64, job: &Arc<Job>) -> Result<()> {
        if self.is_new(jobs.connection, queue_of(place), job)? {
            jobs.append(place, job)?;
            self.counts(queue_of(place)).add(Counts::one(job.sizes()));
        } else {
            self.duplicates.push(place);
        }
        Ok(())
    }

    fn delete(&mut self, jobs: &mut JobWriter<'_>, place: i64, size: Option<Sizes>) -> Result<()> {
        if let Some(size) = jobs.delete(place, size)? {
            self.counts(queue_of(place)).subtract(Counts::one(size));
        }
        Ok(())
    }

    fn retry(&mut self, jobs: &mut JobWriter<'_>, place: i64, due: i64) -> Result<()> {
        let Some(mut job) = jobs.take(place)? else { return Ok(()) };
        let queue = queue_of(place);
        job.returns = job.returns.saturating_add(1);
        delay(jobs.connection, (queue, priority_of(place), due), &job)?;
        let counts = self.counts(queue);
        counts.subtract(Counts::one(job.sizes()));
        counts.later += 1;
        Ok(())
    }

    fn due(&mut self, jobs: &mut JobWriter<'_>, now: i64, first: u64, most: u32) -> Result<()> {
        let connection = jobs.connection;
        let sql = "SELECT at, expires, returns, repeated, key, exchange, routing_key, properties, \
                   body, id, queue, priority FROM later WHERE due <= ?1 ORDER BY due, id LIMIT ?2";
        let mut statement = connection.prepare_cached(sql)?;
        let found = statement.query_map(params![now, most], |row| {
            Ok((job(row)?, row.get(9)?, row.get(10)?, row.get(11)?))
        })?;
        let found = found.collect::<Result<Vec<(Job, i64, u32, u8)>>>()?;
        for (sequence, (job, id, queue, priority)) in (first..).zip(found) {
            execute(connection, "DELETE FROM later WHERE id = ?1", [id])?;
            let place = place(queue, priority, sequence);
            jobs.insert_row(place, &job)?;
            let counts = self.counts(queue);
            counts.later -= 1;
            counts.add(Counts::one(job.sizes()));
            self.ready.push((place, job));
        }
        Ok(())
    }

    fn clean(&mut self, jobs: &mut JobWriter<'_>, queue: u32) -> Result<()> {
        let (connection, (first, last)) = (jobs.connection, places(queue));
        let found = jobs.places(first - 1, last)?;
        for place in &found {
            jobs.delete(*place, None)?;
        }
        let sql = "DELETE FROM later WHERE id IN (SELECT id FROM later WHERE queue = ?1 LIMIT ?2)";
        let later = execute(connection, sql, params![queue, SLICE])?;
        if found.len() < SLICE as usize && later < SLICE as usize {
            execute(connection, "DELETE FROM keys WHERE queue = ?1", [queue])?;
            execute(connection, "DELETE FROM queues WHERE number = ?1", [queue])?;
            tracking::remove_queue(connection, queue)?;
            self.cleaned.push(queue);
        }
        Ok(())
    }
}

fn delay(connection: &Connection, to: (u32, u8, i64), job: &Job) -> Result<()> {
    let Message { exchange, routing_key, properties, body } = &job.message;
    let sql = "INSERT INTO later VALUES \
               (NULL, ?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12)";
    let (queue, priority, due) = to;
    connection
        .prepare_cached(sql)?
        .execute(params![
            due,
            queue,
            priority,
            job.at,
            job.expires,
            job.returns,
            job.repeated,
            job.key,
            exchange,
            routing_key,
            &properties[..],
            &body[..],
        ])
        .map(drop)
}
