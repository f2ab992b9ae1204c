//! Decides from its words whether a statement has the same result on a replica.
//!
//! A word counts wherever it stands and in every schema, so a mistake favors the primary.

use std::collections::HashSet;
use std::time::Instant;

use super::Reason;
use crate::proxy::traces::{Words, is, unquoted};
use crate::server::probe::stateful_functions_query;

/// Changes with every object that can hide a function behind another name.
pub(super) const VERSION: &str = "SELECT coalesce(sum(pg_catalog.hashtext(object)), 0) FROM (
    SELECT xmin::text FROM pg_catalog.pg_proc WHERE oid >= 16384
    UNION ALL SELECT xmin::text FROM pg_catalog.pg_operator WHERE oid >= 16384
    UNION ALL SELECT xmin::text FROM pg_catalog.pg_cast WHERE oid >= 16384
    UNION ALL SELECT xmin::text FROM pg_catalog.pg_constraint WHERE contypid >= 16384
    UNION ALL SELECT made::text || (SELECT xmin FROM pg_catalog.pg_class WHERE oid = relation) FROM (
        SELECT xmin, ev_class FROM pg_catalog.pg_rewrite WHERE oid >= 16384
        UNION ALL SELECT xmin, polrelid FROM pg_catalog.pg_policy
        UNION ALL SELECT xmin, ftrelid FROM pg_catalog.pg_foreign_table) named (made, relation)
    ) objects (object)";

/// Returns the rows of [`Catalog::new`]. The functions that a replica may run are PostgreSQL's
/// own that are parallel safe and not volatile, and the immutable ones of extensions.
pub(super) fn query() -> String {
    let stateful = stateful_functions_query();
    format!(
        "SET LOCAL statement_timeout = 0; SET LOCAL jit = off; SET LOCAL search_path = pg_catalog;
        WITH rung_reads AS (
            SELECT oid, proname FROM pg_proc p WHERE NOT CASE
                WHEN oid < 16384 THEN provolatile <> 'v' AND proparallel = 's'
                ELSE provolatile = 'i' AND EXISTS (SELECT FROM pg_depend
                    WHERE classid = p.tableoid AND objid = p.oid AND deptype = 'e') END
        ) SELECT json_build_array(kind, name, definition) FROM (
            SELECT CASE WHEN oid < 16384 THEN 'call' ELSE 'name' END, proname, '' FROM rung_reads
            UNION SELECT 'name', relname, '' FROM pg_class
                WHERE relkind IN ('S', 'f') OR relpersistence = 'u'
            UNION SELECT 'operator', oprname, '' FROM pg_operator JOIN rung_reads f ON f.oid = oprcode
            UNION SELECT 'defined', relname, coalesce(pg_get_viewdef(oid), '') FROM pg_class
                WHERE relkind = 'v' AND relpersistence = 'p' AND relname !~ '^pg_' AND oid >= 16384
            UNION SELECT 'defined', relname, coalesce(pg_get_expr(polqual, polrelid), '')
                FROM pg_policy JOIN pg_class c ON c.oid = polrelid
            UNION SELECT 'defined', typname, coalesce(pg_get_expr(conbin, 0), '')
                FROM pg_constraint JOIN pg_type t ON t.oid = contypid
            UNION SELECT 'defined', typname, typbasetype::regtype::text FROM pg_type WHERE typtype = 'd'
            UNION SELECT 'defined', relname, inhrelid::regclass::text
                FROM pg_inherits JOIN pg_class c ON c.oid = inhparent WHERE relkind IN ('r', 'p')
            UNION SELECT 'all', '', '' FROM pg_cast c JOIN rung_reads f ON f.oid = castfunc
                WHERE c.oid >= 16384
            UNION SELECT 'all', '', '' FROM pg_proc
                WHERE oid >= 16384 AND concat(prosrc, proconfig) ~* 'synchronous_commit'
            UNION SELECT 'stateful', '', '' WHERE ({stateful}) = 1
        ) objects (kind, name, definition)"
    )
}

/// PostgreSQL truncates names at a character boundary between this length and 63 bytes.
const NAME_BYTES: usize = 60;

fn normalized(word: &[u8]) -> Vec<u8> {
    let name = unquoted(word);
    name[..name.len().min(NAME_BYTES)].to_ascii_lowercase()
}

/// Whether a word refers to the state of one server. That includes its clock: a replica's may be
/// behind a timestamp that the primary has just stored.
fn is_local(word: &[u8]) -> bool {
    match word {
        b"pg_catalog" | b"pg_typeof" => false,
        b"now"
        | b"'now'"
        | b"current_timestamp"
        | b"current_date"
        | b"current_time"
        | b"localtime"
        | b"localtimestamp"
        | b"statement_timestamp"
        | b"transaction_timestamp"
        | b"current_setting"
        | b"information_schema"
        | b"last_value"
        | b"is_called"
        | b"cmin"
        | b"cmax" => true,
        _ => word.starts_with(b"pg_") || word.starts_with(b"txid_"),
    }
}

/// Accepts a text that is one query, as far as that can be told without the catalog.
pub(crate) fn check_statement(text: &[u8]) -> Result<(), Reason> {
    let is_any = |word: &[u8], all: &[&str]| all.iter().any(|it| is(word, it));
    let mut words = Words::new(text);
    let first = words.next().unwrap_or_default();
    if is_any(first, &["begin", "start"]) {
        return Err(Reason::Transaction);
    }
    if !is_any(first, &["select", "with", "values", "table", "("])
        || words.any(|word| is_any(word, &["into", "update", "delete", "share"]))
    {
        return Err(Reason::NoQuery);
    }
    words.begin();
    if words.is_at_end() { Ok(()) } else { Err(Reason::Protocol) }
}

/// The names in one database whose use needs the primary.
#[derive(Debug)]
pub struct Catalog {
    pub(super) version: i64,
    pub loaded: Instant,
    names: HashSet<Vec<u8>>,
    /// PostgreSQL's functions count only before a parenthesis, because `age` is also a column name.
    calls: HashSet<Vec<u8>>,
    operators: Vec<String>,
    /// A cast may run any code unnamed, or a function may commit asynchronously.
    refuses_all: bool,
    /// A function may change a session's settings, which only a pool tracks.
    has_stateful_functions: bool,
}

impl Catalog {
    /// Each row is a kind, a name and a definition.
    pub(super) fn new(version: i64, mut rows: Vec<[String; 3]>) -> Self {
        let of = |kind: &'static str| rows.iter().filter(move |it| it[0] == kind).map(|it| &it[1]);
        // A doubled quote splits a name into several words.
        let key = |name: &String| {
            normalized(name.split('"').max_by_key(|it| it.len()).unwrap_or_default().as_bytes())
        };
        let mut catalog = Self {
            version,
            loaded: Instant::now(),
            names: of("name").map(key).collect(),
            calls: of("call").map(key).collect(),
            operators: of("operator").cloned().collect(),
            refuses_all: of("all").next().is_some(),
            has_stateful_functions: of("stateful").next().is_some(),
        };
        loop {
            let found = rows.extract_if(.., |it| catalog.needs_primary(it[2].as_bytes()));
            let found = Vec::from_iter(found.map(|it| key(&it[1])));
            if found.is_empty() {
                return catalog;
            }
            catalog.names.extend(found);
        }
    }

    fn needs_primary(&self, text: &[u8]) -> bool {
        let (mut signs, mut previous) = (String::new(), Vec::new());
        for word in Words::new(text).map(normalized) {
            if is_local(&word)
                || self.names.contains(&word)
                || word == b"(" && self.calls.contains(&previous)
            {
                return true;
            }
            signs.push(if let [sign] = word[..] { sign.into() } else { ' ' });
            previous = word;
        }
        // `U&"..."` spells a name with escapes.
        signs.contains("u&") || self.operators.iter().any(|it| signs.contains(it))
    }

    /// Accepts a query that names nothing that needs the primary.
    pub fn check(&self, text: &[u8], is_pooled: bool) -> Result<(), Reason> {
        if self.has_stateful_functions && !is_pooled {
            Err(Reason::Session)
        } else if self.refuses_all || self.needs_primary(text) {
            Err(Reason::Name)
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_single_queries_without_unsafe_names_are_accepted() {
        let rows = [
            ["defined", "outer_view", "SELECT * FROM inner_view;"],
            ["defined", "inner_view", "SELECT public.audit(1);"],
            ["defined", "plain", "SELECT lower(name) FROM users;"],
            ["defined", "notes", "tenant = current_setting('app.tenant')"],
            ["name", "Audit", ""],
            ["call", "age", ""],
            ["operator", "<%", ""],
        ];
        let catalog = Catalog::new(0, rows.map(|row| row.map(str::to_owned)).into());
        for (text, expected) in [
            ("/* audit */ SELECT 'audit <%', \"update\" FROM plain; -- end", None),
            ("(select 1 < 2 % 3) union table plain", None),
            ("select t.age from t", None),
            ("select age (xmin) from t", Some(Reason::Name)),
            ("BEGIN READ ONLY", Some(Reason::Transaction)),
            ("select * from plain for key share", Some(Reason::NoQuery)),
            ("with a as (delete from t) select 1", Some(Reason::NoQuery)),
            ("select 1; select 2", Some(Reason::Protocol)),
            ("select * from Outer_View", Some(Reason::Name)),
            ("table \"notes\"", Some(Reason::Name)),
            ("select a <% b", Some(Reason::Name)),
            ("select --\r pg_backend_pid()", Some(Reason::Name)),
            ("select U&\"\\0041udit\"()", Some(Reason::Name)),
        ] {
            let checked =
                check_statement(text.as_bytes()).and(catalog.check(text.as_bytes(), false));
            assert_eq!(checked.err(), expected, "{text}");
        }
    }
}
