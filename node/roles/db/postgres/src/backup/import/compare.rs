//! Compares the rows of the source and of the copy while the subscription runs.
//!
//! Each table is hashed in two snapshots that are moments apart, so an equal copy differs only in
//! the rows that were written in between. Those are read again by their keys. The few that keep
//! changing are compared behind the fence, so the pause does not depend on the database's size.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::schema::Schema;
use super::session::{Psql, QUERY_TIMEOUT};
use super::source::{START_AGAIN, Service, Source};
use super::{ImportError, Target, literal};
use crate::Problem;

const SCAN_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
const FENCED_TIMEOUT: Duration = Duration::from_secs(30);
/// A bulk write between the two snapshots spoils a scan.
const MAX_SCANS: u32 = 3;
/// The bits of a key's hash that select its bucket. Each further pass splits those that differ.
const BUCKET_BITS: [u32; 4] = [14, 20, 26, 32];
const MAX_SUSPECTS: usize = 4096;
const MAX_LISTED_ROWS: u64 = 100_000;
/// The source sends a commit slightly before its own sessions see it, so a difference must last.
const RECHECK_DELAYS_MS: [u64; 3] = [0, 500, 1500];
/// The condition that selects a whole table.
const ALL_ROWS: &str = "true";
/// Both sides print values alike, and each uses one CPU.
const SETTINGS: &str = "SET search_path = pg_catalog; SET TimeZone = 'UTC'; SET DateStyle = ISO; \
    SET IntervalStyle = postgres; SET extra_float_digits = 3; SET bytea_output = hex; \
    SET lc_monetary = 'C'; SET quote_all_identifiers = off; SET standard_conforming_strings = on; \
    SET row_security = off; SET statement_timeout = 0; SET lock_timeout = 0; SET jit = off; \
    SET max_parallel_workers_per_gather = 0; SET work_mem = '32MB'; SET enable_sort = off;";

#[derive(Clone, Deserialize)]
struct Table {
    name: String,
    row: String,
    /// The key's value, and an expression that prints a condition for it. Ranges would not do,
    /// because the two sides may sort strings differently.
    key: Option<(String, String)>,
}

/// A group of rows on one side.
#[derive(Clone, Default, PartialEq, Deserialize)]
struct Digest {
    rows: u64,
    hash: String,
    /// Changes with every write, also with one that restores an earlier value.
    version: String,
    /// The rows that the subscription wrote after the scan began.
    new_rows: u64,
}

type Result<T> = std::result::Result<T, ImportError>;
/// The groups that differ, with the source's digest and the copy's.
type Differences = BTreeMap<String, (Digest, Digest)>;
/// SQL conditions that select rows.
type Suspects = BTreeSet<String>;

/// What is left for the fence. The copy stores it, because another node may take that step.
#[derive(Serialize, Deserialize)]
struct Unsettled {
    schema: Schema,
    suspects: BTreeMap<String, Suspects>,
}

/// The sessions of a comparison.
pub struct Comparison<'a> {
    target: &'a Target<'a>,
    source: Psql,
    copy: Psql,
    /// A session on the source that is outside the snapshot, and so can commit markers.
    control: Source<'a>,
    tables: Vec<Table>,
    /// The copy's transaction ID at the start of the scan.
    horizon: String,
    timeout: Duration,
}

fn hash(value: &str) -> String {
    let digest = format!("sha256(convert_to({value}::text, 'UTF8'))");
    format!("('x' || encode(substr({digest}, 1, 8), 'hex'))::bit(64)::int8")
}

/// Keeps `psql` from interpreting names and keys.
fn script(statements: &str) -> String {
    format!("SELECT {} \\gexec", literal(statements))
}

fn parse(line: &str) -> Result<(String, Digest)> {
    Ok(serde_json::from_str(line)
        .map_err(|error| Problem::Unexpected(format!("an invalid result: {error}")))?)
}

fn mismatch(table: &Table, condition: &str) -> ImportError {
    let mut why = format!("the rows of {} are not equal", table.name);
    if condition != ALL_ROWS {
        why += &format!(" where {}", condition.replace("OPERATOR(pg_catalog.=)", "="));
    }
    ImportError::refused("the copy differs from the source", why, START_AGAIN)
}

impl Target<'_> {
    /// Opens the sessions, so that this takes no time behind the fence.
    pub async fn comparison<'a>(&'a self, service: &'a Service) -> Result<Comparison<'a>> {
        let (mut source, mut copy) = (service.connect().await?, self.session().await?);
        let query = concat!("SELECT t FROM (", include_str!("compare.sql"), ") t");
        let (tables, control) = (source.values(query).await?, service.connect().await?);
        source.run(SETTINGS).await?;
        copy.run(SETTINGS, QUERY_TIMEOUT).await?;
        let (source, horizon, timeout) = (source.session, "0".to_owned(), SCAN_TIMEOUT);
        Ok(Comparison { target: self, source, copy, control, tables, horizon, timeout })
    }
}

impl Comparison<'_> {
    /// Compares every table while the source serves, and stores what is left for [`Self::settle`].
    pub async fn run(mut self, report: impl Fn(String)) -> Result<()> {
        let schema = self.target.check_schema(&mut self.control).await?;
        let (tables, mut unsettled) = (self.tables.clone(), BTreeMap::new());
        for (done, table) in tables.iter().enumerate() {
            report(format!("comparing tables, {}% done", done * 10 / tables.len() * 10));
            let mut suspects = None;
            for scan in 0..MAX_SCANS {
                if suspects.is_none() {
                    suspects = self.scan(table, scan > 0 || table.key.is_none()).await?;
                }
            }
            let suspects = suspects.unwrap_or_else(|| [ALL_ROWS.to_owned()].into());
            let suspects = self.recheck(table, suspects).await?;
            unsettled.extend((!suspects.is_empty()).then(|| (table.name.clone(), suspects)));
        }
        Ok(self.target.store("unsettled", &Unsettled { schema, suspects: unsettled }).await?)
    }

    /// Compares the remaining rows. The source is fenced, and the copy has all its commits.
    pub async fn settle(mut self, schema: &Schema) -> Result<()> {
        let mut unsettled: Unsettled = self.target.stored("unsettled").await?;
        let deadline = Instant::now() + FENCED_TIMEOUT;
        for table in std::mem::take(&mut self.tables) {
            let mut suspects = unsettled.suspects.remove(&table.name).unwrap_or_default();
            if schema.has_rewritten(&unsettled.schema, &table.name) {
                suspects = [ALL_ROWS.to_owned()].into();
            }
            self.timeout = deadline.saturating_duration_since(Instant::now());
            if let Some(condition) = self.look_up(&table, &suspects).await?.keys().next() {
                return Err(mismatch(&table, condition));
            }
        }
        Ok(())
    }

    /// The rows that differ between two snapshots, or `None` if they cannot be listed.
    async fn scan(&mut self, table: &Table, catch_up: bool) -> Result<Option<Suspects>> {
        // After a TRUNCATE or a rewrite, a table looks empty to older snapshots. So lock it first.
        let begin = script(&format!(
            "BEGIN ISOLATION LEVEL REPEATABLE READ; LOCK ONLY {} IN ACCESS SHARE MODE; SELECT 1",
            table.name
        ));
        self.horizon =
            self.copy.run("SELECT pg_current_xact_id()::xid;", QUERY_TIMEOUT).await?.concat();
        self.source.run(&begin, self.timeout).await.map_err(ImportError::Source)?;
        if catch_up {
            self.target.await_commits(&mut self.control, CATCH_UP_TIMEOUT).await?;
        }
        self.copy.run(&begin, self.timeout).await?;
        let suspects = self.narrow(table).await?;
        self.on_both("COMMIT;").await?;
        Ok(suspects)
    }

    async fn narrow(&mut self, table: &Table) -> Result<Option<Suspects>> {
        let key = hash(table.key.as_ref().map_or(&table.row, |(value, _)| value));
        let mut filter = ALL_ROWS.to_owned();
        for bits in BUCKET_BITS {
            let bucket = format!("{key} & {}", (1_u64 << bits) - 1);
            let buckets = self.diff(table, &bucket, &filter).await?;
            if buckets.is_empty() || buckets.len() > MAX_SUSPECTS {
                return Ok(buckets.is_empty().then(Suspects::new));
            }
            let rows: u64 = buckets.values().map(|(source, copy)| source.rows.max(copy.rows)).sum();
            let numbers = Vec::from_iter(buckets.into_keys()).join(",");
            filter = format!("{bucket} IN (SELECT unnest('{{{numbers}}}'::int8[]))");
            if rows <= MAX_LISTED_ROWS {
                break;
            }
        }
        if let Some((_, condition)) = &table.key {
            let rows = self.diff(table, condition, &filter).await?;
            return Ok((rows.len() <= MAX_SUSPECTS).then(|| rows.into_keys().collect()));
        }
        // No index finds these rows again. But the copy's snapshot is the later one, so it is
        // equal if it only has further new rows, as in a log.
        let rows = self.diff(table, &key, &filter).await?;
        let has_grown = rows.values().all(|(source, copy)| {
            (copy.rows.saturating_sub(copy.new_rows)..=copy.rows).contains(&source.rows)
        });
        Ok(has_grown.then(Suspects::new))
    }

    /// Returns the suspects that keep changing. Fails if one differs although neither side writes it.
    async fn recheck(&mut self, table: &Table, suspects: Suspects) -> Result<Suspects> {
        let mut unchanged = self.look_up(table, &suspects).await?;
        let mut suspects: Suspects = unchanged.keys().cloned().collect();
        for delay in RECHECK_DELAYS_MS {
            if unchanged.is_empty() {
                break;
            }
            sleep(Duration::from_millis(delay)).await;
            self.target.await_commits(&mut self.control, CATCH_UP_TIMEOUT).await?;
            let current = self.look_up(table, &suspects).await?;
            unchanged.retain(|condition, digests| current.get(condition) == Some(digests));
            suspects = current.into_keys().collect();
        }
        unchanged.keys().next().map_or(Ok(suspects), |condition| Err(mismatch(table, condition)))
    }

    async fn look_up(&mut self, table: &Table, suspects: &Suspects) -> Result<Differences> {
        if suspects.is_empty() {
            return Ok(Differences::new());
        }
        let key = table.key.as_ref().filter(|_| !suspects.contains(ALL_ROWS));
        let filter = Vec::from_iter(suspects.iter().map(String::as_str)).join(" OR ");
        self.diff(table, key.map_or(ALL_ROWS, |(_, condition)| condition), &filter).await
    }

    /// Groups the rows that match `filter` by the expression `group`.
    async fn diff(&mut self, table: &Table, group: &str, filter: &str) -> Result<Differences> {
        let (name, hash, horizon) = (&table.name, hash(&table.row), &self.horizon);
        let query = format!(
            "SELECT jsonb_build_array(name, jsonb_build_array(count(*), sum(hash)::text, \
                 sum(version::text::int8)::text, count(*) FILTER (WHERE age(version) < age('{horizon}'::xid)))) \
             FROM (SELECT ({group})::text, {hash}, xmin FROM ONLY {name} WHERE {filter}) r (name, hash, version) \
             GROUP BY name"
        );
        let (source, copy) = self.on_both(&script(&query)).await?;
        let mut groups = Differences::new();
        for line in source {
            parse(&line).map(|(group, digest)| groups.entry(group).or_default().0 = digest)?;
        }
        for line in copy {
            parse(&line).map(|(group, digest)| groups.entry(group).or_default().1 = digest)?;
        }
        groups.retain(|_, (source, copy)| (source.rows, &source.hash) != (copy.rows, &copy.hash));
        Ok(groups)
    }

    async fn on_both(&mut self, script: &str) -> Result<(Vec<String>, Vec<String>)> {
        let Self { source, copy, timeout, .. } = self;
        let (source, copy) = tokio::join!(source.run(script, *timeout), copy.run(script, *timeout));
        Ok((source.map_err(ImportError::Source)?, copy?))
    }
}
