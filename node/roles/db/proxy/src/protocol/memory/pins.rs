//! Asks the server what the session of a pooled or routed client holds.
//!
//! The text of a statement only raises a suspicion. The client stays pinned for what the server
//! confirms, and for settings whose names are unknown: `pg_settings` omits custom ones.

use std::collections::BTreeSet;
use std::io;

use bytes::BytesMut;
use rung_postgres::wire::{HEADER, header};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::pooled::{close, execute, parse, words};
use super::{MAX_KEPT, MAX_SETTINGS, Memory, put, split};
use crate::protocol::catalog::Catalog;
use crate::protocol::classifier::{Effects, Tie, Uses, is, is_plain_setting};
use crate::protocol::relay::Relay;

/// A simple query would drop the client's unnamed statement.
const STATEMENT: &str = "rung.inspect";

/// The ties that the server can confirm, each with a query that returns a row if it does.
const HELD: [(Tie, &str); 5] = [
    (
        Tie::Temporary,
        "pg_depend WHERE refclassid = 'pg_catalog.pg_namespace'::regclass \
                      AND refobjid = pg_my_temp_schema()",
    ),
    (Tie::Lock, "pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()"),
    (Tie::Listens, "pg_listening_channels()"),
    (Tie::Cursor, "pg_cursors WHERE is_holdable"),
    (Tie::Statement, "pg_prepared_statements WHERE from_sql"),
];

/// The code that a session may have run.
#[derive(Debug, Default)]
pub(super) struct CodeUse {
    /// The statements since the last [`Memory::judge`], and the earlier ones of an unpooled client.
    pub recent: Uses,
    earlier: Uses,
    /// The schema's version before the recent statements.
    pub version: Option<i64>,
    /// What the session holds may have changed.
    pub needs_inspection: bool,
}

/// Whether a statement of a pinned client may release what it holds.
pub(super) fn may_release(text: &[u8]) -> bool {
    words(text).any(|word| {
        matches!(&word[..], b"close" | b"unlisten" | b"drop" | b"discard")
            || word.starts_with(b"pg_advisory_unlock")
    })
}

impl Memory {
    pub(super) fn track_uses(&mut self, kind: u8, body: &[u8]) {
        let text = match (kind, split(body)) {
            (b'Q', (text, _)) => text,
            (b'P', (_, rest)) => split(rest).0,
            // Other clients never forget the names in a Parse.
            (b'B', (_, rest)) if self.pooled.is_some() || self.is_routed => {
                let name = split(rest).0;
                let is_new = self.next.iter().any(|it| it.step_for(name).is_some());
                let parse = self.statements.get(name).filter(|_| !is_new);
                split(split(parse.and_then(|it| it.get(HEADER..)).unwrap_or_default()).1).0
            }
            _ => return,
        };
        if kind == b'Q'
            && is(text.strip_suffix(b";").unwrap_or(text), "discard all")
            && self.is_between()
        {
            (self.code.recent, self.code.earlier) = Default::default();
        }
        let differs =
            |name: &[u8], usual: &[u8]| self.reported.get(name).is_some_and(|it| **it != *usual);
        self.code.recent.is_unknown |= !text.is_ascii() && differs(b"client_encoding", b"UTF8")
            || text.contains(&b'\\') && differs(b"standard_conforming_strings", b"on");
        self.code.recent.add(text);
    }

    /// Whether the statements so far may have had one of these effects.
    pub(crate) fn may_have(&self, effects: Effects, catalog: &Catalog) -> bool {
        (catalog.effects(&self.code.recent) | catalog.effects(&self.code.earlier)).has_any(effects)
    }

    /// Whether the catalog describes the schema on which a pooled client's transaction ran.
    pub fn ran_on(&self, catalog: &Catalog) -> bool {
        let is_pinned = self.pooled.as_ref().is_some_and(|it| it.is_pinned);
        self.code.recent.is_empty()
            || !is_pinned
                && self.code.version == catalog.version
                && !self.code.recent.effects.has_any(Effects::CATALOG)
    }

    /// Ties the session until its inspection, unless the recent statements are known to be harmless.
    fn judge(&mut self, catalog: &Catalog) {
        let CodeUse { recent, earlier, version, .. } = &mut self.code;
        let has_changed = std::mem::replace(version, catalog.version) != catalog.version;
        if self.pooled.is_none() {
            earlier.merge(recent);
        }
        let uses = if has_changed && self.pooled.is_none() { &*earlier } else { &*recent };
        let effects = catalog.effects(uses);
        let is_suspect = !uses.is_empty() && (has_changed || effects.has_any(Effects::SESSION));
        let free = (MAX_SETTINGS / 2).saturating_sub(self.configured.len());
        self.configured.extend(recent.settings.iter().take(free).map(|name| name[..].into()));
        recent.clear();
        if is_suspect {
            let is_unnamed = effects.has_any(Effects::SESSION) && effects.has_any(Effects::UNNAMED);
            self.tie_until_inspected(if is_unnamed { Tie::Setting } else { Tie::Function });
        }
    }

    pub fn tie_until_inspected(&mut self, tie: Tie) {
        self.ties.insert(tie);
        self.code.needs_inspection = true;
    }

    /// A query whose rows are a tie that remains, or `NAME=HEX` for a setting.
    fn inspection(&mut self, catalog: &Catalog) -> Option<String> {
        self.judge(catalog);
        let is_due = std::mem::take(&mut self.code.needs_inspection);
        let has = |tie| self.ties.contains(&tie);
        if !is_due || self.ties.is_empty() || has(Tie::Setting) || has(Tie::Statement) {
            return None;
        }
        let held = HELD.iter().filter(|(tie, _)| has(*tie) || has(Tie::Function));
        let confirm = |(tie, from): &(Tie, &str)| {
            format!("(SELECT '{tie:?}' FROM pg_catalog.{from} LIMIT 1)")
        };
        let mut parts = Vec::from_iter(held.map(confirm));
        let mut names = "SELECT name FROM pg_catalog.pg_settings WHERE source = 'session' \
                         AND name !~ '^(application_name|transaction_[dir])' UNION SELECT 'role'"
            .to_owned();
        if has(Tie::Function) || has(Tie::Configuration) {
            let known = self.settings.iter().map(|(name, _)| name).chain(&self.configured);
            let known = known.map(|it| &it[..]).chain(catalog.settings.iter().map(|it| &it[..]));
            for name in known.filter(|name| name.contains(&b'.')) {
                let name = str::from_utf8(name).ok().filter(|_| is_plain_setting(name))?;
                names += &format!(" UNION SELECT '{name}'");
            }
            // The role comes last, because it may lack the right to change the others.
            parts.push(format!(
                "(SELECT lower(name) || '=' || encode(convert_to(value, 'UTF8'), 'hex') \
                 FROM ({names}) names, current_setting(name, true) value \
                 WHERE value IS NOT NULL ORDER BY name = 'role', name)"
            ));
        }
        Some(parts.join(" UNION ALL "))
    }

    fn apply_inspection(&mut self, rows: &[String]) {
        let ties = HELD.iter().map(|(tie, _)| *tie);
        self.ties = BTreeSet::from_iter(ties.filter(|tie| rows.contains(&format!("{tie:?}"))));
        let settings = Vec::from_iter(rows.iter().filter_map(|row| row.split_once('=')));
        let had_role = self.settings.iter().any(|(name, _)| &**name == b"role");
        if !settings.is_empty() {
            self.settings.retain(|(name, _)| &**name == b"authorization");
        }
        // The value is `none`, whose restoration would only cost a statement.
        for (name, value) in
            settings.into_iter().filter(|it| had_role || *it != ("role", "6e6f6e65"))
        {
            if !is_plain_setting(name.as_bytes()) {
                self.ties.insert(Tie::Setting);
                continue;
            }
            let value = format!("convert_from(decode('{value}', 'hex'), 'UTF8')");
            let statement = format!("SELECT pg_catalog.set_config('{name}', {value}, false)");
            self.set((name.as_bytes().into(), statement.into_bytes().into()));
        }
    }
}

/// Updates the ties and settings of an idle client, if they may have changed. If the query fails,
/// the client stays pinned. Returns the messages that arrived for the client meanwhile.
///
/// # Errors
/// When the connection is lost.
pub async fn inspect_session<S>(
    server: &mut S,
    relay: &Relay,
    catalog: &Catalog,
) -> io::Result<Vec<u8>>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let Some(query) = relay.memory().inspection(catalog) else { return Ok(Vec::new()) };
    let mut request = BytesMut::new();
    close(&mut request, STATEMENT.as_bytes());
    parse(&mut request, STATEMENT.as_bytes(), query.as_bytes());
    execute(&mut request, STATEMENT, &[]);
    close(&mut request, STATEMENT.as_bytes());
    put(&mut request, b'S', b"");
    server.write_all(&request).await?;
    server.flush().await?;
    let (mut rows, mut for_client, mut has_failed) = (Vec::new(), Vec::new(), false);
    // Exact reads, because a notification may follow the response.
    let mut head = [0; HEADER];
    while head[0] != b'Z' {
        server.read_exact(&mut head).await?;
        let length = header(&head).ok().flatten().map(|(_, length)| length);
        let length = length.filter(|it| it + for_client.len() <= 64 * MAX_KEPT);
        let mut body = vec![0; length.ok_or(io::ErrorKind::InvalidData)?];
        server.read_exact(&mut body).await?;
        match head[0] {
            // The column count and the value's length come first.
            b'D' => rows.extend(body.get(6..).map(|it| String::from_utf8_lossy(it).into_owned())),
            b'E' => has_failed = true,
            b'A' => for_client.extend(head.iter().chain(&body)),
            b'S' if relay.memory().pooled.is_none() => {
                relay.memory().note(b'S', &body);
                for_client.extend(head.iter().chain(&body));
            }
            b'S' => relay.memory().pooled.iter_mut().for_each(|it| it.report_later(&body)),
            _ => {}
        }
    }
    if !has_failed {
        relay.memory().apply_inspection(&rows);
    }
    Ok(for_client)
}
