//! What a statement leaves behind in its session, as far as its text tells.
//!
//! A session can go on with another server if that server can be given the same. What
//! functions do inside is not seen here; the [catalog](crate::protocol::catalog) knows that.

use rung_postgres::words::{Words, is, unquoted};

/// What keeps a session on its server.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Tie {
    Temporary,
    Lock,
    Listens,
    Cursor,
    Setting,
    /// The client has called `set_config` with known names, whose values were not read yet.
    Configuration,
    Statement,
    Transaction,
    Function,
}

impl Tie {
    /// What the session has, in words.
    pub fn text(self) -> &'static str {
        match self {
            Self::Temporary => "temporary tables",
            Self::Lock => "advisory locks",
            Self::Listens => "LISTEN registrations",
            Self::Cursor => "cursors WITH HOLD",
            Self::Setting | Self::Configuration => "settings that cannot be restored",
            Self::Statement => "prepared statements that cannot be restored",
            Self::Transaction => "an open transaction",
            Self::Function => "state that a function of the database may have changed",
        }
    }
}

/// One thing that a statement does to its session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Trace {
    /// It changes a setting, and doing it again has the same result.
    Set {
        name: Box<[u8]>,
        statement: Box<[u8]>,
    },
    /// It changes a setting until the transaction ends.
    SetLocal,
    /// It may change this setting to a value that only the server knows.
    Configure(Box<[u8]>),
    ResetAll,
    Bind(Tie),
    Free(Tie),
    /// A prepared statement is no more.
    Forget(Box<[u8]>),
    ForgetAll,
    Commit,
    Rollback,
    RollbackTo,
    DiscardAll,
    /// It may commit on its way, so a part of it can last when the server ends.
    Lasts,
}

/// Settings of which a server tells whenever they change, and that can be made again by that.
pub const REPORTED: [&str; 7] = [
    "application_name",
    "client_encoding",
    "DateStyle",
    "default_transaction_read_only",
    "IntervalStyle",
    "standard_conforming_strings",
    "TimeZone",
];

/// What the statements of a text leave behind, in their order.
pub fn traces(text: &[u8]) -> Vec<Trace> {
    let (mut words, mut found) = (Words::new(text), Vec::new());
    while !words.is_at_end() {
        statement(&mut words, &mut found);
    }
    found
}

fn is_temporary(word: &[u8]) -> bool {
    is(word, "temp") || is(word, "temporary")
}

/// Statements that are done whole or not at all, when nothing else was asked for.
const WHOLE: [&str; 32] = [
    "select",
    "insert",
    "update",
    "delete",
    "merge",
    "values",
    "table",
    "with",
    "begin",
    "start",
    "commit",
    "end",
    "rollback",
    "abort",
    "savepoint",
    "release",
    "set",
    "reset",
    "show",
    "fetch",
    "move",
    "close",
    "declare",
    "listen",
    "unlisten",
    "notify",
    "deallocate",
    "discard",
    "lock",
    "explain",
    "prepare",
    "execute",
];

/// What can stand between CREATE and what is created.
fn is_before_kind(word: &[u8]) -> bool {
    ["or", "replace", "global", "local"].iter().any(|it| is(word, it))
}

/// Reads a statement and the semicolon that ends it.
fn statement(words: &mut Words<'_>, found: &mut Vec<Trace>) {
    let begin = words.begin();
    let Some(first) = words.next() else { return };
    if is(first, "set") || is(first, "reset") {
        return found.extend(setting(words, begin, is(first, "reset")));
    }
    if !WHOLE.iter().any(|it| is(first, it)) {
        found.push(Trace::Lasts);
    }
    match first.to_ascii_lowercase().as_slice() {
        b"discard" => found.extend(discard(words)),
        b"listen" => found.push(Trace::Bind(Tie::Listens)),
        b"unlisten" => found.extend(words.follows("*").then_some(Trace::Free(Tie::Listens))),
        b"close" => found.extend(words.follows("all").then_some(Trace::Free(Tie::Cursor))),
        b"deallocate" => found.extend(deallocate(words)),
        b"rollback" | b"abort" => {
            let is_whole = !words.any(|word| is(word, "to"));
            found.push(if is_whole { Trace::Rollback } else { Trace::RollbackTo });
        }
        b"commit" | b"end" => found.push(Trace::Commit),
        b"prepare" if !words.follows("transaction") => {
            // Every EXECUTE repeats what it calls.
            found.push(Trace::Bind(Tie::Statement));
        }
        b"execute" => found.push(Trace::Bind(Tie::Statement)),
        b"load" | b"do" => found.push(Trace::Bind(Tie::Setting)),
        b"update" if words.clone().take(4).any(|word| is(unquoted(word), "pg_settings")) => {
            found.push(Trace::Bind(Tie::Setting));
        }
        b"declare" => {
            let mut before: &[u8] = b"";
            for word in words.clone() {
                if is(word, "hold") && is(before, "with") {
                    found.push(Trace::Bind(Tie::Cursor));
                }
                before = word;
            }
        }
        b"create" if words.clone().find(|word| !is_before_kind(word)).is_some_and(is_temporary) => {
            found.push(Trace::Bind(Tie::Temporary));
        }
        _ => {}
    }
    calls(words, found);
}

/// What the rest of a statement calls.
fn calls(words: &mut Words<'_>, found: &mut Vec<Trace>) {
    while let Some(word) = words.next() {
        let word = unquoted(word);
        // Most words are not looked at twice.
        match (word.len(), word[0] | 0x20) {
            (4, b'i') if is(word, "into") && words.clone().next().is_some_and(is_temporary) => {
                found.push(Trace::Bind(Tie::Temporary));
            }
            (7, b'p') if is(word, "pg_temp") => found.push(Trace::Bind(Tie::Temporary)),
            (10, b's') if is(word, "set_config") => found.extend(set_config(words.clone())),
            (16.., b'p') => found.extend(lock(word)),
            _ => {}
        }
    }
}

pub(super) fn lock(word: &[u8]) -> Option<Trace> {
    let locks = ["pg_advisory_lock", "pg_advisory_lock_shared"];
    let tries = ["pg_try_advisory_lock", "pg_try_advisory_lock_shared"];
    if is(word, "pg_advisory_unlock_all") {
        return Some(Trace::Free(Tie::Lock));
    }
    locks.iter().chain(&tries).any(|it| is(word, it)).then_some(Trace::Bind(Tie::Lock))
}

/// Reads the arguments of `set_config`. A setting that the server reports leaves no trace.
pub(super) fn set_config(mut words: Words<'_>) -> Option<Trace> {
    if !words.follows("(") {
        // It is a name of something else.
        return None;
    }
    let name = words.next().unwrap_or_default();
    let name = name.strip_prefix(b"'").and_then(|name| name.strip_suffix(b"'"));
    let is_reported = name.is_some_and(|name| REPORTED.iter().any(|it| is(name, it)));
    let is_literal = words.follows(",");
    if is_reported && is_literal {
        return None;
    }
    let (mut depth, mut last): (usize, [&[u8]; 2]) = (1, [b"", b""]);
    for word in words {
        match word {
            b"(" => depth += 1,
            b")" if depth == 1 => break,
            b")" => depth -= 1,
            _ => {}
        }
        last = [last[1], word];
    }
    let is_local = last[0] == b"," && is(last[1], "true");
    Some(match name.filter(|name| is_literal && is_plain_setting(name)) {
        _ if is_local => Trace::SetLocal,
        Some(name) => Trace::Configure(name.to_ascii_lowercase().into()),
        None => Trace::Bind(Tie::Setting),
    })
}

/// Whether the name of a setting needs no quoting.
pub fn is_plain_setting(name: &[u8]) -> bool {
    (1..=200).contains(&name.len())
        && name.iter().all(|byte| byte.is_ascii_alphanumeric() || b"._".contains(byte))
}

fn setting(words: &mut Words<'_>, begin: usize, resets: bool) -> Option<Trace> {
    let mut name = words.next()?;
    if is(name, "session") {
        name = words.next()?;
    }
    let name_begin = words.at - name.len();
    while words.follows(".") {
        words.next()?;
    }
    let name = &words.text[name_begin..words.at];
    let (mut end, mut last) = (words.at, name);
    while let Some(word) = words.next() {
        (end, last) = (words.at, word);
    }
    let statement = &words.text[begin..end];
    match resets {
        true if is(name, "all") => Some(Trace::ResetAll),
        false if is(name, "local") => Some(Trace::SetLocal),
        false if is(name, "transaction") || is(name, "constraints") => None,
        // FROM CURRENT takes a value that only this server knows.
        false if is(last, "current") => Some(Trace::Bind(Tie::Setting)),
        _ => {
            // These statements add up instead of replacing each other.
            let name = if is(name, "characteristics") { statement } else { name };
            let name = unquoted(name).to_ascii_lowercase().into();
            Some(Trace::Set { name, statement: statement.into() })
        }
    }
}

fn discard(words: &mut Words<'_>) -> Option<Trace> {
    match words.next()? {
        what if is(what, "all") => Some(Trace::DiscardAll),
        what if is_temporary(what) => Some(Trace::Free(Tie::Temporary)),
        _ => None,
    }
}

fn deallocate(words: &mut Words<'_>) -> Option<Trace> {
    let mut name = words.next()?;
    if is(name, "prepare") {
        name = words.next()?;
    }
    if is(name, "all") {
        return Some(Trace::ForgetAll);
    }
    let quoted = name.strip_prefix(b"\"").and_then(|name| name.strip_suffix(b"\""));
    let name = quoted.map_or_else(|| name.to_ascii_lowercase(), <[u8]>::to_vec);
    Some(Trace::Forget(name.into()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn set(name: &str, statement: &str) -> Trace {
        Trace::Set { name: name.as_bytes().into(), statement: statement.as_bytes().into() }
    }

    #[test]
    fn statements_about_rows_leave_nothing() {
        for text in [
            "",
            " ; ;",
            "SELECT temp, hold FROM set_config WHERE a = 'x; SET y = 1' -- ; SET z = 1",
            "INSERT INTO t VALUES ($1, $q$; LISTEN x$q$, E'\\'; LISTEN x', \"; LISTEN x\")",
            "/* SET a = 1; */ UPDATE t SET a = pg_advisory_xact_lock(1)",
            "BEGIN; SET TRANSACTION READ ONLY; SET CONSTRAINTS ALL DEFERRED",
            "SELECT set_config('timezone', 'UTC', false), * FROM pg_settings",
            "PREPARE TRANSACTION 'x'",
            "DECLARE c CURSOR WITHOUT HOLD FOR SELECT 1",
        ] {
            assert_eq!(traces(text.as_bytes()), [], "{text}");
        }
    }

    #[test]
    fn settings_are_kept_with_their_statements() {
        let text =
            "/* me */ SET Search_Path TO a, b; set session time zone 'UTC';\nSET App.a = ';'";
        let expected = [
            set("search_path", "SET Search_Path TO a, b"),
            set("time", "set session time zone 'UTC'"),
            set("app.a", "SET App.a = ';'"),
        ];
        assert_eq!(traces(text.as_bytes()), expected);
        assert_eq!(traces(b"RESET role"), [set("role", "RESET role")]);
        assert_eq!(traces(b"reset all"), [Trace::ResetAll]);
    }

    #[test]
    fn what_another_server_cannot_have_ties_the_session() {
        for (text, tie) in [
            ("SELECT 1 INTO TEMP t", Tie::Temporary),
            ("WITH a AS (SELECT pg_try_advisory_lock(1)) SELECT * FROM a", Tie::Lock),
            ("LISTEN news", Tie::Listens),
            ("DECLARE c CURSOR WITH HOLD FOR SELECT 1", Tie::Cursor),
            ("SELECT set_config('app.' || 'user', 'true', false)", Tie::Setting),
            ("SELECT set_config($1, $2, $3)", Tie::Setting),
            ("SELECT set_config(name, 'a', false)", Tie::Setting),
            ("SELECT pg_catalog.\"set_config\"($1, 'c', NOT true)", Tie::Setting),
            ("SELECT set_config('timezone', set_config($1, 'UTC', false), true)", Tie::Setting),
            ("/* /* */ ' */ SELECT a$b$, E''''\\'', set_config($1, 'c', false)", Tie::Setting),
            ("DECLARE c CURSOR FOR SELECT set_config($1, 'c', false)", Tie::Setting),
            ("UPDATE pg_catalog.pg_settings SET setting = 'a' WHERE name = $1", Tie::Setting),
            ("SET search_path FROM CURRENT", Tie::Setting),
            ("INSERT INTO pg_temp.t VALUES (1)", Tie::Temporary),
            ("EXECUTE a", Tie::Statement),
            ("PREPARE a AS SELECT 1", Tie::Statement),
        ] {
            assert_eq!(traces(text.as_bytes()), [Trace::Bind(tie)], "{text}");
        }
        let temporary = traces(b"CREATE LOCAL TEMPORARY TABLE t (a int)");
        assert_eq!(temporary, [Trace::Lasts, Trace::Bind(Tie::Temporary)]);
        // What asyncpg says when a connection goes back to its pool.
        let reset = b"SELECT pg_advisory_unlock_all(); CLOSE ALL; UNLISTEN *; RESET ALL;";
        let free = [Tie::Lock, Tie::Cursor, Tie::Listens].map(Trace::Free);
        assert_eq!(traces(reset), [&free[..], &[Trace::ResetAll]].concat());
    }

    #[test]
    fn what_may_commit_on_its_way_lasts() {
        for text in ["CALL p()", "VACUUM", "CREATE TABLE t (temp int)"] {
            assert_eq!(traces(text.as_bytes()), [Trace::Lasts], "{text}");
        }
        let block = traces(b"do $$ BEGIN COMMIT; END $$");
        assert_eq!(block, [Trace::Lasts, Trace::Bind(Tie::Setting)]);
    }

    #[test]
    fn local_settings_are_noticed() {
        for text in ["SET LOCAL a = 1", "SELECT set_config('app.user', lower($1), true)"] {
            assert_eq!(traces(text.as_bytes()), [Trace::SetLocal], "{text}");
        }
    }

    #[test]
    fn statements_that_are_given_up_are_named() {
        let forget = |name: &str| Trace::Forget(name.as_bytes().into());
        let text =
            b"DEALLOCATE A1; DEALLOCATE PREPARE \"A1\"; deallocate all; ROLLBACK TO a; abort";
        let expected = [forget("a1"), forget("A1"), Trace::ForgetAll];
        assert_eq!(traces(text), [&expected[..], &[Trace::RollbackTo, Trace::Rollback]].concat());
    }

    proptest! {
        #[test]
        fn any_text_is_read_to_its_end(text in "[a-zE'\"$;/*\\\\ -]{0,40}") {
            traces(text.as_bytes());
        }
    }
}
