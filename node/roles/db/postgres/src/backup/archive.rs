//! Archives: the log of a database as its primary writes it, and now and then a base to replay
//! it on. PostgreSQL's own tools write both, and can read them without Rung.
//!
//! ```text
//! DIR/system                    the number of the database, so that no other one writes here
//! DIR/log-MS/system             identifies the server, after an upgrade or a restore
//! DIR/log-MS/wal/               segments, without a gap since MS
//! DIR/log-MS/complete           a time and a WAL position: no commit before it is missing
//! DIR/log-MS/base-MS/           base.tar.gz, whole at MS; `start` names its first segment
//! ```

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rung_system::durable;
pub(crate) use rung_system::now_ms;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::Problem;
use crate::backup::dump::program;
use crate::failover::lease::Lease;
use crate::server::account::{Account, account, closed_above, give};
use crate::server::home::{Home, make_for, remove_all};
use crate::server::place::place;
use crate::server::process::{Ends, Tail, run, spawn};
use crate::server::sql::Admin;
use crate::server::timelines::{WAL, places, segment_in_history};

/// How often it is looked whether the archive has everything.
const LOOK: Duration = Duration::from_secs(1);
/// What the server says of a segment that it does not have any more.
const GONE: &str = "has already been removed";
const SEGMENT_BYTES: u64 = 16 << 20;

/// How an archive is kept.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ArchiveOptions {
    pub dir: PathBuf,
    /// Every moment of the last so many milliseconds can be restored.
    pub keep_ms: u64,
    /// A new base is made after so many.
    pub base_ms: u64,
    /// The primary's lease. Without it another primary may have commits that this one lacks.
    pub lease: Arc<Lease>,
}

/// A time at which the archive had all WAL. It proves that nothing was committed between the last
/// archived commit and that time, which the WAL itself cannot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Watermark {
    pub ms: u64,
    pub position: u64,
}

impl Watermark {
    pub fn read(log: &Path) -> Option<Self> {
        let text = fs::read_to_string(log.join("complete")).ok()?;
        let (ms, position) = text.strip_suffix('\n')?.split_once(' ')?;
        Some(Self { ms: ms.parse().ok()?, position: position.parse().ok()? })
    }

    /// Needs no fsync: the WAL is on disk already, and an older watermark is still true.
    fn write(self, log: &Path) -> io::Result<()> {
        // The directory belongs to the server's user, so an existing name is never written to.
        let new = log.join("complete.new");
        let _ = fs::remove_file(&new);
        writeln!(fs::File::create_new(&new)?, "{} {}", self.ms, self.position)?;
        fs::rename(new, log.join("complete"))
    }
}

/// What an archive has. Times are milliseconds since 1970, 0 for never.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Archived {
    /// Bytes of the log.
    pub position: u64,
    /// When it last had everything.
    pub complete_ms: u64,
    /// When the newest base was whole.
    pub base_ms: Option<u64>,
    /// How often the log went on without it.
    pub gaps: u64,
}

/// A base, or a log, by the time in its name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Dated {
    pub ms: u64,
    pub path: PathBuf,
}

/// What a directory has of a kind, the oldest first.
pub(crate) fn dated(dir: &Path, kind: &str) -> io::Result<Vec<Dated>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        let ms = name.to_str().and_then(|name| name.strip_prefix(kind)?.parse().ok());
        found.extend(ms.map(|ms| Dated { ms, path: entry.path() }));
    }
    found.sort();
    Ok(found)
}

/// Writes the archive of the primary that this copy is, until that is not possible any more.
///
/// # Errors
/// Always, with the reason.
pub async fn archive(
    home: &Home,
    options: &ArchiveOptions,
    said: &watch::Sender<Archived>,
) -> Result<(), Problem> {
    let account = account()?;
    let keeper = Admin::connect(home).await?;
    keeper.keep_log().await?;
    let (system, timeline) = (keeper.system().await?, keeper.timeline().await?);
    let lineage = keeper.lineage().await?;
    let successor = keeper.restore_id().await?.or((system != lineage).then_some(system));
    at(options, move |options| claim(&options.dir.join("system"), &lineage)).await?;
    let (own, next) = (successor.clone(), successor.clone());
    let mut log = match at(options, move |options| newest_log(options, own.as_deref())).await? {
        Some(log) => log,
        // Its log would hide that of the version which has replaced it.
        None if keeper.is_fenced().await? => {
            return Err(Problem::Unavailable("it is being upgraded"));
        }
        None => at(options, move |options| begin_log(options, account, next.as_deref())).await?,
    };
    let (wal, own, position) =
        (log.path.join("wal"), home.data().join(WAL), keeper.position().await?);
    if at(options, move |_| has_diverged(&wal, &own, timeline, position)).await? {
        if !options.lease.holds() {
            return Err(Problem::Damaged("the archive has WAL of another primary".into()));
        }
        tracing::warn!(
            role = "db",
            "the archive has WAL that the database lacks; starting a new log"
        );
        said.send_modify(|said| said.gaps += 1);
        let next = successor.clone();
        log = at(options, move |options| begin_log(options, account, next.as_deref())).await?;
    }
    loop {
        let (path, tail) = (log.path.clone(), Tail::default());
        let (wal, primary) = (path.join("wal"), home.clone());
        at(options, move |_| {
            remove_unpadded(&wal)?;
            primary.align_archive(timeline, &wal)
        })
        .await?;
        let mut receive = program(home, "pg_receivewal", &home.run())?;
        receive.args(["--synchronous", "--no-loop", "-s", "1", "-D"]).arg(path.join("wal"));
        let heard = tail.clone();
        let child = spawn(receive, move |line| heard.push(line));
        let mut child = Ends(child.map_err(|error| Problem::io("pg_receivewal", error))?);
        tokio::select! {
            failed = look_after(home, options, &path, said) => failed?,
            failed = keeper.free_archived_log() => failed?,
            _ = &mut child.0.exited => {}
        }
        if !tail.text().contains(GONE) {
            return Err(Problem::Stopped {
                what: "the WAL cannot be archived".to_owned(),
                log: tail.text(),
            });
        }
        said.send_modify(|said| (said.gaps, said.base_ms) = (said.gaps + 1, None));
        let next = successor.clone();
        log = at(options, move |options| begin_log(options, account, next.as_deref())).await?;
    }
}

/// Whether the newest archived segment is not the server's own, as after a revert to a snapshot.
fn has_diverged(archive: &Path, own: &Path, timeline: u32, position: u64) -> io::Result<bool> {
    let names =
        fs::read_dir(archive)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let names = names.collect::<io::Result<Vec<_>>>()?;
    let segments = names.iter().filter_map(|name| {
        Some((u32::from_str_radix(name.get(..8)?, 16).ok()?, place(name)?, name))
    });
    let Some((archived_timeline, ..)) = segments.clone().max() else { return Ok(false) };
    let forks = match fs::read_to_string(own.join(format!("{timeline:08X}.history"))) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        history => places(&history?),
    };
    // A former primary may have archived WAL beyond the fork, which was never acknowledged.
    let end = match forks.iter().find(|(left, _)| *left == archived_timeline) {
        Some((_, fork)) => *fork,
        None if archived_timeline == timeline => u64::MAX,
        None => return Ok(true),
    };
    let Some((_, start, name)) = segments.filter(|it| it.1 < end).max() else { return Ok(true) };
    let mut archived = fs::read(archive.join(name))?;
    archived.truncate((end - start).min(SEGMENT_BYTES) as usize);
    let length = archived.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    match fs::read(own.join(segment_in_history(timeline, &forks, start))) {
        _ if start + length as u64 > position => Ok(true),
        Ok(own) => Ok(!own.starts_with(&archived[..length])),
        // The archive then has a gap, which begins a new log too.
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Removes segments that `pg_receivewal` had not finished padding, for example on a full disk.
/// It refuses to start with one, and writes WAL only into a segment of full size.
fn remove_unpadded(wal: &Path) -> io::Result<()> {
    for entry in fs::read_dir(wal)? {
        let entry = entry?;
        let is_partial = entry.file_name().to_string_lossy().ends_with(".partial");
        if is_partial && entry.metadata()?.len() < SEGMENT_BYTES {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Does something with the files.
async fn at<T: Send + 'static>(
    options: &ArchiveOptions,
    work: impl FnOnce(&ArchiveOptions) -> io::Result<T> + Send + 'static,
) -> Result<T, Problem> {
    let options = options.clone();
    let dir = options.dir.display().to_string();
    let done = spawn_blocking(move || work(&options)).await;
    let done = done.map_err(Problem::interrupted)?;
    done.map_err(|error| Problem::io(dir, error))
}

/// Makes sure that the directory has nothing of another database.
fn claim(path: &Path, system: &str) -> io::Result<()> {
    match fs::read_to_string(path) {
        Ok(known) if known.trim() == system => Ok(()),
        Ok(_) => Err(io::Error::other("the archive belongs to another database")),
        Err(error) if error.kind() == ErrorKind::NotFound => fs::write(path, system),
        Err(error) => Err(error),
    }
}

/// The newest log, unless another major version of the database wrote it. `successor` is the
/// system identifier of a server that an upgrade has created.
fn newest_log(options: &ArchiveOptions, successor: Option<&str>) -> io::Result<Option<Dated>> {
    let Some(log) = dated(&options.dir, "log-")?.pop() else { return Ok(None) };
    let writer = match fs::read_to_string(log.path.join("system")) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        read => Some(read?),
    };
    Ok((writer.as_deref() == successor).then_some(log))
}

fn begin_log(
    options: &ArchiveOptions,
    account: Option<Account>,
    successor: Option<&str>,
) -> io::Result<Dated> {
    let dir = &options.dir;
    if let (Some(_), Some(closed)) = (account, closed_above(&dir.join("log"))) {
        let what = format!("the PostgreSQL user cannot traverse {}", closed.display());
        return Err(io::Error::new(ErrorKind::PermissionDenied, what));
    }
    let ms = now_ms().max(dated(dir, "log-")?.pop().map_or(0, |last| last.ms.saturating_add(1)));
    let path = dir.join(format!("log-{ms}"));
    make_for(&path, account)?;
    make_for(&path.join("wal"), account)?;
    if let Some(system) = successor {
        let mut file = fs::File::create_new(path.join("system"))?;
        file.write_all(system.as_bytes())?;
        file.sync_all()?;
        fs::File::open(&path)?.sync_all()?;
    }
    Ok(Dated { ms, path })
}

/// Makes bases, removes what is older than it must be, and says how far the log is.
async fn look_after(
    home: &Home,
    options: &ArchiveOptions,
    log: &Path,
    said: &watch::Sender<Archived>,
) -> Result<(), Problem> {
    let admin = Admin::connect(home).await?;
    loop {
        let path = log.to_owned();
        let bases = at(options, move |_| dated(&path, "base-")).await?;
        let newest = bases.last().map(|base| base.ms);
        if newest.is_none_or(|ms| now_ms().saturating_sub(ms) >= options.base_ms) {
            make_base(home, &admin, options, log).await?;
            let path = log.to_owned();
            at(options, move |options| prune(options, &path, now_ms())).await?;
            continue;
        }
        let (asked_ms, place) = (now_ms(), admin.archived().await?);
        if let Some((position, true)) = place.filter(|_| options.lease.holds()) {
            let (watermark, path) = (Watermark { ms: asked_ms, position }, log.to_owned());
            at(options, move |_| watermark.write(&path)).await?;
        }
        said.send_modify(|said| {
            said.base_ms = newest;
            if let Some((position, has_all)) = place {
                said.position = position;
                said.complete_ms = if has_all { asked_ms } else { said.complete_ms };
            }
        });
        sleep(LOOK).await;
    }
}

async fn make_base(
    home: &Home,
    admin: &Admin,
    options: &ArchiveOptions,
    log: &Path,
) -> Result<(), Problem> {
    home.verify_files().await?;
    let (start, new, account) = (admin.segment().await?, log.join("base.new"), account()?);
    let path = new.clone();
    at(options, move |_| remove_all(&path).and_then(|()| make_for(&path, account))).await?;
    let mut backup = program(home, "pg_basebackup", &home.run())?;
    backup.args(["-Ft", "-z", "-X", "none", "-c", "fast", "--no-manifest", "-D"]).arg(&new);
    run(backup).await?;
    // The base is unusable if a failover discards the WAL that ends it. A timeout here would only
    // repeat the whole backup for as long as the quorum is missing.
    admin.commit_marker("base").await?;
    let path = log.to_owned();
    at(options, move |_| {
        fs::write(new.join("start"), start)?;
        give(&new.join("start"), account)?;
        fs::File::open(new.join("base.tar.gz"))?.sync_all()?;
        durable::rename(&new, &path.join(format!("base-{}", now_ms())))
    })
    .await
}

/// How many of these bases, the oldest first, are not needed for any moment since `from`.
fn spare(bases: &[Dated], from: u64) -> usize {
    bases.iter().filter(|base| base.ms <= from).count().saturating_sub(1)
}

/// Removes what only moments need that are too long ago.
fn prune(options: &ArchiveOptions, log: &Path, now: u64) -> io::Result<()> {
    let from = now.saturating_sub(options.keep_ms);
    let logs = dated(&options.dir, "log-")?;
    // Each but the newest one ended when the next began.
    for (old, next) in logs.iter().zip(logs.iter().skip(1)) {
        if next.ms < from {
            remove_all(&old.path)?;
        }
    }
    let bases = dated(log, "base-")?;
    let (spare, kept) = bases.split_at(spare(&bases, from));
    spare.iter().try_for_each(|base| remove_all(&base.path))?;
    let Some(oldest) = kept.first() else { return Ok(()) };
    let start = fs::read_to_string(oldest.path.join("start"))?;
    for entry in fs::read_dir(log.join("wal"))? {
        let entry = entry?;
        let is_old = entry.file_name().to_str().and_then(place) < place(start.trim());
        if is_old && !entry.file_name().to_string_lossy().ends_with(".history") {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

impl Admin {
    /// A number that no other database has.
    pub(crate) async fn system(&self) -> Result<String, Problem> {
        self.value("SELECT system_identifier FROM pg_control_system()").await
    }

    /// Has the server keep its log from now on, within its bound, until this session ends.
    async fn keep_log(&self) -> Result<(), Problem> {
        let slot = "SELECT pg_create_physical_replication_slot('rung_archive_' || pg_backend_pid(), \
                    immediately_reserve => true, temporary => true)";
        self.ask(slot).await.map(drop)
    }

    /// Lets go of what this session keeps as the archive gets it, until that fails.
    async fn free_archived_log(&self) -> Result<(), Problem> {
        let advance = "SELECT pg_replication_slot_advance(slot_name, flush_lsn) \
                       FROM pg_replication_slots, pg_stat_replication \
                       WHERE active_pid = pg_backend_pid() AND flush_lsn > restart_lsn \
                       AND application_name = 'pg_receivewal'";
        loop {
            sleep(LOOK).await;
            self.ask(advance).await?;
        }
    }

    /// The segment that the server writes now.
    async fn segment(&self) -> Result<String, Problem> {
        self.value("SELECT pg_walfile_name(pg_current_wal_lsn())").await
    }

    /// How far the archive has the log, and whether that is all of it.
    async fn archived(&self) -> Result<Option<(u64, bool)>, Problem> {
        // A page boundary can be inside a record, and recovery would end before it. It is the end
        // of one if only the header of the next page follows, which is longer in a new segment.
        let query = "SELECT lsn::text || ' ' || (flush_lsn >= pg_current_wal_flush_lsn() \
                         AND (lsn % 8192 <> 0 OR pg_current_wal_insert_lsn() - flush_lsn \
                             = CASE lsn % 16777216 WHEN 0 THEN 40 ELSE 24 END)) \
                     FROM pg_stat_replication, LATERAL (SELECT flush_lsn - '0/0' AS lsn) AS archive \
                     WHERE application_name = 'pg_receivewal'";
        let answer = timeout(LOOK * 10, self.ask(query)).await;
        let answer =
            answer.map_err(|_| Problem::Timeout("the server does not respond".into()))??;
        Ok(answer.and_then(|answer| {
            let (position, has_all) = answer.split_once(' ')?;
            Some((position.parse().ok()?, has_all == "true"))
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_are_in_the_order_of_the_log_on_every_timeline() {
        assert_eq!(place("000000010000000000000002"), Some(2 << 24));
        assert_eq!(place("00000007000000010000000A.partial"), Some((1 << 32) + (10 << 24)));
        assert!(place("000000020000000000000001") < place("000000010000000000000002"));
        for other in ["00000002.history", "", "base", "é0000000000000000000000000"] {
            assert_eq!(place(other), None, "{other}");
        }
    }

    #[test]
    fn only_a_segment_that_was_not_fully_padded_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let files = [
            ("000000010000000000000008.partial", SEGMENT_BYTES, true),
            ("000000020000000000000008.partial", 8192, false),
            ("00000002.history", 41, true),
        ];
        for (name, bytes, _) in files {
            fs::File::create(dir.path().join(name)).unwrap().set_len(bytes).unwrap();
        }
        remove_unpadded(dir.path()).unwrap();
        for (name, _, stays) in files {
            assert_eq!(dir.path().join(name).exists(), stays, "{name}");
        }
    }

    #[test]
    fn a_directory_is_of_one_database() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("system");
        claim(&path, "7").unwrap();
        claim(&path, "7").unwrap();
        assert!(claim(&path, "8").unwrap_err().to_string().contains("another database"));
    }

    #[test]
    fn an_upgrade_and_its_rollback_each_begin_a_log() {
        let dir = tempfile::tempdir().unwrap();
        let (dir, lease) = (dir.path().to_owned(), Arc::default());
        let options = ArchiveOptions { dir, keep_ms: 1, base_ms: 1, lease };
        for successor in [None, Some("17"), None] {
            assert_eq!(newest_log(&options, successor).unwrap(), None);
            let log = begin_log(&options, None, successor).unwrap();
            assert_eq!(newest_log(&options, successor).unwrap(), Some(log));
        }
    }

    #[test]
    fn what_no_moment_needs_any_more_goes() {
        let dir = tempfile::tempdir().unwrap();
        let options = ArchiveOptions {
            dir: dir.path().to_owned(),
            keep_ms: 100,
            base_ms: 1,
            lease: Arc::default(),
        };
        let log = dir.path().join("log-300");
        for old in ["log-1", "log-300"] {
            fs::create_dir_all(dir.path().join(old).join("wal")).unwrap();
        }
        for (ms, start) in [(400, "1"), (500, "2"), (600, "3")] {
            let base = log.join(format!("base-{ms}"));
            fs::create_dir(&base).unwrap();
            fs::write(base.join("start"), format!("00000001000000000000000{start}\n")).unwrap();
        }
        for name in ["000000010000000000000001", "000000020000000000000002", "00000002.history"] {
            fs::write(log.join("wal").join(name), "").unwrap();
        }
        let names = |dir: &Path| {
            let names = fs::read_dir(dir).unwrap().map(|it| it.unwrap().file_name());
            let mut names: Vec<String> = names.map(|it| it.into_string().unwrap()).collect();
            names.sort();
            names
        };
        prune(&options, &log, 399).unwrap();
        assert_eq!(names(dir.path()), ["log-1", "log-300"]);
        prune(&options, &log, 650).unwrap();
        assert_eq!(names(dir.path()), ["log-300"]);
        assert_eq!(names(&log), ["base-500", "base-600", "wal"]);
        assert_eq!(names(&log.join("wal")), ["00000002.history", "000000020000000000000002"]);
    }

    #[test]
    fn an_archive_on_an_earlier_timeline_must_match_up_to_the_fork() {
        for (timeline, content, expected) in [
            (1, "sha", false),
            (1, "shared, then unacknowledged", false),
            (1, "undone", true),
            (2, "shared", true),
            (3, "shared new", false),
            (3, "shared old", true),
            (4, "shared", true),
        ] {
            let [archive, own] = [(); 2].map(|()| tempfile::tempdir().unwrap());
            let (archive, own) = (archive.path(), own.path());
            fs::write(own.join("00000003.history"), "1\t0/1000006\n").unwrap();
            fs::write(own.join("000000030000000000000001"), "shared new").unwrap();
            fs::write(archive.join(format!("{timeline:08X}{:016X}.partial", 1)), content).unwrap();
            let found = has_diverged(archive, own, 3, SEGMENT_BYTES + 10).unwrap();
            assert_eq!(found, expected, "{timeline} {content}");
        }
    }
}
