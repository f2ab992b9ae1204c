//! Asks the server what a pooled client's session holds.
//!
//! The text of a statement only raises a suspicion. The client stays pinned for what the server
//! confirms, and for settings whose names are unknown: `pg_settings` omits custom ones.

use std::collections::BTreeSet;
use std::io;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::pooled::{close, execute, parse, words};
use super::{MAX_KEPT, Memory, put};
use crate::proxy::relay::Relay;
use crate::proxy::traces::{Tie, is_plain_setting};
use crate::server::probe::{CHANGES_STATE, FUNCTIONS};
use crate::server::wire::{HEADER, header};

/// A simple query would drop the client's unnamed statement.
const STATEMENT: &str = "rung.inspect";

/// The ties that the server can confirm, each with a query that returns a row if it does.
const HELD: [(Tie, &str); 4] = [
    (
        Tie::Temporary,
        "pg_depend WHERE refclassid = 'pg_catalog.pg_namespace'::regclass \
                      AND refobjid = pg_my_temp_schema()",
    ),
    (Tie::Lock, "pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()"),
    (Tie::Listens, "pg_listening_channels()"),
    (Tie::Cursor, "pg_cursors WHERE is_holdable"),
];
const NAMES_SETTING: &str =
    r#"$re$(?:set_config\s*\(\s*'|\m(?:re)?set\s+(?:session\s+)?)(\w+\.[\w.]+)$re$"#;
const HIDES_NAME: &str = r#"$re$(?x) set_config(?!\s*\(\s*'[\w.]+'\s*,) | \mexecute\M
    | \mset\s+(session\s+)?[\w.]*(["$/]|\s\.|\.\s) | \mprepare\M$re$"#;

/// Whether a statement of a pinned client may release what it holds.
pub(super) fn may_release(text: &[u8]) -> bool {
    words(text).any(|word| {
        matches!(&word[..], b"close" | b"unlisten" | b"drop" | b"discard")
            || word.starts_with(b"pg_advisory_unlock")
    })
}

impl Memory {
    /// A query whose rows are a tie that remains, or `NAME=HEX` for a setting.
    fn inspection(&mut self) -> Option<String> {
        let is_due = std::mem::take(&mut self.pooled.as_mut()?.needs_inspection);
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
                         UNION SELECT 'role'"
            .to_owned();
        if has(Tie::Function) {
            let functions = format!("FROM ({FUNCTIONS}) f WHERE source ~* {CHANGES_STATE}");
            parts
                .push(format!("(SELECT 'Setting' {functions} AND source ~* {HIDES_NAME} LIMIT 1)"));
            names += &format!(
                " UNION SELECT (regexp_matches(lower(source), {NAMES_SETTING}, 'g'))[1] {functions}"
            );
        }
        if has(Tie::Function) || has(Tie::Configuration) {
            let known = self.settings.iter().map(|(name, _)| name).chain(&self.configured);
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
        let ties = HELD.iter().map(|(tie, _)| *tie).chain([Tie::Setting]);
        self.ties = BTreeSet::from_iter(ties.filter(|tie| rows.contains(&format!("{tie:?}"))));
        let settings = Vec::from_iter(rows.iter().filter_map(|row| row.split_once('=')));
        if !settings.is_empty() {
            self.settings.retain(|(name, _)| &**name == b"authorization");
        }
        for (name, value) in settings {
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
pub async fn inspect_session<S>(server: &mut S, relay: &Relay) -> io::Result<Vec<u8>>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let Some(query) = relay.memory().inspection() else { return Ok(Vec::new()) };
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
            b'S' => relay.memory().pooled.iter_mut().for_each(|it| it.report_later(&body)),
            _ => {}
        }
    }
    if !has_failed {
        relay.memory().apply_inspection(&rows);
    }
    Ok(for_client)
}
