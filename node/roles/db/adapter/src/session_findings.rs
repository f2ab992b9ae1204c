//! What `ctl doctor` reports about blockers, long transactions, and slow or refused statements.

use std::collections::BTreeSet;

use rung_api::{DatabaseTop, Finding, Severity, SlowStatement, SqlSession};
use rung_control_plane::View;
use rung_control_plane::state::{State, StoreKind};
use rung_host::finding;
use rung_host::machine::clock::now_ms;

use crate::{DbRole, top};

/// Of each kind, for each database.
const MAX_FINDINGS: usize = 3;
const LONG_TRANSACTION_MS: u64 = 60_000;
const SLOW_WINDOW_MS: u64 = 300_000;
/// It covers a nightly job.
const UNSUPPORTED_WINDOW_MS: u64 = 25 * 3_600_000;
/// Fewer slow statements within the window are only a note.
const MANY_SLOW: usize = 10;

pub async fn findings(role: &DbRole) -> Vec<Finding> {
    let (state, mut findings) = (role.host.control.state(), Vec::new());
    if role.port.server().is_none() {
        return findings;
    }
    let top = top::gather(role, 0).await;
    for (name, store) in &state.databases {
        let sessions = top.sessions.iter().filter(|it| it.database == *name);
        let notable = sessions.filter(|it| it.blocked > 0 || it.age_ms >= LONG_TRANSACTION_MS);
        findings.extend(notable.take(MAX_FINDINGS).map(open_session));
        if store.kind == StoreKind::Database {
            let past = top.past_blockers.iter().filter(|it| it.database == *name);
            findings.extend(past.take(MAX_FINDINGS).map(past_blocker));
            findings.extend(unsupported(name, &top, &state));
        }
        findings.extend(slow_statements(name, &top.slow));
    }
    findings
}

/// The findings that `ctl deploy` shows.
pub async fn of_deploy(role: &DbRole, database: &str) -> Vec<Finding> {
    let state = role.host.control.state();
    if state.database(database).is_none_or(|it| it.kind != StoreKind::Database) {
        return Vec::new();
    }
    unsupported(database, &top::gather(role, 0).await, &state)
}

/// The statements that an embedded database has refused since its app's release was deployed.
/// Workers and cron jobs often survive such errors, so nothing else shows them.
fn unsupported(database: &str, top: &DatabaseTop, state: &State) -> Vec<Finding> {
    let release = state.apps.get(database).and_then(|app| app.releases.get(&app.current?));
    let (now_ms, deployed_ms) = (now_ms(), release.map_or(0, |it| it.created_ms));
    let since_ms = now_ms.saturating_sub(UNSUPPORTED_WINDOW_MS).max(deployed_ms);
    let next = format!(
        "change the statement, or run `ctl db move-engine {database} --to postgres` to move the \
         database to PostgreSQL"
    );
    let mut reasons = BTreeSet::new();
    let recent =
        top.unsupported.iter().filter(|it| it.database == database && it.at_ms >= since_ms);
    let findings = recent.filter(|it| reasons.insert(&it.reason)).map(|it| {
        let seconds = now_ms.saturating_sub(it.at_ms) / 1000;
        let message =
            format!("a statement of {database} was refused by the embedded engine {seconds} s ago");
        let finding = finding(Severity::Warning, "statements", message, &next).of_store(database);
        finding.quoting(": ", &format!("{}, in {}", it.reason, it.text))
    });
    findings.take(MAX_FINDINGS).collect()
}

/// The blockers that live nodes have published.
pub fn blockers(view: &View) -> impl Iterator<Item = Finding> {
    let up = view.soft.iter().filter(|(node, _)| view.is_up(**node));
    up.flat_map(|(_, soft)| &soft.blockers).map(open_session)
}

fn count(number: u32, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

fn quote(session: &SqlSession) -> String {
    let state = if session.active { "running" } else { "idle after" };
    let application = Some(session.application.clone()).filter(|it| !it.is_empty());
    let lock = session.earlier_statement().map(|it| format!("took the lock with {it}"));
    let statement = format!("{state} {}", session.text);
    Vec::from_iter([application, lock, Some(statement)].into_iter().flatten()).join(", ")
}

fn open_session(session: &SqlSession) -> Finding {
    let SqlSession { database, pid, node, .. } = session;
    let seconds = session.age_ms / 1000;
    let what = match session.blocked {
        0 => format!("has been in a transaction for {seconds} s"),
        blocked => {
            format!("holds a lock that blocks {}, after {seconds} s", count(blocked, "session"))
        }
    };
    let message = format!("session {pid} of {database} on {node} {what}");
    let next = format!("`ctl db terminate {database} {pid}` closes it and rolls it back");
    let finding =
        finding(Severity::Warning, "sessions", message, &next).quoting(": ", &quote(session));
    finding.of_store(database).on_node(node).failing_if(session.blocked > 0)
}

fn past_blocker(session: &SqlSession) -> Finding {
    let (database, seconds) = (&session.database, session.age_ms / 1000);
    let message = format!(
        "a transaction of {database} held the write lock for {seconds} s and blocked {} in the last day",
        count(session.blocked, "writer")
    );
    let next = format!(
        "the embedded engine has one writer; use shorter transactions, or run \
         `ctl db move-engine {database} --to postgres`"
    );
    finding(Severity::Warning, "statements", message, &next)
        .of_store(database)
        .quoting(": ", &quote(session))
}

fn slow_statements(database: &str, all: &[SlowStatement]) -> Option<Finding> {
    let since_ms = now_ms().saturating_sub(SLOW_WINDOW_MS);
    let recent =
        Vec::from_iter(all.iter().filter(|it| it.database == database && it.at_ms >= since_ms));
    let slowest = recent.iter().max_by(|a, b| a.took_ms.total_cmp(&b.took_ms))?;
    let message = format!(
        "slow statements of {database} took up to {:.1} s in the last 5 minutes",
        slowest.took_ms / 1000.0
    );
    let severity = if recent.len() < MANY_SLOW { Severity::Ok } else { Severity::Warning };
    let finding = finding(severity, "statements", message, "`ctl db top` lists them");
    Some(finding.of_store(database).quoting(": ", &slowest.text))
}
