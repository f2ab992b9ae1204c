//! The primary as the source of a backup: its confirmed position, and its WAL files.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::layout::Point;
use super::records::Verifier;
use super::{COMPRESSION, OffsiteError, blocking};
use crate::backup::archive::now_ms;
use crate::failover::lease::Lease;
use crate::server::home::Home;
use crate::server::sql::Admin;
use crate::server::timelines::{WAL, history_name, places, segment_in_history};

const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);
const CONFIRM_INTERVAL: Duration = Duration::from_millis(50);

/// A session on the primary. Its temporary replication slot retains the WAL that has not been
/// uploaded. The server cannot restart or change its timeline without closing the session.
pub struct Source {
    admin: Admin,
    home: Home,
    pub timeline: u32,
    /// The timeline's history file, which is empty for the first one.
    pub history: String,
    /// Where the history left each earlier timeline.
    pub forks: Vec<(u32, u64)>,
    /// The slot retains the WAL from about this position.
    retained: u64,
    verifier: Option<Verifier>,
}

impl Source {
    pub async fn connect(home: &Home) -> Result<Self, OffsiteError> {
        let admin = Admin::connect(home).await?;
        let slot = "SELECT pg_create_physical_replication_slot('rung_backup_' || pg_backend_pid(), \
                    immediately_reserve => true, temporary => true)";
        admin.ask(slot).await?;
        let (timeline, retained) = (admin.timeline().await?, admin.position().await?);
        let path = home.data().join(history_name(timeline));
        let history = match timeline {
            1 => String::new(),
            _ => blocking(move || Ok(fs::read_to_string(path)?)).await?,
        };
        let forks = places(&history);
        Ok(Self { admin, home: home.clone(), timeline, history, forks, retained, verifier: None })
    }

    /// The end of the primary's WAL now. It may not be on a quorum yet.
    pub async fn current(&self) -> Result<Point, OffsiteError> {
        let ms = now_ms();
        Ok(Point { timeline: self.timeline, position: self.admin.position().await?, ms })
    }

    /// Waits until a quorum has the WAL up to a point, so that every later primary has it too, and
    /// until the lease shows that no other primary acknowledged a commit before the point's time.
    pub async fn confirm(&self, point: Point, lease: &Lease) -> Result<(), OffsiteError> {
        // `ANY 1 (*)` is the setting of a server that has just been promoted, and counts learners.
        let query = format!(
            "SELECT (names NOT LIKE '%*%' AND coalesce(substring(names FROM '^ANY ([0-9]+)')::int, 0) \
                 <= (SELECT count(DISTINCT application_name) FROM pg_stat_replication \
                     WHERE sync_priority > 0 AND flush_lsn - '0/0' >= {}))::text \
             FROM current_setting('synchronous_standby_names') AS names",
            point.position
        );
        let confirmed = async {
            while !(self.admin.value::<bool>(&query).await? && lease.holds()) {
                sleep(CONFIRM_INTERVAL).await;
            }
            Ok(())
        };
        timeout(CONFIRM_TIMEOUT, confirmed).await.map_err(|_| OffsiteError::NoQuorum)?
    }

    /// Lets the server remove the WAL before `uploaded`, and all of it if the disk runs short.
    pub async fn release(&mut self, uploaded: u64) -> Result<(), OffsiteError> {
        let (home, current) = (self.home.clone(), self.admin.position().await?);
        let free = blocking(move || Ok(home.free_disk())).await?;
        let position = retain_from(uploaded.max(self.retained), current, free);
        let advance = format!(
            "SELECT pg_replication_slot_advance(slot_name, '0/0'::pg_lsn + {position}) \
             FROM pg_replication_slots \
             WHERE active_pid = pg_backend_pid() AND restart_lsn - '0/0' < {position}"
        );
        self.admin.ask(&advance).await?;
        self.retained = position;
        Ok(())
    }

    /// Verifies and compresses a range of one segment.
    pub async fn read(&mut self, range: Range<u64>) -> Result<Vec<u8>, OffsiteError> {
        if range.is_empty() {
            return Ok(zstd::bulk::compress(&[], COMPRESSION)?);
        }
        let name = segment_in_history(self.timeline, &self.forks, range.start);
        let path = self.home.data().join(WAL).join(name);
        let verifier = self.verifier.take().filter(|it| it.position() == range.start);
        let verifier = verifier.unwrap_or_else(|| Verifier::before(range.start));
        let (verifier, compressed) = blocking(move || {
            let bytes = match read_segment(&path, verifier.position()..range.end) {
                Err(error) if error.kind() == ErrorKind::NotFound => Err(OffsiteError::WalRemoved)?,
                bytes => bytes?,
            };
            let wanted = &bytes[(range.start - verifier.position()) as usize..];
            Ok((verifier.verify(&bytes), zstd::bulk::compress(wanted, COMPRESSION)?))
        })
        .await?;
        if verifier.is_none() {
            tracing::error!(role = "db", "the WAL is damaged; starting a new backup");
            // A chain starts with a whole segment.
            self.admin.ask("SELECT pg_switch_wal()").await?;
            return Err(OffsiteError::WalDamaged);
        }
        self.verifier = verifier;
        Ok(compressed)
    }
}

fn read_segment(path: &Path, range: Range<u64>) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; (range.end - range.start) as usize];
    File::open(path)?.read_exact_at(&mut bytes, range.start % crate::server::timelines::SEGMENT)?;
    // The server renames a segment before it reuses the file.
    fs::metadata(path)?;
    Ok(bytes)
}

/// The position from which the slot retains WAL. A backlog may take a quarter of the space that
/// is still free, so the backlogs of any number of databases cannot fill the disk.
fn retain_from(wanted: u64, current: u64, free_bytes: u64) -> u64 {
    if current.saturating_sub(wanted) > free_bytes / 4 { current } else { wanted.min(current) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slot_releases_a_backlog_that_is_large_for_the_disk() {
        assert_eq!(retain_from(100, 200, 400), 100);
        assert_eq!(retain_from(100, 201, 400), 201);
        assert_eq!(retain_from(300, 200, 0), 200);
    }
}
