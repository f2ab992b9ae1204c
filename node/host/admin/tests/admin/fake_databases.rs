//! The responses of the fake cluster's `db` role.

use rung_api::{
    ArchiveContent, ArchiveRange, ArchiveRequest, ArchiveRestore, BackupDone, BackupRequest,
    DatabaseTop, DatabaseUrl, RestoreDone, ScrubRequested, ScrubStarted, SqlNode, StatementTop,
    Tail, TailPage, TailReplayed, TailRequest,
};

use super::*;

/// What the role db answers.
pub fn respond(request: &RoleRequest) -> Result<Value, Failure> {
    let restored = |from_archive| RestoreDone { position: "1.0.7.43".to_owned(), from_archive };
    Ok(match request.parts() {
        (Verb::Get, path) if path.is_empty() => json!(database_top()),
        (Verb::Post, path) if path[1..] == ["backup"] => {
            let given = request.json::<BackupRequest>()?.path;
            let path = given.unwrap_or_else(|| format!("/backups/{}.db", path[0]));
            if path.contains("/uploads/") {
                std::fs::write(&path, dump()).unwrap();
            }
            json!(BackupDone { path, bytes: 4096, position: "1.0.7.42".to_owned() })
        }
        (Verb::Post, path) if path[1..] == ["restore"] => {
            match request.json::<BackupRequest>()?.path {
                Some(it) if it.contains("/uploads/") && std::fs::read(&it).unwrap() != dump() => {
                    return Err(Failure::new(Code::Usage, "this is not a backup"));
                }
                Some(_) => json!(restored(None)),
                None => return Err(Failure::new(Code::Usage, "a restore needs a path")),
            }
        }
        (Verb::Post, path) if path[1..] == ["restore-archive"] => {
            request.json::<ArchiveRestore>()?;
            json!(restored(Some((7, 1_790_000_000_000))))
        }
        (Verb::Post, path) if path[1..] == ["scrub"] => {
            request.json::<ScrubRequested>()?;
            json!(ScrubStarted { id: 1_790_000_000_000, other_shards: 0 })
        }
        (Verb::Get, path) if path == ["archives"] => {
            let range = ArchiveRange {
                from_ms: 1_790_000_000_000,
                from_position: 7,
                to_ms: 1_790_000_600_000,
                to_position: 4_711,
                bases: 1,
                bytes: 5 << 20,
            };
            let dir = request.json::<ArchiveRequest>()?.dir;
            json!(ArchiveContent { dir, ranges: vec![range], damaged: Vec::new() })
        }
        (Verb::Get, path) if path[1..] == ["tails"] => {
            let database = path[0].to_owned();
            let file = format!("{database}-0-g1-n2.tail");
            json!([Tail { file, database, ..Tail::default() }])
        }
        (Verb::Post, path) if path[1..] == ["tails", "replay"] => {
            let told = vec![request.json::<TailRequest>()?.file];
            json!(TailReplayed { conflicts: 1, told, ..TailReplayed::default() })
        }
        (Verb::Get, path) if path[1..] == ["url"] => {
            let database = path[0];
            let url = format!("postgres://{database}:secret@127.0.0.11:5432/{database}");
            let replica_url = format!("{url}?options=-c%20rung.role%3Dreplica");
            json!(DatabaseUrl {
                url,
                replica_url,
                remote_url: None,
                remote_replica_url: None,
                ca_certificate: None,
            })
        }
        (Verb::Get, path) => {
            let [database, "tails", file] = path[..] else { return Err(unsupported(request)) };
            let (file, database) = (file.to_owned(), database.to_owned());
            let tail = Tail { file, database, ..Tail::default() };
            json!(TailPage { tail, lines: vec!["{}".to_owned()] })
        }
        _ => return Err(unsupported(request)),
    })
}

fn database_top() -> DatabaseTop {
    let statement = StatementTop {
        node: "n1".to_owned(),
        text: "SELECT name FROM accounts WHERE id = ?".to_owned(),
        calls: 1200,
        errors: 0,
        total_ms: 340.5,
        longest_ms: 12.25,
    };
    let node = SqlNode {
        node: "n1".to_owned(),
        connections: 8,
        writes: 40,
        reads_primary: 12,
        reads_replica: 1148,
        served_for_others: 3,
        errors: 0,
    };
    DatabaseTop {
        replica_reads: Vec::new(),
        sessions: Vec::new(),
        clients: Default::default(),
        unsupported: Vec::new(),
        past_blockers: Vec::new(),
        nodes: vec![node],
        statements: vec![statement],
        slow: Vec::new(),
        hot: Vec::new(),
        postgres: Vec::new(),
    }
}
