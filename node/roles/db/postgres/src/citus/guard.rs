//! Keeps an app's statements off the connections that Citus opens as the superuser.
//!
//! An app can make Citus forward every query that contains `SET LOCAL`, `SET TRANSACTION` or
//! `RESET`: whole, and on all connections of its transaction.

use bytes::BytesMut;
use memchr::memmem;
use tokio::net::UnixStream;

use crate::SUPERUSER;
use crate::server::wire::{HEADER, Malformed, header, put, split};
use crate::server::words::{Words, is, is_any};

const MAX_MESSAGE_BYTES: usize = 64 << 20;
const BEGIN: &str = "BEGIN TRANSACTION ISOLATION LEVEL ";
/// The forwardable statements that Citus itself sends for an app. They grant nothing.
const OWN: [&str; 7] = [
    "RESET ROLE",
    "RESET check_function_bodies;",
    "SET LOCAL check_function_bodies TO off;",
    "SET LOCAL citus.enable_ddl_propagation TO OFF;",
    "SET LOCAL citus.skip_constraint_validation TO ON;",
    "SET LOCAL idle_in_transaction_session_timeout = 0",
    "SET LOCAL lock_timeout TO '1s'",
];
const NO_OP: &[u8] = b"SET LOCAL rung.ignored = on";
const REFUSAL: &[u8] = b"DO $$BEGIN RAISE insufficient_privilege USING \
    MESSAGE = 'a query with SET LOCAL or RESET cannot be forwarded together with this DDL', \
    HINT = 'Turn citus.propagate_set_commands off, or send the setting as its own query.'; END$$";

/// Whether the connecting server process serves the node, or is one of Citus's daemons.
pub fn is_trusted(client: &UnixStream) -> bool {
    let title = || std::fs::read(format!("/proc/{}/cmdline", client.peer_cred().ok()?.pid()?)).ok();
    // An app's role has a lowercase name.
    let owners = [format!("postgres: {SUPERUSER} "), "postgres: Citus Maintenance ".to_owned()];
    title().is_some_and(|title| owners.iter().any(|it| title.starts_with(it.as_bytes())))
}

/// Replaces `received` with the filtered messages that it completes. `partial` retains the rest.
pub fn filter(partial: &mut BytesMut, received: &mut BytesMut) -> Result<(), Malformed> {
    partial.extend_from_slice(received);
    received.clear();
    while let Some((kind, length)) = header(partial)? {
        if length > MAX_MESSAGE_BYTES {
            return Err(Malformed);
        }
        if partial.len() < HEADER + length {
            break;
        }
        let message = partial.split_to(HEADER + length);
        match (kind == b'Q').then(|| replacement(split(&message[HEADER..]).0)).flatten() {
            Some(query) => put(received, b'Q', &[&query[..], b"\0"].concat()),
            None => received.extend_from_slice(&message),
        }
    }
    Ok(())
}

fn replacement(query: &[u8]) -> Option<Vec<u8>> {
    if query.starts_with(BEGIN.as_bytes()) {
        let text = String::from_utf8_lossy(query);
        return Some(
            Vec::from_iter(text.split(';').filter(|it| opens_transaction(it))).join(";").into(),
        );
    }
    let (mut words, mut statements, mut is_forwardable) = (Words::new(query), 0, false);
    while !words.is_at_end() {
        words.begin();
        let Some(first) = words.next() else { continue };
        statements += 1;
        is_forwardable |= is(first, "reset")
            || is(first, "set") && words.any(|word| is_any(word, "local transaction"));
        words.by_ref().for_each(drop);
    }
    let lower = query.to_ascii_lowercase();
    let has = |part: &str| memmem::find(&lower, part.as_bytes()).is_some();
    // The app's session may have split such a text differently.
    let is_ambiguous = (has("\\'") || has("\x0b"))
        && (has("reset") || has("set") && (has("local") || has("transaction")));
    match is_forwardable {
        true if OWN.iter().any(|it| it.as_bytes() == query) => None,
        true if statements == 1 && !has("snapshot") => Some(NO_OP.into()),
        _ => (is_forwardable || is_ambiguous).then(|| REFUSAL.into()),
    }
}

/// Whether this is one of the statements with which Citus begins a transaction.
fn opens_transaction(statement: &str) -> bool {
    let is = |prefix, others: &str| {
        statement
            .strip_prefix(prefix)
            .is_some_and(|rest: &str| rest.chars().all(|it| others.contains(it)))
    };
    is(BEGIN, "ABCDEFGHIJKLMNOPQRSTUVWXYZ ")
        || is("SAVEPOINT savepoint_", "0123456789")
        || is("SELECT assign_distributed_transaction_id(", "0123456789 ,':.+-)")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_statements_of_citus_pass() {
        let begin = format!("{BEGIN}READ COMMITTED;");
        let assign = "SELECT assign_distributed_transaction_id(0, 7, '2027-01-01 07:18:26.3+00')";
        let (clean, mixed) =
            (format!("{begin}{assign}"), format!("{begin}RESET a; TABLE t;{assign};"));
        for (query, expected) in [
            (&*mixed, Some(clean.as_bytes())),
            ("CREATE FUNCTION f() AS $$ BEGIN; RESET a; END $$", None),
            ("SET ROLE shop; GRANT ALL ON SCHEMA s TO PUBLIC", None),
            ("RESET ROLE", None),
            ("set /**/ local search_path = public", Some(NO_OP)),
            ("TABLE t; RESET ROLE", Some(REFUSAL)),
            ("SET SESSION TRANSACTION READ WRITE; TABLE t", Some(REFUSAL)),
            (r"SELECT '\''; RESET a; --'; TABLE t", Some(REFUSAL)),
        ] {
            assert_eq!(replacement(query.as_bytes()).as_deref(), expected, "{query}");
        }
    }
}
