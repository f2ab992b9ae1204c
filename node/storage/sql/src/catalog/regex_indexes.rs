//! Releases up to 0.3.0 matched some regular expressions differently, so their indexes on such
//! expressions can hold outdated entries. Statements bypass these indexes until they are rebuilt.

use rusqlite::Connection;

/// The prefix of every SQLite function that matches a regular expression.
const FUNCTION: &str = "rung_regexp";
pub(crate) const REINDEX: &str = r#"SELECT printf('REINDEX main."%w"', name) FROM sqlite_schema
    WHERE type = 'index' AND instr(sql, 'rung_regexp')"#;

/// The state of a database's indexes on regular expressions.
#[derive(Clone, Debug, Default)]
pub(crate) enum RegexIndexes {
    #[default]
    Absent,
    Current,
    Outdated {
        /// All views as common table expressions, if any of them uses a regular expression.
        views: Vec<String>,
    },
}

impl RegexIndexes {
    pub fn load(connection: &Connection) -> rusqlite::Result<Self> {
        if strings(connection, REINDEX)?.is_empty() {
            return Ok(Self::Absent);
        }
        if is_migrated(connection)? {
            return Ok(Self::Current);
        }
        let mut views = strings(connection, "SELECT sql FROM sqlite_schema WHERE type = 'view'")?;
        if !views.iter().any(|view| view.contains(FUNCTION)) {
            views.clear();
        }
        Ok(Self::Outdated { views: views.iter().filter_map(|view| view_as_cte(view)).collect() })
    }

    /// A migration does not change the catalog's version, so it is detected separately.
    pub fn has_changed(&self, connection: &Connection) -> rusqlite::Result<bool> {
        match self {
            Self::Absent => Ok(false),
            Self::Current => Ok(!is_migrated(connection)?),
            Self::Outdated { .. } => is_migrated(connection),
        }
    }

    /// Rewrites a translated statement so that SQLite reads no outdated index entry.
    pub fn bypass_outdated(&self, sql: String) -> String {
        let Self::Outdated { views } = self else { return sql };
        // The common table expressions shadow the stored views, which cannot be rewritten.
        without_index_matches(&match (views.join(", "), sql.strip_prefix("WITH ")) {
            (views, _) if views.is_empty() => sql.clone(),
            (views, Some(rest)) => format!("WITH {views}, {rest}"),
            (views, None) => format!("WITH {views} {sql}"),
        })
    }
}

/// Adds a unary plus to each function's first argument. That leaves its value unchanged, but the
/// call no longer equals an indexed expression. Conflict targets must still equal theirs.
fn without_index_matches(sql: &str) -> String {
    let (mut result, mut copied) = (String::new(), 0);
    let (mut is_in_name, mut is_in_target) = (false, false);
    for offset in unquoted_offsets(sql) {
        let rest = &sql[offset..];
        is_in_target =
            rest.starts_with(" ON CONFLICT ") || is_in_target && !rest.starts_with(" DO ");
        is_in_name |= !is_in_target && rest.starts_with(FUNCTION);
        if is_in_name && rest.starts_with('(') {
            result.extend([&sql[copied..=offset], "+"]);
            (copied, is_in_name) = (offset + 1, false);
        }
    }
    result + &sql[copied..]
}

fn view_as_cte(create: &str) -> Option<String> {
    let view = create.strip_prefix("CREATE VIEW ")?;
    unquoted_offsets(view).find_map(|offset| {
        let (head, rest) = view.split_at(offset);
        Some(format!("{head} AS NOT MATERIALIZED ({})", rest.strip_prefix(" AS ")?))
    })
}

/// The offsets of the characters outside string literals and quoted identifiers.
pub(crate) fn unquoted_offsets(sql: &str) -> impl Iterator<Item = usize> {
    let mut quote = None;
    sql.char_indices().filter_map(move |(offset, character)| {
        match (quote, character) {
            (None, '\'' | '"') => quote = Some(character),
            (None, _) => return Some(offset),
            (Some(_), _) => quote = quote.filter(|open| *open != character),
        }
        None
    })
}

pub(crate) fn strings(connection: &Connection, query: &str) -> rusqlite::Result<Vec<String>> {
    connection.prepare_cached(query)?.query_map([], |row| row.get(0))?.collect()
}

pub(crate) fn is_migrated(connection: &Connection) -> rusqlite::Result<bool> {
    connection.prepare_cached("SELECT 1 FROM _rung_meta WHERE key = 'regex_indexes'")?.exists([])
}
