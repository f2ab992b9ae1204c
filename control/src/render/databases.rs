//! Databases and their copies.

use rung_api::{
    ArchiveContent, DatabaseReplica, DatabaseSetting, DatabaseShard, DatabaseTop, SqlSession,
};

use super::table::{Cell, Table, Tone};
use super::text::{bytes, counted, words};
use super::time;

pub fn primary(shard: &DatabaseShard) -> Cell {
    match &shard.primary {
        Some(node) => node.as_str().into(),
        None => Cell::toned("none", Tone::Bad),
    }
}

pub fn replicas(shard: &DatabaseShard) -> String {
    let replicas = shard.replicas.iter().map(|replica| match replica.state.as_str() {
        "serving" if replica.votes => replica.node.clone(),
        "serving" => format!("{} (no vote)", replica.node),
        state => format!("{} ({state})", replica.node),
    });
    words(replicas)
}

fn state(replica: &DatabaseReplica) -> Cell {
    let tone = match replica.state.as_str() {
        "serving" => Tone::Good,
        "catching-up" => Tone::Warning,
        _ => Tone::Bad,
    };
    Cell::toned(replica.state.clone(), tone)
}

fn lag(replica: &DatabaseReplica) -> String {
    replica.lag_ms.map_or_else(|| "-".to_owned(), |ms| format!("{ms} ms"))
}

/// A row for each shard.
pub fn list(shards: &[DatabaseShard]) -> Table {
    let mut table =
        Table::new(&["DATABASE", "SHARD", "PRIMARY", "EPOCH", "REPLICAS", "WITNESS", "ENGINE"]);
    for shard in shards {
        table.row(vec![
            shard.database.as_str().into(),
            shard.shard.to_string().into(),
            primary(shard),
            shard.epoch.to_string().into(),
            replicas(shard).into(),
            shard.witness.as_deref().unwrap_or("-").into(),
            shard.engine.name().into(),
        ]);
    }
    table
}

/// A row for each copy.
pub fn copies(shards: &[DatabaseShard]) -> Table {
    let mut table =
        Table::new(&["SHARD", "NODE", "COPY", "VOTES", "STATE", "BEHIND", "POSITION", "PROBLEM"]);
    for shard in shards {
        table.row(vec![
            shard.shard.to_string().into(),
            primary(shard),
            "primary".into(),
            "yes".into(),
            "-".into(),
            "-".into(),
            shard.position.to_string().into(),
            "".into(),
        ]);
        for replica in &shard.replicas {
            table.row(vec![
                shard.shard.to_string().into(),
                replica.node.as_str().into(),
                "replica".into(),
                if replica.votes { "yes" } else { "no" }.into(),
                state(replica),
                lag(replica).into(),
                replica.position.to_string().into(),
                replica.problem.as_deref().unwrap_or("").into(),
            ]);
        }
        if let Some(witness) = &shard.witness {
            let (number, none) = (shard.shard.to_string(), || Cell::from("-"));
            let row = ["yes".into(), none(), none(), none(), "".into()];
            let mut cells = vec![number.into(), witness.as_str().into(), "witness".into()];
            cells.extend(row);
            table.row(cells);
        }
    }
    table
}

/// A row for each archive.
pub fn archives(shards: &[DatabaseShard]) -> Table {
    let mut table =
        Table::new(&["SHARD", "ARCHIVE", "BY", "POSITION", "BEHIND", "BASE", "PROBLEM"]);
    for shard in shards {
        let Some(archive) = &shard.archive else { continue };
        let behind = archive.age_ms.map_or_else(|| "-".to_owned(), |age| format!("{age} ms"));
        let problem = match (&archive.problem, archive.gaps) {
            (Some(problem), _) => problem.clone(),
            (None, 0) => String::new(),
            (None, gaps) => counted(gaps, "gap"),
        };
        table.row(vec![
            shard.shard.to_string().into(),
            archive.dir.as_str().into(),
            archive.node.as_deref().unwrap_or("-").into(),
            archive.position.to_string().into(),
            behind.into(),
            archive.base_ms.map_or_else(|| "-".to_owned(), time::short).into(),
            Cell::toned(problem, Tone::Bad),
        ]);
    }
    table
}

/// A row for each stretch of time that can be restored.
pub fn ranges(content: &ArchiveContent) -> Table {
    let mut table = Table::new(&["FROM", "POSITION", "TO", "POSITION", "BASES", "SIZE"]);
    for range in &content.ranges {
        table.row(vec![
            time::long(range.from_ms).into(),
            range.from_position.to_string().into(),
            time::long(range.to_ms).into(),
            range.to_position.to_string().into(),
            range.bases.to_string().into(),
            bytes(range.bytes).into(),
        ]);
    }
    table
}

/// What nodes serve, the costliest statements, and the last slow ones.
pub fn top(top: &DatabaseTop) -> Vec<Table> {
    let mut nodes = Table::new(&[
        "NODE",
        "CLIENTS",
        "WRITES",
        "READS HERE",
        "AT PRIMARY",
        "FOR OTHERS",
        "ERRORS",
    ]);
    for node in &top.nodes {
        let numbers = [
            node.connections,
            node.writes,
            node.reads_replica,
            node.reads_primary,
            node.served_for_others,
            node.errors,
        ];
        let mut row = vec![Cell::from(node.node.as_str())];
        row.extend(numbers.map(|number| Cell::from(number.to_string())));
        nodes.row(row);
    }
    let mut statements =
        Table::new(&["NODE", "TOTAL ms", "CALLS", "MEAN ms", "MAX ms", "ERRORS", "STATEMENT"]);
    for one in &top.statements {
        let mean = one.total_ms / one.calls.max(1) as f64;
        statements.row(vec![
            one.node.as_str().into(),
            format!("{:.0}", one.total_ms).into(),
            one.calls.to_string().into(),
            format!("{mean:.2}").into(),
            format!("{:.1}", one.longest_ms).into(),
            one.errors.to_string().into(),
            one.text.as_str().into(),
        ]);
    }
    let mut slow = Table::new(&["NODE", "AT", "TOOK ms", "SLOW STATEMENT"]);
    for one in &top.slow {
        slow.row(vec![
            one.node.as_str().into(),
            time::short(one.at_ms).into(),
            format!("{:.0}", one.took_ms).into(),
            one.text.as_str().into(),
        ]);
    }
    let reads = (!top.replica_reads.is_empty()).then(|| replica_reads(top));
    let mut logins = Table::new(&["LOGIN", "CONNECTIONS"]);
    for (login, connections) in &top.clients {
        logins.row(vec![login.as_str().into(), connections.to_string().into()]);
    }
    let rest = [logins, statements, postgres_statements(top), slow, past_blockers(top)];
    [sessions(&top.sessions), nodes].into_iter().chain(reads).chain(rest).collect()
}

pub fn sessions(sessions: &[SqlSession]) -> Table {
    let mut table = Table::new(&[
        "DATABASE",
        "SESSION",
        "NODE",
        "CLIENT",
        "STATE",
        "AGE",
        "BLOCKS",
        "STATEMENT",
    ]);
    for it in sessions {
        table.row(vec![
            it.database.as_str().into(),
            it.pid.to_string().into(),
            it.node.as_str().into(),
            it.application.as_str().into(),
            if it.active { "active" } else { "idle" }.into(),
            time::took(it.age_ms).into(),
            Cell::toned(
                it.blocked.to_string(),
                if it.blocked > 0 { Tone::Bad } else { Tone::Plain },
            ),
            statements(it).into(),
        ]);
    }
    table
}

/// The statement that took the lock comes first, because a narrow table truncates the rest.
fn statements(session: &SqlSession) -> String {
    let text = &session.text;
    session
        .earlier_statement()
        .map_or_else(|| text.clone(), |first| format!("{first}; later: {text}"))
}

fn past_blockers(top: &DatabaseTop) -> Table {
    let mut table = Table::new(&["DATABASE", "HELD LOCK", "BLOCKED WRITERS", "STATEMENT"]);
    for it in &top.past_blockers {
        let row =
            [it.database.clone(), time::took(it.age_ms), it.blocked.to_string(), statements(it)];
        table.row(row.map(Cell::from).into());
    }
    table
}

/// The sums over all nodes.
fn replica_reads(top: &DatabaseTop) -> Table {
    let mut table = Table::new(&["DATABASE", "READS", "SHARE", "SERVED BY", "REASON"]);
    for nodes in top.replica_reads.chunk_by(|a, b| a.database == b.database) {
        let mut counts = std::collections::BTreeMap::from([(
            "",
            nodes.iter().map(|it| it.on_replicas).sum::<u64>(),
        )]);
        for (reason, count) in nodes.iter().flat_map(|it| &it.on_primary) {
            *counts.entry(reason).or_default() += count;
        }
        let total = counts.values().sum::<u64>().max(1);
        for (reason, count) in counts {
            table.row(vec![
                nodes[0].database.as_str().into(),
                count.to_string().into(),
                format!("{}%", count * 100 / total).into(),
                if reason.is_empty() { "replicas" } else { "primary" }.into(),
                reason.into(),
            ]);
        }
    }
    table
}

fn postgres_statements(top: &DatabaseTop) -> Table {
    let mut table = Table::new(&[
        "NODE",
        "DATABASE",
        "TOTAL ms",
        "CALLS",
        "MEAN ms",
        "MAX ms",
        "ROWS",
        "STATEMENT",
    ]);
    for one in &top.postgres {
        table.row(vec![
            one.node.as_str().into(),
            one.database.as_str().into(),
            format!("{:.0}", one.total_ms).into(),
            one.calls.to_string().into(),
            format!("{:.2}", one.total_ms / one.calls.max(1) as f64).into(),
            format!("{:.1}", one.longest_ms).into(),
            one.rows.to_string().into(),
            one.text.split_whitespace().collect::<Vec<_>>().join(" ").into(),
        ]);
    }
    table
}

/// A row for each server setting.
pub fn settings(settings: &[DatabaseSetting]) -> Table {
    let mut table = Table::new(&["SETTING", "VALUE", "CURRENT", "APPLIED BY", "ACCEPTS"]);
    for setting in settings {
        table.row(vec![
            setting.name.as_str().into(),
            setting.value.as_deref().unwrap_or("default").into(),
            setting.current.as_deref().unwrap_or("-").into(),
            if setting.restart { "restart" } else { "reload" }.into(),
            setting.accepts.as_str().into(),
        ]);
    }
    table
}
