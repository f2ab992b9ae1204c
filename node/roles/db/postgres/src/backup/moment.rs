//! Point-in-time recovery: a scratch server replays a base backup and its WAL.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::Signal;
use tokio::time::{Instant, sleep, timeout};

use crate::Problem;
use crate::backup::archive::{Dated, Watermark, dated, now_ms};
use crate::backup::replayed::Replayed;
use crate::server::account::account;
use crate::server::home::Home;
use crate::server::place::place;
use crate::server::process::{command, run};
use crate::server::running::{Mode, Running};
use crate::server::settings::tuning::StartupSettings;
use crate::server::sql::Admin;

/// How long a server may replay.
const REPLAY: Duration = Duration::from_secs(6 * 3600);
/// How long it may stay at one WAL segment, or take for its final checkpoint.
const STALL: Duration = Duration::from_secs(1800);
/// How long an active archive may take to record that it is complete up to now.
const WATERMARK: Duration = Duration::from_secs(3);

/// Moments that can be restored, with the places in the log where they begin and end.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Moments {
    pub from_ms: u64,
    pub to_ms: u64,
    pub from: u64,
    pub to: u64,
    pub bases: u64,
    pub bytes: u64,
}

/// What can be restored from an archive. Nothing if the directory is none of PostgreSQL.
///
/// # Errors
/// When it cannot be read.
pub fn moments(dir: &Path) -> io::Result<Vec<Moments>> {
    dated(dir, "log-")?.iter().filter_map(|log| of_log(log).transpose()).collect()
}

fn of_log(log: &Dated) -> io::Result<Option<Moments>> {
    let bases = dated(&log.path, "base-")?;
    let Some(first) = bases.first() else { return Ok(None) };
    let start = fs::read_to_string(first.path.join("start"))?;
    let from = place(start.trim()).unwrap_or(0);
    let mut moments = Moments {
        from_ms: first.ms,
        to_ms: first.ms,
        from,
        to: from,
        bases: bases.len() as u64,
        bytes: 0,
    };
    moments.to_ms = moments.to_ms.max(Watermark::read(&log.path).map_or(0, |it| it.ms));
    for base in &bases {
        moments.bytes += fs::metadata(base.path.join("base.tar.gz"))?.len();
    }
    for entry in fs::read_dir(log.path.join("wal"))? {
        let entry = entry?;
        let written = entry.metadata()?;
        let changed = written.modified()?.duration_since(std::time::UNIX_EPOCH);
        moments.bytes += written.len();
        moments.to_ms = moments.to_ms.max(changed.map_or(0, |time| time.as_millis() as u64));
        moments.to = moments.to.max(entry.file_name().to_str().and_then(place).unwrap_or(0));
    }
    Ok(Some(moments))
}

/// Whether nothing was written to a log after that time, as far as its files say.
fn ends_before(log: &Dated, at_ms: u64) -> bool {
    of_log(log).is_ok_and(|moments| moments.is_some_and(|it| it.to_ms < at_ms))
}

/// The base to begin with, and the log that it is of.
fn base_for(dir: &Path, at_ms: Option<u64>) -> io::Result<Option<(Dated, Dated)>> {
    let mut found = None;
    for log in dated(dir, "log-")? {
        let mut bases = dated(&log.path, "base-")?.into_iter();
        let base = bases.rfind(|base| at_ms.is_none_or(|at| base.ms <= at));
        found = base.map(|base| (base, log)).or(found);
    }
    Ok(found)
}

/// A text as one word of a shell, in a setting where `%` means something.
fn word(path: &Path) -> String {
    format!("'{}'", path.to_string_lossy().replace('\'', r"'\''").replace('%', "%%"))
}

/// What the server is told that replays.
fn settings(log: &Path, target: Option<(&str, &str)>) -> String {
    let wal = word(&log.join("wal"));
    // The last segment is not full.
    let copy = format!("cp {wal}/%f \"%p\" 2>/dev/null || cp {wal}/%f.partial \"%p\"");
    let mut text = format!(
        "listen_addresses = ''\nunix_socket_directories = '../run'\nhba_file = 'hba.conf'\n\
         ident_file = 'ident.conf'\nhot_standby = off\nfsync = off\n\
         max_locks_per_transaction = 1024\ntimezone = 'UTC'\n\
         log_timezone = 'UTC'\nlog_line_prefix = ''\nrestore_command = '{}'\n",
        copy.replace('\\', r"\\").replace('\'', "''")
    );
    if let Some((kind, value)) = target {
        text +=
            &format!("recovery_target_{kind} = '{value}'\nrecovery_target_action = 'promote'\n");
    }
    text
}

/// Replays an archive in `scratch`, up to a time or to its end. `home` is a running replica. The
/// caller removes `scratch` afterwards.
///
/// # Errors
/// When the archive does not have that moment, or a program fails.
pub async fn replay_archive(
    home: &Home,
    scratch: &Home,
    database: &str,
    (dir, at_ms): (&Path, Option<u64>),
) -> Result<Replayed, Problem> {
    let unreadable = |error| Problem::io(dir.display(), error);
    let (base, log) = base_for(dir, at_ms).map_err(unreadable)?.ok_or_else(|| {
        Problem::Refused(format!("{} has no base backup that is old enough", dir.display()))
    })?;
    let until = match at_ms {
        Some(at_ms) => Some(Admin::connect(home).await?.moment(at_ms).await?),
        None => None,
    };
    let watermark = match at_ms {
        Some(at_ms) => watermark_after(&log.path, at_ms).await,
        None => None,
    };
    let min_position = watermark.map(|watermark| watermark.position);
    let recovery =
        Recovery { log: log.path.clone(), timeline: None, until, min_position, max_prepared: 0 };
    scratch.prepare()?;
    let account = account()?;
    let mut extract = command(Path::new("tar"), account, scratch.path());
    extract.arg("-xzf").arg(base.path.join("base.tar.gz")).arg("-C").arg(scratch.begin(account)?);
    run(extract).await?;
    let replayed = Replayed::start(scratch, database, &recovery).await;
    replayed.map_err(|problem| match at_ms.is_some_and(|at_ms| ends_before(&log, at_ms)) {
        true => problem.context("the archive does not cover that time"),
        false => problem,
    })
}

/// The watermark of a log, if it is later than a time. Waits for it if the time has just passed.
async fn watermark_after(log: &Path, at_ms: u64) -> Option<Watermark> {
    let is_recent = u128::from(now_ms().abs_diff(at_ms)) < WATERMARK.as_millis();
    let deadline = Instant::now() + WATERMARK;
    loop {
        let watermark = Watermark::read(log).filter(|watermark| watermark.ms > at_ms);
        if watermark.is_some() || !is_recent || Instant::now() > deadline {
            return watermark;
        }
        sleep(WATERMARK / 30).await;
    }
}

/// Where a scratch server finds WAL, and how far it replays.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Recovery {
    /// The parent of the directory `wal`.
    pub log: PathBuf,
    /// The default is the newest one.
    pub timeline: Option<u32>,
    /// The target time. The default is the end of the WAL.
    pub until: Option<String>,
    /// If the WAL is known to have every commit before the target, a position that it reaches.
    pub min_position: Option<u64>,
    /// Above 0 for the WAL of a shard, which has prepared transactions.
    pub max_prepared: u32,
}

/// Starts a server that replays to a target, and returns it with the result of its recovery.
async fn recover(
    home: &Home,
    database: &str,
    recovery: &Recovery,
    target: Option<(&str, &str)>,
) -> Result<(Running, Result<u64, Problem>), Problem> {
    let mut text = settings(&recovery.log, target);
    text.extend(recovery.timeline.map(|it| format!("recovery_target_timeline = '{it}'\n")));
    if recovery.max_prepared > 0 {
        // The subscriptions of an interrupted move must not run here.
        text += "max_logical_replication_workers = 0\nmax_replication_slots = 100\n";
        text += &format!("max_prepared_transactions = {}\n", recovery.max_prepared);
    }
    home.write("postgresql.conf", text)?;
    // Without hot standby the server accepts connections only as a primary.
    let defaults = StartupSettings::default();
    let mut server = Running::start(home, database, Mode::Primary, defaults, STALL).await?;
    let admin = timeout(REPLAY, server.admin(home)).await;
    let replayed =
        match admin.map_err(|_| Problem::Timeout("replaying the archive timed out".into()))? {
            Ok(admin) => admin.replayed().await,
            Err(problem) => Err(problem),
        };
    Ok((server, replayed))
}

/// Replays WAL on the base backup that was extracted into [`Home::begin`], and returns the server.
pub(crate) async fn replay(
    home: &Home,
    database: &str,
    recovery: &Recovery,
) -> Result<Running, Problem> {
    home.finish()?;
    home.put("recovery.signal", "")?;
    let target = recovery.until.as_deref().map(|time| ("time", time));
    let (mut server, replayed) = recover(home, database, recovery, target).await?;
    let position = match (replayed, server.redo_end()) {
        (Ok(_), _) if target.is_some() => return Ok(server),
        // PostgreSQL recognizes a target time only by a later commit, and fails without one. Newer
        // commits may have been archived by now, so the second run stops where the first ended.
        (Err(_), Some(end)) if target.is_some() && recovery.min_position.is_some() => {
            let replayed;
            (server, replayed) = recover(home, database, recovery, Some(("lsn", &end))).await?;
            replayed?
        }
        (replayed, _) => replayed?,
    };
    if recovery.min_position.is_some_and(|min| position < min) {
        server.end(Signal::INT).await;
        let end = format!("{:X}/{:X}", position >> 32, position & 0xffff_ffff);
        return Err(Problem::Damaged(format!(
            "the archived WAL is missing or damaged after {end}"
        )));
    }
    Ok(server)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_words_of_the_shell_that_postgresql_starts() {
        let text = settings(Path::new("/it's 5%"), Some(("time", "2024-12-31 23:59:59.042+00")));
        assert!(text.contains("= '2024-12-31 23:59:59.042+00'\n"), "{text}");
        assert!(text.contains(r"restore_command = 'cp ''/it''\\''''s 5%%/wal''/%f"), "{text}");
    }

    #[test]
    fn the_newest_base_before_the_moment_is_taken() {
        let dir = tempfile::tempdir().unwrap();
        for path in ["log-1/base-10", "log-1/base-20", "log-30/base-40", "log-50/wal"] {
            fs::create_dir_all(dir.path().join(path)).unwrap();
        }
        let base = |at| base_for(dir.path(), at).unwrap().map(|(base, log)| (log.ms, base.ms));
        assert_eq!(
            [base(Some(9)), base(Some(39)), base(Some(40))],
            [None, Some((1, 20)), Some((30, 40))]
        );
        assert_eq!(base(None), Some((30, 40)));
    }
}
