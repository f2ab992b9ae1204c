//! A session on a replica, which the clients with the same startup parameters share.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use rung_postgres::wire::Startup;
use rung_postgres::{Connection, VERSION};
use tokio::io::AsyncReadExt;
use tokio::time::sleep;

use super::{Read, ReadIndex, Reason};
use crate::protocol::catalog::DEFAULTS;
use crate::protocol::link::Link;

const MAX_LAG: Duration = Duration::from_millis(100);
/// A session is reset once it has prepared this many of its clients' statements.
const MAX_STATEMENTS: usize = 256;
/// What a read-only session can retain. Prepared statements stay, each for its own client.
const RESET: &[u8] =
    b"RESET ALL; RESET ROLE; CLOSE ALL; SELECT pg_catalog.pg_advisory_unlock_all() AS rung_reset;";
const POSITION: &str = "SELECT pg_catalog.pg_last_wal_replay_lsn() - '0/0'";
/// The commits here that a snapshot of the primary lacks. The subqueries hide the parameters from
/// the planner, which would otherwise plan every execution. If one has changed the schema, the rows
/// are NULL.
const AHEAD: &str = "SELECT CASE VERSION WHEN (SELECT $3::int8) THEN id END AS rung_reads FROM (
        SELECT pg_catalog.generate_series((SELECT $1::int8), NEXT - 1)
        UNION ALL SELECT pg_catalog.unnest((SELECT $2::text::int8[]))) ids (id)
    WHERE CASE WHEN id < NEXT THEN pg_catalog.txid_status(id) = 'committed' END";
const NEXT: &str = "pg_catalog.txid_snapshot_xmax(pg_catalog.txid_current_snapshot())";
/// With a timeout for idle sessions, the client's session on the primary would expire. The next
/// two conditions let the node split a query into words. The value tells whether queries in
/// transactions can run here too.
const IS_SUITABLE: &str =
    "SELECT current_setting('default_transaction_isolation') = 'read committed'
        AND current_setting('idle_in_transaction_session_timeout') = '0' AS rung_reads
    WHERE current_setting('synchronous_commit') <> 'off'
    AND current_setting('idle_session_timeout') = '0'
    AND current_setting('client_encoding') IN ('UTF8', 'SQL_ASCII')
    AND current_setting('standard_conforming_strings') = 'on'";

/// Identifies the default settings with which a new session has begun.
pub async fn session_defaults(server: &mut Connection) -> Result<Option<i64>, Reason> {
    let mut link = Link::new(server);
    link.query(format!("SELECT {DEFAULTS} AS rung_reads").as_bytes());
    Ok(link.rows().await?.concat().parse().ok())
}

pub struct Response {
    pub has_failed: bool,
    /// Transactions that the query may have seen, and that its read index lacks.
    pub ahead: Vec<u64>,
}

pub struct ReplicaSession {
    link: Link,
    /// False while responses are outstanding, and once the session is outdated.
    is_reusable: bool,
    /// The query that applied a client's settings, and the result of [`IS_SUITABLE`] under them.
    settings: Option<(Vec<u8>, Option<bool>)>,
    /// The client of the last query.
    pub client: Option<u64>,
    /// The number in each prepared statement's name, by its client and definition.
    statements: HashMap<(u64, Vec<u8>), usize>,
    prepared: usize,
    position: u64,
    catalog_version: i64,
    /// See [`session_defaults`].
    pub defaults: Option<i64>,
}

impl ReplicaSession {
    pub async fn open(server: Connection, mut startup: Startup) -> Result<Self, Reason> {
        // Closing the connection then cancels a query.
        startup.settings.push(("client_connection_check_interval".into(), "250ms".into()));
        let mut link = Link::open(server, &startup).await?;
        Ok(Self {
            defaults: session_defaults(&mut link.server).await?,
            link,
            is_reusable: true,
            settings: None,
            client: None,
            statements: HashMap::new(),
            prepared: 0,
            position: 0,
            catalog_version: 0,
        })
    }

    /// An idle server only sends something when it exits.
    pub fn is_reusable(&mut self) -> bool {
        self.is_reusable && self.link.server.read(&mut [0]).now_or_never().is_none()
    }

    pub fn has_settings_of(&self, read: &Read<'_>) -> bool {
        self.settings.as_ref().is_some_and(|(query, _)| *query == read.settings)
    }

    /// Applies the client's settings.
    pub async fn configure(&mut self, read: &Read<'_>) -> Result<(), Reason> {
        if !self.has_settings_of(read) || self.prepared >= MAX_STATEMENTS {
            (self.is_reusable, self.prepared, self.statements) = (false, 0, HashMap::new());
            self.client = None;
            self.link.query(b"DISCARD ALL");
            self.link.query(&read.settings);
            self.link.prepare("position", POSITION);
            self.link.prepare(
                "versions",
                &format!("SELECT {VERSION} || ' ' || {DEFAULTS} AS rung_reads"),
            );
            self.link.prepare("ahead", &AHEAD.replace("NEXT", NEXT).replace("VERSION", VERSION));
            self.link.prepare("", IS_SUITABLE);
            self.link.execute("", &[]);
            self.link.rows().await?;
            let is_suitable = match (self.link.rows().await, self.link.rows().await) {
                (_, Err(Reason::Unavailable)) => return Err(Reason::Unavailable),
                (applied, rows) => {
                    applied.and(rows).ok().and_then(|rows| Some(rows.first()? == "t"))
                }
            };
            (self.is_reusable, self.settings) = (true, Some((read.settings.clone(), is_suitable)));
        }
        match self.settings {
            Some((_, Some(false))) if read.is_in_transaction => Err(Reason::Transaction),
            Some((_, Some(_))) => Ok(()),
            _ => Err(Reason::Session),
        }
    }

    /// Waits until the replica shows every commit of the index.
    pub async fn catch_up(&mut self, index: &ReadIndex) -> Result<(), Reason> {
        let began = Instant::now();
        while self.position < index.position {
            self.is_reusable = false;
            self.link.execute("position", &[]);
            self.link.execute("versions", &[]);
            self.position = number(&self.link.rows().await?.concat())?;
            let versions = self.link.rows().await?.concat();
            let (catalog, defaults) = versions.split_once(' ').ok_or(Reason::Unavailable)?;
            if self.defaults != Some(number(defaults)?) {
                return Err(Reason::Session);
            }
            if self.catalog_version != number::<i64>(catalog)? {
                // A name may now refer to another object.
                self.statements.clear();
            }
            (self.is_reusable, self.catalog_version) = (true, number(catalog)?);
            match began.elapsed() {
                _ if self.position >= index.position => {}
                waited if waited > MAX_LAG => return Err(Reason::Lag),
                waited => sleep(waited / 4).await,
            }
        }
        Ok(())
    }

    /// Passes the client's response to `output` in parts.
    pub async fn run(
        &mut self,
        (client, read): (u64, &mut Read<'_>),
        index: &ReadIndex,
        mut output: impl FnMut(&[u8]) -> Result<(), Reason>,
    ) -> Result<Response, Reason> {
        if self.catalog_version != read.version {
            return Err(Reason::Schema);
        }
        self.is_reusable = false;
        let must_reset = self.client.replace(client).is_some_and(|last| last != client);
        if must_reset {
            self.link.query(&[RESET, &read.settings].concat());
        }
        // A statement that fails is prepared again under a new name.
        let key = read.definition().map(|it| (client, it.to_vec()));
        let known = key.as_ref().and_then(|it| self.statements.remove(it));
        self.prepared += usize::from(key.is_some() && known.is_none());
        let statement = known.unwrap_or(self.prepared);
        read.write(&statement.to_string(), known.is_none(), &mut self.link.output);
        let running = Vec::from_iter(index.running.iter().map(u64::to_string)).join(",");
        let (next, version) = (index.next.to_be_bytes(), read.version.to_be_bytes());
        self.link.execute("ahead", &[&next, format!("{{{running}}}").as_bytes(), &version]);
        if must_reset {
            self.link.rows().await?;
        }
        let mut has_failed = false;
        let last = loop {
            let (part, is_last) = self.link.part().await?;
            let passed = read.client_response(&part, &mut has_failed).and_then(|it| output(&it));
            if is_last {
                break passed;
            }
            passed?;
        };
        let ahead =
            self.link.rows().await?.into_iter().map(|id| id.parse().or(Err(Reason::Schema)));
        let ahead = ahead.collect::<Result<_, _>>()?;
        self.is_reusable = true;
        last?;
        self.statements.extend(key.map(|it| (it, statement)));
        Ok(Response { has_failed, ahead })
    }
}

fn number<T: std::str::FromStr>(text: &str) -> Result<T, Reason> {
    text.parse().map_err(|_| Reason::Unavailable)
}
