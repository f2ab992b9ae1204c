//! A session on a replica, which the clients with the same startup parameters share.

use std::collections::HashMap;
use std::io;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use futures_util::FutureExt;
use tokio::io::AsyncReadExt;
use tokio::time::sleep;

use super::link::{Link, MAX_RESPONSE_BYTES, value};
use super::{Catalog, Read, ReadIndex, Reason, catalog};
use crate::proxy::session::exchange;
use crate::server::cluster::Connection;
use crate::server::wire::{Startup, put};

const MAX_LAG: Duration = Duration::from_millis(100);
/// A session is reset once it has prepared this many of its clients' statements.
const MAX_STATEMENTS: usize = 256;
/// Changes with `ALTER DATABASE ... SET` and `ALTER ROLE ... SET`, which apply to new sessions.
const DEFAULTS: &str = "SELECT coalesce(sum(pg_catalog.hashtext(setconfig::text)), 0) AS rung_reads \
                        FROM pg_catalog.pg_db_role_setting";
const POSITION: &str = "SELECT pg_catalog.pg_last_wal_replay_lsn() - '0/0'";
/// The commits here that a snapshot of the primary lacks. The subqueries hide the parameters from
/// the planner, which would otherwise plan every execution.
const AHEAD: &str = "SELECT id AS rung_reads FROM (
        SELECT pg_catalog.generate_series((SELECT $1::int8), NEXT - 1)
        UNION ALL SELECT pg_catalog.unnest((SELECT $2::text::int8[]))) ids (id)
    WHERE CASE WHEN id < NEXT THEN pg_catalog.txid_status(id) = 'committed' END";
const NEXT: &str = "pg_catalog.txid_snapshot_xmax(pg_catalog.txid_current_snapshot())";
/// With a timeout for idle sessions, the client's session on the primary would expire. The last
/// two conditions let the node split a query into words.
const IS_SUITABLE: &str = "SELECT current_setting('synchronous_commit') <> 'off'
    AND current_setting('idle_session_timeout') = '0'
    AND current_setting('client_encoding') IN ('UTF8', 'SQL_ASCII')
    AND current_setting('standard_conforming_strings') = 'on' AS rung_reads";

/// Identifies the default settings with which a new session has begun.
pub async fn session_defaults(server: &mut Connection) -> io::Result<Option<i64>> {
    let mut query = BytesMut::new();
    put(&mut query, b'Q', &[DEFAULTS.as_bytes(), b"\0"].concat());
    Ok(exchange(server, &query).await?.first().and_then(|row| value(row).parse().ok()))
}

pub struct Response {
    pub messages: BytesMut,
    pub has_failed: bool,
    /// Transactions that the query may have seen, and that its read index lacks.
    pub ahead: Vec<u64>,
}

pub struct ReplicaSession {
    link: Link,
    /// False while responses are outstanding, and once the session is outdated.
    is_reusable: bool,
    /// The query that applied a client's settings, and whether a replica can serve under them.
    settings: Option<(Vec<u8>, bool)>,
    /// The number in each prepared statement's name, by its definition.
    statements: HashMap<Vec<u8>, usize>,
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
            let version = catalog::VERSION;
            self.link.query(b"DISCARD ALL");
            self.link.query(&read.settings);
            self.link.prepare("position", POSITION);
            self.link.prepare("versions", &format!("SELECT ({version}) || ' ' || ({DEFAULTS})"));
            self.link.prepare("ahead", &AHEAD.replace("NEXT", NEXT));
            self.link.prepare("", IS_SUITABLE);
            self.link.execute("", &[]);
            self.link.rows().await?;
            let is_suitable = match (self.link.rows().await, self.link.rows().await) {
                (_, Err(Reason::Unavailable)) => return Err(Reason::Unavailable),
                (applied, rows) => applied.and(rows).is_ok_and(|rows| rows == ["t"]),
            };
            (self.is_reusable, self.settings) = (true, Some((read.settings.clone(), is_suitable)));
        }
        if let Some((_, true)) = self.settings { Ok(()) } else { Err(Reason::Session) }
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
            (self.is_reusable, self.catalog_version) = (true, number(catalog)?);
            match began.elapsed() {
                _ if self.position >= index.position => {}
                waited if waited > MAX_LAG => return Err(Reason::Lag),
                waited => sleep(waited / 4).await,
            }
        }
        Ok(())
    }

    /// Whether the catalog was current at the last [`Self::catch_up`].
    pub fn agrees_with(&self, catalog: &Catalog) -> bool {
        self.catalog_version == catalog.version
    }

    pub async fn catalog(&mut self) -> Result<Catalog, Reason> {
        self.is_reusable = false;
        self.link.query(catalog::query().as_bytes());
        let rows = self.link.rows().await.map_err(|_| Reason::Unavailable)?;
        let rows =
            rows.iter().map(|row| serde_json::from_str(row).map_err(|_| Reason::Unavailable));
        self.is_reusable = true;
        Ok(Catalog::new(self.catalog_version, rows.collect::<Result<_, _>>()?))
    }

    pub async fn run(&mut self, read: &Read<'_>, index: &ReadIndex) -> Result<Response, Reason> {
        self.is_reusable = false;
        // A statement that fails is prepared again under a new name.
        let known = read.definition().and_then(|it| self.statements.remove(it));
        self.prepared += usize::from(read.definition().is_some() && known.is_none());
        let statement = known.unwrap_or(self.prepared);
        read.write(&statement.to_string(), known.is_none(), &mut self.link.output);
        let running = Vec::from_iter(index.running.iter().map(u64::to_string)).join(",");
        self.link
            .execute("ahead", &[&index.next.to_be_bytes(), format!("{{{running}}}").as_bytes()]);
        let response = self.link.response(MAX_RESPONSE_BYTES).await?;
        let ahead =
            self.link.rows().await?.iter().map(|id| number(id)).collect::<Result<_, _>>()?;
        self.is_reusable = true;
        let (messages, has_failed) = read.client_response(&response)?;
        self.statements.extend(read.definition().map(|it| (it.to_vec(), statement)));
        Ok(Response { messages, has_failed, ahead })
    }
}

fn number<T: std::str::FromStr>(text: &str) -> Result<T, Reason> {
    text.parse().map_err(|_| Reason::Unavailable)
}
