//! What the databases' clients on this node did.

use rung_admin::prometheus::{counter, gauge};
use rung_db::Server;

/// What this node did for the clients that are connected to it.
pub fn clients(server: &Server, out: &mut String) {
    let done = server.statistics().counters();
    gauge(out, "rung_db_connections", "Database client connections.")
        .count(&[], server.port.connections() as u64);
    counter(out, "rung_db_connections_total", "Database client connections.")
        .count(&[("outcome", "accepted")], done.connections)
        .count(&[("outcome", "refused")], done.connections_refused)
        .count(&[("outcome", "login-failed")], done.logins_failed);
    counter(out, "rung_db_statements_total", "Client statements, including failed ones.")
        .count(&[], done.statements);
    counter(out, "rung_db_errors_total", "Statements that failed.").count(&[], done.errors);
    counter(out, "rung_db_client_writes_total", "Write statements.").count(&[], done.writes);
    counter(out, "rung_db_client_reads_total", "Read statements, by consistency level.")
        .count(&[("level", "any")], done.reads_any)
        .count(&[("level", "bounded")], done.reads_bounded)
        .count(&[("level", "session")], done.reads_session)
        .count(&[("level", "current")], done.reads_current)
        .count(&[("level", "fallback")], done.reads_fallback)
        .count(&[("level", "linearizable")], done.reads_linearizable)
        .count(&[("level", "primary")], done.reads_primary)
        .count(&[("level", "kept")], done.reads_kept);
    let databases = server.proxy.postgres_statements();
    let names = ["rung_db_postgres_reads_total", "rung_db_postgres_writes_total"];
    for (index, name) in names.into_iter().enumerate() {
        let mut family = counter(out, name, "Statements that PostgreSQL completed for clients.");
        for (database, counts) in &databases {
            // Clients of a sharded database connect to its coordinator.
            family = family.count(&[("database", database), ("shard", "0")], counts[index]);
        }
    }
    counter(out, "rung_db_sent_total", "Operations that were executed on other nodes.")
        .count(&[], done.sent);
    counter(out, "rung_db_served_total", "Operations executed here for clients of other nodes.")
        .count(&[], done.served_for_others);
    counter(out, "rung_db_canceled_total", "Statements that were canceled.")
        .count(&[], done.canceled);
    counter(out, "rung_db_waited_total", "Statements that had to wait for a primary.")
        .count(&[], done.waited_for_primary);
    gauge(out, "rung_db_spooled_bytes", "Size of the results spooled to disk.")
        .count(&[], server.port.spool.used());
    gauge(out, "rung_db_kept_bytes", "Size of the cached query results.")
        .count(&[], (server.embedded.kept.bytes() + server.proxy.spared.bytes()) as u64);
}
