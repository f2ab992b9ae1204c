//! How the copies on this node are, as `/metrics` tells it.

use rung_admin::prometheus::{counter, gauge};
use rung_api::soft::{
    ArchiveStatus, CopyKind, CopyState, CopyStatus, NodeSoftState, ReplicaUse, ScrubStatus,
};
use rung_shard::ShardStatus;

use crate::local::replicas::Storage;

const KINDS: [(CopyKind, &str); 3] = [
    (CopyKind::Primary, "primary"),
    (CopyKind::Replica, "replica"),
    (CopyKind::Witness, "witness"),
];
const STATES: [(CopyState, &str); 4] = [
    (CopyState::Serving, "serving"),
    (CopyState::CatchingUp, "catching-up"),
    (CopyState::Stopped, "stopped"),
    (CopyState::Broken, "broken"),
];

/// The copies on this node.
pub fn copies(storage: &Storage, out: &mut String) {
    let told = storage.host.soft.mine();
    if told.databases.is_empty() {
        return;
    }
    let labels =
        |copy: &rung_api::soft::CopyStatus| (copy.database.clone(), copy.shard.to_string());
    let mut state = gauge(
        out,
        "rung_db_copy_state",
        "1 for the replica's current kind and state, otherwise 0.",
    );
    for copy in &told.databases {
        let (database, shard) = labels(copy);
        for (kind, kind_name) in KINDS {
            for (what, what_name) in STATES {
                let is = u64::from(copy.kind == kind && copy.state == what);
                let labels = [
                    ("database", database.as_str()),
                    ("shard", shard.as_str()),
                    ("kind", kind_name),
                    ("state", what_name),
                ];
                state = state.count(&labels, is);
            }
        }
    }
    let mut epoch = gauge(out, "rung_db_copy_epoch", "Current term of the replica's Raft group.");
    for copy in &told.databases {
        let (database, shard) = labels(copy);
        epoch = epoch.count(&[("database", &database), ("shard", &shard)], copy.epoch);
    }
    let mut lag = gauge(
        out,
        "rung_db_copy_lag_seconds",
        "Time since the replica was last caught up with its primary.",
    );
    for copy in &told.databases {
        let (database, shard) = labels(copy);
        if let Some(ms) = copy.lag_ms {
            lag = lag.value(&[("database", &database), ("shard", &shard)], ms as f64 / 1e3);
        }
    }
    replica_use(&told, out);
    open_copies(storage, out);
    archives(&told.databases, out);
    scrubs(&told.databases, out);
}

/// The inputs of the scheduler.
fn replica_use(soft: &NodeSoftState, out: &mut String) {
    let mut write = |name: &'static str, help: &'static str, value: fn(&ReplicaUse) -> u64| {
        let mut family = gauge(out, name, help);
        for replica in &soft.databases {
            if let Some(report) = soft.replica_use.iter().find(|it| it.group == replica.group) {
                let shard = replica.shard.to_string();
                family = family
                    .count(&[("database", &replica.database), ("shard", &shard)], value(report));
            }
        }
    };
    write("rung_db_copy_bytes", "Approximate size of the replica's data.", |it| it.bytes);
    write("rung_db_copy_busy", "1 if a handover would interrupt clients.", |it| it.busy.into());
}

/// The archives that this node writes.
fn archives(copies: &[CopyStatus], out: &mut String) {
    let archives: Vec<(&str, String, &ArchiveStatus)> = copies
        .iter()
        .filter_map(|copy| {
            Some((copy.database.as_str(), copy.shard.to_string(), copy.archive.as_ref()?))
        })
        .collect();
    if archives.is_empty() {
        return;
    }
    type Value = fn(&ArchiveStatus) -> u64;
    let series: [(&str, &str, Value); 4] = [
        ("rung_db_archive_position", "Position of the last archived batch.", |it| it.sequence),
        (
            "rung_db_archive_complete_timestamp_ms",
            "Unix time at which the archive was last up to date.",
            |it| it.complete_ms,
        ),
        ("rung_db_archive_gaps", "Gaps caused by missing log entries.", |it| it.gaps),
        ("rung_db_archive_failing", "1 while an archive cannot be written.", |it| {
            u64::from(it.problem.is_some())
        }),
    ];
    for (name, what, value) in series {
        let mut series = gauge(out, name, what);
        for (database, shard, status) in &archives {
            series = series.count(&[("database", database), ("shard", shard)], value(status));
        }
    }
}

/// The scrubs that this node runs as the primary.
fn scrubs(copies: &[CopyStatus], out: &mut String) {
    let scrubs: Vec<(&str, String, &ScrubStatus)> = copies
        .iter()
        .filter_map(|copy| {
            Some((copy.database.as_str(), copy.shard.to_string(), copy.scrub.as_ref()?))
        })
        .collect();
    if scrubs.is_empty() {
        return;
    }
    type Value = fn(&ScrubStatus) -> u64;
    let series: [(&str, &str, bool, Value); 3] = [
        ("rung_db_scrub_pages_total", "Pages compared between replicas.", true, |it| {
            it.total_pages
        }),
        ("rung_db_scrub_damage_total", "Damage that scrubs found.", true, |it| it.total_damage),
        (
            "rung_db_scrub_complete_timestamp_ms",
            "Unix time of the last complete scrub.",
            false,
            |it| it.complete_ms,
        ),
    ];
    for (name, what, grows, value) in series {
        let mut series = if grows { counter(out, name, what) } else { gauge(out, name, what) };
        for (database, shard, status) in &scrubs {
            series = series.count(&[("database", database), ("shard", shard)], value(status));
        }
    }
}

/// A series: its name, what it says, whether it only grows, and where it is from.
type Series = (&'static str, &'static str, bool, fn(&ShardStatus) -> u64);

const SERIES: [Series; 11] = [
    ("rung_db_copy_position", "Position of the last batch visible on the replica.", false, |it| {
        it.position.sequence
    }),
    (
        "rung_db_copy_lag_entries",
        "Log entries received but not yet visible on the replica.",
        false,
        |it| it.lag,
    ),
    ("rung_db_copy_reads_total", "Reads executed by the replica.", true, |it| it.reads),
    ("rung_db_copy_writes_total", "Writes executed as primary.", true, |it| it.writes),
    ("rung_db_copy_batches_total", "Write batches proposed.", true, |it| it.batches),
    ("rung_db_copy_wal_bytes", "Size of SQLite's WAL file.", false, |it| it.wal_bytes),
    ("rung_db_copy_queued", "Writes waiting for the writer.", false, |it| it.queued as u64),
    (
        "rung_db_copy_in_flight",
        "Batches executed but not yet replicated to a quorum.",
        false,
        |it| it.in_flight as u64,
    ),
    ("rung_db_copy_drafts", "Open optimistic transactions.", false, |it| it.drafts as u64),
    (
        "rung_db_copy_conflicts_total",
        "Transactions that failed to commit because of a concurrent update.",
        true,
        |it| it.conflicts,
    ),
    ("rung_db_copy_reading", "Reads in progress.", false, |it| it.reading as u64),
];

fn open_copies(storage: &Storage, out: &mut String) {
    let copies = storage.replicas();
    let open = copies.iter().filter_map(|copy| {
        let status = copy.shard.as_ref()?.status();
        Some((copy.record.database.clone(), copy.record.shard.to_string(), status))
    });
    let open: Vec<_> = open.collect();
    for (name, what, grows, value) in SERIES {
        let mut series = if grows { counter(out, name, what) } else { gauge(out, name, what) };
        for (database, shard, status) in &open {
            series = series.count(&[("database", database), ("shard", shard)], value(status));
        }
    }
}
